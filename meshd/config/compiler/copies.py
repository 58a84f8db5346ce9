"""Limits the copies of subsets and routes that the ports and hosts of a service get. Pure.

Validation sees one resource at a time, so it cannot limit these products. Each decision depends only on one service and
its rules, so it is the same in an excerpt of the mesh.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Final

import attrs

from meshd.config.kinds.networking.destination_rule import DestinationRule
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.model.discovery.services import Service
from meshd.config.model.hosts import NameIndex, resolve
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.rules import full_hosts


@attrs.frozen
class CopyLimits:
    """The limits for one Service or ServiceEntry."""

    subsets: int = 10_000
    """The number of subsets, multiplied by the numbers of ports and hosts. Above this limit, routes to the subsets
    fail, but the host's `trafficPolicy` still applies."""
    routes: int = 20_000
    """The number of a VirtualService's matches, multiplied by the numbers of ports and hosts. A match with a `port`
    counts for only one port. Above this limit, sidecars refuse the service's traffic."""


LIMITS: Final = CopyLimits()
TOO_MANY_ROUTES: Final = "the VirtualService has too many routes for the ports and hosts of this service"


@attrs.frozen
class RouteCount:
    """The hosts of a VirtualService, and the numbers of its matches."""

    hosts: tuple[str, ...]
    for_all_ports: int
    for_one_port: int


def count_routes(rule: NamedResource[VirtualService]) -> RouteCount:
    """A rule without matches counts as one match."""
    spec = rule.resource
    matches = [route.match for routes in (spec.http, spec.tls, spec.tcp) for route in routes]
    with_port = sum(bool(match.port) for each in matches for match in each)
    total = sum(len(each) or 1 for each in matches)
    return RouteCount(full_hosts(rule, for_gateway=False), total - with_port, with_port)


def needs_copies(service: Service) -> bool:
    """Whether its resource has several ports or hosts."""
    return len(service.ports) > 1 or bool(service.entry_hosts)


def has_too_many_routes(service: Service, count: RouteCount) -> bool:
    """Whether a VirtualService exceeds the limit for one of its services."""
    return _exceeds(service, count.hosts, count.for_all_ports * len(service.ports) + count.for_one_port, LIMITS.routes)


def has_too_many_subsets(service: Service, rules: Sequence[NamedResource[DestinationRule]]) -> bool:
    """Whether the merged rules of a service exceed the limit."""
    if not rules or not needs_copies(service):
        return False
    clusters = sum(len(each.resource.subsets) for each in rules) * len(service.ports)
    return _exceeds(service, (resolve(rules[0].resource.host, rules[0].namespace),), clusters, LIMITS.subsets)


def _exceeds(service: Service, patterns: tuple[str, ...], per_host: int, limit: int) -> bool:
    hosts = service.entry_hosts
    if per_host * len(hosts) > limit >= per_host:
        return per_host * _count_matching(patterns, hosts) > limit
    return per_host > limit


@lru_cache(maxsize=64)
def _count_matching(patterns: tuple[str, ...], hosts: tuple[str, ...]) -> int:
    index = NameIndex((each.lower(), each) for each in patterns)
    return sum(any(index.overlapping(host.lower())) for host in hosts)
