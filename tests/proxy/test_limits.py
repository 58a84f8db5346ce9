"""The limits of client connections, on virtual time."""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio
import trio.testing

from meshd.errors import ConnectionLost, MeshdError
from meshd.net.address import Address, client_address_key
from meshd.net.http.headers import Headers, RequestHead
from meshd.net.http.limits import HttpLimits
from meshd.proxy.downstream.admission import ConnectionsByClient
from meshd.proxy.limits import ProxyLimits
from tests.support.builders.snapshots import HELLO, A, gateway_to
from tests.support.fakes.backends import GRPC, answer
from tests.support.fakes.connections import receive_until_closed
from tests.support.mesh.engine import RunningProxy


def test_sources_are_bounded_each_for_itself():
    sources = ConnectionsByClient(2)
    first = sources.enter("10.0.0.1")
    assert first is not None
    assert sources.enter("10.0.0.1") == first
    assert sources.enter("10.0.0.1") is None
    assert sources.enter("10.0.0.2") is not None
    sources.leave(first)
    assert sources.enter("10.0.0.1") == first


def test_those_without_connections_are_forgotten():
    sources = ConnectionsByClient(1)
    for index in range(1000):
        source = sources.enter(f"10.0.{index // 256}.{index % 256}")
        assert source is not None
        sources.leave(source)
    assert not sources._open


def test_no_limit_counts_nothing():
    sources = ConnectionsByClient(0)
    for _ in range(3):
        assert sources.enter("10.0.0.1") == ""
    sources.leave("")
    assert not sources._open


def test_what_a_source_is():
    assert client_address_key("192.0.2.1") == "192.0.2.1"
    assert client_address_key("::ffff:192.0.2.1") == "192.0.2.1"
    assert client_address_key("2001:db8:1:2::1") == client_address_key("2001:db8:1:2:ffff::9") == "2001:db8:1:2::/64"
    assert client_address_key("2001:db8:1:3::1") != client_address_key("2001:db8:1:2::1")
    assert client_address_key("fe80::1%eth0") == "fe80::/64"
    assert client_address_key("no:address") == "no:address"


PUBLIC = Address("198.51.100.1", 80)
"""The gateway, as strangers reach it."""
BACKEND = gateway_to(A)
GET = b"GET / HTTP/1.1\r\nHost: h\r\n\r\n"


async def refused(proxy: RunningProxy, machine: str) -> bool:
    connection = await proxy.network.machine(machine).connect(PUBLIC)
    await trio.testing.wait_all_tasks_blocked()
    try:
        await connection.send(GET)
        return await connection.receive() == b""
    except ConnectionLost:
        return True
    finally:
        connection.close()


async def test_connections_of_a_source_are_bounded(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, HELLO, limits=ProxyLimits(connections_per_source=2))
    outsider = proxy.network.machine("203.0.113.9")
    held = [await outsider.connect(PUBLIC) for _ in range(2)]
    await trio.testing.wait_all_tasks_blocked()
    assert await refused(proxy, "203.0.113.9")
    assert not await refused(proxy, "203.0.113.10"), "others are served"
    assert 'refused_total{listener="0.0.0.0_80",reason="source_limit"} 1' in proxy.metrics()
    held[0].close()
    await trio.testing.wait_all_tasks_blocked()
    assert not await refused(proxy, "203.0.113.9"), "it recovers"


async def test_a_burst_is_counted_while_it_is_accepted(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, HELLO, limits=ProxyLimits(connections_per_source=5))
    for _ in range(20):
        await proxy.connect()
    await trio.testing.wait_all_tasks_blocked()
    assert proxy.engine.open_connections() == 5


@pytest.mark.parametrize("http2", [False, True], ids=["h1", "h2"])
async def test_an_old_connection_ends_politely(nursery, autojump_clock, http2):
    proxy = await RunningProxy.start(nursery, BACKEND, limits=ProxyLimits(connection_age=100))
    await proxy.upstream(A, behaviour=answer(delay=111.5))
    connection = await proxy.client.connection(proxy.address(), http2=http2)
    got: list[int] = []

    async def ask():
        got.append((await proxy.get(http2=http2)).status)

    proxy.client._free[(proxy.address(), http2, None)] = [connection]
    nursery.start_soon(ask)
    await trio.sleep(111)
    assert 'connections_aged_total{listener="0.0.0.0_80"} 1' in proxy.metrics()
    assert got == [], "what is under way goes on"
    await trio.sleep(1)
    assert got == [200]
    assert connection.is_closed()
    assert proxy.engine.open_connections() == 0


async def test_an_idle_old_connection_is_closed_and_a_young_one_not(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, HELLO, limits=ProxyLimits(connection_age=100))
    connection = await proxy.connect()
    await trio.sleep(89)
    await connection.send(GET)
    assert (await connection.receive()).startswith(b"HTTP/1.1 200")
    assert await connection.receive() == b""
    assert 90 <= trio.current_time() <= 110


