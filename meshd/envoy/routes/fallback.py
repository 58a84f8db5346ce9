"""Gives every request a first route, through which Envoy finds the filters that its table selects (``slots.py``). Pure.

The fallback route enables a filter that makes this route stop matching, before any policy runs. So policies see a request
without a route, and a token can still select one. Otherwise the request ends with 404 and ``NR``.
"""

from __future__ import annotations

from typing import Any, Final

from meshd.envoy.routes.hosts import TLS_REDIRECT, domains_of, path_match, route_match
from meshd.envoy.slots import FILTER_CHAIN, ROUTE_SETTINGS
from meshd.envoy.tls import HTTP_FILTER_STATE
from meshd.envoy.values import Json, extension, get, key_of, typed

_NAME: Final = "meshd.no_route"
_MARK: Final = extension(
    f"{_NAME}.mark",
    "envoy.extensions.filters.http.set_metadata.v3.Config",
    metadata=[{"metadata_namespace": _NAME, "value": {"seen": True}}],
)
_CLEAR_ROUTE: Final = extension(f"{_NAME}.clear", HTTP_FILTER_STATE, clear_route_cache=True)
NO_ROUTE: Final = extension(_NAME, FILTER_CHAIN, default_filter_chain={"filters": [_MARK, _CLEAR_ROUTE]}) | {
    "disabled": True
}
"""The HTTP filter that the fallback route enables."""

_IS_UNMARKED: Final = {"filter": _NAME, "path": [{"key": "seen"}], "value": {"bool_match": True}, "invert": True}
_FALLBACK: Final = {
    "match": {"prefix": "", "dynamic_metadata": [_IS_UNMARKED]},
    "direct_response": {"status": 404},
    "typed_per_filter_config": {_NAME: typed(ROUTE_SETTINGS, config={})},
}
_EVERY_REQUEST: Final = (path_match(None), {"prefix": ""})


def with_fallback_routes(configuration: Json) -> Json:
    """A copy of a route configuration with a route for each host and path."""
    hosts_key = key_of(configuration, "virtual_hosts")
    hosts = configuration.get(hosts_key, [])
    if not _are_objects(hosts):
        # Envoy rejects what a patch has put there.
        return dict(configuration)
    if not any("*" in domains_of(host) for host in hosts):
        hosts = [*hosts, {"name": _NAME, "domains": ["*"]}]
    return configuration | {hosts_key: [_with_fallback(host) for host in hosts]}


def _with_fallback(host: Json) -> Json:
    routes = host.get("routes", [])
    if not _are_objects(routes) or "matcher" in host:
        # Envoy allows no routes beside a matcher. The guard refuses the requests that it does not match.
        return host
    if get(host, "require_tls") in ("ALL", "EXTERNAL_ONLY"):
        host = _with_redirect_route(host)
        routes = host["routes"]
    if any(route.get("match") in _EVERY_REQUEST for route in routes):
        return host
    return host | {"routes": [*routes, _FALLBACK]}


def _with_redirect_route(host: Json) -> Json:
    """Envoy's own redirect for ``require_tls``, which only patches set, does not find the settings of its table."""
    host = dict(host)
    match = route_match(TLS_REDIRECT.match)
    if host.pop(key_of(host, "require_tls")) == "EXTERNAL_ONLY":
        match["headers"].append({"name": "x-envoy-internal", "present_match": False})
    host["routes"] = [{"match": match, "redirect": {"https_redirect": True}}, *host.get("routes", [])]
    return host


def _are_objects(value: Any) -> bool:
    return isinstance(value, list) and all(isinstance(each, dict) for each in value)
