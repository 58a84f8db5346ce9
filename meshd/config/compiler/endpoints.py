"""The endpoints of a service's clusters. Pure.

Endpoints in other networks are replaced by the gateways of these networks. Such a gateway forwards mesh mTLS by its
server name, so only endpoints with mesh mTLS are reachable in this way. Source: Istio's
``pilot/pkg/xds/endpoints/ep_filters.go`` (``EndpointsByNetworkFilter``).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import attrs

from meshd.config.compiler import names
from meshd.config.compiler.cache import Fields, ResultCache
from meshd.config.compiler.locality import ProxyLocalitySettings, prioritize_endpoints
from meshd.config.compiler.policies.authn import mode_at
from meshd.config.kinds.fields import Map
from meshd.config.kinds.security import MutualTLSMode, PeerAuthentication
from meshd.config.model.discovery.localities import CLUSTER, NETWORK, Parts, parts_of, written
from meshd.config.model.discovery.networks import NetworkGateway, Networks, as_seen_from
from meshd.config.model.discovery.services import Service, Source
from meshd.config.model.discovery.workloads import Backend, Backends, selects
from meshd.config.model.hosts import is_ip
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes, peer_of, spiffe_id
from meshd.config.model.resource import NamedResource
from meshd.protocol.snapshot.cluster import Endpoint, EndpointGroup, Peer

# Endpoints in other networks, which a proxy reaches through gateways.


@attrs.frozen(cache_hash=True)
class NetworkAccess:
    """The properties of a proxy that matter for networks."""

    here: str
    """Its own network; "" if it is unknown."""
    networks: Networks
    leads_in: bool = False
    """Whether it is a gateway into its network. It does not forward requests to further networks, because they could
    come back."""


def with_cluster_and_network(mesh: Mesh, scope: ProxyAttributes, memo: ResultCache) -> tuple[Mesh, ProxyAttributes]:
    """The mesh as the proxy's cluster sees it, and the proxy with the labels of its cluster and network."""
    labels = dict(scope.labels)
    named = labels.get(CLUSTER, "") or mesh.home
    cluster = "" if named == mesh.home else named
    network = mesh.networks.network_of(labels, scope.address, cluster)
    known = {name: value for name, value in ((CLUSTER, named), (NETWORK, network)) if value}
    if known.items() - labels.items():
        scope = attrs.evolve(scope, labels=(labels | known).items())
    return (memo.varied(mesh, _seen_from, cluster) if mesh.clusters else mesh), scope


def _seen_from(mesh: Mesh, cluster: str) -> Fields:
    """The services that this cluster sees differently from the mesh as a whole."""
    services, backends = as_seen_from(cluster, mesh.services, mesh.backends, mesh.config.serviceSettings)
    found = Mesh(services=services, backends=backends)
    return {name: getattr(found, name) for name in ("services", "backends", "serving", "by_host", "clusters")}


@attrs.define
class _Led:
    """The endpoints of one locality that are reachable through one gateway."""

    weight: int = 0
    identities: set[str] = attrs.field(factory=set)


def replace_remote_endpoints(
    found: Sequence[tuple[Backend, Endpoint]], crossing: NetworkAccess, *, headless: bool = False
) -> list[tuple[Backend, Endpoint]]:
    """The endpoints of a cluster for a proxy: those of its own network, and gateways instead of the others.

    Clients of a headless service connect to its workloads by address, and a gateway has another one. So the result
    contains gateways only if there are no other endpoints.
    """
    networks, here = crossing.networks, crossing.here
    scale = networks.scale
    reached: list[tuple[Backend, Endpoint]] = []
    led: dict[tuple[str, str, NetworkGateway], _Led] = {}
    for backend, endpoint in found:
        network = networks.network_of(backend.labels, backend.host, backend.cluster)
        ways = networks.ways_into(network, backend.cluster) if network != here else ()
        if not ways or (crossing.leads_in and not here):
            reached.append((backend, attrs.evolve(endpoint, weight=endpoint.weight * scale) if scale > 1 else endpoint))
        elif endpoint.mtls and not crossing.leads_in:
            for way in ways:
                by = led.setdefault((network, endpoint.locality, way), _Led())
                by.weight += endpoint.weight * scale // len(ways)
                by.identities.add(endpoint.identity)
    return reached if headless and reached else reached + list(_gateways(led.items()))


