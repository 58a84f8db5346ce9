"""The agent releases a container only after its capture, whatever the engine and the kernel do."""

from __future__ import annotations

import re
from functools import partial
from unittest.mock import AsyncMock, Mock

import attrs
import pytest
import trio

from meshd.errors import ConnectionLost, DeadlineExceeded, StartError
from meshd.features.docker.capture import watcher
from meshd.features.docker.capture.containers import (
    COMPOSE_ONE_OFF,
    COMPOSE_PROJECT,
    COMPOSE_SERVICE,
    INTERCEPTION_MODE,
    OWNER,
    PORTS,
    ROLE,
    workload_of,
)
from meshd.features.docker.capture.firewall import Firewall
from meshd.features.docker.capture.kernel import Iptables
from meshd.features.docker.capture.messages import Policies
from meshd.features.docker.capture.proxies import ProxyContext
from meshd.features.docker.capture.rules import Hold, NftFeatures, chain_of, table_of
from meshd.features.docker.capture.settings import DockerSettings
from meshd.protocol.messages.docker import ContainerService, EngineReport, fit_report
from meshd.protocol.messages.proxy import MAX_MESSAGE_SIZE, read, write
from tests.features.docker.fakes import FakeMachine
from tests.support.builders.containers import LABELLED, NETWORKS, container, state_of
from tests.support.fakes import bugs
from tests.support.system.programs import needs_linux

pytestmark = needs_linux

CHAIN = chain_of("shop")
LIVE, LASTING = (table_of(CHAIN, is_live=each) for each in (True, False))
TASKS = [
    "CapturedContainer.adopt_or_bind",
    "CapturedContainer.run",
    "DockerGateway.run",
    "EngineWatcher._watch_interfaces",
    "LookupGate.run",
]
HOLD = Hold(released=frozenset({"veth-old"}), bridges=frozenset({"br-b0"}), opened=frozenset({"br-b0"}))


@pytest.fixture
def machine(tmp_path):
    return FakeMachine(tmp_path)


def elements(machine, name="released", table=LIVE):
    return set(
        re.findall(r"veth[-\w]+", "".join(re.findall(f"add element {table} {name} .*", machine.nftables[table])))
    )


def start_firewall(machine, chain=CHAIN):
    firewall = Firewall(chain, lambda: 0.0, machine)
    firewall.start()
    firewall.apply(HOLD)
    return firewall


@pytest.mark.parametrize("lost", ["nftables", "iptables"])
def test_a_new_agent_releases_only_what_its_predecessor_has_released(machine, lost):
    for name in ("eth0", 'veth"', "veth-old"):
        machine.add_link(name)
    firewall = Firewall(CHAIN, lambda: 0.0, machine)
    assert firewall.start().released == elements(machine, table=LASTING) == {"veth-old"}
    assert not machine.saved(), "such rules would load br_netfilter"
    firewall.leave(HOLD)
    assert set(machine.nftables) == {LASTING}
    getattr(machine, lost).clear()
    machine.add_link("veth-new")
    before = machine.nftables.get(LASTING), machine.saved()
    firewall = Firewall(CHAIN, lambda: 0.0, machine)
    assert firewall.start().released == elements(machine) == {"veth-old"}
    assert (machine.nftables.get(LASTING), machine.saved()) == before
    firewall.apply(attrs.evolve(HOLD, released=frozenset()))
    assert not elements(machine, table=LASTING)
    assert "--datestop" not in machine.saved()


@pytest.mark.parametrize(
    ("missing", "features"),
    [
        ("flags owner", NftFeatures(has_bridge_names=True)),
        ("brname", NftFeatures(has_owners=True)),
        ("add table", None),
    ],
)
def test_the_hold_uses_what_the_kernel_has(machine, missing, features):
    machine.failing = {missing}
    firewall = start_firewall(machine)
    assert (firewall.features, set(machine.nftables)) == (features, {LIVE, LASTING} if features else set())
    for program in ("iptables", "ip6tables"):
        assert "-i br-b0 -j DROP" in machine.saved(program)
        assert ("icmp6" in machine.saved(program)) == (program == "ip6tables")
    firewall.apply(Hold())
    assert ("--datestop 1970-01-01T00:00:10" in machine.saved()) == (features is None)
    firewall.leave(Hold())
    assert "--datestop" not in machine.saved()
    firewall.remove_others(())
    assert (machine.nftables, CHAIN in machine.saved()) == ({}, False)


