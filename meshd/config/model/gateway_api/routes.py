"""Converts routes to VirtualServices, for each parent of a route: a Gateway, a Service or a ServiceEntry. Pure.

A route of a Service or ServiceEntry applies to clients of its own namespace. If the service is in the same namespace,
the route applies to all clients. The routes of several HTTPRoutes of one namespace for one host and port form one
list, with the most specific first.

Source: Istio's ``pilot/pkg/config/kube/gateway/conversion.go`` (``buildHTTPVirtualServices``,
``buildTLSVirtualService``, ``buildTCPVirtualService``).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

import attrs

from meshd.config.kinds.gateway_api.references import GROUP, DefaultScope, ParentReference
from meshd.config.kinds.networking.proxies import ServerTLSmode
from meshd.config.kinds.networking.virtual_service import (
    L4MatchAttributes,
    TCPRoute,
    TLSMatchAttributes,
    TLSRoute,
    VirtualService,
)
from meshd.config.kinds.registry import NETWORKING
from meshd.config.model.gateway_api.backends import Backends
from meshd.config.model.gateway_api.http_routes import Rule, http_rules, restrict_to_port, sort_by_precedence
from meshd.config.model.gateway_api.listeners import PARENT_KINDS, GatewayListener
from meshd.config.model.hosts import MESH, covers, narrower_host, service_host
from meshd.config.model.resource import NamedResource
from meshd.config.yaml.document import Document, Key
from meshd.grouping import grouped

EntryHosts = Mapping[tuple[str, str], tuple[str, ...]]
"""The hosts of ServiceEntries by namespace and name."""


@attrs.frozen(eq=False)
class HostRules:
    """The rules of one route for one host of a listener, or of the sidecars."""

    route: Document
    host: str
    gateway: str
    rules: tuple[Rule, ...] = ()
    port: int = 0
    """The only port of the rules; 0 for all ports."""
    export_to: tuple[str, ...] = ()

    @property
    def group(self) -> tuple[str, str, int, str]:
        """The rules of one group form one VirtualService."""
        return self.gateway, self.host, self.port, self.route.namespace if self.gateway == MESH else ""


def merge_host_rules(*group: HostRules) -> NamedResource[VirtualService]:
    """The VirtualService of a group in order of age, with the name of its oldest route."""
    first, rules = group[0], sort_by_precedence(rule for each in group for rule in each.rules)
    spec = VirtualService((first.host,), (first.gateway,), http=tuple(rule.http for rule in rules))
    # This is Istio's name. It decides the order of VirtualServices of equal age: those for one port come before
    # those for all.
    prefix = "~".join((first.route.namespace, *((str(first.port),) if first.port else ()), first.host))
    return NamedResource.of(
        first.route,
        spec,
        age_key=(first.route.age_key[0], prefix, first.route.namespace),
        export_to=first.export_to,
        gateway_api=True,
        http_origins=tuple(rule.origin for rule in rules),
        http_matches=tuple(rule.match for rule in rules),
    )


def is_gateway_parent(parent: ParentReference) -> bool:
    """Whether a parent is a Gateway of the Gateway API, or a ListenerSet of one."""
    return parent.group == GROUP and parent.kind in PARENT_KINDS


def parent_key(route: Document, parent: ParentReference) -> Key:
    """The object that a parent reference of a route means."""
    return Key(parent.group, parent.kind, parent.namespace or route.namespace, parent.name)


class ListenerIndex:
    """Finds the listeners of routes. Immutable."""

    def __init__(self, listeners: Sequence[GatewayListener]) -> None:
        self._listeners = listeners
        self._by_owner = grouped((each.owner.key, index) for index, each in enumerate(listeners))
        self._defaults = [index for index, each in enumerate(listeners) if is_default_gateway(each.owner)]

    def attached(self, route: Document) -> list[GatewayListener]:
        """The listeners that a route is attached to, each once."""
        listeners = self._listeners
        found = {
            index
            for parent in route.resource.parentRefs
            for index in self._by_owner.get(parent_key(route, parent), ())
            if listeners[index].takes(route, parent)
        }
        if route.resource.useDefaultGateways is DefaultScope.ALL:
            found.update(index for index in self._defaults if listeners[index].allows(route))
        return [listeners[index] for index in sorted(found)]


def is_default_gateway(gateway: Document) -> bool:
    """Whether a Gateway (or a ListenerSet) accepts routes that name no Gateway."""
    return gateway.kind == "Gateway" and gateway.resource.defaultScope is DefaultScope.ALL


def gateway_http_rules(route: Document, listeners: ListenerIndex, backends: Backends) -> list[HostRules]:
    """The rules of an HTTPRoute or a GRPCRoute for each listener and host."""
    attached = listeners.attached(route)
    rules = http_rules(route, backends) if attached else ()
    return [
        HostRules(route, host, listener.bound, rules)
        for listener in (attached if rules else ())
        for host in dict.fromkeys(listener.hosts_of(route.resource.hostnames))
    ]


def isolated_hosts(listeners: Iterable[GatewayListener], served: Sequence[HostRules]) -> list[HostRules]:
    """The hosts of listeners that have no routes, and whose requests a less specific listener must not get."""
    isolated = [listener for listener in listeners if listener.listener.protocol == "HTTP" and listener.is_isolated]
    hosts = grouped((each.gateway, each.host) for each in served) if isolated else {}
    return [
        HostRules(listener.owner, listener.host, listener.bound)
        for listener in isolated
        if not any(covers(host, listener.host) for host in hosts.get(listener.bound, ()))
    ]


def gateway_tcp_virtual_services(
    route: Document, listeners: ListenerIndex, backends: Backends
) -> list[NamedResource[VirtualService]]:
    """The VirtualServices of gateways for a TLSRoute or a TCPRoute."""
    specs = (_gateway_tcp_service(route, listener, backends) for listener in listeners.attached(route))
    return [NamedResource.of(route, spec, gateway_api=True) for spec in specs if spec is not None]


def _gateway_tcp_service(document: Document, listener: GatewayListener, backends: Backends) -> VirtualService | None:
    hosts = ["*"]
    if document.kind == "TLSRoute":
        found = (narrower_host(listener.host, host) for host in listener.hosts_of(document.resource.hostnames))
        hosts = [host for host in found if host is not None]
    if not hosts:
        return None
    destinations = backends.streams(document)
    empty = VirtualService(tuple(hosts), (listener.bound,))
    tls = listener.tls
    if listener.listener.protocol == "TLS" and tls is not None and tls.mode is ServerTLSmode.PASSTHROUGH:
        match = (TLSMatchAttributes(tuple(hosts)),)
        return attrs.evolve(empty, tls=tuple(TLSRoute(match, each) for each in destinations))
    return attrs.evolve(empty, tcp=tuple(TCPRoute((), each) for each in destinations))


def is_service_parent(parent: ParentReference) -> bool:
    """Whether a parent is a service of the mesh."""
    return (parent.group, parent.kind) in {("", "Service"), ("core", "Service"), (NETWORKING, "ServiceEntry")}


def sidecar_http_rules(
    route: Document, entries: EntryHosts, backends: Backends, export_to: tuple[str, ...]
) -> list[HostRules]:
    """The rules of an HTTPRoute or a GRPCRoute for sidecars. ``export_to``: the default of VirtualServices."""
    parents = list(_service_parents(route, entries))
    rules = http_rules(route, backends) if parents else ()
    return [
        HostRules(route, host, MESH, tuple(restrict_to_port(rules, port)) if port else rules, port, export_to)
        for host, port in parents
    ]


def sidecar_tcp_virtual_services(
    route: Document, entries: EntryHosts, backends: Backends, export_to: tuple[str, ...]
) -> list[NamedResource[VirtualService]]:
    """The VirtualServices of sidecars for a TCPRoute or a TLSRoute."""
    specs = (_sidecar_tcp_service(route, host, port, backends) for host, port in _service_parents(route, entries))
    return [NamedResource.of(route, spec, export_to=export_to, gateway_api=True) for spec in specs]


def _service_parents(route: Document, entries: EntryHosts) -> Iterator[tuple[str, int]]:
    """The hosts of a route in the mesh, each with its port or 0."""
    for parent in dict.fromkeys(filter(is_service_parent, route.resource.parentRefs)):
        namespace = parent.namespace or route.namespace
        is_entry = parent.kind == "ServiceEntry"
        hosts = entries.get((namespace, parent.name), ()) if is_entry else (service_host(parent.name, namespace),)
        yield from ((host, parent.port or 0) for host in hosts)


def _sidecar_tcp_service(document: Document, host: str, port: int, backends: Backends) -> VirtualService:
    destinations = backends.streams(document)
    if document.kind == "TLSRoute":
        names = document.resource.hostnames or (host,)
        tls = tuple(TLSRoute((TLSMatchAttributes(names, port=port),), each) for each in destinations)
        return VirtualService((host,), (MESH,), tls=tls)
    match = (L4MatchAttributes(port=port),) if port else ()
    return VirtualService((host,), (MESH,), tcp=tuple(TCPRoute(match, each) for each in destinations))
