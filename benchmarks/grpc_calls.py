"""Unary gRPC calls through a gateway: every client and the backend in one process, in step.

Both ends keep no HTTP/2 state, so that they take little time beside the gateway. Header blocks use no table and no
Huffman code, and the ends do not read those of the gateway.
"""

from __future__ import annotations

import selectors
import socket
import struct

from benchmarks.pair import MESSAGE
from meshd.net.http.h2.frames import (
    ACK,
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADER,
    HEADERS,
    PING,
    PREFACE,
    SETTINGS,
    WINDOW_UPDATE,
    frame,
)

STREAMS = 20
"""Concurrent calls of one connection."""


def _field(name: bytes, value: bytes) -> bytes:
    return b"\x00" + bytes((len(name),)) + name + bytes((len(value),)) + value


_GREETING = frame(SETTINGS, 0, 0, struct.pack(">HI", 4, 1 << 30)) + frame(WINDOW_UPDATE, 0, 0, b"\x40\0\0\0")
_COMMON = b"".join(
    [
        _field(b":method", b"POST"),
        _field(b":scheme", b"http"),
        _field(b":authority", b"127.0.0.1:8080"),
        _field(b":path", b"/api/echo"),
        _field(b"content-type", b"application/grpc"),
        _field(b"te", b"trailers"),
        _field(b"user-agent", b"grpc-python/1.70.0 grpc-c/44.1.0 (linux; chttp2)"),
    ]
)
_ANSWER = _field(b":status", b"200") + _field(b"content-type", b"application/grpc")


def _call(stream: int, number: int) -> bytes:
    head = _COMMON + _field(b"x-call", b"%012d" % number)
    return frame(HEADERS, END_HEADERS, stream, head) + frame(DATA, END_STREAM, stream, MESSAGE)


def _reply(stream: int) -> bytes:
    return (
        frame(HEADERS, END_HEADERS, stream, _ANSWER)
        + frame(DATA, 0, stream, MESSAGE)
        + frame(HEADERS, END_HEADERS | END_STREAM, stream, _field(b"grpc-status", b"0"))
    )


class _End:
    """One connection: collects the streams that the other side has ended."""

    def __init__(self, connection: socket.socket, greeting: bytes) -> None:
        self.connection = connection
        self.ended: list[int] = []
        self.next_stream = 1
        self._held = b""
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.sendall(greeting)

    def read(self) -> None:
        """Read what has arrived; acknowledge settings and pings."""
        data = self._held + self.connection.recv(1 << 20)
        at = len(PREFACE) if data.startswith(PREFACE) else 0
        answers = b""
        while len(data) - at >= 9:
            high, low, kind, flags, stream = HEADER.unpack_from(data, at)
            end = at + 9 + (high << 16 | low)
            if end > len(data):
                break
            if kind in (SETTINGS, PING) and not flags & ACK:
                answers += frame(kind, ACK, 0, data[at + 9 : end] if kind == PING else b"")
            elif kind in (DATA, HEADERS) and flags & END_STREAM:
                self.ended.append(stream)
            elif kind == GOAWAY:
                raise SystemExit(f"the gateway has ended a connection: {data[at + 9 : end]!r}")
            at = end
        self._held = data[at:]
        if answers:
            self.connection.sendall(answers)


class GrpcPair:
    """Clients before the gateway and the backend behind it (see ``instructions.Pair``).

    Args:
        backend: Listens for the gateway.
        port: The gateway's.
        connections: Clients, each with ``STREAMS`` calls at once.
    """

    def __init__(self, backend: socket.socket, port: int, connections: int) -> None:
        self._backend = backend
        self._clients = [
            _End(socket.create_connection(("127.0.0.1", port)), PREFACE + _GREETING) for _ in range(connections)
        ]
        self._servers: list[_End] = []
        self._number = 0

    def run(self, rounds: int, *, varied: bool) -> int:
        """Have every client call ``rounds`` times on every stream; gives the number of calls."""
        count = len(self._clients) * STREAMS
        for _ in range(rounds):
            for client in self._clients:
                calls = []
                for _ in range(STREAMS):
                    self._number += varied
                    calls.append(_call(client.next_stream, self._number))
                    client.next_stream += 2
                client.connection.sendall(b"".join(calls))
            self._gather(self._servers, count)
            for server in self._servers:
                ended, server.ended = server.ended, []
                server.connection.sendall(b"".join(map(_reply, ended)))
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
                ready = selector.select(300)
                if not ready:
                    raise SystemExit("the gateway has not passed on what it was sent")
                for key, _ in ready:
                    if key.data is None:
                        self._servers.append(_End(self._backend.accept()[0], _GREETING))
                        selector.register(self._servers[-1].connection, selectors.EVENT_READ, self._servers[-1])
                    else:
                        key.data.read()
