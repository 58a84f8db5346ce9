"""The supervisor of a namespace's proxy, with the agent's side and the child's side. All use this process's network."""

from __future__ import annotations

import errno
import os
import signal
import socket
import sys
import threading
from contextlib import closing, nullcontext
from pathlib import Path
from unittest.mock import AsyncMock

import attrs
import pytest
import trio

from meshd.features.docker.capture import packets, placement
from meshd.features.docker.capture.containers import NAMESPACE, OWNER, ROLE, workload_of
from meshd.features.docker.capture.kernel import Kernel
from meshd.features.docker.capture.messages import OWN_PROXY, ProxyPlan
from meshd.features.docker.capture.placement import Application, create_sidecar, find_sidecar
from meshd.features.docker.capture.proxies import MachinePort, ProxyContext
from meshd.features.docker.capture.settings import ProxyMounts
from meshd.features.docker.programs import supervisor
from meshd.net.address import Address
from meshd.net.handover import BoundSocket
from tests.support.builders.containers import LABELLED, container, state_of
from tests.support.system.programs import eventually, needs_linux

pytestmark = needs_linux

CHILD = """
import os, socket, sys, trio
from pathlib import Path
from meshd.errors import StartError
from meshd.features.docker.programs import shared
from meshd.net.namespace import NAMESPACE, open_socket

async def serve(sidecar, sockets, _state, _namespaces, _deps):
    listener = trio.socket.from_stdlib_socket(sockets[0].sock.dup())
    with listener:
        while True:
            with (await listener.accept())[0] as client:
                if not (command := await client.recv(99)):
                    continue
                if command == b"fail":
                    raise StartError("it was asked to")
                try:
                    open_socket(*map(int, command.split())).close()
                    result = NAMESPACE.get().read_file(Path("/etc/hosts"))
                except OSError as error:
                    result = error.errno
                await client.send(f"{os.getpid()} {sidecar.container} {result}".encode())

shared._run_sidecar, shared.PREDECESSOR_TIMEOUT = serve, 0
shared.main()
"""
PLAN = ProxyPlan(hostname="web", namespace="shop", service="web", service_account="web")
TCP = b"%d %d" % (socket.AF_INET, socket.SOCK_STREAM)


class OneNetwork(Kernel):
    def is_running(self, _container):
        return True

    def inside(self, _container):
        return nullcontext()

    def open_network(self, _container):
        return Path(os.devnull).open("rb")

    def machine_path(self, path):
        return Path(path)


class Engine:
    """Starts a supervisor in a thread for each container that is created."""

    def __init__(self):
        self.containers, self.bodies, self.threads, self.requests = {}, [], [], []
        self.stop, self.stop_signals = socket.socketpair()
        self.agent_user = os.geteuid()

    async def request(self, _method, path, body=None):
        self.requests.append(path.partition("?")[0])
        if "create" in path:
            name = path.partition("=")[2]
            self.bodies.append(body)
            self.containers[name] = container(name, body["Labels"])
            return {"Id": name}
        if "start" in path and self.bodies[-1]["Labels"][ROLE] == "proxy" and not self.threads:
            self.threads.append(threading.Thread(target=self._supervise))
            self.threads[-1].start()
        return None

    attempt = request

    def _supervise(self):
        def create_sockets(_network, arguments, count):
            return [socket.socket(*arguments).detach() for _ in range(count)]

        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
            listener.bind(packets.SUPERVISOR_SOCKET)
            listener.listen()
            command = (sys.executable, "-c", CHILD)
            supervisor.Supervisor(listener, create_sockets, command, self.agent_user).run(self.stop_signals)

    async def inspect_running(self, name):
        return self.containers.get(name)

    async def list_containers(self, _label):
        return state_of(*self.containers.values()).summaries


@pytest.fixture
def context(monkeypatch):
    monkeypatch.setattr(packets, "SUPERVISOR_SOCKET", f"\0meshd-test-{os.getpid()}")
    monkeypatch.setattr(supervisor, "MIN_START_INTERVAL", 0.0)
    monkeypatch.setattr(placement, "STOP_TIMEOUT", 0.0)
    engine = Engine()
    yield ProxyContext(engine, OneNetwork(), None, "image", 1, None, AsyncMock(side_effect=lambda plan: plan))
    with engine.stop:
        if engine.threads and engine.threads[0].is_alive():
            engine.stop.send(b".")
            engine.threads[0].join()
    engine.stop_signals.close()


def application(name, labels=None, **fields):
    started = container(name, LABELLED | (labels or {}), stop_timeout=0, **fields)
    return Application(started, workload_of(started), uses_tunnel=False)


