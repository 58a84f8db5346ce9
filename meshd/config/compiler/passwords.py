"""Extends the Password of a published site to the gateway's other routes to its service. Pure.

These are the routes that meshd has written, and those for all hosts, as ``meshd init`` and ``meshd up`` write them. A
route that a user has written for a host of its own has only the passwords that the user gives it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

import attrs

from meshd.config.compiler.gateway import TableServers
from meshd.config.compiler.view import ProxyView
from meshd.config.documents.passwords import ProtectedService, includes_path
from meshd.config.documents.publish import Destination, Site, pattern_host
from meshd.config.extensions.password import site_rule
from meshd.config.kinds.networking.virtual_service import HTTPRoute, VirtualService
from meshd.config.model.hosts import is_wildcard, resolve
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.rules import gateways_of
from meshd.config.yaml.annotations import OWN_PASSWORD_ANNOTATION, PUBLISHED_ANNOTATION, SERVICE_ANNOTATION
from meshd.grouping import grouped
from meshd.protocol.snapshot.filters import (
    AuthorizationRule,
    CredentialRemoval,
    FilterSpec,
    Operation,
    Password,
    RoutePassword,
    RoutePasswords,
    Scoped,
)
from meshd.protocol.snapshot.listener import FilterChain, Listener
from meshd.protocol.snapshot.matches import MatchKind, StringMatch


class _Route(NamedTuple):
    """One destination of a rule."""

    rule: NamedResource[VirtualService]
    position: int
    site: Site
    destination: Destination


class _Extension(NamedTuple):
    """A Password with one further route."""

    route: _Route
    rule: AuthorizationRule
    password: Password


def with_route_passwords(
    listeners: Sequence[Listener], view: ProxyView, filters: Iterable[FilterSpec], tables: Mapping[str, TableServers]
) -> Sequence[Listener]:
    """The listeners of a gateway, with the passwords among its ``filters`` on all routes of their services."""
    extensions = grouped(
        (name, each) for each in _extensions(view, filters) for name in gateways_of(each[1].route.rule)
    )
    if not extensions:
        return listeners

    def extend(chain: FilterChain) -> FilterChain:
        if chain.http is None or chain.http.route_table not in tables:
            return chain
        servers = tables[chain.http.route_table].servers
        ranked = sorted(dict(each for server in servers for each in extensions.get(server.name, ())).items())
        added = _filters([extension for _, extension in ranked])
        return attrs.evolve(chain, http=attrs.evolve(chain.http, filters=(*chain.http.filters, *added)))

    return [attrs.evolve(listener, chains=tuple(map(extend, listener.chains))) for listener in listeners]


def _extensions(view: ProxyView, filters: Iterable[FilterSpec]) -> Iterable[tuple[int, _Extension]]:
    """Each with its rank. Of two passwords for a request, the one with the longer paths applies."""
    scoped = {each.resources[0]: each for each in filters if isinstance(each, Scoped)}
    if not scoped:
        return ()
    policies = [each for each in view.mesh.extensions if SERVICE_ANNOTATION in each.annotations and str(each) in scoped]
    if not policies:
        return ()
    by_service = grouped((route.destination.host, route) for route in _routes(view.mesh.virtual_services))
    extensions = []
    for policy in sorted(policies, key=lambda each: each.age_key):
        own = scoped[str(policy)]
        service = ProtectedService.parse(policy.annotations[SERVICE_ANNOTATION])
        if service is None or not isinstance(own.filter, Password):
            continue
        rule = _service_rule(own.rule, service.prefix)
        for route in by_service.get(service.destination.host, ()):
            if service.is_behind(route.destination) and not _is_own_route(route, policy, own.rule, service.prefix):
                extensions.append(_Extension(route, rule, own.filter))
    return enumerate(sorted(extensions, key=lambda each: -_shortest_path(each.rule)))


def inherits_passwords(rule: NamedResource[VirtualService]) -> bool:
    """Whether its routes get the passwords of the published sites of their services, unless they are exempt."""
    return rule.is_generated or PUBLISHED_ANNOTATION in rule.annotations or "*" in rule.resource.hosts


def _routes(rules: Iterable[NamedResource[VirtualService]]) -> Iterator[_Route]:
    for rule in filter(inherits_passwords, rules):
        exempt = rule.annotations.get(OWN_PASSWORD_ANNOTATION, "").split()
        for position, http in enumerate(rule.resource.http):
            site = _site_of(rule, http)
            if f"{site.host}{site.path}" in exempt:
                continue
            for target in http.route:
                destination = target.destination
                port = destination.port.number if destination.port else 0
                yield _Route(rule, position, site, Destination(resolve(destination.host, rule.namespace), port))


def _site_of(rule: NamedResource[VirtualService], http: HTTPRoute) -> Site:
    if not (rule.is_generated or PUBLISHED_ANNOTATION in rule.annotations) or not rule.resource.hosts:
        return Site("*")
    host, path = rule.resource.hosts[0], ""
    for match in http.match[:1]:
        if match.authority is not None and match.authority.regex:
            host = pattern_host(match.authority.regex)
        if match.uri is not None:
            path = match.uri.exact or ""
    # `meshd up` has several hosts in one condition.
    return Site("*" if "(" in host else host, path)


def _is_own_route(route: _Route, policy: NamedResource[object], scope: AuthorizationRule, prefix: str) -> bool:
    """Whether the scope of a Password already covers what it must at a route."""
    if policy.is_generated and PUBLISHED_ANNOTATION not in policy.annotations:
        # Labels give each of their sites its own Password.
        return route.rule.is_generated and PUBLISHED_ANNOTATION not in route.rule.annotations
    has_host = any(host.value == route.site.host for operation in scope.operations for host in operation.hosts)
    return has_host and prefix in {"", route.site.path}


def _service_rule(scope: AuthorizationRule, prefix: str) -> AuthorizationRule:
    """A scope for all hosts, with the paths as the service gets them. It also matches the path that a route forwards."""
    operations = []
    for operation in scope.operations:
        paths = [_without_prefix(path, prefix) for path in operation.paths]
        exceptions = (_without_prefix(path, prefix) for path in operation.not_paths)
        operations.append(
            Operation(
                methods=operation.methods,
                not_methods=operation.not_methods,
                paths=() if None in paths else tuple(filter(None, paths)),
                not_paths=tuple(filter(None, exceptions)),
            )
        )
    return attrs.evolve(scope, operations=tuple(operations))


def _without_prefix(path: StringMatch, prefix: str) -> StringMatch | None:
    """None for all paths."""
    if path.kind is MatchKind.PREFIX and includes_path(path.value.rstrip("/"), prefix):
        return None
    if prefix and path.value.startswith(f"{prefix}/"):
        return attrs.evolve(path, value=path.value.removeprefix(prefix))
    return path


def _shortest_path(rule: AuthorizationRule) -> int:
    return min((len(path.value) for operation in rule.operations for path in operation.paths), default=0)


def _filters(extensions: Sequence[_Extension]) -> Iterator[FilterSpec]:
    passwords, sites = [], []
    for (rule, password), routes in grouped(((each.rule, each.password), each.route) for each in extensions).items():
        origins = sorted({(str(route.rule), route.position) for route in routes})
        passwords.append(RoutePassword(tuple(origins), rule, password))
        hosts = sorted({route.site.host for route in routes})
        if not password.forwards_header:
            operation = Operation(hosts=() if "*" in hosts else tuple(map(_host_match, hosts)))
            sites.append((site_rule(AuthorizationRule(operations=(operation,))), password))
    if passwords:
        yield RoutePasswords(tuple(passwords))
    if sites:
        yield CredentialRemoval(tuple(sites))


def _host_match(host: str) -> StringMatch:
    if is_wildcard(host):
        return StringMatch(MatchKind.SUFFIX, host.removeprefix("*"))
    return StringMatch(MatchKind.EXACT, f"[{host}]" if ":" in host else host)
