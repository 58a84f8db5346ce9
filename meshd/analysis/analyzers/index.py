"""Indexes for analyzers: the hosts, subsets and ports that resources can refer to, and the workloads that selectors can match. Pure.

A host is visible in all namespaces, or in those of its ``exportTo``. A rule must see the host from the namespaces of
the rule's own ``exportTo``, or else from the rule's namespace. Wildcards are checked last, and always from the rule's
own namespace. Source: Istio's ``analyzers/util/service_lookup.go``.

A workload is known if a resource describes it: Pods, the templates of Deployments and similar kinds, WorkloadEntries,
WorkloadGroups, and endpoints of ServiceEntries. A directory with only rules has no workloads, so analyzers do not
report selectors that match none.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

import attrs

from meshd.analysis.analyzers.fields import is_for_sidecars
from meshd.analysis.analyzers.groups import GroupIndex, Resources
from meshd.analysis.analyzers.typos import Names
from meshd.caches import put_or_reset
from meshd.config.compiler.policies.authn import PeerAuthenticationIndex, effective_mtls_mode
from meshd.config.kinds.fields import Labels, Map, UntypedResource
from meshd.config.kinds.kubernetes import Service as KubernetesService
from meshd.config.kinds.networking.destination_rule import ClientTLSSettings, DestinationRule, TrafficPolicy
from meshd.config.kinds.networking.entries import ServiceEntry, WorkloadGroup
from meshd.config.kinds.networking.virtual_service import (
    Destination,
    HTTPRouteDestination,
    RouteDestination,
    TCPRoute,
    TLSRoute,
    VirtualService,
)
from meshd.config.kinds.problems import with_paths
from meshd.config.kinds.security import MutualTLSMode
from meshd.config.model import hosts
from meshd.config.model.discovery.kubernetes import DEFAULT_GATEWAY, TEMPLATES, KnownWorkload, known_workload
from meshd.config.model.discovery.membership import Target
from meshd.config.model.discovery.services import ADDED_PORT, EXPORT_TO, Port, Service, hidden_host_reason
from meshd.config.model.hosts import NameIndex, is_wildcard, resolve, service_host
from meshd.config.model.mesh import named_resource
from meshd.config.model.replacement import (
    replaced_labels,
    replaced_namespace,
    selects_labels,
)
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.rules import DestinationRules
from meshd.config.yaml.document import Document, Key, Path
from meshd.grouping import grouped

if TYPE_CHECKING:
    from meshd.config.compiler.policies.authn import EffectiveMtlsMode

WILDCARDS: Final = "* all"
_PARTIAL: Final = "* partial"
"""Two keys that are not the name of any host."""
MAX_COMPARED_HOSTS: Final = 2000
"""Among more hosts, none is suggested, because a control plane indexes them again for each new service."""


def destinations(service: VirtualService) -> Iterator[tuple[Path, Destination]]:
    """Every destination of every route, with its path."""
    for path, route in with_paths(service.http, "spec", "http"):
        for position, each in enumerate(route.route):
            yield (*path, "route", position, "destination"), each.destination
        if route.mirror is not None:
            yield (*path, "mirror"), route.mirror
        for position, mirror in enumerate(route.mirrors):
            yield (*path, "mirrors", position, "destination"), mirror.destination
    opaque_routes: tuple[tuple[str, Sequence[TLSRoute | TCPRoute]], ...] = (("tls", service.tls), ("tcp", service.tcp))
    for kind, routes in opaque_routes:
        for index, opaque in enumerate(routes):
            for position, weighted in enumerate(opaque.route):
                yield ("spec", kind, index, "route", position, "destination"), weighted.destination


def tls_blocks(rule: DestinationRule) -> Iterator[tuple[Path, ClientTLSSettings, int | None]]:
    """Every ``tls`` block with its path and its port: 0 for all other ports, None if its port is missing."""
    policies: list[tuple[Path, TrafficPolicy | None]] = [(("spec", "trafficPolicy"), rule.trafficPolicy)]
    policies += [
        (("spec", "subsets", index, "trafficPolicy"), each.trafficPolicy) for index, each in enumerate(rule.subsets)
    ]
    for path, policy in policies:
        if policy is None:
            continue
        if policy.tls is not None:
            yield (*path, "tls"), policy.tls, 0
        for index, each in enumerate(policy.portLevelSettings):
            if each.tls is not None:
                yield (*path, "portLevelSettings", index, "tls"), each.tls, each.port.number if each.port else None


def zero_weight_ids(service: VirtualService) -> set[int]:
    """The ``id`` of each destination that gets no requests, because its weight is 0."""
    routes: list[Sequence[HTTPRouteDestination | RouteDestination]] = []
    routes += (each.route for each in service.http)
    routes += (each.route for each in service.tls)
    routes += (each.route for each in service.tcp)
    return {id(each.destination) for route in routes if len(route) > 1 for each in route if not each.weight}


def host_key(host: str) -> str:
    """The key of a host or a wildcard in a grouping. The few wildcards such as ``*-v1.example.com`` share one key."""
    return _PARTIAL if is_wildcard(host) and host != "*" and not host.startswith("*.") else host


def covering_keys(host: str) -> list[str]:
    """The keys of all names that may cover a host, the most specific first."""
    keys, end = [] if is_wildcard(host) else [host], host
    while end:
        _, _, end = end.partition(".")
        keys.append(f"*.{end}" if end else "*")
    return [*keys, _PARTIAL]


def used_covering_keys(index: GroupIndex[Any], host: str) -> list[str]:
    """``covering_keys`` for an index in which all wildcards also have the key ``WILDCARDS``. Most meshes have none."""
    return covering_keys(host) if index.has(WILDCARDS) else [host]


def host_keys(host: str) -> tuple[str, ...]:
    """The keys under which an index stores a host: see ``used_covering_keys``."""
    return (host_key(host), WILDCARDS) if is_wildcard(host) else (host,)


def by_sidecar_host(document: Document) -> Iterable[Hashable]:
    """Groups the VirtualServices for sidecars by the keys of their full hosts."""
    service: VirtualService = document.resource
    sidecar_hosts = service.hosts if is_for_sidecars(service) else ()
    return [key for host in sidecar_hosts for key in host_keys(resolve(host, document.namespace))]


def by_written_host(document: Document) -> Iterable[Hashable]:
    """Groups ServiceEntries by their hosts."""
    return tuple(document.resource.hosts)


def rule_host(document: Document) -> str:
    """The full host of a DestinationRule."""
    return resolve(document.resource.host, document.namespace)


def _rules_by_host(document: Document) -> Iterable[Hashable]:
    return host_keys(rule_host(document))


def _rules_by_subset(document: Document) -> Iterable[Hashable]:
    return ((host_key(rule_host(document)), each.name) for each in document.resource.subsets)


def _rules_by_namespace(document: Document) -> Iterable[Hashable]:
    return ((document.namespace, host_key(rule_host(document))),)


def _routed_subsets(document: Document) -> Iterable[Hashable]:
    unweighted = zero_weight_ids(document.resource)
    targets = (target for _, target in destinations(document.resource) if id(target) not in unweighted)
    return ((resolve(target.host, document.namespace), target.subset) for target in targets if target.subset)


def _wildcard_services(service: Service) -> Iterable[Hashable]:
    return host_keys(service.host) if is_wildcard(service.host) else ()


def _services_by_end(service: Service) -> Iterable[Hashable]:
    return covering_keys(service.host)


def _services_by_name(service: Service) -> Iterable[Hashable]:
    return (service.host.partition(".")[0],) if service.host.endswith(hosts.DOMAIN) else ()


MAX_CACHED_RULES = 32
"""The index outlives each change of the documents. The viewers of one host need only its few rules."""


class HostIndex:
    """The known hosts, subsets and ports."""

    def __init__(
        self, resources: Resources, documents: Iterable[Document], known_hosts: Iterable[str], invalid: Collection[Key]
    ) -> None:
        """The hosts of ``documents`` with a key in ``invalid`` exist, although the mesh does not have them."""
        self._resources, self._invalid = resources, invalid
        self.mesh = resources.mesh
        self._named_rules: dict[int, tuple[Document, tuple[str, ...], NamedResource[DestinationRule]]] = {}
        hosts = set(known_hosts)
        for document in (each for each in documents if invalid and each.key in invalid):
            if isinstance(document.resource, KubernetesService):
                hosts.add(service_host(document.name, document.namespace))
            elif isinstance(document.resource, ServiceEntry):
                hosts.update(document.resource.hosts)
        self._known = NameIndex((host, host) for host in hosts)

    def services(self, host: str) -> tuple[Service, ...]:
        """The services of a host, by its own name or by a wildcard."""
        exact = self.mesh.by_host.get(host)
        if exact:
            return exact
        index = self._resources.services.by(_wildcard_services)
        wildcards = dict.fromkeys(each.host for key in used_covering_keys(index, host) for each in index.get(key))
        return tuple(service for each in wildcards if hosts.covers(each, host) for service in self.mesh.by_host[each])

    def covered(self, pattern: str) -> list[Service]:
        """The services whose host a wildcard covers, the oldest first."""
        services = self._resources.services.by(_services_by_end).get(host_key(pattern))
        return [each for each in services if hosts.covers(pattern, each.host)]

    def named(self, name: str) -> str:
        """The host of the mesh that begins with a name, or "". Of several, it is the first in alphabetical order."""
        return min((each.host for each in self._resources.services.by(_services_by_name).get(name)), default="")

    def similar(self, host: str) -> str:
        """The host that an unknown one means, with a typo or without the end of its domain; "" if there is none."""
        # Istio does not complete a name with a dot, such as shop.prod or shop.prod.svc.
        for completed in (f"{host}.svc.{hosts.DOMAIN}", f"{host}.{hosts.DOMAIN}"):
            if self.mesh.by_host.get(completed):
                return completed
        return self._resources.derived(self._misspelt_as, host)

    def _misspelt_as(self, host: str) -> str:
        """Each new service changes the names, but seldom this result. Only that lets the checks run again."""
        return self._resources.derived(self._names).misspelt_as(host)

    def _names(self) -> Names:
        by_host = self.mesh.by_host
        return Names(by_host if len(by_host) <= MAX_COMPARED_HOSTS else ())

    def hidden_reason(self, host: str, viewer: str) -> str:
        """Why a namespace cannot use an existing host; "" if it can, or if the host does not exist."""
        return hidden_host_reason(self.services(host), viewer, self.mesh.config.defaultServiceExportTo)

    def exists(self, host: str) -> bool:
        """Whether the host exists. For a wildcard, whether it matches any host."""
        if self.services(host) or any(self._known.overlapping(host)):
            return True
        if not is_wildcard(host):
            return False
        key = host_key(host)
        return bool(self.covered(host)) if key == _PARTIAL else self._resources.services.by(_services_by_end).has(key)

    def _rule_keys(self, host: str) -> list[str]:
        return used_covering_keys(self._resources.documents.by(_rules_by_host, DestinationRule), host)

    def rules(self, namespace: str, host: str) -> list[Document]:
        """The DestinationRules of a namespace for exactly this host."""
        rules = self._resources.documents.by(_rules_by_namespace, DestinationRule).get((namespace, host_key(host)))
        return [each for each in rules if rule_host(each) == host]

    def has_subset(self, host: str, subset: str) -> bool:
        """Whether some DestinationRule defines this subset of the host."""
        index = self._resources.documents.by(_rules_by_subset, DestinationRule)
        rules = (each for key in self._rule_keys(host) for each in index.get((key, subset)))
        return any(hosts.covers(rule_host(each), host) for each in rules)

    def has_subsets(self, host: str) -> bool:
        """Whether some DestinationRule defines any subset of the host."""
        index = self._resources.documents.by(_rules_by_host, DestinationRule)
        rules = (each for key in self._rule_keys(host) for each in index.get(key))
        return any(each.resource.subsets and hosts.covers(rule_host(each), host) for each in rules)

    def subset_labels(self, host: str, subset: str) -> Mapping[str, str] | None:
        """The labels of a subset of exactly this host; None if no rule defines it."""
        rules = self._resources.documents.by(_rules_by_subset, DestinationRule).get((host_key(host), subset))
        subsets = (item for each in reversed(rules) if rule_host(each) == host for item in each.resource.subsets[::-1])
        return next((each.labels for each in subsets if each.name == subset), None)

    def subset_versions(self, host: str) -> set[str]:
        """The values of the label ``version`` in the subsets of exactly this host."""
        rules = self._resources.documents.by(_rules_by_host, DestinationRule).get(host_key(host))
        subsets = (subset for rule in rules if rule_host(rule) == host for subset in rule.resource.subsets)
        return {subset.labels["version"] for subset in subsets if "version" in subset.labels}

    def is_routed(self, host: str, subset: str) -> bool:
        """Whether a subset gets requests from a VirtualService."""
        return self._resources.documents.by(_routed_subsets, VirtualService).has((host, subset))

    def rules_for(
        self, service: Service, viewer: str, labels: SortedLabels
    ) -> tuple[NamedResource[DestinationRule], ...]:
        """The result of ``DestinationRules.find``, from only the rules that may apply."""
        index, config = self._resources.documents.by(_rules_by_namespace, DestinationRule), self.mesh.config
        namespaces = dict.fromkeys((viewer, service.namespace, config.rootNamespace))
        candidates = (
            each
            for key in self._rule_keys(service.host)
            for namespace in namespaces
            for each in index.get((namespace, key))
        )
        usable = sorted((each for each in candidates if each.key not in self._invalid), key=attrgetter("age_key"))
        rules = (self._named_rule(each, config.defaultDestinationRuleExportTo) for each in usable)
        return DestinationRules(self.mesh, rules).find(service, viewer, labels)

    def _named_rule(self, document: Document, export_to: tuple[str, ...]) -> NamedResource[DestinationRule]:
        """One object for all viewers, so that its set of namespaces is created once."""
        known = self._named_rules.get(id(document))
        if known is None or known[1] != export_to:
            # The entry keeps the document, so that no other one gets its ID.
            known = (document, export_to, named_resource(document, export_to))
            put_or_reset(self._named_rules, id(document), known, MAX_CACHED_RULES)
        return known[2]


EVERYWHERE = "*"


@attrs.frozen
class ListedHost:
    """The data of one host from a resource."""

    ports: tuple[int, ...] | None
    """The ports; None if they are unknown."""
    selector: Labels = Map()
    """The labels by which a ServiceEntry selects its workloads. The selector of a Service is not needed."""
    written: bool = True
    """Whether a user wrote the resource."""
    has_added_port: bool = False
    """Whether destinations need no port, as for ``Service.has_added_port``."""


UNSPECIFIED_HOST = ListedHost(None, written=False)


def _listed_hosts(document: Document) -> Iterator[tuple[str, str]]:
    """Each host that a document declares, with each namespace that sees it or ``EVERYWHERE``."""
    if isinstance(document.resource, ServiceEntry):
        listed = [resolve(each, document.namespace) for each in document.resource.hosts]
        scopes = document.resource.exportTo
    elif isinstance(document.resource, KubernetesService):
        annotation = document.annotations.get(EXPORT_TO, "")
        listed = [service_host(document.name, document.namespace)]
        scopes = tuple(each.strip() for each in annotation.split(",")) if annotation else ()
    else:
        return
    for scope in scopes or (EVERYWHERE,):
        yield from ((document.namespace if scope == "." else scope, host) for host in listed)


def _wildcard_lengths(document: Document) -> Iterable[Hashable]:
    return (len(host) - 1 for host in document.resource.hosts if is_wildcard(host))


class IstioHostIndex:
    """The known hosts, with the search of Istio's analyzers."""

    def __init__(self, resources: Resources, known_hosts: Iterable[str] = ()) -> None:
        """``known_hosts`` are hosts that exist, although no resource declares them."""
        self._known_hosts = NameIndex((host, host) for host in known_hosts)
        self._visible = resources.documents.by(_listed_hosts)
        self._lengths = resources.documents.by(_wildcard_lengths, ServiceEntry)

    def _listed(self, scope: str, host: str) -> ListedHost | None:
        found = self._visible.get((scope, host))
        if not found:
            return None
        # If a Service and another resource declare the same host, the Service has priority.
        document = next((each for each in reversed(found) if each.kind == "Service"), found[-1])
        resource, written = document.resource, document.marks is not None
        is_added = ADDED_PORT in document.annotations
        if isinstance(resource, KubernetesService):
            return ListedHost(tuple(port.port for port in resource.ports), written=written, has_added_port=is_added)
        selector = resource.workloadSelector.labels if resource.workloadSelector is not None else Map()
        return ListedHost(tuple(port.number for port in resource.ports), selector, written, is_added)

    def find(self, host: str, rule: Document) -> ListedHost | None:
        """The host that a rule can use as a destination; None if it does not exist or is not visible."""
        full = resolve(host, rule.namespace)
        scopes = [rule.namespace if each == "." else each for each in rule.resource.exportTo] or [rule.namespace]
        for scope in (EVERYWHERE, *scopes):
            if found := self._listed(scope, full):
                return found
        name = host.removeprefix("*")
        for length in sorted(self._lengths.all_keys(), reverse=True):
            if length <= len(name):
                for scope in (EVERYWHERE, rule.namespace):
                    if found := self._listed(scope, f"*{name[len(name) - length :]}"):
                        return found
        return UNSPECIFIED_HOST if any(self._known_hosts.covering(full)) else None


