"""Patches of route configurations, virtual hosts and routes. Pure. Source: Istio's ``rc_patch.go``."""

from __future__ import annotations

import copy
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Final

from meshd.envoy.patches import listeners
from meshd.envoy.patches.attempt import (
    INSERTIONS,
    MERGES,
    UNENFORCED,
    PatchAttempt,
    edit_list,
    refusal_name,
    value_of,
)
from meshd.envoy.patches.merge import has_destination, merge, messages
from meshd.envoy.patches.places import TablePlace, ports_in_name
from meshd.envoy.routes.actions import GRPC_TIMEOUT, IDEMPOTENT, NO_TIMEOUT
from meshd.envoy.routes.hosts import TLS_REDIRECT, domains_of, route_match, without_domains
from meshd.envoy.values import Json, get
from meshd.protocol.snapshot.differences import Difference, ReportDifference
from meshd.protocol.snapshot.envoy import TCP_PROXY, EnvoyPatch, RouteCondition, current_name
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import VERSION_COOKIE_PREFIX

APPLY_TO: Final = ("ROUTE_CONFIGURATION", "VIRTUAL_HOST", "HTTP_ROUTE")
_GENERATED_HOSTS: Final = ("misdirected", "itself")
"""Istio does not have these virtual hosts, so patches do not change them."""
_PLAINTEXT: Final = route_match(TLS_REDIRECT.match)["headers"][0]
_TUNNEL: Final = "connect"
_ACTIONS: Final = {"ROUTE": "route", "REDIRECT": "redirect", "DIRECT_RESPONSE": "direct_response"}
_REFUSAL: Final = {"status": 403, "body": {"inline_string": "RBAC: access denied"}}


def patch_table(table: Json, place: TablePlace, attempt: PatchAttempt, *, explicit: bool) -> None:
    """Change a route configuration. ``explicit``: it belongs to an explicit proxy and has the hosts of all ports."""
    for patch in attempt.active("ROUTE_CONFIGURATION", place.direction):
        if patch.operation in MERGES and place.matches(patch.routes):
            merge(table, value_of(patch), replace_lists=patch.operation != "MERGE")
    active = [each for part in ("VIRTUAL_HOST", "HTTP_ROUTE") for each in attempt.active(part, place.direction)]
    closing = attempt.closing(APPLY_TO, place.direction)
    hosts = messages(table, "virtual_hosts")
    if place.direction is Direction.GATEWAY:
        hosts[:] = [part for each in hosts for part in _split_host(each, place, (*active, *closing))]
    places = [_host_place(each) if explicit else place for each in hosts]
    patched = []
    for host, host_place in zip(hosts, places, strict=True):
        if host.get("name") in _GENERATED_HOSTS:
            patched.append(host)
        elif _patch_host(host, host_place, [each for each in active if host_place.matches(each.routes)], attempt):
            _close_host(
                host, host_place, [each for each in closing if host_place.matches(each.routes) and not _adds_host(each)]
            )
            patched.append(host)
    for patch in (*active, *closing):
        if _adds_host(patch) and any(each.matches(patch.routes) for each in (place, *places)):
            new = value_of(patch)
            if patch in closing:
                domains = {each.rpartition(":")[0] or each for each in domains_of(new)} | set(domains_of(new))
                new = {"name": refusal_name(patch), "domains": sorted(domains), "routes": [_refusal_route(patch)]}
            if explicit or patch in closing:
                patched = [*without_domains(patched, domains_of(new))]
            patched += [new] if domains_of(new) or patch not in closing else []
    hosts[:] = patched


def _adds_host(patch: EnvoyPatch) -> bool:
    return patch.apply_to == "VIRTUAL_HOST" and patch.operation == "ADD"


def _host_place(host: Json) -> TablePlace:
    names = (*domains_of(host), str(host.get("name")).partition("'")[0])
    return TablePlace(Direction.OUTBOUND, "", frozenset(port for each in names for port in ports_in_name(each)))


