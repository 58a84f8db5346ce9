"""The shares of endpoints by priority, locality, health, age (slow start) and reported load. Pure.

Only clusters with such settings load this module. In all others, the healthy hosts form a single group.

*Panic mode.* The threshold is ``min_health_percent`` of the outlier detection, as in Istio; 0 disables panic mode.
Source: Envoy's ``recalculatePerPriorityPanic``.

*Priorities and localities.* Shares of priorities are whole percents. Other modules only use their proportions.
Source: Envoy's ``load_balancer_impl.cc`` (``recalculatePerPriorityState``, ``recalculateLoadInTotalPanic``),
``upstream_impl.cc`` (``effectiveLocalityWeight``) and the retry priority ``previous_priorities``.

*Slow start.* The time of a host begins when it joins the cluster. Source: Envoy's ``applySlowStartFactor``.

*Reported load.* An endpoint without a usable weight gets the median of the others. Source: Envoy's
``client_side_weighted_round_robin``.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Generic, TypeVar

import attrs

from meshd.protocol.snapshot.cluster import OVERPROVISIONING, BackendUtilization, Cluster, Warmup, Zones
from meshd.protocol.snapshot.zones import TOTAL_SHARES, zone_shares
from meshd.proxy.upstream.balancer import Balancer, Candidate, EarliestDeadline, RequestSource
from meshd.proxy.upstream.endpoint import Host
from meshd.proxy.upstream.utilization import ReportedLoad
from meshd.units import MILLISECONDS


def priority_health_percent(healthy: int, present: int) -> int:
    """The part of the total load that the healthy hosts of a priority can take, in whole percent."""
    return min(100, OVERPROVISIONING * healthy // present) if present else 0


def panic_levels(priorities: Sequence[tuple[int, int]], cluster: Cluster) -> tuple[bool, ...]:
    """Which priorities must use all their hosts.

    As long as the healthy hosts of all priorities together can take the load, none must: the requests go to the
    healthy hosts.

    Args:
        priorities: The healthy and all hosts of each priority, the first priority first.
        cluster: The cluster of the hosts.
    """
    threshold = cluster.outlier_detection.min_health_percent if cluster.outlier_detection is not None else 0
    if not threshold or sum(priority_health_percent(healthy, present) for healthy, present in priorities) >= 100:
        return (False,) * len(priorities)
    return tuple(100 * healthy < threshold * present or not present for healthy, present in priorities)


# Distributes requests to priorities and localities by the number of their healthy hosts.


def priority_shares(priorities: Sequence[tuple[int, int]], cluster: Cluster) -> tuple[int, ...]:
    """The share of each priority: as much as its healthy hosts can take, beginning with the first priority.

    Returns:
        Shares that add up to 100. All are 0 when no host is healthy and panic mode is disabled.
    """
    if all(panic_levels(priorities, cluster)):
        # No host is healthy, so every host gets the same share.
        total = sum(present for _, present in priorities) or 1
        return _add_remainder([100 * present // total for _, present in priorities])
    return _distribute_load([priority_health_percent(healthy, present) for healthy, present in priorities])


def retry_shares(priorities: Sequence[tuple[int, int]], tried: Collection[int]) -> tuple[int, ...]:
    """The shares for a request that has failed at the priorities ``tried``.

    All are 0 when no other priority can take it.
    """
    return _distribute_load(
        [0 if index in tried else priority_health_percent(*each) for index, each in enumerate(priorities)]
    )


def _distribute_load(health: Sequence[int]) -> tuple[int, ...]:
    total = min(100, sum(health))
    if not total:
        return (0,) * len(health)
    shares = []
    left = 100
    for each in health:
        shares.append(min(left, each * 100 // total))
        left -= shares[-1]
    return _add_remainder(shares)


def _add_remainder(shares: list[int]) -> tuple[int, ...]:
    """Add the remainder of rounding to the first priority that has a share."""
    first = next((index for index, share in enumerate(shares) if share), None)
    if first is not None:
        shares[first] += 100 - sum(shares)
    return tuple(shares)


def locality_share(weight: int, healthy: int, present: int) -> int:
    """The weight of a locality, reduced by the part that its healthy hosts cannot take.

    A weight of 1 is ``TOTAL_SHARES``.
    """
    return weight * min(TOTAL_SHARES, TOTAL_SHARES // 100 * OVERPROVISIONING * healthy // present) if present else 0


# Hosts in groups with shares, for clusters with priorities, localities, zones or panic mode.

H = TypeVar("H", bound=Candidate)

Groups = tuple[tuple[int, tuple[Host, ...]], ...]
"""Groups of hosts with their shares. Hosts are balanced within a group. Only the proportions of shares matter."""


@attrs.frozen
class Level:
    """The share of one priority."""

    share: int
    """In percent, at least 1."""
    groups: Groups


def levels_of(hosts: Iterable[Host], cluster: Cluster, tried: Collection[int] = ()) -> tuple[Level, ...]:
    """The current distribution of a cluster's requests.

    Args:
        hosts: All hosts, including unhealthy ones.
        cluster: The cluster of the hosts.
        tried: Priorities at which a request has already failed; they get no share.
    """
    by_priority: dict[int, list[Host]] = {}
    for host in hosts:
        by_priority.setdefault(host.endpoint.priority, []).append(host)
    ordered = sorted(by_priority)
    counts = [(sum(host.healthy for host in by_priority[priority]), len(by_priority[priority])) for priority in ordered]
    if tried:
        shares = retry_shares(counts, {ordered.index(priority) for priority in tried if priority in by_priority})
    else:
        shares = priority_shares(counts, cluster)
    levels = []
    for priority, share, panicking in zip(ordered, shares, panic_levels(counts, cluster), strict=True):
        if not share:
            continue
        if cluster.hashing is not None:
            groups = _hash_groups(by_priority[priority], panicking=panicking)
        elif panicking:
            groups = ((1, tuple(by_priority[priority])),)
        else:
            # Envoy uses zones only in the first priority.
            groups = _groups(by_priority[priority], cluster.zones if priority == ordered[0] else None)
        levels.append(Level(share, groups))
    return tuple(levels)


def _hash_groups(hosts: Sequence[Host], *, panicking: bool) -> Groups:
    """The hosts of one priority for load balancing by hash.

    Unhealthy hosts do not change the share of their locality.

    This is also true when all hosts of a locality are unhealthy. Otherwise the table would differ from Envoy's. For
    the same reason, the order of localities is that of Envoy.

    Source: Envoy's ``normalizeLocalityWeights`` (``thread_aware_lb_impl.cc``), and ``LocalityLess``.
    """
    usable = tuple(host for host in hosts if panicking or host.healthy)
    weights = {host.endpoint.locality: host.endpoint.locality_weight for host in hosts}
    groups = tuple(
        (weights[locality], tuple(host for host in usable if host.endpoint.locality == locality))
        for locality in sorted(weights, key=lambda locality: locality.split("/"))
        if weights[locality]
    )
    return groups if any(members for _, members in groups) else ((1, usable),)


def _groups(hosts: Sequence[Host], zones: Zones | None) -> Groups:
    """The healthy hosts of one priority by locality."""
    usable = tuple(host for host in hosts if host.healthy)
    weights = {host.endpoint.locality: host.endpoint.locality_weight for host in hosts}
    if len(weights) < 2 or not (zones or any(weights.values())):
        return ((1, usable),)
    by_locality: dict[str, list[Host]] = {locality: [] for locality in weights}
    for host in usable:
        by_locality[host.endpoint.locality].append(host)
    shares: dict[str, int] = {}
    if zones is not None:
        by_zone = zone_shares(zones, {locality: len(healthy) for locality, healthy in by_locality.items()})
        if by_zone is None:
            return ((1, usable),)
        shares.update(by_zone)
    else:
        present = Counter(host.endpoint.locality for host in hosts)
        for locality, weight in weights.items():
            shares[locality] = locality_share(weight, len(by_locality[locality]), present[locality])
    groups = tuple(
        (shares[locality], tuple(healthy))
        for locality, healthy in by_locality.items()
        if healthy and shares.get(locality)
    )
    return groups or ((1, usable),)


@attrs.define(eq=False)
class _ChildBalancer(Generic[H]):
    """A balancer that is itself selected by another balancer."""

    balancer: Balancer[H]
    weight: int
    name: str = ""
    active: int = 0


class WeightedBalancers(Generic[H]):
    """Several balancers, each with a share of the picks."""

    def __init__(self, parts: Sequence[tuple[int, Balancer[H]]], uniform: Callable[[], float]) -> None:
        self.hosts = tuple(host for _, balancer in parts for host in balancer.hosts)
        self._turns = EarliestDeadline([_ChildBalancer(each, share) for share, each in parts], uniform, by_load=False)

    def pick(self, source: RequestSource | None = None, again: int = 0, /) -> H:
        return self._turns.pick().balancer.pick(source, again)


def balancer_of(
    levels: Sequence[Level], make: Callable[[Sequence[Host]], Balancer[Host]], uniform: Callable[[], float]
) -> Balancer[Host] | None:
    """One balancer for all priorities. None when no host can be used.

    Args:
        levels: The result of ``levels_of``.
        make: Creates the cluster's own balancer for a group of at least one host.
        uniform: Random numbers in [0, 1).
    """
    parts = [
        (level.share, _combine_balancers([(share, make(hosts)) for share, hosts in level.groups], uniform))
        for level in levels
    ]
    return _combine_balancers(parts, uniform) if parts else None


def _combine_balancers(parts: Sequence[tuple[int, Balancer[Host]]], uniform: Callable[[], float]) -> Balancer[Host]:
    return parts[0][1] if len(parts) == 1 else WeightedBalancers(parts, uniform)


def slow_start_factor(age: float, warmup: Warmup) -> float:
    """The part of its weight that a host of this age (in seconds) has."""
    if age >= warmup.duration:
        return 1.0
    grown = max(MILLISECONDS, age) / warmup.duration
    return max(float(grown ** (1 / warmup.aggression)), warmup.minimum_percent / 100)


class SlowStart(EarliestDeadline[Host]):
    """Uses reduced weights until the slow start of every host has ended; then ``make_final`` creates the balancer."""

    def __init__(
        self,
        hosts: Sequence[Host],
        warmup: Warmup,
        uniform: Callable[[], float],
        now: Callable[[], float],
        make_final: Callable[[], Balancer[Host]],
        *,
        by_load: bool,
    ) -> None:
        super().__init__(hosts, uniform, by_load=by_load)
        self._warmup = warmup
        self._now = now
        self._make_final = make_final
        self._final: Balancer[Host] | None = None
        self._until = max(host.since for host in hosts) + warmup.duration
        self._queue = [(uniform() / self._weight(host, now()), index, host) for index, host in enumerate(self.hosts)]
        heapq.heapify(self._queue)

    def _weight(self, host: Host, now: float) -> float:
        weight = host.weight * slow_start_factor(now - host.since, self._warmup)
        return weight / (host.active + 1) if self._by_load else weight

    def pick(self, source: RequestSource | None = None, again: int = 0, /) -> Host:
        if self._final is not None:
            return self._final.pick(source, again)
        now = self._now()
        if now >= self._until:
            self._final = self._make_final()
            return self._final.pick(source, again)
        deadline, index, host = self._queue[0]
        heapq.heapreplace(self._queue, (deadline + 1 / self._weight(host, now), index, host))
        return host


# The weights that endpoints report (``utilization.py``).


def record_reports(hosts: Iterable[Host], settings: BackendUtilization | None) -> None:
    """Keep the reports of all endpoints of a cluster from now on, or with None no longer."""
    for host in hosts:
        load = (host.base or host).load
        if settings is None:
            load = None
        elif load is None:
            load = ReportedLoad(settings)
        else:
            load.settings = settings
        host.load = load
        if host.base is not None:
            host.base.load = load


class UtilizationBalancer(EarliestDeadline[Host]):
    """Weighted round robin with the reported weights, which become the weights of the hosts (``Host.weight``)."""

    def __init__(
        self,
        hosts: Sequence[Host],
        settings: BackendUtilization,
        uniform: Callable[[], float],
        now: Callable[[], float],
    ) -> None:
        self._settings = settings
        self._uniform = uniform
        self._now = now
        self._due = now() + settings.interval
        _set_weights(hosts, now())
        super().__init__(hosts, uniform, by_load=False)

    def pick(self, source: RequestSource | None = None, again: int = 0, /) -> Host:
        now = self._now()
        if now >= self._due:
            self._due = now + self._settings.interval
            if _set_weights(self.hosts, now):
                super().__init__(self.hosts, self._uniform, by_load=False)
        return super().pick(source, again)


def _set_weights(hosts: Sequence[Host], now: float) -> bool:
    """Set the weight of each host. Return whether any has changed."""
    reported = [host.load.weight(now) if host.load is not None else None for host in hosts]
    weights = sorted(weight for weight in reported if weight is not None)
    # The median: the middle weight, or the mean of the two middle ones.
    median = (weights[len(weights) // 2] + weights[~(len(weights) // 2)]) // 2 if weights else 1
    changed = False
    for host, found in zip(hosts, reported, strict=True):
        weight = median if found is None else found
        changed = changed or host.weight != weight
        host.weight = weight
    return changed
