"""Attacks over HTTP/2 at a gateway whose backend speaks HTTP/1.1: no byte of a field becomes a line, a space or a request.

The backend records bytes and reads them by its own strict grammar. An attack
that hides a request hides one for ``/smuggled``, which must never arrive.
"""

from __future__ import annotations

import attrs
import hpack
import pytest
import trio

from meshd.errors import ConnectionLost
from meshd.net.abc import Connection
from meshd.net.address import Address
from tests.proxy.harness import Harness
from tests.robustness.recorder import Recorder
from tests.robustness.test_h2_floods import (  # fmt: skip
    DATA,
    END_HEADERS,
    END_STREAM,
    HEADERS,
    PREFACE,
    RST_STREAM,
    SETTINGS,
    frame,
)
from tests.robustness.test_http1_attacks import BACKEND, SMUGGLED, bugs
from tests.support.builders.snapshots import forward, gateway, route

pytestmark = pytest.mark.slow


Field = tuple[bytes, bytes]

METHOD, SCHEME, AUTHORITY, PATH = (
    (b":method", b"POST"),
    (b":scheme", b"http"),
    (b":authority", b"a.example"),
    (b":path", b"/x"),
)
HIDDEN = b"\r\n\r\n" + SMUGGLED


@attrs.frozen
class Attack:
    """A request's fields, its data and trailers; ``reached``: what may arrive at the backend."""

    name: str
    fields: tuple[Field, ...]
    data: bytes = b""
    trailers: tuple[Field, ...] = ()
    reached: tuple[bytes, ...] = ()
    unfinished: bool = False
    """A request may have been begun at the backend, and was cut off there."""


def having(
    *more: Field,
    method: bytes | None = b"POST",
    path: bytes | None = b"/x",
    authority: bytes | None = b"a.example",
    scheme: bytes | None = b"http",
) -> tuple[Field, ...]:
    pseudo = ((b":method", method), (b":scheme", scheme), (b":authority", authority), (b":path", path))
    return (*((name, value) for name, value in pseudo if value is not None), *more)


def length(text: bytes) -> Field:
    return (b"content-length", text)


