"""Priorities and weights of endpoints by the locality of the proxy and of the endpoint. Pure.

``ProxyLocalitySettings`` contain all data of a proxy that the result depends on, so that proxies of the same locality
share compiled parts.

Source: Istio's ``pilot/pkg/networking/core/loadbalancer/loadbalancer.go``.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from enum import Enum, auto
from typing import Final

import attrs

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
    Parts,
    TrafficDistribution,
    lies_in,
    parts_of,
    with_place,
    written,
)
from meshd.config.model.discovery.membership import Target
from meshd.config.model.discovery.workloads import Backend
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import peer_of
from meshd.protocol.snapshot.cluster import Cluster, Endpoint, Zones

LEAST: Final = 6
"""The minimum number of healthy endpoints for zone-aware load balancing (Envoy)."""

_NEAR: Final = {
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

    here: Parts
    shares: tuple[tuple[str, int], ...] = ()
    """``distribute``: localities with their percentages; all others get no requests."""
    wanted: tuple[tuple[str, str], ...] = ()
    """``failoverPriority``: labels with the preferred values, the most important one first."""
    by: LocalityPriorityMode = LocalityPriorityMode.NOTHING
    towards: str | None = None
    """``failover``: the next region after the proxy's own."""
    weighted: bool = False
    """Whether localities of one priority get shares by the weights of their endpoints."""
    least: int | None = None
    """The number of healthy endpoints from which zones count."""
    weightless: bool = False
    """Only priorities count, because the load that endpoints report decides about their shares."""


@attrs.frozen(cache_hash=True)
class Viewer:
    """The properties of a proxy that matter here."""

    here: Parts
    labels: Mapping[str, str]
    """Its labels, including those of the locality."""


def places(mesh: Mesh, namespace: str) -> Mapping[str, tuple[str, str]]:
    """The localities and nodes of a namespace's workloads by address, as far as documents contain them."""
    return {
        backend.host: (backend.locality if parts_of(backend.locality)[0] else "", backend.node)
        for (_, owner), ports in mesh.backends.items()
        if owner == namespace
        for _, backends in ports
        for backend in backends
        if backend.node or parts_of(backend.locality)[0]
    }


def mesh_uses_locality(config: MeshConfig) -> bool:
    """Whether the mesh's own settings make localities count for services without a rule."""
    default = config.defaultTrafficPolicy
    return bool(
        config.zoneAwareLbSetting is not None
        or config.localityLbSetting.distribute
        or (default is not None and default.outlierDetection is not None)
    )


def view_of(
    viewer: Viewer, said: LoadBalancerSettings | None, near: TrafficDistribution, config: MeshConfig, *, ejects: bool
) -> ProxyLocalitySettings | None:
    """``_view_of``; with ``backendUtilization``, localities have no shares (Istio)."""
    found = _view_of(viewer, said, near, config, ejects=ejects)
    if found is None or said is None or said.backendUtilization is None:
        return found
    return attrs.evolve(found, least=None, weightless=True)


def _view_of(
    viewer: Viewer, said: LoadBalancerSettings | None, near: TrafficDistribution, config: MeshConfig, *, ejects: bool
) -> ProxyLocalitySettings | None:
    """The settings of one proxy for one cluster; None if all endpoints are equal.

    Args:
        viewer: The proxy.
        said: The settings of the DestinationRule for the cluster.
        near: The preference of the service itself.
        config: The mesh's settings, for clusters without other settings.
        ejects: Whether the cluster has outlier detection. Without it the proxy does not notice unhealthy localities,
            so
            localities have priorities only if the service itself or ``zoneAwareLbSetting`` asks for them.
    """
    zones = said.zoneAwareLbSetting if said is not None else None
    places = said.localityLbSetting if said is not None else None
    if zones is None and places is None:
        places = _NEAR.get(near)
        ejects = ejects or places is not None
        if places is None:
            zones, places = config.zoneAwareLbSetting, config.localityLbSetting
    if zones is not None:
        return _by_zone(viewer, zones) if zones.enabled is not False else None
    if places is None or places.enabled is False:
        return None
    if places.distribute:
        rule = next((each for each in places.distribute if lies_in(viewer.here, each.from_)), None)
        return ProxyLocalitySettings(viewer.here, shares=tuple(rule.to.items())) if rule is not None else None
    if not ejects:
        return None
    wanted = _wanted(viewer, places.failoverPriority)
    return ProxyLocalitySettings(
        viewer.here,
        wanted=wanted,
        by=LocalityPriorityMode.NOTHING if wanted and not places.failover else LocalityPriorityMode.LOCALITY,
        towards=_towards(viewer, places.failover),
        weighted=bool(places.failover or wanted),
    )


def _by_zone(viewer: Viewer, zones: ZoneAwareLoadBalancerSetting) -> ProxyLocalitySettings:
    return ProxyLocalitySettings(
        viewer.here,
        wanted=_wanted(viewer, zones.failoverPriority),
        by=LocalityPriorityMode.REGION,
        towards=_towards(viewer, zones.failover),
        least=LEAST if zones.minClusterSize is None else zones.minClusterSize,
    )


def _wanted(viewer: Viewer, priority: Iterable[str]) -> tuple[tuple[str, str], ...]:
    """``key=value`` contains the value; for ``key`` it is the value of the proxy's own label."""
    pairs = (each.partition("=") for each in priority)
    return tuple((key, value if said else viewer.labels.get(key, "")) for key, said, value in pairs)


