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
from meshd.analysis.protections.effects import (
    ANY_LABEL,
    Effect,
    Matching,
    judges_strangers,
    sample_request,
)
from meshd.analysis.protections.entrances import CompiledProxy, ServiceRoute, is_incidental
from meshd.analysis.protections.examples import match_examples
from meshd.config.documents.passwords import ProtectedService, includes_path
from meshd.config.documents.publish import Destination
from meshd.config.model.hosts import covers
from meshd.config.yaml.annotations import OWN_PASSWORD_ANNOTATION, SERVICE_ANNOTATION
from meshd.net.address import is_loopback
from meshd.policy.rewrites import compile_rewrite
from meshd.protocol.snapshot.matches import MatchKind, RouteMatch, StringMatch
from meshd.protocol.snapshot.matching import compile_string
from meshd.request.exchange import Exchange

MAX_PAGES: Final = 100
"""The number of pages that are tried for one protected route."""


@attrs.frozen
class OpenRoute:
    """A request that gets a protected page without a login."""

    resource: str
    """That of its route."""
    host: str
    path: str
    service: str


class _Pages:
    """The pages of one port of a service. Many protected sites may share it, so each page is examined once."""

    def __init__(self, gateway: CompiledProxy, routes: Sequence[ServiceRoute]) -> None:
        self._gateway = gateway
        self._routes = routes
        self._open: dict[str, list[tuple[ServiceRoute, str]]] = {}
        self.samples = [*dict.fromkeys(page for route in routes for page in _route_pages(route))][:MAX_PAGES]

    def find_open(self, page: str) -> list[tuple[ServiceRoute, str]]:
        """The routes that serve a page without a login, each with its path."""
        if page not in self._open:
            requests = ((route, path) for route in self._routes for path in _paths_to(route, page))
            self._open[page] = [request for request in requests if not _needs_login(self._gateway, *request)]
        return self._open[page]


@attrs.define(eq=False)
class RouteCheck:
    """The check of the routes of one configuration."""

    _coverage: Coverage
    _pages: dict[tuple[CompiledProxy, str, str], _Pages] = attrs.field(factory=dict, init=False)

    def find_open(self, policy: Policy, gateway: CompiledProxy) -> Iterator[OpenRoute]:
        """The ways around one policy, without those that their authors have declared public."""
        effects = gateway.effects.get(str(policy), ())
        service = ProtectedService.parse(policy.annotations.get(SERVICE_ANNOTATION, ""))
        for effect, protected in _protected_routes(effects, gateway, service):
            for other, path in self._open_requests(effect, protected, gateway):
                resource = other.route.origin.resource
                if service is not None and resource in gateway.inheriting_routes:
                    continue
                if not (_is_in_scope(effects, other) or is_exempt(self._coverage, resource, other.host, path)):
                    yield OpenRoute(resource, other.host, path, other.cluster.host)

    def _open_requests(
        self, effect: Effect, protected: ServiceRoute, gateway: CompiledProxy
    ) -> Iterator[tuple[ServiceRoute, str]]:
        """The requests without a login for the pages that an effect covers at one route."""
        host, port = protected.cluster.host, protected.cluster.port
        routes = gateway.routes_by_service[host, port]
        if len(routes) == 1 and routes[0].host == protected.host:
            return
        if (gateway, host, port) not in self._pages:
            self._pages[gateway, host, port] = _Pages(gateway, routes)
        pages = self._pages[gateway, host, port]
        named = _sample_paths(effect.operation.paths)
        samples = [*named, *(_forwarded(protected, path) for path in named), *_route_pages(protected), *pages.samples]
        for page in [*dict.fromkeys(samples)][:MAX_PAGES]:
            if any(_judges(effect, protected, path) for path in _paths_to(protected, page)):
                for other, path in pages.find_open(page):
                    if _reaches_same_servers(protected, other) and _has_same_clients(protected, other):
                        yield other, path


def is_exempt(coverage: Coverage, resource: str, host: str, path: str) -> bool:
    """Whether the resource of a route says that the protections of other sites are not meant for a URL."""
    document = coverage.config.places.document(resource)
    sites = document.annotations.get(OWN_PASSWORD_ANNOTATION, "").split() if document else ()
    for site in sites:
        site_host, _, site_path = site.partition("/")
        if covers(site_host, host) and includes_path(f"/{site_path}".rstrip("/"), path):
            return True
    return False


def _protected_routes(
    effects: Iterable[Effect], gateway: CompiledProxy, service: ProtectedService | None
) -> Iterator[tuple[Effect, ServiceRoute]]:
    """Each effect that asks for a login, with each of its routes. A published site's Password is for its own service."""
    for effect in effects:
        if not effect.requires_login or effect.matching is Matching.ALLOW:
            continue
        covered = [*dict.fromkeys(gateway.covered_at_gateway(effect))]
        entrances = [entrance for entrance, _ in covered]
        for entrance, host in covered:
            for route in () if is_incidental(effect, entrance, entrances) else entrance.routes_for(host):
                if service is None or service.is_behind(Destination(route.cluster.host, int(route.cluster.port))):
                    yield effect, route


def _reaches_same_servers(protected: ServiceRoute, other: ServiceRoute) -> bool:
    """Two subsets are two versions. Two rewritten hosts are two sites of one server, such as buckets."""
    subsets = {protected.cluster.subset, other.cluster.subset} - {""}
    new_hosts = {*protected.forward.new_hosts[:1], *other.forward.new_hosts[:1]}
    return len(subsets) <= 1 and len(new_hosts) <= 1


def _has_same_clients(protected: ServiceRoute, other: ServiceRoute) -> bool:
    """A site at ``localhost`` refuses the other machines for which a public site has its login."""
    return _is_local_site(protected.host) or not _is_local_site(other.host)


def _is_local_site(host: str) -> bool:
    name = host.partition(":")[0]
    return is_loopback(name) or name.endswith(".localhost")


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
        if effect.matching is not Matching.ALLOW and judges_strangers(effect.rule) and _judges(effect, other, path):
            return True
    if not any(effect.matching is Matching.ALLOW for effect in logins):
        return False
    return not any(rule.matches_url_of_rule(_request(other, path)) for rule in other.entrance.open_effects)


def _route_pages(service_route: ServiceRoute) -> list[str]:
    return [_forwarded(service_route, path) for path in _sample_paths([service_route.route.match.path])]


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
    if not _matches(service_route.route.match, service_route.host, path):
        return False
    for route in service_route.entrance.virtual_host.routes:
        if route is service_route.route:
            break
        is_unavoidable = route.match == RouteMatch(route.match.path, authority=route.match.authority)
        if is_unavoidable and _matches(route.match, service_route.host, path):
            return False
    return True


def _matches(match: RouteMatch, host: str, path: str) -> bool:
    conditions = ((match.path, path), (match.authority, host))
    return all(compile_string(condition)(text.encode()) for condition, text in conditions if condition is not None)