WORKLOAD_KINDS: Final = (*TEMPLATES, "Pod", "ServiceEntry", "WorkloadEntry", "WorkloadGroup")
"""Kinds that describe workloads."""

SortedLabels = tuple[tuple[str, str], ...]


@attrs.frozen
class DescribedWorkload:
    """One workload, or all that are created from one template. ``labels`` are sorted."""

    kind: str
    namespace: str
    name: str
    labels: SortedLabels

    @cached_property
    def mapping(self) -> dict[str, str]:
        """The labels as a mapping."""
        return dict(self.labels)


def _label_keys(namespace: str, labels: Iterable[tuple[str, str]]) -> list[Hashable]:
    """The keys of a workload: each label, and None for any, in its own namespace and in all namespaces (None)."""
    own = dict(labels)
    pairs = dict.fromkeys((*own.items(), *replaced_labels(own).items()))
    namespaces = dict.fromkeys((namespace, replaced_namespace(namespace, own), None))
    return [(each_namespace, pair) for pair in (None, *pairs) for each_namespace in namespaces]


def _selector_keys(namespace: str | None, selector: Mapping[str, str]) -> list[Hashable]:
    return [(namespace, pair) for pair in selector.items() or (None,)]


def _pods_by_label(document: Document) -> Iterable[Hashable]:
    workload = known_workload(document)
    return () if workload is None else _label_keys(workload.namespace, workload.labels.items())