async def start(context, started):
    """A running sidecar and its address. Only the supervisor and its child have the socket."""
    with socket.create_server(("127.0.0.1", 0)) as sock:
        address, plan = Address(*sock.getsockname()), attrs.evolve(PLAN, hostname=started.container.name)
        sidecar = await create_sidecar(context, started, plan, MachinePort(), [BoundSocket(address, sock)])
        await sidecar.start()
    return sidecar, address


async def call(address, command=TCP):
    async with await trio.open_tcp_stream(address.host, address.port) as stream:
        await stream.send_all(command)
        return (await stream.receive_some()).decode().split()


def is_refused(address):
    with socket.socket() as client:
        return client.connect_ex((address.host, address.port)) == errno.ECONNREFUSED


async def test_sidecars_share_a_process_and_end_alone(context, tmp_path):
    (tmp_path / "hosts").write_text("names")
    web, web_address = await start(context, application("web", name_files={"/etc/hosts": str(tmp_path / "hosts")}))
    db, db_address = await start(context, application("db", name_files={"/etc/hosts": str(tmp_path)}))
    process, *rest = await call(web_address)
    assert (rest, await call(db_address)) == (["web", "names"], [process, "db"])
    assert len(context.engine.bodies) == 1

    for family, kind, protocol in ((socket.AF_INET, socket.SOCK_RAW, 1), (socket.AF_NETLINK, socket.SOCK_RAW, 12)):
        assert (await call(db_address, b"%d %d %d" % (family, kind, protocol)))[2] == str(errno.EPERM)

    await call(db_address, b"fail")
    assert await db.wait_exit() == "has ended (it was asked to)"
    assert (await db.is_running(), is_refused(db_address)) == (False, True)
    assert (await call(web_address))[0] == process
    await web.remove()
    await eventually(lambda: is_refused(web_address))
    for each in (web, db):
        each.close()


async def test_a_connection_waits_for_the_next_process_and_the_next_agent_gets_the_sockets(context, nursery):
    web = application("web")
    sidecar, address = await start(context, web)
    sidecar.close()
    first = (await call(address))[0]
    restarts = []
    found = await find_sidecar(attrs.evolve(context, note_restart=lambda *both: restarts.append(both)), web, "")
    assert [each.address for each in found.sockets] == [address]
    found.sockets[0].sock.close()
    nursery.start_soon(found.sidecar.wait_exit)
    os.kill(int(first), signal.SIGKILL)
    await eventually(lambda: restarts)
    assert restarts == [("meshd-proxy-shop", "was killed by signal 9")]
    assert (await call(address))[0] != first
    assert await find_sidecar(context, application("web", started_at="later"), "") is None
    # Its rules would not fit an agent that uses a tunnel.
    assert await find_sidecar(context, attrs.evolve(web, uses_tunnel=True), "") is None
    await eventually(lambda: is_refused(address))
    found.sidecar.close()


async def test_a_sidecar_ends_when_another_container_gets_the_name_of_its_renamed_one(context):
    renamed, first_address = await start(context, application("web"))
    await call(first_address)
    new, address = await start(context, application("web", id="new"))
    assert await renamed.wait_exit() == "has ended (another container has got its name)"
    assert (await call(address))[1] == "web"
    for each in (renamed, new):
        each.close()


async def test_only_the_agent_can_add_a_sidecar(context):
    context.engine.agent_user += 1
    sidecar = await create_sidecar(context, application("web"), PLAN, MachinePort(), [])
    with closing(sidecar):
        assert await sidecar.wait_exit() == "has ended with the container meshd-proxy-shop"
    assert await find_sidecar(context, application("web"), "") is None


async def test_the_proxy_of_a_namespace_has_no_network_and_a_new_image_gets_a_new_one(context):
    for image in ("image", "image", "newer"):
        sidecar = await create_sidecar(attrs.evolve(context, image=image), application("web"), PLAN, MachinePort(), [])
        sidecar.close()
    assert [each.rpartition("/")[2] for each in context.engine.requests] == [
        "create",
        "start",
        "rename",
        "create",
        "start",
    ]
    body = context.engine.bodies[0]
    settings = [body["HostConfig"][each] for each in ("NetworkMode", "CapDrop", "SecurityOpt", "ReadonlyRootfs")]
    assert settings == ["none", ["ALL"], ["no-new-privileges"], True]
    assert (body["Labels"][NAMESPACE], OWNER in body["Labels"]) == ("shop", True)


@pytest.mark.parametrize(("labels", "adapters"), [({OWN_PROXY: "true"}, ""), ({}, "/adapters")])
async def test_a_label_or_python_filters_give_a_sidecar_its_own_container(context, labels, adapters):
    await create_sidecar(
        attrs.evolve(context, mounts=ProxyMounts(adapters)), application("web", labels), PLAN, MachinePort(), []
    )
    (body,) = context.engine.bodies
    assert (body["HostConfig"]["NetworkMode"], "CapAdd" in body["HostConfig"]) == ("container:web", False)