def test_only_a_machine_without_ipv6_may_lack_its_rules(machine):
    machine.failing = {"ip6tables"}
    with pytest.raises(StartError):
        start_firewall(machine)
    machine.has_ipv6 = False
    start_firewall(machine)


def test_the_opening_follows_the_rules_of_the_user_in_the_variant_of_docker(machine, tmp_path):
    firewall, jump = start_firewall(machine), f"-j {CHAIN}"
    (tmp_path / "net").mkdir()
    (tmp_path / "net/ip_tables_names").write_text("filter")
    assert not Iptables.of_engine(machine).is_legacy
    chains = machine.iptables["xtables-legacy-multi iptables"]["filter"]
    chains |= {
        "DOCKER": [],
        "DOCKER-USER": ["-j RETURN", jump],
        "FORWARD": ["-j DOCKER-USER", "-j DOCKER-FORWARD", jump],
    }
    firewall.apply(HOLD)
    assert (chains["FORWARD"], chains["DOCKER-USER"]) == (
        ["-j DOCKER-USER", jump, "-j DOCKER-FORWARD"],
        [jump, "-j RETURN"],
    )
    assert CHAIN not in machine.saved()
    machine.nftables.clear()
    assert Firewall(CHAIN, lambda: 0.0, machine).start().released == HOLD.released
    del chains["DOCKER"]
    machine.failing = {"-restore"}
    firewall.apply(HOLD)


def test_the_rules_of_another_agent_and_its_opening_end_only_with_it(machine):
    machine.nftables["ip docker-bridges"] = ""
    other, machine.failing = start_firewall(machine, "MESHD_HOST"), {"insert rule"}
    other.apply(HOLD)
    assert machine.nftables["ip docker-bridges"].endswith('iifname "br-b0" oifname "br-b0" accept comment "MESHD_HOST"')
    firewall = Firewall(CHAIN, lambda: 0.0, machine)
    firewall.start()
    machine.failing = {"delete table bridge meshd_host_live"}
    firewall.remove_others({CHAIN})
    assert "MESHD_HOST" in machine.saved()
    machine.failing.clear()
    machine.iptables.clear()
    firewall.remove_others({CHAIN})
    assert machine.nftables.pop("ip docker-bridges") == "delete rule ip docker-bridges filter-FORWARD handle 1"
    assert set(machine.nftables) == {LIVE, LASTING}


def test_a_running_agent_does_not_protect_the_rules_of_a_removed_one(machine):
    chains = {"MESHD_HOST", chain_of("blog")}
    for running in chains:
        machine.failing.clear()
        for chain in chains:
            start_firewall(machine, chain)
        firewall, machine.failing = start_firewall(machine), {f"delete table {table_of(running, is_live=True)}"}
        firewall.remove_others({CHAIN})
        assert {each for each in chains if each in machine.saved()} == {running}


def test_without_nftables_an_unchanged_hold_renews_its_lease(machine):
    machine.failing = {"add table"}
    firewall = start_firewall(machine)
    for now in (0, 0, 20):
        # iptables-nft also counts as a transaction.
        machine.transactions += 2
        firewall.wall_clock = partial(float, now)
        firewall.apply(HOLD)
    assert "--datestop 1970-01-01T00:00:30" in machine.saved()


@pytest.mark.parametrize("failing", [set(), {"ip6tables"}])
def test_docker_filters_ipv6_only_if_its_chain_is_seen(machine, failing):
    machine.iptables["ip6tables"]["filter"]["DOCKER"], machine.failing = [], failing
    assert Firewall(CHAIN, float, machine).has_docker_ipv6() is (not failing)


