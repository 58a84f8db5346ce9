"""The endpoints of a service's clusters. Pure.

Endpoints in other networks are replaced by the gateways of these networks. Such a gateway forwards mesh mTLS by its
server name, so only endpoints with mesh mTLS are reachable in this way. Source: Istio's
``pilot/pkg/xds/endpoints/ep_filters.go`` (``EndpointsByNetworkFilter``).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import attrs

from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.locality import ProxyLocalitySettings, prioritize_endpoints
from meshd.config.compiler.policies.authn import mode_at
from meshd.config.compiler.usage import Usage
from meshd.config.kinds.fields import Map, grouped
from meshd.config.kinds.security import MutualTLSMode, PeerAuthentication
from meshd.config.model.discovery.clusters import backends_in_cluster, view_of_cluster
from meshd.config.model.discovery.localities import CLUSTER, NETWORK, Locality, format_locality, split_locality
from meshd.config.model.discovery.networks import NetworkGateway, Networks
from meshd.config.model.discovery.services import Service, Source
from meshd.config.model.discovery.split import Split
from meshd.config.model.discovery.workloads import Backend, Backends, selects, version_of
from meshd.config.model.hosts import is_ip
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes, peer_of, spiffe_id
from meshd.config.model.resource import NamedResource
from meshd.incremental.dataflow import Fields, Updatable
from meshd.incremental.persistent import changed_keys
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.cluster import Endpoint, EndpointGroup, Peer

UNREADY_ENDPOINTS_SINCE: Final = 6
"""The snapshot format. An older proxy would send balanced requests to them."""
WEIGHT_PER_PERCENT: Final = 100
"""The weight that the endpoints of a version share for each percent of its traffic."""
UNKNOWN_VERSION: Final = Peer(version="unknown")
"""Calls to an endpoint without telemetry data would count for the version of their subset."""


def knows_unready_endpoints(scope: ProxyAttributes) -> bool:
    """Whether a proxy gets the unready endpoints of headless services."""
    return scope.kind == "sidecar" and not scope.envoy and scope.reads >= UNREADY_ENDPOINTS_SINCE


@attrs.frozen(cache_hash=True)
class NetworkAccess:
    """The properties of a proxy that matter for networks."""

    network: str
    """Its own network; "" if it is unknown."""
    networks: Networks
    is_entry: bool = False
    """Whether it is a gateway into its network. It does not forward requests to further networks, because they could
    come back."""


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


@attrs.define
class _GatewayShare:
    """The endpoints of one locality that are reachable through one gateway."""

    weight: int = 0
    identities: set[str] = attrs.field(factory=set)


def replace_remote_endpoints(
    endpoints: Sequence[tuple[Backend, Endpoint]], network_access: NetworkAccess, *, headless: bool = False
) -> list[tuple[Backend, Endpoint]]:
    """The endpoints of a cluster for a proxy: those of its own network, and gateways instead of the others.

    Clients of a headless service connect to its workloads by address, and a gateway has another one. So the result
    contains gateways only if there are no other endpoints.
    """
    networks, proxy_network = network_access.networks, network_access.network
    scale = networks.scale
    direct: list[tuple[Backend, Endpoint]] = []
    shares: dict[tuple[str, str, NetworkGateway], _GatewayShare] = {}
    for backend, endpoint in endpoints:
        network = networks.network_of(backend.labels, backend.host, backend.cluster)
        gateways = networks.gateways_to(network, backend.cluster) if network != proxy_network else ()
        if not gateways or (network_access.is_entry and not proxy_network):
            direct.append((backend, attrs.evolve(endpoint, weight=endpoint.weight * scale) if scale > 1 else endpoint))
        elif endpoint.mtls and not network_access.is_entry:
            for gateway in gateways:
                share = shares.setdefault((network, endpoint.locality, gateway), _GatewayShare())
                share.weight += endpoint.weight * scale // len(gateways)
                share.identities.add(endpoint.identity)
    return direct if headless and direct else direct + list(_gateway_endpoints(shares.items()))


def _gateway_endpoints(
    shares: Iterable[tuple[tuple[str, str, NetworkGateway], _GatewayShare]],
) -> Iterable[tuple[Backend, Endpoint]]:
    for (network, locality, (host, port)), share in shares:
        # The gateway may forward to any of them; if all have the same identity, the server must have it.
        identity = next(iter(share.identities)) if len(share.identities) == 1 else ""
        backend = Backend(host, port, port, labels=Map({NETWORK: network}), mtls=True, locality=locality)
        yield backend, Endpoint(host, port, share.weight, mtls=True, identity=identity, locality=locality)


def merge_duplicate_gateways(endpoints: tuple[Endpoint, ...]) -> tuple[Endpoint, ...]:
    """Each gateway once, even if it leads to workloads of several localities.

    A proxy identifies endpoints by address, so the gateway cannot appear twice. It gets the first of the priorities,
    and the sum of the weights of all localities there.
    """
    groups = grouped(((each.host, each.port, each.identity), each) for each in endpoints)
    return tuple(same[0] if len(same) == 1 else _merge_endpoints(same) for same in groups.values())


def _merge_endpoints(duplicates: Sequence[Endpoint]) -> Endpoint:
    first = min(each.priority for each in duplicates)
    preferred = [each for each in duplicates if each.priority == first]
    return attrs.evolve(
        preferred[0],
        weight=sum(each.weight for each in preferred),
        locality=_common_locality([split_locality(each.locality) for each in preferred]),
        locality_weight=sum(each.locality_weight for each in preferred),
    )


def _common_locality(localities: Sequence[Locality]) -> str:
    same = [len(set(each)) == 1 for each in zip(*localities, strict=True)]
    common = same.index(False) if False in same else len(same)
    return format_locality(*(part if index < common else "" for index, part in enumerate(localities[0])))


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
    """The clusters that need all endpoints in spite of a Rollout, because the client chooses one."""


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
    of_rollout = {} if split is None else split.subsets
    for number, listed in backends:
        if service.port(number) is None:
            # A Sidecar may import only some of a service's ports.
            continue
        endpoints = [
            (backend, _endpoint(service, backend, policies, caller.trust_domain))
            for backend in listed
            if not _is_unresolved(service, backend) and (not caller.node or backend.node == caller.node)
        ]
        # Endpoints outside of the mesh are reachable from all networks.
        network_access = caller.network_access if service.source is Source.WORKLOADS and not service.external else None
        by_label = grouped((pair, each) for each in endpoints for pair in each[0].labels.items()) if subsets else {}
        for subset, labels in (("", ()), *subsets, *((each, ()) for each in of_rollout)):
            candidates = min((by_label.get(pair, []) for pair in labels), key=len) if labels else endpoints
            chosen = [each for each in candidates if selects(labels, each[0].labels)]
            unready = [each for each in chosen if each[0].unready and caller.knows_unready]
            chosen = [each for each in chosen if not each[0].unready]
            chosen = [each for each in chosen if not each[0].last_choice] or chosen
            name = names.outbound_cluster(number, subset, service.host)
            if split is not None and (not subset or subset in of_rollout) and name not in caller.passthrough:
                chosen = _split_endpoints(chosen, split, subset)
            if network_access is not None:
                chosen = replace_remote_endpoints(chosen, network_access, headless=service.headless)
                chosen = _with_unknown_versions(chosen, endpoints, split, network_access.networks)
            locality = localities.get(name)
            ordered = prioritize_endpoints(chosen, locality) if locality else tuple(each for _, each in chosen)
            if network_access is not None:
                ordered = merge_duplicate_gateways(ordered)
                unready = replace_remote_endpoints(unready, network_access)
            groups.append(EndpointGroup(name, (*ordered, *(each for _, each in unready if each.unready))))
            usage.add(name, groups[-1], len(ordered))
    return tuple(groups)


def _split_endpoints(
    endpoints: list[tuple[Backend, Endpoint]], split: Split, subset: str
) -> list[tuple[Backend, Endpoint]]:
    """The endpoints of a Rollout's subset, or those of both versions with their shares as weights."""

    def select(name: str) -> list[tuple[Backend, Endpoint]]:
        return split.select(endpoints, lambda each: version_of(each[0]), name)

    if subset or split.canary is None:
        return select(subset)
    stable, canary = select(names.STABLE_SUBSET), select(names.CANARY_SUBSET)
    if stable == canary or split.percent == 100:
        return canary
    return [*_with_share(stable, 100 - split.percent), *_with_share(canary, split.percent)]


