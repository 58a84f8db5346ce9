"""Decides whether and how a response is compressed, and changes its head. Pure.

Source: RFC 9110, sections 8.4 (content codings), 8.8.3 (entity tags), 12.5.3 (``Accept-Encoding``) and 12.5.5
(``Vary``); RFC 9111, section 5.2 (``no-transform``).

A compressed body is another representation, so it needs its own strong entity tag. A weak tag would never satisfy
``If-Match``. So the proxy adds a suffix to the tag, and removes it from the conditions of requests, as Caddy does.
``If-Range`` keeps the suffix: it never matches, because the application's ranges do not fit a compressed body.
A client that signs its requests gets the application's own tag, because the proxy cannot change a signed condition.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

from meshd.net.http.headers import Headers, NameGroups, RequestHead, ResponseHead, is_grpc_or_web
from meshd.net.http.signatures import is_signed, signed_headers
from meshd.net.http.validation import list_members

if TYPE_CHECKING:
    # Only proxies with filters import the classes of their specifications.
    from meshd.protocol.snapshot.filters import Compression

DEFAULT_CONTENT_TYPES: Final = (
    "text/*",
    "application/graphql",
    "application/javascript",
    "application/json",
    "application/sql",
    "application/toml",
    "application/x-javascript",
    "application/x-ndjson",
    "application/x-yaml",
    "application/xml",
    "application/yaml",
)
"""The content types that are compressed by default, together with those of ``TEXT_SUFFIXES``."""
TEXT_SUFFIXES: Final = (b"+json", b"+xml", b"+text", b"+yaml")
"""The ends of other text formats, such as ``image/svg+xml``."""

_WEIGHT: Final = re.compile(rb"[ \t]*q=(0(?:\.[0-9]{0,3})?|1(?:\.0{0,3})?)[ \t]*")
_NOT_MODIFIED: Final = 304
_NO_CONTENT: Final = frozenset((101, 204, 205, 206, _NOT_MODIFIED))
"""Responses without a body, and parts of a body. A compressed part would not fit to the other parts."""
DIGESTS: Final = (b"content-digest", b"repr-digest", b"digest", b"content-md5")
"""Headers with a hash of the body. Compression would make them wrong."""
_ENCODING: Final = b"accept-encoding"
_SUFFIX: Final = re.compile(rb'-meshd-(gzip|zstd|br)"')
"""The end of the tag of a compressed body. Servers use shorter suffixes for their own compression."""
_CONDITIONAL: Final = NameGroups(rb"if.*")
_IF_NONE_MATCH: Final = b"if-none-match"
_CONDITIONS: Final = (b"if-match", _IF_NONE_MATCH, b"if")
"""The headers with entity tags. The last one is WebDAV's."""


def choose_coding(accepted: bytes, codings: Iterable[str]) -> str:
    """The best coding for a client; "" if the body must not be compressed.

    Args:
        accepted: The value of ``Accept-Encoding``.
        codings: The possible codings. If the client accepts several equally, the first one is used.
    """
    weights: dict[bytes, float] = {}
    for part in accepted.lower().split(b","):
        coding, has_weight, parameter = part.partition(b";")
        found = _WEIGHT.fullmatch(parameter)
        weights[coding.strip(b" \t").removeprefix(b"x-")] = (
            float(found[1]) if found is not None else 0.0 if has_weight else 1.0
        )
    default_weight = weights.get(b"*", 0.0)
    best, best_weight = "", 0.0
    for each in codings:
        weight = weights.get(each.encode(), default_weight)
        if weight > best_weight:
            best, best_weight = each, weight
    return best if best_weight >= weights.get(b"identity", 0.0) else ""


def compile_content_types(types: Iterable[str]) -> Callable[[bytes], bool]:
    """A condition for the value of ``Content-Type``; without ``types``, for text."""
    chosen = tuple(types)
    exact = frozenset(each.encode() for each in chosen or DEFAULT_CONTENT_TYPES)
    groups = frozenset(each[:-1] for each in exact if each.endswith(b"/*"))
    suffixes = () if chosen else TEXT_SUFFIXES

    def matches(value: bytes) -> bool:
        content_type = value.partition(b";")[0].strip(b" \t").lower()
        if is_grpc_or_web(content_type):
            return False
        return (
            content_type in exact
            or content_type[: content_type.find(b"/") + 1] in groups
            or content_type.endswith(suffixes)
        )

    return matches


