"""Divides the destinations of routes between the stable and the new version of a Rollout. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from typing import Any, Final, TypeAlias

import attrs

from meshd.config.kinds.fields import Map
from meshd.protocol.snapshot.names import CANARY_SUBSET, STABLE_SUBSET, with_rollout
from meshd.protocol.snapshot.route import Forward, Route, WeightedCluster

MAX_TOTAL_WEIGHT: Final = 2**32 - 1
"""Of the destinations of a route (Envoy)."""

Splits = Map[str, int]
"""Clusters, each with the percentage of its canary."""
VersionCookie: TypeAlias = Any
"""A frozen value with the field ``is_https``, which only ``features/rollouts/browsers.py`` reads."""


def split_route(route: Route, splits: Splits) -> Route:
    """The route with two subsets for each of these clusters. Where it stays as it is, the weights of endpoints apply."""
    forward = route.action
    if not isinstance(forward, Forward) or forward.session is not None:
        return route
    if not any(each.cluster in splits for each in forward.clusters):
        return route
    parts = [part for each in forward.clusters for part in _parts(each, splits)]
    divisor = math.gcd(*(each.weight for each in parts))
    clusters = tuple(attrs.evolve(each, weight=each.weight // divisor) for each in parts)
    if sum(each.weight for each in clusters) > MAX_TOTAL_WEIGHT:
        return route
    return attrs.evolve(route, action=attrs.evolve(forward, clusters=clusters))


def _parts(destination: WeightedCluster, percentages: Mapping[str, int]) -> Iterator[WeightedCluster]:
    percent = percentages.get(destination.cluster)
    shares = {"": 100} if percent is None else {STABLE_SUBSET: 100 - percent, CANARY_SUBSET: percent}
    for subset, share in shares.items():
        if not share:
            continue
        cluster = with_rollout(destination.cluster, subset)
        yield attrs.evolve(destination, cluster=cluster, weight=destination.weight * share)
