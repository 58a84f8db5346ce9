"""A stream without framing arrives whole, or ends with a reset. These cases need the kernel's sockets."""

from __future__ import annotations

import inspect
import socket
import tracemalloc
from contextlib import asynccontextmanager, closing

import pytest
import trio
import trio.testing

from meshd.errors import ConnectionLost
from meshd.net.linger import wait_delivered
from meshd.net.network import SocketNetwork
from meshd.net.tcp import CHUNK, Pipes, relay_small_pieces, relay_until_end, socket_of
from meshd.proxy.downstream.inspector import sends_within
from tests.support.builders.snapshots import tcp
from tests.support.fakes.connections import LOOPBACK, connected_pair, open_sockets, receive_exactly
from tests.support.mesh.sidecars import LoopbackMesh
from tests.support.system.programs import needs_linux

UPGRADE = b"connection: upgrade\r\nupgrade: websocket\r\n\r\n"
STREAMS = {
    "tcp": (b"get", b""),
    "websocket": (b"GET / HTTP/1.1\r\nhost: a\r\n" + UPGRADE, b"HTTP/1.1 101 Switching Protocols\r\n" + UPGRADE),
    "http/1.0": (b"GET / HTTP/1.0\r\nhost: a\r\n\r\n", b"HTTP/1.0 200 OK\r\n\r\n"),
}


def client_side(proxy):
    (connection,) = proxy.engine.acceptors[0]._context.admitted
    return socket_of(connection)


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("kind", STREAMS)
async def test_the_kernel_resets_the_streams_of_a_killed_proxy(nursery, monkeypatch, kind, is_killed):
    opened, connect = [], SocketNetwork.connect

    async def record(*args, **more):
        opened.append(await connect(*args, **more))
        return opened[-1]

    monkeypatch.setattr(SocketNetwork, "connect", record)
    async with open_stream(nursery, kind) as (proxy, client, server):
        if not is_killed:
            await server.send_eof()
            assert await client.receive() == b""
        # The kernel does the same with the descriptors of a process that has ended.
        for each in (client_side(proxy), *(each for each in opened if each is not client)):
            each.close()
        for each in [client] * is_killed + [server] * (kind != "http/1.0"):
            with pytest.raises(ConnectionLost):
                await each.receive()
        assert client.peer_closed() == is_killed


@asynccontextmanager
async def open_stream(nursery, kind):
    mesh, (request, response) = LoopbackMesh(nursery, await open_sockets(nursery)), STREAMS[kind]
    with closing(mesh.network.listen(LOOPBACK)) as listener:
        address = listener.address
        proxy = await (
            mesh.proxy(tcp(("c", 1), endpoints={"c": [str(address)]})) if kind == "tcp" else mesh.gateway(address.port)
        )
        with closing(await proxy.connect(request)) as client, closing(await listener.accept()) as server:
            await server.receive()
            await server.send(response + b"~")
            while not (await client.receive()).endswith(b"~"):
                pass
            yield proxy, client, server


@needs_linux
@pytest.mark.parametrize("refuses", ["server", "client"])
@pytest.mark.parametrize("kind", ["tcp", "websocket"])
async def test_the_last_data_arrives_after_a_failed_send(nursery, kind, refuses):
    reason = bytes(30_000)
    # Both directions become ready at once, and Trio chooses their order.
    for _ in range(6):
        async with open_stream(nursery, kind) as (_, client, server):
            sender, refuser = (client, server) if refuses == "server" else (server, client)
            sender._sock.send(bytes(30_000))
            refuser._sock.send(reason)
            refuser.abort(ConnectionLost("too big"))
            assert await receive_exactly(sender, len(reason)) == reason
            with pytest.raises(ConnectionLost):
                await sender.receive()


@pytest.mark.parametrize("size", [1, 300_000])
@pytest.mark.parametrize("ends_first", ["client", "server"])
async def test_the_other_direction_continues_after_an_end(nursery, ends_first, size):
    async with open_stream(nursery, "tcp") as (_, client, server):
        first, second = (client, server) if ends_first == "client" else (server, client)
        await first.send_eof()
        assert await second.receive() == b""
        async with trio.open_nursery() as sending:
            sending.start_soon(second.send, bytes(size))
            assert await receive_exactly(first, size) == bytes(size)
        await second.send_eof()
        assert await first.receive() == b""


@needs_linux
async def test_an_end_that_waits_for_room_does_not_stop_the_other_direction(nursery):
    async with open_stream(nursery, "tcp") as (proxy, client, server):
        toward_client, size = client_side(proxy), 0
        toward_client._sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
        # The relay does not count these bytes, so the connection still looks small to it.
        while toward_client.holds(1000):
            size += toward_client.send_nowait(bytes(1000))
            toward_client.undelivered()
        await server.send_eof()
        await trio.testing.wait_all_tasks_blocked()
        await client.send(b"more")
        with trio.fail_after(20):
            assert await server.receive() == b"more"
        assert await receive_exactly(client, size) == bytes(size)
        assert await client.receive() == b""


