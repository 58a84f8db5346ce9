"""The Sidecar resource that applies to a proxy, and the services and rules that it makes visible. Pure.

Source: Istio's ``pilot/pkg/model/sidecar.go``. A Sidecar has egress listeners:
each imports services and VirtualServices by namespace and host, for one port or for every port that no other listener
names. Without a Sidecar, all visible services and VirtualServices are imported. The destinations of an imported
VirtualService are imported too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Generic, TypeVar

import attrs

from meshd.config.kinds.mesh.config import MeshConfig, OutboundTrafficPolicyMode
from meshd.config.kinds.networking.destination_rule import ClientTLSSettings
from meshd.config.kinds.networking.proxies import CaptureMode, IstioEgressListener, Sidecar
from meshd.config.kinds.networking.proxies import OutboundTrafficPolicyMode as SidecarMode
from meshd.config.kinds.networking.virtual_service import Destination, VirtualService
from meshd.config.model.discovery.services import Port, Protocol, Service, protocol_of
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.hosts import NameIndex, is_visible, resolve
from meshd.config.model.mesh import Mesh
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.rules import VisibleVirtualService
from meshd.grouping import grouped

HTTP_PROXY = "HTTP_PROXY"

DEFAULT_EGRESS = IstioEgressListener(hosts=("*/*",))

AMBIENT_SIDECAR = NamedResource("Sidecar", "", "ambient-mode", Sidecar())
"""Replaces the Sidecar of a workload in ambient mode. Istio's ztunnel ignores Sidecars and ``REGISTRY_ONLY``, and it
sends traffic to the waypoint of a service whatever its ``exportTo`` says."""


@attrs.frozen
class Egress:
    """One egress listener. ``port`` None means every port that no other listener names."""

    services: tuple[Service, ...]
    """The services by host, without those that lack the port."""
    rules: tuple[VisibleVirtualService, ...]
    """The VirtualServices in the order of their priority for a host."""
    port: Port | None = None
    bind: str = ""
    bound: bool = False
    """Whether the application connects to its port directly; otherwise the traffic is captured."""
    proxy: bool = False
    """Whether it accepts requests for any service, as for ``HTTP_PROXY``."""


@attrs.frozen
class OutboundPolicy:
    """What happens to requests to unknown hosts."""

    allow_any: bool = True
    egress_proxy: Destination | None = None
    dynamic: bool = False
    """Whether the proxy resolves the host of a request instead of using the client's original destination."""
    tls: ClientTLSSettings | None = None
    """How the proxy connects to such a host."""


@attrs.frozen(eq=False)
class SidecarScope:
    """Everything that one sidecar sees."""

    sidecar: NamedResource[Sidecar] | None
    egress: tuple[Egress, ...]
    services: tuple[Service, ...]
    """The services of all listeners and the destinations of their VirtualServices; one for each host."""
    policy: OutboundPolicy


def sidecar_of(mesh: Mesh, namespace: str, labels: tuple[tuple[str, str], ...]) -> NamedResource[Sidecar] | None:
    """The Sidecar for a workload.

    This is the oldest one that selects the workload, else that of its namespace, else that of the root namespace.
    """
    in_namespace = [each for each in mesh.sidecars if each.namespace == namespace]
    by_name = dict(labels)
    for each in in_namespace:
        selector = _selector(each)
        if selector and selects(selector, by_name):
            return each
    root = [each for each in mesh.sidecars if each.namespace == mesh.root_namespace]
    return next((each for each in (*in_namespace, *root) if not _selector(each)), None)


def _selector(sidecar: NamedResource[Sidecar]) -> tuple[tuple[str, str], ...]:
    selector = sidecar.resource.workloadSelector
    return tuple(selector.labels.items()) if selector is not None else ()


