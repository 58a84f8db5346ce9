"""The configuration that an explanation uses: all resources with their file and line, the workloads, and the snapshots compiled from them. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from copy import copy
from functools import cached_property
from operator import attrgetter
from typing import Any, Final, NamedTuple, TypeVar

import attrs

from meshd.analysis.analyzers.istio.annotations import INJECT
from meshd.analysis.analyzers.istio.injection import (
    IGNORED_NAMESPACES,
    has_ambient_label,
)
from meshd.analysis.explain.decision import ConnectionSecurity, Decision, DecisionStep, RouteTaken
from meshd.analysis.explain.routing import RouteSelector, select_with_all_reasons
from meshd.caches import put_or_reset
from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.policies.authn import EffectiveMtlsMode, effective_mtls_mode, peer_authentications_for
from meshd.config.compiler.snapshot import compile_for_host, compile_snapshot, outbound_host_names
from meshd.config.compiler.view import ProxyView
from meshd.config.kinds.fields import DEFAULT_NAMESPACE
from meshd.config.kinds.networking.destination_rule import DestinationRule, Subset
from meshd.config.kinds.networking.entries import WorkloadEntry
from meshd.config.kinds.registry import GATEWAY_API
from meshd.config.model.discovery.kubernetes import KnownWorkload, WorkloadInventory, known_workload, service_account_of
from meshd.config.model.discovery.services import Service, Source
from meshd.config.model.discovery.workloads import TLS_MODE, selects
from meshd.config.model.gateway_api import infrastructure
from meshd.config.model.injection import unselected_reason
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.model.resource import NamedResource
from meshd.config.yaml.document import Document, Origin, Path
from meshd.grouping import grouped
from meshd.incremental.lists import find_by_name
from meshd.incremental.persistent import difference
from meshd.protocol.messages.reports import Ejections
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.protocol.snapshot.ports import with_listen_ports
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.upstream.inbound import CALLED_HOST, with_original_destinations

POLICY_PATTERN: Final = re.compile(r"ns\[([^\]]*)\]-policy\[([^\]]*)\]")
"""The form of a policy's name in response code details."""

REFUSAL_NAME: Final = re.compile(r"unenforced\[([^/]*)/(.*)\]")
"""The form in response code details for a resource that meshd cannot enforce."""

RESOURCE_PATTERN: Final = re.compile(r"([A-Z][A-Za-z]+) ([^\s/]+)/([^\s:,;]+)")
"""The form of a resource's name everywhere else."""

RULES: Final = {
    ("VirtualService", "http"): ("spec", "http"),
    ("VirtualService", "tls"): ("spec", "tls"),
    ("VirtualService", "tcp"): ("spec", "tcp"),
    ("AuthorizationPolicy", "http"): ("spec", "rules"),
    ("RateLimit", "http"): ("spec", "limits"),
    ("AccessList", "http"): ("spec", "entries"),
    ("HeaderPolicy", "http"): ("spec", "rules"),
    ("HTTPRoute", "http"): ("spec", "rules"),
    ("EnvoyFilter", "http"): ("spec", "configPatches"),
    ("Ingress", "http"): ("spec", "rules"),
    ("GRPCRoute", "http"): ("spec", "rules"),
    ("TLSRoute", "tls"): ("spec", "rules"),
    ("TLSRoute", "tcp"): ("spec", "rules"),
    ("TCPRoute", "tcp"): ("spec", "rules"),
}

GATEWAY_API_KINDS: Final = frozenset({"HTTPRoute", "GRPCRoute"})
"""Kinds whose rules have ``matches``. Those of a VirtualService have a ``match``."""


