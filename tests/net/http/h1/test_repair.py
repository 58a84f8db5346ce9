"""Irregular response heads with one meaning. ``heads.BAD_RESPONSES`` has those that stay refused."""

from __future__ import annotations

from contextlib import suppress
from random import Random

import pytest

from meshd.errors import ProtocolError
from meshd.net.http.body import CHUNKED, LENGTH, NO_BODY, UNTIL_CLOSE
from meshd.net.http.h1.parser import parse_response_with_h11
from meshd.net.http.h1.repair import repair_response
from meshd.net.http.headers import RequestHead
from tests.support.builders.heads import response_head

CODING, FIVE = b"Transfer-Encoding: chunked", b"Content-Length: 5"


def parse(*lines, status=b"HTTP/1.1 200 OK", method=b"GET", upgrade=b""):
    raw = b"\r\n".join((status, *lines, b"", b""))
    return parse_response_with_h11(raw, RequestHead(method, b"/", b"h", upgrade=upgrade))


@pytest.mark.parametrize(
    ("status", "method", "lines", "framing", "length"),
    [
        (200, b"GET", (CODING, CODING), CHUNKED, None),
        (200, b"GET", (CODING + b", Chunked",), CHUNKED, None),
        (200, b"GET", (FIVE, FIVE), LENGTH, 5),
        (200, b"GET", (FIVE + b", 5",), LENGTH, 5),
        (200, b"GET", (b"Transfer-Encoding: identity",), UNTIL_CLOSE, None),
        (200, b"GET", (b"Transfer-Encoding: identity", FIVE), LENGTH, 5),
        (204, b"GET", (CODING,), NO_BODY, 0),
        (204, b"GET", (FIVE,), NO_BODY, 0),
        (304, b"GET", (FIVE, CODING), NO_BODY, None),
        (200, b"HEAD", (FIVE, CODING), NO_BODY, None),
        (200, b"HEAD", (FIVE, FIVE), NO_BODY, 5),
        (200, b"CONNECT", (FIVE, CODING), NO_BODY, None),
    ],
)
def test_a_redundant_length_ends_the_connection(status, method, lines, framing, length) -> None:
    head, *rest = parse(*lines, b"A: b", status=b"HTTP/1.1 %d X" % status, method=method)
    assert (head.length, list(head.headers.items()), rest) == (length, [(b"a", b"b")], [framing, False])


def test_other_repairs_keep_the_connection() -> None:
    lines = (b"A: b\x01c", b"D e: f", b": g", b"Connection: keep alive, content-type, h", b"Content-Type: i", b"H: j")
    head, _, keep_alive = parse(*lines, FIVE, status=b"HTTP/1.1  200\tO\x7fK")
    assert list(head.headers.items()) == [(b"a", b"b c"), (b"content-type", b"i")]
    assert (head.status, head.reason, keep_alive) == (200, b"O K", True)
    assert parse(b"Content-Length: 0", status=b"HTTP/1.1 204 X")[2]


def test_a_101_needs_only_the_name_of_its_protocol() -> None:
    head, _, _ = parse(b"Upgrade: SPDY/3.1", CODING, status=b"HTTP/1.1 101 X", upgrade=b"SPDY/3.1")
    assert head.upgrade == b"spdy/3.1"


def test_a_second_repair_changes_nothing() -> None:
    rng = Random(1)
    for raw in (response_head(rng) for _ in range(500)):
        with suppress(ProtocolError):
            parse_response_with_h11(raw, RequestHead(b"GET", b"/", b"h"))
            once = repair_response(raw, b"GET")
            assert repair_response(once, b"GET") == once