def _is_pod(document: Document) -> Iterable[Hashable]:
    return (None,) if document.kind == "Pod" and isinstance(document.resource, UntypedResource) else ()


class PodLookup:
    """Finds pods, their templates and WorkloadEntries by labels, as ``WorkloadInventory`` does."""

    def __init__(self, resources: Resources) -> None:
        self._resources = resources

    @property
    def everything(self) -> tuple[KnownWorkload, ...]:
        """All workloads."""
        return self.select({})

    @property
    def pods(self) -> tuple[KnownWorkload, ...]:
        """The Pods, without templates of future pods."""
        return tuple(filter(None, map(self._workload_of, self._resources.documents.by(_is_pod).get())))

    def has_any(self) -> bool:
        """Whether a document describes any workload."""
        return self._resources.documents.by(_pods_by_label).has((None, None))

    def has_pods(self) -> bool:
        """Whether there is any Pod."""
        return self._resources.documents.by(_is_pod).has()

    def select(self, selector: Mapping[str, str], namespace: str | None = None) -> tuple[KnownWorkload, ...]:
        """The workloads with all of these labels; an empty selector matches all.

        ``namespace`` None means all namespaces.
        """
        index = self._resources.documents.by(_pods_by_label)
        workloads = [*filter(None, map(self._workload_of, index.smallest(_selector_keys(namespace, selector))))]
        if namespace in {None, DEFAULT_GATEWAY.namespace} and not index.has((None, ("istio", "ingressgateway"))):
            workloads.append(DEFAULT_GATEWAY)
        return tuple(each for each in workloads if selects_labels(selector.items(), each.labels))

    def _workload_of(self, document: Document) -> KnownWorkload | None:
        return self._resources.converted(known_workload, document)


