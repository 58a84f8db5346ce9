"""Matches of routes that no request fulfils: values that requests never have, ports that do not exist, and conditions that exclude each other. Pure.

All results are certain. ``paths.py`` reports paths without their first slash or with a query, and
``shadowing.py`` reports matches that earlier rules include.
"""

from __future__ import annotations

import re
from collections.abc import Hashable, Iterable, Iterator
from typing import Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, for_each
from meshd.analysis.analyzers.fields import http_matches
from meshd.analysis.analyzers.meshd.authz_values import normalization_of
from meshd.analysis.analyzers.meshd.routes.paths import NEVER_MATCHES
from meshd.analysis.analyzers.meshd.routes.regex import has_alternatives, split_regex
from meshd.config.kinds.fields import StringMatch
from meshd.config.kinds.gateway_api.routes import HTTPRoute as KubernetesHTTPRoute
from meshd.config.kinds.gateway_api.routes import MatchType, PathMatchType
from meshd.config.kinds.networking.proxies import Sidecar
from meshd.config.kinds.networking.virtual_service import (
    HTTPMatchRequest,
    VirtualService,
)
from meshd.config.kinds.problems import Problem, with_paths
from meshd.config.model.hosts import MESH, covers, gateway_name, resolve
from meshd.config.model.routing.request_values import METHODS, SCHEMES, host_problem, path_problem, query_problem
from meshd.config.validation.matches import CLAIM_PREFIX
from meshd.config.yaml.document import Document, Path
from meshd.errors import ConfigError
from meshd.protocol.snapshot.regex import full_match

_CANNOT_BE_IN_PATH: Final = re.compile(r"[^!-~]|#")