class FakeEngine:
    """Has the methods of ``DockerEngine``."""

    def __init__(self, machine, nursery):
        self.machine, self.nursery = machine, nursery
        self.containers, self.hanging, self.error, self.info = machine.containers, set(), None, {}
        self.calls, self.on_event, self.attempt = [], lambda _: None, AsyncMock()
        self.inspections = 0

    def create_agent(self, project="shop"):
        context = ProxyContext(self, self.machine, None, "", 1, None, None)
        return watcher.EngineWatcher(context, DockerSettings(), project, lambda: 0.0, self.machine.processes / "health")

    async def start_agent(self, project="shop"):
        agent = self.create_agent(project)
        agent.joined.set()
        await agent.hold()
        self.nursery.start_soon(agent.run)
        await trio.sleep(0.1)
        return agent

    async def start(self, name, labels=LABELLED, **fields):
        fields.setdefault("pid", self.machine.add_link(f"veth-{name}"))
        self.containers[fields.get("id", name)] = container(name, labels, "back", **fields)
        self.on_event({"Type": "container", "Action": "start", "Actor": {"ID": name}})
        await trio.sleep(0.1)

    async def watch(self, _on_open, on_event):
        self.on_event = on_event
        await trio.sleep_forever()

    async def request(self, _method, path, **_):
        return NETWORKS if path == "/networks" else {"ApiVersion": "1.44", **self.info}

    async def list_containers(self, label=""):
        if self.error:
            raise self.error
        return [
            each | {"NetworkSettings": each["NetworkSettings"] | {"Endpoints": self.containers[each["Id"]].endpoints}}
            for each in state_of(*self.containers.values()).summaries
            if label.split("=")[0] in ("", *each["Labels"])
        ]

    async def inspect(self, name):
        self.inspections += 1
        await trio.sleep(1000 * (name in self.hanging))
        return self.containers.get(name)

    inspect_running = inspect


@pytest.fixture
async def engine(machine, nursery, monkeypatch):
    """The agent starts no proxies and no threads."""

    async def record(name, *_, task_status=trio.TASK_STATUS_IGNORED):
        engine.calls.append(name)
        task_status.started()

    async def run_now(function, *args):
        return function(*args)

    for name in TASKS:
        monkeypatch.setattr(f"meshd.features.docker.capture.watcher.{name}", staticmethod(partial(record, name)))
    monkeypatch.setattr("meshd.features.docker.capture.closed_ports.ClosedPorts.install", lambda *_: None)
    monkeypatch.setattr("meshd.features.docker.capture.pings.Pings.install", lambda *_, **__: None)
    monkeypatch.setattr("meshd.features.docker.capture.udp_log.UdpLog.install", lambda *_, **__: None)
    # Each of these rules costs time, and they open nothing.
    monkeypatch.setattr("meshd.features.docker.capture.redirect.has_original_source", lambda _: False)
    monkeypatch.setattr(trio.to_thread, "run_sync", run_now)
    engine = FakeEngine(machine, nursery)
    return engine


def is_captured(machine):
    return all("-j ISTIO_INBOUND" in machine.saved(f"db {each}") for each in ("iptables", "ip6tables"))


def is_healthy(machine):
    return not (machine.processes / "health").read_text().startswith("0 ")


@pytest.mark.parametrize(
    ("failure", "others"), [("db iptables", {"veth-web"}), ("db ip6tables", {"veth-web"}), ("inside db", set())]
)
async def test_a_container_waits_until_its_capture_succeeds(engine, machine, autojump_clock, failure, others):
    agent, machine.failing = await engine.start_agent(), {failure}
    await engine.start("db")
    assert not elements(machine)
    await engine.start("web", {})
    assert (elements(machine), is_healthy(machine), agent.report.captured) == (others, bool(others), 0)
    machine.failing.clear()
    await engine.start("invalid", LABELLED | {PORTS: "x"})
    assert (elements(machine), is_captured(machine), agent.report.captured) == ({"veth-db", "veth-web"}, True, 1)
    assert machine.netlink.send.call_count == 1, "its earlier connections have ended"


@pytest.mark.parametrize("was_captured", [False, True])
async def test_a_container_waits_until_its_earlier_connections_have_ended(
    engine, machine, autojump_clock, was_captured
):
    await engine.start("db")
    if was_captured:
        await engine.start_agent()
    machine.iptables.pop("db iptables", None)
    machine.netlink.recv = lambda _: b"\xff" * 20
    if not was_captured:
        await engine.start_agent()
    await trio.sleep(watcher.PASS_INTERVAL * was_captured)
    for name in ("web", "blog"):
        await engine.start(name)
        assert not elements(machine)