class ResourcePositions:
    """The resources by kind and name. It never changes."""

    def __init__(self, documents: Iterable[Document]) -> None:
        self._documents: dict[tuple[str, str, str], Document] = {}
        for document in documents:
            key = (document.kind, document.namespace, document.name)
            # The Gateway API has kinds with the same names. Istio's have priority.
            if key not in self._documents or self._documents[key].key.group == GATEWAY_API:
                self._documents[key] = document

    def document(self, resource: str) -> Document | None:
        """The resource of ``Kind namespace/name``."""
        kind, _, name = resource.partition(" ")
        namespace, _, name = name.partition("/")
        return self._documents.get((kind, namespace, name))

    def of(self, resource: str, *paths: Path) -> str:
        """``file:line`` of the first existing path, else of the resource; "" if unknown."""
        document = self.document(resource)
        if document is None:
            return ""
        for path in paths:
            if document.has(path):
                return file_and_line(document.origin_of(path))
        return file_and_line(document.origin)

    def rule(self, resource: str, rule: int, match: int = -1, section: str = "http") -> str:
        """``file:line`` of a resource's rule, or of a match block in it."""
        kind = resource.partition(" ")[0]
        path: Path = RULES.get((kind, section), ())
        if rule < 0 or not path:
            return self.of(resource)
        path = (*path, rule)
        matches = "matches" if kind in GATEWAY_API_KINDS else "match"
        return self.of(resource, (*path, matches, match), path) if match >= 0 else self.of(resource, path)

    def locate(self, decision: Decision) -> Decision:
        """A decision with the place of everything that it names."""
        route = decision.route
        return attrs.evolve(
            decision,
            reason=POLICY_PATTERN.sub(r"AuthorizationPolicy \1/\2", decision.reason),
            route=None if route is None else self._locate_route(route),
            mtls=self._locate_mtls(decision.mtls),
            steps=tuple(self._locate_step(step) for step in decision.steps),
        )

    def _locate_route(self, route: RouteTaken) -> RouteTaken:
        return attrs.evolve(route, file=self.rule(route.resource, route.rule, route.match, route.section))

    def _locate_mtls(self, mtls: ConnectionSecurity) -> ConnectionSecurity:
        if mtls.file:
            return mtls
        resource = mtls.resource or first_resource_name(mtls.because)
        return attrs.evolve(mtls, resource=resource, file=self.of(resource)) if resource else mtls

    def _locate_step(self, step: DecisionStep) -> DecisionStep:
        policy = POLICY_PATTERN.fullmatch(step.resource)
        if policy is not None:
            resource = f"AuthorizationPolicy {policy[1]}/{policy[2]}"
            return attrs.evolve(step, resource=resource, file=self.rule(resource, step.rule))
        refusal = REFUSAL_NAME.fullmatch(step.resource)
        if refusal is not None:
            resource = f"{refusal[1]} {refusal[2]}"
            return attrs.evolve(step, resource=resource, rule=-1, file=self.of(resource))
        if not step.resource or step.file:
            return step
        return attrs.evolve(step, file=self.rule(step.resource, step.rule, step.match, step.section))


def find_cluster(snapshot: Snapshot, name: str) -> Cluster | None:
    """The cluster with this name."""
    return find_by_name(snapshot.clusters, name, attrgetter("name"))


def file_and_line(origin: Origin) -> str:
    """``file:line``."""
    return f"{origin.file}:{origin.line}" if origin.line else origin.file


def first_resource_name(text: str) -> str:
    """The first ``Kind namespace/name`` in a sentence, "" if there is none."""
    match = RESOURCE_PATTERN.search(text)
    return f"{match[1]} {match[2]}/{match[3]}" if match else ""


T = TypeVar("T")
Labels = tuple[tuple[str, str], ...]
Account = tuple[str, str]
"""A namespace, and a service account in it."""

MAX_CACHED_SNAPSHOTS = 64
"""Users may ask for any number of namespaces and labels."""
MAX_CACHED_RESULTS = 256


class PlacedSubset(NamedTuple):
    """A subset with its DestinationRule, and its position there."""

    subset: Subset
    rule: NamedResource[DestinationRule]
    position: int


@attrs.frozen(eq=False)
class _Workloads:
    """The copies of a configuration share it, so that the workloads are collected once."""

    documents: tuple[Document, ...]

    @cached_property
    def inventory(self) -> WorkloadInventory:
        return WorkloadInventory.of(self.documents)

    @cached_property
    def by_account(self) -> Mapping[Account, list[KnownWorkload]]:
        return grouped(((each.namespace, account_of(each)), each) for each in self.inventory.everything)