def scope_of(
    mesh: Mesh,
    sidecar: NamedResource[Sidecar] | None,
    namespace: str,
    rules: tuple[VisibleVirtualService, ...],
    destinations: Callable[[NamedResource[VirtualService]], Iterable[str]],
) -> SidecarScope:
    """The view of a sidecar of a namespace.

    Args:
        mesh: All documents.
        sidecar: The result of ``sidecar_of``.
        namespace: The namespace of the sidecar.
        rules: The VirtualServices for sidecars that the namespace sees, in order.
        destinations: The full host names of a VirtualService's destinations.
    """
    visible = tuple(each for each in mesh.services if is_visible(each.export_to, each.namespace, namespace))
    if sidecar == AMBIENT_SIDECAR and (waypoints := mesh.waypoints) is not None:
        hosts = {each.host for each in visible}
        hidden = (each for each in mesh.services if each.host not in hosts)
        visible += tuple(each for each in hidden if waypoints.has_waypoint(each.host, each.namespace))
    visible = tuple(sorted(visible, key=_priority))
    listeners = sidecar.resource.egress if sidecar is not None else ()
    service_index = _ImportIndex(visible, lambda service: (service.namespace, (service.host,)))
    rule_index = _ImportIndex(rules, lambda bound: (bound.rule.namespace, bound.hosts))
    egress = tuple(_egress(each, namespace, service_index, rule_index) for each in listeners or (DEFAULT_EGRESS,))
    services: dict[str, Service] = {}
    for listener in egress:
        for service in listener.services:
            services[service.host] = _merge_ports(services.get(service.host), service)
        for bound in listener.rules:
            for host in destinations(bound.rule):
                destination = mesh.service(host, namespace)
                if destination is not None:
                    services.setdefault(host, destination)
    return SidecarScope(sidecar, egress, tuple(services.values()), policy_of(mesh.config, sidecar))


def policy_of(config: MeshConfig, sidecar: NamedResource[Sidecar] | None) -> OutboundPolicy:
    """What a sidecar does with requests to unknown hosts."""
    sidecar_policy = sidecar.resource.outboundTrafficPolicy if sidecar is not None else None
    if sidecar_policy is None:
        default = config.outboundTrafficPolicy
        if default.mode is OutboundTrafficPolicyMode.ALLOW_ANY_DYNAMIC_DNS:
            return OutboundPolicy(dynamic=True, tls=default.tls)
        return OutboundPolicy(default.mode is not OutboundTrafficPolicyMode.REGISTRY_ONLY or sidecar == AMBIENT_SIDECAR)
    if sidecar_policy.mode is SidecarMode.REGISTRY_ONLY or sidecar is None:
        return OutboundPolicy(allow_any=False)
    proxy = sidecar_policy.egressProxy
    if proxy is not None:
        proxy = attrs.evolve(proxy, host=resolve(proxy.host, sidecar.namespace))
    return OutboundPolicy(egress_proxy=proxy)


def _merge_ports(first: Service | None, other: Service) -> Service:
    """One service from two listeners that import different ports of it."""
    if first is None or first.namespace != other.namespace:
        return first or other
    more = tuple(port for port in other.ports if first.port(port.number) is None)
    return attrs.evolve(first, ports=first.ports + more) if more else first


def _egress(
    listener: IstioEgressListener,
    namespace: str,
    services: _ImportIndex[Service],
    rules: _ImportIndex[VisibleVirtualService],
) -> Egress:
    imports = Imports.of(listener.hosts, namespace)
    declared = listener.port
    protocol = declared.protocol.upper() if declared is not None else ""
    proxy = protocol == HTTP_PROXY
    port = None
    if declared is not None:
        port = Port(
            declared.number, declared.name, Protocol.HTTP if proxy else protocol_of(0, "", protocol), declared.number
        )
    only_port = port.number if port is not None and not proxy else 0
    imported = filter(imports.service, services.candidates(imports))
    chosen = tuple(_one_of_each_host(_with_port(imported, only_port), namespace))
    return Egress(
        services=chosen,
        rules=_applicable_rules(list(filter(imports.rule, rules.candidates(imports))), chosen, namespace),
        port=port,
        bind=listener.bind,
        bound=listener.captureMode is CaptureMode.NONE or listener.bind.startswith("unix:"),
        proxy=proxy,
    )


def _applicable_rules(
    rules: list[VisibleVirtualService], services: Iterable[Service], namespace: str
) -> tuple[VisibleVirtualService, ...]:
    """Without the routes of the Gateway API that apply to none of the services. They must import no destinations."""
    if not any(bound.rule.gateway_api for bound in rules):
        return tuple(rules)
    by_host = NameIndex((service.host.lower(), service) for service in services)

    def applies(bound: VisibleVirtualService) -> bool:
        covered = (service for host in bound.hosts for service in by_host.overlapping(host.lower()))
        return any(bound.applies_to(service, namespace) for service in covered)

    return tuple(bound for bound in rules if not bound.rule.gateway_api or applies(bound))


