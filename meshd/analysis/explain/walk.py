"""Takes one request through the plan of a filter chain (``policy/plan.py``), as a proxy does. Pure.

Filters that decide are run. Filters that would wait (a delay, another server) are only described. An injected abort
ends its share of the requests. Other random decisions are taken as negative, unless their probability is 100 %.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any, Final, NamedTuple

import attrs

from meshd.policy.chain import build_filters, position_of, registrations_in_order
from meshd.policy.context import FilterContext, filter_step
from meshd.policy.faults import Abort
from meshd.policy.https_redirect import MissingRoute
from meshd.policy.plan import BuildFilters, ChainPlan, plan_chain
from meshd.protocol.snapshot.filters import Authorization, FilterSpec, InsertedFilter
from meshd.protocol.snapshot.listener import HttpManager
from meshd.protocol.snapshot.matches import Step
from meshd.protocol.snapshot.route import VirtualHost
from meshd.proxy.http.router import CompiledVirtualHost, RouteEntry, Selector, not_found
from meshd.request.exchange import Exchange, NamedFilter, Reply, RouteFinder, is_async_filter

_POLICY_POSITION: Final = position_of(Authorization())


class _MaxRandom:
    """A random source that always returns its highest value."""

    def random(self) -> float:
        return 1.0 - 2**-53


def new_context() -> FilterContext:
    """The environment of filters that run without a proxy."""
    return FilterContext(rng=_MaxRandom())


def build_dry_filters(specifications: Collection[FilterSpec]) -> tuple[NamedFilter, ...]:
    """The filters for a walk, each with its specification as identity. Those of an EnvoyFilter depend on the route."""
    if not specifications:
        return ()
    context = new_context()
    filters = []
    for _, specification in registrations_in_order(specifications):
        if isinstance(specification, InsertedFilter):
            inserted: Any = specification
            filters.append(NamedFilter(specification.name, inserted, specification))
        else:
            filters += (
                attrs.evolve(named, identity=specification) for named in build_filters((specification,), context)
            )
    return tuple(filters)


class Ending(NamedTuple):
    """A share of the requests that a filter ends, with the steps up to that filter."""

    percent: float
    reply: Reply
    steps: list[Step]


@attrs.define
class Walk:
    """One request in one proxy."""

    exchange: Exchange
    select: Selector
    build: BuildFilters = build_dry_filters
    steps: list[Step] = attrs.field(factory=list)
    entry: RouteEntry | Reply = attrs.field(init=False)
    """The present route, or the response of a request without one."""
    route_position: int | None = None
    """The number of steps that can still change the route before the policies; None if the request has ended there."""
    has_entered_route: bool = False
    aborts: list[Ending] = attrs.field(factory=list)
    percent: float = 100.0
    """The share of the requests that is not in ``aborts``."""

    def follow(self, plan: ChainPlan) -> Reply | None:
        """Run all filters. Returns the response of one of them, or None if the action of ``entry`` follows."""
        self.exchange.set_state(RouteFinder(self._find_route))
        self._find_route()
        try:
            return self._run_first(plan.first) or self._run_route(plan.last)
        finally:
            self.exchange.pop_state(RouteFinder)

    def _run_first(self, filters: Iterable[NamedFilter]) -> Reply | None:
        for named in filters:
            specification: Any = named.identity
            if specification is not None and position_of(specification) >= _POLICY_POSITION:
                self._reach_policies()
            if (reply := self._run(named)) is not None:
                return reply
        self._reach_policies()
        return None

    def _reach_policies(self) -> None:
        if self.route_position is None:
            self.route_position = len(self.steps)

    def _run_route(self, last: Iterable[NamedFilter]) -> Reply | None:
        self.has_entered_route = True
        own = self._route_filters()
        entry = self.entry
        reply = self._run_all((*own, *last))
        if reply is not None or not self.exchange.reroute:
            return reply
        new = self._route_filters()
        if self.entry is entry:
            return None
        # The filters of the new route must also run, but none runs twice, and the route changes only once.
        passed = [named.identity for named in own]
        return self._run_all(named for named in new if named.identity not in passed)

    def _route_filters(self) -> tuple[NamedFilter, ...]:
        self._update_route()
        return self.build(self.entry.route.filters) if isinstance(self.entry, RouteEntry) else ()

    def _update_route(self) -> None:
        if self.exchange.reroute:
            self.exchange.update_route()

    def _find_route(self) -> None:
        self.entry = self.select(self.exchange.request)
        if isinstance(self.entry, RouteEntry):
            self.exchange.route = self.entry.route
            self.exchange.virtual_host = self.entry.virtual_host
        else:
            self.exchange.route = None
            self.exchange.set_state(MissingRoute(self.entry))

    def _run_all(self, filters: Iterable[NamedFilter]) -> Reply | None:
        return next((reply for reply in map(self._run, filters) if reply is not None), None)

    def _run(self, named: NamedFilter) -> Reply | None:
        item: Any = named.item
        reply: Reply | None = None
        if isinstance(item, InsertedFilter):
            reply = self._run_inserted(item)
        elif isinstance(item, Abort):
            reply = self._abort(item)
        elif hasattr(item, "explain"):
            reply = item.explain(self.exchange, self.steps.append)
        elif not is_async_filter(item) and (reply := item.request(self.exchange)) is not None:
            self.steps.append(filter_step(named.name, reply.reason or f"responds with {reply.status}"))
        return reply

    def _abort(self, abort: Abort) -> Reply | None:
        if abort.share >= 1:
            return abort.reply()
        if abort.share > 0:
            self.aborts.append(Ending(self.percent * abort.share, abort.reply(), self.steps.copy()))
            self.percent *= 1 - abort.share
        return None

    def _run_inserted(self, inserted: InsertedFilter) -> Reply | None:
        if inserted.variants:
            self._update_route()
        route = self.exchange.route
        key = dict(route.variants).get(inserted.name) if route is not None else None
        filters = next((variant.filters for variant in inserted.variants if variant.key == key), inserted.filters)
        reason = f"inserted by {inserted.resource}"
        if key is not None or not filters:
            reason += ", with the settings of this route" if filters else ", but not active on this route"
        self.steps.append(
            Step(
                "filter",
                inserted.patch,
                matched=bool(filters),
                because=reason,
                resource=inserted.resource,
                name=inserted.name,
            )
        )
        return self._run_all(build_filters((attrs.evolve(inserted, filters=filters, variants=()),), new_context()))


class Samples:
    """Walks many requests through one filter chain and one virtual host. It builds each filter once."""

    def __init__(
        self, http: HttpManager, host: VirtualHost | None = None, build: BuildFilters = build_dry_filters
    ) -> None:
        self._select: Selector = _no_route if host is None else CompiledVirtualHost(host).select
        self._plan = plan_chain(http, build)
        self._build = build
        self._route_filters: dict[int, tuple[NamedFilter, ...]] = {}
        """The virtual host keeps the specifications alive, whose ID is the key."""

    def walk(self, exchange: Exchange) -> tuple[Walk, Reply | None]:
        """The finished walk, with the response of a filter."""
        walk = Walk(exchange, self._select, self._build_once)
        return walk, walk.follow(self._plan)

    def _build_once(self, specifications: Collection[FilterSpec]) -> tuple[NamedFilter, ...]:
        if id(specifications) not in self._route_filters:
            self._route_filters[id(specifications)] = self._build(specifications)
        return self._route_filters[id(specifications)]


def _no_route(_head: object) -> Reply:
    return not_found("no route")
