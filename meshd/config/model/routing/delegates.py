"""Merges delegate VirtualServices into the VirtualServices that refer to them. Pure.

Source: Istio's ``pilot/pkg/model/virtualservice.go``. A delegate has no hosts. Its routes replace the route that
names it (the root route). Each of them keeps its own settings and takes the missing ones from the root route. Its
matches must not allow more than the root route; a route with such a match is omitted. If a delegate does not exist,
or is not exported to the namespace of the root, only the root route disappears. Delegates cannot have delegates.
"""

from __future__ import annotations

from collections.abc import Sequence

import attrs

from meshd.config.kinds.fields import Map, StringMatch
from meshd.config.kinds.networking.virtual_service import (
    Destination,
    HTTPDirectResponse,
    HTTPMatchRequest,
    HTTPRoute,
    VirtualService,
)
from meshd.config.model.hosts import gateway_name, is_visible, resolve
from meshd.config.model.resource import NamedResource
from meshd.incremental.lists import ListMapper

Rule = NamedResource[VirtualService]

INHERITED_FIELDS = (
    "rewrite",
    "directResponse",
    "timeout",
    "retries",
    "fault",
    "mirror",
    "mirrorPercent",
    "mirrorPercentage",
    "corsPolicy",
    "headers",
)
"""Settings that a route of a delegate takes from the root route if it does not have them."""
MAX_MERGED_MATCHES = 20_000
"""For one root, as for the routes of one resource. A root route that does not fit refuses its requests."""
_TEXT_CONDITIONS = ("uri", "scheme", "method", "authority")
_MAP_CONDITIONS = ("headers", "withoutHeaders", "queryParams")


def merge_delegates(rules: Sequence[Rule], lists: ListMapper) -> tuple[Rule, ...]:
    """The VirtualServices with hosts, with the routes of their delegates, in the same order."""
    delegates = dict(filter(None, lists.map("delegates", _delegate_by_name, rules)))
    return tuple(filter(None, lists.map("merged delegates", merge_virtual_service, rules, delegates)))


def _delegate_by_name(rule: Rule) -> tuple[tuple[str, str], Rule] | None:
    return None if rule.resource.hosts else ((rule.namespace, rule.name), rule)


def is_root(rule: VirtualService) -> bool:
    """Whether any of its routes has a delegate."""
    return any(route.delegate is not None for route in rule.http)


def merge_virtual_service(root: Rule, delegates: dict[tuple[str, str], Rule]) -> Rule | None:
    """One VirtualService with the routes of its delegates; None if it is a delegate itself."""
    if not root.resource.hosts:
        return None
    if not is_root(root.resource):
        return root
    routes: list[HTTPRoute] = []
    origins: list[tuple[str, int]] = []
    room = MAX_MERGED_MATCHES
    for index, route in enumerate(root.resource.http):
        if route.delegate is None:
            routes.append(route)
            origins.append((str(root), index))
            continue
        delegate = delegates.get((route.delegate.namespace or root.namespace, route.delegate.name))
        if delegate is None or not is_visible(delegate.export_to, delegate.namespace, root.namespace):
            continue
        if (count := count_merged_matches(route, delegate.resource)) > room:
            routes.append(HTTPRoute(name=route.name, match=route.match, directResponse=HTTPDirectResponse(status=503)))
            origins.append((str(root), index))
            continue
        room -= count
        outer = _with_full_names(route, root.namespace)
        for delegate_index, delegate_route in enumerate(delegate.resource.http):
            merged = merge_route(outer, _with_full_names(delegate_route, delegate.namespace))
            if merged is not None:
                routes.append(merged)
                origins.append((str(delegate), delegate_index))
    return attrs.evolve(root, resource=attrs.evolve(root.resource, http=tuple(routes)), http_origins=tuple(origins))


def count_merged_matches(root: HTTPRoute, delegate: VirtualService) -> int:
    """The pairs of matches that a merge compares."""
    return (len(root.match) or 1) * sum(len(each.match) or 1 for each in delegate.http)