def _gateways(led: Iterable[tuple[tuple[str, str, NetworkGateway], _Led]]) -> Iterable[tuple[Backend, Endpoint]]:
    for (network, locality, (host, port)), by in led:
        # The gateway may forward to any of them; if all have the same identity, the server must have it.
        identity = next(iter(by.identities)) if len(by.identities) == 1 else ""
        backend = Backend(host, port, port, labels=Map({NETWORK: network}), mtls=True, locality=locality)
        yield backend, Endpoint(host, port, by.weight, mtls=True, identity=identity, locality=locality)


def merge_duplicate_gateways(endpoints: tuple[Endpoint, ...]) -> tuple[Endpoint, ...]:
    """Each gateway once, even if it leads to workloads of several localities.

    A proxy identifies endpoints by address, so the gateway cannot appear twice. It gets the first of the priorities,
    and the sum of the weights of all localities there.
    """
    found: dict[tuple[str, int, str], list[Endpoint]] = {}
    for each in endpoints:
        found.setdefault((each.host, each.port, each.identity), []).append(each)
    return tuple(alike[0] if len(alike) == 1 else _as_one(alike) for alike in found.values())


def _as_one(alike: Sequence[Endpoint]) -> Endpoint:
    first = min(each.priority for each in alike)
    meant = [each for each in alike if each.priority == first]
    return attrs.evolve(
        meant[0],
        weight=sum(each.weight for each in meant),
        locality=_shared([parts_of(each.locality) for each in meant]),
        locality_weight=sum(each.locality_weight for each in meant),
    )


def _shared(places: Sequence[Parts]) -> str:
    """The common part of these localities."""
    same = [len(set(each)) == 1 for each in zip(*places, strict=True)]
    known = same.index(False) if False in same else len(same)
    return written(*(part if at < known else "" for at, part in enumerate(places[0])))


# The endpoints of a service's clusters.

SubsetLabels = tuple[tuple[str, tuple[tuple[str, str], ...]], ...]
"""Name and labels of each subset."""


@attrs.frozen(cache_hash=True)
class Caller:
    """The properties of the client's proxy that endpoints depend on."""

    trust_domain: str
    views: tuple[tuple[str, ProxyLocalitySettings], ...] = ()
    """The locality settings for clusters that have any."""
    crossing: NetworkAccess | None = None
    """Set if the mesh has several networks."""
    node: str = ""
    """Set if only endpoints on the caller's node may be used."""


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
    groups = []
    views = dict(caller.views)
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
        crossing = caller.crossing if service.source is Source.WORKLOADS and not service.external else None
        for subset, labels in (("", ()), *subsets):
            chosen = [each for each in endpoints if selects(labels, each[0].labels)]
            chosen = [each for each in chosen if not each[0].last_choice] or chosen
            if crossing is not None:
                chosen = replace_remote_endpoints(chosen, crossing, headless=service.headless)
            name = names.outbound_cluster(number, subset, service.host)
            view = views.get(name)
            shown = tuple(endpoint for _, endpoint in chosen) if view is None else prioritize_endpoints(chosen, view)
            groups.append(EndpointGroup(name, shown if crossing is None else merge_duplicate_gateways(shown)))
    return tuple(groups)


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
    )


def _peer(backend: Backend, identity: str) -> Peer:
    """The telemetry data of an endpoint; a plain address has none."""
    if not (backend.name or backend.labels or identity):
        return Peer()
    return peer_of(backend.labels, workload=backend.name, namespace=backend.namespace, principal=identity)