@attrs.define(eq=False)
class _Compiled:
    """The snapshots by proxy and host, and the dataflow with their parts."""

    flow: MeshDataflow = attrs.field(factory=MeshDataflow)
    scopes: set[tuple[ProxyAttributes, str]] = attrs.field(factory=set)
    """Those with parts in the dataflow, also for earlier meshes."""
    snapshots: dict[tuple[ProxyAttributes, str], Snapshot] = attrs.field(factory=dict)

    def flow_for(self, key: tuple[ProxyAttributes, str]) -> MeshDataflow:
        if key not in self.scopes and len(self.scopes) >= MAX_CACHED_SNAPSHOTS:
            self.flow, self.scopes, self.snapshots = MeshDataflow(), set(), {}
        self.scopes.add(key)
        return self.flow


@attrs.frozen
class RunningProxy:
    """A running proxy by its name, and its ejected endpoints."""

    name: str
    scope: ProxyAttributes
    ejections: Ejections


@attrs.define(eq=False)
class MeshConfiguration:
    """The input for a set of resources. Several explanations share the compiled snapshots.

    ``complete``: the resources come from a control plane, so a service without endpoints really has none. Files alone
    seldom contain the addresses of pods.
    """

    documents: tuple[Document, ...]
    mesh: Mesh
    complete: bool = False
    proxies: tuple[ProxyAttributes, ...] = ()
    """The running proxies.

    The control plane sets them, because no resource describes a client or a self-registered gateway.
    """
    ejecting_proxies: tuple[RunningProxy, ...] = ()
    """The running proxies that have ejected an endpoint."""
    trust_domain: str = "cluster.local"
    """The trust domain of the mesh. Resources need not contain it; the control plane sets it."""
    banned: Mapping[str, str] = attrs.field(factory=dict)
    """Banned identities, with the reason."""
    aliases: Mapping[ProxyAttributes, tuple[str, ...]] = attrs.field(factory=dict, kw_only=True)
    """The other names of the running proxies: their services, and their names in `meshd proxy-status`."""
    former_proxies: Mapping[ProxyAttributes, tuple[str, ...]] = attrs.field(factory=dict, kw_only=True)
    """The proxies that have stopped, with their other names."""
    select_route: RouteSelector = attrs.field(default=select_with_all_reasons, kw_only=True)
    places: ResourcePositions = attrs.field(init=False)
    _compiled: _Compiled = attrs.field(factory=_Compiled, init=False)
    _host: str = attrs.field(default="", init=False)
    """See ``for_host``."""
    _results: dict[Hashable, Any] = attrs.field(factory=dict, init=False)
    _workloads: _Workloads = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.places = ResourcePositions(self.documents)
        self._workloads = _Workloads(self.documents)

    @classmethod
    def of(cls, documents: Iterable[Document], *, complete: bool = False, home: str = "") -> MeshConfiguration:
        """Creates the input from resources.

        Files do not contain the resources that a controller creates. ``home``: see ``Mesh``.
        """
        resources = tuple(documents)
        if not complete:
            resources = (*resources, *infrastructure.services(resources))
        return cls(resources, Mesh.of(resources, home=home), complete)

    @property
    def is_project(self) -> bool:
        """Whether it is the mesh of ``meshd up``."""
        return any(document.is_project_default for document in self.documents)

    @property
    def project_lines(self) -> frozenset[str]:
        """The lines of its Procfile, if it is. Each has a Service, also after its process has exited."""
        services = self.mesh.services if self.is_project else ()
        return frozenset(each.name for each in services if each.selector and each.namespace == DEFAULT_NAMESPACE)

    def separate(self) -> MeshConfiguration:
        """A copy that another thread can use at the same time."""
        other = copy(self)
        other._compiled, other._results = _Compiled(), {}
        return other

    def for_host(self, host: str) -> MeshConfiguration:
        """A copy for the same thread, whose sidecars may lack all that their routes for one host do not need.

        Only a running mesh has one. Files may exceed a limit for the whole snapshot, which must be reported.
        """
        other = copy(self)
        other._host = host if self.complete else ""
        other._results = self.cached(_no_results, host)
        return other

    def continue_from(self, earlier: MeshConfiguration) -> None:
        """Take the compiled parts of a configuration that is no longer used, so that only the changes are compiled."""
        self._compiled.flow, self._compiled.scopes = earlier._compiled.flow, earlier._compiled.scopes

    def with_mesh(self, mesh: Mesh) -> MeshConfiguration:
        """The same resources and workloads with another mesh, for example one with only some of the services."""
        other = self.separate()
        other.mesh = mesh
        return other

    def changed(self, documents: tuple[Document, ...], mesh: Mesh) -> MeshConfiguration:
        """The configuration after a change of the resources. ``mesh`` is the mesh of the new ones."""
        config = attrs.evolve(self, documents=documents, mesh=mesh)
        if not any(known_workload(each) for side in difference(self.documents, documents) for each in side):
            config._workloads = self._workloads
        return config

    @property
    def pods(self) -> WorkloadInventory:
        """The workloads in the resources."""
        return self._workloads.inventory

    @property
    def pods_by_account(self) -> Mapping[Account, list[KnownWorkload]]:
        """The same by their identities."""
        return self._workloads.by_account

    def cached(self, function: Callable[..., T], *arguments: Hashable) -> T:
        """``function(self, *arguments)``, or its earlier result. It may read only the mesh and the snapshots."""
        key = (function, *arguments)
        if key not in self._results:
            put_or_reset(self._results, key, function(self, *arguments), MAX_CACHED_RESULTS)
        result: T = self._results[key]
        return result

    def snapshot(self, scope: ProxyAttributes) -> Snapshot:
        """The snapshot of a proxy."""
        key = (scope, self._host if scope.kind != GATEWAY else "")
        snapshot = self._compiled.snapshots.get(key)
        if snapshot is None:
            flow = self._compiled.flow_for(key)
            snapshot = compile_for_host(self.mesh, scope, key[1], flow) if key[1] else None
            snapshot = snapshot or compile_snapshot(self.mesh, scope, flow)
            if scope.app_host == CALLED_HOST and not scope.app_ports:
                # A sidecar with captured traffic makes the same change.
                snapshot = with_original_destinations(snapshot)
            # A gateway makes the same change.
            snapshot = self._compiled.snapshots[key] = with_listen_ports(snapshot, dict(scope.listen_ports))
        return snapshot

    def host_names(self, scope: ProxyAttributes, port: int) -> list[str]:
        """See ``outbound_host_names``."""
        return outbound_host_names(self.mesh, scope, port, self._compiled.flow)

    def cluster(self, scope: ProxyAttributes, name: str) -> Cluster | None:
        """A cluster in the snapshot of a proxy."""
        return find_cluster(self.snapshot(scope), name)

    def mtls_mode(self, namespace: str, labels: Labels, port: int, *, has_upstream: bool = False) -> EffectiveMtlsMode:
        """The mTLS mode of a workload's port, with the PeerAuthentication that sets it."""
        policies = peer_authentications_for(self.mesh.peer_authentications, namespace, self.mesh.root_namespace)
        has_upstream = has_upstream or self.has_upstream(namespace, labels, port)
        return effective_mtls_mode(
            policies,
            namespace,
            labels,
            port,
            has_upstream=has_upstream,
            gateway_only_ports=self.mesh.gateway_only_ports,
        )

    def has_upstream(self, namespace: str, labels: Labels, port: int) -> bool:
        """Whether a workload is a running sidecar with this port in ``--upstream``. Files do not show that."""
        sidecars = (proxy for proxy in self.proxies if proxy.has_upstream and proxy.app_ports == (port,))
        return any(proxy.namespace == namespace and set(proxy.labels).issubset(labels) for proxy in sidecars)

    def server_tls(self, scope: ProxyAttributes, decision: Decision) -> list[DownstreamTls]:
        """The TLS settings of the filter chain that has accepted a call."""
        listeners = (each for each in self.snapshot(scope).listeners if each.name == decision.listener)
        chains = (chain for each in listeners for chain in each.every_chain if chain.name == decision.filter_chain)
        return [chain.tls for chain in chains if chain.tls is not None]

    def view(self, scope: ProxyAttributes) -> ProxyView:
        """The indexes that the compiler creates for a proxy."""
        return ProxyView(self.mesh, scope, self._compiled.flow)

    def service(self, cluster: Cluster, scope: ProxyAttributes) -> Service | None:
        """The service of a cluster, as a proxy sees it."""
        return self.mesh.service(cluster.service, scope.namespace) if cluster.service else None

    def subset_labels(self, service: Service, subset: str, scope: ProxyAttributes) -> Labels | None:
        """The labels of a subset, None if there is no such subset."""
        if not subset:
            return ()
        placed = self.subsets(service, scope).get(subset)
        return None if placed is None else tuple(placed.subset.labels.items())

    def subsets(self, service: Service, scope: ProxyAttributes) -> Mapping[str, PlacedSubset]:
        """The subsets of a service by name, as a proxy sees them."""
        return self.cached(_subsets_of, service, scope)

    def workloads_of(self, service: Service, subset: Labels = ()) -> tuple[KnownWorkload, ...]:
        """The workloads behind a service (and subset) in the resources, () if it selects none."""
        if not service.selector:
            return ()
        pods = self.pods.select(dict(service.selector), service.namespace)
        return tuple(each for each in pods if selects(subset, each.labels))

    def endpoints_known(self, cluster: Cluster, scope: ProxyAttributes) -> bool:
        """Whether a cluster without endpoints really has none."""
        service = self.service(cluster, scope)
        if self.complete or service is None or service.source is not Source.WORKLOADS:
            return True
        if self.mesh.backends_at(service):
            return True
        if not service.selector:
            # A ServiceEntry contains its endpoints. Those of a Service may be in other files.
            return not service.registry
        workloads = self.workloads_of(service)
        # Templates contain the labels of future pods.
        return bool(workloads) and not self.workloads_of(
            service, self.subset_labels(service, cluster.subset, scope) or ()
        )


