"""What the guard refuses, with which status; the table is reference security.md's first."""

from __future__ import annotations

import pytest

from meshd.errors import ProtocolError
from meshd.net.http.body import CHUNKED
from meshd.net.http.h1.parser import parse_request_with_h11, parse_response_with_h11
from meshd.net.http.headers import RequestHead
from meshd.net.http.validation import check_authority, refuse_request, refuse_response, refuse_start, split_target
from tests.support.builders.heads import BAD_RESPONSES, REFUSED, request

GET = RequestHead(b"GET", b"/", b"h")


@pytest.mark.parametrize(("raw", "status"), REFUSED.values(), ids=REFUSED.keys())
def test_refused(raw: bytes, status: int) -> None:
    with pytest.raises(ProtocolError) as refused:
        parse_request_with_h11(raw)
    assert refused.value.status == status
    assert refused.value.detail


def test_the_error_for_a_space_says_how_to_send_it() -> None:
    with pytest.raises(ProtocolError, match="must be percent-encoded"):
        refuse_request(b"GET /a b HTTP/1.1\r\nHost: a\r\n\r\n")


@pytest.mark.parametrize(
    "raw",
    [
        request(),
        request(b"Content-Length: 0"),
        request(b"Transfer-Encoding: Chunked"),
        request(b"A: b \t", b"C:", b"D:\xe9"),
        request(b"X_Ordinary: 1"),
        request(first=b"X-CUSTOM /a?b HTTP/1.1"),
        request(host=b"Host: [2001:db8::1]:8080"),
        request(host=b"Host: my_service.ns~x:1"),
        request(first=b"OPTIONS * HTTP/1.1"),
        request(b"Connection: close, X-Hop", b"X-Hop: 1"),
        request(b"Expect: 100-Continue", b"Content-Length: 5"),
        request(b"Connection: keep alive"),
        request(first="GET /é?é HTTP/1.1".encode()),
    ],
)
def test_let_pass(raw: bytes) -> None:
    refuse_request(raw)
    parse_request_with_h11(raw)


def test_absolute_form_wins_over_host() -> None:
    head, _ = parse_request_with_h11(request(first=b"GET http://Other.example:81/x?y HTTP/1.1"))
    assert (head.authority, head.target) == (b"Other.example:81", b"/x?y")


@pytest.mark.parametrize(
    ("method", "target", "expected"),
    [
        (b"GET", b"HTTP://a", (b"/", b"a")),
        (b"GET", b"http://a?b", (b"/?b", b"a")),
        (b"OPTIONS", b"http://a", (b"*", b"a")),
        (b"OPTIONS", b"*", (b"*", None)),
        (b"GET", b"https://a/", (b"/", b"a")),
        (b"CONNECT", b"a:443", (b"", b"a:443")),
        (b"CONNECT", b"[::1]:443", (b"", b"[::1]:443")),
        (b"GET", b"//a", (b"//a", None)),
        (b"GET", "/käse?é=%c3".encode() + b"\x85", (b"/k%C3%A4se?%C3%A9=%c3%85", None)),
        (b"GET", "http://a:/é".encode(), (b"/%C3%A9", b"a")),
    ],
)
def test_targets(method: bytes, target: bytes, expected: tuple[bytes, bytes | None]) -> None:
    assert split_target(method, target) == expected


def test_an_unknown_expectation_and_an_empty_port_are_removed() -> None:
    head, _ = parse_request_with_h11(request(b"Expect: a-miracle", b"Content-Length: 5", host=b"Host: [::1]:"))
    assert (head.authority, head.expect_continue, len(head.headers)) == (b"[::1]", False, 0)


def test_hop_by_hop_headers_are_cut_out() -> None:
    head, keep_alive = parse_request_with_h11(
        request(
            b"Connection: X-Hop, keep-alive, TE",
            b"X-Hop: 1",
            b"Keep-Alive: 5",
            b"Proxy-Connection: close",
            b"TE: deflate, trailers",
            b"Upgrade: websocket",
            b"Accept: x",
        )
    )
    assert list(head.headers.items()) == [(b"te", b"trailers"), (b"accept", b"x")]
    assert keep_alive
    assert head.upgrade == b""