def _split_host(host: Json, place: TablePlace, patches: Iterable[EnvoyPatch]) -> Iterator[Json]:
    """Hosts with the same routes share a virtual host. A host that a patch names gets its own one."""
    wanted = {name for each in patches for name in (each.routes.virtual_host, each.routes.domain)}
    domains = domains_of(host)
    named = [each for each in domains if wanted & {each, *(f"{each}:{port}" for port in place.ports)}]
    if not named or host.get("name") in _GENERATED_HOSTS:
        yield host
        return
    port = str(host.get("name")).rpartition(":")[2]
    for group in (*([each] for each in named), [each for each in domains if each not in named]):
        if group:
            yield copy.deepcopy(host) | {"name": f"{group[0]}:{port}", "domains": group}


def _is_host(condition: RouteCondition, host: Json, place: TablePlace) -> bool:
    domains = domains_of(host)
    with_ports = {f"{domain}:{port}" for domain in domains for port in place.ports}
    names = {"", str(host.get("name")).partition("'")[0], *with_ports}
    return condition.virtual_host in names and condition.domain.lower() in {"", *domains, *with_ports}


def _is_route(condition: RouteCondition, route: Json) -> bool:
    name = str(route.get("name", ""))
    generated = name.startswith(UNENFORCED) or (name == _TUNNEL and get(route, "match", "connect_matcher") is not None)
    action = _ACTIONS.get(condition.action)
    return not generated and condition.name in {"", name} and (action is None or get(route, action) is not None)


def _is_last_copy(condition: RouteCondition, routes: list[Json], route: Json) -> bool:
    """One route of Istio can be several here, as in a release. All but the last one have further header conditions."""
    if not _is_route(condition, route):
        return False
    return not any(_is_copy(route, later) for later in routes[routes.index(route) + 1 :])


def _is_copy(route: Json, original: Json) -> bool:
    match, original_match = (dict(get(entry, "match") or {}) for entry in (route, original))
    headers, original_headers = match.pop("headers", ()), original_match.pop("headers", ())
    match.pop("grpc", None)
    is_narrower = all(header in headers for header in original_headers) and any(
        _is_generated(header) for header in headers if header not in original_headers
    )
    return is_narrower and match == original_match and route.get("name") == original.get("name")


def _is_generated(header: Json) -> bool:
    """Whether meshd adds such a condition to the copy of a route: for browsers, retries or the timeout of gRPC."""
    pattern = str(get(header, "string_match", "safe_regex", "regex"))
    is_for_browsers = str(get(header, "name")).startswith("sec-") or VERSION_COOKIE_PREFIX in pattern
    return is_for_browsers or pattern == "|".join(IDEMPOTENT) or header == GRPC_TIMEOUT


def _patch_host(host: Json, place: TablePlace, patches: list[EnvoyPatch], attempt: PatchAttempt) -> bool:
    """Returns False if a patch removes the virtual host."""
    for patch in patches:
        if patch.apply_to != "VIRTUAL_HOST" or not _is_host(patch.routes, host, place):
            continue
        if patch.operation == "REMOVE":
            return False
        if patch.operation in MERGES:
            merge(host, value_of(patch), replace_lists=patch.operation != "MERGE")
        elif patch.operation == "REPLACE":
            host.clear()
            host.update(value_of(patch))
    routes = messages(host, "routes")
    # In Istio, the redirect to HTTPS is a setting of the virtual host, and comes before all routes.
    redirects = [each for each in routes if "redirect" in each and _PLAINTEXT in (get(each, "match", "headers") or ())]
    others = [each for each in routes if each not in redirects]
    selected = [each for each in patches if each.apply_to == "HTTP_ROUTE" and _is_host(each.routes, host, place)]
    for patch in sorted(selected, key=lambda each: each.operation in INSERTIONS):
        _patch_routes(others, patch, attempt)
    routes[:] = redirects + others
    return True


