"""The changes that a proxy may make to a legal message. Each has the words with which the manual describes it."""

from __future__ import annotations

import re
from collections.abc import Callable
from urllib.parse import unquote_to_bytes

import attrs

from tests.interop.legal_messages.messages import Case, Change, Message
from tests.interop.legal_messages.proxies import Result, is_at_gateway

MESHD, ENVOY = "meshd", "Envoy"
BOTH = (MESHD, ENVOY)


@attrs.frozen
class Seen:
    """A change of the request or the response of a case."""

    case: Case
    sent: Message
    change: Change

    @property
    def is_request(self) -> bool:
        return not self.sent.status

    @property
    def from_http2(self) -> bool:
        return self.case.client_http2 if self.is_request else self.case.server_http2

    @property
    def to_http2(self) -> bool:
        return self.case.server_http2 if self.is_request else self.case.client_http2

    def adds(self, *names: bytes) -> bool:
        return self.change.part == "header" and self.change.name in names and not self.change.sent

    def removes(self, part: str, *names: bytes) -> bool:
        return self.change.part == part and (not names or self.change.name in names) and not self.change.received


@attrs.frozen
class Difference:
    manual: str
    proxies: tuple[str, ...]
    explains: Callable


def _adds_own_header(seen: Seen) -> bool:
    if not seen.is_request:
        return seen.adds(b"date", b"x-envoy-upstream-service-time")
    at_gateway = (b"x-forwarded-for", b"x-envoy-external-address") if is_at_gateway(seen.case) else ()
    return seen.adds(b"x-request-id", b"x-forwarded-proto", b"x-envoy-attempt-count", *at_gateway)


def _normalizes_path(seen: Seen) -> bool:
    """RFC 3986 sections 6.2.2.2 and 5.2.4."""
    if seen.change.part != "target":
        return False
    path, mark, query = seen.change.sent.partition(b"?")
    segments = re.sub(rb"%41|%7E", lambda match: unquote_to_bytes(match[0]), path).split(b"/")[1:]
    kept: list[bytes] = []
    for segment in segments:
        if segment == b"..":
            del kept[-1:]
        elif segment != b".":
            kept.append(segment)
    if segments[-1] in (b".", b".."):
        kept.append(b"")
    return seen.change.received == b"/" + b"/".join(kept) + mark + query


def _joins_cookies(seen: Seen) -> bool:
    change = seen.change
    is_split = seen.is_request and seen.from_http2 and change.name == b"cookie"
    return is_split and change.received == [b"; ".join(change.sent)]


def _adds_empty_length(seen: Seen) -> bool:
    return seen.adds(b"content-length") and seen.change.received == [b"0"] and not seen.to_http2


def _frames_empty_http2_message(seen: Seen) -> bool:
    has_content = not seen.is_request or seen.sent.method in (b"POST", b"PUT", b"PATCH")
    return _adds_empty_length(seen) and seen.from_http2 and has_content


def _has_length_and_trailers(seen: Seen) -> bool:
    return not seen.to_http2 and bool(seen.sent.values(b"content-length") and seen.sent.trailers)


def _announces_trailers(seen: Seen) -> bool:
    return not seen.is_request and bool(seen.sent.values(b"trailer"))


def _joins_values(seen: Seen) -> bool:
    change = seen.change
    if (change.part, change.name) == ("trailer", b"cookie"):
        return seen.from_http2
    if change.part not in ("header", "trailer") or len(change.sent) < 2:
        return False
    return change.received == [b",".join(filter(None, change.sent))]


def _keeps_first_interim(seen: Seen) -> bool:
    change = seen.change
    count = 0 if seen.case.request.values(b"expect") else 1
    return change.part == "interim" and change.received == [each for each in change.sent if each[0] != 199][:count]


CHANGES = (
    Difference("headers of the proxy", BOTH, _adds_own_header),
    Difference(
        "`Connection` and the headers that it names", BOTH, lambda seen: seen.removes("header", b"connection", b"x-hop")
    ),
    Difference("a path with `.`, `..` or an encoded letter", BOTH, _normalizes_path),
    Difference("several `cookie` fields in HTTP/2", BOTH, _joins_cookies),
    Difference("an empty HTTP/2 message without `content-length`", BOTH, _frames_empty_http2_message),
    Difference(
        "an empty HTTP/1.1 request without `content-length`",
        (ENVOY,),
        lambda seen: seen.is_request and _adds_empty_length(seen),
    ),
    Difference("an empty reason phrase", (MESHD,), lambda seen: seen.change.part == "reason" and not seen.change.sent),
    Difference("a reason phrase", (ENVOY,), lambda seen: seen.change.part == "reason"),
    Difference("a repeated header", (ENVOY,), _joins_values),
    Difference("a `Referer` that is not a URL", (ENVOY,), lambda seen: seen.removes("header", b"referer")),
    Difference("several interim responses", (ENVOY,), _keeps_first_interim),
    Difference(
        "trailers from or to an HTTP/1.1 client",
        (ENVOY,),
        lambda seen: seen.removes("trailer") and not seen.case.client_http2,
    ),
    Difference(
        "a response with `content-length` and `trailer`",
        (MESHD,),
        lambda seen: (
            seen.removes("header", b"content-length") and _has_length_and_trailers(seen) and _announces_trailers(seen)
        ),
    ),
    Difference(
        "any other message with `content-length` and trailers",
        BOTH,
        lambda seen: seen.removes("trailer") and _has_length_and_trailers(seen) and not _announces_trailers(seen),
    ),
    Difference(
        "a trailer of a response that is named",
        (MESHD,),
        lambda seen: not seen.is_request and seen.removes("trailer", b"host", b"expect", b"trailer"),
    ),
    Difference(
        "a trailer of a request that HTTP allows only as a header",
        (MESHD,),
        lambda seen: seen.is_request and seen.removes("trailer", b"authorization", b"cookie"),
    ),
    Difference(
        "`content-length: 0` with the status 204",
        BOTH,
        lambda seen: seen.sent.status == 204 and seen.removes("header", b"content-length"),
    ),
)
"""Each function gets a ``Seen``."""


def _is_refused(result: Result, status: int) -> bool:
    return result.request is None and isinstance(result.response, Message) and result.response.status == status


def _has_unknown_method(result: Result) -> bool:
    case = result.case
    is_unknown = case.request.method in (b"VERSION-CONTROL", b"M-SEARCH", b"X_1.2")
    return is_unknown and not case.client_http2 and _is_refused(result, 400)


def _is_query_without_type(result: Result) -> bool:
    request = result.case.request
    return request.method == b"QUERY" and not any(request.values(b"content-type")) and _is_refused(result, 400)


def _has_underscore_in_url(result: Result) -> bool:
    request = result.case.request
    return request.is_absolute and b"_" in request.host and _is_refused(result, 400)


REFUSALS = (
    Difference("a whole URL in the request line, with `_` in its host", (ENVOY,), _has_underscore_in_url),
    Difference("unusual methods in upper case", (ENVOY,), _has_unknown_method),
    Difference("the method QUERY without `content-type`", (ENVOY,), _is_query_without_type),
    Difference("`OPTIONS *`", (ENVOY,), lambda result: result.case.request.target == b"*" and _is_refused(result, 404)),
)
"""Each function gets a ``Result``."""
