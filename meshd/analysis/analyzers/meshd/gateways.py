"""Gateways and the VirtualServices that are bound to them: hosts without routes, routes without a matching port, and rules that are lost when a gateway merges VirtualServices. Pure.

When a gateway merges VirtualServices, the rules of the oldest one come first, and rules that match everything come
last. Source: Istio's ``pilot/pkg/networking/core/gateway.go`` and ``pilot/pkg/model/gateway.go``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import Enum
from typing import Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of, meshd_problem
from meshd.analysis.analyzers.index import destinations
from meshd.analysis.analyzers.meshd.routes.shadowing import (
    CoveredMatch,
    EarlierMatchIndex,
    Place,
    covered_matches_of_route,
)
from meshd.analysis.analyzers.meshd.visibility import NETWORKING, gateway_names
from meshd.config.kinds.networking.proxies import Gateway, Server, ServerTLSmode
from meshd.config.kinds.networking.virtual_service import HTTPRoute, VirtualService
from meshd.config.kinds.problems import Problem, error
from meshd.config.model import hosts
from meshd.config.model.discovery.services import Protocol
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import MESH, NameIndex
from meshd.config.yaml.document import Document, Key, Path

# Checks Gateways and their VirtualServices: hosts without routes, and routes for another protocol.

HOST_WITHOUT_ROUTES: Final = "MD0041"
REDIRECT_ONLY: Final = "MD0042"
WRONG_PROTOCOL: Final = "MD0043"

HTTP_PROTOCOLS: Final = frozenset({"HTTP", "HTTP2", "GRPC", "GRPC-WEB"})


class VirtualServiceRuleType(Enum):
    """The type of a VirtualService's rules that a port uses."""

    HTTP = "http"
    TLS = "tls"
    TCP = "tcp"


def form_of(server: Server) -> VirtualServiceRuleType | None:
    """The type of rules that a gateway's server uses; None if it uses none."""
    protocol = server.port.protocol.upper()
    if protocol in HTTP_PROTOCOLS:
        return VirtualServiceRuleType.HTTP
    mode = server.tls.mode if server.tls is not None else ServerTLSmode.PASSTHROUGH
    if mode is ServerTLSmode.AUTO_PASSTHROUGH:
        return None
    if protocol == "HTTPS" and mode is not ServerTLSmode.PASSTHROUGH:
        return VirtualServiceRuleType.HTTP
    if protocol in {"HTTPS", "TLS"} and mode is ServerTLSmode.PASSTHROUGH:
        return VirtualServiceRuleType.TLS
    return VirtualServiceRuleType.TCP


@attrs.frozen
class _Bound:
    """A server of a gateway that serves some host of a VirtualService."""

    gateway: Document
    server: Server
    admitted: bool


@attrs.frozen(eq=False)
class _Servers:
    """The servers of every gateway by their hosts. Each gateway is indexed once."""

    facts: AnalyzerContext
    _by_gateway: dict[tuple[str, str], NameIndex[tuple[Server, str]] | None] = attrs.field(factory=dict)

    def serving(self, document: Document) -> list[_Bound] | None:
        """The servers whose hosts overlap with those of a VirtualService; None if a gateway is unknown."""
        found: list[_Bound] = []
        for name in gateway_names(document):
            gateway = self.facts.by_key.get(Key(NETWORKING, "Gateway", *name))
            index = self._index(name, gateway)
            if gateway is None or index is None:
                return None
            met: dict[int, _Bound] = {}
            for host in document.resource.hosts:
                for server, written in index.overlapping(host):
                    before = met.get(id(server))
                    admitted = _admits(written, gateway.namespace, document.namespace)
                    met[id(server)] = _Bound(gateway, server, admitted or (before is not None and before.admitted))
            found += met.values()
        return found

    def _index(self, name: tuple[str, str], gateway: Document | None) -> NameIndex[tuple[Server, str]] | None:
        if name not in self._by_gateway:
            servers = gateway.resource.servers if gateway is not None else ()
            pairs = ((host.rpartition("/")[2], (server, host)) for server in servers for host in server.hosts)
            self._by_gateway[name] = NameIndex(pairs) if gateway is not None else None
        return self._by_gateway[name]


