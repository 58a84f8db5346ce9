"""Connected ends over every kind of transport, and functions that read from them and wait for them."""

from __future__ import annotations

import functools
import math
import sys
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress

import trio

from meshd.certs.tls.contexts import TlsSettings, mesh_context
from meshd.errors import ConnectionLost
from meshd.net.abc import Connection, Network
from meshd.net.address import Address
from meshd.net.http.abc import ClientConnection, ClientStream, ServerStream
from meshd.net.http.headers import RequestHead
from meshd.net.local.connection import LocalConnection, LocalPoller, make_socket_pair
from meshd.net.memory import MemoryNetwork
from meshd.net.network import SocketNetwork
from meshd.net.poller import EdgePoller, LevelPoller, Poller
from meshd.net.tls.connection import wrap_client, wrap_server
from tests.support.builders.pki import RATINGS, REVIEWS, make_ca

SOCKET_NETWORKS = ("sockets-epoll", "sockets-fallback") if sys.platform == "linux" else ("sockets-fallback",)
NETWORKS = ("memory", *SOCKET_NETWORKS)
KINDS = (*NETWORKS, "tls", "local")
LOOPBACK = Address("127.0.0.1", 0)

Pair = tuple[Connection, Connection]


async def open_network(kind: str, nursery: trio.Nursery) -> Network:
    """A network of this kind, its poller running in ``nursery``."""
    if kind == "local":
        return LocalPairs((await open_sockets(nursery))._poller)
    if not kind.startswith("sockets"):
        return MemoryNetwork()
    poller = EdgePoller() if kind == "sockets-epoll" else LevelPoller()
    await nursery.start(poller.run)
    return SocketNetwork(poller)


open_sockets = functools.partial(open_network, SOCKET_NETWORKS[0])


class LocalPairs:
    """Connects as two sidecars of one process do."""

    def __init__(self, poller: Poller) -> None:
        self.poller = poller

    def make(self) -> Pair:
        (first, second), poller = make_socket_pair(self.poller), LocalPoller(self.poller)
        addresses = Address("127.0.0.1", 1024), Address("127.0.0.1", 15006)
        return LocalConnection(first, poller, *addresses), LocalConnection(second, poller, *addresses[::-1])


async def connected_pair(network: Network) -> Pair:
    if isinstance(network, LocalPairs):
        return network.make()
    listener = network.listen(LOOPBACK)
    client = await network.connect(listener.address)
    server = await listener.accept()
    listener.close()
    return client, server


class Pairs:
    """Makes pairs, client's end first, and closes them all."""

    def __init__(self, kind: str, network: Network) -> None:
        self.kind = kind
        self.network = network
        self.made: list[Connection] = []

    async def __call__(self) -> Pair:
        client, server = await connected_pair(self.network)
        self.made += [client, server]
        if self.kind == "tls":
            contexts = tls_contexts()
            client, server = await both(
                lambda: wrap_client(client, contexts[0]), lambda: wrap_server(server, contexts[1])
            )
            self.made += [client, server]
        return client, server

    def close(self) -> None:
        """Close everything that was made."""
        for connection in self.made:
            connection.close()


@functools.cache
def tls_contexts(settings: TlsSettings = TlsSettings()):
    """The client's and the server's."""
    ca = make_ca()
    return mesh_context(ca.issue(RATINGS), settings, server=False), mesh_context(
        ca.issue(REVIEWS), settings, server=True
    )


async def until(condition: Callable[[], bool]) -> None:
    """Let other tasks and the kernel get on until something holds."""
    with trio.fail_after(30):
        while not condition():
            await trio.lowlevel.checkpoint()


async def receive_exactly(connection: Connection, count: int) -> bytes:
    """So many bytes; what came beyond is put back."""
    data = b""
    while len(data) < count:
        piece = await connection.receive()
        assert piece, f"ended after {len(data)} of {count}"
        data += piece
    connection.unread(data[count:])
    return data[:count]


async def receive_all(connection: Connection) -> bytes:
    """Everything up to the end of the stream."""
    pieces: list[bytes] = []
    while piece := await connection.receive():
        pieces.append(piece)
    return b"".join(pieces)


async def receive_until_closed(connection: Connection, seconds: float = math.inf) -> bytes:
    """Everything up to the end of the stream, a reset or the time limit. Closes the connection."""
    data = b""
    with closing(connection), suppress(ConnectionLost), trio.move_on_after(seconds):
        while piece := await connection.receive():
            data += piece
    return data


async def receive_body(stream: ClientStream | ServerStream) -> bytes:
    pieces = []
    while not stream.body.ended:
        pieces.append(await stream.body.receive())
    return b"".join(pieces)


async def outcome(operation: Awaitable[object]) -> object:
    """What it returns or raises."""
    try:
        return await operation
    except Exception as error:  # noqa: BLE001 - the outcome is what is asserted
        return error


async def both(first: Callable[[], Awaitable[object]], second: Callable[[], Awaitable[object]]) -> list[object]:
    """What two operations that run together return or raise."""
    results: list[object] = [None, None]

    async def run(index: int, operation: Callable[[], Awaitable[object]]) -> None:
        results[index] = await outcome(operation())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run, 0, first)
        nursery.start_soon(run, 1, second)
    return results


class FakeNameService:
    """A name service (``NameService``) of one name. Set ``answer`` (None: nobody answers) and ``ttl``."""

    def __init__(self, *answer: str, ttl: float = 0.0) -> None:
        self.answer: tuple[str, ...] | None = answer
        self.ttl = ttl
        self.asked: list[float] = []

    async def resolve(self, host: str) -> tuple[str, ...]:
        raise AssertionError("what is remembered is not asked for")

    async def look_up(self, host: str) -> tuple[str, ...]:
        self.asked.append(round(trio.current_time()))
        if self.answer is None:
            raise ConnectionLost("no answer")
        return self.answer

    async def lifetime(self, host: str) -> float:
        return self.ttl


def cut_connections(network: MemoryNetwork, port: int) -> None:
    """Reset all connections to this port."""
    for wire in network.wires:
        if wire.server.local.port == port:
            wire.cut()


async def begin_request(client: ClientConnection, head: RequestHead, body: bytes = b"", *, end: bool) -> ClientStream:
    stream = client.open()
    await stream.send_head(head, body, end=end)
    return stream
