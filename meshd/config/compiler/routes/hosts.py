"""The route tables of a sidecar: for each port, the virtual hosts of the services that it can see. Pure.

Source: Istio's ``pilot/pkg/networking/core/httproute.go`` and ``core/route/route.go``
(``BuildSidecarVirtualHostWrapper``).

The VirtualServices of an egress listener apply in the order of their priority. If a host is a service with this port,
it is the virtual host of that service. The first VirtualService with a route for this port gets it; among wildcards,
the most specific one does. Other hosts appear together with such services, and alone on port 80. The remaining
services have one route to themselves. There is one intended difference from Istio: hosts that are not services are
known on port 80, and on the port of the explicit proxy, even if no service has port 80.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Final

import attrs

from meshd.config.compiler.copies import TOO_MANY_ROUTES
from meshd.config.compiler.routes import http
from meshd.config.compiler.routes.split import split_route
from meshd.config.compiler.view import ProxyView
from meshd.config.kinds.fields import Map
from meshd.config.kinds.networking.virtual_service import HTTPRetry, VirtualService
from meshd.config.model.discovery.services import NO_ADDRESS, Service
from meshd.config.model.hosts import NameIndex, address_literals, domains, is_wildcard, specificity
from meshd.config.model.routing.rules import VisibleVirtualService
from meshd.config.model.routing.scope import Egress, OutboundPolicy, SidecarScope
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.matching import HTTP_PROXY_TABLE
from meshd.protocol.snapshot.route import (
    DirectResponse,
    Forward,
    Origin,
    Route,
    RouteMatch,
    RouteTable,
    Session,
    VirtualHost,
    WeightedCluster,
)

LEGACY_PORT: Final = 80
"""The port of the routes for hosts that are not services (Istio)."""

BLOCKED_STATUS: Final = 502
_SOME_ROUTES: Final[tuple[Route, ...]] = (Route("", RouteMatch(), DirectResponse(BLOCKED_STATUS)),)


def compile_tables(
    view: ProxyView, scope: SidecarScope, sniffed: Iterable[tuple[Service, int]]
) -> Iterator[RouteTable]:
    """All route tables of a sidecar's outbound side.

    Args:
        view: The mesh as the proxy sees it.
        scope: Its egress listeners and its policy for unknown hosts.
        sniffed: Services' ports with an address of their own and protocol
            detection: they get all requests to this address, whatever the Host header is.
    """
    catch_all = view.flow.call(_catch_all, scope.policy)
    unknown: list[VirtualHost] | None = None
    by_name: dict[str, VirtualHost] = {}
    listeners = [_EgressHosts(view, egress) for egress in scope.egress]
    for number, egress_hosts in sorted(_ports(listeners).items()):
        hosts = list(deduplicate_domains(egress_hosts.hosts(number)))
        if number == LEGACY_PORT:
            unknown = _hosts_without_service(view, hosts)
        by_name.update((host.name, host) for host in hosts)
        yield _table(str(number), hosts, catch_all)
    if unknown is None:
        unknown = external_virtual_hosts(view, scope)
        if unknown:
            yield _table(str(LEGACY_PORT), unknown, catch_all)
    yield _table(HTTP_PROXY_TABLE, unknown, catch_all)
    if scope.policy.dynamic:
        yield _table(names.ALLOW_ANY_DYNAMIC_DNS, [], catch_all)
    for service, number in sniffed:
        service_host = by_name.get(names.virtual_host(service.host, number))
        found = () if service_host is None else (view.flow.call(_for_all_domains, service_host),)
        yield RouteTable(names.virtual_host(service.host, number), found)


def virtual_host_names(view: ProxyView, scope: SidecarScope, number: int) -> list[str]:
    """The names in the route table of a port, in its order. Few routes are compiled for this."""
    egress_hosts = _ports([_EgressHosts(view, egress) for egress in scope.egress]).get(number)
    if egress_hosts is None:
        return []
    hosts = deduplicate_domains(egress_hosts.hosts(number, only_names=True))
    return sorted(host.name for host in (*hosts, _catch_all(scope.policy)))


def external_virtual_hosts(view: ProxyView, scope: SidecarScope) -> list[VirtualHost]:
    """The virtual hosts of port 80 if no service has this port: hosts that only VirtualServices define."""
    if any(egress.port is not None and egress.port.number == LEGACY_PORT for egress in scope.egress):
        return []
    if view.external_hosts is None:
        for_all_ports = [egress for egress in scope.egress if egress.port is None or egress.proxy][:1]
        rules = (visible for egress in for_all_ports for visible in egress.rules)
        if all(host.lower() in view.services for visible in rules for host in visible.hosts):
            for_all_ports = []
        found = (deduplicate_domains(_EgressHosts(view, egress).hosts(LEGACY_PORT)) for egress in for_all_ports)
        view.external_hosts = [host for hosts in found for host in _hosts_without_service(view, hosts)]
    return view.external_hosts


def _hosts_without_service(view: ProxyView, hosts: Iterable[VirtualHost]) -> list[VirtualHost]:
    """The virtual hosts of names that are not services on any port."""
    return [host for host in hosts if not host.service and host.name.rpartition(":")[0] not in view.services]


def _table(name: str, hosts: list[VirtualHost], catch_all: VirtualHost) -> RouteTable:
    return RouteTable(name, tuple(sorted((*hosts, catch_all), key=lambda host: host.name)))


def _for_all_domains(host: VirtualHost) -> VirtualHost:
    return attrs.evolve(host, domains=("*",))


def _ports(listeners: list[_EgressHosts]) -> dict[int, _EgressHosts]:
    """For each HTTP port, the egress listener that defines its services: one for this port, or the one for all ports."""
    by_port: dict[int, _EgressHosts] = {}
    claimed: dict[int, _EgressHosts] = {}
    for egress_hosts in listeners:
        port = egress_hosts.egress.port
        if port is not None and not egress_hosts.egress.proxy:
            claimed.setdefault(port.number, egress_hosts)
            if port.protocol.may_be_http and egress_hosts.egress.services:
                by_port.setdefault(port.number, egress_hosts)
    # Listeners without a port have priority over those that accept requests for any service.
    for egress_hosts in sorted(listeners, key=lambda each: each.egress.proxy):
        if egress_hosts.egress.port is None or egress_hosts.egress.proxy:
            for service in egress_hosts.egress.services:
                for port in service.ports:
                    if port.protocol.may_be_http:
                        # A TCP listener with an address of its own leaves the port's other requests to this one, but
                        # still defines which services they may use (Istio).
                        by_port.setdefault(port.number, claimed.get(port.number, egress_hosts))
    return by_port


@attrs.define
class _PortServices:
    """The services of one port, by host in lower case."""

    services: dict[str, Service]

    @cached_property
    def index(self) -> NameIndex[Service]:
        """An index to find the services that match a wildcard; created only if there is one."""
        return NameIndex(self.services.items())


@attrs.define
class _EgressHosts:
    """The services and rules of one egress listener."""

    view: ProxyView
    egress: Egress

    @cached_property
    def _by_port(self) -> dict[int, dict[str, Service]]:
        by_port: dict[int, dict[str, Service]] = {}
        for service in self.egress.services:
            for port in service.ports:
                by_port.setdefault(port.number, {})[service.host.lower()] = service
        return by_port

    @cached_property
    def _positions(self) -> NameIndex[int]:
        return NameIndex(
            (host.lower(), index) for index, visible in enumerate(self.egress.rules) for host in visible.hosts
        )

    def _rules_of(self, hosts: Iterable[str]) -> list[VisibleVirtualService]:
        """The rules with a host that overlaps with one of these, in their order."""
        return [
            self.egress.rules[index]
            for index in sorted({index for each in hosts for index in self._positions.overlapping(each)})
        ]

    def hosts(self, number: int, *, only_names: bool = False) -> Iterator[VirtualHost]:
        """The virtual hosts of one port, those with the highest priority first.

        With ``only_names``, a rule that has routes at every port gets a placeholder for them.
        """
        view = self.view
        on_port = _PortServices(self._by_port.get(number, {}))
        taken: set[str] = set()
        for visible in self.egress.rules if number == LEGACY_PORT else self._rules_of(on_port.services):
            unknown, services = self._split(visible, on_port)
            served = [service for service in services if _may_be_http_at(service, number)]
            if not served and (number != LEGACY_PORT or not unknown):
                continue
            rule = visible.rule
            refused = {each.host for each in served if rule.resource.http and view.refuses_routes(rule, each)}
            refusal = (_refusal(str(rule)),) if refused else ()
            needs_routes = number == LEGACY_PORT or not refused or any(each.host not in refused for each in served)
            if only_names and _forwards_the_rest(rule.resource):
                routes = _SOME_ROUTES
            else:
                routes = view.routes(rule, number) if needs_routes else refusal
            for host in unknown if routes else ():
                yield _counted(view, view.flow.call(_unknown_host, host, number, view.scope.namespace, routes))
            for service in served:
                own_routes = refusal if service.host in refused else routes
                if own_routes and service.host not in taken:
                    taken.add(service.host)
                    yield _service_host(view, service, number, own_routes)
        for service in on_port.services.values():
            if service.host not in taken and _may_be_http_at(service, number) and service.host not in view.aliases:
                yield _service_host(view, service, number, ())

    def _split(self, visible: VisibleVirtualService, on_port: _PortServices) -> tuple[list[str], list[Service]]:
        """A VirtualService's hosts that are not services, and its services. The Gateway API only routes services."""
        unknown: list[str] = []
        services: list[Service] = []
        for host in map(str.lower, visible.hosts):
            if is_wildcard(host):
                covered = dict.fromkeys(on_port.index.overlapping(host))
                services += [service for service in covered if self._most_specific(service) is visible]
                if not covered:
                    unknown.append(host)
            elif host in on_port.services:
                services.append(on_port.services[host])
            else:
                unknown.append(host)
        services = [service for service in services if visible.applies_to(service, self.view.scope.namespace)]
        return [] if visible.rule.gateway_api else unknown, services

    def _most_specific(self, service: Service) -> VisibleVirtualService | None:
        """The VirtualService with the most specific host for a service; if there are several, the first one."""
        rules, viewer = self.egress.rules, self.view.scope.namespace
        covering = self._positions.covering_names(service.host.lower())
        ranked = [(specificity(host), index) for host, index in covering if rules[index].applies_to(service, viewer)]
        return rules[min(ranked)[1]] if ranked else None


