"""A cluster at run time: pools, limits, connections that come and go."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from meshd.protocol.snapshot.cluster import Discovery
from tests.fakes import answer, hang
from tests.proxy.rig import Rig
from tests.proxy.snapshots import cluster, forward, gateway, outbound, route

A, B = "10.0.0.1:9080", "10.0.0.2:9080"


def limited(*addresses: str, **limits: object):
    return gateway(route(forward("c")), clusters=[cluster("c", **limits)], endpoints={"c": addresses or [A]})


async def together(rig: Rig, count: int) -> list:
    """So many requests at once, each on a connection of its own."""
    answers = []

    async def ask() -> None:
        answers.append(await rig.get())

    async with trio.open_nursery() as asking:
        for _ in range(count):
            asking.start_soon(ask)
    return answers


async def test_a_connection_is_used_again(nursery, autojump_clock):
    rig = await Rig.start(nursery, limited())
    backend = await rig.upstream(A)
    for _ in range(10):
        await rig.get()
    assert backend.connections == 1
    assert rig.engine.upstreams["c"].usage.connections == 1


async def test_only_healthy_hosts_are_asked(nursery, autojump_clock):
    rig = await Rig.start(nursery, limited(A, B))
    backends = [await rig.upstream(A), await rig.upstream(B)]
    upstream = rig.engine.upstreams["c"]
    one, other = upstream.hosts.values()
    one.healthy = False
    upstream.review()
    await together(rig, 10)
    assert [backend.connections > 0 for backend in backends] == [False, True]
    other.healthy = False
    upstream.review()
    answer = await rig.get()
    assert (answer.status, (answer.headers.get(b"x-meshd-reason") or b"")[:2]) == (503, b"UH")
    one.healthy = True
    upstream.review()
    assert (await rig.get()).status == 200


async def test_the_latest_used_is_used_first(nursery, autojump_clock):
    rig = await Rig.start(nursery, limited())
    backend = await rig.upstream(A, behaviour=answer(delay=1.0))
    await together(rig, 5)
    pool = next(iter(rig.engine.upstreams["c"].hosts.values())).pool
    assert len(pool.idle) == 5
    before = [pooled.client.requests for pooled in pool.idle]
    for _ in range(3):
        await rig.get()
    assert [pooled.client.requests for pooled in pool.idle] == [*before[:-1], before[-1] + 3]
    assert backend.connections == 5


async def test_an_idle_http2_connection_is_closed_in_time(nursery, autojump_clock):
    rig = await Rig.start(nursery, limited(idle_timeout=30.0, http2=True))
    backend = await rig.upstream(A)
    await rig.get()
    await trio.sleep(20)
    await rig.get()
    await trio.sleep(29)
    assert backend.open == 1
    await trio.sleep(2)
    assert (backend.open, rig.engine.upstreams["c"].usage.connections) == (0, 0)


async def test_http2_connections_that_the_backend_closed_are_forgotten(nursery, autojump_clock):
    rig = await Rig.start(nursery, limited(http2=True, max_connections=1))
    backend = await rig.upstream(A)
    for _ in range(3):
        assert (await rig.get()).status == 200
        for wire in rig.network.wires:
            if wire.server.local.port == 9080:
                wire.cut()
        await trio.testing.wait_all_tasks_blocked()
    assert backend.connections == 3
    assert rig.engine.upstreams["c"].usage.connections == 0


@pytest.mark.parametrize("http2", [False, True])
async def test_idle_connections_may_stay_for_ever(nursery, autojump_clock, http2):
    rig = await Rig.start(nursery, limited(idle_timeout=0.0, http2=http2))
    backend = await rig.upstream(A)
    await rig.get()
    await trio.sleep(3000)
    assert (backend.open, rig.engine.upstreams["c"].usage.connections) == (1, 1)


async def test_idle_connections_are_closed_in_time(nursery, autojump_clock):
    rig = await Rig.start(nursery, limited(idle_timeout=30.0))
    backend = await rig.upstream(A, behaviour=answer(delay=1.0))
    await together(rig, 3)
    await trio.sleep(20)
    await rig.get()
    await trio.sleep(15)
    assert backend.open == 1
    await trio.sleep(20)
    assert backend.open == 0
    assert rig.engine.upstreams["c"].usage.connections == 0


@pytest.mark.parametrize("http2", [False, True])
async def test_a_connection_lives_so_long_and_no_longer(nursery, autojump_clock, http2):
    rig = await Rig.start(nursery, limited(max_connection_duration=10.0, http2=http2))
    backend = await rig.upstream(A)
    await rig.get()
    await trio.sleep(11)
    await rig.get()
    await rig.get()
    assert backend.connections <= 3
    assert backend.connections >= 2


@pytest.mark.parametrize("http2", [False, True])
async def test_so_many_requests_a_connection(nursery, autojump_clock, http2):
    rig = await Rig.start(nursery, limited(max_requests_per_connection=2, http2=http2))
    backend = await rig.upstream(A)
    for _ in range(6):
        assert (await rig.get()).status == 200
    assert backend.connections == 3
    await trio.testing.wait_all_tasks_blocked()
    assert backend.open == 0


async def test_so_many_requests_a_connection_at_the_same_time(nursery, autojump_clock):
    rig = await Rig.start(nursery, limited(max_requests_per_connection=2, http2=True))
    backend = await rig.upstream(A, behaviour=answer(delay=1.0))
    assert {got.status for got in await together(rig, 6)} == {200}
    assert backend.connections == 3
    await trio.testing.wait_all_tasks_blocked()
    assert backend.open == 0
    assert rig.engine.upstreams["c"].usage.connections == 0


async def test_a_connection_that_the_backend_closed_is_not_used(nursery, autojump_clock):
    rig = await Rig.start(nursery, limited())
    backend = await rig.upstream(A)
    await rig.get()
    backend.drain.begin()
    await trio.testing.wait_all_tasks_blocked()
    assert rig.engine.upstreams["c"].usage.connections == 0
    assert (await rig.get()).status == 200


async def test_http2_shares_a_connection(nursery, autojump_clock):
    rig = await Rig.start(nursery, limited(http2=True))
    backend = await rig.upstream(A, behaviour=answer(delay=1.0))
    answers = await together(rig, 50)
    assert {got.status for got in answers} == {200}
    assert backend.connections == 1
    assert {got.at for got in answers} == {answers[0].at}


async def test_each_client_s_protocol_is_spoken_over_connections_of_its_own(nursery, autojump_clock):
    rig = await Rig.start(nursery, limited(client_protocol=True, max_requests_per_connection=3))
    backend = await rig.upstream(A)
    for http2 in (False, True, False, True):
        assert (await rig.get(http2=http2)).status == 200
    assert [each.version for each in backend.requests] == ["HTTP/1.1", "HTTP/2"] * 2
    assert backend.connections == 2
    # The limits are the cluster's, and a host that leaves takes both with it.
    assert rig.engine.upstreams["c"].usage.connections == 2
    rig.apply(gateway(route(forward("c")), clusters=[cluster("c", client_protocol=True)]))
    await trio.testing.wait_all_tasks_blocked()
    assert (backend.open, rig.engine.upstreams["c"].usage.connections) == (0, 0)


async def test_what_is_passed_on_keeps_its_protocol(nursery, autojump_clock):
    passed_on = cluster("c", discovery=Discovery.ORIGINAL_DESTINATION)
    rig = await Rig.start(nursery, outbound(route(forward("c")), clusters=[passed_on]))
    backend = await rig.upstream(A)
    for http2 in (False, True):
        answer = await rig.client.get(rig.address("virtualOutbound"), "/", host=A, http2=http2)
        assert answer.status == 200
    assert [each.version for each in backend.requests] == ["HTTP/1.1", "HTTP/2"]


async def test_a_limit_of_connections_makes_a_line(nursery, autojump_clock):
    rig = await Rig.start(nursery, limited(max_connections=1))
    backend = await rig.upstream(A, behaviour=answer(delay=1.0))
    start = trio.current_time()
    answers = await together(rig, 5)
    assert [got.status for got in answers] == [200] * 5
    assert sorted(got.at - start for got in answers) == [1.0, 2.0, 3.0, 4.0, 5.0]
    assert backend.connections == 1


async def test_a_full_line_is_an_overflow(nursery, autojump_clock):
    rig = await Rig.start(nursery, limited(max_connections=1, max_pending_requests=1))
    await rig.upstream(A, behaviour=answer(delay=1.0))
    await rig.get()
    answers = await together(rig, 5)
    assert sorted(got.status for got in answers) == [200, 200, 503, 503, 503]
    refused = next(got for got in answers if got.status == 503)
    assert refused.body.endswith(b"reset reason: overflow")
    assert refused.header("x-envoy-overloaded") == "true"
    assert refused.header("x-meshd-reason") == "UO"


@pytest.mark.parametrize("http2", [False, True])
async def test_a_limit_of_requests(nursery, autojump_clock, http2):
    rig = await Rig.start(nursery, limited(max_requests=2, http2=http2))
    await rig.upstream(A, behaviour=answer(delay=1.0))
    answers = await together(rig, 5)
    assert sorted(got.status for got in answers) == [200, 200, 503, 503, 503]
    assert (await rig.get()).status == 200


async def test_who_waits_for_a_connection_is_not_among_the_requests_that_are_limited(nursery, autojump_clock):
    rig = await Rig.start(nursery, limited(max_requests=2, max_connections=1))
    await rig.upstream(A, behaviour=answer(delay=1.0))
    assert [got.status for got in await together(rig, 5)] == [200] * 5


async def test_at_the_limit_an_idle_connection_elsewhere_makes_room(nursery, autojump_clock):
    rig = await Rig.start(nursery, limited(A, B, max_connections=1))
    a, b = await rig.upstream(A), await rig.upstream(B)
    for _ in range(20):
        assert (await rig.get()).status == 200
    assert len(a.requests) > 0
    assert len(b.requests) > 0
    await trio.testing.wait_all_tasks_blocked()
    assert a.open + b.open == 1


async def test_a_host_that_left_ends_what_it_has_begun_and_gets_no_more(nursery, autojump_clock):
    rig = await Rig.start(nursery, limited(A, max_connections=1))
    backend = await rig.upstream(A, behaviour=answer(delay=1.0))
    other = await rig.upstream(B)
    async with trio.open_nursery() as asking:
        for _ in range(3):
            asking.start_soon(rig.get)
        await trio.sleep(0.5)
        rig.apply(limited(B))
        assert (await rig.get()).status == 200
    assert (len(backend.requests), len(other.requests)) == (1, 3)
    await trio.testing.wait_all_tasks_blocked()
    assert backend.open == 0
    assert rig.engine.upstreams["c"].leaving == set()


async def test_those_in_line_fail_together_when_nobody_listens(nursery, autojump_clock):
    rig = await Rig.start(nursery, limited())
    answers = await together(rig, 10)
    assert {got.status for got in answers} == {503}
    upstream = rig.engine.upstreams["c"]
    assert (upstream.usage.active, upstream.usage.pending, upstream.usage.connections) == (0, 0, 0)
    host = next(iter(upstream.hosts.values()))
    assert host.active == 0
    assert host.outcomes.connect_failures > 0


async def test_nothing_is_left_of_aborted_requests(nursery, autojump_clock):
    snapshot = gateway(
        route(forward("c", timeout=1.0)), clusters=[cluster("c", max_connections=3)], endpoints={"c": [A]}
    )
    rig = await Rig.start(nursery, snapshot)
    backend = await rig.upstream(A, behaviour=hang())
    answers = await together(rig, 10)
    assert {got.status for got in answers} == {504}
    await trio.testing.wait_all_tasks_blocked()
    upstream = rig.engine.upstreams["c"]
    assert (upstream.usage.active, upstream.usage.pending, upstream.usage.connections, backend.open) == (0, 0, 0, 0)
    backend.default = answer()
    assert (await rig.get()).status == 200


async def test_an_http2_connection_that_breaks_under_several_requests_is_counted_once(nursery, autojump_clock):
    rig = await Rig.start(nursery, limited(http2=True))
    await rig.upstream(A, behaviour=hang())
    async with trio.open_nursery() as asking:
        for _ in range(3):
            asking.start_soon(rig.client.post, rig.address(), "/", b"")
        await trio.testing.wait_all_tasks_blocked()
        for wire in rig.network.wires:
            if wire.server.local.port == 9080:
                wire.cut()
    usage = rig.engine.upstreams["c"].usage
    assert (usage.connections, usage.active) == (0, 0)
    assert next(iter(rig.engine.upstreams["c"].hosts.values())).pool.open == 0


async def test_what_may_be_asked_twice_survives_an_http2_connection_that_breaks(nursery, autojump_clock):
    rig = await Rig.start(nursery, limited(http2=True))
    backend = await rig.upstream(A)
    await rig.get()
    backend.script(hang(), hang())
    got = []

    async def ask(method: str) -> None:
        got.append((method, (await rig.client.request(rig.address(), method, "/")).status))

    async with trio.open_nursery() as asking:
        for method in ("GET", "POST"):
            asking.start_soon(ask, method)
        await trio.testing.wait_all_tasks_blocked()
        for wire in rig.network.wires:
            if wire.server.local.port == 9080:
                wire.cut()
    assert sorted(got) == [("GET", 200), ("POST", 503)]


async def test_a_connection_carries_so_many_streams_at_once(nursery, autojump_clock):
    rig = await Rig.start(nursery, limited(http2=True, max_concurrent_streams=2))
    backend = await rig.upstream(A, behaviour=answer(delay=1.0))
    answers = await together(rig, 5)
    assert ({got.status for got in answers}, backend.connections) == ({200}, 3)
    assert answers[-1].at - answers[0].at < 0.1


async def test_a_server_that_answers_no_ping_has_vanished(nursery, autojump_clock):
    rig = await Rig.start(nursery, limited(http2=True, pings=(10.0, 2.0)))
    backend = await rig.upstream(A, behaviour=answer(delay=100.0))
    got = await rig.get()
    assert (got.status, backend.connections) == (200, 1)  # a server that answers is left in peace
    began = trio.current_time()
    async with trio.open_nursery() as asking:

        async def ask() -> None:
            nonlocal got
            got = await rig.get()

        asking.start_soon(ask)
        await trio.testing.wait_all_tasks_blocked()
        for wire in rig.network.wires:
            if wire.server.local.port == 9080:
                wire.stall()
    assert (got.status, (got.headers.get(b"x-meshd-reason") or b"")[:2]) == (503, b"UC")
    assert got.at - began <= 12.0
