"""The order in which a request passes the filters of its filter chain and of its route. Pure.

The proxy compiles this plan (``proxy/compiler.py``), the dry run walks it (``analysis/explain/walk.py``), and
``review.py`` takes from it the filters that decide again about a running request.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple

from meshd.features import load_part
from meshd.policy.scopes import repeated_scopes
from meshd.protocol.snapshot.chains import has_rewriting_filters
from meshd.protocol.snapshot.filters import FilterSpec, InsertedFilter
from meshd.protocol.snapshot.listener import HttpManager
from meshd.request.exchange import NamedFilter

BuildFilters = Callable[[Collection[FilterSpec]], tuple[NamedFilter, ...]]
"""Creates filters in the order of ``chain.py``."""


class ChainPlan(NamedTuple):
    """The filters of a filter chain: those before the filters of the route, and those after them."""

    first: tuple[NamedFilter, ...]
    last: tuple[NamedFilter, ...]

    def around(self, route_filters: Iterable[NamedFilter]) -> tuple[NamedFilter, ...]:
        """All filters of a request that keeps its route."""
        return (*self.first, *route_filters, *self.last)


def plan_chain(http: HttpManager, build: BuildFilters) -> ChainPlan:
    """The plan of a filter chain."""
    first = build([specification for specification in http.filters if not _follows_route(specification)])
    last = build([specification for specification in http.filters if _follows_route(specification)])
    # Without filters, the location comes first, and searches in the same phases as nginx.
    if http.records_headers and http.filters:
        first = (NamedFilter("client-address", load_part("nginx", "client_finder")()), *first)
    if has_rewriting_filters(http):
        # A scope cannot predict the rewrites of scripts and of ingress-nginx, so it decides again after them.
        last = (*last, *repeated_scopes(first))
    return ChainPlan(first, last)


def _follows_route(specification: FilterSpec) -> bool:
    return isinstance(specification, InsertedFilter) and specification.before == "router"
