"""Gateways and the VirtualServices that are bound to them: hosts without routes, routes without a matching port, and rules that are lost when a gateway merges VirtualServices. Pure.

When a gateway merges VirtualServices, the rules of the oldest one come first, and rules that match everything come
last. Source: Istio's ``pilot/pkg/networking/core/gateway.go`` and ``pilot/pkg/model/gateway.go``.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator
from enum import Enum
from typing import Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, findings_of, for_each
from meshd.analysis.analyzers.fields import is_for_sidecars
from meshd.analysis.analyzers.groups import GroupIndex
from meshd.analysis.analyzers.index import covering_keys, destinations, host_key
from meshd.analysis.analyzers.istio.virtual_services import PORT_REQUIRED
from meshd.analysis.analyzers.meshd.routes.shadowing import (
    CoveredMatch,
    EarlierMatchIndex,
    MatchPosition,
    Route,
    covered_matches_of_route,
)
from meshd.analysis.analyzers.meshd.visibility import gateway_names
from meshd.config.compiler.servers import PLAIN_HTTP
from meshd.config.kinds.fields import grouped
from meshd.config.kinds.networking.proxies import Gateway, Server, ServerTLSmode
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import Level, Problem
from meshd.config.model import hosts
from meshd.config.model.codes import Code
from meshd.config.model.discovery.services import Protocol
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import NameIndex
from meshd.config.yaml.document import Document

HOST_WITHOUT_ROUTES: Final = Code(
    "MD0041",
    "GatewayHostWithoutRoutes",
    Level.INFO,
    "A gateway accepts requests for a host, but no VirtualService has routes for it.",
    "Create the VirtualService, or remove the host.",
)
REDIRECT_ONLY: Final = Code(
    "MD0042",
    "GatewayOnlyRedirects",
    Level.WARNING,
    "A gateway only redirects the hosts of a VirtualService to https, but no server serves https for them.",
    "Add a server with protocol HTTPS and a certificate for these hosts.",
)
WRONG_PROTOCOL: Final = Code(
    "MD0043",
    "RulesOfWrongProtocol",
    Level.WARNING,
    "All http, tls or tcp rules of a VirtualService are unused, because the ports use another protocol.",
    "Correct the protocol of the port (by its name or appProtocol, or in the Gateway), or use the matching type of "
    "rules.",
)
SHADOWED_AT_GATEWAY: Final = Code(
    "MD0044",
    "RuleShadowedAtGateway",
    Level.WARNING,
    "At a gateway, a rule of a VirtualService is never used, because an older VirtualService of the same host matches "
    "all its requests.",
    "Merge them into one VirtualService. Its rules then apply in the order of the file.",
)


class RuleType(Enum):
    """The type of a VirtualService's rules that a port uses."""

    HTTP = "http"
    TLS = "tls"
    TCP = "tcp"


def rule_type_of(server: Server) -> RuleType | None:
    """The type of rules that a gateway's server uses; None if it uses none."""
    protocol = server.port.protocol.upper()
    if protocol in PLAIN_HTTP:
        return RuleType.HTTP
    mode = server.tls.mode if server.tls is not None else ServerTLSmode.PASSTHROUGH
    if mode is ServerTLSmode.AUTO_PASSTHROUGH:
        return None
    if protocol == "HTTPS" and mode is not ServerTLSmode.PASSTHROUGH:
        return RuleType.HTTP
    if protocol in {"HTTPS", "TLS"} and mode is ServerTLSmode.PASSTHROUGH:
        return RuleType.TLS
    return RuleType.TCP


def _redirects(server: Server) -> bool:
    return server.tls is not None and server.tls.httpsRedirect


@attrs.frozen
class _BoundServer:
    """A server of a gateway that serves some host of a VirtualService."""

    gateway: Document
    server: Server
    admitted: bool


def _bound_servers(context: AnalyzerContext, document: Document) -> list[_BoundServer] | None:
    """The servers whose hosts overlap with those of a VirtualService; None if a gateway is unknown."""
    servers: list[_BoundServer] = []
    for name in gateway_names(document):
        gateway = context.gateway(*name)
        index = context.derived(_servers_by_host, name)
        if gateway is None:
            return None
        by_server: dict[int, _BoundServer] = {}
        for host in document.resource.hosts:
            for server, written in index.overlapping(host):
                before = by_server.get(id(server))
                admitted = _admits(written, gateway.namespace, document.namespace)
                by_server[id(server)] = _BoundServer(
                    gateway, server, admitted or (before is not None and before.admitted)
                )
        servers += by_server.values()
    return servers


