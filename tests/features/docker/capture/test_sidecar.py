"""The state of a captured container, and the creation of its sidecar."""

from __future__ import annotations

import json
import os
import socket
import subprocess
from contextlib import contextmanager, nullcontext
from unittest.mock import AsyncMock

import attrs
import pytest
import trio
import trio.testing

from meshd.errors import MeshdError
from meshd.features.docker.capture.closed_ports import ClosedPorts
from meshd.features.docker.capture.containers import HOST, OWNER, PORTS, ROLE, SERVICE_ACCOUNT, workload_of
from meshd.features.docker.capture.engine import EngineError
from meshd.features.docker.capture.gateway import DockerGateway, remove_gateway
from meshd.features.docker.capture.kernel import Kernel
from meshd.features.docker.capture.messages import OWN_PROXY, ProxyPlan
from meshd.features.docker.capture.placement import ORIGINAL_SOURCE_LABEL
from meshd.features.docker.capture.proxies import (
    ADDRESS_LABEL,
    TUNNEL_LABEL,
    MachinePort,
    ProxyContext,
    ProxyLink,
    create_proxy,
)
from meshd.features.docker.capture.redirect import container_rules
from meshd.features.docker.capture.settings import DockerSettings
from meshd.features.docker.capture.sidecar import SIDECAR_TIMEOUT, CapturedContainer
from meshd.features.docker.capture.syn_queue import Verdict
from meshd.net.address import Address
from meshd.net.handover import BoundSocket
from meshd.protocol.messages.problems import NEVER_LISTENED
from meshd.protocol.messages.proxy import Registration
from tests.support.builders.containers import LABELLED, container
from tests.support.system.programs import needs_linux

pytestmark = needs_linux


class EngineWithOneImage:
    async def request(self, _method, _path, body):
        if body["Image"] != "meshd:own":
            raise EngineError(404, "No such image")
        return {"Id": "created"}


async def authorize(plan):
    return plan


CONTEXT = ProxyContext(EngineWithOneImage(), Kernel(), None, "sha256:gone", 1, None, authorize, image_name="meshd:own")


async def test_a_proxy_uses_the_tag_when_the_image_of_the_agent_is_gone():
    plan = ProxyPlan(hostname="db", namespace="shop", service="db", service_account="db")
    assert await create_proxy(CONTEXT, "db-sidecar", plan, {"Labels": {}, "HostConfig": {}}) == "created"


@pytest.mark.parametrize(
    ("stop_signal", "sent", "expected"),
    [("SIGTERM", "15", True), ("SIGTERM", "3", False), ("quit", "3", True), ("28", "28", True), ("SIGINT", "9", True)],
)
async def test_a_container_counts_as_stopping_only_for_a_while_after_its_stop_signal(
    stop_signal, sent, expected, autojump_clock
):
    db = container("db", stop_signal=stop_signal, stop_timeout=20)
    captured = CapturedContainer(db, workload_of(db), CONTEXT, DockerSettings(), lambda: None)
    captured.note_signal(sent)
    await trio.sleep(19)
    assert captured.as_peer(db).is_stopping == expected
    await trio.sleep(5)
    assert not captured.as_peer(db).is_stopping


async def test_an_exposed_number_that_is_no_port_is_ignored():
    db = container("db", exposed=("0/tcp", "5432/tcp", "70000/tcp"))
    captured = CapturedContainer(db, workload_of(db), CONTEXT, DockerSettings(), lambda: None)
    captured.publish([captured], {})
    assert [each.number for each in captured.workload.ports] == [5432]


