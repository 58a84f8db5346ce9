"""The listener of one port of one service, for calls that name the service and not only its port. Pure.

It depends only on the service and its rules, so other services change neither its filter chains nor their names.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

import attrs

from meshd.config.compiler.copies import TOO_MANY_ROUTES
from meshd.config.compiler.http import with_grpc_web
from meshd.config.compiler.inbound import PLAIN, PLAIN_HTTP
from meshd.config.compiler.routes.hosts import egress_cluster, service_host
from meshd.config.compiler.routes.http import BoundVirtualService
from meshd.config.compiler.routes.tcp import tcp_chains, tls_chains
from meshd.config.compiler.view import ProxyView
from meshd.config.model.discovery.services import Port, Protocol, Service
from meshd.config.model.hosts import NameIndex, is_ip, is_wildcard
from meshd.config.model.routing.scope import Egress, SidecarScope
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.addresses import canonical_ip
from meshd.protocol.snapshot.chains import is_any_address
from meshd.protocol.snapshot.listener import FilterChain, FilterChainMatch, HttpManager, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.route import RouteTable

SNIFFED_HTTP: Final = FilterChainMatch(transport_protocol=PLAIN, application_protocols=PLAIN_HTTP)
ANY_CONNECTION: Final = FilterChainMatch()

AMBIENT_DETECTION_TIMEOUT: Final = 1.0
"""Seconds. Istio's ztunnel detects no protocols, so in ambient mode a server may speak first on any port."""


class ConnectionRules:
    """The VirtualServices of an egress listener that have tls or tcp rules."""

    def __init__(self, view: ProxyView, egress: Egress) -> None:
        self._view = view
        self._rules = [each for each in egress.rules if each.rule.resource.tls or each.rule.resource.tcp]
        self._positions = NameIndex((host, index) for index, each in enumerate(self._rules) for host in each.hosts)

    def find(self, service: Service, port: Port) -> tuple[BoundVirtualService, ...]:
        """Those for a service, in their order."""
        positions = sorted(set(self._positions.overlapping(service.host))) if self._rules else ()
        viewer = self._view.scope.namespace
        candidates = (self._rules[index] for index in positions)
        bound = (self._view.bind(each.rule, port.number) for each in candidates if each.applies_to(service, viewer))
        found = tuple(
            attrs.evolve(each, refusal=TOO_MANY_ROUTES) if self._view.refuses_routes(each.rule, service) else each
            for each in bound
        )
        for rule in (each.rule for each in found if not each.refusal):
            matches = (
                match for routes in (rule.resource.tls, rule.resource.tcp) for route in routes for match in route.match
            )
            count = sum(match.port in (None, 0, port.number) for match in matches)
            self._view.flow.usage.add((service.host, port.number, rule), str(rule), count)
        return found


def has_waypoint(view: ProxyView, service: Service) -> bool:
    """Whether the proxy's calls to a service would pass a waypoint, which waits for the client's first bytes."""
    waypoints = view.mesh.waypoints if view.scope.ambient else None
    return waypoints is not None and waypoints.has_waypoint(service.host, service.namespace)


def detection_timeout(view: ProxyView, *, waypoint: bool) -> float:
    """The ``detection_timeout`` of a listener that detects the protocol."""
    default = AMBIENT_DETECTION_TIMEOUT if view.scope.ambient and not waypoint else 0.0
    return view.config.protocolDetectionTimeout or default


@attrs.frozen(cache_hash=True)
class _HttpSettings:
    """The proxy's settings for a port with HTTP. ``fallback`` is the cluster for unknown destinations."""

    manager: HttpManager
    detection_timeout: float
    fallback: str
    by_host: bool = False
    """Whether the Host header selects the routes."""


