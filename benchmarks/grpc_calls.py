"""Unary gRPC calls as real clients send them, and a server for them.

Every call has its own deadline, trace ID and request ID. The calls use eight methods, a third have a token of 500 to
900 bytes, and the messages have 20 bytes to 8 kB. A quarter of the responses have a trailer that changes.

Both ends compress headers as gRPC for Go does: every field enters the table, and strings use the Huffman code. So the
values that change push the others out of the table again and again. Every fourth client uses no Huffman code, as gRPC
for Java.

The ends must take little time beside the proxies. So they prepare a cycle of messages, and do not decode the headers
that they receive.

    python -m benchmarks.grpc_calls serve PORT
    python -m benchmarks.grpc_calls call|pace PORT SECONDS
"""

from __future__ import annotations

import base64
import json
import random
import selectors
import socket
import struct
import sys
import time
import uuid
from collections.abc import Iterator, Sequence
from functools import cache
from itertools import cycle

import hpack

from meshd.net.http.h2.frames import (
    ACK,
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    PING,
    PREFACE,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    frame,
)

CONNECTIONS = 4
STREAMS = 20
"""Concurrent calls of one connection."""
CYCLE = 499
"""Messages until an end repeats itself: many more than a table holds."""

_METHODS = ("GetItem", "ListItems", "SearchItems", "GetPrice", "GetStock", "AddToCart", "GetCart", "PlaceOrder")
_SIZES = (20, 60, 100, 100, 200, 200, 400, 700, 1500, 3000)
_HEADER = struct.Struct(">BHBBI")
_WINDOW = 1 << 30
_GREETING = frame(SETTINGS, 0, 0, struct.pack(">HI", 4, 1 << 20)) + frame(WINDOW_UPDATE, 0, 0, _WINDOW.to_bytes(4))
_UNANSWERED = bytes(5)
"""The server never answers this message."""

Frames = Sequence[tuple[bytes, bytes]]
"""The frames of a message: for each one the bytes before the number of the stream, and those after it."""


def _frame(kind: int, flags: int, payload: bytes) -> tuple[bytes, bytes]:
    return frame(kind, flags, 0, payload)[:5], payload


def _message(rng: random.Random) -> bytes:
    size = 8000 if rng.random() < 0.02 else int(rng.choice(_SIZES) * rng.uniform(1, 1.3))
    return struct.pack(">BI", 0, size) + rng.randbytes(size)


def _encoder() -> hpack.Encoder:
    """An encoder whose first block empties the table, so that a cycle can follow itself."""
    encoder = hpack.Encoder()
    encoder.header_table_size = 0
    encoder.header_table_size = 4096
    return encoder


def _request(method: str, timeout: str) -> list[tuple[str, str]]:
    return [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", f"/api/shop.v1.Shop/{method}"),
        (":authority", "backend"),
        ("content-type", "application/grpc"),
        ("user-agent", "grpc-go/1.70.0"),
        ("te", "trailers"),
        ("grpc-accept-encoding", "gzip"),
        ("grpc-timeout", timeout),
    ]


@cache
def _calls(*, huffman: bool) -> list[Frames]:
    rng, encoder = random.Random(1), _encoder()
    tokens = [base64.urlsafe_b64encode(rng.randbytes(rng.randrange(375, 675))).decode() for _ in range(40)]
    calls: list[Frames] = []
    for _ in range(CYCLE):
        fields = _request(rng.choice(_METHODS), f"{rng.choice((10, 12, 30)) * 10**6 - rng.randrange(20, 90_000)}u")
        if rng.random() < 1 / 3:
            fields.append(("authorization", f"Bearer {rng.choice(tokens)}"))
        fields.append(("traceparent", f"00-{rng.randbytes(16).hex()}-{rng.randbytes(8).hex()}-00"))
        fields.append(("x-request-id", str(uuid.UUID(bytes=rng.randbytes(16), version=4))))
        block = encoder.encode(fields, huffman=huffman)
        calls.append((_frame(HEADERS, END_HEADERS, block), _frame(DATA, END_STREAM, _message(rng))))
    return calls


