"""Priorities and weights of endpoints by the locality of the proxy and of the endpoint. Pure.

``ProxyLocalitySettings`` contain all data of a proxy that the result depends on, so that proxies of the same locality
share compiled parts.

Source: Istio's ``pilot/pkg/networking/core/loadbalancer/loadbalancer.go``.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from enum import Enum, auto
from typing import Final

import attrs

from meshd.config.compiler.dataflow import backends_of
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.networking.destination_rule import (
    Failover,
    LoadBalancerSettings,
    LocalityLoadBalancerSetting,
    ZoneAwareLoadBalancerSetting,
)
from meshd.config.model.discovery.localities import (
    NETWORK,
    NODE,
    REGION,
    SUBZONE,
    ZONE,
    Locality,
    TrafficDistribution,
    format_locality,
    matches_locality,
    split_locality,
    with_locality,
)
from meshd.config.model.discovery.membership import Target
from meshd.config.model.discovery.workloads import Backend
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import peer_of
from meshd.protocol.snapshot.cluster import Cluster, Endpoint, Zones

DEFAULT_MIN_CLUSTER_SIZE: Final = 6
"""The minimum number of healthy endpoints for zone-aware load balancing (Envoy)."""

_LOCALITY_LEVELS: Final = 5
"""The number of different results of ``_locality_level``."""
_NO_BALANCER: Final = LoadBalancerSettings()
_DISTRIBUTION_SETTINGS: Final = {
    TrafficDistribution.ZONE: LocalityLoadBalancerSetting(failoverPriority=(NETWORK, REGION, ZONE)),
    TrafficDistribution.NODE: LocalityLoadBalancerSetting(failoverPriority=(NETWORK, REGION, ZONE, SUBZONE, NODE)),
}


class LocalityPriorityMode(Enum):
    """How localities become priorities."""

    NOTHING = auto()
    LOCALITY = auto()
    """Own subzone, zone, region, the failover region, others."""
    REGION = auto()
    """Own region, the failover region, others."""


@attrs.frozen(cache_hash=True)
class ProxyLocalitySettings:
    """The locality settings of one proxy for the endpoints of a cluster."""

    locality: Locality
    shares: tuple[tuple[str, int], ...] = ()
    """``distribute``: localities with their percentages; all others get no requests."""
    preferred: tuple[tuple[str, str], ...] = ()
    """``failoverPriority``: labels with the preferred values, the most important one first."""
    mode: LocalityPriorityMode = LocalityPriorityMode.NOTHING
    failover_region: str | None = None
    """``failover``: the next region after the proxy's own."""
    weighted: bool = False
    """Whether localities of one priority get shares by the weights of their endpoints."""
    min_size: int | None = None
    """The number of healthy endpoints from which zones count."""
    priorities_only: bool = False
    """Only priorities count, because the load that endpoints report decides about their shares."""


@attrs.frozen(cache_hash=True)
class ProxyLocality:
    """The properties of a proxy that matter for localities."""

    locality: Locality
    labels: Mapping[str, str]
    """Its labels, including those of the locality."""


def mesh_uses_locality(config: MeshConfig) -> bool:
    """Whether the mesh's own settings make localities count for services without a rule."""
    default = config.defaultTrafficPolicy
    return bool(
        config.zoneAwareLbSetting is not None
        or config.localityLbSetting.distribute
        or (default is not None and default.outlierDetection is not None)
    )