def compile_service_listeners(view: ProxyView, scope: SidecarScope, tables: Iterable[RouteTable]) -> Iterator[Listener]:
    """The listeners of all services that a sidecar imports. ``tables`` are its route tables."""
    hosts = [(int(table.name), host) for table in tables if table.name.isdecimal() for host in table.virtual_hosts]
    virtual_hosts = {host.name for _, host in hosts}
    rule_domains: defaultdict[int, set[str]] = defaultdict(set)
    for number, host in hosts:
        if not host.service and host.domains != ("*",):
            rule_domains[number].update(host.domains)
    settings = {
        each: _HttpSettings(view.manager(""), detection_timeout(view, waypoint=each), egress_cluster(scope.policy))
        for each in (False, True)
    }
    ports = [(service, port, rules, _ips(service, port)) for service, port, rules in _imported_ports(view, scope)]
    owners = Counter((ip, port.number) for _, port, _, ips in ports for ip in ips)
    for service, port, rules, ips in ports:
        has_routes = port.protocol.may_be_http and names.virtual_host(service.host, port.number) in virtual_hosts
        http = settings[has_waypoint(view, service)] if has_routes else None
        if http is not None and _has_domain(view, service, port, rule_domains[port.number]):
            # A VirtualService for a name such as ``web.shop`` has its own virtual host, which must not be bypassed.
            http = attrs.evolve(http, by_host=True)
        if not port.protocol.http:
            chains = _connection_chains(service, port, rules.find(service, port))
            yield view.flow.call(_tcp_listener, service.host, port.number, ips, chains, http)
        elif http is not None:
            # The Host header must select among services with the same address, and limits the names that are resolved.
            has_many_hosts = service.dynamic or is_wildcard(service.host)
            own = () if has_many_hosts else tuple(ip for ip in ips if owners[ip, port.number] == 1)
            yield view.flow.call(_http_listener, service.host, port.number, own, port.protocol, http)


def _has_domain(view: ProxyView, service: Service, port: Port, domains: set[str]) -> bool:
    """Whether one of the domains is a name, an alias or an address of a service."""
    if not domains:
        return False
    host = view.flow.call(service_host, service, port.number, view.scope.namespace, view.aliases_of(service), ())
    return not domains.isdisjoint(host.domains)


def _imported_ports(view: ProxyView, scope: SidecarScope) -> Iterable[tuple[Service, Port, ConnectionRules]]:
    """Each port with the rules of the first egress listener that imports it. That listener may set its protocol."""
    ports: dict[tuple[str, int], tuple[Service, Port, ConnectionRules]] = {}
    for egress in sorted(scope.egress, key=lambda each: each.proxy):
        if egress.bind.startswith("unix:"):
            continue
        rules, declared = ConnectionRules(view, egress), None if egress.proxy else egress.port
        for service in egress.services:
            for port in () if service.host in view.aliases else service.ports:
                ports.setdefault((service.host, port.number), (service, declared or port, rules))
    return ports.values()


def _ips(service: Service, port: Port) -> tuple[str, ...]:
    ips = (each for each in service.addresses_at(port.number) if each and is_ip(each) and not is_any_address(each))
    return tuple(dict.fromkeys(canonical_ip(each) if ":" in each else each for each in ips))


def _connection_chains(service: Service, port: Port, rules: tuple[BoundVirtualService, ...]) -> tuple[FilterChain, ...]:
    """The chains of the tls or tcp rules, if there are any."""
    if not rules:
        return ()
    cluster = names.outbound_cluster(port.number, "", service.host)
    return tls_chains(rules, cluster, (), ()) if port.protocol.tls else tcp_chains(rules, cluster, ())


def _http_chain(host: str, port: int, protocol: Protocol, http: _HttpSettings) -> FilterChain:
    manager = attrs.evolve(
        http.manager,
        route_table=str(port),
        virtual_host="" if http.by_host else names.virtual_host(host, port),
        filters=with_grpc_web(http.manager.filters, protocol),
    )
    return FilterChain(names.listener("", port), SNIFFED_HTTP, http=manager)


def _http_listener(host: str, port: int, ips: tuple[str, ...], protocol: Protocol, http: _HttpSettings) -> Listener:
    """As in Istio, other protocols at a port for HTTP count as calls to an unknown destination."""
    return Listener(
        names.service_listener(host, port),
        port,
        Direction.OUTBOUND,
        (_http_chain(host, port, protocol, http),),
        bound=False,
        detection_timeout=http.detection_timeout,
        default_chain=FilterChain(names.PASSTHROUGH_CHAIN, tcp=TcpProxy.to(http.fallback)),
        service=host,
        addresses=ips,
    )


def _tcp_listener(
    host: str, port: int, ips: tuple[str, ...], rules: tuple[FilterChain, ...], http: _HttpSettings | None
) -> Listener:
    """With ``http``, the protocol is detected. Each of ``ips`` has a listener with Istio's name (``outbound.py``)."""
    cluster = names.outbound_cluster(port, "", host)
    chains = {each.match: each for each in rules}
    default = chains.pop(ANY_CONNECTION, None) or FilterChain(cluster, tcp=TcpProxy.to(cluster))
    if http is not None:
        chains[SNIFFED_HTTP] = _http_chain(host, port, Protocol.AUTO, http)
    return Listener(
        names.service_listener(host, port),
        port,
        Direction.OUTBOUND,
        tuple(chains.values()) or (default,),
        host=next(iter(ips), ""),
        bound=False,
        detection_timeout=0.0 if http is None else http.detection_timeout,
        default_chain=default if chains else None,
        service=host,
    )
