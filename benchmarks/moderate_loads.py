"""The backend and the clients of the moderate loads, in which events arrive one by one.

``serve PORT`` is the backend. ``LOAD PORT SECONDS SEED`` runs one of ``LOADS``: it prints a line when its connections are
open, and then the number of requests, events or messages. A burst adds the median and the 99th percentile of its
response times in milliseconds.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import selectors
import socket
import ssl
import struct
import sys
from base64 import b64encode
from functools import cache
from hashlib import sha1
from random import Random
from typing import Final

from benchmarks import mixed

STREAMS: Final = 100
EVENT_INTERVAL: Final = 0.1
MESSAGE_INTERVAL: Final = 0.2
BURST_SIZE: Final = 300
POLL_DURATION: Final = 2.0
DATABASE_CONNECTIONS: Final = 20
QUERIES_PER_SECOND: Final = 1000
RESULTS_PER_SECOND: Final = 40
SESSIONS_PER_SECOND: Final = 40
QUERIES_PER_SESSION: Final = 5
BODY_DELAY: Final = 0.001
"""Seconds between a head and its body."""
_EVENT: Final = b"data: %b\n\n" % (b"x" * 120)
_FRAME: Final = b"\x81\xf8\0\0\0\0" + b"x" * 120
"""A WebSocket frame with a mask of zeros."""
_QUERY: Final = b"GET /api/query HTTP/1.1\r\nHost: backend\r\n\r\n"
"""For sidecars that relay it as TCP, this is as good as a query to a database."""
_WEBSOCKET_GUID: Final = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
"""RFC 6455, section 1.3."""

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


async def _read_body(reader: asyncio.StreamReader, head: bytes) -> None:
    if length := re.search(rb"(?i)\r\ncontent-length: *(\d+)", head):
        await reader.readexactly(int(length[1]))
    elif re.search(rb"(?i)\r\ntransfer-encoding:", head):
        await reader.readuntil(b"0\r\n\r\n")


async def _write_in_two_parts(writer: asyncio.StreamWriter, head: bytes, body: bytes) -> None:
    writer.write(head)
    if body:
        await asyncio.sleep(BODY_DELAY)
        writer.write(body)


@cache
def _database_context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("database.crt", "database.key")
    context.num_tickets = 0
    return context


async def _accept_tls(writer: asyncio.StreamWriter) -> None:
    """Like PostgreSQL, which sends no session tickets, and whose TLS connections end with a reset."""
    writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
    await writer.start_tls(_database_context())


class Backend:
    """Responds according to the path."""

    def __init__(self) -> None:
        self._rng = Random(0)
        self._responses = mixed.responses()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                head = await reader.readuntil(b"\r\n\r\n")
                await _read_body(reader, head)
                match head.split()[1].split(b"/")[2:]:
                    case [b"events"]:
                        await self._send_events(writer)
                    case [b"socket"]:
                        await self._echo(reader, writer, head)
                    case [b"v2", kind, *_]:
                        await asyncio.sleep(self._rng.uniform(0.003, 0.04))
                        wire = self._responses[int(kind)].wire(self._rng.getrandbits(64))
                        await _write_in_two_parts(writer, *re.split(rb"(?<=\r\n\r\n)", wire, maxsplit=1))
                    case [b"tls"]:
                        await _accept_tls(writer)
                    case [b"poll"]:
                        await asyncio.sleep(POLL_DURATION)
                        writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
                    case [b"query"]:
                        await asyncio.sleep(self._rng.uniform(0.0002, 0.002))
                        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 200\r\n\r\n" + b"x" * 200)
                    case path:
                        size = int(path[1]) if path[:1] == [b"file"] else 1024
                        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (size, b"x" * size))

    async def _send_events(self, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n")
        while True:
            await asyncio.sleep(self._rng.uniform(0, 2 * EVENT_INTERVAL))
            writer.write(b"%x\r\n%b\r\n" % (len(_EVENT), _EVENT))
            await writer.drain()

    async def _echo(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, head: bytes) -> None:
        key = re.findall(rb"(?i)\r\nsec-websocket-key: *(\S+)", head)[0]
        writer.write(
            b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n"
            b"Sec-WebSocket-Accept: %b\r\n\r\n" % b64encode(sha1(key + _WEBSOCKET_GUID).digest())
        )
        while True:
            writer.write(b"\x81\x78" + (await reader.readexactly(len(_FRAME)))[6:])


async def _serve(port: int) -> None:
    server = await asyncio.start_server(Backend().serve, "127.0.0.1", port, backlog=1024)
    await server.serve_forever()


async def _open(port: int, request: bytes, status: bytes) -> Connection:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(request)
    _check(await reader.readuntil(b"\r\n\r\n"), status)
    return reader, writer


def _check(head: bytes, status: bytes) -> None:
    if not head.startswith(b"HTTP/1.1 " + status):
        raise SystemExit(f"unexpected response: {head!r}")


async def _call(connection: Connection, head: bytes, body: bytes = b"") -> None:
    reader, writer = connection
    await _write_in_two_parts(writer, head, body)
    response = await reader.readuntil(b"\r\n\r\n")
    _check(response, b"20")
    await _read_body(reader, response)


async def _visit(port: int, due: float, head: bytes, body: bytes = b"", calls: int = 1) -> float:
    """Connect after ``due`` seconds, call, and disconnect. Returns the time of the end."""
    await asyncio.sleep(due)
    connection = await asyncio.open_connection("127.0.0.1", port)
    with contextlib.closing(connection[1]):
        for _ in range(calls):
            await _call(connection, head, body)
    return asyncio.get_running_loop().time()


def _begin() -> float:
    print("ready", flush=True)
    return asyncio.get_running_loop().time()


async def api(port: int, seconds: float, rng: Random, rate: float = 300) -> int:
    """Mixed requests at random times. A request takes the connection that has been free for the longest time."""
    requests = mixed.requests("backend")
    free: asyncio.Queue[Connection] = asyncio.Queue()
    for _ in range(max(1, int(rate / 10))):
        reader, writer = await _open(port, b"GET /api/file/0 HTTP/1.1\r\nHost: backend\r\n\r\n", b"200")
        free.put_nowait((reader, writer))

    async def call(request: mixed.Request, due: float) -> None:
        await asyncio.sleep(due)
        connection = await free.get()
        await _call(connection, request.head, request.body)
        free.put_nowait(connection)

    count = int(rate * seconds)
    _begin()
    await asyncio.gather(*(call(rng.choice(requests), rng.uniform(0, seconds)) for _ in range(count)))
    return count


async def rare(port: int, seconds: float, rng: Random) -> int:
    """One request per second."""
    return await api(port, seconds, rng, rate=1)


async def events(port: int, seconds: float, _rng: Random) -> int:
    """Reads streams of server-sent events."""
    request = b"GET /api/events HTTP/1.1\r\nHost: backend\r\nAccept: text/event-stream\r\n\r\n"
    connections = await asyncio.gather(*(_open(port, request, b"200") for _ in range(STREAMS)))
    end = _begin() + seconds

    async def read(reader: asyncio.StreamReader) -> int:
        count = 0
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(end):
                while await reader.readuntil(b"\n\n"):
                    count += 1
        return count

    return sum(await asyncio.gather(*(read(reader) for reader, _ in connections)))


async def websockets(port: int, seconds: float, rng: Random) -> int:
    """Sends messages, and waits for the echo of each. The two count as one message."""
    request = (
        b"GET /api/socket HTTP/1.1\r\nHost: backend\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
        b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: %b\r\n\r\n" % b64encode(bytes(16))
    )
    connections = await asyncio.gather(*(_open(port, request, b"101") for _ in range(STREAMS)))
    began, count = _begin(), int(seconds / MESSAGE_INTERVAL)

    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        for due in sorted(rng.uniform(0, seconds) for _ in range(count)):
            await asyncio.sleep(began + due - asyncio.get_running_loop().time())
            writer.write(_FRAME)
            await reader.readexactly(len(_FRAME) - 4)

    await asyncio.gather(*(talk(*connection) for connection in connections))
    return count * STREAMS


async def unpooled(port: int, seconds: float, rng: Random, rate: float = 200) -> int:
    """Mixed requests at random times, each on a new connection, as from PHP."""
    requests = rng.choices(mixed.requests("backend"), k=int(rate * seconds))
    _begin()
    await asyncio.gather(*(_visit(port, rng.uniform(0, seconds), each.head, each.body) for each in requests))
    return len(requests)


async def queries(port: int, seconds: float, rng: Random) -> int:
    """Small messages with their answers, at random times on open connections."""
    connections = [await asyncio.open_connection("127.0.0.1", port) for _ in range(DATABASE_CONNECTIONS)]
    await asyncio.gather(*(_call(each, _QUERY) for each in connections))
    began, count = _begin(), int(seconds * QUERIES_PER_SECOND / len(connections))

    async def talk(connection: Connection) -> None:
        for due in sorted(rng.uniform(0, seconds) for _ in range(count)):
            await asyncio.sleep(began + due - asyncio.get_running_loop().time())
            await _call(connection, _QUERY)

    await asyncio.gather(*map(talk, connections))
    return count * len(connections)


async def results(port: int, seconds: float, rng: Random) -> int:
    """Responses of 1 MiB, at random times on an open connection."""
    connection = await asyncio.open_connection("127.0.0.1", port)
    await _call(connection, _QUERY)
    began, count = _begin(), int(seconds * RESULTS_PER_SECOND)
    for due in sorted(rng.uniform(0, seconds) for _ in range(count)):
        await asyncio.sleep(began + due - asyncio.get_running_loop().time())
        await _call(connection, b"GET /api/file/1048576 HTTP/1.1\r\nHost: backend\r\n\r\n")
    return count


async def sessions(port: int, seconds: float, rng: Random) -> int:
    """New connections at random times, each for a few queries."""
    times = [rng.uniform(0, seconds) for _ in range(int(SESSIONS_PER_SECOND * seconds))]
    _begin()
    await asyncio.gather(*(_visit(port, due, _QUERY, calls=QUERIES_PER_SESSION) for due in times))
    return len(times)


async def tls_sessions(port: int, seconds: float, rng: Random) -> int:
    """The same with TLS between the applications. Like libpq, a client does not wait for the server's close_notify."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE

    async def visit(due: float) -> None:
        await asyncio.sleep(due)
        reader, writer = await _open(port, b"GET /api/tls HTTP/1.1\r\nHost: backend\r\n\r\n", b"204")
        with contextlib.closing(writer.transport), contextlib.closing(writer):
            await writer.start_tls(context)
            for _ in range(QUERIES_PER_SESSION):
                await _call((reader, writer), _QUERY)

    times = [rng.uniform(0, seconds) for _ in range(int(SESSIONS_PER_SECOND * seconds))]
    _begin()
    await asyncio.gather(*map(visit, times))
    return len(times)


