"""Indexes for analyzers: the hosts, subsets and ports that resources can refer to, and the workloads that selectors can match. Pure.

A host is visible in all namespaces, or in those of its ``exportTo``. A rule must see the host from the namespaces of
the rule's own ``exportTo``, or else from the rule's namespace. Wildcards are checked last, and always from the rule's
own namespace. Source: Istio's ``analyzers/util/service_lookup.go``.

A workload is known if a resource describes it: Pods, the templates of Deployments and similar kinds, WorkloadEntries,
WorkloadGroups, and endpoints of ServiceEntries. A directory with only rules has no workloads, so analyses do not
report selectors that match none.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Final

import attrs

from meshd.config.kinds.fields import Labels, Map
from meshd.config.kinds.kubernetes import Service as KubernetesService
from meshd.config.kinds.networking.destination_rule import DestinationRule
from meshd.config.kinds.networking.entries import ServiceEntry, WorkloadGroup
from meshd.config.kinds.networking.virtual_service import (
    Destination,
    HTTPRouteDestination,
    RouteDestination,
    TCPRoute,
    TLSRoute,
    VirtualService,
)
from meshd.config.kinds.security import MutualTLSMode, PeerAuthentication
from meshd.config.model import hosts
from meshd.config.model.discovery.kubernetes import TEMPLATES, known_of
from meshd.config.model.discovery.services import EXPORT_TO, Port, Service, hidden_host_reason
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.hosts import NameIndex, is_wildcard, resolve, service_host
from meshd.config.model.mesh import Mesh
from meshd.config.model.resource import NamedResource
from meshd.config.yaml.document import Document, Key, Path

if TYPE_CHECKING:
    from meshd.config.compiler.policies.authn import EffectiveMtlsMode


# The destinations of VirtualServices, and where each of them is written.


def destinations(service: VirtualService) -> Iterator[tuple[Path, Destination]]:
    """Every destination of every route, with its place."""
    for index, route in enumerate(service.http):
        here: Path = ("spec", "http", index)
        for at, each in enumerate(route.route):
            yield (*here, "route", at, "destination"), each.destination
        if route.mirror is not None:
            yield (*here, "mirror"), route.mirror
        for at, mirror in enumerate(route.mirrors):
            yield (*here, "mirrors", at, "destination"), mirror.destination
    opaque_routes: tuple[tuple[str, Sequence[TLSRoute | TCPRoute]], ...] = (("tls", service.tls), ("tcp", service.tcp))
    for kind, routes in opaque_routes:
        for index, opaque in enumerate(routes):
            for at, weighted in enumerate(opaque.route):
                yield ("spec", kind, index, "route", at, "destination"), weighted.destination


def _idle(service: VirtualService) -> set[int]:
    """The ``id`` of each destination that gets no requests, because its weight is 0."""
    several: list[Sequence[HTTPRouteDestination | RouteDestination]] = []
    several += (each.route for each in service.http)
    several += (each.route for each in service.tls)
    several += (each.route for each in service.tcp)
    return {id(each.destination) for route in several if len(route) > 1 for each in route if not each.weight}


# The known hosts, subsets and ports.


@attrs.frozen(eq=False)
class HostIndex:
    """The known hosts, subsets and ports. ``RequestAttributes`` creates it."""

    mesh: Mesh
    known_hosts: frozenset[str]
    subsets: dict[str, set[str]]
    """Ports by host, as a DestinationRule resolves the host."""
    named: dict[str, str]
    """The services of the mesh by the first part of their name. If several have the same, it is the first in
    alphabetical order."""

    subset_labels: dict[tuple[str, str], Mapping[str, str]]
    """Labels by host and subset."""
    routed: frozenset[tuple[str, str]]
    """The hosts and subsets that get requests from VirtualServices."""

    @classmethod
    def of(
        cls, documents: Sequence[Document], mesh: Mesh, known_hosts: Collection[str], refused: Collection[Key]
    ) -> HostIndex:
        """Reads all resources once."""
        subsets: dict[str, set[str]] = {}
        labels: dict[tuple[str, str], Mapping[str, str]] = {}
        broken: set[str] = set()
        for document in documents:
            resource = document.resource
            if isinstance(resource, DestinationRule):
                host = hosts.resolve(resource.host, document.namespace, mesh.domain)
                subsets.setdefault(host, set()).update(subset.name for subset in resource.subsets)
                labels.update({(host, subset.name): subset.labels for subset in resource.subsets})
            elif isinstance(resource, KubernetesService):
                if document.key in refused:
                    broken.add(hosts.service_host(document.name, document.namespace, mesh.domain))
            elif isinstance(resource, ServiceEntry) and document.key in refused:
                broken.update(resource.hosts)
        routed = {
            (hosts.resolve(target.host, document.namespace, mesh.domain), target.subset)
            for document in documents
            if isinstance(document.resource, VirtualService)
            for idle in (_idle(document.resource),)
            for _, target in destinations(document.resource)
            if target.subset and id(target) not in idle
        }
        named = {
            host.partition(".")[0]: host for host in sorted(mesh.by_host, reverse=True) if host.endswith(mesh.domain)
        }
        return cls(
            mesh,
            frozenset(known_hosts) | broken,
            subsets,
            named,
            labels,
            frozenset(routed),
        )

    @cached_property
    def _wildcards(self) -> NameIndex[str]:
        """Hosts of services that are an alias of another host."""
        return NameIndex((host, host) for host in self.mesh.by_host if hosts.is_wildcard(host))

    @cached_property
    def _known(self) -> NameIndex[str]:
        return NameIndex((host, host) for host in self.known_hosts)

    @cached_property
    def _everything(self) -> NameIndex[str]:
        return NameIndex((host, host) for host in (*self.mesh.by_host, *self.known_hosts))

    @cached_property
    def _rules(self) -> NameIndex[set[str]]:
        """The subsets of DestinationRules."""
        return NameIndex(self.subsets.items())

    def resolve(self, host: str, namespace: str) -> str:
        """The full name of a host in a rule of this namespace."""
        return hosts.resolve(host, namespace, self.mesh.domain)

    def services(self, host: str) -> tuple[Service, ...]:
        """The services of a host, by its own name or by a wildcard."""
        exact = self.mesh.by_host.get(host)
        if exact:
            return exact
        return tuple(service for each in self._wildcards.covering(host) for service in self.mesh.by_host[each])

    def why_hidden(self, host: str, viewer: str) -> str:
        """Why a namespace cannot use an existing host; "" if it can, or if the host does not exist."""
        return hidden_host_reason(self.services(host), viewer, self.mesh.config.defaultServiceExportTo)

    def exists(self, host: str) -> bool:
        """Whether the host exists. For a wildcard, whether it matches any host."""
        if hosts.is_wildcard(host):
            return any(self._everything.overlapping(host))
        return bool(self.services(host)) or any(self._known.covering(host))

    def has_subset(self, host: str, subset: str) -> bool:
        """Whether some DestinationRule defines this subset of the host."""
        return any(subset in subsets for subsets in self._rules.covering(host))


# The hosts that can be destinations, as Istio's analyzers see them.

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


UNSPECIFIED_HOST = ListedHost(None, written=False)


class IstioHostIndex:
    """All known hosts. ``RequestAttributes`` creates it. It never changes."""

    def __init__(self, documents: Iterable[Document], domain: str, others: Iterable[str] = ()) -> None:
        """Reads all resources once. ``others`` are hosts that exist, although no resource declares them."""
        self._domain = domain
        self._others = NameIndex((host, host) for host in others)
        self._shown: dict[tuple[str, str], ListedHost] = {}
        """By namespace, or ``EVERYWHERE``, and host."""
        services = []
        for document in documents:
            if isinstance(document.resource, ServiceEntry):
                self._add_entry(document, document.resource)
            elif isinstance(document.resource, KubernetesService):
                services.append(document)
        for document in services:  # If a Service and another resource declare the same host, the Service has priority.
            self._add_service(document, document.resource)
        self._wildcards: dict[tuple[str, str], ListedHost] = {
            (scope, host[1:]): listed for (scope, host), listed in self._shown.items() if is_wildcard(host)
        }
        self._lengths = sorted({len(end) for _, end in self._wildcards}, reverse=True)

    def _add_entry(self, document: Document, entry: ServiceEntry) -> None:
        selector = entry.workloadSelector.labels if entry.workloadSelector is not None else Map()
        listed = ListedHost(tuple(port.number for port in entry.ports), selector, document.marks is not None)
        for host in entry.hosts:
            self._show(document, resolve(host, document.namespace, self._domain), entry.exportTo, listed)

    def _add_service(self, document: Document, service: KubernetesService) -> None:
        listed = ListedHost(tuple(port.port for port in service.ports), written=document.marks is not None)
        shown = document.annotations.get(EXPORT_TO, "")
        scopes = [each.strip() for each in shown.split(",")] if shown else []
        self._show(document, service_host(document.name, document.namespace, self._domain), scopes, listed)

    def _show(self, document: Document, host: str, scopes: Iterable[str], listed: ListedHost) -> None:
        for scope in scopes or (EVERYWHERE,):
            self._shown[document.namespace if scope == "." else scope, host] = listed

    def find(self, host: str, rule: Document) -> ListedHost | None:
        """The host that a rule can use as a destination; None if it does not exist or is not visible."""
        full = resolve(host, rule.namespace, self._domain)
        scopes = [rule.namespace if each == "." else each for each in rule.resource.exportTo] or [rule.namespace]
        for scope in (EVERYWHERE, *scopes):
            if (scope, full) in self._shown:
                return self._shown[scope, full]
        name = host.removeprefix("*")
        for length in self._lengths:
            if length <= len(name):
                for scope in (EVERYWHERE, rule.namespace):
                    if found := self._wildcards.get((scope, name[len(name) - length :])):
                        return found
        return UNSPECIFIED_HOST if any(self._others.covering(full)) else None


# The known workloads, the policies and services that select them, and the traffic that their ports accept.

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


@attrs.frozen
class ServedPort:
    """A service port on a selected workload. ``number`` is the workload's own port; 0 if it has only a name."""

    service: Service
    port: Port
    number: int


