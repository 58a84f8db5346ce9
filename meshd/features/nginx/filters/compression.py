"""Compresses the responses that nginx compresses, with the algorithms of ``policy/compression``.

Source: nginx's ``ngx_http_gzip_filter_module``. The module for Brotli has the same conditions.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final
from weakref import WeakSet

from meshd.features.nginx.filters.request import NginxRequest
from meshd.net.http.headers import Headers
from meshd.policy.compression.filter import (
    BROTLI,
    GZIP,
    MAX_CONCURRENT_RESPONSES,
    CompressedBody,
    check_brotli,
    start_brotli,
    start_gzip,
)
from meshd.policy.context import FilterContext
from meshd.protocol.snapshot.nginx import Coding
from meshd.request.exchange import Response

_STATUSES: Final = (200, 403, 404)
_ALGORITHMS: Final = {GZIP: start_gzip, BROTLI: start_brotli}
_ACCEPTED: Final = {
    name: re.compile(rb"(?i)(?:^|[, ])%b *(?:$|,|; *(?:$|q=(?:1|0\.0*[1-9])))" % name.encode()) for name in _ALGORITHMS
}


class Compressor:
    """The codings of one location."""

    def __init__(self, codings: Iterable[Coding], resource: str, context: FilterContext) -> None:
        self._codings = [
            each for each in codings if each.name == GZIP or (each.name == BROTLI and check_brotli(resource, context))
        ]
        self._active_bodies: dict[str, WeakSet[CompressedBody]] = {
            each.name: context.kept.find(("compressed-responses", each.name), WeakSet) for each in self._codings
        }

    def __call__(self, request: NginxRequest, response: Response, content_type: bytes, *, is_empty: bool) -> None:
        head, headers, client = response.head, response.head.headers, request.exchange.request
        if head.status not in _STATUSES or b"content-encoding" in headers:
            return
        length = 0 if is_empty else head.length
        names = [
            each.name
            for each in self._codings
            if not {"*", content_type.decode("latin-1")}.isdisjoint(each.content_types)
            and (length is None or length >= each.min_length)
        ]
        if not names or request.exchange.grpc:
            return
        # Without this header, a cache would give the compressed body to all clients.
        headers.add(b"vary", b"Accept-Encoding")
        accepted = b"" if client.version == "HTTP/1.0" else request.header(b"accept-encoding")
        for name in names:
            if _ACCEPTED[name].search(accepted) and len(self._active_bodies[name]) < MAX_CONCURRENT_RESPONSES[name]:
                if client.method != b"HEAD":
                    response.body = CompressedBody(response.body, _ALGORITHMS[name]())
                    self._active_bodies[name].add(response.body)
                head.length = None
                headers.set(b"content-encoding", name.encode())
                headers.remove(b"accept-ranges")
                weaken_tag(headers)
                return


def weaken_tag(headers: Headers) -> None:
    """A changed body must not have the strong tag of the original."""
    tag = headers.get(b"etag") or b""
    if tag.startswith(b'"'):
        headers.set(b"etag", b"W/" + tag)
    elif not tag.startswith(b"W/"):
        headers.remove(b"etag")