def _servers_by_host(context: AnalyzerContext, name: tuple[str, str]) -> NameIndex[tuple[Server, str]]:
    gateway = context.gateway(*name)
    servers = gateway.resource.servers if gateway is not None else ()
    return NameIndex((host.rpartition("/")[2], (server, host)) for server in servers for host in server.hosts)


def _admits(host: str, owner: str, namespace: str) -> bool:
    """Whether ``ns/host`` of a server accepts VirtualServices of a namespace."""
    prefix, slash, _ = host.rpartition("/")
    return not slash or prefix == "*" or (prefix == "." and owner == namespace) or prefix == namespace


@analyzer("meshd.GatewayHosts", "every host of a gateway has routes", HOST_WITHOUT_ROUTES)
@for_each(Gateway)
def hosts_without_routes(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds hosts of gateways for which no VirtualService has routes."""
    if context.has_unreadable("VirtualService"):
        return  # An unreadable VirtualService may be bound to any gateway.
    name = (document.namespace, document.name)
    bound = context.by(_by_gateway_and_host, VirtualService)
    for index, server in enumerate(document.resource.servers):
        if rule_type_of(server) is None or _redirects(server):
            continue
        for position, host in enumerate(server.hosts):
            if not _has_routes(bound, name, host):
                result = "404" if rule_type_of(server) is RuleType.HTTP else "a closed connection"
                reason = (
                    "that is bound to this gateway has this host" if bound.has(name) else "is bound to this gateway"
                )
                yield HOST_WITHOUT_ROUTES.problem(
                    ("spec", "servers", index, "hosts", position),
                    f"clients that call {host} on port {server.port.number} get {result}: no VirtualService {reason}; "
                    "create one, or remove the host",
                    at_value=True,
                )


def _by_gateway_and_host(document: Document) -> Iterable[Hashable]:
    """The keys: each gateway alone, with each host, and with each wildcard that may cover one."""
    for name in gateway_names(document):
        yield name
        for host in document.resource.hosts:
            yield name, host_key(host)
            yield from ((name, "covered", key) for key in covering_keys(host) if hosts.is_wildcard(key))


def _has_routes(bound: GroupIndex[Document], gateway: tuple[str, str], written: str) -> bool:
    """Whether a host of a gateway admits a VirtualService with an overlapping host."""
    host = written.rpartition("/")[2]
    keys = [(gateway, "covered", host_key(host)), *((gateway, key) for key in covering_keys(host))]
    return any(
        _admits(written, gateway[0], each.namespace)
        and any(hosts.overlaps(host, route_host) for route_host in each.resource.hosts)
        for key in keys
        for each in bound.get(key)
    )


@analyzer(
    "meshd.GatewayBindings",
    "gateways serve more than redirects, and their protocol matches the rules bound to them",
    REDIRECT_ONLY,
    WRONG_PROTOCOL,
)
@for_each(VirtualService)
def check_bindings(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds VirtualServices whose gateways only redirect, or use another protocol."""
    if not document.resource.hosts:
        return
    service: VirtualService = document.resource
    serving = _bound_servers(context, document)
    if serving is None:
        return
    admitted = [each.server for each in serving if each.admitted]
    in_mesh = is_for_sidecars(service)
    if admitted and not in_mesh and all(map(_redirects, admitted)):
        yield REDIRECT_ONLY.problem(
            ("spec", "gateways"),
            "none of these routes is used: for these hosts, the servers of its gateways only redirect to "
            "https, and none serves https; add a server with protocol HTTPS and a certificate",
        )
        return
    rule_types = {rule_type_of(server) for server in admitted}
    if in_mesh:
        sidecar_types = _sidecar_rule_types(context, document)
        if sidecar_types is None:
            return
        rule_types |= sidecar_types
    if rule_types:
        yield from _check_protocol(service, rule_types, in_mesh=in_mesh)


def _sidecar_rule_types(context: AnalyzerContext, document: Document) -> set[RuleType | None] | None:
    """The types of rules that sidecars use for the services of its hosts; None if unknown."""
    types: set[RuleType | None] = set()
    for host in document.resource.hosts:
        services = context.hosts.services(hosts.resolve(host, document.namespace))
        protocols = {port.protocol for service in services for port in service.ports}
        if not protocols or Protocol.AUTO in protocols or hosts.is_wildcard(host):
            return None
        types |= {_rule_type_of_port(protocol) for protocol in protocols}
    return types


def _rule_type_of_port(protocol: Protocol) -> RuleType:
    if protocol.http:
        return RuleType.HTTP
    return RuleType.TLS if protocol.tls else RuleType.TCP


def _check_protocol(service: VirtualService, rule_types: set[RuleType | None], *, in_mesh: bool) -> Iterator[Problem]:
    used = " and ".join(sorted(rule_type.value for rule_type in rule_types if rule_type is not None)) or "no"
    for rule_type in RuleType:
        if getattr(service, rule_type.value) and rule_type not in rule_types:
            ports_text = "the ports of its hosts" if in_mesh else "the servers of its gateways for its hosts"
            yield WRONG_PROTOCOL.problem(
                ("spec", rule_type.value),
                f"none of these {rule_type.value} rules is used: {ports_text} use {used} rules; "
                + _hint(rule_type, in_mesh=in_mesh),
            )


def _hint(rule_type: RuleType, *, in_mesh: bool) -> str:
    if in_mesh:
        return (
            f'name the service\'s port "{rule_type.value}-..." (or set appProtocol), or use the matching type of rules'
        )
    if rule_type is RuleType.HTTP:
        return "set the server's protocol to HTTP, or to HTTPS with a mode that terminates TLS (SIMPLE, MUTUAL)"
    if rule_type is RuleType.TLS:
        return "let the server pass TLS through (mode PASSTHROUGH), or use the matching type of rules"
    return "set the server's protocol to TCP, or use the matching type of rules"


def _http_hosts_at_gateways(document: Document) -> list[tuple[str, str, str]]:
    http_hosts = document.resource.hosts if document.resource.http else ()
    return [(*name, host) for name in gateway_names(document) for host in http_hosts]


def _has_connection_rules(document: Document) -> Iterable[Hashable]:
    return (None,) if document.resource.gateways and (document.resource.tcp or document.resource.tls) else ()


@analyzer(
    "meshd.GatewayMerging",
    "VirtualServices of one host at one gateway do not hide each other's rules",
    SHADOWED_AT_GATEWAY,
)
def shadowed_gateway_rules(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds rules whose requests all match another VirtualService of the same host at a gateway."""
    shared = context.by(_http_hosts_at_gateways, VirtualService).shared()
    groups = grouped((key, document) for document in shared for key in _http_hosts_at_gateways(document))
    reported: set[tuple[object, int]] = set()
    for (namespace, gateway, host), documents in groups.items():
        if len(documents) > 1:
            yield from _check_host_rules(f"{namespace}/{gateway}", host, documents, reported)


def _check_host_rules(
    gateway: str, host: str, documents: list[Document], reported: set[tuple[object, int]]
) -> Iterator[Finding]:
    earlier, catch_all = EarlierMatchIndex(), EarlierMatchIndex()
    for document in sorted(documents, key=lambda each: each.age_key):
        pending: list[tuple[CoveredMatch, MatchPosition]] = []
        problems: list[Problem] = []
        for index, route in enumerate(document.resource.http):
            matches = _matches_at_gateway(gateway, route, document)
            covers = [(catch_all if match.is_catch_all else earlier).covering(match) for match in matches]
            if matches and all(covers) and (document.key, index) not in reported:
                reported.add((document.key, index))
                problems.append(
                    _shadowed_rule_problem(gateway, host, index, [each for each in covers if each is not None])
                )
            if route.delegate is None:
                owner = document.qualified_name
                pending += [(match, MatchPosition(index, -1, owner)) for match in matches]
        for match, position in pending:
            (catch_all if match.is_catch_all else earlier).add(match, position)
        yield from findings_of(document, problems)


def _matches_at_gateway(gateway: str, route: Route, document: Document) -> list[CoveredMatch]:
    """The requests or connections that a rule's matches cover at one gateway."""
    matches = covered_matches_of_route(route, document)
    return [attrs.evolve(match, gateways=frozenset((gateway,))) for match in matches if gateway in match.gateways]


def _shadowed_rule_problem(gateway: str, host: str, index: int, positions: list[MatchPosition]) -> Problem:
    others = sorted({f"rule {position.rule} of VirtualService {position.owner}" for position in positions})
    return SHADOWED_AT_GATEWAY.problem(
        ("spec", "http", index),
        f"rule {index} is never used for {host} at gateway {gateway}: {' and '.join(others)} matches all "
        "its requests and comes first, because that VirtualService is older (or first by name); merge "
        "the VirtualServices, or make the other match more specific",
    )


@analyzer("meshd.GatewayConnections", "VirtualServices do not share a TCP port of a gateway", SHADOWED_AT_GATEWAY)
def shadowed_connection_rules(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds tcp and tls rules whose connections all match another VirtualService at the same port of a gateway.

    Such connections have no host, so the hosts of the VirtualServices do not distinguish them.
    """
    groups: dict[tuple[str, int, RuleType], list[Document]] = {}
    for document in context.by(_has_connection_rules, VirtualService).get():
        for bound in _bound_servers(context, document) or ():
            rule_type = rule_type_of(bound.server)
            if bound.admitted and rule_type in {RuleType.TCP, RuleType.TLS}:
                key = (bound.gateway.qualified_name, bound.server.port.number, rule_type)
                others = groups.setdefault(key, [])
                if document not in others:
                    others.append(document)
    for (gateway, port, rule_type), documents in groups.items():
        if len(documents) > 1:
            yield from _check_port_rules(gateway, port, rule_type, documents)


def _check_port_rules(gateway: str, port: int, rule_type: RuleType, documents: list[Document]) -> Iterator[Finding]:
    earlier = EarlierMatchIndex()
    for document in sorted(documents, key=lambda each: each.age_key):
        pending: list[tuple[CoveredMatch, MatchPosition]] = []
        problems: list[Problem] = []
        for index, route in enumerate(getattr(document.resource, rule_type.value)):
            at_gateway = _matches_at_gateway(gateway, route, document)
            matches = [attrs.evolve(match, port=0) for match in at_gateway if match.port in {0, port}]
            covers = [earlier.covering(match) for match in matches]
            if matches and all(covers):
                others = sorted({position.owner for position in covers if position is not None})
                problems.append(_shadowed_connection_problem(gateway, port, (rule_type.value, index), others))
            pending += [(match, MatchPosition(index, -1, document.qualified_name)) for match in matches]
        for match, position in pending:
            earlier.add(match, position)
        yield from findings_of(document, problems)


def _shadowed_connection_problem(gateway: str, port: int, rule: tuple[str, int], others: list[str]) -> Problem:
    kind, index = rule
    return SHADOWED_AT_GATEWAY.problem(
        ("spec", kind, index),
        f"{kind} rule {index} is never used at port {port} of gateway {gateway}: VirtualService {' and '.join(others)} "
        "gets all its connections, because it is older (or first by name); use another port for each service",
    )


@analyzer("meshd.GatewayDestinationPorts", "gateways know the port of each destination", PORT_REQUIRED)
@for_each(VirtualService)
def ambiguous_destination_ports(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds destinations of gateways that name no port, if registered workloads serve several other ports.

    Istio's analysis reports the same for Services that a user has written.
    """
    if is_for_sidecars(document.resource):
        return
    for path, target in destinations(document.resource):
        listed_host = context.istio_hosts.find(target.host, document) if target.port is None else None
        if listed_host is None or listed_host.written or listed_host.ports is None or len(listed_host.ports) < 2:
            continue
        gateway_ports = {
            bound.server.port.number
            for bound in _bound_servers(context, document) or ()
            if not _redirects(bound.server)
        }
        if missing := sorted(gateway_ports.difference(listed_host.ports)):
            listed = ", ".join(map(str, sorted(listed_host.ports)))
            message = (
                f"{target.host} has several ports ({listed}), but not port {missing[0]} of the gateway: set "
                "destination.port.number"
            )
            yield PORT_REQUIRED.problem((*path, "host"), message, at_value=True)