def _no_results(_config: MeshConfiguration, _host: str) -> dict[Hashable, Any]:
    return {}


def _subsets_of(config: MeshConfiguration, service: Service, scope: ProxyAttributes) -> Mapping[str, PlacedSubset]:
    subsets: dict[str, PlacedSubset] = {}
    for rule in config.view(scope).destination_rules(service):
        for position, subset in enumerate(rule.resource.subsets):
            subsets.setdefault(subset.name, PlacedSubset(subset, rule, position))
    return subsets


def account_of(workload: KnownWorkload) -> str:
    """The service account of a workload."""
    resource = workload.document.resource if workload.document is not None else None
    if isinstance(resource, WorkloadEntry):
        return resource.serviceAccount
    return service_account_of(workload.spec)


def address_of(workload: KnownWorkload) -> str:
    """The address of a workload, "" if no resource contains it."""
    document = workload.document
    if document is None:
        return ""
    if isinstance(document.resource, WorkloadEntry):
        return document.resource.address
    return str(document.status.get("podIP") or "") if document.kind == "Pod" else ""


def named_ports(workload: KnownWorkload, name: str) -> Iterator[int]:
    """The numbers of the container ports with this name."""
    for container in workload.containers:
        for each in container.get("ports") or ():
            if each.get("name") == name and isinstance(each.get("containerPort"), int):
                yield int(each["containerPort"])