def locality_settings(
    viewer: ProxyLocality,
    balancer: LoadBalancerSettings | None,
    distribution: TrafficDistribution,
    config: MeshConfig,
    *,
    ejects: bool,
) -> ProxyLocalitySettings | None:
    """The settings of one proxy for one cluster; None if all endpoints are equal.

    Args:
        viewer: The proxy.
        balancer: The settings of the DestinationRule for the cluster.
        distribution: The preference of the service itself.
        config: The mesh's settings, for clusters without other settings.
        ejects: Whether the cluster has outlier detection. Without it the proxy does not notice unhealthy localities,
            so localities have priorities only if the service itself or ``zoneAwareLbSetting`` asks for them.
    """
    balancer = balancer or _NO_BALANCER
    zones, setting = balancer.zoneAwareLbSetting, balancer.localityLbSetting
    # With ``backendUtilization``, localities have no shares (Istio).
    base = ProxyLocalitySettings(viewer.locality, priorities_only=balancer.backendUtilization is not None)
    if zones is None and setting is None:
        setting = _DISTRIBUTION_SETTINGS.get(distribution)
        ejects = ejects or setting is not None
        if setting is None:
            zones, setting = config.zoneAwareLbSetting, config.localityLbSetting
    if zones is not None:
        return _zone_aware_settings(base, viewer, zones) if zones.enabled is not False else None
    if setting is None or setting.enabled is False:
        return None
    if setting.distribute:
        rule = next((each for each in setting.distribute if matches_locality(viewer.locality, each.from_)), None)
        return attrs.evolve(base, shares=tuple(rule.to.items())) if rule is not None else None
    if not ejects:
        return None
    preferred = _preferred_labels(viewer, setting.failoverPriority)
    return attrs.evolve(
        base,
        preferred=preferred,
        mode=LocalityPriorityMode.NOTHING if preferred and not setting.failover else LocalityPriorityMode.LOCALITY,
        failover_region=_failover_region(viewer, setting.failover),
        weighted=bool(setting.failover or preferred),
    )


def _zone_aware_settings(
    base: ProxyLocalitySettings, viewer: ProxyLocality, zones: ZoneAwareLoadBalancerSetting
) -> ProxyLocalitySettings:
    min_cluster_size = DEFAULT_MIN_CLUSTER_SIZE if zones.minClusterSize is None else zones.minClusterSize
    return attrs.evolve(
        base,
        preferred=_preferred_labels(viewer, zones.failoverPriority),
        mode=LocalityPriorityMode.REGION,
        failover_region=_failover_region(viewer, zones.failover),
        min_size=None if base.priorities_only else min_cluster_size,
    )


def _preferred_labels(viewer: ProxyLocality, priority: Iterable[str]) -> tuple[tuple[str, str], ...]:
    """``key=value`` contains the value; for ``key`` it is the value of the proxy's own label."""
    pairs = (each.partition("=") for each in priority)
    return tuple((key, value if has_value else viewer.labels.get(key, "")) for key, has_value, value in pairs)


def _failover_region(viewer: ProxyLocality, failover: Iterable[Failover]) -> str | None:
    return next((each.to for each in failover if each.from_ == viewer.locality.region), None)


CallerKind = tuple[str, str, str]
"""Identifies proxies that call the same service: by app, version and region."""


def caller_kind(labels: Mapping[str, str], name: str, namespace: str, locality: Locality) -> CallerKind:
    """The app, version and region of a workload."""
    peer = peer_of(labels, workload=name, namespace=namespace, principal="")
    return peer.canonical_service, peer.canonical_revision, locality.region


def count_callers(mesh: Mesh, target: Target) -> Mapping[CallerKind, tuple[tuple[str, int], ...]]:
    """The number of workloads that serve a service's port, by locality. They send requests together with this proxy."""
    callers: dict[CallerKind, Counter[str]] = defaultdict(Counter)
    backends = dict(backends_of(mesh, target.service))
    for backend in (each for each in backends.get(target.port.number, ()) if not each.unready):
        locality = split_locality(backend.locality)
        callers[caller_kind(backend.labels, backend.name, backend.namespace, locality)][format_locality(*locality)] += 1
    return {kind: tuple(sorted(counts.items())) for kind, counts in callers.items()}


def with_zones(
    clusters: tuple[Cluster, ...], zones: Zones, min_sizes: tuple[tuple[str, int], ...]
) -> tuple[Cluster, ...]:
    """Clusters with zone-aware load balancing, with the minimum number of healthy endpoints in ``min_sizes``."""
    sizes = dict(min_sizes)
    return tuple(
        attrs.evolve(each, zones=attrs.evolve(zones, min_size=sizes[each.name])) if each.name in sizes else each
        for each in clusters
    )


