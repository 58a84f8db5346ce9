"""Finds a second route of a gateway to a page for which another route needs a login. Pure.

A Password covers ``shop.example.com/admin/*``, whose route leads to the service ``shop``. A route for
``old.example.com/v1/`` strips its prefix and leads to ``shop`` too. So ``old.example.com/v1/admin/`` is a bypass.

Two routes to one service are no bypass by themselves. A finding needs a pair of sample requests that end at the same
page, of which only one needs a login.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import product
from typing import Final

import attrs

from meshd.analysis.protections.coverage import Coverage, Policy
from meshd.analysis.protections.effects import ANY_LABEL, Effect, Matching, sample_request
from meshd.analysis.protections.entrances import CompiledProxy, ServiceRoute, is_incidental
from meshd.analysis.protections.examples import match_examples
from meshd.certs.local.names import is_own_machine
from meshd.config.documents.passwords import ProtectedService, includes_path
from meshd.config.documents.publish import Destination
from meshd.config.model.hosts import covers
from meshd.config.yaml.annotations import OWN_PASSWORD_ANNOTATION, SERVICE_ANNOTATION
from meshd.policy.rewrites import compile_rewrite
from meshd.protocol.snapshot.matches import MatchKind, RouteMatch, StringMatch
from meshd.protocol.snapshot.matching import compile_string
from meshd.request.exchange import Exchange

MAX_PAGES: Final = 100
"""The number of pages that are tried for one pair of routes."""


@attrs.frozen
class OpenRoute:
    """A request that gets a protected page without a login."""

    resource: str
    """That of its route."""
    host: str
    path: str
    service: str


def find_open_routes(coverage: Coverage, policy: Policy, gateway: CompiledProxy) -> Iterator[OpenRoute]:
    """The ways around one policy, without those that their authors have declared public."""
    effects = gateway.effects.get(str(policy), ())
    for effect in effects:
        if not effect.requires_login or effect.matching is Matching.ALLOW:
            continue
        for protected, other in _route_pairs(policy, effect, gateway):
            if _is_in_scope(effects, other):
                continue
            for path in _shared_paths(effect, protected, other):
                resource = other.route.origin.resource
                if not _needs_login(gateway, other, path) and not is_exempt(coverage, resource, other.host, path):
                    yield OpenRoute(resource, other.host, path, other.cluster.host)


def is_exempt(coverage: Coverage, resource: str, host: str, path: str) -> bool:
    """Whether the resource of a route says that the protections of other sites are not meant for a URL."""
    document = coverage.config.places.document(resource)
    sites = document.annotations.get(OWN_PASSWORD_ANNOTATION, "").split() if document else ()
    for site in sites:
        site_host, _, site_path = site.partition("/")
        if covers(site_host, host) and includes_path(f"/{site_path}".rstrip("/"), path):
            return True
    return False


def _route_pairs(policy: Policy, effect: Effect, gateway: CompiledProxy) -> Iterator[tuple[ServiceRoute, ServiceRoute]]:
    """Each route at which an effect applies, with each other route to the same servers."""
    service = ProtectedService.parse(policy.annotations.get(SERVICE_ANNOTATION, ""))
    covered = [*dict.fromkeys(gateway.covered_at_gateway(effect))]
    entrances = [entrance for entrance, _ in covered]
    for entrance, host in covered:
        if is_incidental(effect, entrance, entrances):
            continue
        for protected in entrance.routes_for(host):
            cluster = protected.cluster
            if service is not None and not service.is_behind(Destination(cluster.host, int(cluster.port))):
                continue
            for other in gateway.routes_by_service.get((cluster.host, cluster.port), ()):
                if service is not None and other.route.origin.resource in gateway.inheriting_routes:
                    continue
                if _reaches_same_servers(protected, other) and _has_same_clients(protected, other):
                    yield protected, other


def _reaches_same_servers(protected: ServiceRoute, other: ServiceRoute) -> bool:
    """Two subsets are two versions. Two rewritten hosts are two sites of one server, such as buckets."""
    subsets = {protected.cluster.subset, other.cluster.subset} - {""}
    new_hosts = {*protected.forward.new_hosts[:1], *other.forward.new_hosts[:1]}
    return len(subsets) <= 1 and len(new_hosts) <= 1


def _has_same_clients(protected: ServiceRoute, other: ServiceRoute) -> bool:
    """A site at ``localhost`` refuses the other machines for which a public site has its login."""
    return is_own_machine(protected.host) or not is_own_machine(other.host)


def _is_in_scope(effects: Sequence[Effect], other: ServiceRoute) -> bool:
    """Whether the policy has decided about a host: it applies there, or it names the host as an exception."""
    for effect in effects:
        if effect in other.entrance.effects.get(effect.resource, ()) and other.entrance.is_covered(effect, other.host):
            return True
        if any(compile_string(match)(other.host.encode()) for match in effect.operation.not_hosts):
            return True
    return False


def _needs_login(gateway: CompiledProxy, other: ServiceRoute, path: str) -> bool:
    logins = gateway.logins.get(other.entrance, ())
    for effect in logins:
        if effect.matching is not Matching.ALLOW and effect.judges_strangers and _judges(effect, other, path):
            return True
    if not any(effect.matching is Matching.ALLOW for effect in logins):
        return False
    return not any(rule.matches_url_of_rule(_request(other, path)) for rule in other.entrance.open_effects)


def _shared_paths(effect: Effect, protected: ServiceRoute, other: ServiceRoute) -> Iterator[str]:
    """The paths at which ``other`` serves a page that the effect covers at ``protected``."""
    named = _sample_paths(effect.operation.paths)
    pages = [*named, *(_forwarded(protected, path) for path in named)]
    for service_route in (protected, other):
        pages += (_forwarded(service_route, path) for path in _sample_paths([service_route.route.match.path]))
    for page in [*dict.fromkeys(pages)][:MAX_PAGES]:
        if any(_judges(effect, protected, path) for path in _paths_to(protected, page)):
            yield from _paths_to(other, page)


def _judges(effect: Effect, service_route: ServiceRoute, path: str) -> bool:
    """A proxy tests the path of the client, and the one that the route forwards."""
    paths = {path, _forwarded(service_route, path)}
    return any(effect.matches_url_of_rule(_request(service_route, tested)) for tested in paths)


def _request(service_route: ServiceRoute, path: str) -> Exchange:
    entrance = service_route.entrance
    return sample_request(service_route.host, entrance.port, path, is_tls=entrance.is_tls)


def _sample_paths(matches: Iterable[StringMatch | None]) -> list[str]:
    paths = []
    for match in matches:
        for example in ["/"] if match is None else match_examples(match, f"/{ANY_LABEL}")[:1]:
            paths.append(example)
            if match is None or match.kind in {MatchKind.PREFIX, MatchKind.PATH_PREFIX}:
                # An earlier rule may have only the first path.
                paths.append(f"{example.rstrip('/')}/{ANY_LABEL}")
    return [path.replace("//", "/") for path in paths if path.startswith("/")]


def _forwarded(service_route: ServiceRoute, path: str) -> str:
    rewrite = compile_rewrite(service_route.route.match, service_route.forward.rewrite)
    if rewrite is None or not _matches(service_route.route.match, service_route.host, path):
        return path
    return rewrite(path.encode()).decode(errors="replace")


def _paths_to(service_route: ServiceRoute, page: str) -> Iterator[str]:
    """The paths that a route gets, and forwards as this page. A rewrite may replace any number of segments."""
    candidates = [page]
    if service_route.forward.rewrite.changes_path:
        match = service_route.route.match.path
        starts = ["/"] if match is None else match_examples(match, "")
        segments = page.split("/")
        endings = ["/".join(segments[start:]) for start in range(1, len(segments) + 1)]
        for start, slash, ending in product(starts, ("", "/"), endings):
            candidates.append(f"{start}{slash}{ending}")
    for path in dict.fromkeys(candidates):
        if path.startswith("/") and _forwarded(service_route, path) == page and _gets(service_route, path):
            yield path


def _gets(service_route: ServiceRoute, path: str) -> bool:
    """A client can meet the other conditions of this route, and avoid those of an earlier one."""
    assert service_route.entrance.virtual_host is not None
    for route in service_route.entrance.virtual_host.routes:
        if route is service_route.route:
            return _matches(route.match, service_route.host, path)
        is_unavoidable = route.match == RouteMatch(route.match.path, authority=route.match.authority)
        if is_unavoidable and _matches(route.match, service_route.host, path):
            return False
    return False


def _matches(match: RouteMatch, host: str, path: str) -> bool:
    conditions = ((match.path, path), (match.authority, host))
    return all(compile_string(condition)(text.encode()) for condition, text in conditions if condition is not None)
