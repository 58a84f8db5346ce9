"""The endpoints of a service's clusters. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import attrs

from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.locality import ProxyLocalitySettings, prioritize_endpoints
from meshd.config.compiler.networks import (
    Instances,
    NetworkAccess,
    distinguish_instances,
    merge_duplicate_gateways,
    reachable_endpoints,
    with_named_instances,
    with_unknown_versions,
)
from meshd.config.compiler.policies.authn import mode_at
from meshd.config.compiler.tunnels import TunnelAccess, through_own_tunnel, with_tunnelled_instances
from meshd.config.compiler.usage import Usage
from meshd.config.kinds.security import MutualTLSMode, PeerAuthentication
from meshd.config.model.discovery.clusters import backends_in_cluster, view_of_cluster
from meshd.config.model.discovery.localities import CLUSTER, NETWORK
from meshd.config.model.discovery.services import Service, Source
from meshd.config.model.discovery.split import Split
from meshd.config.model.discovery.workloads import Backend, Backends, selects
from meshd.config.model.hosts import is_ip
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes, peer_of, spiffe_id
from meshd.config.model.resource import NamedResource
from meshd.grouping import grouped
from meshd.incremental.dataflow import Fields, Updatable
from meshd.incremental.persistent import changed_keys
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.cluster import Endpoint, EndpointGroup, Peer
from meshd.protocol.snapshot.instances import is_machine_local

WEIGHT_PER_PERCENT: Final = 100
"""The weight that the endpoints of a version share for each percent of its traffic."""


def knows_unready_endpoints(scope: ProxyAttributes) -> bool:
    """Whether a proxy gets the unready endpoints of headless services."""
    return scope.kind == "sidecar" and not scope.envoy


_CLUSTER_FIELDS: Final = ("services", "backends", "serving", "by_host", "clusters")


def with_cluster_and_network(mesh: Mesh, scope: ProxyAttributes, flow: MeshDataflow) -> tuple[Mesh, ProxyAttributes]:
    """The mesh as the proxy's cluster sees it, and the proxy with the labels of its cluster and network."""
    labels = dict(scope.labels)
    cluster_name = labels.get(CLUSTER, "") or mesh.home
    cluster = "" if cluster_name == mesh.home else cluster_name
    network = mesh.networks.network_of(labels, scope.address, cluster)
    defaults = {name: value for name, value in ((CLUSTER, cluster_name), (NETWORK, network)) if value}
    if defaults.items() - labels.items():
        scope = attrs.evolve(scope, labels=(labels | defaults).items())
    return (flow.view(mesh, _CLUSTER_FIELDS, _cluster_fields, cluster) if mesh.clusters else mesh), scope


def _find_cluster_fields(mesh: Mesh, cluster: str) -> Fields:
    """The services that this cluster sees differently from the mesh as a whole."""
    services, backends = view_of_cluster(cluster, mesh.services, mesh.backends, mesh.config.serviceSettings)
    found = Mesh(services=services, backends=backends)
    return {name: getattr(found, name) for name in _CLUSTER_FIELDS}


def _update_cluster_fields(fields: Fields, before: Fields, mesh: Mesh, cluster: str) -> Fields:
    changed = {}
    for key in changed_keys(before["backends"], mesh.backends):
        host, namespace = key
        changed[key] = all_backends = mesh.backends[key]
        for service in sorted(mesh.by_host[host], key=lambda each: each.age_key):
            if service.namespace == namespace:
                changed[key] = (
                    backends_in_cluster(cluster, service, all_backends, mesh.config.serviceSettings) or changed[key]
                )
    backends = fields["backends"].updated(changed)
    return {**fields, "backends": backends, "serving": fields["serving"].moved(backends)}


_cluster_fields: Final = Updatable(_find_cluster_fields, ("backends",), _update_cluster_fields)


SubsetLabels = tuple[tuple[str, tuple[tuple[str, str], ...]], ...]
"""Name and labels of each subset."""