def prioritize_endpoints(
    endpoints: Sequence[tuple[Backend, Endpoint]], settings: ProxyLocalitySettings
) -> tuple[Endpoint, ...]:
    """A cluster's endpoints with the priorities and weights of a view; some may get no requests."""
    located = [_with_proxy_region(backend, endpoint, settings.locality) for backend, endpoint in endpoints]
    localities = [split_locality(endpoint.locality) for endpoint in located]
    if settings.shares:
        shared = _distribute(located, localities, settings.shares)
        return tuple(attrs.evolve(each, locality_weight=0) for each in shared) if settings.priorities_only else shared
    levels = [
        _LOCALITY_LEVELS * _label_level(with_locality(backend.labels, locality, backend.node), settings.preferred)
        + _locality_level(locality, settings)
        for (backend, _), locality in zip(endpoints, localities, strict=True)
    ]
    # Priorities must be 0, 1, 2..., without gaps.
    order = {level: index for index, level in enumerate(sorted(set(levels)))}
    prioritized = [attrs.evolve(each, priority=order[level]) for each, level in zip(located, levels, strict=True)]
    has_weights = settings.weighted and not settings.priorities_only
    return _with_locality_weights(prioritized) if has_weights else tuple(prioritized)


def _with_proxy_region(backend: Backend, endpoint: Endpoint, local: Locality) -> Endpoint:
    """An EndpointSlice has zones but no regions. Both are in the same cluster, so the region is that of the proxy."""
    region, zone, subzone = split_locality(backend.locality)
    return (
        endpoint
        if region or not zone
        else attrs.evolve(endpoint, locality=format_locality(local.region, zone, subzone))
    )


def _distribute(
    endpoints: Sequence[Endpoint], localities: Sequence[Locality], shares: Iterable[tuple[str, int]]
) -> tuple[Endpoint, ...]:
    """``distribute``: a share for several localities is divided by the weights of their endpoints."""
    totals: Counter[Locality] = Counter()
    for endpoint, locality in zip(endpoints, localities, strict=True):
        totals[locality] += endpoint.weight
    weights: dict[Locality, int] = {}
    for rule, percent in shares:
        matching = [locality for locality in totals if locality not in weights and matches_locality(locality, rule)]
        total = sum(totals[locality] for locality in matching)
        weights |= {locality: math.ceil(totals[locality] * percent / total) for locality in matching}
    return tuple(
        attrs.evolve(endpoint, locality_weight=weights[locality])
        for endpoint, locality in zip(endpoints, localities, strict=True)
        if locality in weights
    )


def _with_locality_weights(endpoints: Sequence[Endpoint]) -> tuple[Endpoint, ...]:
    """With the weights of localities, for priorities that have several."""
    weights: dict[int, Counter[str]] = defaultdict(Counter)
    for each in endpoints:
        weights[each.priority][each.locality] += each.weight
    return tuple(
        attrs.evolve(each, locality_weight=weights[each.priority][each.locality])
        if len(weights[each.priority]) > 1
        else each
        for each in endpoints
    )


def _label_level(labels: Mapping[str, str], preferred: tuple[tuple[str, str], ...]) -> int:
    """0 if all preferred labels match, else higher the earlier the first different label is.

    If the network is the first label, another network has a higher value than all other differences, which still
    count.
    """
    count, network_penalty = len(preferred), 0
    for index, (key, value) in enumerate(preferred):
        if labels.get(key, "") == value:
            continue
        if index == 0 and key == NETWORK:
            network_penalty = count
            continue
        return network_penalty + count - index
    return network_penalty


def _locality_level(locality: Locality, settings: ProxyLocalitySettings) -> int:
    local = settings.locality
    if settings.mode is LocalityPriorityMode.NOTHING:
        return 0
    if locality.region != local.region:
        return 3 if settings.failover_region is None or locality.region == settings.failover_region else 4
    if settings.mode is LocalityPriorityMode.REGION or locality == local:
        return 0
    return 1 if locality.zone == local.zone else 2