ATTACKS = [
    # Values that would be lines
    Attack("CRLF in a value", having((b"a", b"b\r\nx-c: d"))),
    Attack("LF in a value", having((b"a", b"b\nx-c: d"))),
    Attack("CR in a value", having((b"a", b"b\rx"))),
    Attack("NUL in a value", having((b"a", b"b\0c"))),
    Attack("a request in a value", having((b"a", b"b" + HIDDEN))),
    Attack("a request in a name", having((b"a: b" + HIDDEN, b"c"))),
    Attack("a request in the path", having(path=b"/x HTTP/1.1\r\nhost: a" + HIDDEN)),
    Attack("a request in the method", having(method=b"GET / HTTP/1.1\r\nhost: a" + HIDDEN)),
    Attack("a request in the authority", having(authority=b"a" + HIDDEN)),
    Attack("a request in the scheme", having(scheme=b"http://a/x HTTP/1.1" + HIDDEN)),
    Attack("a request in a cookie", having((b"cookie", b"a=b" + HIDDEN))),
    Attack("a request in a trailer", having(), b"12345", ((b"a", b"b" + HIDDEN),), unfinished=True),
    Attack("space before a value", having((b"a", b" b")), reached=(b"/x",)),
    Attack("space after a value", having((b"a", b"b ")), reached=(b"/x",)),
    Attack("tab after a value", having((b"a", b"b\t")), reached=(b"/x",)),
    Attack("space after a length", having((b"content-length", b"5 ")), b"12345", reached=(b"/x",)),
    # Names
    Attack("upper-case name", having((b"Abc", b"d"))),
    Attack("empty name", having((b"", b"d"))),
    Attack("name with space", having((b"a b", b"d"))),
    Attack("name with colon", having((b"a:b", b"d"))),
    Attack("name with eight bits", having((b"\xe9", b"d"))),
    Attack("twin of content-length", having((b"content_length", b"5"))),
    # Connection headers
    Attack("connection", having((b"connection", b"close"))),
    Attack("keep-alive", having((b"keep-alive", b"5"))),
    Attack("proxy-connection", having((b"proxy-connection", b"close"))),
    Attack("upgrade", having((b"upgrade", b"websocket"))),
    Attack("transfer-encoding", having((b"transfer-encoding", b"chunked")), b"0\r\n\r\n" + SMUGGLED),
    Attack("transfer-encoding, folded in", having((b"a", b"b"), (b"transfer-encoding", b"identity")), b"5"),
    Attack("te of another kind", having((b"te", b"gzip"))),
    Attack("te of several", having((b"te", b"trailers, chunked"))),
    # Pseudo-headers
    Attack("no method", having(method=None)),
    Attack("no scheme", having(scheme=None)),
    Attack("no path", having(path=None)),
    Attack("no authority, no host", having(authority=None)),
    Attack("two methods", having()[:1] + having()),
    Attack("two paths", (*having(), PATH)),
    Attack("two authorities", (*having()[:3], AUTHORITY, PATH)),
    Attack("path after a header", (METHOD, SCHEME, AUTHORITY, (b"a", b"b"), PATH)),
    Attack("unknown pseudo-header", ((b":x", b"y"), *having())),
    Attack("status", ((b":status", b"200"), *having())),
    Attack("protocol without CONNECT", ((b":protocol", b"websocket"), *having())),
    Attack("pseudo-header in trailers", having(), b"12345", (PATH,), unfinished=True),
    Attack("empty path", having(path=b"")),
    Attack("relative path", having(path=b"x")),
    Attack("absolute path", having(path=b"http://b.example/x")),
    Attack("path with space", having(path=b"/x y")),
    Attack("path with fragment", having(path=b"/x#y")),
    Attack("path with eight bits", having(path=b"/\xc3\xa9")),
    Attack("path with NUL", having(path=b"/x%00")),
    Attack("star for POST", having(path=b"*")),
    Attack("method with space", having(method=b"GET /smuggled")),
    Attack("empty method", having(method=b"")),
    Attack("CONNECT with a path", having(method=b"CONNECT")),
    Attack("scheme that is none", having(scheme=b"a b")),
    # Authority and host
    Attack("host that differs", having((b"host", b"b.example"))),
    Attack("two hosts", having((b"host", b"a.example"), (b"host", b"b.example"), authority=None)),
    Attack("authority with userinfo", having(authority=b"u@a.example")),
    Attack("authority with comma", having(authority=b"a.example,b.example")),
    Attack("authority with path", having(authority=b"a.example/x")),
    Attack("empty authority", having(authority=b"")),
    Attack("host with userinfo", having((b"host", b"u@a.example"), authority=None)),
    # Lengths
    Attack("less than its length", having(length(b"50")), SMUGGLED[:5], unfinished=True),
    Attack("more than its length", having(length(b"5")), b"12345" + SMUGGLED, unfinished=True),
    Attack("length of nothing", having(length(b"5"))),
    Attack("data for length 0", having(length(b"0")), SMUGGLED, unfinished=True),
    Attack("two lengths", having(length(b"5"), length(b"50")), b"12345"),
    Attack("length list", having(length(b"5, 5")), b"12345"),
    Attack("length +5", having(length(b"+5")), b"12345"),
    Attack("length that is none", having(length(b"x")), b"12345"),
    Attack("empty length", having(length(b"")), b"12345"),
    Attack("length in trailers", having(), b"12345", (length(b"5"),), unfinished=True),
    Attack("host in trailers", having(), b"12345", ((b"host", b"b.example"),), unfinished=True),
    Attack("framing in trailers", having(), b"12345", ((b"transfer-encoding", b"chunked"),), unfinished=True),
    # Taken, and made one
    Attack("body hides a request", having(), SMUGGLED, reached=(b"/x",)),
    Attack("chunks hide a request", having(), b"0\r\n\r\n" + SMUGGLED, reached=(b"/x",)),
    Attack("GET with a body", having(length(b"%d" % len(SMUGGLED)), method=b"GET"), SMUGGLED, reached=(b"/x",)),
    Attack("host that agrees", having((b"host", b"a.example")), reached=(b"/x",)),
    Attack("host alone", having((b"host", b"a.example"), authority=None), reached=(b"/x",)),
    Attack("dot segments", having(path=b"/a/../x/%2e/y"), reached=(b"/x/y",)),
    Attack("cookies in crumbs", having((b"cookie", b"a=b"), (b"cookie", b"c=d")), reached=(b"/x",)),
    Attack("te: trailers", having((b"te", b"trailers")), reached=(b"/x",)),
]  # fmt: skip


def frames(attack: Attack) -> bytes:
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


async def answered(harness: Harness, sent: bytes, connection: Connection | None = None) -> list[int | str]:
    """What comes back on a connection of its own: a status, ``reset``, or ``goaway``, until it is silent or closed."""
    connection = connection or await harness.network.connect(harness.address())
    await connection.send(PREFACE + frame(SETTINGS, 0, 0) + sent)
    got = b""
    with trio.move_on_after(20):
        try:
            while piece := await connection.receive():
                got += piece
        except ConnectionLost:
            pass
    connection.close()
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


@pytest.fixture
async def recorder() -> Recorder:
    return Recorder()


@pytest.fixture
async def harness(nursery, recorder) -> Harness:
    made = await Harness.start(
        nursery, gateway(route(forward("c")), endpoints={"c": [BACKEND]}, http={"path_normalization": "BASE"})
    )
    await nursery.start(recorder.upstream.run, made.network, Address.parse(BACKEND))
    return made


@pytest.mark.parametrize("attack", ATTACKS, ids=lambda attack: attack.name.replace(" ", "_"))
async def test_attack(autojump_clock, harness: Harness, recorder: Recorder, attack: Attack) -> None:
    outcome = await answered(harness, frames(attack))
    assert recorder.malformed == []
    assert tuple(message.target for message in recorder.messages) == attack.reached
    assert attack.unfinished or not recorder.unfinished
    if attack.reached:
        assert outcome[0] == 200
    else:
        assert outcome, "it was told"
        assert 200 not in outcome
    recorder.clear()
    good = Attack("good", having(path=b"/good"))
    assert (await answered(harness, frames(good)))[0] == 200, "others are served"
    assert [message.target for message in recorder.messages] == [b"/good"]
    assert bugs(harness) == 0
