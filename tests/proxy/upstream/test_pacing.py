"""A pool limits its handshakes where this saves CPU time, and nowhere else."""

import math

import attrs
import pytest
import trio

from meshd.errors import ConnectionLost
from meshd.protocol.snapshot.cluster import TlsMode, UpstreamTls
from meshd.protocol.snapshot.route import RetryPolicy
from meshd.proxy.limits import ProxyLimits
from meshd.proxy.upstream.pacing import INITIAL_HANDSHAKES, MAX_STALL, HandshakeLimit
from tests.support.builders.snapshots import A, B, gateway_to
from tests.support.fakes.backends import answer
from tests.support.mesh.engine import NoTls, with_backend

BURST = 60
TLS = UpstreamTls(TlsMode.ISTIO_MUTUAL)


class TimedTls(NoTls):
    """Handshakes without encryption. They wait for the network together, and for the CPU one after the other."""

    def __init__(self, *, network=0.0, cpu=0.0, hung=0, failing=""):
        self.network, self.cpu, self.hung, self.failing = network, cpu, hung, failing
        self.started = 0
        self._cpu = trio.StrictFIFOLock()

    async def connect(self, connection, tls, endpoint, **more):
        self.started += 1
        await trio.sleep(math.inf if self.started <= self.hung else self.network)
        if str(connection.peer) == self.failing:
            raise ConnectionLost("reset")
        async with self._cpu:
            await trio.sleep(self.cpu)
        return connection


async def start(nursery, tls, delay=0.0, addresses=(A,), **settings):
    return await with_backend(nursery, snapshot(*addresses, **settings), answer(delay=delay), tls=tls)


def snapshot(*addresses, **settings):
    plain = gateway_to(*addresses, **settings)
    return attrs.evolve(plain, clusters=(attrs.evolve(plain.clusters[0], tls=TLS),))


async def burst(proxy):
    """The statuses, and the seconds until the last one."""
    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        answers = proxy.get_soon(nursery, BURST)
    return [each.status for each in answers], trio.current_time() - began


@pytest.mark.slow
async def test_a_burst_shares_a_few_connections(nursery, autojump_clock):
    tls = TimedTls(cpu=0.003)
    proxy, _ = await start(nursery, tls, delay=0.004)
    statuses, seconds = await burst(proxy)
    assert statuses == [200] * BURST
    assert tls.started <= BURST / 3
    assert seconds < BURST * tls.cpu / 3


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("network", [0.004, 0.03, 0.3])
@pytest.mark.parametrize(("delay", "settings"), [(5.0, {}), (0.0, {"max_requests_per_connection": 1})])
async def test_requests_that_need_their_own_connections_get_them_soon(
    nursery, autojump_clock, network, delay, settings
):
    proxy, backend = await start(nursery, TimedTls(network=network), delay, **settings)
    statuses, seconds = await burst(proxy)
    assert (statuses, backend.connections) == ([200] * BURST, BURST)
    assert seconds <= network + delay + 0.08


@pytest.mark.slow
async def test_the_pool_of_a_distant_endpoint_grows_while_its_connections_become_free(nursery, autojump_clock):
    tls = TimedTls()
    proxy, _ = await start(nursery, tls, delay=0.008)
    await proxy.get()
    tls.network = 0.1
    assert (await burst(proxy))[1] < 0.16


@pytest.mark.slow
async def test_hung_handshakes_delay_no_request(nursery, autojump_clock):
    proxy, _ = await start(nursery, TimedTls(hung=2 * INITIAL_HANDSHAKES))
    statuses, seconds = await burst(proxy)
    assert statuses == [200] * BURST
    assert seconds < 0.05


@pytest.mark.slow
async def test_a_dead_endpoint_costs_one_connect_timeout(nursery, autojump_clock):
    limits = ProxyLimits(endpoint_wait=0)
    proxy, _ = await with_backend(nursery, snapshot(A, connect_timeout=2.0), tls=TimedTls(hung=math.inf), limits=limits)
    assert await burst(proxy) == ([503] * BURST, pytest.approx(2.0))


async def test_posts_that_were_held_back_are_executed_once_by_another_endpoint(nursery, autojump_clock):
    tls = TimedTls(network=0.001, failing=B)
    proxy, backend = await start(nursery, tls, addresses=(A, B), retry=RetryPolicy(5))
    await proxy.upstream(B)
    async with trio.open_nursery() as requests:
        for _ in range(BURST):
            requests.start_soon(proxy.request, "POST", "/")
    assert [each["response_code"] for each in await proxy.logs()] == [200] * BURST
    assert len(backend.requests) == BURST


async def test_requests_that_have_ended_get_no_handshake(nursery, autojump_clock):
    tls = TimedTls(network=0.1)
    proxy, _ = await start(nursery, tls, timeout=0.005)
    assert (await burst(proxy))[0] == [504] * BURST
    await trio.sleep(1)
    (host,) = proxy.engine.upstreams["c"].hosts.values()
    assert (tls.started, host.active, host.pool.handshake_limit) == (INITIAL_HANDSHAKES, 0, None)


async def test_the_limit_of_connections_holds(nursery, autojump_clock):
    proxy, backend = await start(nursery, TimedTls(network=0.1), 1.0, max_connections=10)
    assert ((await burst(proxy))[0], backend.connections) == ([200] * BURST, 10)


@pytest.mark.slow
async def test_requests_that_are_held_back_do_not_trip_the_circuit_breaker(nursery, autojump_clock):
    proxy, _ = await start(nursery, TimedTls(network=0.004), 1.0, max_pending_requests=20)
    async with trio.open_nursery() as requests:
        for _ in range(4):
            proxy.get_soon(requests, 20)
            await trio.sleep(0.005)
    assert not proxy.engine.upstreams["c"].usage.overflows


def test_a_busy_proxy_raises_the_limit_slowly_until_it_is_clear_that_the_endpoint_is_slow():
    limit = HandshakeLimit(0.0, 8)
    limit.check(MAX_STALL / 2, 8)
    assert limit.size == 9
    limit.check(MAX_STALL * 1.1, 9)
    assert limit.size == 18


def test_the_limit_falls_while_most_requests_get_a_connection_that_has_become_free():
    limit, sizes = HandshakeLimit(0.0, 5), []
    for limit.reused in (1, 3, 3, 3):
        limit.finished = 3
        limit.check(limit.next_check, limit.size)
        sizes.append(limit.size)
    assert sizes == [8, 4, 2, 2]