@cache
def _replies() -> list[Frames]:
    rng, encoder = random.Random(2), _encoder()
    replies: list[Frames] = []
    for _ in range(CYCLE):
        head = encoder.encode([(":status", "200"), ("content-type", "application/grpc")])
        trailers = [("grpc-status", "0"), ("grpc-message", "")]
        if rng.random() < 1 / 4:
            trailers.append(("server-timing", f"db;dur={rng.uniform(0, 20):.3f}"))
        end = _frame(HEADERS, END_HEADERS | END_STREAM, encoder.encode(trailers))
        replies.append((_frame(HEADERS, END_HEADERS, head), _frame(DATA, 0, _message(rng)), end))
    return replies


class _End:
    """One connection: collects the streams that the other side has ended."""

    def __init__(self, connection: socket.socket, greeting: bytes, messages: Sequence[Frames]) -> None:
        self.connection = connection
        self.ended: list[int] = []
        """The streams that have ended after a message."""
        self.failed: list[int] = []
        """The streams that have ended without one."""
        self.closed = False
        self._messages: Iterator[Frames] = cycle(messages)
        self._next_stream = 1
        self._with_message: set[int] = set()
        self._taken = 0
        self._held = b""
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.sendall(greeting)

    def call(self, count: int) -> range:
        """Start calls, and return their streams."""
        streams = range(self._next_stream, self._next_stream + 2 * count, 2)
        self._next_stream = streams.stop
        self.send(streams)
        return streams

    def send(self, streams: Sequence[int]) -> None:
        """Send the next message on each stream."""
        pieces = [stream.to_bytes(4).join(each) for stream in streams for each in next(self._messages)]
        if self._taken > _WINDOW // 2:
            pieces.append(frame(WINDOW_UPDATE, 0, 0, self._taken.to_bytes(4)))
            self._taken = 0
        self.connection.sendall(b"".join(pieces))

    def read(self) -> None:
        """Read what has arrived; acknowledge settings and pings."""
        received = self.connection.recv(1 << 17)
        self.closed = not received
        data = self._held + received
        at = len(PREFACE) if data.startswith(PREFACE) else 0
        while len(data) - at >= 9:
            high, low, kind, flags, stream = _HEADER.unpack_from(data, at)
            end = at + 9 + (high << 16 | low)
            if end > len(data):
                break
            if kind == DATA:
                self._taken += low
                if low != len(_UNANSWERED) or data[at + 9 : end] != _UNANSWERED:
                    self._with_message.add(stream)
            if kind == RST_STREAM or (kind in (DATA, HEADERS) and flags & END_STREAM):
                (self.ended if kind != RST_STREAM and stream in self._with_message else self.failed).append(stream)
                self._with_message.discard(stream)
            elif kind in (SETTINGS, PING) and not flags & ACK:
                self.connection.sendall(frame(kind, ACK, 0, data[at + 9 : end] if kind == PING else b""))
            elif kind == GOAWAY:
                self.closed = True
            at = end
        self._held = data[at:]


def _client(port: int, calls: Sequence[Frames]) -> _End:
    return _End(socket.create_connection(("127.0.0.1", port), timeout=300), PREFACE + _GREETING, calls)


def _clients(port: int, count: int) -> list[_End]:
    scripts = [_calls(huffman=number % 4 != 3) for number in range(count)]
    return [_client(port, calls) for calls in scripts]


def serve(port: int) -> None:
    """Answer calls for ever."""
    replies = _replies()
    with socket.create_server(("127.0.0.1", port)) as listener, selectors.DefaultSelector() as selector:
        selector.register(listener, selectors.EVENT_READ)
        while True:
            for key, _ in selector.select():
                if key.data is None:
                    connection = listener.accept()[0]
                    selector.register(connection, selectors.EVENT_READ, _End(connection, _GREETING, replies))
                elif not _answer(key.data):
                    selector.unregister(key.fileobj)
                    key.data.connection.close()


def _answer(server: _End) -> bool:
    """Returns whether the connection is still open."""
    try:
        server.read()
        server.send(server.ended)
    except ConnectionError:
        return False
    server.ended.clear()
    return not server.closed


def call(port: int, seconds: float) -> dict[str, float]:
    """Start a new call whenever one ends. Returns the fields of a ``Sample``, without the processor time."""
    clients = _clients(port, CONNECTIONS)
    times: list[float] = []
    errors, start = 0, time.monotonic()
    began = {client: dict.fromkeys(client.call(STREAMS), start) for client in clients}
    with selectors.DefaultSelector() as selector:
        for client in clients:
            selector.register(client.connection, selectors.EVENT_READ, client)
        while any(began.values()):
            for client in _read_ready(selector):
                now, running = time.monotonic(), began[client]
                times += [now - running.pop(stream) for stream in client.ended]
                errors += sum(running.pop(stream, None) is not None for stream in client.failed)
                client.ended.clear()
                client.failed.clear()
                if now < start + seconds:
                    running.update(dict.fromkeys(client.call(STREAMS - len(running)), now))
    times.sort()
    p50, p99 = (1000 * times[int(len(times) * part)] if times else 0.0 for part in (0.5, 0.99))
    return {"done": len(times), "seconds": time.monotonic() - start, "p50_ms": p50, "p99_ms": p99, "errors": errors}


