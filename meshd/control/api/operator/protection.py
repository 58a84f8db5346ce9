"""Finds the endpoints that a gateway protects, and the sidecars that admit anybody to them. Pure.

A protection is a filter that admits only known clients: a password, an allow list, an external authorizer, or a rule
that requires a token or a certificate. At a gateway, it counts if it may cover a path. At a sidecar, it must certainly
cover it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import product
from typing import NamedTuple

from meshd.config.model.hosts import overlaps
from meshd.protocol.snapshot.chains import ConnectionProperties, select_chain
from meshd.protocol.snapshot.filters import (
    AccessLists,
    Authorization,
    ExternalAuthorization,
    FilterSpec,
    Password,
    Scoped,
)
from meshd.protocol.snapshot.listener import FilterChain
from meshd.protocol.snapshot.matches import MatchKind, RouteMatch, StringMatch
from meshd.protocol.snapshot.names import VIRTUAL_INBOUND
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import Forward, Route, VirtualHost
from meshd.protocol.snapshot.rules import AuthorizationRule, Operation, Source
from meshd.protocol.snapshot.spellings import host_pattern

_PREFIX_KINDS = frozenset({MatchKind.PREFIX, MatchKind.PATH_PREFIX})


class _Protection(NamedTuple):
    name: str
    rule: AuthorizationRule = AuthorizationRule()
    is_partial: bool = False
    """Whether it lets some anonymous clients pass even within the operations of its rule."""


def protected_endpoints(halves: Sequence[Snapshot]) -> dict[tuple[str, int], dict[str, str]]:
    """For the host and port of each endpoint: the path prefixes that a gateway protects, each with a protection's name."""
    tables = {table.name: table for half in halves for table in half.route_tables}
    clusters: dict[str, dict[str, str]] = {}
    for chain in (chain for half in halves for listener in half.listeners for chain in listener.every_chain):
        if chain.http is None or chain.http.route_table not in tables:
            continue
        hosts = tables[chain.http.route_table].virtual_hosts
        for protection, host in product(_protections_of(chain), hosts):
            for route, prefix in _covered_routes(protection.rule, host):
                for each in route.action.clusters if isinstance(route.action, Forward) else ():
                    clusters.setdefault(each.cluster, {})[prefix] = protection.name
    endpoints: dict[tuple[str, int], dict[str, str]] = {}
    for group in (group for half in halves for group in half.endpoints if group.cluster in clusters):
        for endpoint in group.endpoints:
            endpoints.setdefault((endpoint.host, endpoint.port), {}).update(clusters[group.cluster])
    return endpoints


def admits_anybody(halves: Sequence[Snapshot], port: int, prefix: str) -> bool:
    """Whether a sidecar may pass an anonymous plaintext request below a path to this port of its application."""
    plaintext = ConnectionProperties(port, application_protocols=("http/1.1",))
    for listener in (each for half in halves for each in half.listeners if each.name == VIRTUAL_INBOUND):
        chain = select_chain(listener, plaintext)
        if chain is not None and chain.tls is None:
            filters = (*chain.filters, *(chain.http.filters if chain.http is not None else ()))
            return not any(_closes(spec, port, prefix) for spec in filters)
    return False


def _closes(spec: FilterSpec, port: int, prefix: str) -> bool:
    if isinstance(spec, Authorization) and spec.allow is not None:
        open_rules = [rule for policy in spec.allow for rule in policy.rules if not _requires_identity(rule)]
        operations = (each for rule in open_rules for each in rule.operations or (Operation(),))
        if not any(_may_match(each, port, prefix) for each in operations):
            return True
    for protection in _protections([spec]):
        rule = protection.rule
        if protection.is_partial or rule.conditions or rule.pseudo_headers:
            continue
        if rule.sources and all(map(_names_clients, rule.sources)):
            continue
        if any(_always_matches(each, port, prefix) for each in rule.operations or (Operation(),)):
            return True
    return False


def _may_match(operation: Operation, port: int, prefix: str) -> bool:
    if not _has_port(operation, port) or _includes(operation.not_paths, prefix):
        return False
    return not operation.paths or _touches(operation.paths, prefix)


def _always_matches(operation: Operation, port: int, prefix: str) -> bool:
    # A client chooses its host and its method.
    if operation.hosts or operation.not_hosts or operation.methods or operation.not_methods:
        return False
    if not _has_port(operation, port) or _touches(operation.not_paths, prefix):
        return False
    return not operation.paths or _includes(operation.paths, prefix)


