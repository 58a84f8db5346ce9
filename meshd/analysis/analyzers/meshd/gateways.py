"""Gateways and the VirtualServices that are bound to them: hosts without routes, routes without a matching port, and rules that are lost when a gateway merges VirtualServices. Pure.

When a gateway merges VirtualServices, the rules of the oldest one come first, and rules that match everything come
last. Generated rules follow all written ones. Source: Istio's ``pilot/pkg/networking/core/gateway.go`` and ``pilot/pkg/model/gateway.go``.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Mapping
from enum import Enum
from itertools import chain
from typing import Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of, findings_of, for_each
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
from meshd.config.compiler.routes.matches import MatchContext, connection_match_applies
from meshd.config.compiler.servers import (
    HTTP,
    HTTPS,
    SNI,
    TCP,
    TLS,
    GatewayServerOnPort,
    admits_namespace,
    managed_namespace,
    merge_servers,
    server_kind,
)
from meshd.config.kinds.networking.proxies import Gateway, Server, ServerTLSmode
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import ANY_RESOURCE, Level, Problem
from meshd.config.model import hosts
from meshd.config.model.codes import Code
from meshd.config.model.discovery.services import Protocol
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import NameIndex
from meshd.config.model.replacement import selects_labels
from meshd.config.model.resource import NamedResource
from meshd.config.yaml.document import Document
from meshd.grouping import grouped

HOST_WITHOUT_ROUTES: Final = Code(
    "MD0041",
    "GatewayHostWithoutRoutes",
    Level.INFO,
    "A gateway accepts requests for a host, but no VirtualService or route of the Gateway API has rules for it.",
    "Create the VirtualService or the route, or remove the host.",
)
MANAGED_PROXY: Final = Code(
    "MD0360",
    "GatewaySelectsManagedProxy",
    Level.WARNING,
    "A Gateway of Istio selects only proxies that were started for a Gateway of the Gateway API in another namespace. "
    "They do not serve it.",
    "Move the Gateway to the namespace of the proxies, or use a ListenerSet.",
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
    "At a gateway, a rule of a VirtualService, a route or an Ingress is never used, because an older one of the same host "
    "matches all its requests.",
    "Make the matches different, or merge the two resources.",
)
UNUSED_AT_GATEWAY: Final = Code(
    "MD0235",
    "RulesUnusedAtGateway",
    Level.WARNING,
    "The gateways of a VirtualService serve one of its hosts, but do not use its rules for it.",
    "Follow the message: correct the port of the matches, the server, or exportTo.",
)
SERVER_IGNORED: Final = Code(
    "MD0236",
    "GatewayServerIgnored",
    Level.WARNING,
    "A gateway ignores a server, because an earlier one uses its port. Servers can share a port if they use TLS for "
    "different hosts, or if all use plain HTTP.",
    "Use another port, or merge the two servers.",
)


class RuleType(Enum):
    """The type of a VirtualService's rules that a port uses."""

    HTTP = "http"
    TLS = "tls"
    TCP = "tcp"


def rule_type_of(server: Server) -> RuleType | None:
    """The type of rules that a gateway's server uses; None if it uses none."""
    kind = server_kind(server)
    if kind != SNI:
        return RuleType.HTTP if kind in {HTTP, HTTPS} else RuleType.TCP
    return None if server.tls and server.tls.mode is ServerTLSmode.AUTO_PASSTHROUGH else RuleType.TLS


def _redirects(server: Server) -> bool:
    """Whether a server redirects all requests. On a server for HTTPS, ``httpsRedirect`` has no effect."""
    return server.tls is not None and server.tls.httpsRedirect and server_kind(server) == HTTP


def _uses_rule(gateway: Document, server: Server, document: Document, rule: Route) -> bool:
    """Whether the ports and gateways in the matches of a rule include a server."""
    # The labels of the proxies are unknown here, and this comparison ignores them at a gateway.
    place = MatchContext(server.port.number, (gateway.qualified_name,), gateway.namespace, ())
    return not rule.match or any(connection_match_applies(match, document.namespace, place) for match in rule.match)


def _uses_any_rule(gateway: Document, server: Server, document: Document) -> bool:
    rule_type = rule_type_of(server)
    rules = () if rule_type is None else getattr(document.resource, rule_type.value)
    return any(_uses_rule(gateway, server, document, rule) for rule in rules)