@contextmanager
def running_container(stderr):
    """Each list of control groups contains its ID."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stderr=stderr) as process:
        yield container("db", id=":/", pid=process.pid)


async def test_without_pidfd_only_the_engine_reports_the_end(monkeypatch):
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    db = container("db")
    captured = CapturedContainer(db, workload_of(db), CONTEXT, DockerSettings(), lambda: None)
    await captured._wait_exit()
    assert not captured.has_exited


@pytest.mark.skipif(not hasattr(os, "pidfd_open"), reason="needs a Python with pidfd_open")
async def test_the_gateway_leaves_the_network_before_the_engine_reports_the_end(nursery):
    gateway, changed = DockerGateway("gateway", "", CONTEXT, DockerSettings(), lambda: None), trio.Event()
    with running_container(None) as db:
        workload = attrs.evolve(workload_of(db), sites=("db.test",))
        captured = CapturedContainer(db, workload, CONTEXT, DockerSettings(), changed.set)
        nursery.start_soon(captured._wait_exit)
        await trio.testing.wait_all_tasks_blocked()
        gateway.update([captured], is_needed=True)
        assert gateway._networks == {"default"}
    await changed.wait()
    gateway.update([captured], is_needed=True)
    assert gateway._networks == set()


def test_the_agent_writes_to_no_file_that_a_container_chooses(tmp_path):
    (tmp_path / "file").touch()
    with (tmp_path / "file").open() as file, running_container(file) as db:
        Kernel().write_stderr(db, "text")
    assert not (tmp_path / "file").read_text()


@pytest.mark.parametrize("open_output", [os.pipe, os.openpty])
async def test_without_a_sidecar_the_output_has_the_reason_and_connections_end(open_output, mock_clock, nursery):
    reader, writer = open_output()
    with running_container(writer) as db, socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(0)
        captured = CapturedContainer(
            db, workload_of(db), CONTEXT, DockerSettings(), lambda: None, problem="start the mesh"
        )
        captured._link.sockets = [BoundSocket(Address("", 0), listener)]
        nursery.start_soon(captured._limit_waiting)
        async with await trio.open_tcp_stream(*listener.getsockname()) as caller:
            mock_clock.autojump_threshold = 0
            assert await caller.receive_some() == b""
    os.close(writer)
    async with trio.lowlevel.FdStream(reader) as output:
        assert (await output.receive_some()).splitlines() == [b"meshd: db: start the mesh"]
    assert trio.current_time() >= SIDECAR_TIMEOUT


@pytest.mark.parametrize("labels", [{}, {OWNER: "db"}, {ROLE: "cleaner"}])
async def test_a_proxy_has_no_privileges_and_replaces_only_another_proxy(autojump_clock, monkeypatch, labels):
    monkeypatch.setenv("HTTPS_PROXY", "squid:3128")
    for name in ("MESHD_SIDECAR_LIMIT", "MESHD_SIDECAR_TOKEN", "MESHD_GATEWAY_LIMIT"):
        monkeypatch.setenv(name, "a")
    engine = AsyncMock(inspect=AsyncMock(return_value=container("taken", labels)))
    db = container("db", LABELLED | {SERVICE_ACCOUNT: "account", "version": "1", OWN_PROXY: "true"})
    captured = CapturedContainer(
        db, workload_of(db), attrs.evolve(CONTEXT, engine=engine), DockerSettings(), lambda: None
    )
    engine.request.side_effect = [EngineError(409, "in use"), {"Id": "new"}, None]
    with nullcontext() if labels else pytest.raises(MeshdError, match="another container"):
        await captured._start_sidecar()
    await remove_gateway(engine, "taken")
    assert engine.remove.call_count == len(labels) + (OWNER in labels)
    body = engine.request.call_args_list[0].args[2]
    settings = [body["HostConfig"][each] for each in ("CapDrop", "SecurityOpt", "ReadonlyRootfs", "NetworkMode")]
    assert (body["User"], settings) == ("65523:65523", [["ALL"], ["no-new-privileges"], True, "container:db"])
    assert "HTTPS_PROXY=squid:3128" in body["Env"]
    assert [each for each in body["Env"] if each.endswith("=a")] == ["MESHD_SIDECAR_LIMIT=a"]
    plan = json.loads(body["Env"][0].partition("=")[2])
    assert (plan["namespace"], plan["service_account"], dict(plan["labels"])["version"]) == ("shop", "account", "1")


async def test_a_caller_learns_the_identity_and_only_the_addresses_in_its_networks():
    db = container("db", LABELLED | {SERVICE_ACCOUNT: "account"}, networks={"default": ("a",), "back": ("b",)})
    peer = CapturedContainer(db, workload_of(db), CONTEXT, DockerSettings(), lambda: None).as_peer(container("web"))
    assert (peer.account, peer.addresses, peer.has_sidecar) == ("ns/shop/sa/account", ("a",), False)


@pytest.mark.parametrize("is_proxy", [False, True])
async def test_only_the_user_of_the_proxy_gets_its_sockets(nursery, is_proxy):
    agent, client = socket.socketpair()
    nursery.start_soon(ProxyLink(CONTEXT, user=os.geteuid() + (not is_proxy))._send_states, agent)
    with trio.socket.from_stdlib_socket(client) as sock:
        assert bool(await sock.recv(1)) == is_proxy


@pytest.mark.parametrize(("group", "network", "moves"), [("db", "other", 2), ("web", "other", 0), ("db", "same", 0)])
def test_the_agent_enters_only_the_network_of_the_container_and_returns(tmp_path, group, network, moves):
    for process, name in (("thread-self", "same"), ("1", network)):
        (tmp_path / process / "ns").mkdir(parents=True)
        (tmp_path / process / "ns/net").symlink_to(tmp_path / name)
        (tmp_path / name).write_text(name)
    (tmp_path / "1/cgroup").write_text(group)
    entered = []

    class RecordingKernel(Kernel):
        def enter_network(self, descriptor):
            entered.append(os.read(descriptor, 9))

    with pytest.raises(KeyError if moves else OSError), RecordingKernel(tmp_path).inside(container("db")):
        raise KeyError
    assert entered == [b"other", b"same"][:moves]


def test_a_port_on_loopback_is_no_port_of_the_service(tmp_path):
    (tmp_path / "1/net").mkdir(parents=True)
    hosts = ("0" * 8, "0" * 32, "0100007F", "0" * 24 + "01000000", "0" * 16 + "FFFF00000600007F")
    rows = [f"0: {host}:{port} 0 0A" for port, host in enumerate(hosts)]
    (tmp_path / "1/net/tcp6").write_text("\n".join(("title", *rows, "0: 0:9 0 01")))
    assert Kernel(tmp_path).listening_ports(container("db")) == {0, 1}


@pytest.mark.parametrize(
    ("labels", "is_adopted"),
    [
        ({OWNER: "db now user=65523", ORIGINAL_SOURCE_LABEL: "true"}, True),
        ({OWNER: "db now", ORIGINAL_SOURCE_LABEL: "true"}, False),
        ({OWNER: "db now user=65523"}, False),
    ],
    ids=["as the agent starts it", "another user", "without TPROXY"],
)
async def test_a_running_sidecar_is_replaced_unless_it_fits_the_rules(labels, is_adopted, monkeypatch):
    monkeypatch.setattr("meshd.features.docker.capture.proxies.bind_sidecar_ports", lambda *_: [])
    running = {"Id": "1", "State": "running", "Labels": labels | {TUNNEL_LABEL: "0"}}
    engine = AsyncMock(list_containers=AsyncMock(return_value=[running]))
    db = container("db", started_at="now", user="1337")
    captured = CapturedContainer(
        db, workload_of(db), attrs.evolve(CONTEXT, engine=engine), DockerSettings(), lambda: None
    )
    await captured.adopt_or_bind()
    assert (captured.is_ready, engine.remove.called) == (is_adopted, not is_adopted)
    rules = container_rules(captured.workload, has_docker_dns=True, ipv6=False).restore()
    assert {each.split()[0] for each in rules.split("-owner ")[1:]} == {"65523"}


@pytest.mark.parametrize(
    ("labels", "has_listened", "is_failure"),
    [({}, False, False), ({}, True, True), ({PORTS: "3000"}, False, True), ({HOST: "a.test"}, False, True)],
)
async def test_only_a_label_promises_a_port(labels, has_listened, is_failure):
    worker = container("worker", LABELLED | labels, exposed=("3000/tcp",))
    captured = CapturedContainer(worker, workload_of(worker), CONTEXT, DockerSettings(), lambda: None)
    captured._has_listened = has_listened
    captured.publish([captured], {})
    assert captured._link._state.trouble == ("no process listens at its ports" if is_failure else NEVER_LISTENED)
    assert captured._link._state.problem_kind == ("unhealthy" if is_failure else "never_listened")


@pytest.mark.parametrize(("health", "kind"), [("paused", "stopped"), ("unhealthy", "unhealthy")])
async def test_a_paused_container_has_its_own_kind(health, kind):
    web = container("web", LABELLED, health=health)
    captured = CapturedContainer(web, workload_of(web), CONTEXT, DockerSettings(), lambda: None)
    captured.publish([captured], {})
    assert captured._link._state.problem_kind == kind


@pytest.mark.parametrize("listening", [frozenset(), frozenset({80})])
@pytest.mark.parametrize("health", ["starting", "unhealthy"])
async def test_a_pending_health_check_is_no_failure_but_other_instances_come_first(health, listening):
    web = container("web", LABELLED | {PORTS: "80"}, health=health)
    captured = CapturedContainer(web, workload_of(web), CONTEXT, DockerSettings(), lambda: None)
    captured._listening = captured._known_ports = listening
    captured.publish([captured], {})
    registration = Registration(problem=captured._link._state.trouble, problem_kind=captured._link._state.problem_kind)
    assert (bool(registration.problem), bool(registration.failure)) == (True, health == "unhealthy")


@pytest.mark.parametrize(
    ("labels", "exposed", "reachable", "loopback", "condition"),
    [
        ({}, ("8080/tcp",), (), (8080,), "unreachable"),
        ({}, ("50051/tcp",), (), (50051,), "unreachable"),
        ({HOST: "shop.test"}, (), (), (8080,), "unreachable"),
        ({}, ("8080/tcp",), (), (9229,), "loopback"),
        ({}, ("8080/tcp", "9229/tcp"), (8080,), (9229,), None),
        ({}, (), (), (), None),
    ],
)
async def test_an_application_that_listens_only_on_loopback(tmp_path, labels, exposed, reachable, loopback, condition):
    (tmp_path / "1/net").mkdir(parents=True)
    # The sidecar and Docker's DNS server listen in each container.
    rows = [f"0: 00000000:{port:X} 0 0A" for port in (15006, *reachable)]
    rows += [f"0: 0100007F:{port:X} 0 0A" for port in (15000, 41000, *loopback)]
    (tmp_path / "1/net/tcp").write_text("\n".join(("title", *rows)))
    web = container("web", LABELLED | labels, exposed=exposed)
    captured = CapturedContainer(
        web, workload_of(web), attrs.evolve(CONTEXT, kernel=Kernel(tmp_path)), DockerSettings(), lambda: None
    )
    await captured.scan()
    assert captured.loopback is None, "it is still starting"
    captured._is_new = False
    await captured.scan()
    status = captured.loopback
    assert (status and (status.condition, status.ports)) == (condition and (condition, loopback))
    assert not list(captured.find_problems((), 2**31))


async def test_a_wrong_port_is_an_error_only_after_the_time_for_a_start():
    web = container("web", LABELLED | {HOST: "shop.test"}, exposed=("8000/tcp",), started_at="1970-01-01T00:01:00Z")
    captured = CapturedContainer(web, workload_of(web), CONTEXT, DockerSettings(), lambda: None)
    captured._is_new, captured._listening = False, frozenset({3000})
    assert [len(list(captured.find_problems((), now))) for now in (89, 91)] == [0, 1]
    captured.container = attrs.evolve(web, health="starting")
    assert not list(captured.find_problems((), 91))


async def test_the_sidecar_learns_the_long_polls_of_its_container():
    web = container("web", {**LABELLED, "meshd.dev/long-polls": "/poll"})
    captured = CapturedContainer(web, workload_of(web), CONTEXT, DockerSettings(), lambda: None)
    captured.publish([captured], {})
    assert captured._link._state.long_polls == "/poll"


async def test_a_new_container_lets_callers_wait_only_until_its_port_has_been_open(monkeypatch):
    listening = set()
    monkeypatch.setattr(ClosedPorts, "listening_ports", lambda _self, **_: frozenset(listening))
    monkeypatch.setattr(ClosedPorts, "is_closed", lambda _self, port: port not in listening)
    db = container("db", exposed=("3306/tcp",))
    captured = CapturedContainer(db, workload_of(db), CONTEXT, DockerSettings(), lambda: None, is_ready=True)
    await captured.scan()
    assert captured.check_port(3306) is Verdict.WAIT
    listening.add(3306)
    await captured.scan()
    assert captured.check_port(3306) is Verdict.ACCEPT
    listening.clear()
    await captured.scan()
    assert captured.check_port(3306) is Verdict.REFUSE


async def test_a_running_sidecar_gets_each_new_address_of_its_machine_once(monkeypatch):
    def bind(host):
        return BoundSocket(Address(host, next(ports)), socket.socket())

    async def restart_agent(address):
        captured = CapturedContainer(db, workload_of(db), context, DockerSettings(advertise=address), lambda: None)
        await captured.adopt_or_bind()
        sent = [each.address for each in captured._link.added_sockets]
        captured._link.on_ready()
        return sent, captured.as_peer(db).tunnel_port

    ports, moved, db = iter((15100, 15101)), {}, container("db", started_at="now")
    monkeypatch.setattr("meshd.features.docker.capture.proxies.bind_tunnel", bind)
    labels = {OWNER: "db now user=65523", ORIGINAL_SOURCE_LABEL: "true", TUNNEL_LABEL: "0", ADDRESS_LABEL: ""}
    engine = AsyncMock(list_containers=AsyncMock(return_value=[{"Id": "1", "State": "running", "Labels": labels}]))
    context = attrs.evolve(CONTEXT, engine=engine, moved=moved, note_moved=moved.__setitem__)
    assert await restart_agent("10.0.0.1") == ([Address("10.0.0.1", 15100)], 15100)
    assert await restart_agent("10.0.0.1") == ([], 15100)
    assert await restart_agent("") == ([], 0)
    assert await restart_agent("10.0.0.1") == ([Address("10.0.0.1", 15101)], 15101)
    assert (moved, engine.remove.called) == ({"1": MachinePort("10.0.0.1", 15101)}, False)
