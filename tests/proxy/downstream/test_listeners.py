"""From a new connection to its filter chain."""

from __future__ import annotations

from contextlib import suppress

import attrs
import pytest
import trio
import trio.testing

from meshd.errors import ConnectionLost
from meshd.protocol.snapshot.listener import FilterChain, FilterChainMatch, HttpManager, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.route import DirectResponse
from meshd.proxy.limits import ProxyLimits
from tests.support.builders.snapshots import HELLO, A, assemble, gateway, gateway_to, route, table
from tests.support.fakes.backends import FakeClient, answer
from tests.support.mesh.engine import RunningProxy, with_backend

BUSY = gateway_to(A)


@pytest.mark.parametrize(
    ("limits", "reason"),
    [(ProxyLimits(connections_per_listener=2), "listener_limit"), (ProxyLimits(connections=2), "limit")],
)
async def test_beyond_the_limit_clients_wait_and_then_are_refused(nursery, autojump_clock, limits, reason):
    proxy, upstream = await with_backend(nursery, BUSY, answer(200, b"done", delay=10.0), limits=limits)
    answers = []

    async def ask() -> None:
        answers.append((trio.current_time() - start, await FakeClient(proxy.network).get(proxy.address())))

    start = trio.current_time()
    async with trio.open_nursery() as asking:
        asking.start_soon(ask)
        await trio.sleep(9.5)
        asking.start_soon(ask)
        await trio.sleep(0.1)
        asking.start_soon(ask)  # The first one ends in time for it.
        await trio.sleep(2)
        assert len(upstream.requests) == 3
        refused = await proxy.connect()
        with suppress(ConnectionLost):
            assert await refused.receive() == b""
        assert trio.current_time() - start == pytest.approx(12.6), "after a second"
        refused = await proxy.connect()
        with suppress(ConnectionLost):
            assert await refused.receive() == b""
        assert trio.current_time() - start == pytest.approx(12.6), "at once"
    assert f'refused_total{{listener="0.0.0.0_80",reason="{reason}"}} 2' in proxy.metrics()
    assert (await proxy.get()).status == 200, "it recovers"


@pytest.mark.parametrize("http2", [False, True], ids=["h1", "h2"])
async def test_idle_connections_make_room(nursery, autojump_clock, http2):
    """The one that has been idle longest goes, as if its time had come."""
    proxy = await RunningProxy.start(nursery, HELLO, limits=ProxyLimits(connections=3))
    clients = []
    for _ in range(3):
        client = FakeClient(proxy.network, nursery)
        await client.get(proxy.address(), http2=http2)
        clients.append(client)
        await trio.sleep(1)
    await clients[0].get(proxy.address(), http2=http2)
    before = trio.current_time()
    assert (await proxy.get()).status == 200
    assert trio.current_time() == before
    free = [await client.connection(proxy.address(), http2=http2) for client in clients[::2]]
    assert not any(each.is_closed() for each in free)
    assert proxy.engine.open_connections() == 3
    assert "meshd_downstream_idle_connections_ended_total 1" in proxy.metrics()
    assert "refused_total{" not in proxy.metrics()


def detecting(**more: object) -> Listener:
    """HTTP when it is HTTP, else TCP."""
    http = FilterChain(
        "http",
        FilterChainMatch(transport_protocol="raw_buffer", application_protocols=("http/1.1", "h2c")),
        http=HttpManager(route_table="t"),
    )
    other = FilterChain("tcp", FilterChainMatch(transport_protocol="raw_buffer"), tcp=TcpProxy((("c", 1),)))
    return Listener("l", 80, Direction.GATEWAY, (http, other), **more)


async def detecting_proxy(nursery, listener: Listener):
    proxy = await RunningProxy.start(
        nursery, assemble((listener,), (table(route(DirectResponse(200, "http")), name="t"),), (), {"c": [A]})
    )

    async def greet(connection, raw):
        await connection.send(b"220 ready")
        raw.received += await connection.receive()

    raw = await proxy.raw_upstream(A, greet)
    return proxy, raw


@pytest.mark.parametrize("http2", [False, True])
async def test_http_is_recognised(nursery, autojump_clock, http2):
    proxy, _ = await detecting_proxy(nursery, detecting())
    assert (await proxy.client.get(proxy.address("l"), http2=http2)).body == b"http"


