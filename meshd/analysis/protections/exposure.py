"""Finds sidecars that admit anybody to paths for which a gateway admits only known clients. Pure.

A gateway asks for a password at ``shop.example.com/admin/*``, and sends these requests to ``10.0.0.3:8080``. If the
sidecar there accepts plaintext from anybody, a client that reaches this address needs no password.

``protected_endpoints`` finds the first fact, and ``admits_anybody`` the second. Both send sample requests through the dry
run, with the snapshots that running proxies have got, because the question is about addresses. A snapshot has two halves.
``gateway_only_ports`` finds both for a mesh that is not published yet.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice, product
from typing import Final

import attrs

from meshd.analysis.explain.walk import Samples
from meshd.analysis.protections.coverage import Coverage
from meshd.analysis.protections.effects import (
    ANY_LABEL,
    Effect,
    Matching,
    admits_only_known,
    judges_strangers,
    sample_request,
    without_headers,
)
from meshd.analysis.protections.entrances import Entrance, entrance_of, http_entrances, is_incidental
from meshd.analysis.protections.examples import match_examples
from meshd.analysis.protections.traces import Hop, Trace
from meshd.config.model.hosts import covers
from meshd.config.model.proxy import SERVICE_LABEL
from meshd.errors import MeshdError
from meshd.grouping import grouped
from meshd.protocol.snapshot.chains import ConnectionProperties, select_chain
from meshd.protocol.snapshot.filters import (
    Authorization,
    AuthorizationPolicy,
    ExternalAuthorization,
    FilterSpec,
    Scoped,
)
from meshd.protocol.snapshot.listener import HttpManager
from meshd.protocol.snapshot.matches import MatchKind, RouteMatch, StringMatch
from meshd.protocol.snapshot.names import VIRTUAL_INBOUND, parse_cluster_name
from meshd.protocol.snapshot.root import Snapshot
from meshd.request.exchange import Exchange

MAX_PATHS: Final = 100
"""The number of paths that are tried for one protection at one host."""


def protected_endpoints(halves: Sequence[Snapshot]) -> dict[tuple[str, int], dict[str, str]]:
    """For each endpoint of a gateway: sample paths that the gateway protects, each with its protection.

    For example, ``{("10.0.0.3", 8080): {"/admin/any-name": "Password shop/staff"}}``.
    """
    paths_by_cluster = _protected_clusters(list(_gateway_protections(halves)))
    endpoints: dict[tuple[str, int], dict[str, str]] = {}
    for half in halves:
        for group in half.endpoints:
            if group.cluster not in paths_by_cluster:
                continue
            for endpoint in group.endpoints:
                paths = endpoints.setdefault((endpoint.host, endpoint.port), {})
                paths.update(paths_by_cluster[group.cluster])
    return endpoints


def gateway_only_ports(coverage: Coverage) -> Iterator[tuple[str, str, int]]:
    """The namespace, service and port of each registered workload whose requests only a gateway protects."""
    for gateway in filter(coverage.selecting, coverage.gateways):
        sites = (entrance for entrance in coverage.compile(gateway).entrances if entrance.virtual_host)
        protections = [(site, protection) for site in sites for protection in site.login_effects]
        for cluster, paths in _protected_clusters(protections).items():
            name = parse_cluster_name(cluster)
            if name is not None and name.port.isdecimal():
                yield from _unprotected_ports(coverage, name.host, int(name.port), paths)


def _unprotected_ports(
    coverage: Coverage, host: str, port: int, paths: Collection[str]
) -> Iterator[tuple[str, str, int]]:
    for service in coverage.mesh.by_host.get(host, ()):
        for proxy in coverage.sidecars_of(service):
            name, compiled = dict(proxy.scope.labels).get(SERVICE_LABEL), coverage.compile(proxy)
            own_port = compiled.target_ports.get(port)
            for entrance in compiled.entrances:
                if name and entrance.port == own_port and _admits_strangers(entrance, paths):
                    yield proxy.scope.namespace, name, entrance.port


def _protected_clusters(protections: Sequence[tuple[Entrance, Effect]]) -> dict[str, dict[str, str]]:
    """The same by cluster. A route that redirects, or responds by itself, leads to none."""
    clusters: dict[str, dict[str, str]] = {}
    entrances = {entrance for entrance, _ in protections}
    for entrance, own in grouped(protections).items():
        relevant = (protection for protection in own if not is_incidental(protection, entrance, entrances))
        paths = {
            path: protection.resource for protection in relevant for path in _protected_paths(protection, entrance)
        }
        for hop, path in product(_hops_by_conditions(entrance) if paths else (), paths):
            # Validation reports invalid expressions and paths.
            with suppress(MeshdError):
                for trace in hop.forward(Trace([path], entrance.sample_host), RouteMatch()):
                    clusters.setdefault(trace.cluster, {})[trace.paths[-1]] = paths[path]
    return clusters


def _gateway_protections(halves: Sequence[Snapshot]) -> Iterator[tuple[Entrance, Effect]]:
    """Each host and port of a gateway, with each protection of its listener that admits only known clients.

    A Password is such a protection, and a rate limit is not.
    """
    tables = {table.name: table for half in halves for table in half.route_tables}
    listeners = [listener for half in halves for listener in half.listeners]
    for listener in listeners:
        # Chains with the same route table differ only in their TLS settings, so one of them is enough.
        chains = {chain.http.route_table: chain for chain in listener.every_chain if chain.http is not None}
        for name in chains.keys() & tables.keys():
            port_entrance = entrance_of(chains[name], listener.port)
            protections = port_entrance.login_effects
            if protections:
                yield from product(http_entrances(port_entrance, tables[name].virtual_hosts), protections)


def _protected_paths(protection: Effect, entrance: Entrance) -> Iterator[str]:
    """Paths that a protection covers, at least one for each route that it may cover.

    The samples come from both sides. A protection for ``/admin/*`` covers the route ``/`` at ``/admin/any-name``, and a
    protection for all paths covers the route ``/api`` at ``/api/any-name``.
    """
    assert entrance.virtual_host is not None
    hosts = _sample_hosts(protection, entrance)
    requests = (sample_request(host, entrance.port, is_tls=entrance.is_tls) for host in hosts)
    if not any(map(protection.matches_destination, requests)):
        return
    route_paths = [route.match.path for route in entrance.virtual_host.routes]
    for path in _sample_paths([*protection.operation.paths, *route_paths])[:MAX_PATHS]:
        requests = (sample_request(host, entrance.port, path) for host in hosts)
        if any(_needs_login(protection, entrance, request) for request in requests):
            yield path


def _needs_login(protection: Effect, entrance: Entrance, request: Exchange) -> bool:
    """An ALLOW rule for known clients does not protect what another one makes public for all methods."""
    if not protection.matches_url_of_rule(request):
        return False
    open_rules = entrance.open_effects if protection.matching is Matching.ALLOW else ()
    unlimited = (rule for rule in open_rules if not (rule.operation.methods or rule.operation.not_methods))
    return not any(rule.matches_operation(request) for rule in unlimited)


def _sample_hosts(protection: Effect, entrance: Entrance) -> list[str]:
    """At ``*.example.com``, a protection for ``admin.example.com`` shows only with a request for that host."""
    hosts = [entrance.sample_host]
    for host in protection.hosts:
        name, _, _port = host.partition(":")
        if covers(entrance.host, name):
            hosts.append(host)
    return hosts


def _sample_paths(matches: Iterable[StringMatch | None]) -> list[str]:
    """One path for each match: ``/login`` for that exact path, ``/admin/any-name`` for a prefix, and the same as ``/`` for None."""
    paths = []
    for match in matches:
        if match is None:
            paths.append(f"/{ANY_LABEL}")
            continue
        for example in match_examples(match, f"/{ANY_LABEL}")[:1]:
            if match.kind in {MatchKind.PREFIX, MatchKind.PATH_PREFIX}:
                paths.append(f"{example.rstrip('/')}/{ANY_LABEL}")
            else:
                paths.append(example)
    return list(dict.fromkeys(paths))


def _hops_by_conditions(entrance: Entrance) -> Iterator[Hop]:
    """The entrance for each kind of client: one that meets no conditions of routes besides the path, or one set of them.

    A route for ``/`` with the header ``x-beta`` leaves the other requests to the next route, so both count.
    """
    host = entrance.virtual_host
    assert host is not None
    by_conditions = grouped((attrs.evolve(route.match, path=None), index) for index, route in enumerate(host.routes))
    general = by_conditions.pop(RouteMatch(), [])
    for indexes in ([], *by_conditions.values()):
        routes = (host.routes[index] for index in sorted([*general, *indexes]))
        matching = tuple(attrs.evolve(route, match=RouteMatch(route.match.path)) for route in routes)
        yield Hop(attrs.evolve(entrance, virtual_host=attrs.evolve(host, routes=matching)), ())


def admits_anybody(halves: Sequence[Snapshot], port: int, path: str) -> bool:
    """Whether a sidecar may pass another machine's anonymous request for a path to this port of its application.

    With STRICT mutual TLS it does not, because no filter chain accepts plaintext.
    """
    plaintext = ConnectionProperties(port, application_protocols=("http/1.1",))
    inbound = [listener for half in halves for listener in half.listeners if listener.name == VIRTUAL_INBOUND]
    for listener in inbound:
        chain = select_chain(listener, plaintext)
        if chain is not None and chain.tls is None:
            if chain.local_only is not None:
                return False
            return _admits_strangers(entrance_of(chain, port), [path])
    return False


def _admits_strangers(entrance: Entrance, paths: Iterable[str]) -> bool:
    """Whether some anonymous request passes the policies, passwords and lists of allowed clients."""
    samples = Samples(HttpManager(filters=tuple(filter(None, map(_for_strangers, entrance.filters)))))
    effects = (effect for listed in entrance.effects.values() for effect in listed)
    open_rules = [effect for effect in effects if effect.matching is Matching.ALLOW and not effect.requires_login]
    for path in paths:
        for walk, reply in map(samples.walk, _anonymous_requests(open_rules, entrance.port, path)):
            # An uncertain step is an authorizer, or a list that is not loaded.
            if reply is None and not any(step.is_uncertain for step in walk.steps):
                return True
    return False


def _for_strangers(specification: FilterSpec) -> FilterSpec | None:
    """A protection as it acts on a client that chooses the best headers; None if it does not stop such a client."""
    match specification:
        case Authorization(deny=deny, allow=allow):
            return Authorization(_unavoidable(deny), allow and tuple(map(_with_headers_met, allow)))
        case ExternalAuthorization(policies=policies) if _unavoidable(policies):
            return attrs.evolve(specification, policies=_unavoidable(policies))
        case Scoped(rule=rule) if judges_strangers(rule) and admits_only_known(specification.filter):
            return specification
    return specification if admits_only_known(specification) else None


def _unavoidable(policies: Iterable[AuthorizationPolicy]) -> tuple[AuthorizationPolicy, ...]:
    return tuple(
        attrs.evolve(policy, rules=tuple(rule for rule in policy.rules if judges_strangers(rule)))
        for policy in policies
    )


def _with_headers_met(policy: AuthorizationPolicy) -> AuthorizationPolicy:
    return attrs.evolve(policy, rules=tuple(map(without_headers, policy.rules)))


def _anonymous_requests(open_rules: Sequence[Effect], port: int, path: str) -> Iterator[Exchange]:
    """The requests that a client can try. It chooses its host, its method, and any path below a protected prefix.

    If the gateway protects ``/admin/*``, and a rule of the sidecar admits ``PUT /admin/upload``, that is one of them.
    """
    hosts = [ANY_LABEL]
    methods = ["GET", "POST"]
    paths = [path]
    prefix = path.removesuffix(ANY_LABEL)
    is_prefix = path.endswith(f"/{ANY_LABEL}")
    for rule in open_rules:
        hosts += rule.hosts
        methods += (match.value for match in rule.operation.methods)
        if is_prefix:
            paths += (open_path for open_path in _sample_paths(rule.operation.paths) if open_path.startswith(prefix))
    combinations = product(dict.fromkeys(hosts), dict.fromkeys(methods), dict.fromkeys(paths))
    for host, method, request_path in islice(combinations, MAX_PATHS):
        yield sample_request(host, port, request_path, method=method)