@pytest.mark.parametrize("change", [{"started_at": "later"}, {"pid": 1, "endpoints": {"new"}}, None])
async def test_a_restart_a_new_network_and_a_flush_get_new_rules(engine, machine, autojump_clock, change):
    await engine.start("db")
    await engine.start_agent()
    del machine.iptables["db iptables"]
    if change:
        await engine.start("db", **change)
    else:
        await trio.sleep(watcher.PASS_INTERVAL)
    assert is_captured(machine)


async def test_a_flush_is_found_without_versions_of_the_rules(engine, machine, autojump_clock):
    machine.rule_version = lambda: None
    await engine.start("db")
    await engine.start_agent()
    del machine.iptables["db iptables"]
    await trio.sleep(watcher.PASS_INTERVAL)
    assert is_captured(machine)


async def test_a_container_waits_while_the_interfaces_are_unreadable(engine, machine, autojump_clock):
    agent, machine.failing = await engine.start_agent(), {"-json"}
    await engine.start("db")
    assert not elements(machine)
    assert "new containers wait" in agent.report.errors[0]


async def test_a_container_without_details_waits(engine, machine, autojump_clock):
    await engine.start_agent()
    engine.hanging.add("db")
    await engine.start("db")
    await trio.sleep(watcher.INSPECT_TIMEOUT)
    assert (elements(machine), elements(machine, "ports")) == (set(), {"veth-db"})
    engine.hanging.clear()
    await trio.sleep(1)
    assert elements(machine) == {"veth-db"}


@pytest.mark.parametrize(
    ("error", "exempt"), [(DeadlineExceeded("boot"), set()), (ConnectionLost("gone"), {"veth0123456"})]
)
async def test_without_the_engine_the_networks_of_the_mesh_stay_held(engine, machine, autojump_clock, error, exempt):
    start_firewall(machine).leave(None)
    before, engine.error = dict(machine.nftables), error
    agent = await engine.start_agent()
    for name in ("veth0123456", "veth-lxc", "veth-any*", "lan-veth-a"):
        machine.add_link(name)
    await trio.sleep(watcher.REPAIR_INTERVAL)
    assert (elements(machine), elements(machine, "exempt"), is_healthy(machine)) == (
        {"veth-old"},
        {"veth-lxc", *exempt},
        False,
    )
    assert (await agent.stop(), machine.nftables) == (False, before)


async def test_lost_rules_return_and_an_open_container_is_reported(engine, machine, autojump_clock):
    agent = await engine.start_agent()
    machine.nftables.clear()
    for machine.failing in ({"add table"}, set()):
        await trio.sleep(watcher.REPAIR_INTERVAL)
        assert is_healthy(machine) == (LASTING in machine.nftables) == (not machine.failing)
    await engine.start("web", id="12")
    await engine.start("web-part", network_mode="container:web")
    await engine.start("other-part", network_mode="container:12")
    assert (is_healthy(machine), agent.report.errors) == (True, ())
    await engine.start("db", network_mode="host")
    assert not is_healthy(machine)


async def test_an_unsupported_engine_is_reported_and_gets_no_rules(engine, machine, autojump_clock):
    engine.info["SecurityOptions"] = ["name=rootless"]
    await engine.start("db")
    agent = await engine.start_agent("")
    assert (is_healthy(machine), is_captured(machine), await agent.stop(), machine.nftables) == (False, False, True, {})


@pytest.mark.parametrize(
    ("project", "labels", "is_removed"),
    [
        ("shop", {ROLE: "control", COMPOSE_PROJECT: "shop"}, False),
        ("shop", LABELLED, True),
        ("", {}, False),
        (None, LABELLED, False),
        (None, {}, True),
    ],
)
async def test_the_rules_end_only_with_the_mesh(engine, machine, autojump_clock, project, labels, is_removed):
    await engine.start("other", {ROLE: "control", COMPOSE_PROJECT: "blog"})
    await engine.start("db", labels, pid=0)
    agent = await engine.start_agent(project)
    machine.nftables.pop(lasting := table_of(chain_of(project), is_live=False))
    assert (await agent.stop(), set(machine.nftables)) == (is_removed, set() if is_removed else {lasting})
    assert (engine.attempt.called, (machine.processes / "health").exists()) == (is_removed, project is not None)


