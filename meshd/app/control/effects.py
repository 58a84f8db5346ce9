"""Decides which proxies and calls resources can affect.

``MeshEffects`` answers for ``meshd wait``, and ``scope_of`` for the guards of changes. Both use ``_selector_of``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

import attrs

from meshd.analysis.traffic.changes import WORKLOAD_POLICY_KINDS, ChangedResources
from meshd.analysis.traffic.gateways import affected_hosts, redirect_loops
from meshd.config.compiler.origins import Origins
from meshd.config.compiler.policies.selection import applies_to
from meshd.config.compiler.servers import GatewayServerOnPort, servers_of
from meshd.config.compiler.tls import certificate_names
from meshd.config.compiler.view import targets_of
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.security import PeerAuthentication
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.hosts import service_host
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.model.resource import NamedResource, selector_labels, target_refs
from meshd.config.model.routing.rules import routed_hosts
from meshd.config.model.secrets import policy_secret, split_secret_name
from meshd.config.yaml.document import Document
from meshd.control.graph.builder import CallReports
from meshd.control.guards.rises import Scope
from meshd.control.registry.status import Node, workload_of
from meshd.control.sources.sidecars.workloads import ORIGIN
from meshd.control.store.waiting import AppliesTo
from meshd.errors import ProblemKind
from meshd.protocol.messages.calls import CallKind
from meshd.protocol.messages.reports import ReportedProblem, one_line
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.root import ACME_CERTIFICATE

CONNECTION_KINDS: Final = frozenset({"Gateway", "ListenerSet", "PeerAuthentication", "Secret"})
"""The kinds that decide whether a client can connect."""
INBOUND_KINDS: Final = frozenset({"AuthorizationPolicy", "PeerAuthentication", "RequestAuthentication"})
"""The kinds that do not affect the calls that a sidecar sends."""
GATEWAY_KINDS: Final = frozenset({"Gateway", "ListenerSet"})
PROXY_KINDS: Final = frozenset({"EnvoyFilter", "Sidecar"})
"""The kinds with a ``workloadSelector``."""
ROUTE_KINDS: Final = frozenset({"HTTPRoute", "GRPCRoute", "TCPRoute", "TLSRoute"})
DATA_KINDS: Final = frozenset({"ConfigMap", "Secret"})
"""The kinds that resources of other namespaces can refer to."""
NAMESPACE_KINDS: Final = ("Telemetry", "ProxyConfig", "WasmPlugin")
"""Other kinds that can affect the proxies of their namespace, and in the root namespace all proxies."""


@attrs.frozen
class MeshEffects:
    """``ResourceEffects`` for the present mesh."""

    mesh: Callable[[], Mesh | None]
    documents: Callable[[], Sequence[Document]]

    def applies_to(self, document: Document) -> AppliesTo:
        mesh = self.mesh()
        if mesh is None:
            return lambda _proxy: True
        root = mesh.root_namespace
        if _selects_proxies(document):
            return _selector_of(document, root)
        if document.kind in DATA_KINDS:
            return _data_users(document, mesh)
        if document.kind in (*WORKLOAD_POLICY_KINDS, *NAMESPACE_KINDS):
            return lambda proxy: document.namespace in (proxy.namespace, root)
        if document.kind == "WorkloadIdentity":
            return lambda _proxy: False
        return _route_users(document)

    def causes_of(self, problem: ReportedProblem, proxy: ProxyAttributes) -> Sequence[str]:
        mesh, part = self.mesh() or Mesh(), problem.key
        if problem.kind == ProblemKind.MISSING_KEYS:
            return self._authentications(part, proxy)
        kind, _, name = part.rpartition(" ")
        if kind in ("listener", "filter chain"):
            servers = [server for server in _servers(mesh, proxy) if name in _part_names(server)]
            if servers:
                return _owners(servers)
        resource = Origins(mesh, self.documents()).of_report(part, proxy)
        name = resource.rpartition("/")[2]
        for document in self.documents():
            if document.name == name and str(document.key) == resource:
                secret = policy_secret(NamedResource.of(document, document.resource))
                return (resource, *_secret_resources(secret, document.namespace))
        return self._possible_causes(proxy, mesh)

    def users_of(self, certificate: str, proxy: ProxyAttributes) -> Sequence[str]:
        mesh = self.mesh() or Mesh()
        servers = [server for server in _servers(mesh, proxy) if _serves(server, certificate)]
        users = _owners(servers) or self._possible_causes(proxy, mesh)
        return (*_secret_resources(certificate, proxy.namespace), *users)

    def _authentications(self, issuer: str, proxy: ProxyAttributes) -> list[str]:
        policies = (document for document in self.documents() if document.kind == "RequestAuthentication")
        return [
            str(policy.key)
            for policy in policies
            if any(one_line(rule.issuer) == issuer for rule in policy.resource.jwtRules)
            if self.applies_to(policy)(proxy)
        ]

    def _possible_causes(self, proxy: ProxyAttributes, mesh: Mesh) -> list[str]:
        """For a part without a known resource. A sidecar's parts for other namespaces have the name of their service."""
        documents = self.documents()
        if proxy.kind != GATEWAY:
            documents = [each for each in documents if each.namespace in (proxy.namespace, mesh.root_namespace)]
        return [str(document.key) for document in documents if self.applies_to(document)(proxy)]


