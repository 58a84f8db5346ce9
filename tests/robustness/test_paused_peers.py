"""Paused readers and writers leave other calls at full speed, on each hop and in each protocol.

All connections have a latency on simulated time, so the duration of a call shows the windows that it could use.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence

import attrs
import h2.events
import pytest
import trio

from meshd.errors import MeshdError
from meshd.net.address import Address
from meshd.net.http.abc import ClientConnection, ClientStream, ServerStream
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.http.h2.client import connect_h2
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.http.limits import HttpLimits
from meshd.net.memory import MemoryNetwork, Wire
from meshd.protocol.snapshot.cluster import Tunnel
from meshd.proxy.limits import Memory, ProxyLimits
from meshd.proxy.upstream import endpoint
from meshd.units import KIB, MIB
from tests.support.builders.snapshots import cluster, gateway_to, tcp
from tests.support.fakes.backends import RawUpstream, Received, read_answer
from tests.support.fakes.connections import receive_body
from tests.support.fakes.http2 import Peer
from tests.support.mesh.engine import RunningProxy

pytestmark = pytest.mark.slow

LIMITS = HttpLimits(h2_stream_window=64 * KIB, h2_connection_window=256 * KIB, h2_max_streams=10)
"""Small limits, so that few paused streams exceed each of them."""
PAUSED = 12
LATENCY = 0.01
PIECE = bytes(32 * KIB)
CALL_PIECES = 16
PAUSED_PIECES = 64
MAX_HELD_PER_HOP = 320 * KIB
"""The bytes of one paused body in a connection and in the proxy behind it."""
APPLICATION = "10.0.0.9:80"


class Application:
    """The path of a request says which side pauses. ``resume`` ends all pauses."""

    def __init__(self) -> None:
        self.resume = trio.Event()
        self.sent = 0
        """The bytes that the senders of paused bodies could send, on both sides."""

    async def send_pieces(self, stream: ServerStream | ClientStream, pieces: int, *, pause: bool = False) -> None:
        for _ in range(pieces):
            await stream.send(PIECE)
            self.sent += len(PIECE) if pieces == PAUSED_PIECES else 0
            if pause:
                await self.resume.wait()
        await stream.send(b"", end=True)

    async def handle(self, stream: ServerStream, received: Received) -> None:
        side = received.target.decode().strip("/")
        if side == "server-reader":
            await self.resume.wait()
        size = len(await receive_body(stream))
        await stream.respond(ResponseHead(200, Headers.of([(b"x-size", b"%d" % size)]), length=None), end=False)
        pieces = PAUSED_PIECES if side in ("client-reader", "server-writer") else CALL_PIECES
        await self.send_pieces(stream, pieces, pause=side == "server-writer")

    async def call(self, client: ClientConnection, side: str = "nobody", headers: Sequence = ()) -> None:
        """Upload and download, and check that nothing is missing."""
        stream = client.open()
        head = RequestHead(b"POST", f"/{side}".encode(), b"shop", Headers.of(headers), length=None)
        await stream.send_head(head, end=False)
        pieces = PAUSED_PIECES if side in ("server-reader", "client-writer") else CALL_PIECES
        await self.send_pieces(stream, pieces, pause=side == "client-writer")
        response = await stream.receive_head()
        assert response.headers.get(b"x-size") == b"%d" % (pieces * len(PIECE))
        if side == "client-reader":
            await self.resume.wait()
        assert len(await receive_body(stream)) in (CALL_PIECES * len(PIECE), PAUSED_PIECES * len(PIECE))
        stream.finish()


def slow_network() -> MemoryNetwork:
    def delay(wire: Wire) -> None:
        wire.latency = LATENCY

    network = MemoryNetwork()
    network.on_wire = delay
    return network


async def start_proxy(nursery, network, number: int, target: str, *, limits=LIMITS, **settings) -> RunningProxy:
    """A proxy at 10.0.0.``number`` that forwards all requests to ``target``."""
    snapshot = gateway_to(target, **settings)
    return await RunningProxy.start(nursery, snapshot, network=network.machine(f"10.0.0.{number}"), http_limits=limits)


async def connect(proxy: RunningProxy, *, http2: bool) -> ClientConnection:
    connection = await proxy.connect()
    if not http2:
        return H1ClientConnection(connection)
    return await connect_h2(connection, proxy.nursery, timers=proxy.timers, limits=LIMITS)


async def duration_of_call(application: Application, client: ClientConnection, headers: Sequence = ()) -> float:
    """The seconds for a call, after another one has opened the connections."""
    with trio.fail_after(60):
        await application.call(client, headers=headers)
        began = trio.current_time()
        await application.call(client, headers=headers)
    return trio.current_time() - began


PATHS = [("h2", "h2"), ("h1", "h2"), ("h2", "h1"), ("h1", "h1"), ("h1", "h2", "h1"), ("h2", "h2", "h2")]
"""The protocols of the hops, from the client to the application."""
SIDES = ["client-reader", "client-writer", "server-reader", "server-writer"]


@pytest.mark.parametrize("side", SIDES)
@pytest.mark.parametrize("path", PATHS, ids="-".join)
@pytest.mark.sample(2)
async def test_paused_peers_leave_other_calls_at_full_speed(nursery, autojump_clock, path, side) -> None:
    network, application = slow_network(), Application()
    target = APPLICATION
    for number, protocol in enumerate(reversed(path[1:]), 1):
        proxy = await start_proxy(nursery, network, number, target, http2=protocol == "h2")
        target = f"10.0.0.{number}:80"
    await RunningProxy(nursery, network).upstream(APPLICATION, behaviour=application.handle)
    http2 = path[0] == "h2"
    client = await connect(proxy, http2=http2)
    alone = await duration_of_call(application, client)
    async with trio.open_nursery() as calls:
        for number in range(PAUSED):
            # With HTTP/2, most of them share the connection of the other calls.
            shared = http2 and number < LIMITS.h2_max_streams - 1
            calls.start_soon(application.call, client if shared else await connect(proxy, http2=http2), side)
        await trio.sleep(10)
        assert await duration_of_call(application, client) <= alone * 1.05
        assert 0 < application.sent <= PAUSED * (len(path) + 1) * MAX_HELD_PER_HOP
        application.resume.set()
        calls.cancel_scope.deadline = trio.current_time() + 600
    assert not calls.cancel_scope.cancelled_caught, "the paused calls finish"


async def test_paused_streams_with_large_heads_leave_room_for_other_calls(nursery, autojump_clock) -> None:
    network, application = slow_network(), Application()
    limits = attrs.evolve(LIMITS, h2_max_streams=100)
    await start_proxy(nursery, network, 1, APPLICATION, limits=limits)
    proxy = await start_proxy(nursery, network, 2, "10.0.0.1:80", limits=limits, http2=True)
    await RunningProxy(nursery, network).upstream(APPLICATION, behaviour=application.handle)
    token = [(b"authorization", b"x" * 30_000)]
    async with trio.open_nursery() as calls:
        for _ in range(PAUSED):
            calls.start_soon(application.call, await connect(proxy, http2=False), "client-writer", token)
            await trio.sleep(1)
        await duration_of_call(application, await connect(proxy, http2=False), token)
        application.resume.set()


@pytest.mark.parametrize("side", ["client-reader", "server-reader"])
@pytest.mark.parametrize("http2", [False, True], ids=["h1", "h2"])
@pytest.mark.sample(2)
async def test_near_the_memory_limit_the_oldest_paused_calls_end(nursery, autojump_clock, http2, side) -> None:
    network, application, ended = slow_network(), Application(), []

    def used() -> int:
        return 14 * MIB + proxy.engine.upstreams["c"].usage.active * MIB // 2

    async def call(number: int, side: str) -> None:
        try:
            await application.call(await connect(proxy, http2=http2), side)
        except MeshdError:
            ended.append(number)

    snapshot = gateway_to(APPLICATION, http2=True)
    settings = {"http_limits": LIMITS, "limits": ProxyLimits(memory=18 * MIB), "memory": Memory(used, lambda: None)}
    proxy = await RunningProxy.start(nursery, snapshot, network=network, **settings)
    await proxy.upstream(APPLICATION, behaviour=application.handle)
    async with trio.open_nursery() as calls:
        # A call that waits for its sender holds no data.
        calls.start_soon(call, -1, "client-writer")
        for number in range(6):
            calls.start_soon(call, number, side)
            await trio.sleep(5)
        assert used() <= 16.5 * MIB
        await duration_of_call(application, await connect(proxy, http2=http2))
        application.resume.set()
    assert 2 <= len(ended) < 6
    assert sorted(ended) == list(range(len(ended)))
    assert "meshd_bugs_total 0" in proxy.metrics()


@pytest.mark.parametrize("side", ["client-reader", "server-reader"])
async def test_paused_tunnels_leave_others_at_full_speed(nursery, autojump_clock, side) -> None:
    """TCP connections become requests to a proxy, which sends all of them over one HTTP/2 connection."""
    network = slow_network()

    async def echo_or_pause(stream: ServerStream, received: Received) -> None:
        await stream.respond(ResponseHead(200, length=None), end=False)
        while (data := await stream.body.receive()) and not data.startswith(b"server-reader"):
            await stream.send(data)
        await trio.sleep_forever()

    async def send_until_blocked(connection) -> None:
        await connection.send(side.encode())
        await connection.send(bytes(4 * MIB))
        raise AssertionError("the proxies buffer too much")

    async def duration_of_echo(connection) -> float:
        began, size = trio.current_time(), 0
        with trio.fail_after(60):
            nursery.start_soon(connection.send, bytes(MIB))
            while size < MIB:
                size += len(await connection.receive())
        return trio.current_time() - began

    await RunningProxy(nursery, network).upstream(APPLICATION, behaviour=echo_or_pause)
    await start_proxy(nursery, network, 1, APPLICATION, http2=True)
    tunnel = cluster("c", tunnel=Tunnel("db:5432", post=True), http2=True)
    snapshot = tcp(("c", 1), endpoints={"c": ["10.0.0.1:80"]}, more=[tunnel])
    proxy = await RunningProxy.start(nursery, snapshot, network=network.machine("10.0.0.2"), http_limits=LIMITS)
    connection = await proxy.connect()
    alone = await duration_of_echo(connection)
    for _ in range(PAUSED):
        nursery.start_soon(send_until_blocked, await proxy.connect())
    await trio.sleep(10)
    assert await duration_of_echo(connection) <= alone * 1.05


# A server that counts unread bodies against the window of the connection, as nghttp2, Netty and Go's net/http do.


class StrictServer:
    """Reads all uploads except those for ``/paused``, and responds at their end."""

    def __init__(self) -> None:
        self.connections = 0

    async def serve(self, connection, _raw) -> None:
        self.connections += 1
        peer, paused = Peer(connection, client=False), set()
        await peer.start()
        while data := await connection.receive():
            for event in peer.h2.receive_data(data):
                if isinstance(event, h2.events.RequestReceived) and (b":path", b"/paused") in event.headers:
                    paused.add(event.stream_id)
                elif getattr(event, "stream_id", None) in paused:
                    continue
                elif isinstance(event, h2.events.DataReceived):
                    peer.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                elif isinstance(event, h2.events.StreamEnded):
                    peer.h2.send_headers(event.stream_id, [(b":status", b"200")], end_stream=True)
            await peer.flush()


async def start_strict_server(nursery, **settings) -> tuple[RunningProxy, StrictServer]:
    network, server = slow_network(), StrictServer()
    await nursery.start(RawUpstream(server.serve).run, network, Address.parse(APPLICATION))
    return await start_proxy(nursery, network, 1, APPLICATION, http2=True, **settings), server


async def begin_upload(proxy: RunningProxy, target: bytes = b"/", length: int | None = None) -> ClientStream:
    stream = (await connect(proxy, http2=False)).open()
    await stream.send_head(RequestHead(b"POST", target, b"shop", length=length), end=False)
    return stream


async def finish_upload(stream: ClientStream, size: int) -> None:
    with trio.fail_after(60):
        await stream.send(bytes(size), end=True)
        assert (await read_answer(stream)).status == 200


async def pause_upload(proxy: RunningProxy, size: int, *, known: bool) -> None:
    stream = await begin_upload(proxy, b"/paused", size if known else None)
    await stream.send(bytes(size), end=True)


@pytest.mark.parametrize(("size", "known"), list(itertools.product((10 * KIB, MIB), (True, False))))
@pytest.mark.parametrize("gap", [0, 1], ids=["together", "in turn"])
@pytest.mark.sample(3)
async def test_uploads_that_a_server_does_not_read_stop_no_others(
    nursery, autojump_clock, monkeypatch, size, known, gap
) -> None:
    monkeypatch.setattr(endpoint, "MAX_UPLOAD_CONNECTIONS", PAUSED // 2)
    proxy, _ = await start_strict_server(nursery)
    earlier = await begin_upload(proxy)
    await trio.sleep(1)
    for _ in range(PAUSED):
        nursery.start_soon(lambda: pause_upload(proxy, size, known=known))
        await trio.sleep(gap)
    await trio.sleep(10)
    for later in (100, MIB):
        await finish_upload(await begin_upload(proxy, length=later), later)
        await finish_upload(await begin_upload(proxy), later)
    await finish_upload(earlier, MIB)


async def test_small_requests_share_one_connection(nursery, autojump_clock) -> None:
    proxy, server = await start_strict_server(nursery)
    for stream in [await begin_upload(proxy, length=1000) for _ in range(LIMITS.h2_max_streams)]:
        await finish_upload(stream, 1000)
    assert server.connections == 1


async def test_uploads_to_another_meshd_share_one_connection(nursery, autojump_clock) -> None:
    network = slow_network()
    server = await RunningProxy(nursery, network).upstream(APPLICATION)
    proxy = await start_proxy(nursery, network, 1, APPLICATION, http2=True)
    for stream in [await begin_upload(proxy) for _ in range(LIMITS.h2_max_streams)]:
        await finish_upload(stream, 1000)
    assert server.connections == 1


@pytest.mark.parametrize(
    ("settings", "connections"), [({}, 4), ({"max_connections": 2}, 2)], ids=["own limit", "maxConnections"]
)
async def test_uploads_share_connections_at_a_limit(nursery, autojump_clock, monkeypatch, settings, connections):
    monkeypatch.setattr(endpoint, "MAX_UPLOAD_CONNECTIONS", 4)
    proxy, server = await start_strict_server(nursery, **settings)
    streams = [await begin_upload(proxy) for _ in range(8)]
    await trio.sleep(1)
    for stream in reversed(streams):
        await finish_upload(stream, 1000)
    assert server.connections == connections


@pytest.mark.parametrize("fault", ["refused", "silent"])
async def test_uploads_share_a_connection_when_no_other_can_be_opened(nursery, autojump_clock, fault) -> None:
    proxy, server = await start_strict_server(nursery)
    earlier = await begin_upload(proxy)
    await trio.sleep(1)
    network = proxy.network.network
    if fault == "silent":
        network.silent.add("10.0.0.9")
    else:
        network.machine("10.0.0.9")
    await finish_upload(await begin_upload(proxy), 1000)
    await finish_upload(earlier, 1000)
    assert server.connections == 1