@attrs.frozen(cache_hash=True)
class Caller:
    """The properties of the client's proxy that endpoints depend on."""

    trust_domain: str
    localities: tuple[tuple[str, ProxyLocalitySettings], ...] = ()
    """The locality settings for clusters that have any."""
    network_access: NetworkAccess | None = None
    """Set if the mesh has several networks."""
    node: str = ""
    """Set if only endpoints on the caller's node may be used."""
    knows_unready: bool = False
    passthrough: tuple[str, ...] = ()
    """The clusters whose client chooses the address. They need all endpoints in spite of a Rollout."""
    tunnel: TunnelAccess | None = None
    relay_machine: str | None = None
    """The ``ProxyAttributes.machine`` of a gateway that relays the bytes of other machines."""


def compile_endpoints(
    service: Service,
    backends: Backends,
    subsets: SubsetLabels,
    policies: tuple[NamedResource[PeerAuthentication], ...],
    caller: Caller,
) -> tuple[EndpointGroup, ...]:
    """The endpoints of all clusters of a service.

    Args:
        service: The service.
        backends: The backends of its ports.
        subsets: Its subsets; one without labels has all endpoints.
        policies: The PeerAuthentications that may apply to its workloads.
        caller: The proxy of the client.
    """
    # One service alone can exceed the limit many times.
    groups, usage = [], Usage()
    localities, split = dict(caller.localities), service.split
    for number, listed in backends:
        if service.port(number) is None:
            # A Sidecar may import only some of a service's ports.
            continue
        endpoints = [
            (backend, _endpoint(service, backend, policies, caller.trust_domain))
            for backend in listed
            if not _is_unresolved(service, backend) and _may_call(caller, backend)
        ]
        # Endpoints outside of the mesh are reachable from all networks.
        is_in_mesh = service.source is Source.WORKLOADS and not service.external
        network_access = caller.network_access if is_in_mesh else None
        if any(each.tunnel for each in listed):
            endpoints = with_tunnelled_instances(endpoints, caller.tunnel)
        if network_access is not None:
            endpoints = distinguish_instances(endpoints, network_access)
        by_label = grouped((pair, each) for each in endpoints for pair in each[0].labels.items()) if subsets else {}
        for subset, labels, part in _with_rollout_subsets(subsets, split):
            candidates = min((by_label.get(pair, []) for pair in labels), key=len) if labels else endpoints
            chosen = [each for each in candidates if selects(labels, each[0].labels)]
            unready = [each for each in chosen if each[0].unready and caller.knows_unready]
            chosen = [each for each in chosen if not each[0].unready]
            name = names.with_rollout(names.outbound_cluster(number, subset, service.host), part)
            if split is None or name in caller.passthrough:
                chosen = _preferred(chosen)
            else:
                allowed = [each for each in chosen if not split.is_blocked(each[0].labels, dict(labels))]
                chosen = _split_endpoints(_preferred(allowed), split, part)
            access = network_access
            if access is not None:
                if name in caller.passthrough:
                    # The address that the client has chosen does not tell the network.
                    access = access.without_instances()
                chosen = reachable_endpoints(chosen, access, headless=service.headless)
                chosen = with_unknown_versions(chosen, endpoints, split, access.networks)
                unready = reachable_endpoints(unready, access)
            if caller.tunnel is not None and is_in_mesh:
                chosen, unready = (through_own_tunnel(each, caller.tunnel) for each in (chosen, unready))
            ordered = _order_endpoints(chosen, localities.get(name), access, [] if subset or part else endpoints)
            groups.append(EndpointGroup(name, (*ordered, *(each for _, each in unready if each.unready))))
            usage.add(name, groups[-1], len(ordered))
    return tuple(groups)


def _may_call(caller: Caller, backend: Backend) -> bool:
    if caller.node and backend.node != caller.node:
        return False
    if caller.relay_machine is None or not is_machine_local(backend.host):
        return True
    # Such an address of another machine would open the gateway's own machine to its callers.
    return bool(backend.machine) and backend.machine == caller.relay_machine