def _servers(mesh: Mesh, proxy: ProxyAttributes) -> Iterable[GatewayServerOnPort]:
    return servers_of(mesh.gateways, proxy, targets_of(mesh, proxy)) if proxy.kind == GATEWAY else ()


def _part_names(server: GatewayServerOnPort) -> set[str]:
    """The names of a server's filter chain and listener."""
    return {server.table, *(names.listener(bind, server.port) for bind in (server.server.bind, server.address[0]))}


def _serves(server: GatewayServerOnPort, certificate: str) -> bool:
    tls = server.server.tls
    if certificate.startswith(ACME_CERTIFICATE):
        return certificate.removeprefix(ACME_CERTIFICATE) in server.server_names
    return tls is not None and certificate in certificate_names(tls)


def _owners(servers: Iterable[GatewayServerOnPort]) -> list[str]:
    """The written resources of some servers. Those of an Ingress or of the Gateway API have a generated Gateway."""
    owners: list[str] = []
    for server in servers:
        owners += [owner for owner, _ in server.gateway.http_origins] or [str(server.gateway)]
    return list(dict.fromkeys(owners))


def _secret_resources(name: str, namespace: str) -> tuple[str, ...]:
    """The Secret for the name of a secret in a snapshot, if it has one."""
    key = split_secret_name(name, namespace)
    return () if key is None else (f"Secret {'/'.join(key)}",)


def _data_users(document: Document, mesh: Mesh) -> AppliesTo:
    """A gateway can use the Secrets and ConfigMaps of any namespace, and a caller the CA certificates of any service."""
    key = document.namespace, document.name
    holders = {holder for holder, name in mesh.gateway_secrets if split_secret_name(name, holder) == key}
    namespaces = {document.namespace, *(holder.partition("/")[0] for holder in holders)}
    keys = {*document.resource.data, *getattr(document.resource, "stringData", ())}
    is_for_all = document.namespace == mesh.root_namespace or not keys.isdisjoint(("ca.crt", "cacert"))
    return lambda proxy: is_for_all or proxy.kind == GATEWAY or proxy.namespace in namespaces


def _route_users(document: Document) -> AppliesTo:
    """Any proxy that sees a route or a service may call it."""
    at_gateways, at_sidecars = (_is_bound_to(document, gateways=each) for each in (True, False))
    exported = getattr(document.resource, "exportTo", ())
    # A delegate has effect wherever the VirtualServices that name it do.
    is_delegate = isinstance(document.resource, VirtualService) and not document.resource.hosts
    is_public = not exported or "*" in exported or is_delegate

    def applies_to(proxy: ProxyAttributes) -> bool:
        if proxy.kind == GATEWAY:
            return at_gateways
        return at_sidecars and (is_public or proxy.namespace in (document.namespace, *exported))

    return applies_to


def _is_bound_to(document: Document, *, gateways: bool) -> bool:
    """Routes are for gateways, for sidecars, or for both."""
    if isinstance(document.resource, VirtualService):
        for_gateways = [name != "mesh" for name in document.resource.gateways]
        if not document.resource.hosts:
            # A delegate belongs to the VirtualServices that name it.
            return True
    elif document.kind in ROUTE_KINDS:
        for_gateways = [
            each.kind not in ("Service", "ServiceEntry") for each in getattr(document.resource, "parentRefs", ())
        ]
    else:
        return True
    return gateways in (for_gateways or (False,))


def scope_of(
    old: Sequence[Document], new: Sequence[Document], mesh: Mesh | None, nodes: Sequence[Node], graph: CallReports
) -> Scope:
    """Return the calls that a change from some resources to others can affect."""
    if mesh is None:
        return Scope(everything=True)
    before, after = ([each for each in side if each.origin != ORIGIN] for side in (old, new))
    changed = ChangedResources.between(before, after, mesh.root_namespace).resources
    of_proxies = [each for each in changed if _selects_proxies(each)]
    gateways = [each for each in changed if each.kind in GATEWAY_KINDS]
    gateway_hosts = affected_hosts(gateways, before, mesh, _target_ports(nodes, mesh)) if gateways else None
    if gateway_hosts is not None:
        of_proxies = [each for each in of_proxies if each.kind not in GATEWAY_KINDS]
    hosts, callers = _selected_workloads(nodes, graph, mesh, of_proxies)
    hosts.update(gateway_hosts or ())
    hosts.update(host for each in changed for host in _route_hosts(each))
    rest = ChangedResources.between(_other_kinds(before), _other_kinds(after), mesh.root_namespace)
    if not rest.everything:
        hosts.update(rest.hosts, _affected_services(graph, mesh, rest))
    return Scope(
        everything=rest.everything,
        hosts=tuple(sorted(hosts)),
        callers=tuple(sorted(callers)),
        connections=any(each.kind in CONNECTION_KINDS for each in changed),
        services=tuple(sorted(_graph_names(nodes, graph, mesh, hosts))),
        only_denies=all(map(_only_denies, changed)),
        changes_mtls=any(each.kind == "PeerAuthentication" for each in changed),
        loops=tuple(redirect_loops(after)),
    )