def _patch_routes(routes: list[Json], patch: EnvoyPatch, attempt: PatchAttempt) -> None:
    condition = patch.routes
    is_anchor = partial(_is_route, condition)
    if patch.operation in MERGES:
        for route in filter(is_anchor, routes):
            value = value_of(patch)
            if get(route, "route") is None and not has_destination(value.get("route")):
                # A timeout, for example, must not turn a redirect into a route without a destination.
                value.pop("route", None)
            if (timeout := get(value, "route", "timeout")) is not None:
                _allow_timeout(route, timeout)
            merge(route, value, replace_lists=patch.operation != "MERGE")
    elif patch.operation == "REMOVE":
        edit_list(routes, patch, is_anchor)
    elif patch.operation == "ADD" or (patch.operation in INSERTIONS and not (condition.name or condition.action)):
        edit_list(routes, patch, None)
    else:
        if patch.operation == "INSERT_AFTER":
            is_anchor = partial(_is_last_copy, condition, routes)
        # Istio does not replace routes.
        found = patch.operation in INSERTIONS and any(map(is_anchor, routes)) and edit_list(routes, patch, is_anchor)
        attempt.record(patch, f"the route {condition.name or condition.action} for {patch.operation}", found=found)


def _allow_timeout(route: Json, timeout: object) -> None:
    """Envoy ignores ``timeout`` beside ``max_stream_duration``, which meshd's routes have and Istio's do not."""
    action = route.get("route") or {}
    if GRPC_TIMEOUT in (get(route, "match", "headers") or ()):
        action["max_stream_duration"] = {"grpc_timeout_header_max": timeout}
    elif timeout != "0s" and action.get("max_stream_duration") == NO_TIMEOUT:
        del action["max_stream_duration"]


def _refusal_route(patch: EnvoyPatch, match: Json | None = None) -> Json:
    return {"name": refusal_name(patch), "match": match or {"prefix": ""}, "direct_response": _REFUSAL}


def _close_host(host: Json, place: TablePlace, patches: list[EnvoyPatch]) -> None:
    routes = messages(host, "routes")
    for patch in patches:
        if patch.apply_to != "ROUTE_CONFIGURATION" and not _is_host(patch.routes, host, place):
            continue
        if patch.apply_to != "HTTP_ROUTE":
            routes[:] = [_refusal_route(patch)]
        elif patch.operation in INSERTIONS:
            routes.insert(0, _refusal_route(patch, _paths(get(value_of(patch), "match"))))
        else:
            routes[:] = [
                _refusal_route(patch, each.get("match")) if _is_route(patch.routes, each) else each for each in routes
            ]


def _paths(match: object) -> Json | None:
    """The paths of a new route. Its other conditions count as true, because Envoy may have rejected them."""
    path = get(match, "prefix") or get(match, "path") or get(match, "path_separated_prefix")
    return {"prefix": path, "case_sensitive": False} if isinstance(path, str) else None


def close_bypasses(table: Json, attempt: PatchAttempt, report: ReportDifference) -> None:
    """Refuse the requests of an explicit proxy that would bypass a patch for the listener or table of one port."""
    for patch in attempt.protecting((*listeners.APPLY_TO, "ROUTE_CONFIGURATION"), Direction.OUTBOUND):
        condition = patch.listener
        named = condition.name.rpartition("_")[2] or patch.routes.table.rpartition(":")[2]
        port = condition.destination_port or condition.port or patch.routes.port
        port = port or (int(named) if named.isdecimal() else 0)
        opaque = current_name(condition.filter) == TCP_PROXY or bool(condition.server_name)
        if not (port or opaque):
            continue
        for host in messages(table, "virtual_hosts"):
            if host.get("name") not in _GENERATED_HOSTS and port in {0, *_host_place(host).ports}:
                routes = messages(host, "routes")
                routes[:] = (
                    [each for each in routes if each.get("name") != _TUNNEL] if opaque else [_refusal_route(patch)]
                )
                problem = "Envoy refuses requests to its port from clients that use HTTP_PROXY"
                report(Difference(problem, "use --bind or transparent capture for them", patch.resource))