def _with_share(endpoints: list[tuple[Backend, Endpoint]], percent: int) -> Iterable[tuple[Backend, Endpoint]]:
    scale = percent * WEIGHT_PER_PERCENT / sum(endpoint.weight for _, endpoint in endpoints)
    return ((backend, attrs.evolve(each, weight=max(1, round(each.weight * scale)))) for backend, each in endpoints)


def _with_unknown_versions(
    chosen: list[tuple[Backend, Endpoint]],
    endpoints: list[tuple[Backend, Endpoint]],
    split: Split | None,
    networks: Networks,
) -> list[tuple[Backend, Endpoint]]:
    """The gateway of a network with both versions chooses one itself, so its calls must count for neither."""
    if split is None or split.canary is None:
        return chosen
    ready = (backend for backend, _ in endpoints if not backend.unready)
    versions = grouped((networks.network_of(each.labels, each.host, each.cluster), version_of(each)) for each in ready)
    mixed = [Map({NETWORK: network}) for network, found in versions.items() if {split.stable, split.canary} <= {*found}]
    return [
        (backend, attrs.evolve(each, peer=UNKNOWN_VERSION) if backend.labels in mixed and not backend.name else each)
        for backend, each in chosen
    ]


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
    return Endpoint(
        host=backend.host,
        port=backend.port,
        weight=backend.weight,
        mtls=mtls,
        identity=identity,
        locality=backend.locality,
        peer=_peer(backend, identity),
        hostname=backend.hostname.lower() if service.headless else "",
        unready=backend.unready,
    )


def _peer(backend: Backend, identity: str) -> Peer:
    """The telemetry data of an endpoint; a plain address has none."""
    if not (backend.name or backend.labels or identity):
        return Peer()
    return peer_of(backend.labels, workload=backend.name, namespace=backend.namespace, principal=identity)