def pace(port: int, seconds: float, rate: float = 300) -> dict[str, float]:
    """The same for single calls at random times."""
    clients, rng = cycle(_clients(port, CONNECTIONS)), random.Random(0)
    count, start = int(rate * seconds), time.monotonic()
    for due in sorted(rng.uniform(0, seconds) for _ in range(count)):
        time.sleep(max(0.0, start + due - time.monotonic()))
        if not _complete_call(next(clients)):
            raise SystemExit("a call has failed")
    return {"done": count, "seconds": time.monotonic() - start}


def _read_ready(selector: selectors.BaseSelector) -> list[_End | None]:
    """Wait for data and read it. Returns the ends that had some, and None for a listener with a new connection."""
    ends = [key.data for key, _ in selector.select(300)]
    if not ends:
        raise SystemExit("the proxy has not passed on what it was sent")
    for end in filter(None, ends):
        end.read()
        if end.closed:
            raise SystemExit("the proxy has ended a connection")
    return ends


def succeeds(port: int) -> bool:
    """Whether a call gets its response."""
    return _call_once(port, _calls(huffman=True)[0])


def check_deadline(port: int) -> None:
    """Raises SystemExit unless the proxy ends a call at its deadline, long before the timeout of the route."""
    block = _encoder().encode(_request(_METHODS[0], "100m"))
    start = time.monotonic()
    answered = _call_once(port, (_frame(HEADERS, END_HEADERS, block), _frame(DATA, END_STREAM, _UNANSWERED)))
    if answered or not 0.09 < time.monotonic() - start < 5:
        raise SystemExit(f"the proxy at port {port} does not end a call at its deadline")


def _call_once(port: int, frames: Frames) -> bool:
    client = _client(port, [frames])
    with client.connection:
        return _complete_call(client)


def _complete_call(client: _End) -> bool:
    client.ended.clear()
    client.call(1)
    while not (client.ended or client.failed or client.closed):
        client.read()
    return bool(client.ended)


class GrpcPair:
    """Clients before the gateway and the backend behind it, in step (see ``instructions.Pair``).

    Args:
        backend: Listens for the gateway.
        port: The gateway's.
        connections: Clients, each with ``STREAMS`` calls at once.
    """

    def __init__(self, backend: socket.socket, port: int, connections: int) -> None:
        self._backend = backend
        self._clients = _clients(port, connections)
        self._servers: list[_End] = []

    def run(self, rounds: int, *, varied: bool) -> int:
        """Have every client call ``rounds`` times on every stream; gives the number of calls. Calls always differ."""
        del varied
        count = len(self._clients) * STREAMS
        for _ in range(rounds):
            for client in self._clients:
                client.call(STREAMS)
            self._gather(self._servers, count)
            for server in self._servers:
                server.send(server.ended)
                server.ended.clear()
            self._gather(self._clients, count)
            for client in self._clients:
                client.ended.clear()
        return rounds * count

    def _gather(self, ends: list[_End], count: int) -> None:
        """Wait until ``count`` messages to these ends have ended. New connections are added to ``self._servers``."""
        with selectors.DefaultSelector() as selector:
            for end in (*self._clients, *self._servers):
                selector.register(end.connection, selectors.EVENT_READ, end)
            selector.register(self._backend, selectors.EVENT_READ)
            while sum(len(end.ended) for end in ends) < count:
                if None in _read_ready(selector):
                    self._servers.append(_End(self._backend.accept()[0], _GREETING, _replies()))
                    selector.register(self._servers[-1].connection, selectors.EVENT_READ, self._servers[-1])
                if any(client.failed for client in self._clients):
                    raise SystemExit("a call has failed")


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        serve(int(sys.argv[2]))
    else:
        load = pace if sys.argv[1] == "pace" else call
        print(json.dumps(load(int(sys.argv[2]), float(sys.argv[3]))))
