"""Clients that send any bytes, and a backend that records and strictly parses them. They use no codec of meshd.

What reaches it must be one well-formed message after another. It understands
only what meshd ought to send: anything it cannot read in exactly one way fails
the test that sent it there.
"""

from __future__ import annotations

import re

import attrs
import hpack
import trio

from meshd.errors import ConnectionLost
from meshd.net.abc import Connection
from tests.support.fakes.backends import RawUpstream
from tests.support.fakes.connections import receive_until_closed
from tests.support.mesh.engine import RunningProxy

REQUEST_LINE = re.compile(rb"([A-Z-]+) ((?:/|\*)[!-\"$-~]*) HTTP/1\.1")
FIELD = re.compile(
    rb"([-!#$%&'*+.^`|~0-9a-z_]+): ((?:[!-~\x80-\xff](?:[\t -~\x80-\xff]*[!-~\x80-\xff])?)?)", re.IGNORECASE
)
HOST = re.compile(rb"(?:[0-9A-Za-z._~-]+|\[[0-9A-Fa-f:.]+\])(?::[0-9]{1,5})?")
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, PRIORITY, RST_STREAM, SETTINGS, PUSH_PROMISE, PING, _, WINDOW_UPDATE, CONTINUATION = range(10)
END_STREAM, END_HEADERS = 1, 4
HEAD = [(":method", "GET"), (":scheme", "http"), (":authority", "h"), (":path", "/")]
Field = tuple[bytes, bytes]
BACKEND = "10.0.0.1:8080"
GET = b"GET /good HTTP/1.1\r\nHost: a.example\r\n\r\n"
SMUGGLED = b"GET /smuggled HTTP/1.1\r\nHost: a.example\r\n\r\n"
STATUS = re.compile(rb"HTTP/1\.1 ([0-9]{3}) ")
PATIENCE = 400.0
"""Seconds of virtual time: longer than every timeout that an attack runs into."""


@attrs.frozen
class Message:
    """One request as it arrived."""

    method: bytes
    target: bytes
    headers: tuple[tuple[bytes, bytes], ...]
    body: bytes

    def values(self, name: bytes) -> list[bytes]:
        """The values of a header, names in lower case."""
        return [value for key, value in self.headers if key == name]


class Malformed(AssertionError):
    """What came is no sequence of well-formed messages."""


def take_message(data: bytes) -> tuple[Message, bytes] | None:
    """The first message and the rest; None when it is not complete yet."""
    head, blank, rest = data.partition(b"\r\n\r\n")
    if not blank:
        return None
    line, *lines = head.split(b"\r\n")
    start = REQUEST_LINE.fullmatch(line)
    if start is None:
        raise Malformed(f"no request line: {line!r}")
    headers = []
    for each in lines:
        field = FIELD.fullmatch(each)
        if field is None:
            raise Malformed(f"no header line: {each!r}")
        headers.append((field[1].lower(), field[2]))
    names = [name for name, _ in headers]
    if names.count(b"host") != 1 or HOST.fullmatch(dict(headers)[b"host"]) is None:
        raise Malformed(f"not exactly one Host: {headers}")
    lengths = names.count(b"content-length") + names.count(b"transfer-encoding")
    if lengths > 1:
        raise Malformed(f"two framings: {headers}")
    found = dict(headers)
    if b"transfer-encoding" in found:
        if found[b"transfer-encoding"] != b"chunked":
            raise Malformed(f"transfer-encoding {found[b'transfer-encoding']!r}")
        body = _take_chunks(rest)
    else:
        digits = found.get(b"content-length", b"0")
        if not digits.isdigit():
            raise Malformed(f"content-length {digits!r}")
        body = (rest[: int(digits)], rest[int(digits) :]) if len(rest) >= int(digits) else None
    if body is None:
        return None
    return Message(start[1], start[2], tuple(headers), body[0]), body[1]


def _take_chunks(data: bytes) -> tuple[bytes, bytes] | None:
    body = b""
    while True:
        size, line, data = data.partition(b"\r\n")
        if not line:
            return None
        if re.fullmatch(rb"[0-9a-f]{1,8}", size) is None:
            raise Malformed(f"chunk size {size!r}")
        length = int(size, 16)
        if length == 0:
            trailers, end, rest = (b"\r\n" + data).partition(b"\r\n\r\n")
            if not end:
                return None
            for each in trailers.split(b"\r\n")[1:]:
                if FIELD.fullmatch(each) is None:
                    raise Malformed(f"no trailer line: {each!r}")
            return body, rest
        if len(data) < length + 2:
            return None
        if data[length : length + 2] != b"\r\n":
            raise Malformed(f"chunk data does not end with its size: {data[: length + 8]!r}")
        body += data[:length]
        data = data[length + 2 :]


