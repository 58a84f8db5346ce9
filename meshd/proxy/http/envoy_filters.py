"""Parts of a filter chain that only EnvoyFilters configure: filters directly before the router, and the header ``server``.

In Istio, fault injection and CORS come before such filters, so a login filter does not see preflight requests. In
meshd they belong to the route. The chain therefore continues with the filters of the route, then with the inserted
ones, and then with the action of the route.
"""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from functools import lru_cache
from typing import Final

from meshd.net.http.headers import ResponseHead
from meshd.protocol.snapshot.listener import HttpManager
from meshd.proxy.http.chain import compile_chain
from meshd.proxy.http.request import ProxyExchange
from meshd.proxy.http.router import RoutePlan
from meshd.request.exchange import Exchange, NamedFilter, Next, Reply, Response

MAX_CACHED_CHAINS: Final = 1024
"""The number of routes with filters of their own for which a chain keeps the joined filters."""


def after_route_filters(inserted: Sequence[NamedFilter], enter_route: Next) -> Next:
    """Replaces ``enter_route`` at the end of a filter chain."""

    @lru_cache(maxsize=MAX_CACHED_CHAINS)
    def chain_for(route_filters: tuple[NamedFilter, ...]) -> Next:
        def finish(exchange: Exchange) -> Awaitable[Response]:
            plan = _current_plan(exchange)
            # If an inserted filter has changed the route, the filters of the new route must still run.
            if plan is None or plan.filters != route_filters or plan.action is None:
                return enter_route(exchange)
            return plan.action(exchange)

        return compile_chain((*route_filters, *inserted), finish)

    def enter(exchange: Exchange) -> Awaitable[Response]:
        plan = _current_plan(exchange)
        return chain_for(() if plan is None else plan.filters)(exchange)

    return enter


class ReroutingAction:
    """The action of a route whose own filters may have changed the route (outbound)."""

    def __init__(self, filters: Sequence[NamedFilter], action: Next, enter_route: Next) -> None:
        self._passed = [each.identity for each in filters]
        self._action = action
        self._enter_route = enter_route

    def __call__(self, exchange: Exchange) -> Awaitable[Response]:
        route = exchange.route
        plan = _current_plan(exchange)
        if plan is None or plan.action is None:
            return self._enter_route(exchange)
        if exchange.route is route:
            return self._action(exchange)
        # The filters of the new route must also run, but none runs twice, and the route changes only once.
        filters = [each for each in plan.filters if each.identity not in self._passed]
        action = plan.action._action if isinstance(plan.action, ReroutingAction) else plan.action
        return compile_chain(filters, action)(exchange)


def _current_plan(exchange: Exchange) -> RoutePlan | None:
    assert isinstance(exchange, ProxyExchange)
    if exchange.reroute:
        exchange.update_route()
    return None if exchange.entry is None else exchange.entry.plan


class ServerHeader:
    """Sets the header ``server`` of responses."""

    def __init__(self, http: HttpManager) -> None:
        self._name = http.server_name.encode() or b"istio-envoy"
        self._overwrites = not http.server_header

    def request(self, exchange: Exchange) -> Reply | None:  # noqa: ARG002
        return None

    def response(self, exchange: Exchange, response: ResponseHead) -> None:  # noqa: ARG002
        if self._overwrites or b"server" not in response.headers:
            response.headers.set(b"server", self._name)