async def test_ages_differ_so_that_not_all_end_at_once(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, HELLO, limits=ProxyLimits(connection_age=1000))
    ends: list[float] = []

    async def watch():
        connection = await proxy.connect()
        assert await connection.receive() == b""
        ends.append(trio.current_time())

    async with trio.open_nursery() as watchers:
        for _ in range(20):
            watchers.start_soon(watch)
    assert max(ends) - min(ends) > 50


async def test_requests_of_a_connection_are_bounded(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, HELLO, http_limits=HttpLimits(max_requests=2))
    connection = await proxy.connect(GET * 3)
    data = await receive_until_closed(connection)
    assert data.count(b"HTTP/1.1 200") == 2
    assert data.count(b"connection: close") == 1


# Slow writers.

HEAD = b"POST / HTTP/1.1\r\nHost: h\r\n"


async def slow_post(proxy: RunningProxy, head: bytes, piece: bytes, every: float, until: float) -> bytes:
    """What comes back when a body is sent piece by piece."""
    connection = await proxy.connect(head)
    with suppress(MeshdError, trio.ClosedResourceError), trio.move_on_after(until):
        async with trio.open_nursery() as talk:

            async def feed():
                with suppress(MeshdError):
                    while True:
                        await connection.send(piece)
                        await trio.sleep(every)

            talk.start_soon(feed)
            data = await connection.receive()
            talk.cancel_scope.cancel()
        return data
    return b""


@pytest.mark.parametrize(
    "head",
    [HEAD + b"Content-Length: 1000000\r\n\r\n", HEAD + b"Transfer-Encoding: chunked\r\n\r\n"],
    ids=["length", "chunked"],
)
async def test_a_body_that_drips_is_408(nursery, autojump_clock, head):
    proxy = await RunningProxy.start(nursery, BACKEND, limits=ProxyLimits(body_timeout=60), backends=[A])
    got = await slow_post(proxy, head, b"1\r\nx\r\n", 1.0, 200)
    assert got.startswith(b"HTTP/1.1 408 Request Timeout\r\n")
    assert trio.current_time() == pytest.approx(60, abs=1.5)
    assert 'slow_bodies_total{listener="0.0.0.0_80"} 1' in proxy.metrics()
    (line,) = await proxy.logs()
    assert line["response_code_details"] == "request_body_timeout"


async def test_a_silent_body_is_408(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, BACKEND, limits=ProxyLimits(body_timeout=60), backends=[A])
    connection = await proxy.connect(HEAD + b"Content-Length: 10\r\n\r\n")
    assert (await connection.receive()).startswith(b"HTTP/1.1 408 ")
    assert trio.current_time() == pytest.approx(60)


@pytest.mark.slow
async def test_a_body_that_comes_fast_enough_may_take_its_time(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, BACKEND, limits=ProxyLimits(body_timeout=60), backends=[A])
    size = 300 * 600
    got = await slow_post(proxy, HEAD + b"Content-Length: %d\r\n\r\n" % size, b"x" * 300, 1.0, 3600)
    assert got.startswith(b"HTTP/1.1 200 ")
    assert trio.current_time() > 590


async def test_a_slow_backend_is_not_the_clients_fault(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, BACKEND, limits=ProxyLimits(body_timeout=10))

    async def slow(connection, raw):
        while raw.received.count(b"x") < 1_000_000:
            await trio.sleep(30)
            raw.received += await connection.receive()
        await connection.send(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")

    await proxy.raw_upstream(A, slow)
    got = await proxy.client.post(proxy.address(), "/", b"x" * 1_000_000)
    assert got.status == 200
    assert trio.current_time() > 60


async def test_a_stream_of_grpc_may_be_silent(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, BACKEND, limits=ProxyLimits(body_timeout=10), backends=[A])
    head = RequestHead(b"POST", b"/s/m", b"h", Headers.of([GRPC]), length=None)
    stream = await proxy.begin(head, end=False, http2=True)
    await trio.sleep(100)
    await stream.send(b"x", end=True)
    assert (await stream.receive_head()).status == 200
    stream.finish()


# Slow readers.


async def test_a_client_that_does_not_read_is_let_go(nursery, autojump_clock):
    proxy = await RunningProxy.start(
        nursery, BACKEND, http_limits=HttpLimits(send_timeout=20, stream_idle_timeout=3600)
    )
    await proxy.upstream(A, behaviour=answer(200, b"x" * 3_000_000))
    connection = await proxy.connect(GET)
    await trio.sleep(45)
    assert proxy.engine.open_connections() == 0
    assert len(await receive_until_closed(connection)) < 3_000_000


async def test_a_client_that_reads_slowly_gets_everything(nursery, autojump_clock):
    proxy = await RunningProxy.start(
        nursery, BACKEND, http_limits=HttpLimits(send_timeout=20, stream_idle_timeout=3600)
    )
    await proxy.upstream(A, behaviour=answer(200, b"x" * 600_000))
    connection = await proxy.connect(GET)
    data = b""
    while data.count(b"x") < 600_000:
        await trio.sleep(3)
        data += await connection.receive()
    assert trio.current_time() > 25