@needs_linux
@pytest.mark.parametrize("resets", ["client", "server"])
async def test_a_reset_of_a_short_connection_is_passed_on(nursery, resets):
    async with open_stream(nursery, "tcp") as (_, client, server):
        lost, other = (client, server) if resets == "client" else (server, client)
        lost.abort(ConnectionLost("reset"))
        with pytest.raises(ConnectionLost):
            await other.receive()


@pytest.mark.parametrize("kind", STREAMS)
async def test_an_idle_stream_holds_no_old_message(nursery, kind):
    async with open_stream(nursery, kind) as (_, client, server):
        tracemalloc.start()
        try:
            await server.send(bytes(30_000))
            await receive_exactly(client, 30_000)
            await trio.testing.wait_all_tasks_blocked()
            assert max(each.size for each in tracemalloc.take_snapshot().traces) < 30_000
        finally:
            tracemalloc.stop()


async def test_mutual_tls_without_close_notify_becomes_a_reset(nursery):
    mesh = LoopbackMesh(nursery, await open_sockets(nursery))
    with closing(mesh.network.listen(LOOPBACK)) as listener:
        out, into = await mesh.opaque_pair(listener.address.port)
        client = await mesh.network.connect(out.address("virtualOutbound"))
        with closing(client), closing(await listener.accept()) as server:
            await server.send(b"~")
            assert await client.receive() == b"~"
            await client_side(into).send_eof()
            with pytest.raises(ConnectionLost):
                await client.receive()


@needs_linux
@pytest.mark.parametrize("has_ended", [False, True])
async def test_an_urgent_byte_neither_ends_nor_stalls_a_stream(nursery, has_ended):
    network = await open_sockets(nursery)
    (client, source), (sink, server) = await connected_pair(network), await connected_pair(network)
    with closing(client), closing(source), closing(sink), closing(server), closing(Pipes(1)) as pipes:
        await client.send(b"before!")
        client._sock.send(b"!", socket.MSG_OOB)
        await client.send(b"after")
        if has_ended:
            await client.send_eof()
        assert await receive_exactly(source, 7) == b"before!"
        # After a whole piece, the relay uses splice(2).
        source.unread(bytes(CHUNK))
        async with trio.open_nursery() as relaying:
            relaying.start_soon(relay_until_end, source, sink, pipes, lambda _size: None)
            with trio.fail_after(20):
                assert await receive_exactly(server, CHUNK + 5) == bytes(CHUNK) + b"after"
            relaying.cancel_scope.cancel()


@needs_linux
async def test_a_reset_follows_the_data_that_has_arrived_before_it(nursery):
    """An older proxy sends such a reset for a program that closes TLS without close_notify."""
    mesh, data = LoopbackMesh(nursery, await open_sockets(nursery)), bytes(400_000)
    with closing(mesh.network.listen(LOOPBACK)) as listener:
        proxy = await mesh.proxy(tcp(("c", 1), endpoints={"c": [str(listener.address)]}))
        with closing(await proxy.connect()) as client, closing(await listener.accept()) as server:
            await server.send(data)
            await wait_delivered(server)
            server.abort(ConnectionLost("no close_notify"))
            await trio.sleep(0.1)
            assert await receive_exactly(client, len(data)) == data
            with pytest.raises(ConnectionLost):
                await client.receive()


@pytest.mark.parametrize("is_killed", [False, True])
async def test_a_late_response_to_a_half_closed_client(nursery, is_killed):
    mesh, (request, response) = LoopbackMesh(nursery, await open_sockets(nursery)), STREAMS["http/1.0"]
    with closing(mesh.network.listen(LOOPBACK)) as listener:
        proxy = await mesh.gateway(listener.address.port)
        with closing(await proxy.connect(request)) as client, closing(await listener.accept()) as server:
            await client.send_eof()
            assert (await client.receive()).startswith(b"H")
            await server.send(response + b"~")
            while not (await client.receive()).endswith(b"~"):
                pass
            if is_killed:
                client_side(proxy).close()
                with pytest.raises(ConnectionLost):
                    await client.receive()
            else:
                await server.send_eof()
                assert await client.receive() == b""


@pytest.mark.skipif(not inspect.isfunction(relay_small_pieces), reason="the relay is compiled")
async def test_a_failure_of_a_small_piece_becomes_a_reset(nursery, monkeypatch):
    async def lose_piece(up, down):
        await relay_small_pieces(up, down)
        down.has_ended, down.error = False, ConnectionLost("a piece is lost")

    monkeypatch.setattr("meshd.proxy.downstream.tcp.relay_small_pieces", lose_piece)
    async with open_stream(nursery, "tcp") as (_, client, server):
        await server.send_eof()
        with pytest.raises(ConnectionLost):
            await client.receive()


async def test_the_wait_for_the_first_data_does_not_lose_it(nursery, monkeypatch):
    client, accepted = await connected_pair(await open_sockets(nursery))
    with closing(client), closing(accepted), monkeypatch.context() as patches:
        await client.send(b"first")
        await client.send_eof()
        accepted.unread(await accepted.receive())
        # As in a real process.
        patches.setattr(accepted.poller, "sleeps_in_clock", True)
        assert await sends_within(accepted, 1.0)
        patches.undo()
        assert await accepted.receive() == b"first"
