"""The conditions for compression: what a client accepts, and which responses can be compressed."""

from __future__ import annotations

import pytest

from meshd.net.http.headers import Headers, ResponseHead
from meshd.policy.compression.rules import (
    add_vary,
    choose_coding,
    compile_content_types,
    depends_on_client,
    mark_compressed,
)
from meshd.protocol.snapshot.filters import Compression


@pytest.mark.parametrize(
    ("accepted", "coding"),
    [
        ("", ""),
        ("gzip, deflate, br, zstd", "zstd"),
        ("GZIP", "gzip"),
        ("x-gzip", "gzip"),
        ("zstd;q=0.5, gzip;q=0.8", "gzip"),
        ("zstd; q=0, gzip", "gzip"),
        ("zstd;q=0, *", "gzip"),
        ("*", "zstd"),
        ("*;q=0", ""),
        ("gzip;q=0", ""),
        ("gzip;q=0.5, identity", ""),
        ("gzip;q=0.5, identity;q=0.2", "gzip"),
        ("gzip, identity", "gzip"),
        ("identity", ""),
        ("br, deflate", ""),
        ("gzip;q=7", ""),
        ("gzip;level=9", ""),
        (",,;q=1, gzip ;q=0.001", "gzip"),
    ],
)
def test_accepted_codings(accepted: str, coding: str) -> None:
    assert choose_coding(accepted.encode(), ("zstd", "gzip")) == coding


def test_content_types() -> None:
    text = compile_content_types(())
    assert all(map(text, (b"text/html; charset=utf-8", b"Application/JSON", b"image/svg+xml", b"text/event-stream")))
    assert not any(map(text, (b"", b"image/png", b"application/octet-stream", b"application/grpc+json", b"text")))
    chosen = compile_content_types(("application/wasm", "font/*"))
    assert all(map(chosen, (b"application/wasm", b"font/ttf")))
    assert not any(map(chosen, (b"text/html", b"a/font/ttf", b"application/problem+json")))


def head(status: int = 200, length: int | None = 1000, **headers: str) -> ResponseHead:
    values = {"content_type": "text/html", **headers}
    items = [(name.replace("_", "-").encode(), value.encode()) for name, value in values.items() if value]
    return ResponseHead(status, Headers.of(items), length=length)


@pytest.mark.parametrize(
    ("response", "depends"),
    [
        (head(), True),
        (head(404), True),
        (head(length=None), True),
        (head(length=511), False),
        (head(204, 0), False),
        (head(206), False),
        (head(304, 0, content_type=""), True),
        (head(304, 0, content_type="image/png"), False),
        (head(304, 0, cache_control="no-transform"), False),
        (head(101, None), False),
        (head(content_type=""), False),
        (head(content_encoding="br"), False),
        (head(cache_control="public, No-Transform"), False),
        (head(cache_control="public"), True),
        (head(content_digest="sha-256=:AAAA:"), False),
    ],
)
def test_responses(response: ResponseHead, depends: bool) -> None:
    assert depends_on_client(Compression(), compile_content_types(()), response) is depends


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("", "Accept-Encoding"),
        ("Origin", "Origin, Accept-Encoding"),
        ("accept-encoding", "accept-encoding"),
        ("*", "*"),
    ],
)
def test_vary(before: str, after: str) -> None:
    response = head(vary=before)
    add_vary(response.headers)
    assert response.headers.get_all(b"vary") == [after.encode()]


def test_the_head_of_a_compressed_response() -> None:
    response = head(etag='"a"', accept_ranges="bytes")
    mark_compressed(response, "gzip")
    assert (response.length, response.headers.get(b"content-encoding")) == (None, b"gzip")
    assert response.headers.get(b"etag") == b'"a-meshd-gzip"'
    assert b"accept-ranges" not in response.headers
    weak = head(etag='W/"a"')
    mark_compressed(weak, "gzip")
    assert weak.headers.get(b"etag") == b'W/"a"'