async def burst(port: int, seconds: float, rng: Random) -> str:
    """Mixed requests, all at once."""
    requests = rng.choices(mixed.requests("backend"), k=BURST_SIZE)
    return await _at_once(port, seconds, [each.head + each.body for each in requests])


async def polls(port: int, seconds: float, _rng: Random) -> str:
    """Long polls, all at once. None can use the connection of another."""
    return await _at_once(port, seconds, [b"GET /api/poll HTTP/1.1\r\nHost: backend\r\n\r\n"] * BURST_SIZE)


async def _at_once(port: int, seconds: float, requests: list[bytes]) -> str:
    # The measurement must have begun before the first request.
    due = 0.05
    began = _begin() + due
    ends = sorted(await asyncio.gather(*(_visit(port, due, each) for each in requests)))
    # Handshakes and log lines may follow the last response.
    await asyncio.sleep(seconds)
    p50, p99 = (1000 * (ends[int(share * len(ends))] - began) for share in (0.5, 0.99))
    return f"{len(ends)} {p50} {p99}"


LOADS: Final = {
    each.__name__: each
    for each in (api, rare, events, websockets, unpooled, queries, results, sessions, tls_sessions, burst, polls)
}


async def _load(name: str, port: int, seconds: float, seed: int) -> None:
    print(await LOADS[name](port, seconds, Random(seed)), flush=True)


if __name__ == "__main__":
    # epoll rounds each wait to milliseconds, so that events would leave in groups.
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selectors.SelectSelector())) as runner:
        if sys.argv[1] == "serve":
            runner.run(_serve(int(sys.argv[2])))
        runner.run(_load(sys.argv[1], int(sys.argv[2]), float(sys.argv[3]), int(sys.argv[4])))
