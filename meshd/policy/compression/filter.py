"""The filter that compresses responses with gzip, zstd and Brotli, for header policies, Ingresses and ``compressor``.

The body is compressed as it arrives. After each piece, the compressor returns all its data, so that server-sent events
are not delayed. A long piece is compressed in parts, and other tasks run between them.

Source for the settings of gzip: Envoy's compressor filter also uses smaller windows than the largest ones, because
each response needs its own.
"""

from __future__ import annotations

import logging
import zlib
from collections.abc import Callable, Iterable, Mapping
from importlib import import_module
from typing import Any, Final
from weakref import WeakSet

import trio

from meshd.net.http.abc import Body
from meshd.net.http.headers import Headers
from meshd.optional import BROTLI_LIBRARY, library_problem
from meshd.policy.compression.rules import (
    add_vary,
    can_be_compressed,
    choose_coding,
    compile_content_types,
    depends_on_client,
    forbids_changes,
    is_part_of_compressible,
    mark_compressed,
    mark_not_modified,
    restore_tags,
)
from meshd.policy.context import FilterContext
from meshd.protocol.snapshot.filters import Compression, HeaderPolicies, HeaderRule, ResponseCompression
from meshd.request.exchange import Exchange, Next, Response

_log = logging.getLogger(__name__)

GZIP: Final = "gzip"
ZSTD: Final = "zstd"
BROTLI: Final = "br"
CHUNK_SIZE: Final = 16 * 1024
"""Maximum number of bytes that are compressed at once. This takes less than a millisecond on most machines."""
MAX_CONCURRENT_RESPONSES: Final[Mapping[str, int]] = {ZSTD: 100, BROTLI: 100, GZIP: 1000}
"""The maximum number of responses that a process compresses at the same time. Each needs 0.4 MB for zstd, about
1 MB for Brotli, and 70 KB for gzip. Further responses use another algorithm, or are not compressed."""
NO_ZSTD: Final = (
    "this proxy cannot compress with zstd: run it with Python 3.14, or install the Python package zstandard; "
    "until then, it uses only gzip"
)

Compress = Callable[[bytes | memoryview, bool], bytes]
"""Compresses a part of a body and returns all data so far. The second argument is True for the last part."""

# The algorithms.


def start_gzip() -> Compress:
    """Begin a body with gzip."""
    # 16 selects the format of gzip; the window has 8 KB.
    compressor = zlib.compressobj(level=5, wbits=16 + 13, memLevel=6)
    return lambda data, end: compressor.compress(data) + compressor.flush(zlib.Z_FINISH if end else zlib.Z_SYNC_FLUSH)


def start_brotli() -> Compress:
    """Begin a body with Brotli, at the level of ingress-nginx. The window has 64 KB."""
    # Only gateways with ``enable-brotli`` need this library.
    compressor = import_module(BROTLI_LIBRARY).Compressor(quality=4, lgwin=16)
    return lambda data, end: compressor.process(bytes(data)) + (compressor.finish() if end else compressor.flush())


def check_brotli(resource: str, context: FilterContext) -> bool:
    """Whether this proxy has Brotli. If not, the problem is logged and reported."""
    if problem := library_problem(BROTLI_LIBRARY):
        context.kept.find(("no-brotli",), lambda: _log.warning("Brotli %s", problem))
        context.report_problem(resource, "brotli", f"Brotli {problem}")
    return not problem


def find_zstd(load: Callable[[str], Any] = import_module) -> Callable[[], Compress] | None:
    """The function that begins a body with zstd; None if this Python does not have it.

    Args:
        load: Imports a module.
    """
    settings = {"window_log": 17, "hash_log": 14, "chain_log": 14}
    try:
        library = load("compression.zstd")
    except ImportError:
        pass
    else:
        names = library.CompressionParameter
        options = {names.compression_level: 3, **{getattr(names, name): value for name, value in settings.items()}}

        def start() -> Compress:
            compressor = library.ZstdCompressor(options=options)
            return lambda data, end: compressor.compress(
                data, compressor.FLUSH_FRAME if end else compressor.FLUSH_BLOCK
            )

        return start
    try:
        package = load("zstandard")
    except ImportError:
        return None
    parameters = package.ZstdCompressionParameters.from_level(3, **settings)

    def start_with_package() -> Compress:
        compressor = package.ZstdCompressor(compression_params=parameters).compressobj()
        finish, flush = package.COMPRESSOBJ_FLUSH_FINISH, package.COMPRESSOBJ_FLUSH_BLOCK
        return lambda data, end: compressor.compress(data) + compressor.flush(finish if end else flush)

    return start_with_package


# The filter and its bodies.