class WorkloadLookup:
    """The index of all known workloads. ``RequestAttributes`` creates it. It never changes."""

    def __init__(self, documents: Iterable[Document], mesh: Mesh) -> None:
        self._mesh = mesh
        self._by_label: dict[tuple[str, str, str], list[DescribedWorkload]] = {}
        self.by_namespace: dict[str, list[DescribedWorkload]] = {}
        for document in documents:
            for known in _described(document):
                self.by_namespace.setdefault(known.namespace, []).append(known)
                for key, value in known.labels:
                    self._by_label.setdefault((known.namespace, key, value), []).append(known)
        self._decided: dict[tuple[str, SortedLabels, int], EffectiveMtlsMode] = {}

    def selected(self, namespace: str, labels: Mapping[str, str]) -> list[DescribedWorkload]:
        """The known workloads of a namespace with all these labels. The root namespace means all namespaces."""
        spaces = self.by_namespace if namespace == self._mesh.root_namespace else (namespace,)
        return [known for space in spaces for known in self.within(space, labels)]

    def within(self, namespace: str, labels: Mapping[str, str]) -> list[DescribedWorkload]:
        """The known workloads of exactly one namespace with all these labels."""
        if not labels:
            return self.by_namespace.get(namespace, [])
        candidates = min((self._by_label.get((namespace, *pair), []) for pair in labels.items()), key=len)
        return [known for known in candidates if selects(labels.items(), known.mapping)]

    def knows(self, namespace: str) -> bool:
        """Whether any workload of a namespace is known. The root namespace means all namespaces."""
        return bool(self.by_namespace if namespace == self._mesh.root_namespace else self.by_namespace.get(namespace))

    def of_service(self, service: Service) -> list[DescribedWorkload]:
        """The known workloads behind a service."""
        return self.within(service.namespace, dict(service.selector)) if service.selector else []

    @cached_property
    def _services(self) -> dict[tuple[str, str, str], list[Service]]:
        """Services by one label of their selector. Every selected workload must have this label."""
        found: dict[tuple[str, str, str], list[Service]] = {}
        for service in self._mesh.services:
            if service.selector:
                pair = min(service.selector, key=lambda each: len(self._by_label.get((service.namespace, *each), ())))
                found.setdefault((service.namespace, *pair), []).append(service)
        return found

    def ports(self, known: DescribedWorkload) -> list[ServedPort]:
        """The service ports on a workload."""
        found = []
        for pair in known.labels:
            for service in self._services.get((known.namespace, *pair), ()):
                if selects(service.selector, known.mapping):
                    found += [ServedPort(service, port, number_of(port)) for port in service.ports]
        return found

    @cached_property
    def _policies(self) -> dict[tuple[str, str, str], list[tuple[int, NamedResource[PeerAuthentication]]]]:
        """PeerAuthentications with their rank, by namespace and one label of their selector ("" for those without)."""
        found: dict[tuple[str, str, str], list[tuple[int, NamedResource[PeerAuthentication]]]] = {}
        for rank, policy in enumerate(self._mesh.peer_authentications):
            selector = policy.resource.selector
            pairs = list(selector.matchLabels.items()) if selector is not None else []
            pair = min(pairs, key=lambda each: len(found.get((policy.namespace, *each), ())), default=("", ""))
            found.setdefault((policy.namespace, *pair), []).append((rank, policy))
        return found

    def _concerning(self, namespace: str, labels: SortedLabels) -> tuple[NamedResource[PeerAuthentication], ...]:
        """The PeerAuthentications that may apply to a workload, oldest first."""
        spaces = dict.fromkeys((self._mesh.root_namespace, namespace))
        keys = [(space, *pair) for space in spaces for pair in (("", ""), *labels)]
        return tuple(
            policy for _, policy in sorted((each for key in keys for each in self._policies.get(key, ())), key=_rank)
        )

    def decided(self, namespace: str, labels: SortedLabels, port: int) -> EffectiveMtlsMode:
        """The mTLS mode of a workload's port, with the PeerAuthentication that sets it."""
        # The package contains the whole compiler. Most analyses do not need it.
        from meshd.config.compiler.policies.authn import effective_mtls_mode, peer_authentications_for

        key = (namespace, labels, port)
        if key not in self._decided:
            policies = peer_authentications_for(
                self._concerning(namespace, labels), namespace, self._mesh.root_namespace
            )
            self._decided[key] = effective_mtls_mode(policies, namespace, labels, port)
        return self._decided[key]

    def mode(self, namespace: str, labels: SortedLabels, port: int) -> MutualTLSMode:
        """The mTLS mode of a workload's port."""
        return self.decided(namespace, labels, port).mode

    def behind(self, service: Service, port: Port) -> list[EffectiveMtlsMode]:
        """The mTLS modes of the workloads behind a service's port. If no workload is known, the selector decides."""
        labels = {known.labels for known in self.of_service(service)} or {service.selector}
        return [self.decided(service.namespace, each, number_of(port)) for each in sorted(labels)]


def _rank(ranked: tuple[int, NamedResource[PeerAuthentication]]) -> int:
    return ranked[0]


def number_of(port: Port) -> int:
    """The workload's port behind a service's port; 0 if it has only a name."""
    return port.target if isinstance(port.target, int) else 0


def _described(document: Document) -> Iterator[DescribedWorkload]:
    known = known_of(document)
    if known is not None:
        yield DescribedWorkload(document.kind, known.namespace, known.name, tuple(sorted(known.labels.items())))
        return
    for labels in _labels(document.resource):
        yield DescribedWorkload(document.kind, document.namespace, document.name, tuple(sorted(labels.items())))


def _labels(resource: object) -> Iterator[Mapping[str, str]]:
    """The labels of workloads that are neither pods nor entries of their own."""
    if isinstance(resource, ServiceEntry):
        yield from (endpoint.labels for endpoint in resource.endpoints if endpoint.labels)
    elif isinstance(resource, WorkloadGroup):
        own = resource.metadata.labels if resource.metadata is not None else {}
        yield {**resource.template.labels, **own}