def _with_port(services: Iterable[Service], number: int) -> Iterator[Service]:
    """The services that have a port, with only this port; for 0, all services unchanged."""
    for service in services:
        port = service.port(number) if number else None
        if port is not None:
            yield service if len(service.ports) == 1 else attrs.evolve(service, ports=(port,))
        elif not number:
            yield service


def _one_of_each_host(services: Iterable[Service], namespace: str) -> list[Service]:
    """One service for each host: that of the namespace itself, else a Kubernetes Service, else the oldest."""
    by_host: dict[str, Service] = {}
    for service in services:
        other = by_host.get(service.host)
        if other is None or _rank(service, namespace) < _rank(other, namespace):
            by_host[service.host] = service
    return sorted(by_host.values(), key=_priority)


def _priority(service: Service) -> tuple[bool, tuple[str, str, str], str]:
    """A sort key: the service with the highest priority for an address and port first.

    Services that are not exported to all come first, then older ones (Istio).
    """
    public = not service.export_to or "*" in service.export_to
    return (public, service.age_key, service.host)


def _rank(service: Service, namespace: str) -> tuple[bool, bool]:
    return (service.namespace != namespace, not service.registry)


@attrs.frozen
class Imports:
    """The hosts that an egress listener imports and excludes, by namespace (``*`` means all)."""

    listed: Mapping[str, NameIndex[str]]
    excluded: Mapping[str, NameIndex[str]]
    everything: bool
    """Whether the listener imports all hosts."""

    @classmethod
    def of(cls, hosts: Iterable[str], namespace: str) -> Imports:
        """Read ``namespace/host`` entries.

        ``.`` is the Sidecar's own namespace. ``~namespace/host`` excludes what another entry imports, and ``~/host``
        does so for every namespace.
        """
        listed: dict[str, list[tuple[str, str]]] = {}
        excluded: dict[str, list[tuple[str, str]]] = {}
        for entry in hosts:
            owner, slash, host = entry.partition("/")
            if not slash:
                continue
            target = excluded if owner.startswith("~") else listed
            owner = owner.removeprefix("~") or "*"
            target.setdefault(namespace if owner == "." else owner, []).append((host, host))
        return cls(
            {key: NameIndex(each) for key, each in listed.items()},
            {key: NameIndex(each) for key, each in excluded.items()},
            everything=("*", "*") in listed.get("*", ()) and not excluded,
        )

    def service(self, service: Service) -> bool:
        """Whether a service is imported, by its own name or by a wildcard."""
        return self.everything or (
            _covers_host(self.listed, service.namespace, service.host)
            and not _covers_host(self.excluded, service.namespace, service.host)
        )

    def rule(self, bound: VisibleVirtualService) -> bool:
        """Whether a VirtualService is imported: one of its hosts overlaps with an imported one and is not excluded."""
        if self.everything:
            return True
        owner = bound.rule.namespace
        return any(
            _overlaps_any(self.listed, owner, host) and not _covers_host(self.excluded, owner, host)
            for host in bound.hosts
        )


def _covers_host(hosts: Mapping[str, NameIndex[str]], owner: str, host: str) -> bool:
    return any(any(hosts[key].covering(host)) for key in (owner, "*") if key in hosts)


def _overlaps_any(hosts: Mapping[str, NameIndex[str]], owner: str, host: str) -> bool:
    return any(any(hosts[key].overlapping(host)) for key in (owner, "*") if key in hosts)


Member = TypeVar("Member")


@attrs.frozen(eq=False)
class _ImportIndex(Generic[Member]):
    """Services or VirtualServices by namespace and host, so that no egress listener has to check all of them."""

    members: tuple[Member, ...]
    namespace_and_hosts: Callable[[Member], tuple[str, Iterable[str]]]

    def candidates(self, imports: Imports) -> Sequence[Member]:
        """The members that a listener may import, in their order."""
        if imports.everything:
            return self.members
        positions: set[int] = set()
        for owner in imports.listed.keys() & self._positions.keys():
            for host in imports.listed[owner].covered("*"):
                positions.update(self._positions[owner].overlapping(host))
        return [self.members[position] for position in sorted(positions)]

    @cached_property
    def _positions(self) -> dict[str, NameIndex[int]]:
        by_owner = grouped(
            (key, (host, position))
            for position, (owner, hosts) in enumerate(map(self.namespace_and_hosts, self.members))
            for host in hosts
            for key in (owner, "*")
        )
        return {owner: NameIndex(pairs) for owner, pairs in by_owner.items()}
