"""All services with their endpoints, from all documents that declare them. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import Map, look_up
from meshd.config.kinds.kubernetes import Endpoints, EndpointSlice
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.model.cache import IncrementalCache, replace_objects
from meshd.config.model.discovery.accounts import RestrictedServiceIndex, Servers
from meshd.config.model.discovery.clusters import with_locations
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
from meshd.config.model.discovery.networks import ADDRESSES, Networks, networks_of
from meshd.config.model.discovery.services import (
    Service,
    Source,
    from_kubernetes,
    from_service_entry,
    merge_services_by_visibility,
    precedence,
)
from meshd.config.model.discovery.workloads import (
    CLOSED_IN,
    SERVICE_NAME,
    Backends,
    Workload,
    WorkloadIndex,
    backends_of_entry,
    backends_of_names,
    backends_of_workloads,
    from_document,
    join,
    selects,
    without_closed,
)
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
"""The maximum number of reasons why a service has no endpoints."""

_NO_ANNOTATIONS: Final[Map[str, str]] = Map()
"""The annotations of a namespace without any: always the same object, so that ``IncrementalCache`` recognizes it."""


def _networks(kinds: Mapping[str, Sequence[Document]], home: str) -> Networks:
    maps = kinds.get("ConfigMap", ())
    return networks_of(
        settings_of(maps).meshNetworks,
        kinds.get("Service", ()),
        namespaces=kinds.get("Namespace", ()),
        home=home,
        known=next((each.resource.data for each in maps if each.name == ADDRESSES), _NO_ANNOTATIONS),
        gateways=kinds.get("Gateway", ()),
        nodes=kinds["Node"],
    )


def _workloads(
    entries: Iterable[Document],
    cluster: Mapping[str, list[Document]],
    cache: IncrementalCache,
    networks: Networks,
    home: str,
) -> tuple[Workload, ...]:
    """All workloads. ``cluster`` has the pods and nodes."""
    running = with_locations(_pods(cluster["Pod"], cluster["Node"], cache), networks, home, cache)
    known = unite((cache.call(from_document, each) for each in entries), running)
    written = with_locations((each for each in known if not each.pod), networks, home, cache)
    return (*written, *(each for each in known if each.pod))


def _pods(pods: Iterable[Document], nodes: Iterable[Document], cache: IncrementalCache) -> list[Workload]:
    places = {node.name: cache.call(place_of_node, node) for node in nodes}
    return [
        cache.call(from_pod, pod, places.get(str(look_up(pod.resource.content, "spec", "nodeName")), ""))
        for pod in pods
    ]


@attrs.frozen(eq=False)
class ServiceRegistry:
    """All services and their workloads; created again only if one of their documents changed."""

    services: tuple[Service, ...]
    backends: Mapping[tuple[str, str], Backends]
    unwell: Mapping[tuple[str, str], str]
    networks: Networks
    groups: Groups
    restrictions: RestrictedServiceIndex
    serving: ProxyServiceIndex
    by_host: Mapping[str, tuple[Service, ...]]
    index: WorkloadIndex
    config: MeshConfig
    home: str
    documents: tuple[Document, ...]


def build_service_registry(
    config: MeshConfig, home: str, cache: IncrementalCache, *documents: Document
) -> ServiceRegistry:
    """The services and workloads of ``documents`` of the kinds ``OF_SERVICES``."""
    cache.turn()
    kinds: dict[str, list[Document]] = {"Pod": [], "Node": []}
    for each in documents:
        kinds.setdefault(each.kind, []).append(each)
    networks = _networks(kinds, home)
    workloads = _workloads(kinds.get("WorkloadEntry", ()), kinds, cache, networks, home)
    index = WorkloadIndex(workloads)
    groups: Groups = {(each.namespace, each.name): each.resource for each in kinds.get("WorkloadGroup", ())}
    servers = Servers(index, groups)
    pods = Pods.of((each for each in workloads if each.pod), home)
    services, backends = _services(kinds, config, cache, servers, pods)
    return ServiceRegistry(
        services,
        backends,
        _unhealthy_reasons(services, backends, index),
        networks,
        groups,
        RestrictedServiceIndex(servers.restrictions),
        ProxyServiceIndex(services, backends),
        by_host_of(services),
        index,
        config,
        home,
        documents,
    )


def update_workload_addresses(registry: ServiceRegistry, replacements: Replaced[Any]) -> ServiceRegistry | None:
    """The same after changes in the addresses of written workloads; None if more may have changed.

    Their labels and accounts are the same, so the selectors and permissions are too. Only the endpoints of the
    affected services are computed again.
    """
    if registry.home or registry.unwell or registry.networks.clusters or registry.networks.blocks:
        return None
    pairs = []
    for old, new in replacements:
        if not (isinstance(old, Document) and old.kind == "WorkloadEntry" == new.kind):
            return None
        before, after = from_document(old), from_document(new)
        same = attrs.evolve(before, address=after.address, ports=after.ports, weight=after.weight)
        if same != after or before.cluster or CLUSTER in before.labels:
            return None
        pairs.append((before, after))
    documents = replace_objects(registry.documents, replacements)
    if documents is None:
        return None
    # There are thousands of entries, and the index already has their labels.
    others = [each for each in documents if each.kind != "WorkloadEntry"]
    if any(each.kind in ("Pod", "Node") for each in others):
        return None
    affected = {(each.host, each.namespace) for _, after in pairs for each in _selecting(registry.services, after)}
    kinds: dict[str, list[Document]] = {}
    for each in others:
        if each.kind not in ("Service", "ServiceEntry") or not affected.isdisjoint(_declared_by(each)):
            kinds.setdefault(each.kind, []).append(each)
    index = registry.index.moved(pairs)
    _, found = _services(kinds, registry.config, IncrementalCache(), Servers(index, registry.groups), Pods())
    updated = {key: found[key] for key in affected}
    if not all(any(listed for _, listed in each) for each in updated.values()):
        # Another finding explains why a service has no endpoints.
        return None
    backends = {**registry.backends, **updated}
    return attrs.evolve(
        registry,
        backends=backends,
        serving=registry.serving.moved(backends, affected),
        documents=documents,
        index=index,
    )


def _selecting(services: Iterable[Service], workload: Workload) -> Iterator[Service]:
    labels = frozenset(workload.labels.items())
    # Nearly all services differ in the first label of their selector.
    return (each for each in services if each.selector[:1] and each.selector[0] in labels and _selects(each, workload))


def _selects(service: Service, workload: Workload) -> bool:
    return (
        service.namespace == workload.namespace
        and bool(service.selector)
        and selects(service.selector, workload.labels)
    )


def _declared_by(document: Document) -> set[tuple[str, str]]:
    """Hosts and namespaces of the services that a document declares."""
    if document.kind == "Service":
        return {(service_host(document.name, document.namespace), document.namespace)}
    return {(host, document.namespace) for host in document.resource.hosts}


def _services(
    kinds: dict[str, list[Document]], config: MeshConfig, cache: IncrementalCache, servers: Servers, pods: Pods
) -> tuple[tuple[Service, ...], dict[tuple[str, str], Backends]]:
    slices: dict[tuple[str, str], list[EndpointSlice]] = {}
    for each in kinds.get("EndpointSlice", ()):
        name = each.labels.get(SERVICE_NAME, "")
        slices.setdefault((each.namespace, name), []).append(each.resource)
    endpoints: dict[tuple[str, str], Endpoints] = {
        (each.namespace, each.name): each.resource for each in kinds.get("Endpoints", ())
    }
    declared: dict[tuple[str, str], list[tuple[Service, Backends]]] = {}
    namespace_annotations = {
        each.name: each.annotations for each in kinds.get("Namespace", ()) if DISTRIBUTION in each.annotations
    }
    for document in kinds.get("Service", ()):
        defaults = namespace_annotations.get(document.namespace, _NO_ANNOTATIONS)
        service = cache.call(from_kubernetes, document, config.defaultServiceExportTo, DOMAIN, defaults)
        own = (document.namespace, document.name)
        backends = _kubernetes_backends(
            document, service, slices.get(own) or endpoints.get(own), servers, pods, cache=cache
        )
        declared.setdefault((service.host, service.namespace), []).append((service, backends))
    for document in kinds.get("ServiceEntry", ()):
        defaults = namespace_annotations.get(document.namespace, _NO_ANNOTATIONS)
        found = cache.call(from_service_entry, document, config.defaultServiceExportTo, defaults)
        for service in found:
            backends = backends_of_entry(service, document.resource, document, servers.of(service, document))
            declared.setdefault((service.host, service.namespace), []).append((service, join((backends,))))
    services = [
        service for found in declared.values() for service in merge_services_by_visibility(each for each, _ in found)
    ]
    backends_of = {
        key: found[0][1] if len(found) == 1 else join(backends for _, backends in found)
        for key, found in declared.items()
    }
    for host, namespace in declared:
        if closed := servers.index.select(namespace, ((CLOSED_IN, host),)):
            backends_of[host, namespace] = without_closed(backends_of[host, namespace], closed)
    return tuple(sorted(services, key=lambda each: (each.age_key, each.host))), backends_of


def _unhealthy_reasons(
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
    cache: IncrementalCache,
) -> Backends:
    """The endpoints of a service. ``listed``: its endpoints from the cluster, in one of their two forms."""
    spec = document.resource
    if service.source is Source.DNS:
        return join((backends_of_names(service, (spec.externalName,)),))
    # For pods, the cluster decides about endpoints and ports. Without a cluster, the sidecars do.
    selected = [
        each for each in servers.of(service, document) if not each.pod or (each.inbound_port and listed is None)
    ]
    if listed is None:
        return cache.call(_selected_backends, service, *selected)
    parts = [backends_of_workloads(service, selected)]
    if isinstance(listed, Endpoints):
        parts.append(backends_of_endpoints(service, listed, pods, not_ready=spec.publishNotReadyAddresses))
    else:
        parts.append(backends_of_slices(service, listed, pods))
    return join(parts)


def _selected_backends(service: Service, *workloads: Workload) -> Backends:
    return join((backends_of_workloads(service, workloads),))


def by_host_of(services: Iterable[Service]) -> dict[str, tuple[Service, ...]]:
    """Services by host, the one that counts first."""
    found: dict[str, list[Service]] = {}
    for service in services:
        found.setdefault(service.host, []).append(service)
    return {host: tuple(sorted(each, key=precedence)) for host, each in found.items()}
