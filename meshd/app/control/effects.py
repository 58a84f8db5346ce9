"""Decides which proxies and calls resources can affect.

``effect_of`` answers for ``meshd wait``, and ``scope_of`` for the guards of changes. Both use ``_selector_of``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

import attrs

from meshd.analysis.traffic.changes import WORKLOAD_POLICY_KINDS, ChangedResources
from meshd.analysis.traffic.gateways import affected_hosts, redirect_loops
from meshd.config.compiler.policies.selection import applies_to
from meshd.config.compiler.view import targets_of
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.security import PeerAuthentication
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.hosts import service_host
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.model.resource import NamedResource, selector_labels, target_refs
from meshd.config.model.routing.rules import routed_hosts
from meshd.config.model.secrets import split_secret_name
from meshd.config.yaml.document import Document
from meshd.control.graph.builder import CallReports
from meshd.control.guards.rises import Scope
from meshd.control.registry.status import Node, workload_of
from meshd.control.sources.sidecars.workloads import ORIGIN
from meshd.control.store.absent import EVERY_EFFECT, NO_EFFECT, Effect, EffectOnProxy
from meshd.protocol.messages.calls import CallKind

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


def effect_of(document: Document, mesh: Mesh | None) -> EffectOnProxy:
    """Tell which calls of a proxy a resource can change. In doubt, these are more."""
    if mesh is None:
        return lambda _proxy: EVERY_EFFECT
    root = mesh.root_namespace
    if _selects_proxies(document):
        effect = Effect(inbound=True) if document.kind in INBOUND_KINDS else EVERY_EFFECT
        is_selected = _selector_of(document, root)
        return lambda proxy: effect if is_selected(proxy) else NO_EFFECT
    if document.kind in DATA_KINDS:
        return _data_effect(document, mesh)
    if document.kind in (*WORKLOAD_POLICY_KINDS, *NAMESPACE_KINDS):
        return lambda proxy: EVERY_EFFECT if document.namespace in (proxy.namespace, root) else NO_EFFECT
    if document.kind == "WorkloadIdentity":
        return lambda _proxy: NO_EFFECT
    return _routing_effect(document, root)


def _data_effect(document: Document, mesh: Mesh) -> EffectOnProxy:
    """A gateway can use the Secrets and ConfigMaps of any namespace, and a caller the CA certificates of any service."""
    key = document.namespace, document.name
    granted = {namespace for namespace, name in mesh.gateway_secrets if split_secret_name(name, namespace) == key}
    namespaces = {document.namespace, *granted}
    is_for_all = document.namespace == mesh.root_namespace
    names = {*document.resource.data, *getattr(document.resource, "stringData", ())}
    elsewhere = NO_EFFECT if names.isdisjoint(("ca.crt", "cacert")) else Effect(hosts=("*",))
    return lambda proxy: (
        EVERY_EFFECT if is_for_all or proxy.kind == GATEWAY or proxy.namespace in namespaces else elsewhere
    )


def _routing_effect(document: Document, root_namespace: str) -> EffectOnProxy:
    hosts = {*_route_hosts(document), *ChangedResources.between((), (document,), root_namespace).hosts}
    outbound = Effect(hosts=tuple(sorted(hosts)) or ("*",))
    at_gateway, at_sidecar = (
        outbound if _is_bound_to(document, gateways=each) else NO_EFFECT for each in (True, False)
    )
    # A DestinationRule or a Service can also configure the inbound port of its workloads.
    has_inbound = document.kind in ("DestinationRule", "Service")

    def effect_on(proxy: ProxyAttributes) -> Effect:
        if has_inbound and service_host(dict(proxy.labels).get("app", ""), proxy.namespace) in hosts:
            return attrs.evolve(outbound, inbound=True)
        return at_gateway if proxy.kind == GATEWAY else at_sidecar

    return effect_on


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
    names = {graph.nodes.get(each.id, each).service for each in workloads}
    return {host for host in hosts & names if host in mesh.by_host}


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
