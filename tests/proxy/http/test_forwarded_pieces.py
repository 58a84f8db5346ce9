"""Small pieces of bodies and tunnels pass without a step of a task, and all limits and failures still apply to them."""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import h2.connection
import h2.events
import pytest
import trio

from meshd.internals.clock import PollingClock
from meshd.net.address import Address
from meshd.proxy.addresses import Binding, Bindings
from tests.support.builders.snapshots import forward, gateway, route, tcp
from tests.support.fakes.connections import open_sockets
from tests.support.mesh.engine import RunningProxy
from tests.support.system.programs import needs_linux

pytestmark = needs_linux

PIECES = 50
GET = b"GET / HTTP/1.1\r\nhost: x\r\n\r\n"
UPGRADE = b"connection: upgrade\r\nupgrade: websocket\r\n\r\n"
CHUNKED = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n"
CHUNK = b"5\r\nevent\r\n"


class Peers(trio.abc.Instrument):
    """A client and a server with blocking sockets, and the number of rounds of the proxy between them."""

    def __init__(self, listener: socket.socket) -> None:
        self.listener = listener
        self.rounds = 0
        self.port = 0

    def before_io_wait(self, timeout):
        self.rounds += 1

    @contextmanager
    def exchange(self, request: bytes, response: bytes) -> Iterator[tuple[socket.socket, socket.socket]]:
        with ExitStack() as stack:
            client = stack.enter_context(socket.create_connection(("127.0.0.1", self.port), timeout=60))
            client.sendall(request)
            server = stack.enter_context(self.listener.accept()[0])
            server.settimeout(60)
            read_until(server, b"\r\n\r\n")
            server.sendall(response)
            read_until(client, b"\r\n\r\n")
            yield client, server

    def trickle(self, source: socket.socket, sink: socket.socket, piece: bytes) -> None:
        before = self.rounds
        for _ in range(PIECES):
            source.sendall(piece)
            assert read_until(sink, piece) == piece
        assert self.rounds - before < PIECES / 2


def read_until(sock: socket.socket, end: bytes) -> bytes:
    data = bytearray()
    while not data.endswith(end):
        piece = sock.recv(1 << 20)
        assert piece
        data += piece
    return bytes(data)


def run(talk, configure=lambda endpoints: gateway(route(forward("c")), endpoints=endpoints)) -> dict:
    """Call a function in a thread beside a gateway. Returns the first line of the access log."""

    async def main(peers: Peers) -> dict:
        async with trio.open_nursery() as nursery:
            network = await open_sockets(nursery)
            snapshot = configure({"c": [f"127.0.0.1:{peers.listener.getsockname()[1]}"]})
            bindings = Bindings(ports=((80, Binding(Address("127.0.0.1", 0))),))
            proxy = await RunningProxy.start(nursery, snapshot, network=network, bindings=bindings)
            peers.port = proxy.address().port
            await trio.to_thread.run_sync(talk, peers)
            while not (lines := await proxy.logs()):  # noqa: ASYNC110 - the log has no event
                await trio.sleep(0.001)
            nursery.cancel_scope.cancel()
        return lines[0]

    with socket.create_server(("127.0.0.1", 0)) as listener:
        peers = Peers(listener)
        return trio.run(main, peers, clock=PollingClock(), instruments=[peers])


@pytest.mark.parametrize(
    ("head", "piece", "last"),
    [
        (CHUNKED, CHUNK, CHUNK + b"0\r\nx-sum: 1\r\n\r\n"),
        (b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n" % (5 * PIECES + 5), b"event", b"event"),
    ],
    ids=["chunked", "length"],
)
def test_a_body_trickles_and_ends_and_both_connections_are_used_again(head, piece, last):
    def talk(peers):
        with peers.exchange(GET, head) as (client, server):
            peers.trickle(server, client, piece)
            server.sendall(last)
            assert read_until(client, last) == last
            client.sendall(GET)
            assert read_until(server, b"\r\n\r\n").startswith(b"GET / ")

    assert run(talk)["bytes_sent"] == 5 * PIECES + 5


@pytest.mark.parametrize("is_tcp", [False, True], ids=["websocket", "tcp"])
def test_a_tunnel_trickles_in_both_directions_until_both_end(is_tcp):
    def talk(peers):
        with peers.exchange(GET[:-2] + UPGRADE, b"HTTP/1.1 101 Switching Protocols\r\n" + UPGRADE) as (client, server):
            for source, sink in ((client, server), (server, client)):
                peers.trickle(source, sink, b"event")
                source.shutdown(socket.SHUT_WR)
                assert sink.recv(1) == b""

    if is_tcp:
        line = run(talk, lambda endpoints: tcp(("c", 1), endpoints=endpoints))
        assert line["bytes_received"] == len(GET[:-2] + UPGRADE) + 5 * PIECES
    else:
        line = run(talk)
        assert line["bytes_sent"] == line["bytes_received"] == 5 * PIECES


def test_pieces_reach_an_http2_client_within_its_window():
    def talk(peers):
        connection = h2.connection.H2Connection()
        connection.initiate_connection()
        connection.send_headers(1, [(":method", "GET"), (":scheme", "http"), (":authority", "x"), (":path", "/")], True)
        with socket.create_connection(("127.0.0.1", peers.port), timeout=60) as client:
            client.sendall(connection.data_to_send())
            with peers.listener.accept()[0] as server:
                read_until(server, b"\r\n\r\n")
                server.sendall(CHUNKED)
                received = 0
                # The library raises an error for data beyond the window, which opens only when it is used up.
                for count in range(1, PIECES + 1):
                    server.sendall(b"1000\r\n%b\r\n" % bytes(4096))
                    while received < count * 4096:
                        for event in connection.receive_data(client.recv(1 << 20)):
                            received += len(event.data) if isinstance(event, h2.events.DataReceived) else 0
                        if not connection.remote_flow_control_window(1):
                            connection.increment_flow_control_window(65535)
                            connection.increment_flow_control_window(65535, 1)
                        client.sendall(connection.data_to_send())

    assert run(talk)["bytes_sent"] == 4096 * PIECES


@pytest.mark.parametrize("failure", ["invalid", "closed", "reset"])
def test_a_failure_of_the_server_never_looks_like_the_end(failure):
    def talk(peers):
        with peers.exchange(GET, CHUNKED) as (client, server):
            peers.trickle(server, client, CHUNK)
            if failure == "invalid":
                server.sendall(b"nonsense\r\n")
            else:
                server.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", failure == "reset", 0))
                server.close()
            with pytest.raises(ConnectionResetError):
                client.recv(1)

    assert run(talk)["response_flags"] == "UPE"


def test_a_client_that_does_not_read_stops_the_server_and_loses_nothing():
    def talk(peers):
        with peers.exchange(GET, b"HTTP/1.1 200 OK\r\ncontent-length: 1000000000\r\n\r\n") as (client, server):
            peers.trickle(server, client, b"event")
            server.setblocking(False)
            sent = bytearray()
            with pytest.raises(BlockingIOError):  # noqa: PT012
                while True:
                    piece = b"%08d" % len(sent) * 500
                    sent += piece[: server.send(piece)]
            with client.makefile("rb") as file:
                assert file.read(len(sent)) == sent

    run(talk)
