"""Decides whether and how a response is compressed, and changes its head. Pure.

Source: RFC 9110, sections 8.4 (content codings), 8.8.3 (entity tags), 12.5.3 (``Accept-Encoding``) and 12.5.5
(``Vary``); RFC 9111, section 5.2 (``no-transform``).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

from meshd.http.head_validation_and_path_normalization import list_members
from meshd.http.headers import Headers, RequestHead, ResponseHead

if TYPE_CHECKING:
    # Only proxies with filters import the classes of their specifications.
    from meshd.snapshot.filter_config import Compression

TEXT: Final = (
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
"""The content types that are compressed by default, together with those of ``_STRUCTURED``."""
_STRUCTURED: Final = (b"+json", b"+xml", b"+text", b"+yaml")
"""The ends of other text formats, such as ``image/svg+xml``."""

_WEIGHT: Final = re.compile(rb"[ \t]*q=(0(?:\.[0-9]{0,3})?|1(?:\.0{0,3})?)[ \t]*")
_NOT_MODIFIED: Final = 304
_NO_CONTENT: Final = frozenset((101, 204, 205, 206, _NOT_MODIFIED))
"""Responses without a body, and parts of a body. A compressed part would not fit to the other parts."""
_DIGESTS: Final = (b"content-digest", b"repr-digest", b"digest", b"content-md5")
"""Headers with a hash of the body. Compression would make them wrong."""
_ENCODING: Final = b"accept-encoding"


def choose_coding(accepted: bytes, known: Iterable[str]) -> str:
    """The best coding for a client; "" if the body must not be compressed.

    Args:
        accepted: The value of ``Accept-Encoding``.
        known: The possible codings. If the client accepts several equally, the first one is used.
    """
    weights: dict[bytes, float] = {}
    for part in accepted.lower().split(b","):
        coding, has_weight, parameter = part.partition(b";")
        found = _WEIGHT.fullmatch(parameter)
        weights[coding.strip(b" \t").removeprefix(b"x-")] = (
            float(found[1]) if found is not None else 0.0 if has_weight else 1.0
        )
    rest = weights.get(b"*", 0.0)
    best, most = "", 0.0
    for each in known:
        weight = weights.get(each.encode(), rest)
        if weight > most:
            best, most = each, weight
    return best if most >= weights.get(b"identity", 0.0) else ""


def compile_content_types(types: Iterable[str]) -> Callable[[bytes], bool]:
    """A condition for the value of ``Content-Type``; without ``types``, for text."""
    chosen = tuple(types)
    exact = frozenset(each.encode() for each in chosen or TEXT)
    groups = frozenset(each[:-1] for each in exact if each.endswith(b"/*"))
    ends = () if chosen else _STRUCTURED

    def matches(value: bytes) -> bool:
        kind = value.partition(b";")[0].strip(b" \t").lower()
        if kind.startswith(b"application/grpc"):
            return False
        return kind in exact or kind[: kind.find(b"/") + 1] in groups or kind.endswith(ends)

    return matches


def depends_on_client(settings: Compression, matches: Callable[[bytes], bool], head: ResponseHead) -> bool:
    """Whether the proxy compresses this response for clients that support it. Then it needs ``Vary``."""
    headers = head.headers
    if head.status == _NOT_MODIFIED:
        # Caches copy the headers of this response to the stored one. It often has no content type.
        kind = headers.get(b"content-type")
        return kind is None or matches(kind)
    return (
        head.status not in _NO_CONTENT
        and (head.length is None or head.length >= settings.min_length)
        and matches(headers.get(b"content-type") or b"")
        and b"content-encoding" not in headers
        and not forbids_changes(headers)
        and not any(name in headers for name in _DIGESTS)
    )


def can_be_compressed(request: RequestHead, head: ResponseHead) -> bool:
    """Whether the response to this request has a body that may be compressed."""
    return (
        head.status != _NOT_MODIFIED
        and request.method not in (b"HEAD", b"CONNECT")
        # Without chunks, the end of the body would be the end of the connection.
        and request.version != "HTTP/1.0"
    )


def forbids_changes(headers: Headers) -> bool:
    """Whether ``Cache-Control`` contains ``no-transform``."""
    return b"no-transform" in list_members(headers.get(b"cache-control") or b"")


def add_vary(headers: Headers) -> None:
    """Let caches store one response for each value of ``Accept-Encoding``."""
    known = headers.get(b"vary") or b""
    if not {b"*", _ENCODING}.intersection(list_members(known)):
        headers.set(b"vary", b"%b, Accept-Encoding" % known if known else b"Accept-Encoding")


def mark_compressed(head: ResponseHead, coding: str) -> None:
    """Change a head for its compressed body."""
    headers = head.headers
    head.length = None
    headers.set(b"content-encoding", coding.encode())
    # Ranges would refer to the compressed bytes, which can differ each time.
    headers.remove(b"accept-ranges")
    tag = headers.get(b"etag")
    if tag is not None and tag.startswith(b'"'):
        headers.set(b"etag", b"W/" + tag)
