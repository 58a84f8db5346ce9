"""Attacks over HTTP/2 at a gateway whose backend speaks HTTP/1.1: no byte of a field becomes a line, a space or a request.

The backend records bytes and reads them by its own strict grammar. An attack
that hides a request hides one for ``/smuggled``, which must never arrive.
"""

from __future__ import annotations

import pytest

from tests.support.fakes.raw_http import (
    SMUGGLED,
    Field,
    H2Request,
    Recorder,
    bugs,
    frames,
    h2_fields,
    send_http2,
)
from tests.support.mesh.engine import RunningProxy

pytestmark = pytest.mark.slow


METHOD, SCHEME, AUTHORITY, PATH = (
    (b":method", b"POST"),
    (b":scheme", b"http"),
    (b":authority", b"a.example"),
    (b":path", b"/x"),
)
HIDDEN = b"\r\n\r\n" + SMUGGLED


def length(text: bytes) -> Field:
    return (b"content-length", text)


ATTACKS = [
    # Values that would be lines
    H2Request("CRLF in a value", h2_fields((b"a", b"b\r\nx-c: d"))),
    H2Request("LF in a value", h2_fields((b"a", b"b\nx-c: d"))),
    H2Request("CR in a value", h2_fields((b"a", b"b\rx"))),
    H2Request("NUL in a value", h2_fields((b"a", b"b\0c"))),
    H2Request("a request in a value", h2_fields((b"a", b"b" + HIDDEN))),
    H2Request("a request in a name", h2_fields((b"a: b" + HIDDEN, b"c"))),
    H2Request("a request in the path", h2_fields(path=b"/x HTTP/1.1\r\nhost: a" + HIDDEN)),
    H2Request("a request in the method", h2_fields(method=b"GET / HTTP/1.1\r\nhost: a" + HIDDEN)),
    H2Request("a request in the authority", h2_fields(authority=b"a" + HIDDEN)),
    H2Request("a request in the scheme", h2_fields(scheme=b"http://a/x HTTP/1.1" + HIDDEN)),
    H2Request("a request in a cookie", h2_fields((b"cookie", b"a=b" + HIDDEN))),
    H2Request("a request in a trailer", h2_fields(), b"12345", ((b"a", b"b" + HIDDEN),), unfinished=True),
    H2Request("space before a value", h2_fields((b"a", b" b")), reached=(b"/x",)),
    H2Request("space after a value", h2_fields((b"a", b"b ")), reached=(b"/x",)),
    H2Request("tab after a value", h2_fields((b"a", b"b\t")), reached=(b"/x",)),
    H2Request("space after a length", h2_fields((b"content-length", b"5 ")), b"12345", reached=(b"/x",)),
    # Names
    H2Request("upper-case name", h2_fields((b"Abc", b"d"))),
    H2Request("empty name", h2_fields((b"", b"d"))),
    H2Request("name with space", h2_fields((b"a b", b"d"))),
    H2Request("name with colon", h2_fields((b"a:b", b"d"))),
    H2Request("name with eight bits", h2_fields((b"\xe9", b"d"))),
    H2Request("twin of content-length", h2_fields((b"content_length", b"5"))),
    # Connection headers
    H2Request("connection", h2_fields((b"connection", b"close"))),
    H2Request("keep-alive", h2_fields((b"keep-alive", b"5"))),
    H2Request("proxy-connection", h2_fields((b"proxy-connection", b"close"))),
    H2Request("upgrade", h2_fields((b"upgrade", b"websocket"))),
    H2Request("transfer-encoding", h2_fields((b"transfer-encoding", b"chunked")), b"0\r\n\r\n" + SMUGGLED),
    H2Request("transfer-encoding, folded in", h2_fields((b"a", b"b"), (b"transfer-encoding", b"identity")), b"5"),
    H2Request("te of another kind", h2_fields((b"te", b"gzip"))),
    H2Request("te of several", h2_fields((b"te", b"trailers, chunked"))),
    # Pseudo-headers
    H2Request("no method", h2_fields(method=None)),
    H2Request("no scheme", h2_fields(scheme=None)),
    H2Request("no path", h2_fields(path=None)),
    H2Request("no authority, no host", h2_fields(authority=None)),
    H2Request("two methods", h2_fields()[:1] + h2_fields()),
    H2Request("two paths", (*h2_fields(), PATH)),
    H2Request("two authorities", (*h2_fields()[:3], AUTHORITY, PATH)),
    H2Request("path after a header", (METHOD, SCHEME, AUTHORITY, (b"a", b"b"), PATH)),
    H2Request("unknown pseudo-header", ((b":x", b"y"), *h2_fields())),
    H2Request("status", ((b":status", b"200"), *h2_fields())),
    H2Request("protocol without CONNECT", ((b":protocol", b"websocket"), *h2_fields())),
    H2Request("pseudo-header in trailers", h2_fields(), b"12345", (PATH,), unfinished=True),
    H2Request("empty path", h2_fields(path=b"")),
    H2Request("relative path", h2_fields(path=b"x")),
    H2Request("absolute path", h2_fields(path=b"http://b.example/x")),
    H2Request("path with space", h2_fields(path=b"/x y")),
    H2Request("path with fragment", h2_fields(path=b"/x#y")),
    H2Request("path with eight bits", h2_fields(path=b"/\xc3\xa9"), reached=(b"/%C3%A9",)),
    H2Request("path with NUL", h2_fields(path=b"/x%00")),
    H2Request("star for POST", h2_fields(path=b"*")),
    H2Request("method with space", h2_fields(method=b"GET /smuggled")),
    H2Request("empty method", h2_fields(method=b"")),
    H2Request("CONNECT with a path", h2_fields(method=b"CONNECT")),
    H2Request("scheme that is none", h2_fields(scheme=b"a b")),
    # Authority and host
    H2Request("host that differs", h2_fields((b"host", b"b.example"))),
    H2Request("two hosts", h2_fields((b"host", b"a.example"), (b"host", b"b.example"), authority=None)),
    H2Request("authority with userinfo", h2_fields(authority=b"u@a.example")),
    H2Request("authority with comma", h2_fields(authority=b"a.example,b.example")),
    H2Request("authority with path", h2_fields(authority=b"a.example/x")),
    H2Request("empty authority", h2_fields(authority=b"")),
    H2Request("host with userinfo", h2_fields((b"host", b"u@a.example"), authority=None)),
    # Lengths
    H2Request("less than its length", h2_fields(length(b"50")), SMUGGLED[:5], unfinished=True),
    H2Request("more than its length", h2_fields(length(b"5")), b"12345" + SMUGGLED, unfinished=True),
    H2Request("length of nothing", h2_fields(length(b"5"))),
    H2Request("data for length 0", h2_fields(length(b"0")), SMUGGLED, unfinished=True),
    H2Request("two lengths", h2_fields(length(b"5"), length(b"50")), b"12345"),
    H2Request("length list", h2_fields(length(b"5, 5")), b"12345"),
    H2Request("length +5", h2_fields(length(b"+5")), b"12345"),
    H2Request("length that is none", h2_fields(length(b"x")), b"12345"),
    H2Request("empty length", h2_fields(length(b"")), b"12345"),
    H2Request("length in trailers", h2_fields(), b"12345", (length(b"5"),), unfinished=True),
    H2Request("host in trailers", h2_fields(), b"12345", ((b"host", b"b.example"),), unfinished=True),
    H2Request("framing in trailers", h2_fields(), b"12345", ((b"transfer-encoding", b"chunked"),), unfinished=True),
    # Taken, and made one
    H2Request("body hides a request", h2_fields(), SMUGGLED, reached=(b"/x",)),
    H2Request("chunks hide a request", h2_fields(), b"0\r\n\r\n" + SMUGGLED, reached=(b"/x",)),
    H2Request("GET with a body", h2_fields(length(b"%d" % len(SMUGGLED)), method=b"GET"), SMUGGLED, reached=(b"/x",)),
    H2Request("host that agrees", h2_fields((b"host", b"a.example")), reached=(b"/x",)),
    H2Request("host alone", h2_fields((b"host", b"a.example"), authority=None), reached=(b"/x",)),
    H2Request("dot segments", h2_fields(path=b"/a/../x/%2e/y"), reached=(b"/x/y",)),
    H2Request("cookies in crumbs", h2_fields((b"cookie", b"a=b"), (b"cookie", b"c=d")), reached=(b"/x",)),
    H2Request("te: trailers", h2_fields((b"te", b"trailers")), reached=(b"/x",)),
]  # fmt: skip


@pytest.mark.parametrize("attack", ATTACKS, ids=lambda attack: attack.name.replace(" ", "_"))
async def test_attack(autojump_clock, proxy: RunningProxy, recorder: Recorder, attack: H2Request) -> None:
    outcome = await send_http2(proxy, frames(attack))
    assert recorder.malformed == []
    assert tuple(message.target for message in recorder.messages) == attack.reached
    assert attack.unfinished or not recorder.unfinished
    if attack.reached:
        assert outcome[0] == 200
    else:
        assert outcome, "it was told"
        assert 200 not in outcome
    recorder.clear()
    good = H2Request("good", h2_fields(path=b"/good"))
    assert (await send_http2(proxy, frames(good)))[0] == 200, "others are served"
    assert [message.target for message in recorder.messages] == [b"/good"]
    assert bugs(proxy) == 0