@attrs.define
class _BoundServer:
    """A server of a gateway that serves some host of a VirtualService."""

    gateway: Document
    server: Server
    admitted: bool = False
    common_hosts: set[str] = attrs.field(factory=set)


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
                bound = by_server.setdefault(id(server), _BoundServer(gateway, server))
                bound.admitted |= admits_namespace(written, gateway.namespace, document.namespace)
                bound.common_hosts.add(hosts.narrower_host(written.rpartition("/")[2], host) or host)
        servers += by_server.values()
    return servers


def _servers_by_host(context: AnalyzerContext, name: tuple[str, str]) -> NameIndex[tuple[Server, str]]:
    gateway = context.gateway(*name)
    servers = gateway.resource.servers if gateway is not None else ()
    return NameIndex((host.rpartition("/")[2], (server, host)) for server in servers for host in server.hosts)


@analyzer("meshd.GatewayHosts", "every host of a gateway has routes", HOST_WITHOUT_ROUTES)
@for_each(Gateway)
def hosts_without_routes(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds hosts of gateways for which no VirtualService has routes."""
    if context.has_unreadable("VirtualService"):
        return  # An unreadable VirtualService may be bound to any gateway.
    bound = context.by(_by_gateway_and_host, VirtualService)
    for index, server in enumerate(document.resource.servers):
        if rule_type_of(server) is None or _redirects(server):
            continue
        for position, host in enumerate(server.hosts):
            sharing = chain([(document, server, host)], _merged_servers(context, document, server, host))
            if not any(
                _uses_any_rule(one, its, each) for one, its, name in sharing for each in _with_host(bound, one, name)
            ):
                result = "404" if rule_type_of(server) is RuleType.HTTP else "a closed connection"
                reason = "is bound to this gateway"
                if any(_with_host(bound, document, host)):
                    reason = f"of this host has {(rule_type_of(server) or RuleType.HTTP).value} rules for this port"
                elif bound.has((document.namespace, document.name)):
                    reason = "that is bound to this gateway has this host"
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


def _by_port_and_host(document: Document) -> Iterable[Hashable]:
    gateway: Gateway = document.resource
    names = ((server, host.rpartition("/")[2]) for server in gateway.servers for host in server.hosts)
    return [(gateway.selector, server.port.number, host_key(host)) for server, host in names]


def _merged_servers(
    context: AnalyzerContext, document: Document, server: Server, written: str
) -> Iterator[tuple[Document, Server, str]]:
    """The servers for plain HTTP that share their routes with this one and cover a host, each with that host."""
    host, port = written.rpartition("/")[2], server.port.number
    index = context.by(_by_port_and_host, Gateway)
    keys = covering_keys(host) if server_kind(server) == HTTP else ()
    for gateway in {
        each.key: each for key in keys for each in index.get((document.resource.selector, port, key))
    }.values():
        for other, name in context.derived(_servers_by_host, (gateway.namespace, gateway.name)).covering(host):
            if (other.port.number, other.bind) == (port, server.bind) and server_kind(other) == HTTP:
                namespace, slash, _ = name.rpartition("/")
                yield gateway, other, f"{namespace}{slash}{host}"


def _with_host(bound: GroupIndex[Document], document: Document, written: str) -> Iterator[Document]:
    """The VirtualServices with an overlapping host that a host of a Gateway admits."""
    gateway, host = (document.namespace, document.name), written.rpartition("/")[2]
    keys = [(gateway, "covered", host_key(host)), *((gateway, key) for key in covering_keys(host))]
    return (
        each
        for key in keys
        for each in bound.get(key)
        if admits_namespace(written, gateway[0], each.namespace)
        and any(hosts.overlaps(host, route_host) for route_host in each.resource.hosts)
    )


@analyzer(
    "meshd.GatewayBindings",
    "gateways serve more than redirects, and their protocol matches the rules bound to them",
    REDIRECT_ONLY,
    WRONG_PROTOCOL,
    UNUSED_AT_GATEWAY,
)
@for_each(VirtualService)
def check_bindings(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds VirtualServices whose gateways only redirect, or use another protocol or port."""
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
            missing=ANY_RESOURCE,
        )
        return
    sidecar_types = _sidecar_rule_types(context, document) if in_mesh else set()
    rule_types = set() if sidecar_types is None else sidecar_types | {rule_type_of(server) for server in admitted}
    problems = list(_check_protocol(service, rule_types, in_mesh=in_mesh)) if rule_types else []
    yield from problems
    if admitted and not problems and (reason := _unused_reason(document, serving)):
        yield UNUSED_AT_GATEWAY.problem(("spec", "gateways"), f"its gateways use none of its rules: {reason}")