def _preferred(endpoints: list[tuple[Backend, Endpoint]]) -> list[tuple[Backend, Endpoint]]:
    return [each for each in endpoints if not each[0].last_choice] or endpoints


def _with_rollout_subsets(
    subsets: SubsetLabels, split: Split | None
) -> Iterable[tuple[str, tuple[tuple[str, str], ...], str]]:
    """The subset of each cluster with its labels, and the Rollout's subset within it."""
    yield "", (), ""
    for subset, labels in subsets:
        parts = () if split is None else split.subsets_within(dict(labels))
        yield from ((subset, labels, part) for part in ("", *parts))
    if split is not None:
        yield from (("", (), part) for part in split.subsets)


def _order_endpoints(
    chosen: Instances, locality: ProxyLocalitySettings | None, access: NetworkAccess | None, exposed: Instances
) -> tuple[Endpoint, ...]:
    """The endpoints with their priorities. ``exposed``: the instances that the callers of a gateway can name."""
    ordered = prioritize_endpoints(chosen, locality) if locality else tuple(each for _, each in chosen)
    if access is None:
        return ordered
    ordered = merge_duplicate_gateways(ordered)
    if access.is_entry and access.names_instances:
        return with_named_instances(ordered, exposed, access)
    return ordered


def _split_endpoints(
    endpoints: list[tuple[Backend, Endpoint]], split: Split, subset: str
) -> list[tuple[Backend, Endpoint]]:
    """The endpoints of a Rollout's subset, or those of both versions with their shares as weights."""
    split = split.for_instances([backend.labels for backend, _ in endpoints])

    def select(name: str) -> list[tuple[Backend, Endpoint]]:
        return split.select(endpoints, lambda each: split.version_of(each[0].labels), name)

    if subset or split.canary is None:
        return select(subset)
    stable, canary = select(names.STABLE_SUBSET), select(names.CANARY_SUBSET)
    if stable == canary or split.percent == 100:
        return canary
    return [*_with_share(stable, 100 - split.percent), *_with_share(canary, split.percent)]


def _with_share(endpoints: list[tuple[Backend, Endpoint]], percent: int) -> Iterable[tuple[Backend, Endpoint]]:
    scale = percent * WEIGHT_PER_PERCENT / sum(endpoint.weight for _, endpoint in endpoints)
    return ((backend, attrs.evolve(each, weight=max(1, round(each.weight * scale)))) for backend, each in endpoints)


def _is_unresolved(service: Service, backend: Backend) -> bool:
    """Whether this is the name of a ServiceEntry without endpoints, although the proxy must not resolve it with DNS."""
    return service.source is Source.WORKLOADS and backend.host == service.host and not is_ip(backend.host)


def _endpoint(
    service: Service, backend: Backend, policies: tuple[NamedResource[PeerAuthentication], ...], trust_domain: str
) -> Endpoint:
    identity = spiffe_id(trust_domain, backend.namespace, backend.service_account) if backend.service_account else ""
    mtls = backend.mtls and (
        mode_at(policies, backend.namespace, tuple(backend.labels.items()), backend.app_port)
        is not MutualTLSMode.DISABLE
    )
    peer = _peer(backend, identity)
    if service.split is not None:
        # Proxies report their calls by this version.
        peer = attrs.evolve(peer, version=service.split.version_of(backend.labels))
    return Endpoint(
        host=backend.host,
        port=backend.port,
        weight=backend.weight,
        mtls=mtls,
        identity=identity,
        locality=backend.locality,
        peer=peer,
        hostname=backend.hostname.lower() if service.headless else "",
        unready=backend.unready,
    )


def _peer(backend: Backend, identity: str) -> Peer:
    """The telemetry data of an endpoint; a plain address has none."""
    if not (backend.name or backend.labels or identity):
        return Peer()
    return peer_of(backend.labels, workload=backend.name, namespace=backend.namespace, principal=identity)
