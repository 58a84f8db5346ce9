"""The traffic of a route, a Gateway or a listener that a policy names as its target. Pure.

Gateways share their proxies. So this traffic is always that of the target's own routes, and never a whole port.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import cached_property
from typing import Any, Final

import attrs

from meshd.config.kinds.registry import GATEWAY_API, NETWORKING
from meshd.config.model.gateway_api.listeners import gateway_of_listener_set, serves_gateway_class
from meshd.config.model.hosts import gateway_name, is_visible, is_wildcard, resolve
from meshd.config.model.unsupported.parts import ALL_DIRECTIONS, Chains, Routes, Selection, Workloads
from meshd.config.yaml.document import Document

DocumentLookup = Callable[[str, str], Sequence[Document]]
"""Returns the documents of a kind, by its name and group."""

HTTP_ROUTE_KINDS: Final = ("HTTPRoute", "GRPCRoute")
TCP_ROUTE_KINDS: Final = ("TCPRoute", "TLSRoute")
ATTACHABLE_KINDS: Final = ("Gateway", "ListenerSet", *HTTP_ROUTE_KINDS, *TCP_ROUTE_KINDS, "VirtualService", "Ingress")


@attrs.frozen(eq=False, slots=False)
class Attachments:
    """It reads the resources only when a policy has such a target."""

    kind: DocumentLookup

    def traffic(self, kind: str, namespace: str, name: str, section: str = "") -> Iterator[Selection]:
        """The traffic of a target. ``section`` names a listener or a rule; an unknown one could mean any of them."""
        if kind in ("Gateway", "ListenerSet"):
            yield from self._listener_traffic(kind, namespace, name, section)
        elif kind in ("VirtualService", "Ingress"):
            yield from self._origin_traffic(kind, namespace, name)
        else:
            document = self.find(kind, GATEWAY_API, namespace, name) if kind in HTTP_ROUTE_KINDS else None
            is_rule = document is not None and any(rule.name == section for rule in document.resource.rules)
            for route in self.served_routes.get((kind, namespace, name), ()):
                traffic = Routes(origin=route, name=section) if is_rule else _route_traffic(route)
                yield Selection(Workloads(), ALL_DIRECTIONS, traffic)

    def istio_gateway_traffic(self, namespace: str, name: str) -> Iterator[Selection]:
        """The traffic of the VirtualServices at a Gateway of Istio."""
        gateway = self.find("Gateway", NETWORKING, namespace, name)
        if gateway is None:
            return
        labels = tuple(sorted(gateway.resource.selector.items()))
        for document in self.kind("VirtualService", NETWORKING):
            if any(
                gateway_name(each, document.namespace) == f"{namespace}/{name}" for each in document.resource.gateways
            ):
                selections = self._origin_traffic(document.kind, document.namespace, document.name)
                for selection in selections:
                    yield attrs.evolve(selection, workloads=attrs.evolve(selection.workloads, labels=labels))

    def gateways_of_class(self, name: str) -> list[Document]:
        """The Gateways of a GatewayClass."""
        return [each for each in self.kind("Gateway", GATEWAY_API) if each.resource.gatewayClassName == name]

    def _origin_traffic(self, kind: str, namespace: str, name: str) -> Iterator[Selection]:
        origin = f"{kind} {namespace}/{name}"
        yield Selection(Workloads(), ALL_DIRECTIONS, Routes(origin=origin))
        document = self.find(kind, NETWORKING, namespace, name)
        if document is None:
            return
        yield Selection(Workloads(), ALL_DIRECTIONS, Chains(http=False, origin=origin))
        for delegate in filter(None, (rule.delegate for rule in document.resource.http)):
            yield from self._delegate_traffic(document, delegate.namespace or namespace, delegate.name)

    def _delegate_traffic(self, root: Document, namespace: str, name: str) -> Iterator[Selection]:
        """The routes of a delegate. Any namespace can name one, and must not close the other hosts that use it."""
        routes = Routes(origin=f"{root.kind} {namespace}/{name}")
        delegate = self.find(root.kind, NETWORKING, namespace, name)
        if delegate is None or not is_visible(delegate.resource.exportTo, namespace, root.namespace):
            return
        other_hosts = [
            resolve(host, other.namespace)
            for other in self.kind(root.kind, NETWORKING)
            if other is not root and _delegates_to(other, delegate)
            for host in other.resource.hosts
        ]
        if not other_hosts:
            yield Selection(Workloads(), ALL_DIRECTIONS, routes)
            return
        workloads = Workloads(root.namespace if root.resource.exportTo == (".",) else "")
        for host in (resolve(each, root.namespace) for each in root.resource.hosts):
            if is_wildcard(host):
                traffic = attrs.evolve(routes, listener_host=host, port_hosts=(host, *other_hosts))
            else:
                traffic = attrs.evolve(routes, domain=host)
            yield Selection(workloads, ALL_DIRECTIONS, traffic)

    def _listener_traffic(self, kind: str, namespace: str, name: str, section: str) -> Iterator[Selection]:
        owner = self.find(kind, GATEWAY_API, namespace, name)
        gateway = gateway_of_listener_set(owner) if owner and kind == "ListenerSet" else (namespace, name)
        if gateway is None:
            return
        # A route may also have other parents than this Gateway.
        workloads = Workloads(gateway[0], gateway=gateway[1])
        routes = self.served_routes.get((kind, namespace, name), ())
        listeners = () if owner is None else owner.resource.listeners
        named = [listener for listener in listeners if listener.name == section]
        if kind == "Gateway" and not named:
            yield from (Selection(workloads, ALL_DIRECTIONS, _route_traffic(route)) for route in routes)
            for each in self.kind("ListenerSet", GATEWAY_API):
                if gateway_of_listener_set(each) == gateway:
                    yield from self._listener_traffic(each.kind, each.namespace, each.name, "")
            return
        for listener in named or listeners:
            hosts = tuple(each.hostname or "*" for each in listeners if each.port == listener.port)
            for route in routes:
                traffic = attrs.evolve(_route_traffic(route), port=listener.port)
                if isinstance(traffic, Routes):
                    traffic = attrs.evolve(traffic, listener_host=listener.hostname or "*", port_hosts=hosts)
                yield Selection(workloads, ALL_DIRECTIONS, traffic)

    def find(self, kind: str, group: str, namespace: str, name: str) -> Document | None:
        """A resource; None if it does not exist."""
        return next((each for each in self.kind(kind, group) if (each.namespace, each.name) == (namespace, name)), None)

    @cached_property
    def served_routes(self) -> dict[tuple[str, str, str], list[str]]:
        """The routes of the Gateway API that meshd serves, by the kind, namespace and name of a target."""
        classes = {each.name: each.resource for each in self.kind("GatewayClass", GATEWAY_API)}
        foreign = {
            ("Gateway", each.namespace, each.name)
            for each in self.kind("Gateway", GATEWAY_API)
            if not serves_gateway_class(each.resource, classes)
        }
        found: dict[tuple[str, str, str], list[str]] = {}
        for kind in (*HTTP_ROUTE_KINDS, *TCP_ROUTE_KINDS):
            for route in self.kind(kind, GATEWAY_API):
                listed: Any = route.resource.parentRefs
                parents = {(each.kind, each.namespace or route.namespace, each.name) for each in listed} - foreign
                for target in (*parents, (route.kind, route.namespace, route.name)) if parents else ():
                    found.setdefault(target, []).append(str(route.key))
        return found


def _delegates_to(root: Document, delegate: Document) -> bool:
    references = filter(None, (rule.delegate for rule in root.resource.http))
    return any(
        (each.namespace or root.namespace, each.name) == (delegate.namespace, delegate.name) for each in references
    )


def _route_traffic(route: str) -> Routes | Chains:
    return Chains(http=False, origin=route) if route.startswith(TCP_ROUTE_KINDS) else Routes(origin=route)
