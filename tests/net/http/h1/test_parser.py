"""The grammar takes nothing that guard and h11 refuse, and means the same by what it takes."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from meshd.net.http.h1 import parser
from meshd.net.http.headers import MAX_CACHED_NAME_LENGTH, MAX_CACHED_NAMES, RequestHead, ResponseHead
from tests.support.builders.heads import request_head, response_head

ORDINARY = (
    b"GET /productpage?u=normal HTTP/1.1\r\nHost: bookinfo.example.com:8080\r\nUser-Agent: curl/8\r\nAccept: */*\r\n"
    b"Cookie: a=b; c=d\r\nConnection: keep-alive\r\n\r\n"
)
ORDINARY_RESPONSE = (
    b"HTTP/1.1 200 OK\r\nServer: x\r\nContent-Type: text/html\r\nContent-Length: 12\r\nKeep-Alive: timeout=5\r\n\r\n"
)


def request_meaning(head: RequestHead) -> tuple[object, ...]:
    return (
        head.method,
        head.target,
        head.authority,
        list(head.headers.items()),
        head.length,
        head.scheme,
        head.version,
        head.upgrade,
        head.expect_continue,
    )


def response_meaning(head: ResponseHead) -> tuple[object, ...]:
    return (
        head.status,
        list(head.headers.items()),
        head.length,
        head.reason,
        head.version,
        head.upgrade,
        head.idle_timeout,
    )


def agree_on_request(raw: bytes) -> bool:
    """Whether the grammar took it; fails when the authority disagrees."""
    taken = parser.parse_ordinary_request(raw)
    if taken is None:
        return False
    head, keep_alive = parser.parse_request_with_h11(raw)
    assert request_meaning(taken[0]) == request_meaning(head)
    assert taken[1] == keep_alive
    return True


def agree_on_response(raw: bytes, request: RequestHead) -> bool:
    taken = parser.parse_ordinary_response(raw, request)
    if taken is None:
        return False
    head, framing, keep_alive = parser.parse_response_with_h11(raw, request)
    assert response_meaning(taken[0]) == response_meaning(head)
    assert taken[1:] == (framing, keep_alive)
    return True


@pytest.mark.parametrize("method", [b"GET", b"HEAD", b"CONNECT"])
def test_a_heartbeat_needs_no_h11(method):
    assert agree_on_response(b"HTTP/1.1 102 Processing\r\n\r\n", RequestHead(method, b"/", b"h"))


def sweep(count: int, seed: int) -> Counter[str]:
    rng = Random(seed)
    taken: Counter[str] = Counter()
    requests = [RequestHead(method, b"/", b"h") for method in (b"GET", b"GET", b"GET", b"HEAD", b"CONNECT")]
    for _ in range(count):
        taken["request"] += agree_on_request(request_head(rng))
        taken["response"] += agree_on_response(response_head(rng), rng.choice(requests))
    return taken


PLAIN = b"".join(b"x-%d: a\r\n" % number for number in range(40))


@pytest.mark.parametrize(
    "raw",
    [
        b"GET / HTTP/1.1\r\n" + PLAIN + b"Host: h\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: h\r\nKeep-Alive: 5\r\n\r\n",
        b"GET http://a/ HTTP/1.1\r\nHost: h\r\n\r\n",
        b"GET / HTTP/1.1\r\nConnection: keep-alive\r\nHost: h\r\nConnection: close\r\nContent-Length: 1\r\n\r\n",
        b"POST / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: CHUNKED\r\ncONNECTION: Close\r\n\r\n",
        b"POST / HTTP/1.1\r\nhost: h\r\nAccept: a\r\nContent-Length:5\r\nCookie: a\r\nConnection: keep-alive\r\nTea: b\r\n\r\n",
    ],
)
def test_usual_and_less_usual_heads_are_taken(raw: bytes) -> None:
    assert agree_on_request(raw)
    response = raw.replace(b"GET / HTTP/1.1", b"HTTP/1.1 200 OK").replace(b"POST / HTTP/1.1", b"HTTP/1.1 200 OK")
    if response != raw:
        assert agree_on_response(response.replace(b"ost: h", b"-h: h"), RequestHead(b"GET", b"/", b"h"))


@pytest.mark.parametrize(
    "lines",
    [
        b"Host: a\r\nHost: a\r\n",
        b"Host: a\r\nContent-Length: 1\r\nContent-Length: 1\r\n",
        b"Host: a\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n",
        b"Host: a\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n",
        b"Host: a\r\nUpgrade: x\r\n",
        b"Host: a\r\nTE: x\r\n",
        b"Host: a\r\nExpect: 200-ok\r\n",
        b"Host: a\r\nHTTP2-Settings: AAMA\r\nUpgrade: h2c\r\n",
        b"Host: a\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: websocket\r\nHTTP2-Settings: AAMA\r\n",
        b"Host: a\r\nhosT: b\r\n",
        b"Host: a\r\nno colon\r\n",
        b"Host: a\r\n: b\r\n",
        b"Host: a\r\n\r\nb: c\r\n",
        b"Host: a\r\nb: c\nd: e\r\n",
        b"Host: a\r\nContent-Length: +1\r\n",
        b"Host: a\r\nContent-length : 1\r\n",
        b"Host: a\r\nContent_Length: 1\r\n",
        b"Host: a\r\nX-Forwarded_For: 10.0.0.1\r\n",
        b"Host: a\r\nx_envoy-a: b\r\n",
        b"Host: a\r\n" + PLAIN * 3,
    ],
)
def test_what_is_not_ordinary_is_left_to_others(lines: bytes) -> None:
    assert parser.parse_ordinary_request(b"POST / HTTP/1.1\r\n" + lines + b"\r\n") is None


def test_ordinary_heads_are_taken() -> None:
    assert agree_on_request(ORDINARY)
    assert agree_on_response(ORDINARY_RESPONSE, RequestHead(b"GET", b"/", b"h"))


@pytest.mark.parametrize(
    "lines",
    [
        b"Host: [fd00::12]:8080\r\n",
        b"Host: [::1]\r\n",
        b"Host: a\r\nTE: Trailers\r\n",
        b"Host: my_service:8080\r\n",
        b"Host: a\r\nuser_id: 7\r\nX-Forwarded-For: a_b\r\nmy_x_forwarded_for: 1\r\n",
        b"Host: a\r\nContent-Length: 5\r\nExpect: 100-Continue\r\n",
        b"Host: a\r\nContent-Length: 0\r\nExpect: 100-continue\r\n",
        b"Connection: Upgrade, HTTP2-Settings\r\nHost: a:80\r\nHTTP2-Settings: AAEAAEAA\r\nUpgrade: h2c\r\nUser-Agent: Java-http-client/21\r\n",
    ],
)
def test_what_ordinary_clients_say_is_ordinary(lines: bytes) -> None:
    """Whatever is left to h11 takes as long as all the rest of a request."""
    assert agree_on_request(b"POST / HTTP/1.1\r\n" + lines + b"\r\n")


@pytest.mark.parametrize(
    "lines",
    [b"", b"Content-Length: 5\r\n", b"Connection: keep-alive\r\nContent-Length: 5\r\n", b"Connection: close\r\n"],
)
def test_small_servers_answer_as_http_10(lines: bytes) -> None:
    raw = b"HTTP/1.0 200 OK\r\nServer: SimpleHTTP/0.6 Python/3.11\r\n" + lines + b"\r\n"
    assert agree_on_response(raw, RequestHead(b"GET", b"/", b"h"))


@pytest.mark.parametrize("port", [1, 80, 8080, 59999, 60000, 64999, 65499, 65529, 65535])
def test_every_port_is_ordinary(port: int) -> None:
    raw = b"GET / HTTP/1.1\r\nAccept: */*\r\nHost: a.example:%d\r\n\r\n" % port
    assert agree_on_request(raw)


@pytest.mark.parametrize("port", [b"65536", b"70000", b"600000", b"x", b""])
def test_what_is_no_port_is_not_ordinary(port: bytes) -> None:
    assert parser.parse_ordinary_request(b"GET / HTTP/1.1\r\nHost: a.example:" + port + b"\r\n\r\n") is None


def test_generated_heads_mean_the_same() -> None:
    taken = sweep(3000, seed=1)
    assert taken["request"] > 300
    assert taken["response"] > 300


@pytest.mark.long
@pytest.mark.timeout(600)
def test_very_many_generated_heads_mean_the_same() -> None:
    taken = sweep(150_000, seed=2)
    assert taken["request"] > 15_000
    assert taken["response"] > 15_000


@settings(max_examples=200, deadline=None)
@given(
    st.lists(st.tuples(st.binary(min_size=1, max_size=8), st.binary(max_size=12)), max_size=4), st.binary(max_size=20)
)
@example([(b"x", b"\x0c")], b"/")
def test_arbitrary_bytes_in_a_head(fields: list[tuple[bytes, bytes]], target: bytes) -> None:
    raw = b"GET /" + target + b" HTTP/1.1\r\nHost: h\r\n" + b"".join(b"%b:%b\r\n" % field for field in fields) + b"\r\n"
    agree_on_request(raw[: raw.index(b"\r\n\r\n") + 4])


@pytest.mark.fast_sample(37)
@pytest.mark.parametrize("at", range(len(ORDINARY)))
def test_every_byte_of_an_ordinary_head_replaced(at: int) -> None:
    for byte in (0x00, 0x09, 0x0A, 0x0D, 0x20, 0x3A, 0x5F, 0x7F, 0xE9):
        raw = ORDINARY[:at] + bytes([byte]) + ORDINARY[at + 1 :]
        if raw.endswith(b"\r\n\r\n"):
            agree_on_request(raw[: raw.index(b"\r\n\r\n") + 4])


@pytest.mark.parametrize(
    "raw",
    [
        b"GET / HTTP/1.1\r\nHost: h\r\nTE: trailers, gzip\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: h\r\nConnection: close\r\nClose: 1\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: h\r\nConnection: x-hop\r\nX-Hop: 1\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: h\r\nUpgrade: websocket\r\nConnection: upgrade\r\n\r\n",
        b"OPTIONS * HTTP/1.1\r\nHost: h\r\n\r\n",
    ],
)
def test_unusual_but_good_heads_are_left_to_h11(raw: bytes) -> None:
    assert parser.parse_ordinary_request(raw) is None
    parser.parse_request_with_h11(raw)


def test_more_headers_than_ordinary_are_left_to_h11() -> None:
    raw = b"GET / HTTP/1.1\r\nHost: h\r\n" + b"a: b\r\n" * parser.MAX_HEADERS + b"\r\n"
    assert parser.parse_ordinary_request(raw) is None


def test_a_change_of_a_head_does_not_reach_the_next_one() -> None:
    first, _ = parser.parse_ordinary_request(ORDINARY)
    before = request_meaning(first)
    first.headers.remove(b"accept")
    first.headers.set(b"cookie", b"other")
    assert request_meaning(parser.parse_ordinary_request(ORDINARY)[0]) == before


def test_clients_cannot_fill_the_memory_with_names_or_hosts() -> None:
    long = b"a" * (MAX_CACHED_NAME_LENGTH + 1)
    for number in range(2 * MAX_CACHED_NAMES):
        assert parser.parse_ordinary_request(b"GET / HTTP/1.1\r\nHost: h%d\r\nx-%d: a\r\n\r\n" % (number, number))
        assert parser.parse_ordinary_response(b"HTTP/1.1 200 %d\r\n\r\n" % number, RequestHead(b"GET", b"/"))
    assert agree_on_request(b"GET / HTTP/1.1\r\nHost: %b\r\n%b: a\r\n\r\n" % (long, long))
    for cache in (parser._NAMES, parser._AUTHORITIES, parser._STATUSES):
        assert 0 < len(cache) <= MAX_CACHED_NAMES
        assert long not in cache