def _forwards_the_rest(rule: VirtualService) -> bool:
    """Whether its first route without a condition has a destination. It then has routes for all ports and proxies."""
    return next((bool(each.route) for each in rule.http if not each.match), False)


def _refusal(resource: str) -> Route:
    return Route("", RouteMatch(), DirectResponse(503, reason=TOO_MANY_ROUTES), origin=Origin(resource, 0, -1))


def _may_be_http_at(service: Service, number: int) -> bool:
    port = service.port(number)
    return port is not None and port.protocol.may_be_http


def _service_host(view: ProxyView, service: Service, number: int, routes: tuple[Route, ...]) -> VirtualHost:
    if not routes:
        cluster = names.outbound_cluster(number, "", service.host)
        hashed = cluster in view.hashed(service)
        routes = (view.flow.call(default_route, cluster, view.retries, hashed),)
        if service.session is None and (splits := view.splits(service)):
            routes = (view.flow.call(split_route, routes[0], Map(splits)),)
    if service.session is not None:
        routes = view.flow.call(with_session_affinity, routes, service.session)
    host = view.flow.call(service_host, service, number, view.scope.namespace, view.aliases_of(service), routes)
    if addresses := _workload_addresses(view, service, number):
        host = view.flow.call(_with_addresses, host, addresses)
    return _counted(view, host)