async def test_what_is_not_http_is_relayed_whole(nursery, autojump_clock):
    proxy, raw = await detecting_proxy(nursery, detecting())
    connection = await proxy.network.connect(proxy.address("l"))
    await connection.send(b"SSH-2.0-x\r\n")
    assert await connection.receive() == b"220 ready"
    await trio.testing.wait_all_tasks_blocked()
    assert raw.received == b"SSH-2.0-x\r\n"


@pytest.mark.parametrize(("given", "expected"), [(0.0, 15.0), (0.1, 0.1)])
async def test_silence_is_taken_for_a_server_that_speaks_first(nursery, autojump_clock, given, expected):
    proxy, _ = await detecting_proxy(nursery, detecting(detection_timeout=given))
    start = trio.current_time()
    connection = await proxy.network.connect(proxy.address("l"))
    assert await connection.receive() == b"220 ready"
    assert trio.current_time() - start == pytest.approx(expected)


@pytest.mark.parametrize(("narrow", "expected"), [("127.0.0.0/8", b"220 ready"), ("10.9.0.0/16", b"")])
async def test_the_address_that_was_connected_to_chooses_before_the_first_bytes(
    nursery, autojump_clock, narrow, expected
):
    here = FilterChain("here", FilterChainMatch(prefix_ranges=(narrow,)), tcp=TcpProxy((("c", 1),)))
    elsewhere = FilterChain("elsewhere", tcp=TcpProxy((("nobody", 1),)))
    listener = Listener("l", 80, Direction.OUTBOUND, (here,), host="127.0.0.1", default_chain=elsewhere)
    proxy, _ = await detecting_proxy(nursery, listener)
    connection = await proxy.network.connect(proxy.address("l"))
    if not expected:
        with pytest.raises(ConnectionLost):
            await connection.receive()
        return
    assert await connection.receive() == expected


async def test_no_chain_resets(nursery, autojump_clock):
    only_tls = attrs.evolve(
        detecting(),
        chains=(FilterChain("x", FilterChainMatch(transport_protocol="tls"), tcp=TcpProxy((("c", 1),))),),
    )
    proxy, _ = await detecting_proxy(nursery, only_tls)
    connection = await proxy.network.connect(proxy.address("l"))
    await connection.send(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n")
    with pytest.raises(ConnectionLost):
        await connection.receive()
    assert 'reason="no_filter_chain"} 1' in proxy.metrics()


async def test_a_broken_request_is_answered_and_counted(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, HELLO)
    connection = await proxy.connect(b"GET / HTTP/1.1\r\nhost: a\r\nhost: b\r\n\r\n")
    got = await connection.receive()
    assert got.startswith(b"HTTP/1.1 400 ")
    assert b"x-meshd-reason: DPE\r\n" in got
    assert "meshd_downstream_protocol_errors_total" in proxy.metrics()


async def test_http_10_needs_no_setting_and_no_host(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway_to("10.0.0.1:80"))
    backend = await proxy.upstream("10.0.0.1:80")
    connection = await proxy.connect(b"GET / HTTP/1.0\r\n\r\n")
    assert (await connection.receive()).startswith(b"HTTP/1.0 200 ")
    assert backend.requests[0].authority == str(connection.peer).encode()


async def test_an_idle_connection_is_closed_in_time(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway(route(DirectResponse(200, "hi")), http={"idle_timeout": 20.0}))
    connection = await proxy.connect()
    start = trio.current_time()
    assert await connection.receive() == b""
    assert trio.current_time() - start == pytest.approx(20.0)


async def test_metrics_count_connections(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, HELLO)
    await proxy.get()
    page = proxy.metrics()
    assert 'meshd_downstream_connections_total{listener="0.0.0.0_80"} 1' in page
    assert 'meshd_downstream_connections{listener="0.0.0.0_80"} 1' in page


async def test_the_end_of_a_drain_resets_a_client_that_waits_for_room(nursery, autojump_clock):
    proxy, _ = await with_backend(nursery, BUSY, answer(delay=10), limits=ProxyLimits(connections=1, drain_timeout=0.1))
    for _ in range(2):
        connection = await proxy.connect(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        await trio.sleep(0.1)
    proxy.apply(attrs.evolve(BUSY, listeners=(), version="2"))
    with trio.fail_after(5), pytest.raises(ConnectionLost):
        await connection.receive()