class Recorder:
    """Reads messages, answers each with 200 and its target; ``upstream.run`` is to be started."""

    def __init__(self) -> None:
        self.upstream = RawUpstream(self._serve)
        self.messages: list[Message] = []
        self.malformed: list[str] = []
        self.unfinished = b""
        """What came of messages that never ended."""

    def clear(self) -> None:
        """Forget what has come."""
        self.messages = []
        self.malformed = []
        self.unfinished = b""

    async def _serve(self, connection: Connection, upstream: RawUpstream) -> None:
        data = b""
        try:
            while piece := await connection.receive():
                data += piece
                while data:
                    try:
                        taken = take_message(data)
                    except Malformed as error:
                        self.malformed.append(str(error))
                        return
                    if taken is None:
                        break
                    message, data = taken
                    self.messages.append(message)
                    body = b"" if message.method == b"HEAD" else message.target
                    await connection.send(
                        b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%b" % (len(message.target), body)
                    )
        finally:
            self.unfinished += data


def frame(kind: int, flags: int, stream_id: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream_id.to_bytes(4, "big") + payload


def number(value: int) -> bytes:
    return value.to_bytes(4, "big")


def head(stream_id: int, fields: list[tuple[str, str]] = HEAD, *, end: bool = True) -> bytes:
    # Without indexing, so that a block means the same every time.
    plain = b"".join(
        b"\0" + bytes([len(name)]) + name.encode() + bytes([len(value)]) + value.encode() for name, value in fields
    )
    return frame(HEADERS, END_HEADERS | (END_STREAM if end else 0), stream_id, plain)


@attrs.frozen
class H2Request:
    """A request's fields, its data and trailers; ``reached``: what may arrive at the backend."""

    name: str
    fields: tuple[Field, ...]
    data: bytes = b""
    trailers: tuple[Field, ...] = ()
    reached: tuple[bytes, ...] = ()
    unfinished: bool = False
    """A request may have been begun at the backend, and was cut off there."""


def h2_fields(
    *more: Field,
    method: bytes | None = b"POST",
    path: bytes | None = b"/x",
    authority: bytes | None = b"a.example",
    scheme: bytes | None = b"http",
) -> tuple[Field, ...]:
    pseudo = ((b":method", method), (b":scheme", scheme), (b":authority", authority), (b":path", path))
    return (*((name, value) for name, value in pseudo if value is not None), *more)


def frames(attack: H2Request) -> bytes:
    """Stream 1, every field written out, so that its bytes arrive as they are."""
    encoder = hpack.Encoder()
    kinds = [(HEADERS, encoder.encode([hpack.NeverIndexedHeaderTuple(*each) for each in attack.fields]))]
    if attack.data:
        kinds.append((DATA, attack.data))
    if attack.trailers:
        kinds.append((HEADERS, encoder.encode([hpack.NeverIndexedHeaderTuple(*each) for each in attack.trailers])))
    sent = b""
    for index, (kind, payload) in enumerate(kinds):
        last = index == len(kinds) - 1
        sent += frame(kind, (END_HEADERS if kind == HEADERS else 0) | (END_STREAM if last else 0), 1, payload)
    return sent


async def send_http2(proxy: RunningProxy, sent: bytes, connection: Connection | None = None) -> list[int | str]:
    """What comes back on a connection of its own: a status, ``reset``, or ``goaway``, until it is silent or closed."""
    connection = connection or await proxy.connect()
    await connection.send(PREFACE + frame(SETTINGS, 0, 0) + sent)
    got = await receive_until_closed(connection, 20)
    found: list[int | str] = []
    decoder = hpack.Decoder()
    while len(got) >= 9:
        size, kind = int.from_bytes(got[:3], "big"), got[3]
        payload, got = got[9 : 9 + size], got[9 + size :]
        if kind == HEADERS:
            fields = dict(decoder.decode(payload))
            if ":status" in fields:
                found.append(int(fields[":status"]))
        elif kind == RST_STREAM:
            found.append("reset")
        elif kind == 7:
            found.append("goaway")
    return found


async def send_http1(
    proxy: RunningProxy, sent: bytes, connection: Connection | None = None, *, rate: int = 0, end: bool = False
) -> tuple[list[int], bytes]:
    """Send and read until the gateway closes or falls silent; the statuses (1xx left out) and all bytes."""
    connection = connection or await proxy.connect()
    async with trio.open_nursery() as nursery:

        async def send() -> None:
            try:
                for at in range(0, len(sent), rate or len(sent)):
                    await connection.send(sent[at : at + (rate or len(sent))])
                if end:
                    await connection.send_eof()
            except (ConnectionLost, trio.ClosedResourceError, trio.BrokenResourceError):
                pass

        nursery.start_soon(send)
        got = await receive_until_closed(connection, PATIENCE)
        nursery.cancel_scope.cancel()
    return statuses_of(got), got


def bugs(proxy: RunningProxy) -> float:
    """Exceptions nobody expected."""
    found = re.search(r"(?m)^meshd_bugs_total (\S+)$", proxy.metrics())
    assert found is not None
    return float(found[1])


def statuses_of(data: bytes) -> list[int]:
    """Every response's status, read one after the other by its framing."""
    found: list[int] = []
    while data:
        start = STATUS.match(data)
        assert start is not None, f"no response: {data[:80]!r}"
        lines, _, data = data.partition(b"\r\n\r\n")
        length = re.search(rb"(?i)\r\ncontent-length: ([0-9]+)", lines)
        data = data[int(length[1]) if length else 0 :]
        if int(start[1]) >= 200:
            found.append(int(start[1]))
    return found