def _unused_reason(document: Document, servers: list[_BoundServer]) -> str:
    """Why none of the servers for its hosts uses a rule of a VirtualService; "" if one does."""
    redirected = _redirected_hosts(servers)
    routing = [each for each in servers if each.admitted and not _is_redirected(each, redirected)]
    if any(_uses_any_rule(each.gateway, each.server, document) for each in routing):
        return ""
    written = [each for each in RuleType if getattr(document.resource, each.value)]
    if ports := sorted({each.server.port.number for each in routing if rule_type_of(each.server) in written}):
        listed = " or ".join(map(str, ports))
        return f"the matches name other ports or gateways; use port {listed} of the Gateway, or match no port"
    if not routing:
        return "they only redirect its hosts to https; add a server with protocol HTTPS and a certificate"
    if not written:
        return ""
    return f"no server for its hosts uses {written[0].value} rules; {_hint(written[0], in_mesh=False)}"


def _place(bound: _BoundServer) -> Hashable:
    return bound.gateway.key, bound.server.port.number, bound.server.bind


def _redirected_hosts(servers: list[_BoundServer]) -> set[tuple[Hashable, str]]:
    return {(_place(each), host) for each in servers if _redirects(each.server) for host in each.common_hosts}


def _is_redirected(bound: _BoundServer, redirected: set[tuple[Hashable, str]]) -> bool:
    """Whether a server redirects the hosts of a VirtualService, or another server of its port does.

    A server redirects its hosts even if it does not admit the namespace of the VirtualService.
    """
    if server_kind(bound.server) != HTTP:
        return False
    return _redirects(bound.server) or all((_place(bound), host) in redirected for host in bound.common_hosts)