def _has_port(operation: Operation, port: int) -> bool:
    return port not in operation.not_ports and port in (operation.ports or (port,))


def _includes(paths: Iterable[StringMatch], prefix: str) -> bool:
    """Whether one of the paths matches everything below a prefix."""
    return any(each.kind in _PREFIX_KINDS and prefix.startswith(_literal_start(each)) for each in paths)


def _touches(paths: Iterable[StringMatch | None], prefix: str) -> bool:
    """Whether one of the paths may match something below a prefix."""
    return any(prefix.startswith(start) or start.startswith(prefix) for start in map(_literal_start, paths))


def _protections_of(chain: FilterChain) -> Iterator[_Protection]:
    yield from _protections(chain.filters)
    if chain.http is not None:
        yield from _protections(chain.http.filters)


def _protections(filters: Iterable[FilterSpec]) -> Iterator[_Protection]:
    for spec in filters:
        match spec:
            case Scoped():
                yield from (_Protection(each.name, spec.rule) for each in _protections([spec.filter]))
            case Password():
                yield _Protection(spec.resource)
            case AccessLists():
                yield from (_Protection(each.resource) for each in spec.lists if each.allows)
            case ExternalAuthorization():
                name = f"the authorizer {spec.provider or spec.host}"
                yield from (_Protection(name, rule) for policy in spec.policies for rule in policy.rules)
            case Authorization():
                yield from _required_identities(spec)


def _required_identities(authorization: Authorization) -> Iterator[_Protection]:
    for policy in authorization.deny:
        for rule in policy.rules:
            if any(map(_excepts_clients, rule.sources)):
                yield _Protection(f"the AuthorizationPolicy {policy.name}", rule)
    for policy in authorization.allow or ():
        for rule in policy.rules:
            if _requires_identity(rule):
                # Another rule may allow the same requests.
                yield _Protection(f"the AuthorizationPolicy {policy.name}", rule, is_partial=True)


def _requires_identity(rule: AuthorizationRule) -> bool:
    return bool(rule.claims or (rule.sources and all(map(_names_clients, rule.sources))))


def _names_clients(source: Source) -> bool:
    workloads = source.principals or source.namespaces or source.service_accounts or source.trust_domains
    return bool(workloads or source.request_principals or source.ip_blocks or source.remote_ip_blocks)


def _excepts_clients(source: Source) -> bool:
    workloads = source.not_principals or source.not_namespaces or source.not_service_accounts
    return bool(workloads or source.not_request_principals or source.not_ip_blocks or source.not_remote_ip_blocks)


def _covered_routes(rule: AuthorizationRule, host: VirtualHost) -> Iterator[tuple[Route, str]]:
    """The routes that a rule may cover, each with the covered prefix."""
    for operation in rule.operations or (Operation(),):
        if not _covers_host(operation, host):
            continue
        for protected in map(_literal_start, operation.paths or (None,)):
            for route in _routes_below(protected, host.routes):
                prefix = max(protected, _literal_start(route.match.path), key=len)
                if not _includes(operation.not_paths, prefix):
                    yield route, prefix


def _routes_below(protected: str, routes: Iterable[Route]) -> Iterator[Route]:
    """The routes that may get a request whose path begins with this text."""
    for route in routes:
        path = route.match.path
        start = _literal_start(path)
        if _touches([path], protected):
            yield route
        takes_all = route.match == RouteMatch(path) and (path is None or path.kind in _PREFIX_KINDS)
        if takes_all and protected.startswith(start):
            return


def _literal_start(path: StringMatch | None) -> str:
    """The segments with which all matching paths begin, with a final slash."""
    if path is None or path.kind not in {MatchKind.EXACT, *_PREFIX_KINDS}:
        return "/"
    return path.value.lower().rstrip("/") + "/"


def _covers_host(operation: Operation, host: VirtualHost) -> bool:
    exempt = {each.value.lower() for each in operation.not_hosts if each.kind is MatchKind.EXACT}
    if not exempt.isdisjoint(host.domains):
        return False
    for match in map(host_pattern, operation.hosts):
        pattern = {MatchKind.EXACT: match.value, MatchKind.SUFFIX: f"*{match.value}"}.get(match.kind, "*")
        if any(overlaps(pattern, domain) for domain in host.domains):
            return True
    return not operation.hosts
