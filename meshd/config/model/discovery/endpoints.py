"""All services with their endpoints, from all documents that declare them. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import Map, look_up
from meshd.config.kinds.kubernetes import Endpoints, EndpointSlice
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.model.cache import IncrementalCache, replace_objects
from meshd.config.model.discovery import services as service_rules
from meshd.config.model.discovery import workloads as workload_rules
from meshd.config.model.discovery.accounts import RestrictedServiceIndex, Servers
from meshd.config.model.discovery.duplicates import merge_services_by_visibility, precedence
from meshd.config.model.discovery.kubernetes import (
    Pods,
    backends_of_endpoints,
    backends_of_slices,
    from_pod,
    place_of_node,
    unite,
)
from meshd.config.model.discovery.localities import CLUSTER, DISTRIBUTION
from meshd.config.model.discovery.membership import ProxyServiceIndex
from meshd.config.model.discovery.networks import ADDRESSES, Networks, located, networks_of
from meshd.config.model.discovery.services import Service, Source
from meshd.config.model.discovery.workloads import Backends, Workload, WorkloadIndex
from meshd.config.model.hosts import DOMAIN, service_host
from meshd.config.model.proxy import Groups
from meshd.config.model.settings import settings_of
from meshd.config.yaml.document import Document
from meshd.protocol.snapshot.diff import Replaced

OF_SERVICES: Final = (
    "Service",
    "ServiceEntry",
    "WorkloadEntry",
    "WorkloadGroup",
    "ConfigMap",
    "Endpoints",
    "EndpointSlice",
    "Namespace",
    "Pod",
    "Node",
)
"""The kinds of documents from which services and their workloads are created."""

MOST_REASONS: Final = 3
"""The documents about one service."""

_SILENT: Final[Map[str, str]] = Map()
"""The annotations of a namespace without any: always the same object, so that ``IncrementalCache`` recognizes it."""


def _networks(kinds: Mapping[str, Sequence[Document]], home: str) -> Networks:
    maps = kinds.get("ConfigMap", ())
    return networks_of(
        settings_of(maps).meshNetworks,
        kinds.get("Service", ()),
        namespaces=kinds.get("Namespace", ()),
        home=home,
        known=next((each.resource.data for each in maps if each.name == ADDRESSES), _SILENT),
        gateways=kinds.get("Gateway", ()),
        nodes=kinds["Node"],
    )


def _workloads(
    entries: Iterable[Document],
    cluster: Mapping[str, list[Document]],
    kept: IncrementalCache,
    networks: Networks,
    home: str,
) -> tuple[Workload, ...]:
    """All workloads. ``cluster`` has the pods and nodes."""
    running = located(_pods(cluster["Pod"], cluster["Node"], kept), networks, home, kept)
    known = unite((kept.call(workload_rules.from_document, each) for each in entries), running)
    written = located((each for each in known if not each.pod), networks, home, kept)
    return (*written, *(each for each in known if each.pod))


def _pods(pods: Iterable[Document], nodes: Iterable[Document], kept: IncrementalCache) -> list[Workload]:
    places = {node.name: kept.call(place_of_node, node) for node in nodes}
    return [
        kept.call(from_pod, pod, places.get(str(look_up(pod.resource.content, "spec", "nodeName")), "")) for pod in pods
    ]


@attrs.frozen(eq=False)
class ServiceRegistry:
    """All services and their workloads; created again only if one of their documents changed."""

    services: tuple[Service, ...]
    backends: Mapping[tuple[str, str], Backends]
    unwell: Mapping[tuple[str, str], str]
    networks: Networks
    groups: Groups
    guards: RestrictedServiceIndex
    serving: ProxyServiceIndex
    by_host: Mapping[str, tuple[Service, ...]]
    index: WorkloadIndex
    config: MeshConfig
    home: str
    documents: tuple[Document, ...]


def build_service_registry(
    config: MeshConfig, home: str, kept: IncrementalCache, *documents: Document
) -> ServiceRegistry:
    """The services and workloads of ``documents`` of the kinds ``OF_SERVICES``."""
    kept.turn()
    kinds: dict[str, list[Document]] = {"Pod": [], "Node": []}
    for each in documents:
        kinds.setdefault(each.kind, []).append(each)
    networks = _networks(kinds, home)
    workloads = _workloads(kinds.get("WorkloadEntry", ()), kinds, kept, networks, home)
    index = WorkloadIndex(workloads)
    groups: Groups = {(each.namespace, each.name): each.resource for each in kinds.get("WorkloadGroup", ())}
    servers = Servers(index, groups)
    pods = Pods.of((each for each in workloads if each.pod), home)
    services, backends = _services(kinds, config, kept, servers, pods)
    return ServiceRegistry(
        services,
        backends,
        _unwell(services, backends, index),
        networks,
        groups,
        RestrictedServiceIndex(servers.guards),
        ProxyServiceIndex(services, backends),
        by_host_of(services),
        index,
        config,
        home,
        documents,
    )


def update_workload_addresses(served: ServiceRegistry, news: Replaced[Any]) -> ServiceRegistry | None:
    """The same after changes in the addresses of written workloads; None if more may have changed.

    Their labels and accounts are the same, so the selectors and permissions are too. Only the endpoints of the
    affected services are computed again.
    """
    if served.home or served.unwell or served.networks.clusters or served.networks.blocks:
        return None
    pairs = []
    for old, new in news:
        if not (isinstance(old, Document) and old.kind == "WorkloadEntry" == new.kind):
            return None
        was, now = workload_rules.from_document(old), workload_rules.from_document(new)
        same = attrs.evolve(was, address=now.address, ports=now.ports, weight=now.weight)
        if same != now or was.cluster or CLUSTER in was.labels:
            return None
        pairs.append((was, now))
    documents = replace_objects(served.documents, news)
    if documents is None:
        return None
    # There are thousands of entries, and the index already has their labels.
    others = [each for each in documents if each.kind != "WorkloadEntry"]
    if any(each.kind in ("Pod", "Node") for each in others):
        return None
    concerned = {(each.host, each.namespace) for _, now in pairs for each in _selecting(served.services, now)}
    kinds: dict[str, list[Document]] = {}
    for each in others:
        if each.kind not in ("Service", "ServiceEntry") or not concerned.isdisjoint(_declared_by(each)):
            kinds.setdefault(each.kind, []).append(each)
    index = served.index.moved(pairs)
    _, found = _services(kinds, served.config, IncrementalCache(), Servers(index, served.groups), Pods())
    fresh = {key: found[key] for key in concerned}
    if not all(any(listed for _, listed in each) for each in fresh.values()):
        # Another finding explains why a service has no endpoints.
        return None
    backends = {**served.backends, **fresh}
    return attrs.evolve(
        served, backends=backends, serving=served.serving.moved(backends, concerned), documents=documents, index=index
    )


def _selecting(services: Iterable[Service], workload: Workload) -> Iterator[Service]:
    labels = frozenset(workload.labels.items())
    # Nearly all services differ in the first label of their selector.
    return (each for each in services if each.selector[:1] and each.selector[0] in labels and _selects(each, workload))


def _selects(service: Service, workload: Workload) -> bool:
    return (
        service.namespace == workload.namespace
        and bool(service.selector)
        and workload_rules.selects(service.selector, workload.labels)
    )


def _declared_by(document: Document) -> set[tuple[str, str]]:
    """Hosts and namespaces of the services that a document declares."""
    if document.kind == "Service":
        return {(service_host(document.name, document.namespace), document.namespace)}
    return {(host, document.namespace) for host in document.resource.hosts}


def _services(
    kinds: dict[str, list[Document]], config: MeshConfig, kept: IncrementalCache, servers: Servers, pods: Pods
) -> tuple[tuple[Service, ...], dict[tuple[str, str], Backends]]:
    slices: dict[tuple[str, str], list[EndpointSlice]] = {}
    for each in kinds.get("EndpointSlice", ()):
        name = each.labels.get(workload_rules.SERVICE_NAME, "")
        slices.setdefault((each.namespace, name), []).append(each.resource)
    endpoints: dict[tuple[str, str], Endpoints] = {
        (each.namespace, each.name): each.resource for each in kinds.get("Endpoints", ())
    }
    declared: dict[tuple[str, str], list[tuple[Service, Backends]]] = {}
    around = {each.name: each.annotations for each in kinds.get("Namespace", ()) if DISTRIBUTION in each.annotations}
    for document in kinds.get("Service", ()):
        own_namespace = around.get(document.namespace, _SILENT)
        service = kept.call(
            service_rules.from_kubernetes, document, config.defaultServiceExportTo, DOMAIN, own_namespace
        )
        own = (document.namespace, document.name)
        backends = _kubernetes_backends(
            document, service, slices.get(own) or endpoints.get(own), servers, pods, kept=kept
        )
        declared.setdefault((service.host, service.namespace), []).append((service, backends))
    for document in kinds.get("ServiceEntry", ()):
        own_namespace = around.get(document.namespace, _SILENT)
        found = kept.call(service_rules.from_service_entry, document, config.defaultServiceExportTo, own_namespace)
        for service in found:
            backends = workload_rules.backends_of_entry(
                service, document.resource, document, servers.of(service, document)
            )
            declared.setdefault((service.host, service.namespace), []).append(
                (service, workload_rules.join((backends,)))
            )
    services = [
        service for found in declared.values() for service in merge_services_by_visibility(each for each, _ in found)
    ]
    backends_of = {
        key: found[0][1] if len(found) == 1 else workload_rules.join(backends for _, backends in found)
        for key, found in declared.items()
    }
    for host, namespace in declared:
        if closed := servers.index.select(namespace, ((workload_rules.CLOSED_IN, host),)):
            backends_of[host, namespace] = workload_rules.without_closed(backends_of[host, namespace], closed)
    return tuple(sorted(services, key=lambda each: (each.seniority, each.host))), backends_of


def _unwell(
    services: Iterable[Service], backends: Mapping[tuple[str, str], Backends], index: WorkloadIndex
) -> dict[tuple[str, str], str]:
    found: dict[tuple[str, str], str] = {}
    for service in services:
        key = (service.host, service.namespace)
        if service.selector and not any(listed for _, listed in backends[key]):
            reasons = {each.unwell for each in index.select(service.namespace, service.selector)} - {""}
            if reasons:
                found[key] = "; ".join(sorted(reasons)[:MOST_REASONS])
    return found


def _kubernetes_backends(
    document: Document,
    service: Service,
    listed: list[EndpointSlice] | Endpoints | None,
    servers: Servers,
    pods: Pods,
    *,
    kept: IncrementalCache,
) -> Backends:
    """The endpoints of a service. ``listed``: its endpoints from the cluster, in one of their two forms."""
    spec = document.resource
    if service.source is Source.DNS:
        return workload_rules.join((workload_rules.backends_of_names(service, (spec.externalName,)),))
    # For pods, the cluster decides about endpoints and ports. Without a cluster, the sidecars do.
    selected = [
        each for each in servers.of(service, document) if not each.pod or (each.inbound_port and listed is None)
    ]
    if listed is None:
        return kept.call(_reached, service, *selected)
    parts = [workload_rules.backends_of_workloads(service, selected)]
    if isinstance(listed, Endpoints):
        parts.append(backends_of_endpoints(service, listed, pods, not_ready=spec.publishNotReadyAddresses))
    else:
        parts.append(backends_of_slices(service, listed, pods))
    return workload_rules.join(parts)


def _reached(service: Service, *workloads: Workload) -> Backends:
    return workload_rules.join((workload_rules.backends_of_workloads(service, workloads),))


def by_host_of(services: Iterable[Service]) -> dict[str, tuple[Service, ...]]:
    """Services by host, the one that counts first."""
    found: dict[str, list[Service]] = {}
    for service in services:
        found.setdefault(service.host, []).append(service)
    return {host: tuple(sorted(each, key=precedence)) for host, each in found.items()}
