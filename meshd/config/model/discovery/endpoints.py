"""All services with their endpoints, from all documents that declare them. Pure.

The steps of a ``Dataflow`` lead from a document to its workloads, and from there to each service. So a changed
endpoint affects only the services that have it.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Collection, Iterable, Mapping, Sequence
from operator import attrgetter, itemgetter
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import Map, UntypedResource
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.networking.entries import ServiceEntry
from meshd.config.kinds.registry import CORE, GATEWAY_API, MESHD
from meshd.config.model.discovery.accounts import AccountRestrictions, RestrictedService, RestrictedServiceIndex
from meshd.config.model.discovery.clusters import with_location
from meshd.config.model.discovery.kubernetes import (
    Pods,
    backends_of_endpoints,
    backends_of_slices,
    from_pod,
    node_locality,
    runs_in,
    with_sidecar,
    with_target_ports,
)
from meshd.config.model.discovery.localities import DISTRIBUTION, NETWORK
from meshd.config.model.discovery.membership import ProxyServiceIndex
from meshd.config.model.discovery.networks import ADDRESSES_CONFIG_MAP, Networks, networks_of
from meshd.config.model.discovery.services import (
    Service,
    Source,
    from_kubernetes,
    from_service_entry,
    merge_services_by_visibility,
    precedence,
)
from meshd.config.model.discovery.split import deciding_rollout, service_key, split_of
from meshd.config.model.discovery.workloads import (
    EXCLUDED_FROM,
    SERVICE_NAME,
    Backends,
    Workload,
    backends_of_entry,
    backends_of_names,
    backends_of_workloads,
    from_document,
    merge_backends,
    selects,
    without_excluded,
)
from meshd.config.model.proxy import Groups
from meshd.config.model.settings import settings_of
from meshd.config.yaml.document import Document, Key
from meshd.grouping import grouped
from meshd.incremental.dataflow import Dataflow, Index, Step
from meshd.incremental.persistent import SortedMap, difference
from meshd.protocol.messages.builds import NODE_UNREADY

ENDPOINT_KINDS: Final = frozenset({"WorkloadEntry", "Endpoints", "EndpointSlice", "Pod"})
"""The kinds of documents that only describe endpoints."""
_SETTINGS_KINDS: Final = frozenset({"Service", "WorkloadGroup", "ConfigMap", "Namespace", "Node", "Gateway"})
"""The kinds of documents that may affect all services."""
_SERVICE_KINDS: Final = ENDPOINT_KINDS | _SETTINGS_KINDS | {"ServiceEntry", "Rollout"}

MAX_REASONS: Final = 3
"""The maximum number of reasons why a service has no endpoints."""

_NO_ANNOTATIONS: Final[Map[str, str]] = Map()

ServiceKey = tuple[str, str]
"""The host and the namespace of a service."""
_RankedWorkload = tuple[tuple[Any, ...], Workload]
"""A workload with its position among all: entries, then registrations, then pods, each the oldest first."""
_WRITTEN, _REGISTERED, _POD = range(3)
_RANK: Final = itemgetter(0)
_AGE: Final = attrgetter("age_key")
_SERVICE_ORDER: Final = attrgetter("age_key", "host")


def is_endpoint_change(old: Document | None, new: Document | None) -> bool:
    """Whether two versions of an object differ at most in endpoints. None: the object does not exist."""
    if old is not None and new is not None and isinstance(old.resource, ServiceEntry) and old.key == new.key:
        resource = attrs.evolve(old.resource, endpoints=getattr(new.resource, "endpoints", ()))
        return attrs.evolve(old, resource=resource, origin=new.origin, generation=new.generation) == new
    return all(each is None or (each.kind in ENDPOINT_KINDS and _affects_services(each)) for each in (old, new))


def _affects_services(document: Document) -> bool:
    if document.kind not in _SERVICE_KINDS:
        return False
    if document.kind in ("Pod", "Node"):
        return document.key.group == CORE
    if document.kind == "Rollout":
        return document.key.group == MESHD and not isinstance(document.resource, UntypedResource)
    # The Gateways of the Gateway API may be entries into networks.
    is_typed = not isinstance(document.resource, UntypedResource)
    return is_typed and (document.kind == "Gateway") == (document.key.group == GATEWAY_API)


def _networks(kinds: Mapping[str, Sequence[Document]], home: str) -> Networks:
    maps = kinds.get("ConfigMap", ())
    return networks_of(
        settings_of(maps).meshNetworks,
        kinds.get("Service", ()),
        namespaces=kinds.get("Namespace", ()),
        home=home,
        resolved=next((each.resource.data for each in maps if each.name == ADDRESSES_CONFIG_MAP), _NO_ANNOTATIONS),
        gateways=kinds.get("Gateway", ()),
        nodes=kinds["Node"],
    )


@attrs.frozen(eq=False)
class ServiceRegistry:
    """All services and their endpoints. Each field stays the same object until a change affects it."""

    networks: Networks
    groups: Groups
    services: tuple[Service, ...] = ()
    backends: SortedMap[ServiceKey, Backends] = attrs.field(factory=SortedMap)
    health_problems: SortedMap[ServiceKey, str] = attrs.field(factory=SortedMap)
    restrictions: RestrictedServiceIndex = attrs.field(factory=RestrictedServiceIndex)
    serving: ProxyServiceIndex = attrs.field(factory=lambda: ProxyServiceIndex((), {}))
    by_host: Mapping[str, tuple[Service, ...]] = attrs.field(factory=dict)


@attrs.frozen
class _Settings:
    """The data on which all services depend."""

    home: str
    export_to: tuple[str, ...]
    networks: Networks
    groups: Groups
    namespace_annotations: Mapping[str, Map[str, str]]
    has_nginx: bool


@attrs.frozen
class _HostServices:
    """The result for one host in one namespace."""

    services: tuple[Service, ...] = ()
    backends: Backends | None = None
    health_problem: str | None = None
    restrictions: tuple[RestrictedService, ...] = ()


class ServiceDiscovery:
    """Follows the documents of a mesh."""

    def __init__(self) -> None:
        self._kinds: dict[str, dict[Key, Document]] = {kind: {} for kind in _SERVICE_KINDS}
        self._steps: _Steps | None = None
        self._has_networks = False
        self._last: tuple[object, ServiceRegistry] | None = None
        """The settings and the result of the last update."""

    def copy(self) -> ServiceDiscovery:
        """An independent copy. It discovers the services of a namespace again when a change first concerns it."""
        other = ServiceDiscovery()
        other._kinds = {kind: documents.copy() for kind, documents in self._kinds.items()}
        other._last, other._has_networks = self._last, self._has_networks
        other._steps = None if self._steps is None else self._steps.copy(other._kinds)
        return other

    def update(self, config: MeshConfig, home: str, changed: Mapping[Key, Document | None]) -> ServiceRegistry:
        """The services after a change of these documents; None stands for a removed one."""
        keys = [key for key in changed if key.kind in _SERVICE_KINDS]
        versions = [each for key in keys for each in (self._kinds[key.kind].get(key), changed[key]) if each is not None]
        options = (home, config.defaultServiceExportTo, config.ingressNginx is not None)
        if self._last is not None and self._last[0] == options and not any(map(_affects_services, versions)):
            return self._last[1]
        affects_settings = any(map(self._affects_settings, versions))
        for key in keys:
            document = changed[key]
            if document is not None and _affects_services(document):
                self._kinds[key.kind][key] = document
            else:
                self._kinds[key.kind].pop(key, None)
        steps = self._steps
        if steps is None or self._last is None or self._last[0] != options or affects_settings:
            settings = self._settings(config, home)
            if steps is None or steps.settings != settings:
                steps = self._steps = _Steps(settings, self._kinds)
                keys = [key for documents in self._kinds.values() for key in documents]
        self._last = options, steps.update(keys)
        return self._last[1]

    def _affects_settings(self, document: Document) -> bool:
        if document.kind != "Service":
            return document.kind in _SETTINGS_KINDS
        # Only the Services of gateways between networks count.
        return self._has_networks or any(NETWORK in each.labels for each in (document, *document.elsewhere))

    def _settings(self, config: MeshConfig, home: str) -> _Settings:
        kinds = {kind: sorted(self._kinds[kind].values(), key=_AGE) for kind in _SETTINGS_KINDS}
        self._has_networks = settings_of(kinds["ConfigMap"]).meshNetworks is not None
        return _Settings(
            home,
            config.defaultServiceExportTo,
            _networks(kinds, home),
            {(each.namespace, each.name): each.resource for each in kinds["WorkloadGroup"]},
            {each.name: each.annotations for each in kinds["Namespace"] if DISTRIBUTION in each.annotations},
            has_nginx=config.ingressNginx is not None,
        )


def build_service_registry(config: MeshConfig, home: str, *documents: Document) -> ServiceRegistry:
    """The services of some documents."""
    return ServiceDiscovery().update(config, home, {each.key: each for each in documents})


class _Steps:
    """The services for one value of the settings."""

    def __init__(self, settings: _Settings, kinds: Mapping[str, Mapping[Key, Document]]) -> None:
        self.settings = settings
        self._kinds = kinds
        self._restrictions = AccountRestrictions(settings.groups)
        self._dataflow = flow = Dataflow()
        self._nodes, self._documents = Step(flow, self._add_node), Step(flow, self._add_document)
        merge_sidecars, discover = Step(flow, self._merge_sidecars), Step(flow, self._discover)
        self._node_states: Index[str, tuple[str, bool]] = Index(flow)
        """The locality of each node, and whether it is ready."""
        self._at_address: Index[tuple[str, str, str], _RankedWorkload] = Index(flow, merge_sidecars)
        """Pods and registrations by namespace, address and service account."""
        self._by_label: Index[tuple[str, str, str], _RankedWorkload] = Index(flow)
        self._pods: Index[tuple[str, str], _RankedWorkload] = Index(flow)
        self._pod_names: Index[str, Key] = Index(flow)
        """The pods by namespace."""
        self._slices: Index[tuple[str, str], Document] = Index(flow)
        """The EndpointSlices and Endpoints by the namespace and name of their Service."""
        self._declared: Index[ServiceKey, tuple[Document, Service]] = Index(flow, discover)
        self._rollouts: Index[ServiceKey, Document] = Index(flow)
        self._discovered: dict[ServiceKey, _HostServices] = {}
        self._before: dict[ServiceKey, _HostServices] = {}
        self._registry = ServiceRegistry(settings.networks, settings.groups)
        self._followed: set[str] | None = None
        """In a copy, the namespaces whose documents the dataflow has; None for all."""

    def copy(self, kinds: Mapping[str, Mapping[Key, Document]]) -> _Steps:
        """The same results with an empty dataflow, which would take as long to copy as to fill."""
        other = _Steps(self.settings, kinds)
        other._discovered, other._registry, other._followed = self._discovered.copy(), self._registry, set()
        other._nodes.stale.update(dict.fromkeys(kinds["Node"]))
        return other

    def _follow_namespaces(self, keys: Collection[Key], followed: set[str]) -> None:
        """Fill the dataflow of a copy for these keys. A service depends only on its namespace and on the nodes."""
        namespaces = {key.namespace for key in keys} - followed
        if any(key.kind == "Node" for key in keys):
            namespaces |= {key.namespace for key in self._kinds["Pod"]} - followed
        if not namespaces:
            return
        followed |= namespaces
        present = (key for kind, documents in self._kinds.items() if kind != "Node" for key in documents)
        self._documents.stale.update({key: None for key in present if key.namespace in namespaces})
        # No document leads to a service that has just been removed.
        for host, namespace in self._discovered:
            if namespace in namespaces:
                self._declared.invalidate((host, namespace))

    def update(self, keys: Collection[Key]) -> ServiceRegistry:
        """The services after a change of the documents with these keys."""
        if self._followed is not None:
            self._follow_namespaces(keys, self._followed)
        for key in keys:
            (self._nodes if key.kind == "Node" else self._documents).stale[key] = None
        self._dataflow.run()
        before, self._before = self._before, {}
        if not before:
            return self._registry
        last, after = self._registry, {key: self._discovered.get(key, _NO_SERVICES) for key in before}
        backends = last.backends.updated({key: each.backends for key, each in after.items()})
        changed = (key for key in after if after[key].health_problem != before[key].health_problem)
        problems = last.health_problems.updated({key: after[key].health_problem for key in changed})
        old, new = ([item for each in side.values() for item in each.restrictions] for side in (before, after))
        updated = attrs.evolve(
            last, backends=backends, health_problems=problems, restrictions=last.restrictions.updated(old, new)
        )
        if all(each.services is before[key].services for key, each in after.items()):
            self._registry = attrs.evolve(updated, serving=last.serving.moved(backends))
        else:
            removed, added = ([item for each in side.values() for item in each.services] for side in (before, after))
            services, by_host = _replace_services(last, removed, added)
            serving = last.serving.moved(backends, services)
            self._registry = attrs.evolve(updated, services=services, serving=serving, by_host=by_host)
        return self._registry

    def _add_node(self, key: Key) -> None:
        if (node := self._kinds["Node"].get(key)) is not None:
            self._node_states.put(node.name, (node_locality(node), not node.status.get(NODE_UNREADY)))

    def _add_document(self, key: Key) -> None:
        document, settings = self._kinds[key.kind].get(key), self.settings
        if document is None:
            return
        defaults = settings.namespace_annotations.get(key.namespace, _NO_ANNOTATIONS)
        match key.kind:
            case "Service":
                service = from_kubernetes(document, settings.export_to, defaults)
                self._declared.put((service.host, key.namespace), (document, service))
            case "ServiceEntry":
                for service in from_service_entry(document, settings.export_to, defaults):
                    self._declared.put((service.host, key.namespace), (document, service))
            case "Rollout":
                self._rollouts.put(service_key(document), document)
            case "EndpointSlice":
                self._slices.put((key.namespace, document.labels.get(SERVICE_NAME, "")), document)
            case "Endpoints":
                self._slices.put((key.namespace, key.name), document)
            case "Pod":
                node_name = str(document.resource.get("spec", "nodeName"))
                locality, is_node_ready = self._node_states.one(node_name) or ("", True)
                pod = from_pod(document, locality)
                if not is_node_ready:
                    # Kubernetes marks the pods of a lost node as unready, which changes nothing in a held pod.
                    pod = attrs.evolve(pod, held="")
                self._pod_names.put(key.namespace, key)
                self._add_at_address((_POD, document.age_key), self._located(pod))
            case "WorkloadEntry":
                workload = from_document(document)
                if workload.registered:
                    self._add_at_address((_REGISTERED, document.age_key), workload)
                else:
                    self._add_workload(((_WRITTEN, document.age_key), self._located(workload)))

    def _located(self, workload: Workload) -> Workload:
        return with_location(workload, self.settings.networks, self.settings.home)

    def _add_at_address(self, rank: tuple[Any, ...], workload: Workload) -> None:
        self._at_address.put((workload.namespace, workload.address, workload.service_account), (rank, workload))

    def _merge_sidecars(self, key: tuple[str, str, str]) -> None:
        """Add each workload once: a pod and the registration of its sidecar are one workload."""
        ordered = sorted(self._at_address.get(key), key=_RANK)
        sidecars = [each for each in ordered if not each[1].pod]
        for rank, pod in (each for each in ordered if each[1].pod):
            pod_sidecars = [sidecar for _, sidecar in sidecars if runs_in(sidecar, pod)]
            sidecars = [each for each in sidecars if not runs_in(each[1], pod)]
            for number, workload in enumerate([with_sidecar(pod, each) for each in pod_sidecars] or [pod]):
                ranked = ((*rank, number), workload)
                self._add_workload(ranked)
                self._pods.put((pod.namespace, pod.pod), ranked)
        for rank, sidecar in sidecars:
            self._add_workload((rank, self._located(sidecar)))

    def _add_workload(self, ranked: _RankedWorkload) -> None:
        for pair in ranked[1].labels.items():
            self._by_label.put((ranked[1].namespace, *pair), ranked)

    def _select(self, namespace: str, selector: tuple[tuple[str, str], ...]) -> list[Workload]:
        candidates = self._by_label.smallest([(namespace, *pair) for pair in selector])
        return [each for _, each in sorted((one for one in candidates if selects(selector, one[1].labels)), key=_RANK)]

    def _find_pod(self, key: tuple[str, str]) -> Workload | None:
        found = self._pods.get(key)
        return max(found, key=_RANK)[1] if found else None

    def _discover(self, key: ServiceKey) -> None:
        old = self._discovered.get(key, _NO_SERVICES)
        declared = sorted(self._declared.get(key), key=lambda each: (each[0].kind, each[0].age_key))
        new = self._service_of(key, declared) if declared else _NO_SERVICES
        if new == old:
            return
        self._before[key] = old
        if declared:
            self._discovered[key] = attrs.evolve(new, services=old.services) if new.services == old.services else new
        else:
            del self._discovered[key]

    def _service_of(self, key: ServiceKey, declared: Sequence[tuple[Document, Service]]) -> _HostServices:
        host, namespace = key
        parts, restrictions = [], []
        rollout = deciding_rollout(self._rollouts.get(key))
        split = None if rollout is None else split_of(rollout)
        for document, service in declared:
            selected, restriction = self._restrictions.of(service, document, self._select(namespace, service.selector))
            restrictions += [] if restriction is None else [restriction]
            if document.kind == "Service":
                pods = Pods(
                    self._find_pod, self._pod_names.get, self.settings.home, split if service.is_balanced else None
                )
                listed = sorted(self._slices.get((namespace, document.name)), key=_AGE)
                if self.settings.has_nginx and not service.selector:
                    listed = [with_target_ports(service, each) for each in listed]
                parts.append(_kubernetes_backends(document, service, listed, selected, pods))
            else:
                parts.append(backends_of_entry(service, document.resource, document, selected))
        backends = merge_backends(parts)
        if excluded := self._select(namespace, ((EXCLUDED_FROM, host),)):
            backends = without_excluded(backends, excluded)
        services = merge_services_by_visibility(service for _, service in declared)
        if split is not None:
            services = tuple(attrs.evolve(each, split=split) if each.is_balanced else each for each in services)
        problem = self._health_problem(services, backends)
        invalid = next((document for document, _ in declared if document.stands_in), None)
        if invalid is not None and not any(listed for _, listed in backends):
            problem = f"{invalid.key} is invalid: correct it"
        return _HostServices(services, backends, problem, tuple(restrictions))

    def _health_problem(self, services: Sequence[Service], backends: Backends) -> str | None:
        """Why no endpoint of a host serves, if that is known."""
        split = next((service.split for service in services if service.split is not None), None)
        ready = [each.labels for _, listed in backends for each in listed if not each.unready]
        if ready:
            if split is None or not all(map(split.is_blocked, ready)):
                return None
            return ": ".join(split.explain_block(map(split.version_of, ready)))
        problem = None
        for service in sorted(services, key=_AGE):
            reasons = {each.health_problem for each in self._select(service.namespace, service.selector)} - {""}
            problem = "; ".join(sorted(reasons)[:MAX_REASONS]) or problem
        return problem


_NO_SERVICES: Final = _HostServices()


def _replace_services(
    last: ServiceRegistry, removed: Sequence[Service], added: Sequence[Service]
) -> tuple[tuple[Service, ...], dict[str, tuple[Service, ...]]]:
    """All services in their order and by host, after a change."""
    services = difference(removed, last.services)[1] if removed else list(last.services)
    for each in sorted(added, key=_SERVICE_ORDER):
        insort(services, each, key=_SERVICE_ORDER)
    by_host = dict(last.by_host)
    affected = [service for host in {each.host for each in (*removed, *added)} for service in by_host.pop(host, ())]
    by_host |= index_by_host(sorted((*difference(removed, affected)[1], *added), key=_SERVICE_ORDER))
    return tuple(services), by_host


def _kubernetes_backends(
    document: Document, service: Service, documents: Sequence[Document], selected: Iterable[Workload], pods: Pods
) -> Backends:
    """The endpoints of a service. ``documents``: its endpoints from the cluster, in one or both of their two forms."""
    spec = document.resource
    if service.source is Source.DNS:
        return backends_of_names(service, (spec.externalName,))
    # For pods, the cluster decides about endpoints and ports. Without a cluster, the sidecars do.
    direct = (each for each in selected if not each.pod or (each.inbound_port and not documents))
    parts = [backends_of_workloads(service, direct)]
    if slices := [each.resource for each in documents if each.kind == "EndpointSlice"]:
        parts.append(backends_of_slices(service, slices, pods))
    elif documents:
        parts.append(
            backends_of_endpoints(service, documents[0].resource, pods, not_ready=spec.publishNotReadyAddresses)
        )
    return merge_backends(parts)


def index_by_host(services: Iterable[Service]) -> dict[str, tuple[Service, ...]]:
    """Services by host, the one that counts first."""
    by_host = grouped((service.host, service) for service in services)
    return {host: tuple(sorted(each, key=precedence)) for host, each in by_host.items()}
