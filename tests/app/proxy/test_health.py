"""What a sidecar knows of its application, on virtual time."""

from __future__ import annotations

import json

import attrs
import pytest
import trio
import trio.lowlevel
from trio.testing import MockClock

from meshd.app.process.runtime import ProcessDependencies
from meshd.app.proxy.health import CONNECT_INTERVAL, Application
from meshd.app.proxy.status import Health, Instance, ProxyStatus
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork, StaticResolver
from meshd.net.timers import Timers
from meshd.protocol.messages.problems import ApplicationFault
from meshd.protocol.snapshot.root import Probe, Snapshot
from tests.support.fakes.backends import FakeUpstream, answer
from tests.support.fakes.process import memory_dependencies

APP = Address("127.0.0.1", 9080)
ABSENT = "no application listens at 127.0.0.1:9080"
NOT_PROBED = "it has not been probed yet"
PROBE = Probe("http", port=9080, period=5, failures=2)


class RecordingInstance(Instance):
    """Notes each health, with the second in which it began."""

    def __init__(self) -> None:
        super().__init__()
        self.told: list[tuple[int, bool, str]] = []

    def set_health(self, health: Health) -> None:
        assert (health.fault is None) == (not health.problem)
        assert (health.fault is ApplicationFault.NOT_PROBED) == (health.problem == NOT_PROBED)
        self.told.append((round(trio.current_time()), health.healthy, health.problem))
        super().set_health(health)


@attrs.define(eq=False)
class ProbedApp:
    """An application that may be there or not, and what is told of it, with the second it was told in."""

    nursery: trio.Nursery
    deps: ProcessDependencies
    subject: Application
    status: ProxyStatus
    snapshot: Snapshot | None = None
    app: FakeUpstream = attrs.field(factory=FakeUpstream)

    def begin(self) -> None:
        self.nursery.start_soon(self.subject.run, self.deps, lambda: self.snapshot)

    @property
    def told(self) -> list[tuple[int, bool, str]]:
        return self.status.instance.told

    async def start_app(self) -> None:
        self.app = FakeUpstream()
        await self.nursery.start(self.app.run, self.deps.network, APP)

    def apply(self, probe: Probe | None) -> None:
        self.subject.config_changed()
        self.snapshot = Snapshot(probe=probe)


@pytest.fixture
async def probed(nursery: trio.Nursery, timers: Timers) -> ProbedApp:
    status = ProxyStatus(instance=RecordingInstance())
    deps = memory_dependencies(MemoryNetwork().machine("10.0.0.1"), timers)
    return ProbedApp(nursery, deps, Application(APP, status), status)


async def test_an_application_that_comes_goes_and_comes_back(probed: ProbedApp, autojump_clock: MockClock) -> None:
    probed.deps = attrs.evolve(probed.deps, listens=probed.deps.network.listens)
    probed.begin()
    await trio.sleep(3.7)
    await probed.start_app()
    await trio.sleep(60)
    assert probed.app.connections == 0, "the kernel is asked, the application is not"
    probed.app.stop()
    await trio.sleep(5)
    assert probed.told == [(0, True, ABSENT), (4, True, ""), (64, True, ABSENT)]


@pytest.mark.parametrize(
    ("inodes", "restarts"),
    [
        ([(), (), (1,), (1,)], 0),
        ([(1,), (), (2,)], 1),
        ([(1,), (2,), (3,)], 2),
        # Workers with SO_REUSEPORT are replaced one by one.
        ([(1, 2), (2, 3), (3, 4)], 0),
    ],
)
async def test_new_sockets_are_a_restart(probed: ProbedApp, autojump_clock: MockClock, inodes, restarts) -> None:
    current = set()
    probed.deps = attrs.evolve(probed.deps, listening_sockets=lambda _address: frozenset(current))
    probed.begin()
    for sockets in inodes:
        current = set(sockets)
        await trio.sleep(5)
    assert probed.status.instance.start_count == restarts