def _target_ports(nodes: Sequence[Node], mesh: Mesh) -> dict[int, int]:
    gateways = (node.scope for node in nodes if node.scope.kind == GATEWAY)
    return {target.port.number: target.number for each in gateways for target in targets_of(mesh, each)}


def _other_kinds(documents: Sequence[Document]) -> list[Document]:
    return [each for each in documents if not (_selects_proxies(each) or _is_route(each))]


def _affected_services(graph: CallReports, mesh: Mesh, changed: ChangedResources) -> set[str]:
    called = {node.service for node in graph.nodes.values() if node.service in mesh.by_host}
    return {host for host in called if changed.may_affect(CallKind(host, 0), mesh)}


def _graph_names(nodes: Sequence[Node], graph: CallReports, mesh: Mesh, hosts: set[str]) -> set[str]:
    """Return the hosts under which the graph has the calls to workloads. It knows one service for each."""
    workloads = map(workload_of, nodes)
    services = {graph.nodes.get(each.id, each).service for each in workloads}
    return {host for host in hosts & services if host in mesh.by_host}


def _selected_workloads(
    nodes: Sequence[Node], graph: CallReports, mesh: Mesh, documents: Sequence[Document]
) -> tuple[set[str], set[str]]:
    """Return the services of the workloads that some resources select, and the workloads whose own calls they affect."""
    hosts: set[str] = set()
    callers: set[str] = set()
    selectors = [(each.kind, _selector_of(each, mesh.root_namespace)) for each in documents]
    for node in nodes:
        kinds = {kind for kind, is_selected in selectors if is_selected(node.scope)}
        if not kinds:
            continue
        workload = workload_of(node)
        if node.scope.kind == GATEWAY or not kinds <= INBOUND_KINDS:
            callers.add(workload.id)
        hosts.add(graph.nodes.get(workload.id, workload).service or workload.id)
        hosts.update(each.service.host for each in targets_of(mesh, node.scope))
    return hosts, callers


def _selects_proxies(document: Document) -> bool:
    """Whether ``_selector_of`` knows to which proxies a resource applies."""
    resource = document.resource
    if isinstance(resource, PeerAuthentication):
        return True
    if document.kind in WORKLOAD_POLICY_KINDS and hasattr(resource, "targetRefs"):
        # The other targets are enforced by the workloads behind them.
        return all(each.kind == "Gateway" for each in target_refs(resource))
    return document.kind in GATEWAY_KINDS or (document.kind in PROXY_KINDS and hasattr(resource, "workloadSelector"))


def _selector_of(document: Document, root_namespace: str) -> Callable[[ProxyAttributes], bool]:
    """Return a function that tells whether a resource selects a proxy."""
    resource, namespace = document.resource, document.namespace
    if document.kind in GATEWAY_KINDS:
        return lambda proxy: proxy.kind == GATEWAY
    if document.kind in PROXY_KINDS:
        wanted = () if resource.workloadSelector is None else tuple(resource.workloadSelector.labels.items())
    elif isinstance(resource, PeerAuthentication):
        wanted = tuple(selector_labels(resource).items())
    elif target_refs(resource):
        # A gateway can serve the Gateways of other namespaces, and the workloads enforce the policies of a waypoint.
        return lambda proxy: proxy.kind == GATEWAY or proxy.namespace == namespace
    else:
        policy = NamedResource.of(document, resource)
        return lambda proxy: applies_to(policy, proxy.namespace, dict(proxy.labels), root_namespace)
    return lambda proxy: namespace in (proxy.namespace, root_namespace) and selects(wanted, dict(proxy.labels))


def _only_denies(document: Document) -> bool:
    if document.kind == "AuthorizationPolicy":
        # The service behind a CUSTOM policy can fail.
        return getattr(document.resource, "provider", None) is None
    return document.kind in (*GATEWAY_KINDS, "PeerAuthentication")


def _is_route(document: Document) -> bool:
    """Whether this is a route of Gateway API that cannot take the requests of other hosts."""
    return document.kind in ROUTE_KINDS and bool(getattr(document.resource, "hostnames", ()))


def _route_hosts(document: Document) -> Iterator[str]:
    resource = document.resource
    if isinstance(resource, VirtualService):
        yield from routed_hosts(NamedResource.of(document, resource))
    elif _is_route(document):
        yield from resource.hostnames
        for rule in resource.rules:
            yield from (service_host(each.name, each.namespace or document.namespace) for each in rule.backendRefs)