def _workload_addresses(view: ProxyView, service: Service, number: int) -> tuple[str, ...]:
    """The addresses by which HTTP clients call single workloads. For other protocols, each of them has a listener."""
    if not service.is_called_by_workload_address:
        return ()
    port = service.port(number)
    if port is None or not port.protocol.http or NO_ADDRESS not in service.addresses_at(number):
        return ()
    return view.workload_addresses(service, number)


def _with_addresses(host: VirtualHost, addresses: tuple[str, ...]) -> VirtualHost:
    return attrs.evolve(host, domains=tuple(dict.fromkeys((*host.domains, *address_literals(addresses)))))


def _counted(view: ProxyView, host: VirtualHost) -> VirtualHost:
    view.flow.usage.add(host.name, host, len(host.routes))
    return host


def service_host(
    service: Service, port: int, viewer: str, aliases: tuple[str, ...], routes: tuple[Route, ...]
) -> VirtualHost:
    """The virtual host of a service's port, with its names, those of its aliases, and its addresses.

    Clients of a headless service also use the names of its workloads: ``db-0.db``.
    """
    host_names = [each for host in (service.host, *aliases) for each in domains(host, viewer)]
    if service.headless:
        host_names += [f"*.{name}" for name in host_names]
    return VirtualHost(
        name=names.virtual_host(service.host, port),
        domains=tuple(dict.fromkeys((*host_names, *address_literals(tuple(filter(None, service.addresses_at(port))))))),
        routes=routes,
        service=service.host,
    )