def merge_route(root: HTTPRoute, delegate_route: HTTPRoute) -> HTTPRoute | None:
    """The route of a delegate, combined with the root route; None if their matches exclude each other."""
    matches = merge_matches(root.match, delegate_route.match)
    if matches is None:
        return None
    inherited = {name: getattr(root, name) for name in INHERITED_FIELDS if getattr(delegate_route, name) is None}
    return attrs.evolve(
        delegate_route,
        name=_join_names(root.name, delegate_route.name),
        match=matches,
        delegate=None,
        mirrors=delegate_route.mirrors or root.mirrors,
        **inherited,
    )


def merge_matches(
    root: tuple[HTTPMatchRequest, ...], delegate_matches: tuple[HTTPMatchRequest, ...]
) -> tuple[HTTPMatchRequest, ...] | None:
    """The combined matches; None if one of the delegate's matches is outside of all matches of the root route."""
    if not root or not delegate_matches:
        return delegate_matches or root
    merged: list[HTTPMatchRequest] = []
    for match in delegate_matches:
        matching = [_merged_match(outer, match) for outer in root if not contradicts(outer, match)]
        if not matching:
            return None
        merged += matching
    return tuple(merged)


def _merged_match(root: HTTPMatchRequest, leaf: HTTPMatchRequest) -> HTTPMatchRequest:
    single = (*_TEXT_CONDITIONS, "port", "sourceNamespace", "gateways", "statPrefix")
    fields = {name: getattr(leaf, name) or getattr(root, name) for name in single}
    fields |= {name: Map({**getattr(root, name), **getattr(leaf, name)}) for name in (*_MAP_CONDITIONS, "sourceLabels")}
    return attrs.evolve(leaf, name=_join_names(root.name, leaf.name), **fields)


def contradicts(root: HTTPMatchRequest, leaf: HTTPMatchRequest) -> bool:
    """Whether a match of the delegate allows requests that the match of the root route does not."""
    compared = [(getattr(root, name), getattr(leaf, name)) for name in _TEXT_CONDITIONS]
    for field in _MAP_CONDITIONS:
        compared += [(getattr(root, field).get(name), match) for name, match in getattr(leaf, field).items()]
    return (
        any(_is_outside_root(outer, inner) for outer, inner in compared)
        or root.ignoreUriCase != leaf.ignoreUriCase
        or bool(root.port and leaf.port and root.port != leaf.port)
        or bool(root.sourceNamespace and leaf.sourceNamespace != root.sourceNamespace)
        or any(root.sourceLabels.get(key, value) != value for key, value in leaf.sourceLabels.items())
        or bool(root.gateways and not set(leaf.gateways) <= set(root.gateways))
    )


def _is_outside_root(root: StringMatch | None, leaf: StringMatch | None) -> bool:
    """Regular expressions cannot be compared, so one of them on either side counts as outside.

    A check for presence is only within no condition at all.
    """
    if root is None or leaf is None:
        return False
    if root.regex or leaf.regex:
        return True
    if root.exact:
        return leaf.exact != root.exact
    if root.prefix:
        inner = leaf.prefix or leaf.exact
        return not (inner and inner.startswith(root.prefix))
    return True


def _with_full_names(route: HTTPRoute, namespace: str) -> HTTPRoute:
    """The route with all names in full, because it moves to a VirtualService of another namespace."""

    def resolved(destination: Destination) -> Destination:
        return attrs.evolve(destination, host=resolve(destination.host, namespace))

    return attrs.evolve(
        route,
        match=tuple(
            attrs.evolve(match, gateways=tuple(gateway_name(name, namespace) for name in match.gateways))
            for match in route.match
        ),
        route=tuple(attrs.evolve(each, destination=resolved(each.destination)) for each in route.route),
        mirror=None if route.mirror is None else resolved(route.mirror),
        mirrors=tuple(attrs.evolve(each, destination=resolved(each.destination)) for each in route.mirrors),
    )


def _join_names(root: str, delegate_name: str) -> str:
    return "-".join(name for name in (root, delegate_name) if name)
