"""Thousands of faults leave nothing behind: no task, connection, host, timer or memory."""

from __future__ import annotations

import gc
import random
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress

import pytest
import trio
import trio.testing

from meshd.errors import MeshdError
from meshd.net.memory import StaticResolver
from meshd.protocol.snapshot.cluster import Discovery, OutlierDetection
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import RetryPolicy
from meshd.telemetry.recorder.observer import Recorder
from tests.support.agreement import check_agreement
from tests.support.builders.snapshots import cluster, endpoint, forward, gateway, route
from tests.support.fakes.backends import FakeClient, FakeUpstream, answer, hang, pieces, reset
from tests.support.mesh.engine import RunningProxy

HOSTS = [f"10.0.0.{number}" for number in range(1, 7)]
RETRY = RetryPolicy(attempts=2, on=("5xx",), per_try_timeout=0.2)
BEHAVIOURS = (
    answer(),
    answer(503),
    answer(delay=0.1),
    answer(delay=5.0),
    hang(),
    reset(),
    reset(after_body=False),
    pieces([b"x" * 100] * 3, gap=0.01, cut=True),
    pieces([b"x" * 100], length=500, cut=True),
    answer(200, b"x" * 100_000),
)
SPARE = 2
"""Objects of a kind that the last configuration may have more than the one before."""
QUIET = 400.0
"""Seconds after which everything that is kept for the next request has gone."""


class RandomFaults:
    """A gateway before a service whose addresses are configured, and one whose name changes; both fail all the time."""

    def __init__(self, proxy: RunningProxy, names: StaticResolver, seed: int) -> None:
        self.proxy = proxy
        self.names = names
        self.rng = random.Random(seed)
        self.faults = 0
        self._backends: dict[str, FakeUpstream] = {}
        self._version = 0

    def snapshot(self, hosts: Sequence[str]) -> Snapshot:
        """With these hosts."""
        self._version += 1
        there = [endpoint(f"{host}:80") for host in hosts]
        more = {"outlier_detection": OutlierDetection(2, interval=1.0, base_ejection_time=1.0, max_ejection_percent=60)}
        limits = {"idle_timeout": 60.0, "connect_timeout": 0.5, "max_connections": 20, "max_pending_requests": 10}
        return gateway(
            route(forward("name", retry=RETRY, timeout=1.0), "/name"),
            route(forward("fixed", retry=RETRY, timeout=1.0)),
            clusters=[
                cluster("fixed", http2=self._version % 7 == 0, **more, **limits),
                cluster("name", discovery=Discovery.DNS, **more, **limits),
            ],
            endpoints={"fixed": there, "name": ["api:80"]},
            version=str(self._version),
        )

    async def run(self, faults: int) -> None:
        """Callers, and everything that happens to them; ends when all is well again, and quiet."""
        until = self.faults + faults
        async with trio.open_nursery() as nursery:
            for _ in range(8):
                nursery.start_soon(self._ask, until)
            while self.faults < until:
                await self._harm()
                await trio.sleep(0.02)
        await self.calm()

    async def calm(self) -> None:
        """Everything is well; callers have gone, and so has what was kept for their next requests."""
        self.proxy.network.silent.clear()
        self.names.names["api"] = HOSTS[:2]
        self.proxy.apply(self.snapshot(HOSTS[:3]))
        for wire in self.proxy.network.wires:
            wire.cut()
            if wire.client.peer.host not in HOSTS:
                # Our own callers do not always clear up behind them.
                wire.client.close()
        self.proxy.client = FakeClient(self.proxy.network, self.proxy.nursery)
        for host in HOSTS:
            await self._restart(host)
        await trio.sleep(QUIET)
        # Lines that nobody has written yet hold their exchanges.
        await self.proxy.log_writer.flush()
        self.proxy.sink.data = b""

    async def _restart(self, host: str) -> None:
        if host in self._backends:
            self._backends[host].stop()
            await trio.testing.wait_all_tasks_blocked()
        self._backends[host] = await self.proxy.upstream(f"{host}:80")

    async def _harm(self) -> None:
        self.faults += 1
        rng, host = self.rng, self.rng.choice(HOSTS)
        match rng.randrange(6):
            case 0:
                await self._restart(host)
            case 1:
                self.proxy.apply(self.snapshot(rng.sample(HOSTS, rng.randint(0, 4))))
            case 2:
                self.names.names["api"] = tuple(rng.sample(HOSTS, rng.randint(0, 3)))
            case 3 if self.proxy.network.wires:
                rng.choice(self.proxy.network.wires).cut()
            case 4:
                self.proxy.network.silent ^= {host}
            case _:
                self._backends[host].default = rng.choice(BEHAVIOURS)

    async def _ask(self, until: int) -> None:
        rng = self.rng
        while self.faults < until:
            with suppress(MeshdError), trio.move_on_after(rng.choice((0.05, 0.5, 5.0))):
                await self.proxy.get(rng.choice(("/", "/name")), http2=False)
                self.faults += rng.randrange(2)
            await trio.sleep(0.01)


def tasks() -> int:
    """All that run."""
    count, look = 0, [trio.lowlevel.current_root_task()]
    while look:
        task = look.pop()
        assert task is not None
        count += 1
        look += [child for nursery in task.child_nurseries for child in nursery.child_tasks]
    return count


def objects() -> Counter[str]:
    """What a proxy has in memory, by type, but for metrics: there is one for every way in which requests may end."""
    # The requests that wait for this comparison keep their snapshots.
    check_agreement()
    gc.collect()
    # `__module__` is not a string in some types of extension modules.
    kinds = [kind for kind in map(type, gc.get_objects()) if str(kind.__module__).startswith(("meshd.", "trio."))]
    return Counter(kind.__qualname__ for kind in kinds if not kind.__module__.startswith("meshd.telemetry"))


def footprint(proxy: RunningProxy) -> dict[str, object]:
    """Everything of the proxy that could be left."""
    found: dict[str, object] = {
        "tasks": tasks(),
        "connections": sum(
            not (wire.client if wire.client.peer.host in HOSTS else wire.server).closed for wire in proxy.network.wires
        ),
        "timers": proxy.timers.pending(),
        "downstream": proxy.engine.open_connections(),
    }
    for name, upstream in proxy.engine.upstreams.items():
        usage = upstream.usage
        found[name] = (usage.connections, usage.active, usage.pending, usage.retries, len(upstream.leaving))
        found[f"hosts of {name}"] = sorted(str(host) for host in upstream.hosts.values())
    return found


@pytest.mark.slow
@pytest.mark.parametrize("faults", [150, pytest.param(10_000, marks=[pytest.mark.long, pytest.mark.timeout(600)])])
async def test_nothing_is_left_of_faults(nursery, autojump_clock, faults: int) -> None:
    names = StaticResolver({"api": HOSTS[:2]})
    # What is remembered of the last requests is meant to be kept, up to its limit.
    faulty = RandomFaults(
        await RunningProxy.start(nursery, resolver=names, recorder=Recorder(0, lambda: 0.0)), names, seed=faults
    )
    await faulty.calm()
    await faulty.run(faults // 5)
    before, kept = footprint(faulty.proxy), objects()
    for _ in range(4):
        # What stays of the configuration before the last one is not always the same.
        await faulty.run(faults // 5)
        kept |= objects()
    await faulty.run(faults)
    assert footprint(faulty.proxy) == before
    for _ in range(3):
        left = {kind: more for kind, more in (objects() - kept).items() if more > SPARE}
        if not left:
            break
        # An object that something still uses is gone after the next configuration. A leak stays.
        await faulty.calm()
    assert left == {}
