"""Passes an operator's request for an admin page to one proxy, in the response to its poll."""

from __future__ import annotations

from meshd.control.api.context import ApiContext
from meshd.control.api.operator.handlers import find_connected_proxy
from meshd.control.api.operator.recorder import OpenQueries
from meshd.control.api.operator.roles import Role
from meshd.control.api.proxy.handlers import ProxyApi
from meshd.control.api.requests import Refusal, Request, Response, Routes, uncached_response
from meshd.protocol.messages.admin import LOGGING, PageQuery, PageRequest, PageResponse, PageResult
from meshd.protocol.messages.proxy import PAGE_HEADER, read, write
from meshd.text import printable
from meshd.units import SECONDS

PAGE_TIMEOUT = 4 * SECONDS
"""A proxy polls again within 1.5 s, and has 2 s for the page."""
MAX_OPEN_PAGES = 4
"""Their headers share the head of a response with the queries of `meshd tap`."""


class ProxyPages:
    """The handlers for the operator and for the proxy."""

    def __init__(self, context: ApiContext, polling: ProxyApi) -> None:
        self._context = context
        self._queries = OpenQueries(context, polling, PageResult, PAGE_TIMEOUT)

    @property
    def routes(self) -> Routes:
        return {(b"POST", "/v1/page"): self._page, (b"POST", "/v1/page-results"): self._queries.receive}

    async def _page(self, request: Request) -> Response:
        context = self._context
        operator = context.access.require(request.caller, Role.EDITOR, "use the admin pages of proxies")
        message = read(PageRequest, request.body)
        if message.page == LOGGING and message.query:
            # Only the first control plane knows the operator, also if the proxy is connected to another one.
            context.record("log_level_requested", by=operator.name, proxy=message.proxy[:200], levels=message.query)
        node = find_connected_proxy(context, message.proxy)
        if len(self._queries.receivers) >= MAX_OPEN_PAGES:
            raise Refusal(429, "busy", f"{MAX_OPEN_PAGES} other requests are waiting for proxies", retry_after=SECONDS)
        results: list[PageResult] = []
        await self._queries.send(
            {node.key},
            lambda number: (PAGE_HEADER, write(PageQuery(number, message.page, message.query))),
            lambda _node, result: results.append(result),
        )
        silence = "no response; it is not connected, or its release is 0.2.0 or older (see `meshd proxy-status`)"
        if problem := results[0].problem if results else silence:
            raise Refusal(400, "no_page", f"{node.full_name}: {printable(problem[:500])}")
        return uncached_response(write(PageResponse(node.full_name, results[0].packed)))
