"""A connection that ends gracefully delivers all its data to a slow client, for each protocol and each reason of the end.

Only real sockets hold unsent data and discard it after a reset. The client moves the simulated time.
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Awaitable, Callable

import h2.events
import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from meshd.errors import ConnectionLost
from meshd.net.abc import Connection
from meshd.net.address import Address
from meshd.net.linger import LINGER_TIMEOUT
from meshd.net.tls.connection import wrap_client, wrap_server
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.proxy.addresses import Binding, Bindings
from meshd.proxy.limits import ProxyLimits
from meshd.units import KIB, MIB
from tests.support.builders.snapshots import assemble, forward, gateway, route, tcp
from tests.support.fakes.backends import RawUpstream
from tests.support.fakes.connections import LOOPBACK, open_sockets, tls_contexts
from tests.support.fakes.http2 import GoAwayFilter, Peer
from tests.support.mesh.engine import NoTls, RunningProxy
from tests.support.system.programs import needs_linux

pytestmark = [pytest.mark.slow, needs_linux]

SIZE = 384 * KIB
"""More than the client's socket holds, and less than the proxy's socket."""
BODY = b"\xff" * SIZE
DRAIN_TIMEOUT = 1000.0
GET = b"GET / HTTP/1.1\r\nhost: shop\r\n"
REQUESTS = {
    "http1": GET + b"\r\n",
    "pipelined": GET + b"connection: close\r\n\r\n",
    "websocket": GET + b"connection: upgrade\r\nupgrade: websocket\r\n\r\n",
    "tcp": b"\r\n\r\n",
    "half-closed tcp": b"\r\n\r\n",
}


class AnyTls(NoTls):
    async def accept(self, connection, tls, server_name):
        return await wrap_server(connection, tls_contexts()[1])


async def send_body(connection: Connection, upstream: RawUpstream) -> None:
    request = await upstream.read_head(connection)
    head = b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n" % SIZE
    if b"websocket" in request:
        head = b"HTTP/1.1 101 OK\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n"
    await connection.send(head + BODY)


class Download:
    """A client that sends something after each piece, where its protocol allows this."""

    def __init__(self, connection: Connection, protocol: str) -> None:
        self.connection = connection
        self.protocol = protocol
        self.size = 0
        self._peer = Peer(connection, client=True)
        self._filter = GoAwayFilter(preface=False)

    async def begin(self) -> None:
        if self.protocol == "http2":
            await self._peer.start(initial_window_size=4 * MIB)
            self._peer.h2.increment_flow_control_window(4 * MIB)
            await self._peer.request()
        else:
            await self.connection.send(REQUESTS[self.protocol])
        if self.protocol == "half-closed tcp":
            await self.connection.send_eof()
        while not self.size:
            await self.read()

    async def read(self) -> None:
        data = await self.connection.receive()
        assert data, f"the connection ended after {self.size} bytes"
        if self.protocol == "http2":
            events = self._peer.h2.receive_data(self._filter.feed(data))
            self.size += sum(len(event.data) for event in events if isinstance(event, h2.events.DataReceived))
            # Clients give up when this fails.
            self._peer.h2.increment_flow_control_window(len(data))
            await self._peer.flush()
        else:
            self.size += data.count(0xFF)

    async def send_more(self) -> None:
        if self.protocol in ("pipelined", "websocket", "tcp"):
            with contextlib.suppress(ConnectionLost):
                await self.connection.send(b"more")


async def start(nursery, protocol: str, *, tls=False, age=0.0, buffer=16 * KIB) -> tuple[RunningProxy, Download]:
    """A proxy that has given a whole response to the kernel, and its client."""
    network = await open_sockets(nursery)
    endpoints = {"c": [str(await nursery.start(RawUpstream(send_body).run, network, LOOPBACK))]}
    snapshot = gateway(route(forward("c")), endpoints=endpoints, tls=DownstreamTls() if tls else None)
    proxy = await RunningProxy.start(
        nursery,
        tcp(("c", 1), endpoints=endpoints) if "tcp" in protocol else snapshot,
        network=network,
        tls=AnyTls(),
        bindings=Bindings(ports=((80, Binding(Address("127.0.0.1", 0))),)),
        limits=ProxyLimits(drain_timeout=DRAIN_TIMEOUT, connection_age=age),
    )
    connection = await network.connect(proxy.address())
    connection._sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, buffer)
    download = Download(await wrap_client(connection, tls_contexts()[0]) if tls else connection, protocol)
    await download.begin()
    await wait_all_tasks_blocked(0.01)
    return proxy, download


async def pass_time(clock: MockClock, seconds: float) -> None:
    await wait_all_tasks_blocked(0.001)
    clock.jump(seconds)
    await wait_all_tasks_blocked(0.001)


async def do_nothing(proxy: RunningProxy) -> None:
    pass


async def remove_listener(proxy: RunningProxy) -> None:
    proxy.apply(assemble((), (), (), None, version="2"))


ENDS: dict[str, Callable[[RunningProxy], Awaitable[None]]] = {
    "stop": lambda proxy: proxy.engine.drain(),
    "hot restart": lambda proxy: proxy.engine.hand_over(),
    "removed listener": remove_listener,
    "connection age": do_nothing,
}
CASES = [
    *((protocol, False, "stop") for protocol in ("http2", *REQUESTS)),
    *((protocol, True, "stop") for protocol in ("http2", "http1", "pipelined", "websocket")),
    *((protocol, False, end) for protocol in ("http2", "pipelined") for end in ENDS if end != "stop"),
]


@pytest.mark.parametrize(("protocol", "tls", "end"), CASES)
@pytest.mark.sample(7)
async def test_a_slow_download_finishes(nursery, mock_clock, protocol, tls, end) -> None:
    proxy, download = await start(nursery, protocol, tls=tls, age=5.0 if end == "connection age" else 0.0)
    with contextlib.closing(download.connection):
        nursery.start_soon(ENDS[end], proxy)
        while download.size < SIZE:
            await pass_time(mock_clock, 10)
            if download.size < SIZE // 4:
                # The end of a container removes its network, so the process must still wait.
                assert proxy.engine.open_connections() == 1
            await download.send_more()
            await download.read()
    while proxy.engine.open_connections():
        await pass_time(mock_clock, 1)
    assert trio.current_time() < DRAIN_TIMEOUT


async def test_an_http2_client_may_pause_while_its_socket_has_all_data(nursery, mock_clock) -> None:
    proxy, download = await start(nursery, "http2", buffer=4 * MIB)
    with contextlib.closing(download.connection):
        nursery.start_soon(proxy.engine.drain)
        for _ in range(5):
            await pass_time(mock_clock, LINGER_TIMEOUT / 10)
        while download.size < SIZE:
            await download.read()


@pytest.mark.parametrize("protocol", ["http2", "http1", "pipelined", "half-closed tcp"])
@pytest.mark.sample(2)
async def test_a_client_that_reads_nothing_delays_the_end_only_for_a_limited_time(nursery, mock_clock, protocol):
    proxy, download = await start(nursery, protocol)
    with contextlib.closing(download.connection):
        nursery.start_soon(proxy.engine.drain)
        while proxy.engine.open_connections():
            await pass_time(mock_clock, LINGER_TIMEOUT / 4)
        assert trio.current_time() < DRAIN_TIMEOUT / 2


@pytest.mark.parametrize("protocol", ["http1", "half-closed tcp"])
async def test_the_kernel_delivers_a_complete_response_after_the_drain_timeout(nursery, mock_clock, protocol) -> None:
    proxy, download = await start(nursery, protocol)
    with contextlib.closing(download.connection):
        nursery.start_soon(proxy.engine.drain, 5)
        while proxy.engine.open_connections():
            await pass_time(mock_clock, 1)
        while download.size < SIZE:
            await download.read()