@analyzer("meshd.GatewayExports", "gateways see the VirtualServices that name them", UNUSED_AT_GATEWAY, delayed=True)
@for_each(VirtualService)
def hidden_from_gateways(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds VirtualServices that are not exported to the namespace of a gateway's proxies."""
    export_to = set(_export_to(context, document))
    for name in gateway_names(document) if export_to else ():
        namespaces = _gateway_namespaces(context, name)
        if namespaces and not any(hosts.is_visible(export_to, document.namespace, each) for each in namespaces):
            message = (
                f"the gateway {'/'.join(name)} uses none of its rules: its proxies run in {' and '.join(namespaces)}, "
                "where this VirtualService is not visible; add that namespace to exportTo"
            )
            yield UNUSED_AT_GATEWAY.problem(("spec", "exportTo" if document.resource.exportTo else "gateways"), message)


@analyzer(
    "meshd.ManagedProxies", "the proxies that a Gateway selects accept its namespace", MANAGED_PROXY, delayed=True
)
@for_each(Gateway)
def selects_only_managed_proxies(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds Gateways that all their proxies ignore."""
    selector = document.resource.selector
    running = [(each.namespace, dict(each.labels)) for each in context.registered_gateways]
    namespaces = {managed_namespace(*each) for each in running if selects_labels(selector.items(), each[1])}
    if selector:
        namespaces |= {managed_namespace(each.namespace, each.labels) for each in context.pods.select(selector)}
    if namespaces and namespaces.isdisjoint({None, document.namespace}):
        namespace = min(filter(None, namespaces))
        yield MANAGED_PROXY.problem(
            ("spec", "selector"),
            f"no proxy serves this Gateway: those that it selects belong to a Gateway of the Gateway API in {namespace}, "
            "and ignore other namespaces; move it there, or use a ListenerSet",
        )


@analyzer("meshd.GatewayServers", "the servers of one port do not exclude each other", SERVER_IGNORED)
def ignored_servers(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds servers that a gateway omits, because an earlier server has their port."""
    usable = (each for each in context.all(Gateway) if each.key not in context.invalid)
    ordered = sorted(usable, key=lambda each: each.age_key)
    for documents in grouped((each.resource.selector, each) for each in ordered).values():
        placed = [
            (
                document,
                index,
                GatewayServerOnPort(NamedResource.of(document, document.resource), server, server.port.number),
            )
            for document in documents
            for index, server in enumerate(document.resource.servers)
        ]
        by_address = merge_servers(each for _, _, each in placed)
        served = {id(each) for servers in by_address.values() for each in servers}
        by_name: dict[Hashable, GatewayServerOnPort] = {}
        for document, index, each in placed:
            # The namespace before a host does not distinguish TLS connections.
            names = (each.server_names or ("*",)) if id(each) in served and each.kind in {HTTPS, TLS} else ()
            owners = [by_name.setdefault((each.address, name), each) for name in names]
            rivals = [one for one in owners if one is not each] if id(each) in served else _rivals(each, by_address)
            if rivals:
                first = rivals[0]
                message = (
                    f'this server conflicts with the {first.server.port.protocol} server "{first.server.port.name}" of '
                    f"Gateway {first.name} at port {each.port}, and does not get its connections; use another port, or "
                    "merge the two"
                )
                yield finding_of(document, SERVER_IGNORED.problem(("spec", "servers", index), message))


def _rivals(
    ignored: GatewayServerOnPort, by_address: Mapping[tuple[str, int], list[GatewayServerOnPort]]
) -> list[GatewayServerOnPort]:
    """The servers that exclude another one; none if another Gateway has the same host, which Istio's analyzer reports."""
    served = by_address.get(ignored.address, [])
    if any(each.name != ignored.name and set(each.server.hosts) & set(ignored.server.hosts) for each in served):
        return []
    with_tls = [each for each in served if each.server.tls and ignored.server.tls]
    same_host = [each for each in with_tls if set(each.hosts) & set(ignored.hosts)]
    return same_host or [each for each in served if each.kind in {HTTP, TCP}]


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
            ordered = _in_gateway_order(context, (namespace, gateway), documents)
            yield from _check_host_rules(f"{namespace}/{gateway}", host, ordered, reported)
    for wide in context.by(_with_wildcard_at_gateway, VirtualService).get():
        for name in gateway_names(wide):
            yield from _shadowed_by_wildcard(context, wide, name, reported)


def _with_wildcard_at_gateway(document: Document) -> Iterable[Hashable]:
    return (None,) if any(hosts.is_wildcard(host) for _, _, host in _http_hosts_at_gateways(document)) else ()


def _virtual_hosts(context: AnalyzerContext, document: Document, name: tuple[str, str]) -> set[tuple[int, str]]:
    """Where a gateway puts the http rules of a VirtualService: the id of each server, with the hosts that both have."""
    index = context.derived(_servers_by_host, name)
    return {
        (id(server), hosts.narrower_host(written.rpartition("/")[2], host) or host)
        for host in document.resource.hosts
        for server, written in index.overlapping(host)
        if rule_type_of(server) is RuleType.HTTP
        and not _redirects(server)
        and admits_namespace(written, name[0], document.namespace)
    }


def _shadowed_by_wildcard(
    context: AnalyzerContext, wide: Document, name: tuple[str, str], reported: set[tuple[object, int]]
) -> Iterator[Finding]:
    """A server narrows a wildcard to its own hosts, and merges its rules with those of other VirtualServices."""
    places, bound = _virtual_hosts(context, wide, name), context.by(_by_gateway_and_host, VirtualService)
    # VirtualServices with the same host are already compared with each other.
    names, written = sorted({host for _, host in places}), set(wide.resource.hosts)
    keys = ((name, key) for host in names for key in covering_keys(host) if key not in written)
    for other in {each.key: each for key in keys for each in bound.get(key) if each is not wide}.values():
        own = _virtual_hosts(context, other, name)
        if own and own <= places and written.isdisjoint(other.resource.hosts):
            ordered = _in_gateway_order(context, name, [wide, other])
            if ordered and ordered[0] is wide:
                yield from _check_host_rules("/".join(name), min(host for _, host in own), ordered, reported)


@analyzer("meshd.GatewayServerNames", "no other server gets the TLS connections for a host", UNUSED_AT_GATEWAY)
@for_each(VirtualService)
def taken_server_names(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds hosts at a server with a wildcard, for which a more specific server without these rules exists."""
    servers = _bound_servers(context, document) or ()
    using = [each for each in servers if each.admitted and _uses_any_rule(each.gateway, each.server, document)]
    own = {id(each.server) for each in using}
    for bound in (each for each in using if each.server.port.protocol.upper() in {"HTTPS", "TLS"}):
        for name in _contested_names(context, bound, document.resource):
            # Other analyzers report servers with the same hosts.
            found = _terminating_servers(context, bound, name)
            rivals = [(gateway, server) for gateway, server in found if not {*server.hosts} & {*bound.server.hosts}]
            if rivals and own.isdisjoint(id(server) for _, server in rivals):
                gateway, server = rivals[0]
                message = (
                    f"its rules are not used for {name} at port {server.port.number} of gateway "
                    f'{bound.gateway.qualified_name}: the server "{server.port.name}" of Gateway '
                    f"{gateway.qualified_name} has exactly this host, and gets its connections; bind this VirtualService "
                    "to that server, or use another port"
                )
                yield UNUSED_AT_GATEWAY.problem(("spec", "gateways"), message)


def _contested_names(context: AnalyzerContext, bound: _BoundServer, service: VirtualService) -> Iterator[str]:
    """The server names of a VirtualService that a server has only by a wildcard, or only passes through."""
    is_passthrough = rule_type_of(bound.server) is RuleType.TLS
    sni_hosts = (name for rule in service.tls for match in rule.match for name in match.sniHosts)
    index = context.derived(_servers_by_host, (bound.gateway.namespace, bound.gateway.name))
    for name in dict.fromkeys(sni_hosts if is_passthrough else service.hosts):
        covering = {host.rpartition("/")[2] for server, host in index.covering(name) if server is bound.server}
        if is_passthrough or (covering and name not in covering):
            yield name


def _terminating_servers(context: AnalyzerContext, bound: _BoundServer, name: str) -> Iterator[tuple[Document, Server]]:
    """The servers at the same port of the same proxies that terminate TLS for exactly this name."""
    place = (bound.server.port.number, bound.server.bind)
    for gateway in context.by(_by_port_and_host, Gateway).get(
        (bound.gateway.resource.selector, place[0], host_key(name))
    ):
        for server, host in context.derived(_servers_by_host, (gateway.namespace, gateway.name)).covering(name):
            terminates = server_kind(server) in {HTTPS, TLS}
            if terminates and (server.port.number, server.bind) == place and host.rpartition("/")[2] == name:
                yield gateway, server


def _gateway_namespaces(context: AnalyzerContext, name: tuple[str, str]) -> list[str]:
    """The namespaces of the known proxies of a Gateway."""
    gateway = context.gateway(*name)
    selector = gateway.resource.selector if gateway is not None else None
    return sorted({each.namespace for each in context.pods.select(selector)}) if selector else []


def _export_to(context: AnalyzerContext, document: Document) -> tuple[str, ...]:
    export_to: tuple[str, ...] = document.resource.exportTo or context.mesh.config.defaultVirtualServiceExportTo
    return () if "*" in export_to else export_to


def _in_gateway_order(context: AnalyzerContext, name: tuple[str, str], documents: list[Document]) -> list[Document]:
    """The VirtualServices that a gateway sees. Those for only some namespaces come first, as in the compiler."""
    ordered = sorted(documents, key=lambda each: each.age_key)
    viewers = _gateway_namespaces(context, name) if any(_export_to(context, each) for each in documents) else []
    if len(viewers) != 1:
        return ordered
    visible = (each for each in ordered if hosts.is_visible(_export_to(context, each), each.namespace, viewers[0]))
    return sorted(visible, key=lambda each: int(each.namespace != viewers[0]) if _export_to(context, each) else 2)


def _check_host_rules(
    gateway: str, host: str, documents: list[Document], reported: set[tuple[object, int]]
) -> Iterator[Finding]:
    written = [each for each in documents if not each.generator]
    generated = [each for each in documents if each.generator]
    yield from _check_rule_order(gateway, host, written, reported)
    yield from _check_rule_order(gateway, host, generated, reported)
    for document in generated:
        yield from _check_published_paths(gateway, host, written, document, reported)


def _check_rule_order(
    gateway: str, host: str, documents: list[Document], reported: set[tuple[object, int]]
) -> Iterator[Finding]:
    earlier, catch_all = EarlierMatchIndex(), EarlierMatchIndex()

    def index_of(match: CoveredMatch) -> EarlierMatchIndex:
        # The port selects a route table, and is no condition within it.
        return catch_all if attrs.evolve(match, port=0).is_catch_all else earlier

    for document in documents:
        pending: list[tuple[CoveredMatch, MatchPosition]] = []
        problems: list[Problem] = []
        for index, route in enumerate(document.resource.http):
            matches = _matches_at_gateway(gateway, route, document)
            covers = [index_of(match).covering(match) for match in matches]
            if matches and all(covers) and (document.key, index) not in reported:
                reported.add((document.key, index))
                problems.append(
                    _shadowed_rule_problem(gateway, host, index, [each for each in covers if each is not None])
                )
            if route.delegate is None:
                owner = document.qualified_name
                pending += [(match, MatchPosition(index, -1, owner)) for match in matches]
        for match, position in pending:
            index_of(match).add(match, position)
        yield from findings_of(document, problems)


def _check_published_paths(
    gateway: str, host: str, written: Iterable[Document], generated: Document, reported: set[tuple[object, int]]
) -> Iterator[Finding]:
    """Finds written rules for a whole host that also forward the requests of a published path to another service.

    Written rules are meant to replace generated ones, but such a rule is more likely meant for the other paths.
    """
    paths = [each for each in generated.resource.http if each.route and any(match.uri for match in each.match)]
    for document in written if paths else ():
        for index, rule in enumerate(document.resource.http):
            takes_all = any(
                attrs.evolve(each, port=0).is_catch_all for each in _matches_at_gateway(gateway, rule, document)
            )
            receivers = {hosts.resolve(each.destination.host, document.namespace) for each in rule.route}
            hidden = sorted({each.route[0].destination.host for each in paths} - receivers)
            if takes_all and receivers and hidden and (document.key, index) not in reported:
                reported.add((document.key, index))
                message = (
                    f"rule {index} takes all requests for {host}, so the published paths of {' and '.join(hidden)} get "
                    "none: your rules come before generated ones; add rules for these paths before it, or narrow its match"
                )
                yield finding_of(document, SHADOWED_AT_GATEWAY.problem(("spec", "http", index), message))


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
            namespace, _, name = gateway.partition("/")
            ordered = _in_gateway_order(context, (namespace, name), documents)
            yield from _check_port_rules(gateway, port, rule_type, ordered)


def _check_port_rules(gateway: str, port: int, rule_type: RuleType, documents: list[Document]) -> Iterator[Finding]:
    earlier = EarlierMatchIndex()
    for document in documents:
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

    Istio's analysis reports the same for Services that a user has written. A route that sidecars share works for
    them, so it gets only a warning, with which `meshd apply` accepts it.
    """
    level = Level.WARNING if is_for_sidecars(document.resource) else None
    for path, target in destinations(document.resource) if gateway_names(document) else ():
        listed_host = context.istio_hosts.find(target.host, document) if target.port is None else None
        if listed_host is None or listed_host.written or listed_host.ports is None or len(listed_host.ports) < 2:
            continue
        if listed_host.has_added_port:
            continue
        rule = getattr(document.resource, str(path[1]))[path[2]]
        servers = _bound_servers(context, document) or []
        redirected = _redirected_hosts(servers)
        gateway_ports = {
            each.server.port.number
            for each in servers
            if each.admitted
            and rule_type_of(each.server) is RuleType(path[1])
            and not _is_redirected(each, redirected)
            and _uses_rule(each.gateway, each.server, document, rule)
        }
        if missing := sorted(gateway_ports.difference(listed_host.ports)):
            listed = ", ".join(map(str, sorted(listed_host.ports)))
            message = (
                f"{target.host} has several ports ({listed}), but not port {missing[0]} of the gateway: set "
                "destination.port.number"
            )
            yield PORT_REQUIRED.problem((*path, "host"), message, at_value=True, level=level)
