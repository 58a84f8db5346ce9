"""Finds the definitions of what a reference names, in all sources of one revision. Pure.

A resource without a namespace can be installed in any. So it matches in each namespace, and a change that only writes
down its namespace breaks no reference.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Generic, NamedTuple, TypeVar

from meshd.analysis.analyzers.index import rule_host
from meshd.analysis.analyzers.meshd.gateway_api import ROUTE_KINDS
from meshd.analysis.comparison.listeners import hosts_of
from meshd.analysis.comparison.sources import Source
from meshd.analysis.explain.config import account_of
from meshd.analysis.repository.absence import has_namespace
from meshd.config.kinds.fields import DEFAULT_NAMESPACE
from meshd.config.kinds.gateway_api.references import ReferenceGrant
from meshd.config.kinds.kubernetes import EndpointSlice
from meshd.config.kinds.networking.destination_rule import DestinationRule
from meshd.config.kinds.networking.entries import ServiceEntry
from meshd.config.kinds.networking.proxies import Gateway
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.model.discovery.kubernetes import KnownWorkload, known_workload
from meshd.config.model.gateway_api.backends import Grants
from meshd.config.model.hosts import MESH, NameIndex, namespace_of, resolve
from meshd.config.model.replacement import replaced_labels, selects_labels
from meshd.config.yaml.document import Document, Key
from meshd.grouping import grouped

V = TypeVar("V")


class Definition(NamedTuple):
    """One resource of one source. ``document`` is None if its content is unknown."""

    source: Source
    key: Key
    document: Document | None

    @property
    def is_placed(self) -> bool:
        """Whether its namespace is known."""
        if self.document is None:
            return self.key.namespace != DEFAULT_NAMESPACE
        return has_namespace(self.document)

    def may_be_in(self, namespace: str | None) -> bool:
        """Whether a cluster may have it in a namespace. None stands for any."""
        return namespace in {None, self.key.namespace} or not self.is_placed


class _NamespaceIndex(Generic[V]):
    """Values by a key, for the namespaces in which their definitions may be. Many namespaces can have the same keys."""

    def __init__(self, rows: Iterable[tuple[Hashable, Definition, V]]) -> None:
        self._groups: dict[tuple[Hashable, str | None], list[V]] = {}
        self._unplaced: dict[Hashable, list[V]] = {}
        for key, found, value in rows:
            self._groups.setdefault((key, None), []).append(value)
            if found.is_placed:
                self._groups.setdefault((key, found.key.namespace), []).append(value)
            else:
                self._unplaced.setdefault(key, []).append(value)

    def unplaced(self, key: Hashable) -> Sequence[V]:
        return self._unplaced.get(key, ())

    def count(self, key: Hashable, namespace: str | None) -> int:
        return len(self._groups.get((key, namespace), ())) + (0 if namespace is None else len(self.unplaced(key)))

    def get(self, key: Hashable, namespace: str | None) -> list[V]:
        return [*self._groups.get((key, namespace), ()), *(() if namespace is None else self.unplaced(key))]


class SubsetDefinition(NamedTuple):
    """A subset in a DestinationRule."""

    rule: Definition
    labels: Mapping[str, str]


class Inventory:
    """The definitions of one revision. In each method, the namespace None stands for any."""

    def __init__(self, sources: Iterable[Source]) -> None:
        definitions: list[Definition] = []
        for source in sources:
            definitions += (Definition(source, document.key, document) for document in source.documents)
            definitions += (Definition(source, key, None) for key in source.other_keys)
        self._by_name = _NamespaceIndex(((found.key.kind, found.key.name), found, found) for found in definitions)
        self._by_type = grouped((type(found.document.resource), found) for found in definitions if found.document)
        self._entry_hosts = NameIndex(
            (resolve(host, entry.namespace), found)
            for found, entry in self._of_type(ServiceEntry)
            for host in entry.resource.hosts
        )
        self._index_workloads(definitions)
        self._index_subsets()
        self._slices = _NamespaceIndex(
            (document.labels.get("kubernetes.io/service-name"), found, found)
            for found, document in self._of_type(EndpointSlice)
        )
        self._grants = grouped(
            ((grant.namespace, namespace), (found, grant))
            for found, grant in self._of_type(ReferenceGrant)
            for namespace in {each.namespace for each in grant.resource.from_}
        )

    def _index_workloads(self, definitions: Iterable[Definition]) -> None:
        workloads: list[tuple[Definition, KnownWorkload]] = []
        for found in definitions:
            if found.document and (workload := known_workload(found.document)):
                workloads.append((found, workload))
        self._by_label = _NamespaceIndex(
            (label, pair[0], pair) for pair in workloads for label in pair[1].labels.items()
        )
        self._replacements = [pair for pair in workloads if replaced_labels(pair[1].labels) is not pair[1].labels]
        self._by_account = _NamespaceIndex((account_of(each) or "default", found, found) for found, each in workloads)

    def _index_subsets(self) -> None:
        subsets = [
            (rule_host(rule), subset.name, SubsetDefinition(found, subset.labels))
            for found, rule in self._of_type(DestinationRule)
            for subset in rule.resource.subsets
        ]
        by_subset = grouped((name, (host, subset)) for host, name, subset in subsets)
        self._subsets_by_host = {name: NameIndex(pairs) for name, pairs in by_subset.items()}
        self._subsets_by_short_host = _NamespaceIndex(
            ((host.partition(".")[0], name), subset.rule, subset) for host, name, subset in subsets
        )

    def _of_type(self, resource: type) -> Iterator[tuple[Definition, Document]]:
        return ((found, found.document) for found in self._by_type.get(resource, ()) if found.document)

    def named(self, kind: str, namespace: str | None, name: str) -> list[Definition]:
        """The resources of a kind with a name."""
        return self._by_name.get((kind, name), namespace)

    def services(self, host: str, *, in_any_namespace: bool) -> list[Definition]:
        """The Services and ServiceEntries with a full host."""
        definitions = list(self._entry_hosts.covering(host))
        if namespace := namespace_of(host):
            definitions += self.named("Service", None if in_any_namespace else namespace, host.partition(".")[0])
        return definitions

    def subsets(self, host: str, subset: str, *, in_any_namespace: bool) -> list[SubsetDefinition]:
        """The definitions of a subset of a full host. One may occur twice."""
        by_host, short = self._subsets_by_host.get(subset), self._subsets_by_short_host
        key = (host.partition(".")[0], subset)
        same_name = short.get(key, None) if in_any_namespace else short.unplaced(key)
        return [*(by_host.covering(host) if by_host else ()), *same_name]

    def workloads(self, namespace: str | None, selector: Mapping[str, str]) -> list[Definition]:
        """The workloads with all labels of a selector; none for an empty one. One may occur twice."""
        labels = selector.items()
        if not labels:
            return []
        rarest = min(labels, key=lambda label: self._by_label.count(label, namespace))
        candidates = self._by_label.get(rarest, namespace)
        # A gateway also has the labels of the one that it replaces.
        candidates += (
            (found, workload)
            for found, workload in self._replacements
            if found.may_be_in(namespace) and not labels.isdisjoint(workload.labels.items())
        )
        return [found for found, workload in candidates if selects_labels(labels, workload.labels)]

    def endpoints(self, namespace: str | None, service: str) -> list[Definition]:
        """The Endpoints and EndpointSlices of a Service."""
        return self.named("Endpoints", namespace, service) + self._slices.get(service, namespace)

    @cached_property
    def hosts_without_route(self) -> set[str]:
        """The hosts that a Gateway of Istio names, and no route for a gateway does."""
        servers = (server for _, gateway in self._of_type(Gateway) for server in gateway.resource.servers)
        hosts = {host.rpartition("/")[2] for server in servers for host in server.hosts}
        routes = [route for _, route in self._of_type(VirtualService) if set(route.resource.gateways) - {MESH}]
        routes += (route for kind in ROUTE_KINDS for _, route in self._of_type(kind))
        return hosts.difference(*map(hosts_of, routes))

    def running_as(self, namespace: str, account: str) -> list[Definition]:
        """The workloads with a service account."""
        return self._by_account.get(account, namespace)

    def grants(self, referrer: Key, target: Key) -> list[Definition]:
        """The ReferenceGrants that permit a reference to another namespace."""
        grants = self._grants.get((target.namespace, referrer.namespace), ())
        return [found for found, grant in grants if Grants([grant]).permit(referrer, target)]
