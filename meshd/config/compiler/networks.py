"""The endpoints of instances in other networks. Pure.

An east-west gateway forwards mesh mTLS by its server name, so only instances with mesh mTLS are reachable. Each of them
is an endpoint like a local one, with the addresses of its gateways.

Istio's gateways cannot name an instance. The gateway is then the endpoint for all instances behind it.
Source: Istio's ``pilot/pkg/xds/endpoints/ep_filters.go`` (``EndpointsByNetworkFilter``).
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final
from zlib import crc32

import attrs

from meshd.config.kinds.fields import Map
from meshd.config.model.discovery.localities import NETWORK, Locality, format_locality, split_locality
from meshd.config.model.discovery.networks import NetworkGateway, Networks
from meshd.config.model.discovery.split import Split
from meshd.config.model.discovery.workloads import Backend
from meshd.grouping import grouped
from meshd.protocol.snapshot.cluster import Endpoint, Peer, RemoteNetwork

MAX_GATEWAYS_PER_INSTANCE: Final = 8
"""With a NodePort, each node of a cluster is a gateway. A caller tries all gateways of an instance that is down."""
UNKNOWN_VERSION: Final = Peer(version="unknown")
"""Calls to an endpoint without telemetry data would count for the version of their subset."""

Instances = list[tuple[Backend, Endpoint]]


@attrs.frozen(cache_hash=True)
class NetworkAccess:
    """The properties of a proxy that matter for networks."""

    network: str
    """Its own network; "" if it is unknown."""
    networks: Networks
    is_entry: bool = False
    """Whether it is a gateway into its network. It does not forward requests to further networks, because they could
    come back."""
    names_instances: bool = True
    """Whether the caller can tell a gateway which instance it wants."""

    def without_instances(self) -> NetworkAccess:
        """The value for a caller that cannot name an instance."""
        return attrs.evolve(self, networks=attrs.evolve(self.networks, by_instance=frozenset()), names_instances=False)

    def network_of(self, backend: Backend) -> str:
        return self.networks.network_of(backend.labels, backend.host, backend.cluster)

    def gateways_to(self, backend: Backend) -> tuple[NetworkGateway, ...]:
        """The gateways that lead to an instance; none if the proxy connects to it directly."""
        network = self.network_of(backend)
        if network == self.network or (self.is_entry and not self.network):
            return ()
        return self.networks.gateways_to(network, backend.cluster)


def distinguish_instances(instances: Instances, access: NetworkAccess) -> Instances:
    """The instances of a service, with a scope for each address that several networks use.

    If several networks have a ``db-0``, this name means the one in the caller's network.
    """
    if not access.networks.by_instance:
        return instances
    places = {(backend.host, access.network_of(backend)) for backend, _ in instances}
    network_counts = Counter(host for host, _ in places)
    local_names = {each.hostname for backend, each in instances if each.hostname and not access.gateways_to(backend)}
    distinct = []
    for backend, original in instances:
        endpoint = original
        if network_counts[backend.host] > 1:
            endpoint = attrs.evolve(endpoint, address_scope=access.network_of(backend))
        if endpoint.hostname in local_names and access.gateways_to(backend):
            endpoint = attrs.evolve(endpoint, hostname="")
        distinct.append((backend, endpoint))
    return distinct


def reachable_endpoints(instances: Instances, access: NetworkAccess, *, headless: bool = False) -> Instances:
    """The endpoints with which a proxy reaches these instances."""
    scale = access.networks.scale
    processes = dict(access.networks.processes)
    single: Instances = []
    merged: Instances = []
    for backend, unscaled in instances:
        endpoint = attrs.evolve(unscaled, weight=unscaled.weight * scale) if scale > 1 else unscaled
        gateways = access.gateways_to(backend)
        if not gateways:
            single.append((backend, endpoint))
        elif access.is_entry or not endpoint.mtls:
            continue
        elif (network := access.network_of(backend)) in access.networks.by_instance:
            via = RemoteNetwork(network, _limit_gateways(gateways, endpoint))
            single.append((backend, attrs.evolve(endpoint, via=via, members=f"{processes[network]:08x}")))
        else:
            merged.append((backend, endpoint))
    if headless and single:
        # Clients of a headless service connect to its workloads by address, and a gateway has another one.
        return single
    return [*single, *_gateway_endpoints(merged, access)]


def _limit_gateways(gateways: tuple[NetworkGateway, ...], endpoint: Endpoint) -> tuple[NetworkGateway, ...]:
    group_count = math.ceil(len(gateways) / MAX_GATEWAYS_PER_INSTANCE)
    group = crc32(endpoint.name.encode()) % group_count
    return gateways[group::group_count]


def with_named_instances(
    balanced: tuple[Endpoint, ...], instances: Instances, access: NetworkAccess
) -> tuple[Endpoint, ...]:
    """The endpoints of an east-west gateway: also the instances that only its callers would choose.

    A caller may have other subsets, another locality, or another step of a Rollout.
    """
    known = {each.name for each in balanced}
    others = (each for _, each in reachable_endpoints(instances, access) if each.name not in known)
    return (*balanced, *(attrs.evolve(each, unready=True) for each in others))


# Gateways that choose the instance themselves.


@attrs.define
class _GatewayShare:
    """The endpoints of one locality that are reachable through one gateway."""

    weight: int = 0
    identities: set[str] = attrs.field(factory=set)


def _gateway_endpoints(instances: Instances, access: NetworkAccess) -> Iterator[tuple[Backend, Endpoint]]:
    shares: dict[tuple[str, str, NetworkGateway], _GatewayShare] = {}
    checksums = dict(access.networks.processes)
    for backend, endpoint in instances:
        network = access.network_of(backend)
        description = f"{endpoint.name} {endpoint.weight} {endpoint.peer.version};"
        checksums[network] = crc32(description.encode(), checksums.get(network, 0))
        gateways = access.gateways_to(backend)
        for gateway in gateways:
            share = shares.setdefault((network, endpoint.locality, gateway), _GatewayShare())
            share.weight += endpoint.weight // len(gateways)
            share.identities.add(endpoint.identity)
    for (network, locality, (host, port)), share in shares.items():
        # The gateway may forward to any of them; if all have the same identity, the server must have it.
        identity = next(iter(share.identities)) if len(share.identities) == 1 else ""
        members = f"{checksums[network]:08x}" if access.names_instances else ""
        endpoint = Endpoint(host, port, share.weight, mtls=True, identity=identity, locality=locality, members=members)
        yield Backend(host, port, port, labels=Map({NETWORK: network}), mtls=True, locality=locality), endpoint


def merge_duplicate_gateways(endpoints: tuple[Endpoint, ...]) -> tuple[Endpoint, ...]:
    """Each gateway once, even if it leads to workloads of several localities.

    A proxy identifies endpoints by address, so the gateway cannot appear twice. It gets the first of the priorities,
    and the sum of the weights of all localities there.
    """
    groups = grouped(((each.name, each.identity), each) for each in endpoints)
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


def with_unknown_versions(
    chosen: Instances, endpoints: Instances, split: Split | None, networks: Networks
) -> Instances:
    """The gateway of a network with both versions chooses one itself, so its calls must count for neither."""
    if split is None or split.canary is None:
        return chosen
    ready = (backend for backend, _ in endpoints if not backend.unready)
    versions = grouped(
        (networks.network_of(each.labels, each.host, each.cluster), split.version_of(each.labels)) for each in ready
    )
    mixed = [Map({NETWORK: network}) for network, found in versions.items() if {split.stable, split.canary} <= {*found}]
    return [
        (backend, attrs.evolve(each, peer=UNKNOWN_VERSION) if backend.labels in mixed and not backend.name else each)
        for backend, each in chosen
    ]