def no_sidecar_reason(config: MeshConfiguration, workload: KnownWorkload) -> str:
    """Why a workload has no sidecar and will get none; "" if it has one.

    If the files do not have the Namespace of a future pod, it counts as one with injection.
    """
    document = workload.document
    if document is None or workload.has_proxy:
        return ""
    namespace = config.places.document(f"Namespace /{workload.namespace}")
    is_ambient = config.mesh.config.ambientOnSidecars and has_ambient_label(workload.labels, namespace)
    if (workload.labels.get(INJECT) or workload.annotations.get(INJECT)) == "false" and not is_ambient:
        return f"it has {INJECT}: false"
    if isinstance(document.resource, WorkloadEntry):
        mode = workload.labels.get(TLS_MODE)
        meshed = mode == "istio" if mode is not None else bool(document.resource.serviceAccount)
        opts_in = "true" in (workload.labels.get(INJECT), workload.annotations.get(INJECT))
        return "" if meshed or opts_in else f"its WorkloadEntry has no service account, or {TLS_MODE} is not istio"
    if workload.labels.get(TLS_MODE) == "istio":
        return ""
    if document.kind == "Pod" and document.status.get("podIP"):
        return "its pod runs without one"
    if workload.spec.get("hostNetwork") is True or workload.namespace in IGNORED_NAMESPACES:
        return "pods with hostNetwork and those of Kubernetes itself get none"
    return "" if is_ambient else unselected_reason(workload.labels, None if namespace is None else namespace.labels)