async def test_a_captured_container_is_left_alone(engine, machine, autojump_clock):
    start_firewall(machine, "MESHD_12345678").leave(None)
    await engine.start("db")
    agent = await engine.start_agent()
    for text in ("route replace 240.0.0.0/4 dev eth0", "::6/128", "254.0.0.0/8"):
        assert any(text in each for each in machine.commands)
    assert "127.0.0.11" in machine.saved("db iptables")
    machine.failing = {"db iptables-restore"}
    await trio.sleep(watcher.PASS_INTERVAL)
    assert (elements(machine), sorted(engine.calls), agent.report.errors) == ({"veth-db"}, TASKS, ())
    assert set(machine.nftables) == {LIVE, LASTING}


async def test_an_idle_agent_starts_no_program_and_inspects_no_container(engine, machine, autojump_clock):
    await engine.start("db")
    await engine.start_agent()
    await trio.sleep(2 * watcher.PASS_INTERVAL)
    machine.commands, engine.inspections, before = [], 0, machine.transactions
    await trio.sleep(10 * watcher.REPAIR_INTERVAL)
    assert (machine.commands, engine.inspections, machine.transactions - before) == ([], 0, 10)
    machine.lost_packets += 1
    await trio.sleep(watcher.PASS_INTERVAL)
    assert machine.commands == ["db iptables-save --counters"]
    machine.iptables["ip6tables"].clear()
    await trio.sleep(watcher.REPAIR_INTERVAL)
    assert CHAIN in machine.saved("ip6tables")


async def test_each_failed_repair_is_logged(engine, machine, autojump_clock, caplog):
    start_firewall(machine, "MESHD_12345678").leave(None)
    machine.failing = {"delete table"}
    engine.remove = AsyncMock(side_effect=ConnectionLost("it is busy"))
    await engine.start("db-sidecar", {OWNER: "db"})
    await engine.start_agent()
    await trio.sleep(watcher.PASS_INTERVAL)
    assert {(each.repair, each.error) for each in caplog.records if each.msg == "a repair has failed"} == {
        ("RemoveProxy(id='db-sidecar')", "it is busy"),
        ("remove the rules of ended agents", "nft"),
    }


@pytest.mark.parametrize("is_restart", [False, True])
async def test_a_change_without_an_event_is_found(engine, machine, autojump_clock, is_restart):
    await engine.start("db")
    await engine.start_agent()
    change = {"pid": machine.add_link("veth-new"), "started_at": "later"} if is_restart else {"endpoints": {"new"}}
    engine.containers["db"], machine.failing = attrs.evolve(engine.containers["db"], **change), {"db iptables-restore"}
    await engine.start("web", {})
    await trio.sleep(0 if is_restart else watcher.PASS_INTERVAL)
    assert ("veth-new" if is_restart else "veth-db") not in elements(machine)


async def test_the_agent_is_healthy_only_while_it_reads_the_engine(engine, machine, autojump_clock):
    engine.hanging.add("db")
    await engine.start("db")
    await engine.start_agent()
    await trio.sleep(watcher.REPAIR_INTERVAL)
    assert not (machine.processes / "health").exists()
    engine.hanging.clear()
    await trio.sleep(watcher.REPAIR_INTERVAL)
    for engine.error in (DeadlineExceeded("hangs"), None):
        await engine.start("0123456", {})
        assert is_healthy(machine) == (not elements(machine, "exempt")) == (engine.error is None)