def _admits(host: str, owner: str, namespace: str) -> bool:
    """Whether ``ns/host`` of a server accepts VirtualServices of a namespace."""
    space, slash, _ = host.rpartition("/")
    return not slash or space == "*" or (space == "." and owner == namespace) or space == namespace


def hosts_without_routes(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds hosts of gateways for which no VirtualService has routes."""
    if facts.lost("VirtualService"):
        return  # An unreadable VirtualService may be bound to any gateway.
    bound: dict[tuple[str, str], list[Document]] = {}
    for document in facts.all(VirtualService):
        for name in gateway_names(document):
            bound.setdefault(name, []).append(document)
    for gateway in facts.all(Gateway):
        services = bound.get((gateway.namespace, gateway.name), [])
        names = NameIndex((host, each.namespace) for each in services for host in each.resource.hosts)
        problems: list[Problem] = []
        for index, server in enumerate(gateway.resource.servers):
            if form_of(server) is None or (server.tls is not None and server.tls.httpsRedirect):
                continue
            for at, host in enumerate(server.hosts):
                spaces = names.overlapping(host.rpartition("/")[2])
                if not any(_admits(host, gateway.namespace, space) for space in spaces):
                    path: Path = ("spec", "servers", index, "hosts", at)
                    problems.append(_without_routes(path, host, server, any_bound=bool(services)))
        yield from findings_of(gateway, problems)


def _without_routes(path: Path, host: str, server: Server, *, any_bound: bool) -> Problem:
    answer = "404" if form_of(server) is VirtualServiceRuleType.HTTP else "a closed connection"
    bound = "that is bound to this gateway has this host" if any_bound else "is bound to this gateway"
    return meshd_problem(
        HOST_WITHOUT_ROUTES,
        path,
        f"clients that call {host} on port {server.port.number} get {answer}: no VirtualService {bound}; "
        "create one, or remove the host",
        at_value=True,
    )


def bindings(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds VirtualServices whose gateways only redirect, or use another protocol."""
    servers = _Servers(facts)
    for document in facts.all(VirtualService):
        if document.resource.hosts:
            yield from findings_of(document, _bindings(facts, servers, document))


def _bindings(facts: AnalyzerContext, servers: _Servers, document: Document) -> Iterator[Problem]:
    service: VirtualService = document.resource
    serving = servers.serving(document)
    if serving is None:
        return
    admitted = [each.server for each in serving if each.admitted]
    in_mesh = not service.gateways or MESH in service.gateways
    if admitted and not in_mesh and all(each.tls is not None and each.tls.httpsRedirect for each in admitted):
        yield meshd_problem(
            REDIRECT_ONLY,
            ("spec", "gateways"),
            "none of these routes is used: for these hosts, the servers of its gateways only redirect to "
            "https, and none serves https; add a server with protocol HTTPS and a certificate",
        )
        return
    forms = {form_of(server) for server in admitted}
    if in_mesh:
        own_forms = _in_mesh(facts, document)
        if own_forms is None:
            return
        forms |= own_forms
    if forms:
        yield from _wrong_protocol(service, forms, in_mesh=in_mesh)


def _in_mesh(facts: AnalyzerContext, document: Document) -> set[VirtualServiceRuleType | None] | None:
    """The types of rules that sidecars use for the services of its hosts; None if unknown."""
    found: set[VirtualServiceRuleType | None] = set()
    for host in document.resource.hosts:
        services = facts.hosts.services(facts.hosts.resolve(host, document.namespace))
        protocols = {port.protocol for service in services for port in service.ports}
        if not protocols or Protocol.AUTO in protocols or hosts.is_wildcard(host):
            return None
        found |= {_form_of_port(protocol) for protocol in protocols}
    return found


def _form_of_port(protocol: Protocol) -> VirtualServiceRuleType:
    if protocol.http:
        return VirtualServiceRuleType.HTTP
    return VirtualServiceRuleType.TLS if protocol.tls else VirtualServiceRuleType.TCP


def _wrong_protocol(
    service: VirtualService, forms: set[VirtualServiceRuleType | None], *, in_mesh: bool
) -> Iterator[Problem]:
    there = " and ".join(sorted(form.value for form in forms if form is not None)) or "no"
    for form, rules in (
        (VirtualServiceRuleType.HTTP, service.http),
        (VirtualServiceRuleType.TLS, service.tls),
        (VirtualServiceRuleType.TCP, service.tcp),
    ):
        if rules and form not in forms:
            whose = "the ports of its hosts" if in_mesh else "the servers of its gateways for its hosts"
            yield meshd_problem(
                WRONG_PROTOCOL,
                ("spec", form.value),
                f"none of these {form.value} rules is used: {whose} use {there} rules; "
                + _remedy(form, in_mesh=in_mesh),
            )


def _remedy(form: VirtualServiceRuleType, *, in_mesh: bool) -> str:
    if in_mesh:
        prefix = {
            VirtualServiceRuleType.HTTP: "http",
            VirtualServiceRuleType.TLS: "tls",
            VirtualServiceRuleType.TCP: "tcp",
        }[form]
        return f'name the service\'s port "{prefix}-..." (or set appProtocol), or use the matching type of rules'
    if form is VirtualServiceRuleType.HTTP:
        return "set the server's protocol to HTTP, or to HTTPS with a mode that terminates TLS (SIMPLE, MUTUAL)"
    if form is VirtualServiceRuleType.TLS:
        return "let the server pass TLS through (mode PASSTHROUGH), or use the matching type of rules"
    return "set the server's protocol to TCP, or use the matching type of rules"


# Finds rules that are lost because a gateway merges several VirtualServices of one host.

SHADOWED_AT_GATEWAY: Final = "MD0044"


def shadowed_at_gateways(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds rules whose requests all match another VirtualService of the same host at a gateway."""
    groups: dict[tuple[str, str, str], list[Document]] = {}
    for document in facts.all(VirtualService):
        if document.resource.http:
            for name in gateway_names(document):
                for host in document.resource.hosts:
                    groups.setdefault((*name, host), []).append(document)
    said: set[tuple[object, int]] = set()
    for (namespace, gateway, host), documents in groups.items():
        if len(documents) > 1:
            yield from _of_group(f"{namespace}/{gateway}", host, documents, said)


def _of_group(gateway: str, host: str, documents: list[Document], said: set[tuple[object, int]]) -> Iterator[Finding]:
    earlier, last = EarlierMatchIndex(), EarlierMatchIndex()
    for document in sorted(documents, key=lambda each: each.seniority):
        pending: list[tuple[bool, CoveredMatch, Place]] = []
        problems: list[Problem] = []
        for index, route in enumerate(document.resource.http):
            matches = [taken for taken in _at(gateway, route, document) if taken is not None]
            covers = [(last if taken.everything else earlier).covering(taken) for taken in matches]
            if matches and all(covers) and (document.key, index) not in said:
                said.add((document.key, index))
                problems.append(_lost(gateway, host, index, [place for place in covers if place is not None]))
            if route.delegate is None:
                owner = f"{document.namespace}/{document.name}"
                pending += [(taken.everything, taken, Place(index, -1, owner)) for taken in matches]
        for everything, taken, place in pending:
            (last if everything else earlier).add(taken, place)
        yield from findings_of(document, problems)


def _at(gateway: str, route: HTTPRoute, document: Document) -> Iterator[CoveredMatch | None]:
    """The requests that a rule's matches cover at one gateway; None for matches that do not apply there."""
    only = frozenset((gateway,))
    for taken in covered_matches_of_route(route, document):
        yield attrs.evolve(taken, gateways=only) if gateway in taken.gateways else None


def _lost(gateway: str, host: str, index: int, places: list[Place]) -> Problem:
    others = sorted({f"rule {place.rule} of VirtualService {place.owner}" for place in places})
    return meshd_problem(
        SHADOWED_AT_GATEWAY,
        ("spec", "http", index),
        f"rule {index} is never used for {host} at gateway {gateway}: {' and '.join(others)} matches all "
        "its requests and comes first, because that VirtualService is older (or first by name); merge "
        "the VirtualServices, or make the other match more specific",
    )


# Finds TCP and TLS rules of several VirtualServices for the same port of a gateway.


def connections_shadowed_at_gateways(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds tcp and tls rules whose connections all match another VirtualService at the same port of a gateway.

    Such connections have no host, so the hosts of the VirtualServices do not distinguish them.
    """
    servers = _Servers(facts)
    groups: dict[tuple[str, int, VirtualServiceRuleType], list[Document]] = {}
    for document in facts.all(VirtualService):
        if not (document.resource.tcp or document.resource.tls):
            continue
        for bound in servers.serving(document) or ():
            form = form_of(bound.server)
            if bound.admitted and form in {VirtualServiceRuleType.TCP, VirtualServiceRuleType.TLS}:
                key = (f"{bound.gateway.namespace}/{bound.gateway.name}", bound.server.port.number, form)
                others = groups.setdefault(key, [])
                if document not in others:
                    others.append(document)
    for (gateway, port, form), documents in groups.items():
        if len(documents) > 1:
            yield from _of_port(gateway, port, form, documents)


def _of_port(gateway: str, port: int, form: VirtualServiceRuleType, documents: list[Document]) -> Iterator[Finding]:
    earlier = EarlierMatchIndex()
    for document in sorted(documents, key=lambda each: each.seniority):
        pending: list[tuple[CoveredMatch, Place]] = []
        problems: list[Problem] = []
        for index, route in enumerate(getattr(document.resource, form.value)):
            matches = [
                attrs.evolve(taken, gateways=frozenset((gateway,)), port=0)
                for taken in covered_matches_of_route(route, document)
                if gateway in taken.gateways and taken.port in {0, port}
            ]
            covers = [earlier.covering(taken) for taken in matches]
            if matches and all(covers):
                others = sorted({place.owner for place in covers if place is not None})
                problems.append(_lost_connections(gateway, port, (form.value, index), others))
            pending += [(taken, Place(index, -1, f"{document.namespace}/{document.name}")) for taken in matches]
        for taken, place in pending:
            earlier.add(taken, place)
        yield from findings_of(document, problems)


def _lost_connections(gateway: str, port: int, rule: tuple[str, int], others: list[str]) -> Problem:
    kind, index = rule
    return meshd_problem(
        SHADOWED_AT_GATEWAY,
        ("spec", kind, index),
        f"{kind} rule {index} is never used at port {port} of gateway {gateway}: VirtualService {' and '.join(others)} "
        "gets all its connections, because it is older (or first by name); use another port for each service",
    )


# Finds destinations without a port, of which the gateway cannot choose one.

PORT_REQUIRED: Final = "IST0112"


def unclear_ports_of_registered_services(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds destinations of gateways that name no port, if registered workloads serve several other ports.

    Istio's analysis reports the same for Services that a user has written.
    """
    servers = _Servers(facts)
    for document in facts.all(VirtualService):
        if not document.resource.gateways or MESH in document.resource.gateways:
            continue
        problems: list[Problem] = []
        for path, target in destinations(document.resource):
            known = facts.known.find(target.host, document) if target.port is None else None
            if known is None or known.written or known.ports is None or len(known.ports) < 2:
                continue
            arriving = {bound.server.port.number for bound in servers.serving(document) or () if not _redirects(bound)}
            if lost := sorted(arriving.difference(known.ports)):
                listed = ", ".join(map(str, sorted(known.ports)))
                message = (
                    f"{target.host} has several ports ({listed}), but not port {lost[0]} of the gateway: set "
                    "destination.port.number"
                )
                problems.append(error((*path, "host"), message, code=PORT_REQUIRED))
        yield from findings_of(document, problems)


def _redirects(bound: _Bound) -> bool:
    return bound.server.tls is not None and bound.server.tls.httpsRedirect