class CompressedBody:
    """The compressed form of another body (``Body``)."""

    __slots__ = ("__weakref__", "_body", "_compress", "_rest", "ended")

    def __init__(self, body: Body, compress: Compress) -> None:
        self._body = body
        self._compress = compress
        self._rest = memoryview(b"")
        self.ended = False

    @property
    def trailers(self) -> Headers | None:
        return self._body.trailers if self.ended else None

    async def receive(self) -> bytes:
        if self.ended:
            return b""
        if self._rest:
            # Other requests must not wait for a long body.
            await trio.lowlevel.checkpoint()
        while not self._rest and not self._body.ended:
            self._rest = memoryview(await self._body.receive())
        return self._next_part()

    def receive_nowait(self) -> bytes:
        if self.ended:
            return b""
        if not self._rest:
            self._rest = memoryview(self._body.receive_nowait())
        return self._next_part() if self._rest or self._body.ended else b""

    def _next_part(self) -> bytes:
        part, self._rest = self._rest[:CHUNK_SIZE], self._rest[CHUNK_SIZE:]
        self.ended = not self._rest and self._body.ended
        return self._compress(part, self.ended)


class Compressor:
    """The filter. It is the first one, so it compresses the response that all other filters have changed."""

    __slots__ = ("_active_bodies", "_algorithms", "_content_types", "_envoy_filter")

    def __init__(self, specification: HeaderPolicies | ResponseCompression, context: FilterContext) -> None:
        self._envoy_filter = None
        if isinstance(specification, ResponseCompression):
            self._envoy_filter = specification
            rule = HeaderRule(specification.resource, 0, compression=specification.compression)
            specification = HeaderPolicies((rule,))
        rules = [(rule, rule.compression) for rule in specification.rules if rule.compression is not None]
        self._content_types = {each: compile_content_types(each.content_types) for _, each in rules}
        self._algorithms: dict[str, Callable[[], Compress]] = {GZIP: start_gzip}
        zstd_rules = [rule for rule, each in rules if not each.algorithms or ZSTD in each.algorithms]
        # Without the library, the search takes half a millisecond, and a gateway has a filter chain for each TLS host.
        zstd = context.kept.find(("compression-library", ZSTD), find_zstd) if zstd_rules else None
        if zstd is not None:
            self._algorithms = {ZSTD: zstd, GZIP: start_gzip}
        else:
            for rule in zstd_rules:
                _report_missing_zstd(rule, context)
        if any(BROTLI in each.algorithms and check_brotli(rule.resource, context) for rule, each in rules):
            self._algorithms[BROTLI] = start_brotli
        # All listeners and configurations of the process share these sets.
        self._active_bodies: dict[str, WeakSet[CompressedBody]] = {
            coding: context.kept.find(("compressed-responses", coding), WeakSet) for coding in self._algorithms
        }

    async def __call__(self, exchange: Exchange, next: Next) -> Response:
        # A rule may remove this header, so that the application does not compress.
        accepted = exchange.request.headers.get(b"accept-encoding") or b""
        no_transform = forbids_changes(exchange.request.headers)
        # This applies to all requests, because a rule may match only the GET that returned the tag.
        if_none_match = restore_tags(exchange.request, accepted)
        envoy_filter = self._envoy_filter
        if envoy_filter is not None and envoy_filter.hide_accept_encoding:
            exchange.request.headers.remove(b"accept-encoding")
        response = await next(exchange)
        head = response.head
        if if_none_match and head.status == 304:
            mark_not_modified(head, if_none_match, accepted)
        # The rules of the header policies have stored the settings.
        settings = exchange.get_state(Compression) if envoy_filter is None else envoy_filter.compression
        if settings is None or (envoy_filter is not None and envoy_filter.skip_tagged and b"etag" in head.headers):
            return response
        if not depends_on_client(settings, self._content_types[settings], head):
            if is_part_of_compressible(self._content_types[settings], head):
                add_vary(head.headers)
            return response
        add_vary(head.headers)
        if no_transform or not can_be_compressed(exchange.request, head):
            return response
        coding = choose_coding(accepted, self._available(settings))
        if coding and exchange.request.method == b"HEAD":
            # The headers are those of GET (RFC 9110 section 9.3.2).
            mark_compressed(head, coding)
        elif coding and not response.body.ended:
            mark_compressed(head, coding)
            response.body = CompressedBody(response.body, self._algorithms[coding]())
            self._active_bodies[coding].add(response.body)
        return response

    def _available(self, settings: Compression) -> Iterable[str]:
        return (
            each
            for each in settings.algorithms or self._algorithms
            if each in self._algorithms and len(self._active_bodies[each]) < MAX_CONCURRENT_RESPONSES[each]
        )


def _report_missing_zstd(rule: HeaderRule, context: FilterContext) -> None:
    """Log the missing algorithm once for each resource. While a resource names the algorithm, also report it."""
    is_explicit = rule.compression is not None and ZSTD in rule.compression.algorithms
    level = logging.WARNING if is_explicit else logging.INFO
    context.kept.find(("no-zstd", rule.resource, level), lambda: _log.log(level, "%s: %s", rule.resource, NO_ZSTD))
    if is_explicit:
        context.report_problem(rule.resource, "compression", NO_ZSTD)