def test_the_rules_fit_the_networks_of_a_container_and_of_the_machine(machine, tmp_path):
    machine.has_ipv6, machine.failing = False, {"::6/128", "254.0.0.0/8"}
    db = container("db", {INTERCEPTION_MODE: "REDIRECT"}, "bridge")
    with machine.inside(db):
        for _ in range(2):
            machine.capture(db, workload_of(db), Iptables(machine))
    assert ("127.0.0.11" in machine.saved("db iptables"), machine.netlink.send.call_count) == (False, 1)
    machine.bridge_settings.rmdir()
    (tmp_path / "net").mkdir()
    (tmp_path / "net/ip_tables_names").write_text("nat")
    start_firewall(machine)
    assert (machine.saved(), "legacy" in str(machine.commands)) == ("", False)


async def test_only_a_failed_capture_ends_the_sidecar_and_frees_its_ports(engine, machine, autojump_clock, monkeypatch):
    captured = Mock()
    for name in ("end", "close", "publish"):
        monkeypatch.setattr(watcher.CapturedContainer, name, getattr(captured, name))
    await engine.start_agent()
    for machine.failing in ({"db iptables"}, {"db iptables"}, set()):
        await engine.start("db", pid=1)
    assert [name for name, *_ in captured.mock_calls] == ["end", "close", "publish"]
    await engine.start("db", pid=1, health="unhealthy")
    assert captured.publish.call_args.args[0][0].container.health == "unhealthy"


async def test_a_container_that_ends_during_its_capture_is_no_error(engine, machine, autojump_clock):
    agent, machine.failing, engine.inspect_running = (
        await engine.start_agent(),
        {"inside db"},
        AsyncMock(return_value=None),
    )
    await engine.start("db")
    assert not agent.report.errors


async def test_an_agent_without_a_hold_changes_no_rule(engine, machine, autojump_clock, nursery):
    engine.request = AsyncMock(side_effect=ConnectionLost("gone"))
    nursery.start_soon(engine.create_agent().run)
    await trio.sleep(1)
    assert (machine.saved(), is_healthy(machine)) == ("", False)


async def test_the_resolver_file_of_a_container_that_has_run_is_not_created(autojump_clock, engine, monkeypatch):
    async def list_containers(_label=""):
        return [each | {"State": each["Id"]} for each in state_of(*engine.containers.values()).summaries]

    held = {}
    monkeypatch.setattr(watcher.LookupGate, "hold", lambda _gate, name, is_new: held.update({name: is_new}))
    await engine.start_agent()
    engine.list_containers = list_containers
    for state in ("created", "removing"):
        await engine.start(state)
    assert held == {"created": True, "removing": False}


async def test_the_health_check_waits_until_the_agent_has_joined(engine, machine, autojump_clock, nursery):
    agent = engine.create_agent()
    await agent.hold()
    nursery.start_soon(agent.run)
    for engine.error in (ConnectionLost("gone"), None):
        await trio.sleep(watcher.PASS_INTERVAL)
        assert agent.health_file.exists() == (engine.error is not None)
    agent.joined.set()
    await trio.sleep(0.01)
    assert is_healthy(machine)


async def test_the_report_follows_the_policies_of_a_sidecar(engine, machine, autojump_clock):
    await engine.start("web", bound=("80/tcp",), starts_at_boot=True)
    agent, text = await engine.start_agent(), "calls to the outside"
    assert (agent.report.errors, text in str(agent.report.warnings), text in str(agent.report.notes)) == (
        (),
        False,
        True,
    )
    agent._captured["web"]._link.policies = Policies(allows_egress=False, is_strict=True)
    await trio.sleep(watcher.PASS_INTERVAL)
    assert (text in str(agent.report.warnings), text in str(agent.report.notes)) == (True, False)
    assert agent.report.errors[0].startswith("web: STRICT refuses")
    assert (is_healthy(machine), agent.holds_others.is_set()) == (True, True)


async def test_an_untested_engine_is_a_note_because_its_user_cannot_change_that(engine, autojump_clock):
    engine.info["OperatingSystem"] = "Docker Desktop"
    report = (await engine.start_agent()).report
    assert ("Desktop" in str(report.notes), "Desktop" in str(report.warnings)) == (True, False)


