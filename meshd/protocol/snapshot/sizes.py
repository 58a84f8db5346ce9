"""Replaces a value that is too large for a reader by one that refuses traffic. Pure.

A reader rejects the whole snapshot if one part exceeds its limit. Validation sees one resource at a time, but several
resources can share a virtual host, a listener or a cluster.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from enum import Enum, auto
from typing import Any, Final, NamedTuple

import attrs

from meshd.errors import ConfigError
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup
from meshd.protocol.snapshot.listener import Listener
from meshd.protocol.snapshot.route import Route, VirtualHost

REASON: Final = "its configuration is too large for a proxy"

Measure = Callable[[Any], int]
"""Returns the encoded size of a value."""


class Unit(Enum):
    """What a limit of a whole snapshot counts."""

    BYTES = auto()
    PARTS = auto()
    PACK = auto()


class TooLarge(ConfigError):
    """A whole snapshot exceeds a limit. ``amount`` is as in "more than 10 bytes"."""

    def __init__(self, amount: str, unit: Unit) -> None:
        super().__init__(
            f"the configuration of the proxy has {amount}: use fewer rules, or hide services with a Sidecar"
        )
        self.amount, self.unit = amount, unit


class Oversized(NamedTuple):
    """A replaced part, such as ``listener 0.0.0.0_443``, and its resource if that is known."""

    part: str
    resource: str = ""


def shrink(value: Any, limit: int, measure: Measure) -> tuple[Any, tuple[Oversized, ...]]:
    """A replacement of at most ``limit`` bytes. Values that describe the whole proxy have none, and stay."""
    match value:
        case VirtualHost():
            return _shrink_host(value, limit, measure)
        case Listener():
            return _shrink_listener(value, limit, measure), (Oversized(f"listener {value.name}"),)
        case EndpointGroup():
            return EndpointGroup(value.cluster, ()), (Oversized(f"cluster {value.cluster}"),)
        case Cluster():
            # With default settings, it could send plaintext. Under another name, no route leads to it.
            return Cluster(f"{value.name} (too large)"), (Oversized(f"cluster {value.name}"),)
    return value, ()


def _shrink_host(host: VirtualHost, limit: int, measure: Measure) -> tuple[VirtualHost, tuple[Oversized, ...]]:
    """The largest resources refuse their requests, and the others keep their routes."""
    sizes: Counter[str] = Counter()
    for route in host.routes:
        if sizes[route.origin.resource] <= limit:
            sizes[route.origin.resource] += measure(route) + len(",")
    refused: dict[str, Oversized] = {}
    remaining = sizes.total()
    for resource, size in sizes.most_common():
        # The other half is for the refusals.
        if remaining > limit // 2 or not refused:
            refused[resource] = Oversized(f"host {host.domains[0]}", resource)
            remaining -= size
    routes: list[Route] = []
    room = limit - measure(attrs.evolve(host, routes=()))
    for route in host.routes:
        routes.append(route.refusing(REASON) if route.origin.resource in refused else route)
        room -= measure(routes[-1]) + len(",")
        if room < 0:
            routes[-1] = route.refusing(REASON, everything=True)
            break
    return attrs.evolve(host, routes=tuple(routes)), tuple(refused.values())


def _shrink_listener(listener: Listener, limit: int, measure: Measure) -> Listener:
    """The largest chains close their connections; of equal ones the last, which belong to the newest Gateways."""
    room = limit - measure(listener.map_chains(lambda chain: chain.closed(REASON)))
    if room < 0:
        return attrs.evolve(listener, chains=(), default_chain=None)
    sizes = {id(chain): measure(chain) for chain in listener.every_chain}
    kept: set[int] = set()
    for key in sorted(sizes, key=lambda key: sizes[key].bit_length()):
        if sizes[key] <= room:
            kept.add(key)
            room -= sizes[key]
    return listener.map_chains(lambda chain: chain if id(chain) in kept else chain.closed(REASON))
