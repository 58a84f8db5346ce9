"""Placeholders for the filters that only Istio has, and for the phases of plugins. Pure.

Patches name these filters to choose a position. The placeholders are in a chain only while it is patched. Source of
the order: Istio's ``pilot/pkg/networking/core/listener_builder.go``.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from meshd.envoy.filters import reasons
from meshd.envoy.filters.chain import PER_ROUTE_FILTERS
from meshd.envoy.filters.ext_authz import ROUTE_AUTHORIZER, ROUTE_EDITS
from meshd.envoy.routes.hosts import CORRECTIONS
from meshd.envoy.tls import TUNNEL_FILTER
from meshd.envoy.values import Json
from meshd.protocol.snapshot.envoy import MANAGER, ROUTER, TCP_PROXY
from meshd.protocol.snapshot.filters import Cors, Fault

HTTP: Final = "envoy.filters.http."

_MARK: Final = "meshd.placeholder"
_LOGIN: Final = "meshd.login"
_WEBSOCKET: Final = "meshd.websocket"
_RETRY: Final = "again"
_COUNTER: Final = "meshd.counter"
_RATE_LIMIT_START: Final = frozenset({"meshd.attributes", _COUNTER})
_AFTER_CORS: Final = frozenset(
    {
        ROUTE_EDITS,
        _LOGIN,
        _RETRY,
        ROUTER,
        *(
            HTTP + name
            for name in ("header_mutation", "header_to_metadata", "dynamic_forward_proxy", "stateful_session")
        ),
    }
)


def phase_name(phase: str) -> str:
    """The name of the placeholder before which the filters of a phase go."""
    return f"meshd.phase.{phase}"


def is_placeholder(entry: Json) -> bool:
    """Whether Envoy does not get this filter."""
    return _MARK in entry


def _placeholders(*names: str) -> list[Json]:
    return [{"name": name, _MARK: True} for name in names]


def _first_index(filters: list[Json], names: Collection[str], start: int = 0) -> int:
    return next((index for index in range(start, len(filters)) if filters[index].get("name") in names), len(filters))


def _add_security_phases(filters: list[Json], family: str, end: int) -> None:
    """``end`` is the position after the filters that decide about access."""
    filters[end:end] = _placeholders(phase_name("STATS"), phase_name("LAST"))
    authorizer = _first_index(filters, {f"{family}ext_authz"})
    start = authorizer + 1 if authorizer < end else 0
    policies = min(end, _first_index(filters, {f"{family}rbac"}, start))
    filters[policies:policies] = _placeholders("istio_authn", phase_name("AUTHZ"))
    filters[start:start] = _placeholders(phase_name("AUTHN"))
    filters[:0] = _placeholders("istio.metadata_exchange")


def add_network_anchors(filters: list[Json]) -> None:
    """Add the placeholders to the network filters of a chain."""
    end = _first_index(filters, {MANAGER, TCP_PROXY})
    if filters[-1].get("name") == TCP_PROXY:
        filters[end:end] = _placeholders("istio.stats")
    _add_security_phases(filters, "envoy.filters.network.", end)


def add_http_anchors(filters: list[Json]) -> None:
    """Add the placeholders to HTTP filters, and the filters for faults and CORS, which patches of routes may need."""
    index = _first_index(filters, _RATE_LIMIT_START)
    if _first_index(filters, {_COUNTER}) < len(filters):
        # A RateLimit consists of several filters, and patches know it by Envoy's name.
        filters[index:index] = _placeholders(f"{HTTP}local_ratelimit")
    index = _first_index(filters, _AFTER_CORS)
    filters[index:index] = _placeholders("istio.stats")
    for kind, before in ((Cors, "istio.stats"), (Fault, f"{HTTP}cors")):
        idle = PER_ROUTE_FILTERS[kind].without_settings
        if _first_index(filters, {idle["name"]}) == len(filters):
            filters.insert(_first_index(filters, {before}), idle)
    index = _first_index(filters, {f"{HTTP}fault"})
    filters[index:index] = _placeholders(f"{HTTP}grpc_stats", "istio.alpn")
    _add_security_phases(filters, HTTP, _first_index(filters, {f"{HTTP}grpc_web", f"{HTTP}grpc_stats"}))


def remove_anchors(filters: list[Json]) -> None:
    """Remove the placeholders, and move the router to the end, because Envoy accepts no filter after it.

    The filter for retries moves directly before the router, so that no other one sees its header. The filter for logins
    and that for WebSockets move there too, because another one may add credentials or a key. So do the
    authorizer of routes and the filter for tunnels, because another filter may change the route.
    """
    last = {
        CORRECTIONS["name"]: 1,
        reasons.FILTER: 1,
        ROUTE_EDITS: 1,
        ROUTE_AUTHORIZER: 2,
        _WEBSOCKET: 3,
        _LOGIN: 4,
        TUNNEL_FILTER: 5,
        _RETRY: 6,
        ROUTER: 7,
    }
    kept = (each for each in filters if not is_placeholder(each))
    filters[:] = sorted(kept, key=lambda each: last.get(str(each.get("name")), 0))