def default_route(cluster: str, retry: HTTPRetry | None, hashed: bool) -> Route:  # noqa: FBT001 - a dataflow passes no keywords
    """One route for everything, to the service itself."""
    forward = Forward((WeightedCluster(cluster),), retry=http.outbound_retry_policy(retry, hashed=hashed))
    return Route(names.DEFAULT_ROUTE, RouteMatch(), forward)


def with_session_affinity(routes: tuple[Route, ...], session: Session) -> tuple[Route, ...]:
    """The session settings of a service apply to all of its routes that have none of their own."""
    return tuple(
        attrs.evolve(route, action=attrs.evolve(route.action, session=session))
        if isinstance(route.action, Forward) and route.action.session is None
        else route
        for route in routes
    )


def _unknown_host(host: str, port: int, viewer: str, routes: tuple[Route, ...]) -> VirtualHost:
    return VirtualHost(names.virtual_host(host, port), domains(host, viewer), routes)


def deduplicate_domains(hosts: Iterable[VirtualHost]) -> Iterator[VirtualHost]:
    """Each domain belongs to the first host that has it, and the full name of a service always belongs to the service.

    A host without remaining domains, or with the name of an earlier one, is omitted.
    """
    listed = list(hosts)
    full_names = {host.service.lower() for host in listed if host.service}
    taken: set[str] = set()
    host_names: set[str] = set()
    for host in listed:
        service_name = host.service.lower()
        free = tuple(
            domain
            for domain in host.domains
            if domain not in taken and (not service_name or domain == service_name or domain not in full_names)
        )
        if not free or host.name in host_names:
            continue
        taken.update(free)
        host_names.add(host.name)
        yield host if len(free) == len(host.domains) else attrs.evolve(host, domains=free)


def egress_cluster(policy: OutboundPolicy) -> str:
    """The cluster for requests to unknown hosts."""
    if not policy.allow_any:
        return names.BLACK_HOLE
    proxy = policy.egress_proxy
    if proxy is None:
        return names.PASSTHROUGH
    return names.outbound_cluster(proxy.port.number if proxy.port else 0, proxy.subset, proxy.host)


def _catch_all(policy: OutboundPolicy) -> VirtualHost:
    """The virtual host for unknown hosts: forward to the original destination or to the egress proxy, or reject."""
    action: DirectResponse | Forward
    if not policy.allow_any:
        name, action = names.BLOCK_ALL, DirectResponse(BLOCKED_STATUS)
    elif policy.dynamic:
        name, action = names.ALLOW_ANY_DYNAMIC_DNS, Forward((WeightedCluster(names.DYNAMIC_DNS),))
    else:
        name, action = names.ALLOW_ANY, Forward((WeightedCluster(egress_cluster(policy)),))
    return VirtualHost(name, ("*",), (Route(name, RouteMatch(), action),))
