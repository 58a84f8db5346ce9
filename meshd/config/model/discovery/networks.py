"""Meshes with several networks: the network of each workload, and the gateways between networks. Pure.

The network of a workload comes from its field ``network`` or its label, else from its cluster (the label of the
cluster's system namespace, or MeshNetworks), else from its address, if MeshNetworks has the address ranges.
MeshNetworks also names the gateways, or they are Kubernetes Services with the label of a network. Source: Istio's
``pilot/pkg/model/network.go`` and ``pilot/pkg/serviceregistry/kube/controller/network.go``.
"""

from __future__ import annotations

import ipaddress
import math
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from functools import cache
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import Map, look_up, look_up_list
from meshd.config.kinds.gateway_api.gateway import Listener
from meshd.config.kinds.kubernetes import Service as KubernetesService
from meshd.config.kinds.mesh.config import MeshNetworks
from meshd.config.kinds.registry import GATEWAY_API
from meshd.config.model.discovery.localities import NETWORK
from meshd.config.model.hosts import DOMAIN, SYSTEM_NAMESPACES, is_ip, service_host
from meshd.config.yaml.document import Document
from meshd.grouping import grouped
from meshd.text import json_object

GATEWAY_PORT: Final = 15443
"""The port of the gateways between networks in Istio's installation."""
PORT_LABEL: Final = "networking.istio.io/gatewayPort"
NODE_SELECTOR: Final = "traffic.istio.io/nodeSelector"
"""Annotation of a gateway's Service of type NodePort: labels of its nodes, as JSON; ``{}`` selects all."""
LISTENER_MODE: Final = "gateway.istio.io/listener-protocol"
AUTO_PASSTHROUGH: Final = "auto-passthrough"
"""The value of a listener option of the Gateway API that marks a listener for clients of other networks."""
ADDRESSES_CONFIG_MAP: Final = "meshd-gateway-addresses"
"""The ConfigMap in the root namespace with the resolved addresses of gateways. The control plane creates it."""
DEFAULT_CLUSTER_NAME: Final = "Kubernetes"
"""The name of a cluster without a configured name (Istio)."""

NetworkGateway = tuple[str, int]
"""Address and port of a gateway."""


@attrs.frozen(cache_hash=True)
class Networks:
    """The networks; empty if all workloads reach each other directly."""

    gateways: tuple[tuple[str, tuple[NetworkGateway, ...]], ...] = ()
    """The gateways of each network."""
    blocks: tuple[tuple[str, str], ...] = ()
    """Address ranges (CIDR) with their network, the smallest first."""
    clusters: tuple[tuple[str, str], ...] = ()
    """Clusters that are in one network, with this network; "" is the cluster of the control plane."""
    by_cluster: tuple[tuple[tuple[str, str], tuple[NetworkGateway, ...]], ...] = ()
    """The gateways that a cluster has to another network, by cluster and network."""
    services: tuple[tuple[str, str, tuple[str, str]], ...] = ()
    """The Services of gateways: the network, the cluster, and the Service's host and namespace."""
    by_instance: frozenset[str] = frozenset()
    """The networks in which callers can choose an instance: see ``announcements.py``."""
    partly_announced: frozenset[str] = frozenset()
    """The networks in which they cannot, although some gateways support it."""
    processes: tuple[tuple[str, int], ...] = ()
    """For each network, a checksum of its running gateways."""

    def __bool__(self) -> bool:
        return bool(self.gateways)

    def gateways_to(self, network: str, cluster: str = "") -> tuple[NetworkGateway, ...]:
        """The gateways to a network: those in the cluster of the workload, if there are any."""
        of_cluster = (entries for (name, owner), entries in self.by_cluster if (name, owner) == (network, cluster))
        return next(of_cluster, ()) or next((entries for name, entries in self.gateways if name == network), ())

    @property
    def scale(self) -> int:
        """The factor for weights, so that each can be divided among gateways that choose the instance."""
        counts = [len(entries) for name, entries in self.gateways if name not in self.by_instance]
        counts += [len(entries) for (name, _), entries in self.by_cluster if name not in self.by_instance]
        return math.lcm(*counts)

    def network_of(self, labels: Mapping[str, str], address: str, cluster: str = "") -> str:
        """The network of a workload; "" if it is unknown."""
        if network := labels.get(NETWORK, ""):
            return network
        if self.clusters and (network := next((name for owner, name in self.clusters if owner == cluster), "")):
            return network
        return _network_of_address(self.blocks, address) if self.blocks and address else ""


