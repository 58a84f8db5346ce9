"""Load balancing between endpoints: least request, round robin and random. Pure.

Randomness is a function that returns a float in [0, 1). A balancer is created whenever the hosts of a cluster change,
and keeps its own state between picks.

Source: Envoy. LEAST_REQUEST with equal weights takes the less busy of two random hosts (P2C). With different weights
it is an earliest-deadline schedule whose weights are divided by (active requests + 1). ROUND_ROBIN starts at a random
host; with weights it is an earliest-deadline schedule.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable, Sequence
from typing import Generic, Protocol, TypeVar

import attrs

from meshd.protocol.snapshot.cluster import Balancing, Hashing
from meshd.request.exchange import Exchange


@attrs.frozen
class RequestSource:
    """The request for which a host is picked. Only some balancers use it."""

    exchange: Exchange
    """Also the client of a TCP connection."""
    hashed: tuple[Hashing, ...] = ()
    """The hash settings of the route; empty: those of the cluster."""


class Candidate(Protocol):
    """The properties of a host that a balancer uses."""

    @property
    def name(self) -> str:
        """The address, such as ``10.0.0.3:9080``."""
        ...

    @property
    def weight(self) -> int:
        """The relative share, at least 1."""
        ...

    @property
    def active(self) -> int:
        """The number of running requests."""
        ...


H = TypeVar("H", bound=Candidate)


class Balancer(Protocol[H]):
    """Selects one of its hosts."""

    hosts: tuple[H, ...]

    def pick(self, source: RequestSource | None = None, again: int = 0, /) -> H:
        """The next host. Only for balancers that have hosts.

        Args:
            source: The request. Most balancers do not use it.
            again: How many picks for this attempt were rejected, because their hosts had already failed the request.
        """
        ...


class RoundRobin(Generic[H]):
    """For equal weights: all hosts in turn, from a random start."""

    def __init__(self, hosts: Sequence[H], uniform: Callable[[], float]) -> None:
        self.hosts = tuple(hosts)
        self._next = int(uniform() * len(self.hosts))

    def pick(self, _source: RequestSource | None = None, _again: int = 0, /) -> H:
        index = self._next
        self._next = index + 1 if index + 1 < len(self.hosts) else 0
        return self.hosts[index]


class Random(Generic[H]):
    """A random host, by weight."""

    def __init__(self, hosts: Sequence[H], uniform: Callable[[], float]) -> None:
        self.hosts = tuple(hosts)
        self._uniform = uniform
        # The list contains each host as often as its weight, divided by the greatest common divisor.
        self._wheel = _wheel(self.hosts)

    def pick(self, _source: RequestSource | None = None, _again: int = 0, /) -> H:
        return self._wheel[int(self._uniform() * len(self._wheel))]


class LeastRequest(Generic[H]):
    """For equal weights: the less busy of two random hosts."""

    def __init__(self, hosts: Sequence[H], uniform: Callable[[], float]) -> None:
        self.hosts = tuple(hosts)
        self._uniform = uniform

    def pick(self, _source: RequestSource | None = None, _again: int = 0, /) -> H:
        hosts = self.hosts
        count = len(hosts)
        if count == 1:
            return hosts[0]
        first = hosts[int(self._uniform() * count)]
        two = hosts[int(self._uniform() * count)]
        return two if two.active < first.active else first


class EarliestDeadline(Generic[H]):
    """For different weights: the host with the earliest next turn. A turn lasts 1 / its effective weight."""

    def __init__(self, hosts: Sequence[H], uniform: Callable[[], float], *, by_load: bool) -> None:
        self.hosts = tuple(hosts)
        self._by_load = by_load
        # A random start for each host, so that different proxies do not all begin with the same one.
        self._queue = [(uniform() / host.weight, index, host) for index, host in enumerate(self.hosts)]
        heapq.heapify(self._queue)

    def pick(self, _source: RequestSource | None = None, _again: int = 0, /) -> H:
        deadline, index, host = self._queue[0]
        weight = host.weight / (host.active + 1) if self._by_load else host.weight
        heapq.heapreplace(self._queue, (deadline + 1 / weight, index, host))
        return host


def balancer_for(balancing: Balancing, hosts: Sequence[H], uniform: Callable[[], float]) -> Balancer[H]:
    """The balancer for the policy and the current hosts of a cluster (at least one)."""
    if balancing is Balancing.RANDOM:
        return Random(hosts, uniform)
    weighted = len({host.weight for host in hosts}) > 1
    by_load = balancing is Balancing.LEAST_REQUEST
    if weighted:
        return EarliestDeadline(hosts, uniform, by_load=by_load)
    return LeastRequest(hosts, uniform) if by_load else RoundRobin(hosts, uniform)


_WHEEL_LENGTH = 100_000


def _wheel(hosts: tuple[H, ...]) -> tuple[H, ...]:
    weights = [host.weight for host in hosts]
    divisor = math.gcd(*weights)
    total = sum(weights) // divisor
    if total > _WHEEL_LENGTH:
        # Shares are rounded to 1/100,000, and each host gets at least one.
        weights = [max(1, weight * _WHEEL_LENGTH // (total * divisor)) for weight in weights]
        divisor = 1
    return tuple(host for host, weight in zip(hosts, weights, strict=True) for _ in range(weight // divisor))