@pytest.mark.parametrize(("host", "connections"), [("localhost", 0), ("app", 1)])
async def test_an_application_by_its_name(
    probed: ProbedApp, autojump_clock: MockClock, host: str, connections: int
) -> None:
    """In a container it is `app`, and on a laptop `localhost`; neither is an address."""
    names = StaticResolver({"app": ("10.0.0.9", APP.host), "localhost": (APP.host,)})
    probed.deps = attrs.evolve(probed.deps, listens=probed.deps.network.listens, resolver=names)
    probed.subject = Application(Address(host, APP.port), probed.status)
    await probed.start_app()
    probed.begin()
    await trio.sleep(CONNECT_INTERVAL / 2)
    assert (probed.told, probed.app.connections) == ([], connections)
    probed.app.stop()
    await trio.sleep(CONNECT_INTERVAL)
    assert probed.told[-1][2] == f"no application listens at {host}:9080"


async def test_an_application_at_the_other_loopback_address(
    probed: ProbedApp, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    probed.deps = attrs.evolve(probed.deps, listens=probed.deps.network.listens)
    probed.subject = Application(Address("::1", APP.port), probed.status)
    await probed.start_app()
    probed.begin()
    await trio.sleep(1)
    assert "but a process listens at 127.0.0.1:9080" in str([vars(record) for record in caplog.records])


async def test_where_nobody_can_tell_it_is_asked_now_and_then(probed: ProbedApp, autojump_clock: MockClock) -> None:
    await probed.start_app()
    probed.begin()
    await trio.sleep(10 * CONNECT_INTERVAL - 1)
    assert probed.app.connections == 10
    assert probed.told == []


async def test_a_probe_must_succeed_first_and_decides_from_then_on(
    probed: ProbedApp, autojump_clock: MockClock
) -> None:
    await probed.start_app()
    probed.subject.expect_probe()
    probed.begin()
    await trio.sleep(1.5)
    probed.apply(PROBE)
    await trio.sleep(3)
    probed.app.script(*[answer(500)] * 3)
    await trio.sleep(27)
    why = "http://127.0.0.1:9080/: status 500"
    assert probed.told == [(0, False, NOT_PROBED), (2, True, ""), (12, False, why), (22, True, "")]
    assert json.loads(probed.subject.page({}).body) == {
        "upstream": "127.0.0.1:9080",
        "healthy": True,
        "trouble": "",
        "problem_kind": "",
        "probe": "http://127.0.0.1:9080/",
    }


async def test_a_group_without_a_probe_and_one_that_is_added_later(
    probed: ProbedApp, autojump_clock: MockClock
) -> None:
    await probed.start_app()
    # A plain proxy until there is a control plane, which knows the group.
    probed.apply(None)
    probed.begin()
    await trio.lowlevel.checkpoint()
    probed.subject.expect_probe()
    probed.apply(None)
    await trio.sleep(10)
    probed.app.script(answer(500))
    probed.apply(PROBE)
    await trio.sleep(10)
    assert probed.told == [(0, False, NOT_PROBED), (0, True, "")], "who is called goes on until the probe has decided"


async def test_a_command_is_run_only_if_the_user_has_said_so(
    probed: ProbedApp, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    await probed.start_app()
    probed.begin()
    for _ in range(2):
        probed.apply(Probe("exec", command=("/nowhere/check",), failures=1))
        await trio.sleep(1)
    assert probed.told == []
    assert len([record for record in caplog.records if "--exec-probes" in record.message]) == 1


@pytest.mark.parametrize(("bound", "expected"), [("127.0.0.1", False), ("0.0.0.0", True), ("::", True)])
async def test_an_application_that_listens_for_other_machines(probed, autojump_clock, bound, expected):
    probed.deps = attrs.evolve(probed.deps, listens=lambda address: address.host in {bound, APP.host})
    probed.begin()
    await trio.sleep(2)
    assert probed.status.diagnostics.is_application_open is expected


async def test_a_captured_application_has_only_its_probe(probed, autojump_clock):
    probed.subject = Application(Address(APP.host, 0), probed.status)
    await probed.start_app()
    probed.begin()
    probed.apply(PROBE)
    await trio.sleep(20)
    assert probed.subject.unready_reason == ""
    probed.app.stop()
    await trio.sleep(20)
    assert not probed.subject.healthy
