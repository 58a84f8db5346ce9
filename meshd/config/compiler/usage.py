"""Limits the whole configuration of a proxy, and finds its largest contributors. Pure.

The compiler multiplies the lists of different resources in many ways. So it counts what it produces, and stops before
the result exhausts the memory.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from functools import partial
from typing import Final

import attrs

from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup
from meshd.protocol.snapshot.encoder import SMALL_LEAF_SIZE, encoded_size
from meshd.protocol.snapshot.listener import Listener
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import VirtualHost
from meshd.protocol.snapshot.sizes import TooLarge, Unit


@attrs.frozen
class UsageLimits:
    """The limits of one compilation."""

    items: int = 1_000_000
    """The routes, clusters and endpoints that one change or start compiles for a proxy, with all their copies."""


LIMITS: Final = UsageLimits()

Part = VirtualHost | Cluster | EndpointGroup | Listener | str
"""A text is the name of a resource."""
Weights = Sequence[tuple[Part, int]]


class Excess(TooLarge):
    """An exceeded limit, with the share of each part."""

    def __init__(self, amount: str, weights: Weights) -> None:
        super().__init__(amount, Unit.PARTS)
        self.weights = weights

    def by_resource(self, owner_of: Callable[[Part, int], str]) -> Counter[str]:
        """The share of each resource. ``owner_of`` gets a part and its weight."""
        shares: Counter[str] = Counter()
        for part, weight in self.weights:
            if isinstance(part, VirtualHost):
                for resource, count in Counter(each.origin.resource for each in part.routes).items():
                    shares[resource or owner_of(part, weight)] += weight * count // len(part.routes)
            else:
                shares[owner_of(part, weight)] += weight
        return shares


class Usage:
    """Counts the items of one compilation."""

    def __init__(self) -> None:
        self._parts: dict[Hashable, tuple[Part, int]] = {}
        self._total = 0

    def add(self, key: Hashable, part: Part, items: int) -> None:
        """Count a part once for each key. Raises ``Excess`` above the limit."""
        self._total += items - self._parts.get(key, ("", 0))[1]
        self._parts[key] = part, items
        if self._total > LIMITS.items:
            raise Excess(f"more than {LIMITS.items:,} routes, clusters and endpoints", [*self._parts.values()])


def weigh(error: TooLarge, snapshots: Iterable[Snapshot]) -> Excess:
    """The shares of the parts in a limit that their encoded form exceeds."""
    parts = [part for each in snapshots for part in _parts(each)]
    if error.unit is Unit.PARTS:
        return Excess(error.amount, [(each, 1) for each in parts])
    sizes = [*map(partial(_sizes, {}), parts)]
    if error.unit is Unit.PACK:
        # Small parts are spread evenly over all packs.
        sizes = [each for each in sizes if sum(size for _, size in each) > SMALL_LEAF_SIZE] or sizes
    return Excess(error.amount, [pair for each in sizes for pair in each])


def _parts(snapshot: Snapshot) -> Iterator[Part]:
    yield from snapshot.clusters
    yield from snapshot.endpoints
    yield from (host for table in snapshot.route_tables for host in table.virtual_hosts)
    yield from snapshot.listeners


def _sizes(cache: dict[int, int], part: Part) -> Weights:
    """Several resources can share a host or a listener. Copies of a route or an endpoint are measured once."""

    def measure(value: object) -> int:
        return cache.get(id(value)) or cache.setdefault(id(value), encoded_size(value))

    sizes: Counter[str] = Counter()
    if isinstance(part, VirtualHost):
        sizes[""] = encoded_size(attrs.evolve(part, routes=()))
        for route in part.routes:
            sizes[route.origin.resource] += measure(route)
    elif isinstance(part, Listener):
        for chain in part.every_chain:
            sizes[chain.tcp.origin.resource if chain.tcp else ""] += measure(chain)
    else:
        sizes[""] = sum(map(measure, part.endpoints)) if isinstance(part, EndpointGroup) else measure(part)
    return [(resource or part, size) for resource, size in sizes.items()]
