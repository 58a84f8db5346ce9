"""Completes a compiled outbound side with the parts that change when endpoints move. Pure.

These parts are the endpoints of services, and the reasons why a service has none. Everything else is in a ``StaticOutbound``,
which a move does not affect. So the work for a move does not depend on the number of services.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from operator import attrgetter
from typing import Final

import attrs

from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.excerpts import FOLLOWED, ROUTES, RULES, SERVICES, MeshChange, depend_on_members, excerpt_of
from meshd.config.compiler.view import ProxyView, SharedView
from meshd.config.compiler.visibility import replaced_routes
from meshd.config.model.discovery.clusters import Endpoints
from meshd.config.model.mesh import Mesh
from meshd.incremental.dataflow import Fields, Updatable
from meshd.incremental.lists import splice
from meshd.incremental.persistent import changed_keys
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup, by_cluster
from meshd.protocol.snapshot.encoder import SnapshotHalf

MAX_SELECTED_CLUSTERS: Final = 100
"""A gateway with more clusters takes their endpoints from those of all services, so a new cluster needs no other work."""

_CLUSTER: Final = attrgetter("cluster")
_Callers = tuple[SharedView, frozenset[str] | None]
"""The fields of a ``StaticOutbound`` that endpoints depend on."""


@attrs.frozen
class StaticOutbound:
    """An outbound side without the endpoints of services, and without the reasons why a service has none."""

    half: SnapshotHalf
    """Its endpoints are only those that patches and providers have added."""
    shared_view: SharedView
    refused: frozenset[str] = frozenset()
    """The clusters that must have no endpoints."""
    routed: frozenset[str] | None = None
    """The clusters that need endpoints; None for those of all visible services."""
    _last: list[tuple[Mapping[tuple[str, str], str], tuple[Cluster, ...]]] = attrs.field(
        factory=list, init=False, eq=False, repr=False
    )
    """The last reasons, and the clusters with them."""

    @cached_property
    def _positions(self) -> Mapping[tuple[str, str], list[int]]:
        positions: dict[tuple[str, str], list[int]] = {}
        for index, cluster in enumerate(self.half.snapshot.clusters):
            if cluster.name not in self.refused:
                positions.setdefault((cluster.service, cluster.service_namespace), []).append(index)
        return positions

    def clusters(self, problems: Mapping[tuple[str, str], str]) -> tuple[Cluster, ...]:
        """The clusters with these reasons. Those whose reason is the same as the last time stay the same objects."""
        base = self.half.snapshot.clusters
        before, clusters = self._last[0] if self._last else ({}, base)
        changed = [(index, key) for key in changed_keys(before, problems) for index in self._positions.get(key, ())]
        if changed:
            result = list(clusters)
            for index, key in changed:
                result[index] = (
                    attrs.evolve(base[index], health_problem=problems[key]) if key in problems else base[index]
                )
            clusters = tuple(result)
        self._last[:] = [(problems, clusters)]
        return clusters

    def endpoints(self, of_services: tuple[EndpointGroup, ...]) -> tuple[EndpointGroup, ...]:
        """All endpoints, from those of the services."""
        added = self.half.snapshot.endpoints
        if not added and not self.refused:
            return of_services
        groups = list(of_services)
        for empty in self._empty:
            if (index := _position(groups, empty.cluster)) is not None:
                groups[index] = empty
        for group in added:
            if _position(groups, group.cluster) is None:
                insort(groups, group, key=_CLUSTER)
        return tuple(groups)

    @cached_property
    def _empty(self) -> tuple[EndpointGroup, ...]:
        return tuple(EndpointGroup(name, ()) for name in self.refused)


def complete_outbound(mesh: Mesh, outbound: StaticOutbound, flow: MeshDataflow) -> SnapshotHalf:
    """The whole outbound side."""
    routed = outbound.routed
    if routed is None or len(routed) <= MAX_SELECTED_CLUSTERS:
        groups = flow.call(_endpoints, mesh, (outbound.shared_view, routed), flow)
    else:
        all_groups = flow.call(_endpoints, mesh, (outbound.shared_view, None), flow)
        groups = tuple([each for each in all_groups if each.cluster in routed])
    return outbound.half.evolve(clusters=outbound.clusters(mesh.health_problems), endpoints=outbound.endpoints(groups))


def _position(groups: Sequence[EndpointGroup], cluster: str) -> int | None:
    index = bisect_left(groups, cluster, key=_CLUSTER)
    return index if index < len(groups) and groups[index].cluster == cluster else None


def _groups(view: ProxyView, hosts: Iterable[str], routed: frozenset[str] | None) -> Iterator[EndpointGroup]:
    for host in hosts:
        service = view.services.get(host)
        # A sidecar has no cluster for an alias.
        if service is not None and (routed is not None or host not in view.aliases):
            yield from (each for each in view.endpoints(service) if routed is None or each.cluster in routed)


def _find_endpoints(mesh: Mesh, callers: _Callers, flow: MeshDataflow) -> tuple[EndpointGroup, ...]:
    shared_view, routed = callers
    view = ProxyView(mesh, shared_view.scope, flow, shared_view)
    if view.sees_all_hosts:
        depend_on_members(mesh, flow)
    hosts = view.services if routed is None else {name.rpartition("|")[2] for name in routed}
    return by_cluster(_groups(view, hosts, routed))


def _update_endpoints(
    groups: tuple[EndpointGroup, ...], before: Fields, mesh: Mesh, callers: _Callers, flow: MeshDataflow
) -> tuple[EndpointGroup, ...] | None:
    shared_view, routed = callers
    view = ProxyView(mesh, shared_view.scope, flow, shared_view)
    if _has_same_services(before, view):
        return _move_endpoints(groups, before["backends"], view, routed)
    change = MeshChange(before, mesh, flow) if view.sees_all_hosts else None
    if change is None or (hosts := change.service_hosts(lambda _: True)) is None:
        return None
    old, new = (_groups(view.with_mesh(each), hosts, routed) for each in change.excerpts(hosts))
    return splice(groups, old, new, _CLUSTER)


def _has_same_services(before: Fields, view: ProxyView) -> bool:
    mesh = view.mesh
    if before[SERVICES] is not mesh.services or before[RULES] is not mesh.destination_rules:
        return False
    return view.sees_all_hosts or replaced_routes(before[ROUTES], mesh.virtual_services) is not None


def _move_endpoints(
    groups: tuple[EndpointGroup, ...], before: Endpoints, view: ProxyView, routed: frozenset[str] | None
) -> tuple[EndpointGroup, ...] | None:
    """The same groups with the new endpoints of the services that changed; None if a cluster has got or lost its group."""
    after = view.mesh.backends
    moved = changed_keys(before, after)
    if any([port for port, _ in before.get(key, ())] != [port for port, _ in after.get(key, ())] for key in moved):
        return None
    hosts = {host for host, _ in moved}
    if view.sees_all_hosts:
        view = view.with_mesh(excerpt_of(view.mesh, hosts, view.flow))
    new = list(_groups(view, hosts, routed))
    old = [groups[index] for each in new if (index := _position(groups, each.cluster)) is not None]
    return splice(groups, old, new, _CLUSTER) if len(old) == len(new) else None


_endpoints: Final = Updatable(_find_endpoints, FOLLOWED, _update_endpoints)