@analyzer("meshd.ImpossibleMatches", "at least one request can satisfy each match of a VirtualService", NEVER_MATCHES)
@for_each(VirtualService)
def impossible_matches(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds matches of VirtualServices that no request and no connection fulfils."""
    mode = normalization_of(context).value
    service: VirtualService = document.resource
    entrypoints = _Entrypoints.of(context, document)
    for path, match in http_matches(service):
        yield from _check_request_match(match, mode, path)
        yield from _check_host(match, service.hosts, entrypoints, path)
        yield from entrypoints.problems(match.port, match.gateways, path)
    for kind in ("tls", "tcp"):
        for index, route in enumerate(getattr(service, kind)):
            for path, connection in with_paths(route.match, "spec", kind, index, "match"):
                yield from entrypoints.problems(connection.port, connection.gateways, path)


def _never_matches_problem(path: Path, value: object, reason: str) -> Problem:
    return NEVER_MATCHES.problem(path, f'"{value}" matches no request: {reason}', at_value=True)


def _check_request_match(match: HTTPMatchRequest, mode: str, path: Path) -> Iterator[Problem]:
    """Values that no request has."""
    if match.uri is not None:
        yield from _check_path(match.uri, mode, (*path, "uri"), ignore_case=match.ignoreUriCase)
    for name, values in (("method", METHODS), ("scheme", SCHEMES)):
        value: StringMatch | None = getattr(match, name)
        if value is not None:
            yield from _check_known_value(value, values, (*path, name))
    without = {name.lower(): header for name, header in reversed(tuple(match.withoutHeaders.items()))}
    for name, header in match.headers.items():
        yield from _check_header(header, (*path, "headers", name))
        excluded = without.get(name.lower())
        if excluded is not None and (excluded.presence or excluded == header):
            reason = f"withoutHeaders excludes all requests with this value of {name}; remove one of the two"
            yield _never_matches_problem((*path, "headers", name), name, reason)
    for name, parameter in match.queryParams.items():
        if reason := query_problem(name, name=True):
            yield _never_matches_problem((*path, "queryParams", name), name, reason)
        for form in ("exact", "prefix"):
            text = getattr(parameter, form)
            if text and (reason := query_problem(text)):
                yield _never_matches_problem((*path, "queryParams", name, form), text, reason)


def _check_path(match: StringMatch, mode: str, path: Path, *, ignore_case: bool) -> Iterator[Problem]:
    if match.exact == "":
        yield _never_matches_problem(
            (*path, "exact"), "", 'every path begins with a slash; write "/", or leave out uri for all paths'
        )
    for form, text in (("exact", match.exact), ("prefix", match.prefix)):
        if text and text.startswith("/") and "?" not in text:
            reason = path_problem(text, mode, prefix=form == "prefix", ignore_case=ignore_case)
            if reason:
                yield _never_matches_problem((*path, form), text, reason)
    if match.regex:
        character = _impossible_character(match.regex)
        if character:
            encoded = "".join(f"%{each:02X}" for each in character.encode())
            hint = f'; write "{encoded}"' if character != "#" else ""
            reason = f'no path contains "{character}", because clients encode it{hint}'
            yield _never_matches_problem((*path, "regex"), match.regex, reason)


def _impossible_character(pattern: str) -> str:
    """A character that each matching text has, but no path; "" if there is none in the literal beginning."""
    if has_alternatives(pattern) or "(?" in pattern:
        return ""
    match = _CANNOT_BE_IN_PATH.search(split_regex(pattern).literal)
    return match[0] if match else ""


def _check_known_value(match: StringMatch, values: tuple[str, ...], path: Path) -> Iterator[Problem]:
    """Methods are in capital letters, and schemes in small letters. Clients may use other methods, too."""
    form, text = next(
        ((form, text) for form in ("exact", "prefix", "regex") if (text := getattr(match, form))), ("", "")
    )
    if match.exact == "":
        yield _never_matches_problem(
            (*path, "exact"), "", f"every request has a {path[-1]}; write one, such as {values[0]}"
        )
    if not text or any(_value_matches(form, text, each) for each in values):
        return
    intended = [each for each in values if _value_matches(form, text.lower(), each.lower())]
    if intended and not (form == "regex" and "\\" in text):
        yield _never_matches_problem(
            (*path, form), text, f"the value is case-sensitive; write {' or '.join(intended[:2])}"
        )
    elif path[-1] == "scheme":
        yield _never_matches_problem((*path, form), text, f"the scheme is {' or '.join(values)}")


def _value_matches(form: str, text: str, value: str) -> bool:
    if form == "regex":
        try:
            return bool(full_match(text)(value.encode()))
        except ConfigError:
            return True
    return value.startswith(text) if form == "prefix" else value == text


def _check_header(match: StringMatch, path: Path) -> Iterator[Problem]:
    for form, text in (("exact", match.exact), ("prefix", match.prefix)):
        if not text:
            continue
        trimmed = text.strip(" \t") if form == "exact" else text.lstrip(" \t")
        if trimmed != text:
            reason = f'header values have no leading or trailing spaces; write "{trimmed}"'
            yield _never_matches_problem((*path, form), text, reason)
        elif re.search(r"[\x00-\x08\x0a-\x1f\x7f]", text):
            yield _never_matches_problem((*path, form), text, "header values have no line breaks or control characters")


@attrs.frozen
class _Entrypoints:
    """The ports at which the requests of a VirtualService arrive; None if they are not certain."""

    ports: frozenset[int] | None
    gateways: frozenset[str]
    namespace: str

    @classmethod
    def of(cls, context: AnalyzerContext, document: Document) -> _Entrypoints:
        service: VirtualService = document.resource
        names = frozenset(gateway_name(name, document.namespace) for name in service.gateways or (MESH,))
        ports: set[int] = set()
        certain = bool(service.hosts)
        for name in names:
            numbers = _ports_of_services(context, document) if name == MESH else _ports_of_gateway(context, name)
            certain = certain and bool(numbers)
            ports |= numbers
        return cls(frozenset(ports) if certain else None, names if service.hosts else frozenset(), document.namespace)

    def problems(self, port: int, gateways: tuple[str, ...], path: Path) -> Iterator[Problem]:
        """The conditions on the port and the gateway that cannot be true."""
        if port and self.ports is not None and port not in self.ports:
            listed = ", ".join(map(str, sorted(self.ports)))
            owner = "service" if self.gateways == {MESH} else "gateway"
            reason = f"no {owner} of this VirtualService has port {port}, only {listed}, so this match has no effect"
            yield NEVER_MATCHES.problem((*path, "port"), reason, at_value=True)
        unbound = [each for each in gateways if gateway_name(each, self.namespace) not in self.gateways]
        if self.gateways and gateways and len(unbound) == len(gateways):
            reason = "the VirtualService is not bound to this gateway; add it to spec.gateways, or correct its name"
            yield _never_matches_problem((*path, "gateways"), ", ".join(gateways), reason)


def _ports_of_gateway(context: AnalyzerContext, name: str) -> set[int]:
    """The ports of a Gateway; none if it is unknown."""
    namespace, _, short = name.partition("/")
    gateway = context.gateway(namespace, short)
    return {server.port.number for server in gateway.resource.servers} if gateway is not None else set()


def _ports_of_services(context: AnalyzerContext, document: Document) -> set[int]:
    """The ports of the VirtualService's own hosts; none if one of them is unknown."""
    ports: set[int] = set()
    for host in document.resource.hosts:
        services = context.mesh.by_host.get(resolve(host, document.namespace), ())
        if not services:
            return set()
        ports |= {port.number for service in services for port in service.ports}
    return ports.union(context.by(_egress_ports, Sidecar).all_keys())


def _egress_ports(document: Document) -> Iterable[Hashable]:
    return (each.port.number for each in document.resource.egress if each.port is not None)


def _check_host(
    match: HTTPMatchRequest, hosts: tuple[str, ...], entrypoints: _Entrypoints, path: Path
) -> Iterator[Problem]:
    """A condition on the Host header that is not possible, or that contradicts the hosts of the VirtualService."""
    authority = match.authority.exact if match.authority is not None else None
    host_path = (*path, "authority", "exact")
    if authority == "":
        yield _never_matches_problem(host_path, "", "every request has a host; leave out authority for all hosts")
    if authority and (reason := host_problem(authority)):
        yield _never_matches_problem(host_path, authority, reason)
    elif authority and hosts and entrypoints.gateways and MESH not in entrypoints.gateways:
        name = re.sub(r":\d*$", "", authority).lower()
        if not any(covers(each.lower(), name) for each in hosts):
            yield _never_matches_problem(
                host_path, authority, f"this VirtualService only gets requests for {', '.join(hosts[:3])}"
            )
    if MESH in entrypoints.gateways and len(entrypoints.gateways) == 1:
        for name in match.headers:
            if name.lower().startswith(CLAIM_PREFIX):
                reason = "only gateways can route by JWT claims, and this VirtualService is for sidecars"
                yield _never_matches_problem((*path, "headers", name), name, reason)


@analyzer("meshd.ImpossibleHTTPRouteMatches", "requests can satisfy each match of an HTTPRoute", NEVER_MATCHES)
@for_each(KubernetesHTTPRoute)
def impossible_http_route_matches(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds matches of HTTPRoutes that no request fulfils."""
    mode = normalization_of(context).value
    for index, rule in enumerate(document.resource.rules):
        for path, match in with_paths(rule.matches, "spec", "rules", index, "matches"):
            if match.path is not None and match.path.type is not PathMatchType.REGULAR_EXPRESSION:
                prefix = match.path.type is PathMatchType.PATH_PREFIX
                if reason := path_problem(match.path.value, mode, prefix=prefix):
                    yield _never_matches_problem((*path, "path", "value"), match.path.value, reason)
            for number, each in enumerate(match.queryParams):
                if each.type is MatchType.EXACT and (reason := query_problem(each.value)):
                    yield _never_matches_problem((*path, "queryParams", number, "value"), each.value, reason)