def _workloads_by_label(document: Document) -> Iterable[Hashable]:
    return [key for each in _workloads_of(document) for key in _label_keys(each.namespace, each.labels)]


def _services_by_selector(service: Service) -> Iterable[Hashable]:
    return ((service.namespace, tuple(sorted(service.selector))),) if service.selector else ()


def _services_by_selector_names(service: Service) -> Iterable[Hashable]:
    return ((service.namespace, tuple(sorted(name for name, _ in service.selector))),) if service.selector else ()


class WorkloadLookup:
    """The index of all known workloads."""

    def __init__(self, resources: Resources) -> None:
        self._resources, self._mesh = resources, resources.mesh

    def selected(self, namespace: str, labels: Mapping[str, str]) -> list[DescribedWorkload]:
        """The known workloads of a namespace with all these labels. The root namespace means all namespaces."""
        return self.within(None if namespace == self._mesh.root_namespace else namespace, labels)

    def within(self, namespace: str | None, labels: Mapping[str, str]) -> list[DescribedWorkload]:
        """The known workloads of exactly one namespace, or of all (None), with all these labels."""
        documents = self._resources.documents.by(_workloads_by_label).smallest(_selector_keys(namespace, labels))
        candidates = (each for document in documents for each in self._resources.converted(_workloads_of, document))
        return [workload for workload in candidates if selects_labels(labels.items(), workload.mapping)]

    def knows(self, namespace: str) -> bool:
        """Whether any workload of a namespace is known. The root namespace means all namespaces."""
        return self.has_any(None if namespace == self._mesh.root_namespace else namespace)

    def has_any(self, namespace: str | None = None) -> bool:
        """Whether any workload of exactly one namespace, or of any, is known."""
        return self._resources.documents.by(_workloads_by_label).has((namespace, None))

    def of_service(self, service: Service) -> list[DescribedWorkload]:
        """The known workloads behind a service."""
        return self.within(service.namespace, dict(service.selector)) if service.selector else []

    def _selector_names(self) -> dict[str, list[tuple[str, ...]]]:
        """The different sets of label names in the selectors of each namespace. There are few."""
        return grouped(sorted(self._resources.services.by(_services_by_selector_names).all_keys()))

    def ports(self, workload: DescribedWorkload) -> list[Target]:
        """The service ports on a workload. ``number`` is 0 if a port has only a name."""
        index, labels, ports = self._resources.services.by(_services_by_selector), workload.mapping, []
        for names in self._resources.derived(self._selector_names).get(workload.namespace, ()):
            for service in index.get((workload.namespace, tuple((name, labels.get(name)) for name in names))):
                ports += [Target(service, port, target_port_number(port)) for port in service.ports]
        return ports

    def _policies(self) -> PeerAuthenticationIndex:
        return PeerAuthenticationIndex.of(self._mesh.peer_authentications)

    def effective_mode(self, namespace: str, labels: SortedLabels, port: int) -> EffectiveMtlsMode:
        """The mTLS mode of a workload's port, with the PeerAuthentication that sets it."""
        policies = self._resources.derived(self._policies).find(namespace, labels, self._mesh.root_namespace)
        return effective_mtls_mode(policies, namespace, labels, port)

    def mode(self, namespace: str, labels: SortedLabels, port: int) -> MutualTLSMode:
        """The mTLS mode of a workload's port."""
        return self.effective_mode(namespace, labels, port).mode

    def service_modes(self, service: Service, port: Port) -> list[EffectiveMtlsMode]:
        """The mTLS modes of the workloads behind a service's port. If no workload is known, the selector decides."""
        labels = {workload.labels for workload in self.of_service(service)} or {service.selector}
        return [self.effective_mode(service.namespace, each, target_port_number(port)) for each in sorted(labels)]


def exported_to(export_to: Sequence[str], namespace: str) -> list[str]:
    """The namespaces that see a resource of this namespace; only ``EVERYWHERE`` if all do."""
    if not export_to or EVERYWHERE in export_to:
        return [EVERYWHERE]
    return sorted({namespace if each == "." else each for each in export_to})


def target_port_number(port: Port) -> int:
    """The workload's port behind a service's port; 0 if it has only a name."""
    return port.target if isinstance(port.target, int) else 0


def _workloads_of(document: Document) -> list[DescribedWorkload]:
    workload = known_workload(document)
    label_sets = _template_labels(document.resource) if workload is None else (workload.labels,)
    return [
        DescribedWorkload(document.kind, document.namespace, document.name, tuple(sorted(each.items())))
        for each in label_sets
    ]


def _template_labels(resource: object) -> Iterator[Mapping[str, str]]:
    """The labels of workloads that are neither pods nor entries of their own."""
    if isinstance(resource, ServiceEntry):
        yield from (endpoint.labels for endpoint in resource.endpoints if endpoint.labels)
    elif isinstance(resource, WorkloadGroup):
        metadata_labels = resource.metadata.labels if resource.metadata is not None else {}
        yield {**resource.template.labels, **metadata_labels}