@pytest.mark.parametrize(("count", "problems", "has_services"), [(430, 0, True), (400, 32, True), (600, 32, False)])
async def test_a_report_fits_into_a_message_and_names_what_is_missing(engine, count, problems, has_services):
    agent = engine.create_agent()
    services = tuple(ContainerService("a" * 60, f"{each:060}") for each in range(count))
    network = {"NetworkSettings": {"Networks": {"back": {"IPAddress": "10.0.0.2"}}}, "Labels": {}, "State": "running"}
    agent._state = attrs.evolve(agent._state, summaries=[network | {"Id": f"{each:040}"} for each in range(128)])
    agent._plan = attrs.evolve(agent._plan, services=services)
    agent._plan_warnings = tuple(f"{each:0400}" for each in range(problems))
    agent._update_report()
    report = read(EngineReport, write(fit_report(agent.report, MAX_MESSAGE_SIZE)))
    assert report.services == (services if has_services else None)
    assert any("owners of hosts" in each for each in report.warnings) != has_services
    assert bool(report.warnings) == bool(problems)


async def test_a_bug_in_a_task_leaves_no_container_open_or_waiting(engine, machine, autojump_clock, expected_bugs):
    await engine.start_agent()
    kinds = {kind for kind in bugs.waiting_tasks() if kind.startswith("EngineWatcher.")}
    for kind in kinds:
        await bugs.fail_task(kind)
    await engine.start("db")
    assert is_captured(machine) or not elements(machine)
    await trio.sleep(1)
    assert (elements(machine), is_captured(machine)) == ({"veth-db"}, True)
    assert expected_bugs().count("job (EngineWatcher.") == len(kinds & bugs.waiting_tasks().keys()) == 4


async def test_a_pass_saves_the_names_and_reports_gaps(engine, autojump_clock, monkeypatch):
    avoided, saved = [], []
    monkeypatch.setattr(watcher.DockerGateway, "avoid", staticmethod(avoided.append))
    agent = await engine.start_agent()
    assert not agent.holds_others.is_set()
    agent.save_history = saved.append
    await engine.start("web", LABELLED | {COMPOSE_PROJECT: "shop", COMPOSE_SERVICE: "web"})
    await engine.start("plain", {"meshd.dev/publish": "a.test"})
    assert (saved[-1], avoided[-1]) == (agent._plan.history, {})
    assert "plain" in str(agent.report.errors)


async def test_a_refused_container_is_a_fact_of_its_service_if_it_has_one(engine, autojump_clock):
    agent = await engine.start_agent()
    await engine.start("web", LABELLED | {PORTS: "x"})
    await engine.start("job", LABELLED | {PORTS: "x", COMPOSE_ONE_OFF: "True"}, network_mode="host")
    (status,) = agent.report.statuses
    assert (status.host, [each.is_fatal for each in status.problems]) == ("web.shop.svc.cluster.local", [True])
    assert [each.partition(": ")[0] for each in agent.report.errors] == ["job", "web"]


async def test_a_bug_during_the_capture_counts_as_a_failure(engine, autojump_clock, monkeypatch, expected_bugs):
    agent = await engine.start_agent()
    monkeypatch.setattr(watcher.EngineWatcher, "_capture", None)
    await engine.start("web")
    assert "veth-web" not in agent._hold.released
    assert "TypeError" in expected_bugs()


async def test_a_container_whose_process_has_changed_is_inspected_again(engine, machine, autojump_clock, monkeypatch):
    await engine.start("web")
    agent = await engine.start_agent()
    monkeypatch.setattr(type(machine), "is_running", lambda *_: False)
    assert "web" in (await agent._read_engine()).details


async def test_the_report_tells_a_crash_from_a_stop(engine, autojump_clock):
    agent = await engine.start_agent()
    for name, signal in (("cache", "15"), ("db", "9")):
        await engine.start(name)
        engine.containers[name] = container(name, pid=0, exit_code=137, finished_at="2026-01-01T00:00:00Z")
        attributes = LABELLED | {"signal": signal, "exitCode": "137"}
        for action in ("kill", "die"):
            engine.on_event({"Type": "container", "Action": action, "Actor": {"ID": name, "Attributes": attributes}})
    await trio.sleep(1)
    statuses = read(EngineReport, write(agent.report)).statuses
    assert [(status.name, status.condition) for status in statuses] == [("db", "failed"), ("cache", "stopped")]