def test_an_upgrade_needs_connection_and_h2c_is_ignored() -> None:
    websocket, _ = parse_request_with_h11(request(b"Connection: Upgrade", b"Upgrade: WebSocket"))
    assert websocket.upgrade == b"websocket"
    h2c, _ = parse_request_with_h11(
        request(b"Connection: Upgrade, HTTP2-Settings", b"Upgrade: h2c", b"HTTP2-Settings: x")
    )
    assert h2c.upgrade == b""
    assert list(h2c.headers.items()) == []
    for wish in (b"TLS/1.2", b"TLS/1.0, HTTP/1.1", b"x", b"h2c, x"):
        assert parse_request_with_h11(request(b"Connection: Upgrade", b"Upgrade: " + wish))[0].upgrade == b""
    either, _ = parse_request_with_h11(request(b"Connection: Upgrade", b"Upgrade: h2c , websocket"))
    assert either.upgrade == b"websocket"
    with_body, _ = parse_request_with_h11(request(b"Connection: upgrade", b"Upgrade: websocket", b"Content-Length: 1"))
    assert with_body.upgrade == b""


def test_http_10_when_accepted() -> None:
    head, keep_alive = parse_request_with_h11(b"GET / HTTP/1.0\r\n\r\n", accept_http_10=True)
    assert (head.version, head.authority, keep_alive) == ("HTTP/1.0", b"", False)
    head, keep_alive = parse_request_with_h11(
        b"GET / HTTP/1.0\r\nConnection: keep-alive\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n",
        accept_http_10=True,
    )
    assert keep_alive
    assert not head.expect_continue
    with pytest.raises(ProtocolError):
        parse_request_with_h11(b"POST / HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n", accept_http_10=True)


def test_names_with_underscores() -> None:
    raw = request(b"A_b: 1", b"Content_Type: x", b"X_Forwarded-For: 1.2.3.4", b"X_Envoy_Internal: true")
    assert list(parse_request_with_h11(raw)[0].headers.items()) == [(b"a_b", b"1"), (b"content_type", b"x")]
    with pytest.raises(ProtocolError, match="a_b"):
        parse_request_with_h11(raw, underscores=False)
    answer = b"HTTP/1.1 200 OK\r\nContent_Length: 5\r\nX_Envoy_A: 1\r\n\r\n"
    assert len(parse_response_with_h11(answer, RequestHead(b"GET", b"/", b"h"))[0].headers) == 2


@pytest.mark.parametrize("raw", BAD_RESPONSES.values(), ids=BAD_RESPONSES.keys())
def test_bad_responses(raw: bytes) -> None:
    with pytest.raises(ProtocolError) as refused:
        parse_response_with_h11(raw, GET)
    assert refused.value.status == 502


def test_a_response_is_put_right() -> None:
    """Servers of long ago fold long lines, and some put a space before the colon."""
    raw = (
        b"HTTP/1.1 200 OK\r\nContent-Type: multipart/related;\r\n\tboundary=x; \r\n  type=y\r\nA : b : c\r\n"
        b"Connection: keep-alive, Transfer-Encoding\r\nTransfer-Encoding : chunked\r\n\r\n"
    )
    head, framing, keep_alive = parse_response_with_h11(raw, GET)
    assert list(head.headers.items()) == [
        (b"content-type", b"multipart/related; boundary=x; type=y"),
        (b"a", b"b : c"),
    ]
    assert (framing, keep_alive) == (CHUNKED, True)


def test_a_good_response_is_let_pass() -> None:
    raw = b"HTTP/1.0 404 Not \xe9 Found\r\nA: b\r\n\r\n"
    refuse_response(raw)
    head, _, _ = parse_response_with_h11(raw, GET)
    assert (head.status, head.headers.get(b"a")) == (404, b"b")


@pytest.mark.parametrize("data", [b"\x16\x03\x01", b"GET / HTTP/1.1\n", b"GET / HTTP/1.1\rX", b"GET /\0"])
def test_what_cannot_become_a_head_is_refused_at_once(data: bytes) -> None:
    with pytest.raises(ProtocolError):
        refuse_start(data)


@pytest.mark.parametrize("data", [b"G", b"GET / HTTP/1.1\r", b"GET / HTTP/1.1\r\nA: \xe9"])
def test_what_may_become_a_head_is_waited_for(data: bytes) -> None:
    refuse_start(data)
    refuse_start(data, len(data) - 1)
    with pytest.raises(ProtocolError):
        refuse_start(data + b"\0", len(data))


@pytest.mark.parametrize("authority", [b"a", b"a:1", b"127.0.0.1:80", b"[::1]", b"a-b.c_d.", b"*.example"])
def test_authorities(authority: bytes) -> None:
    if b"*" in authority:
        with pytest.raises(ProtocolError):
            check_authority(authority)
    else:
        check_authority(authority)


@pytest.mark.parametrize("codings", [(b"gzip",), (b"chunked", b"gzip")])
def test_other_transfer_codings_are_refused_without_h11(codings: tuple[bytes, ...]) -> None:
    with pytest.raises(ProtocolError, match="other than chunked"):
        refuse_request(request(*(b"Transfer-Encoding: " + each for each in codings)))