def depends_on_client(settings: Compression, matches: Callable[[bytes], bool], head: ResponseHead) -> bool:
    """Whether the proxy compresses this response for clients that support it. Then it needs ``Vary``."""
    content_type = head.headers.get(b"content-type")
    if head.status == _NOT_MODIFIED:
        # Caches copy the headers of this response to the stored one. It often has no content type.
        return (content_type is None or matches(content_type)) and _may_change(head.headers)
    return (
        head.status not in _NO_CONTENT
        and (head.length is None or head.length >= settings.min_length)
        and matches(content_type or b"")
        and _may_change(head.headers)
    )


def is_part_of_compressible(matches: Callable[[bytes], bool], head: ResponseHead) -> bool:
    """Whether this is a 206 that needs ``Vary``, because the whole response has it (RFC 9110 section 15.3.7)."""
    return head.status == 206 and matches(head.headers.get(b"content-type") or b"") and _may_change(head.headers)


def _may_change(headers: Headers) -> bool:
    is_verified = any(name in headers for name in (*DIGESTS, b"signature"))
    return not (b"content-encoding" in headers or forbids_changes(headers) or is_verified)


def can_be_compressed(request: RequestHead, head: ResponseHead) -> bool:
    """Whether the response has a body that may be compressed, or for HEAD, describes such a body."""
    return (
        head.status != _NOT_MODIFIED
        and head.length != 0
        and request.method != b"CONNECT"
        # Without chunks, the end of the body would be the end of the connection.
        and request.version != "HTTP/1.0"
        and not ((head.headers.get(b"etag") or b"").startswith(b'"') and is_signed(request))
    )


def forbids_changes(headers: Headers) -> bool:
    """Whether ``Cache-Control`` contains ``no-transform``."""
    return b"no-transform" in list_members(headers.get(b"cache-control") or b"")


def add_vary(headers: Headers) -> None:
    """Let caches store one response for each value of ``Accept-Encoding``."""
    vary = headers.get(b"vary") or b""
    if not {b"*", _ENCODING}.intersection(list_members(vary)):
        headers.set(b"vary", b"%b, Accept-Encoding" % vary if vary else b"Accept-Encoding")


def mark_compressed(head: ResponseHead, coding: str) -> None:
    """Change a head for its compressed body."""
    headers = head.headers
    head.length = None
    headers.set(b"content-encoding", coding.encode())
    # Ranges would refer to the compressed bytes, which can differ each time.
    headers.remove(b"accept-ranges")
    tag = headers.get(b"etag")
    # A weak tag is valid for all codings.
    if tag is not None and tag.startswith(b'"') and tag.endswith(b'"'):
        headers.set(b"etag", _with_suffix(tag, coding))


def _with_suffix(tag: bytes, coding: str) -> bytes:
    return b'%b-meshd-%b"' % (tag[:-1], coding.encode())


def restore_tags(request: RequestHead, accepted: bytes) -> bytes:
    """Give the application its own tags in the conditions of a request. Returns the client's ``If-None-Match``.

    Args:
        request: The request, which this function changes.
        accepted: The client's ``Accept-Encoding``.
    """
    headers = request.headers
    if not headers.has_any(_CONDITIONAL):
        return b""
    if_none_match = headers.get(_IF_NONE_MATCH) or b""

    def if_accepted(suffix: re.Match[bytes]) -> bytes:
        # A cache may have a compressed copy, which this client cannot read.
        return b'"' if choose_coding(accepted, (suffix[1].decode(),)) else suffix[0]

    for name in _CONDITIONS:
        value = headers.get(name)
        if value is not None and _SUFFIX.search(value) and name not in signed_headers(request):
            is_cache_check = name == _IF_NONE_MATCH and request.method in (b"GET", b"HEAD")
            headers.set(name, _SUFFIX.sub(if_accepted if is_cache_check else b'"', value))
    return if_none_match


def mark_not_modified(head: ResponseHead, if_none_match: bytes, accepted: bytes) -> None:
    """Give a 304 the tag of the client's copy, if that is compressed. Otherwise a cache would not refresh the copy.

    Args:
        head: The head of the response.
        if_none_match: The client's ``If-None-Match``.
        accepted: The client's ``Accept-Encoding``.
    """
    tag = head.headers.get(b"etag") or b""
    if not tag.startswith(b'"'):
        return
    coding = choose_coding(
        accepted, (each for each in ("zstd", "br", "gzip") if _with_suffix(tag, each) in if_none_match)
    )
    if coding:
        head.headers.set(b"etag", _with_suffix(tag, coding))
        # These describe the body without compression.
        head.length = None
        head.headers.remove(b"accept-ranges")
