"""Passes an operator's request for an admin page to one proxy, in the response to its poll."""

from __future__ import annotations

from meshd.control.api.context import ApiContext
from meshd.control.api.operator.handlers import find_connected_proxy
from meshd.control.api.operator.recorder import OpenQueries
from meshd.control.api.operator.roles import Role
from meshd.control.api.proxy.handlers import ProxyApi
from meshd.control.api.requests import Caller, Refusal, Request, Response, Routes, uncached_response
from meshd.control.registry.status import NodeKey
from meshd.protocol.messages.admin import LOGGING, PageQuery, PageRequest, PageResponse, PageResult
from meshd.protocol.messages.proxy import PAGE_HEADER, read, write
from meshd.text import printable
from meshd.units import SECONDS

PAGE_TIMEOUT = 4 * SECONDS
"""A proxy polls again within 1.5 s, and has 2 s for the page."""
MAX_OPEN_PAGES = 4
"""For one proxy. Their headers share the head of a response with the queries of `meshd tap`."""
RESULTS_PATH = "/v1/page-results"


class ProxyPages:
    """The handlers for the operator and for the proxy."""

    def __init__(self, context: ApiContext, polling: ProxyApi) -> None:
        self._context = context
        self._queries = OpenQueries(context, polling, PageResult, PAGE_TIMEOUT)
        self._awaited: list[NodeKey] = []

    @property
    def routes(self) -> Routes:
        return {(b"POST", "/v1/page"): self._page, (b"POST", RESULTS_PATH): self._queries.receive}

    def awaits(self, caller: Caller) -> bool:
        """Whether the caller is a proxy that has been asked for a page."""
        return NodeKey(str(caller.spiffe), caller.node) in self._awaited

    async def _page(self, request: Request) -> Response:
        context = self._context
        operator = context.access.require(request.caller, Role.EDITOR, "use the admin pages of proxies")
        message = read(PageRequest, request.body)
        if message.page == LOGGING and message.query:
            # Only the first control plane knows the operator, also if the proxy is connected to another one.
            context.audit.write(
                "log_level_requested", by=operator.name, proxy=message.proxy[:200], levels=message.query
            )
        return await self.fetch(message)

    async def fetch(self, message: PageRequest) -> Response:
        """Ask a proxy of this control plane. The caller checks the permission.

        Raises:
            Refusal: there is no such proxy here, or it does not send the page.
        """
        node = find_connected_proxy(self._context, message.proxy)
        if self._awaited.count(node.key) >= MAX_OPEN_PAGES:
            raise Refusal(
                429, "busy", f"{MAX_OPEN_PAGES} other requests are waiting for this proxy", retry_after=SECONDS
            )
        results: list[PageResult] = []
        self._awaited.append(node.key)
        try:
            await self._queries.send(
                {node.key},
                lambda number: (PAGE_HEADER, write(PageQuery(number, message.page, message.query))),
                lambda _node, result: results.append(result),
            )
        finally:
            self._awaited.remove(node.key)
        silence = "no response; it is not connected (see `meshd proxy-status`)"
        if problem := results[0].problem if results else silence:
            raise Refusal(400, "no_page", f"{node.full_name}: {printable(problem[:500])}")
        return uncached_response(write(PageResponse(node.full_name, results[0].packed)))
