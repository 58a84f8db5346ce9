"""The engines of one process share its memory and file descriptors, and the one that uses most is refused."""

import sys
from itertools import pairwise

import pytest
import trio

from meshd.errors import ConnectionLost
from meshd.net.owners import process_problems
from meshd.proxy.downstream.monitor import OverloadMonitor
from meshd.proxy.limits import ProxyLimits
from tests.support.builders.snapshots import HELLO, A, forward, gateway, route
from tests.support.mesh.engine import MIB, FakeMemory, RunningProxy
from tests.support.mesh.overload import hang, hold

TEAMS = "abcdefgh"


@pytest.fixture
def start(nursery, timers):
    """Starts engines with one monitor. Each has its own problems, and a destination for each of ``TEAMS``."""
    snapshot = gateway(*(route(forward(team), f"/{team}") for team in TEAMS), endpoints={team: [A] for team in TEAMS})

    async def run(monitor, limits, task_status):
        with process_problems().separate():
            async with trio.open_nursery() as own_nursery:
                proxy = await RunningProxy.start(own_nursery, snapshot, limits=limits, monitor=monitor)
                proxy.problems = process_problems()
                await proxy.upstream(A, behaviour=hang)
                task_status.started(proxy)

    async def start(count, limits, machine=None, max_sockets=sys.maxsize):
        monitor = OverloadMonitor(timers, (machine or FakeMemory()).memory, max_sockets)
        return [await nursery.start(run, monitor, limits) for _ in range(count)]

    return start


def active(proxy):
    return sum(upstream.usage.active for upstream in proxy.engine.upstreams.values())


async def hold_everywhere(proxy, count):
    return [connection for team in TEAMS for connection in await hold(proxy, b"/%b/hang" % team.encode(), count)]


async def test_the_sidecar_that_uses_most_memory_is_refused(start, autojump_clock):
    machine = FakeMemory(used=0)
    busy, quiet = await start(2, ProxyLimits(memory=10 * MIB), machine)
    # The quiet one has the largest single destination. Each would fit into the whole budget of 23 requests.
    await hold(quiet, b"/a/hang", 8)
    held = await hold_everywhere(busy, 2) + await hold(busy, b"/a/hang", 1)
    machine.used = 11 * MIB
    await trio.sleep(1.1)
    assert active(quiet) == 8 < active(busy) < 17
    assert [(await busy.get("/h")).status, (await quiet.get("/a")).status] == [503, 200]
    assert [proxy.sample("meshd_overload_active") for proxy in (busy, quiet)] == [1, 0]
    assert [len(proxy.problems.rows()) for proxy in (busy, quiet)] == [1, 0]
    for connection in held:
        connection.abort(ConnectionLost("the client leaves"))
    await trio.sleep(1)
    assert (await busy.get("/a")).status == 200


async def test_a_sidecar_may_use_what_the_others_leave(start, autojump_clock):
    machine = FakeMemory(used=0)
    busy, *_ = await start(3, ProxyLimits(memory=10 * MIB), machine)
    await hold_everywhere(busy, 2)
    machine.used = 11 * MIB
    await trio.sleep(1.1)
    assert ((await busy.get("/a")).status, active(busy)) == (200, 16)


async def test_the_share_of_a_sidecar_that_has_left_is_free(start, autojump_clock):
    machine = FakeMemory(used=0)
    first, second = await start(2, ProxyLimits(memory=10 * MIB), machine)
    for proxy in (first, second):
        await hold(proxy, b"/a/hang", 11)
    machine.used = 11 * MIB
    await trio.sleep(1.1)
    assert (await second.get("/a")).status == 503
    first.nursery.cancel_scope.cancel()
    await trio.sleep(0.2)
    assert (await second.get("/a")).status == 200


@pytest.mark.slow
async def test_slow_requests_of_several_sidecars_leave_file_descriptors(start, autojump_clock, monkeypatch):
    monkeypatch.setattr("meshd.proxy.budget.RESERVE_DIVISOR", 16)
    # The limit of each is that of a sidecar which is alone.
    *busy, quiet = await start(3, ProxyLimits(connections=96), max_sockets=192)
    await hold(quiet, b"/a/hang", 10)
    for proxy in busy:
        await hold_everywhere(proxy, 8)
    await trio.sleep(4)
    assert 2 * sum(map(active, (*busy, quiet))) <= 128, "the further sidecars need 64 files without traffic"
    assert min(map(active, busy)) > 16
    assert ((await quiet.get("/a")).status, active(quiet), quiet.problems.rows()) == (200, 10, [])


@pytest.mark.slow
async def test_idle_clients_of_one_sidecar_make_room_for_another(start, autojump_clock):
    first, second = await start(2, ProxyLimits(connections=80), max_sockets=160)
    for proxy in (first, second):
        await hold(proxy, b"/a", 60)
        await trio.sleep(1.1)
    assert max(first.engine.open_connections(), second.engine.open_connections()) <= 36
    assert [(await proxy.get("/a")).status for proxy in (first, second)] == [200, 200]


@pytest.mark.slow
async def test_the_engines_do_not_all_collect_after_the_same_change(start, autojump_clock):
    machine = FakeMemory()
    proxies = await start(5, ProxyLimits(), machine)
    collections = [0]
    for _ in range(64):
        for proxy in proxies:
            proxy.apply(HELLO)
        collections.append(machine.shrunk)
    assert max(after - before for before, after in pairwise(collections)) == 1
