"""Replaces the text of the proxies' own errors by a page for browsers, for rules of header policies with ``errorPage``.

The rules store ``SelectedPages``. No filter gets the response if an exception ends a request, if its head is
invalid, or if the proxy is overloaded. The proxy then uses ``EarlyErrorPages``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from meshd.net.http.body import whole_body
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.policy.headers.edits import ResponseEdits, SelectedPages
from meshd.policy.matchers import compile_conditions
from meshd.protocol.snapshot.filters import HeaderRule
from meshd.protocol.snapshot.matching import compile_string
from meshd.protocol.snapshot.route import RouteMatch
from meshd.request.exchange import REASON_HEADER, Exchange, Next, Response

_TEXT = b"text/plain"
_HTML = b"text/html"
_REQUEST_LINE: Final = re.compile(rb"(?:\r\n)?([A-Za-z-]{1,32}) (/[^\x00-\x20]{0,8192})")
_HEADER_LINE: Final = re.compile(rb"\r\n([0-9A-Za-z_-]{1,256}):[ \t]*+([\x20-\x7e]{0,8192}+)(?=\r\n)")


class ErrorPages:
    """The filter."""

    async def __call__(self, exchange: Exchange, next: Next) -> Response:
        response = await next(exchange)
        show_error_page(exchange, response)
        return response


def show_error_page(exchange: Exchange, response: Response) -> None:
    """Replace the body of a response if it is an error of a proxy, and the client is a browser."""
    head = response.head
    pages = exchange.get_state(SelectedPages)
    page = None if pages is None else pages.get(head.status)
    if page is None or not (response.local or REASON_HEADER in head.headers):
        return
    content_type = head.headers.get(b"content-type")
    # A fixed response can have its own page.
    if (content_type is not None and not content_type.startswith(_TEXT)) or not _is_browser(exchange.request):
        return
    # Usually the old body has arrived. If it is read, the connection to the other proxy can be used again.
    response.body.receive_nowait()
    response.body = whole_body(page)
    _describe_page(head, page)


def _describe_page(head: ResponseHead, page: bytes) -> None:
    head.length = len(page)
    head.headers.set(b"content-type", b"text/html; charset=utf-8")
    for name in (b"content-encoding", b"etag"):
        head.headers.remove(name)


def _is_browser(request: RequestHead) -> bool:
    accepted = (request.headers.get(b"accept") or b"").lower()
    return any(each.partition(b";")[0].strip(b" \t") == _HTML for each in accepted.split(b","))


class EarlyErrorPages:
    """The pages for responses that do not pass the filters. ``rules`` are those with a page, in their order."""

    def __init__(self, rules: Iterable[HeaderRule]) -> None:
        self._pages = [
            (
                None if match.path is None else compile_string(match.path),
                compile_conditions(match),
                dict.fromkeys(rule.error_page.statuses, rule.error_page.html.encode()),
            )
            for rule in rules
            if rule.error_page is not None
            for match in rule.matches or (RouteMatch(),)
        ]

    def show(self, exchange: Exchange, response: Response) -> None:
        """The same as ``show_error_page``, also if the rules have not run for this request."""
        if exchange.get_state(ResponseEdits) is None:
            exchange.set_state(self._pages_for(exchange.request))
        show_error_page(exchange, response)

    def for_invalid_head(self, partial_head: bytes, server_name: str, head: ResponseHead) -> bytes | None:
        """The page for a request that could not be parsed, or None. With a page, this method also changes ``head``.

        Args:
            partial_head: The beginning of the request, in the form of HTTP/1.1.
            server_name: The name in the TLS handshake, for requests whose host is not known.
            head: The head of the response.
        """
        request = _readable_part(partial_head, server_name)
        # A long URL or a large header can hide `Accept`. Such requests mostly come from browsers.
        accept_is_cut_off = (
            head.status in (414, 431) and b"accept" not in request.headers and b"\r\n\r\n" not in partial_head
        )
        page = self._pages_for(request).get(head.status) if accept_is_cut_off or _is_browser(request) else None
        if page is not None:
            _describe_page(head, page)
        return page

    def _pages_for(self, request: RequestHead) -> SelectedPages:
        selected = SelectedPages()
        for path, rest, pages in self._pages:
            if (path is None or path(request.path)) and (rest is None or rest(request)):
                selected |= pages
        return selected


def _readable_part(partial_head: bytes, server_name: str) -> RequestHead:
    """The request line and the valid headers of an invalid head. An unknown path counts as ``/``."""
    line = _REQUEST_LINE.match(partial_head)
    lines, end, _ = partial_head.partition(b"\r\n\r\n")
    headers = Headers.of(_HEADER_LINE.findall(lines + end))
    method, target = (line[1], line[2]) if line is not None else (b"GET", b"/")
    return RequestHead(method, target, headers.get(b"host") or server_name.encode(), headers)