def _towards(viewer: Viewer, failover: Iterable[Failover]) -> str | None:
    return next((each.to for each in failover if each.from_ == viewer.here[0]), None)


Kind = tuple[str, str, str]
"""Identifies proxies that call the same service: by app, version and region."""


def kind_of(labels: Mapping[str, str], name: str, namespace: str, there: Parts) -> Kind:
    """The same for a workload."""
    peer = peer_of(labels, workload=name, namespace=namespace, principal="")
    return peer.canonical_service, peer.canonical_revision, there[0]


def callers(mesh: Mesh, target: Target) -> Mapping[Kind, tuple[tuple[str, int], ...]]:
    """The number of workloads that serve a service's port, by locality. They send requests together with this proxy."""
    found: dict[Kind, dict[str, int]] = {}
    backends = dict(mesh.backends[target.service.host, target.service.namespace])
    for backend in backends.get(target.port.number, ()):
        there = parts_of(backend.locality)
        counts = found.setdefault(kind_of(backend.labels, backend.name, backend.namespace, there), {})
        counts[written(*there)] = counts.get(written(*there), 0) + 1
    return {kind: tuple(sorted(counts.items())) for kind, counts in found.items()}


def with_zones(clusters: tuple[Cluster, ...], zones: Zones, least: tuple[tuple[str, int], ...]) -> tuple[Cluster, ...]:
    """Clusters with zone-aware load balancing, with the minimum number of healthy endpoints in ``least``."""
    wanted = dict(least)
    return tuple(
        attrs.evolve(each, zones=attrs.evolve(zones, least=wanted[each.name])) if each.name in wanted else each
        for each in clusters
    )


def prioritize_endpoints(
    found: Sequence[tuple[Backend, Endpoint]], view: ProxyLocalitySettings
) -> tuple[Endpoint, ...]:
    """A cluster's endpoints with the priorities and weights of a view; some may get no requests."""
    located = [_located(backend, endpoint, view.here) for backend, endpoint in found]
    places = [parts_of(endpoint.locality) for endpoint in located]
    if view.shares:
        shared = _shared_out(located, places, view.shares)
        return tuple(attrs.evolve(each, locality_weight=0) for each in shared) if view.weightless else shared
    levels = [
        5 * _label_level(with_place(backend.labels, there, backend.node), view.wanted) + _place_level(there, view)
        for (backend, _), there in zip(found, places, strict=True)
    ]
    # Priorities must be 0, 1, 2..., without gaps.
    order = {level: at for at, level in enumerate(sorted(set(levels)))}
    graded = [attrs.evolve(each, priority=order[level]) for each, level in zip(located, levels, strict=True)]
    return _weighted(graded) if view.weighted and not view.weightless else tuple(graded)


def _located(backend: Backend, endpoint: Endpoint, here: Parts) -> Endpoint:
    """An EndpointSlice has zones but no regions. Both are in the same cluster, so the region is that of the proxy."""
    region, zone, subzone = parts_of(backend.locality)
    return endpoint if region or not zone else attrs.evolve(endpoint, locality=written(here[0], zone, subzone))


def _shared_out(
    endpoints: Sequence[Endpoint], places: Sequence[Parts], shares: Iterable[tuple[str, int]]
) -> tuple[Endpoint, ...]:
    """``distribute``: a share for several localities is divided by the weights of their endpoints."""
    own: dict[Parts, int] = {}
    for endpoint, there in zip(endpoints, places, strict=True):
        own[there] = own.get(there, 0) + endpoint.weight
    weights: dict[Parts, int] = {}
    for rule, percent in shares:
        meant = [there for there in own if there not in weights and lies_in(there, rule)]
        total = sum(own[there] for there in meant)
        weights |= {there: math.ceil(own[there] * percent / total) for there in meant}
    return tuple(
        attrs.evolve(endpoint, locality_weight=weights[there])
        for endpoint, there in zip(endpoints, places, strict=True)
        if there in weights
    )


def _weighted(endpoints: Sequence[Endpoint]) -> tuple[Endpoint, ...]:
    """With the weights of localities, for priorities that have several."""
    weights: dict[int, dict[str, int]] = {}
    for each in endpoints:
        of_priority = weights.setdefault(each.priority, {})
        of_priority[each.locality] = of_priority.get(each.locality, 0) + each.weight
    return tuple(
        attrs.evolve(each, locality_weight=weights[each.priority][each.locality])
        if len(weights[each.priority]) > 1
        else each
        for each in endpoints
    )


def _label_level(labels: Mapping[str, str], wanted: tuple[tuple[str, str], ...]) -> int:
    """0 if all preferred labels match, else higher the earlier the first different label is.

    If the network is the first label, another network has a higher value than all other differences, which still
    count.
    """
    count, beyond = len(wanted), 0
    for at, (key, value) in enumerate(wanted):
        if labels.get(key, "") == value:
            continue
        if at == 0 and key == NETWORK:
            beyond = count
            continue
        return beyond + count - at
    return beyond


def _place_level(there: Parts, view: ProxyLocalitySettings) -> int:
    here = view.here
    if view.by is LocalityPriorityMode.NOTHING:
        return 0
    if there[0] != here[0]:
        return 3 if view.towards is None or there[0] == view.towards else 4
    if view.by is LocalityPriorityMode.REGION or there == here:
        return 0
    return 1 if there[1] == here[1] else 2