@cache
def _parse_block(block: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
    return ipaddress.ip_network(block, strict=False)


def _network_of_address(blocks: tuple[tuple[str, str], ...], address: str) -> str:
    try:
        parsed = ipaddress.ip_address(address)
    except ValueError:
        return ""
    return next((name for block, name in blocks if parsed in _parse_block(block)), "")


def networks_of(
    settings: MeshNetworks | None,
    services: Iterable[Document],
    *,
    namespaces: Iterable[Document] = (),
    home: str = "",
    resolved: Mapping[str, str] = Map(),
    gateways: Iterable[Document] = (),
    nodes: Iterable[Document] = (),
) -> Networks:
    """The networks from the mesh's settings, the clusters' system namespaces and the Services of gateways.

    Args:
        settings: The settings.
        services: The Services of all clusters.
        namespaces: The namespaces of all clusters.
        home: The name of the control plane's cluster.
        resolved: The resolved names of gateways, each with its addresses, separated by spaces; unresolved names are
            omitted.
        gateways: Gateways of the Gateway API.
        nodes: The nodes of all clusters.
    """
    networks = settings.networks if settings is not None else Map[str, Any]()
    entries: dict[tuple[str, str], set[NetworkGateway]] = {}
    by_service: dict[str, list[_GatewayService]] = {}
    blocks: list[tuple[str, str]] = []
    clusters: dict[str, str] = {}
    for name, network in networks.items():
        blocks += [(each.fromCidr, name) for each in network.endpoints if each.fromCidr and _is_block(each.fromCidr)]
        registries = (each.fromRegistry for each in network.endpoints if each.fromRegistry)
        listed = frozenset("" if each == (home or DEFAULT_CLUSTER_NAME) else each for each in registries)
        clusters |= {cluster: name for cluster in sorted(listed) if cluster not in clusters}
        for gateway in network.gateways:
            if gateway.address:
                pairs = ((address, gateway.port) for address in _addresses(gateway.address, resolved))
                entries.setdefault((name, ""), set()).update(pairs)
            elif gateway.registryServiceName:
                # If the control plane's cluster has no configured name, any registry name can mean it.
                owners = listed if home else listed and listed | {""}
                by_service.setdefault(gateway.registryServiceName, []).append(
                    _GatewayService(name, gateway.port, owners)
                )
    clusters |= dict(_networks_from_namespaces(namespaces))
    of_gateways = []
    for service in _documents_of_clusters(services):
        for network_name, port in _networks_of_service(service, by_service):
            of_gateways.append((network_name, service.cluster, _service_key(service)))
            pairs = ((address, port) for each in external_addresses(service) for address in _addresses(each, resolved))
            entries.setdefault((network_name, service.cluster), set()).update(pairs)
            entries[network_name, service.cluster].update(_node_port_addresses(service, port, nodes))
    for gateway in gateways:
        for host, port in _listener_addresses(gateway):
            pairs = ((address, port) for address in _addresses(host, resolved))
            entries.setdefault((gateway.labels[NETWORK], gateway.cluster), set()).update(pairs)
    return Networks(
        _gateways_by_network(entries),
        tuple(sorted(blocks, key=lambda each: (-_parse_block(each[0]).prefixlen, each))),
        tuple(sorted(clusters.items())),
        _gateways_by_cluster(entries),
        tuple(sorted(of_gateways)),
    )


def _service_key(service: Document) -> tuple[str, str]:
    return service_host(service.name, service.namespace), service.namespace


@attrs.frozen
class _GatewayService:
    """A gateway that MeshNetworks names as a Service, in these clusters or in any."""

    network: str
    port: int
    clusters: frozenset[str]


def _documents_of_clusters(documents: Iterable[Document]) -> Iterator[Document]:
    for document in documents:
        yield document
        yield from document.elsewhere


def _networks_from_namespaces(namespaces: Iterable[Document]) -> Iterator[tuple[str, str]]:
    """The networks of clusters from the labels of their system namespaces; Istio's namespace has priority over meshd's."""
    labelled = [
        each
        for each in _documents_of_clusters(namespaces)
        if each.name in SYSTEM_NAMESPACES and each.labels.get(NETWORK)
    ]
    for each in sorted(labelled, key=lambda each: SYSTEM_NAMESPACES.index(each.name), reverse=True):
        yield each.cluster, each.labels[NETWORK]


def _gateways_by_network(
    entries: Mapping[tuple[str, str], set[NetworkGateway]],
) -> tuple[tuple[str, tuple[NetworkGateway, ...]], ...]:
    by_network: dict[str, set[NetworkGateway]] = {}
    for (network, _), gateways in entries.items():
        by_network.setdefault(network, set()).update(gateways)
    return tuple((network, tuple(sorted(gateways))) for network, gateways in sorted(by_network.items()) if gateways)


def _gateways_by_cluster(
    entries: Mapping[tuple[str, str], set[NetworkGateway]],
) -> tuple[tuple[tuple[str, str], tuple[NetworkGateway, ...]], ...]:
    """Only for networks with gateways in several clusters; for others, all gateways are the same."""
    owners = Counter(network for (network, _), found in entries.items() if found)
    return tuple((key, tuple(sorted(found))) for key, found in sorted(entries.items()) if found and owners[key[0]] > 1)


def _networks_of_service(
    service: Document, by_service: Mapping[str, list[_GatewayService]]
) -> Iterator[tuple[str, int]]:
    """The networks whose gateway a Service is, and its port."""
    label = service.labels.get(NETWORK, "")
    if not label:
        for each in by_service.get(f"{service.name}.{service.namespace}.svc.{DOMAIN}", ()):
            if not each.clusters or service.cluster in each.clusters:
                yield each.network, each.port
        return
    text = service.labels.get(PORT_LABEL, "")
    port = int(text) if text.isascii() and text.isdigit() else GATEWAY_PORT
    spec: KubernetesService = service.resource
    if any(each.port == port for each in spec.ports):
        yield label, port


def balancer_addresses(service: Document) -> tuple[str, ...]:
    """The addresses and names of a Service's load balancer."""
    entries = look_up_list(service.status, "loadBalancer", "ingress")
    return tuple(str(address) for each in entries if (address := look_up(each, "ip") or look_up(each, "hostname")))


def external_addresses(service: Document) -> tuple[str, ...]:
    """The addresses and names with which clients outside of the cluster reach a Service."""
    return (*balancer_addresses(service), *service.resource.externalIPs)


def _node_port_addresses(service: Document, port: int, nodes: Iterable[Document]) -> Iterator[NetworkGateway]:
    """The addresses of a Service without a load balancer: the nodes of its cluster that its annotation selects."""
    annotation = service.annotations.get(NODE_SELECTOR)
    number = next((each.nodePort for each in service.resource.ports if each.port == port), 0)
    if annotation is None or not number or service.resource.type != "NodePort":
        return
    selector = json_object(annotation or "{}")
    for node in nodes:
        if selector is not None and node.cluster == service.cluster and selector.items() <= node.labels.items():
            yield from ((address, number) for address in _node_addresses(node))


def _node_addresses(node: Document) -> Iterable[str]:
    """The external addresses of a node; if it has none, its internal ones."""
    listed = (each for each in look_up_list(node.status, "addresses") if is_ip(str(look_up(each, "address"))))
    by_type = grouped((str(each.get("type")), str(each["address"])) for each in listed)
    return by_type.get("ExternalIP") or by_type.get("InternalIP") or ()


def is_network_gateway_listener(listener: Listener, labels: Mapping[str, str]) -> bool:
    """Whether a listener of the Gateway API is an entry into its network, by the labels of its Gateway."""
    if listener.tls is None:
        return False
    port = labels.get(PORT_LABEL, str(GATEWAY_PORT))
    return listener.tls.options.get(LISTENER_MODE) == AUTO_PASSTHROUGH or (
        NETWORK in labels and str(listener.port) == port
    )


def _listener_addresses(gateway: Document) -> Iterator[tuple[str, int]]:
    """The addresses of a Gateway that is an entry into a network."""
    for listener in gateway.resource.listeners if gateway.labels.get(NETWORK) else ():
        if is_network_gateway_listener(listener, gateway.labels):
            yield from ((each.value, listener.port) for each in gateway.resource.addresses if each.value)


def _addresses(address: str, resolved: Mapping[str, str]) -> Iterable[str]:
    return (address,) if is_ip(address) else resolved.get(address, "").split()


def names_of_gateways(documents: Iterable[Document]) -> frozenset[str]:
    """The host names of gateways between networks, which the control plane resolves."""
    names: set[str] = set()
    for document in documents:
        if document.kind == "Service" and NETWORK in document.labels:
            names.update(external_addresses(document))
        elif document.kind == "Gateway" and document.key.group == GATEWAY_API:
            names.update(value for value, _ in _listener_addresses(document))
        elif document.kind == "ConfigMap" and (value := getattr(document.resource, "meshNetworks", None)) is not None:
            names.update(gateway.address or "" for each in value.networks.values() for gateway in each.gateways)
    return frozenset(each for each in names if each and not is_ip(each))


def _is_block(text: str) -> bool:
    try:
        _parse_block(text)
    except ValueError:
        return False
    return True
