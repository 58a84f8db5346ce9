"""The routes of a gateway that keep a browser with the version of its page during a release. Pure.

The first page load draws the share from which the browser gets the new version, and stores it in a cookie. A later
page load moves the browser once the release has reached that share. All other requests follow the cookie. So no proxy
keeps any state, and all gateways decide alike.

Source of the routes that match and set a cookie: Flagger's ``sessionAffinity``.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Final

import attrs

from meshd.config.model.discovery.split import Split
from meshd.protocol.snapshot.matches import HeaderMatch, MatchKind, StringMatch
from meshd.protocol.snapshot.names import VERSION_COOKIE_PREFIX, parse_cluster_name, stable_cluster, without_rollout
from meshd.protocol.snapshot.route import Forward, Route, VirtualHost, WeightedCluster

USUAL_SHARES: Final = (25, 50, 75, 100)
"""Browsers also move at these percentages, because a share that follows the instances can pass the last step."""
_NEW: Final = "new"
_ATTRIBUTES: Final = "Path=/; HttpOnly; SameSite=Lax"
_HTTPS_ATTRIBUTES: Final = "Path=/; HttpOnly; Secure; SameSite=None"
"""A login or payment often returns with a POST from another site. Browsers allow ``None`` only with HTTPS."""


def _header(name: str, pattern: str, *, invert: bool = False) -> HeaderMatch:
    return HeaderMatch(name, StringMatch(MatchKind.REGEX, pattern), invert, treat_missing_as_empty=invert)


# Browsers send Sec-Fetch headers only over HTTPS and to localhost, so these can only exclude a request.
_PAGE_LOAD: Final = (
    _header("accept", ".*text/html.*"),
    HeaderMatch(":method", StringMatch(MatchKind.EXACT, "GET")),
    _header("sec-fetch-mode", "cors|no-cors|same-origin", invert=True),
    _header("sec-fetch-dest", "i?frame|object|embed", invert=True),
    _header("sec-purpose", "prefetch.*", invert=True),
    # Over plain HTTP, only these show the calls of jQuery, Inertia and Turbo. A navigation accepts more types.
    _header("x-requested-with", "XMLHttpRequest", invert=True),
    _header("accept", r".*text/html, application/xhtml\+xml", invert=True),
)
_PART_OF_PAGE: Final = _header("sec-fetch-dest", "document|script|style|font|.*worker|i?frame")
"""A document that is no page load, such as a prerendered one, gets no cookie. It must still match its scripts."""
_HIDDEN_REFERER: Final = (_header("sec-fetch-site", "same-origin"), _header("referer", ".+", invert=True))
"""A call of a page with ``Referrer-Policy: no-referrer``, which is the default of Helmet."""
_BROWSER_WEBSOCKET: Final = (_header("sec-websocket-version", ".+"), _header("user-agent", "Mozilla/.*"))
"""A WebSocket has an Origin, but no Referer. Some libraries send an Origin too."""
_SAME_ORIGIN: Final = _header("sec-fetch-site", "cross-site|same-site", invert=True)
_PREFIX_REGEX: Final = re.compile(r"(?:\(\?s:\.\*\))?(?:\(\?i:)?\^?(/[\w/-]*+)(?:[()/|$?]|\.[*+]|s?:|\\n)*")
"""An expression that only stands for a prefix, such as ``/shop(/|$)(.*)``, also with the groups that an Ingress gets."""


@attrs.frozen
class VersionCookie:
    """The cookie of one service. Its value is the release, and either ``new`` or the share at which it will move."""

    service: str
    release: str
    percent: int
    shares: tuple[int, ...]
    is_https: bool = False

    @property
    def name(self) -> str:
        """Several services can share a host, and visitors need not learn their names."""
        name = f"{VERSION_COOKIE_PREFIX}{_digest(self.service)}"
        # Plain HTTP can neither read nor replace a secure cookie, so the names must differ.
        return f"{name}-https" if self.is_https else name

    def matching(self, *patterns: str) -> HeaderMatch:
        return _header("cookie", rf"(.*[;,] *)?{self.name}={self.release}-({'|'.join(patterns)})([;,].*)?")

    def set_by(self, destination: WeightedCluster, value: str, weight: int) -> WeightedCluster:
        edits = destination.response_headers
        attributes = _HTTPS_ATTRIBUTES if self.is_https else _ATTRIBUTES
        header = ("set-cookie", f"{self.name}={self.release}-{value}; {attributes}")
        return attrs.evolve(destination, weight=weight, response_headers=attrs.evolve(edits, add=(*edits.add, header)))


def version_cookie(service: str, split: Split) -> VersionCookie | None:
    """The cookie of a service; None outside a release, or if its Rollout wants none."""
    if split.canary is None or not split.percent or not split.cookie_steps:
        return None
    release = _digest(repr((split.stable, split.canary, split.release)))
    return VersionCookie(service, release, split.percent, tuple(sorted({*split.cookie_steps, *USUAL_SHARES})))


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:8]


def with_browser_routes(host: VirtualHost, cookies: tuple[VersionCookie, ...]) -> VirtualHost:
    """The virtual host with the routes for browsers before each route that a Rollout divides."""
    by_service = {cookie.service: cookie for cookie in cookies}
    own_pages = {service: _from_own_page(host, service) for service in by_service}
    routes: list[Route] = []
    for route in host.routes:
        service = _only_service(route)
        if service in by_service:
            routes += _browser_routes(route, by_service[service], own_pages[service])
        routes.append(route)
    return attrs.evolve(host, routes=tuple(routes))


def _only_service(route: Route) -> str:
    """The service that gets all requests of a route; "" if the route divides them itself, or forwards none."""
    if not isinstance(route.action, Forward):
        return ""
    clusters = {without_rollout(destination.cluster) for destination in route.action.clusters}
    name = parse_cluster_name(clusters.pop()) if len(clusters) == 1 else None
    return "" if name is None else name.host


def _browser_routes(route: Route, cookie: VersionCookie, own_page: Iterable[Sequence[HeaderMatch]]) -> Iterator[Route]:
    forward = route.action
    assert isinstance(forward, Forward)
    canaries = [destination for destination in forward.clusters if stable_cluster(destination.cluster)]
    if len(canaries) != 1:
        return
    canary = attrs.evolve(canaries[0], weight=1)
    stable = attrs.evolve(canary, cluster=stable_cluster(canary.cluster))

    def variant(conditions: Iterable[HeaderMatch], *destinations: WeightedCluster) -> Route:
        match = attrs.evolve(route.match, headers=(*route.match.headers, *conditions))
        return attrs.evolve(route, match=match, action=attrs.evolve(forward, clusters=destinations))

    # A page that a retry gets from the stable version has the headers of the first stable destination.
    moving = (cookie.set_by(canary, _NEW, cookie.percent), cookie.set_by(stable, "0", 0))
    reached = [str(share) for share in (0, *cookie.shares) if share <= cookie.percent]
    later = [share for share in cookie.shares if share > cookie.percent]
    staying = [cookie.set_by(stable, str(share), share - below) for below, share in pairwise((cookie.percent, *later))]

    yield variant((*_PAGE_LOAD, cookie.matching(_NEW, *reached)), *moving)
    yield variant((cookie.matching(_NEW),), canary)
    yield variant((cookie.matching("[0-9]+"),), stable)
    yield variant(_PAGE_LOAD, *moving, *staying)
    # A page without the cookie was loaded before the release.
    yield variant((_PART_OF_PAGE,), stable)
    for conditions in own_page:
        yield variant(conditions, stable)


def _from_own_page(host: VirtualHost, service: str) -> list[Sequence[HeaderMatch]]:
    """The alternative conditions for a request from a page of this service. An API has no such requests."""
    own: list[str] = []
    foreign: list[str] = []
    for route in host.routes:
        prefix, destination = _path_prefix(route), _only_service(route)
        if prefix and destination == service:
            own.append(prefix)
        elif prefix and destination:
            foreign.append(prefix)
    if not own:
        return []
    names = "|".join(re.escape(domain).replace(r"\*", "[^/]*") for domain in host.domains)
    conditions = [_header("referer", f"https?://({names})(:[0-9]+)?{_any_prefix(own)}"), _SAME_ORIGIN]
    if nested := [prefix for prefix in foreign if prefix not in own and prefix.startswith(tuple(own))]:
        conditions.append(_header("referer", f"https?://[^/]*{_any_prefix(nested)}", invert=True))
    if "/" not in own:
        return [conditions]
    # A wildcard would also match the pages of other sites.
    exact_names = "|".join(re.escape(domain) for domain in host.domains if "*" not in domain)
    own_origin = _header("origin", f"https?://({exact_names})(:[0-9]+)?")
    return [conditions, _HIDDEN_REFERER, (*_BROWSER_WEBSOCKET, own_origin)]


def _path_prefix(route: Route) -> str:
    """The beginning of all paths of a route; "" if it is unknown."""
    path = route.match.path
    if path is None or path.kind is MatchKind.PRESENT:
        return "/"
    if path.kind is not MatchKind.REGEX:
        return path.value
    prefix = _PREFIX_REGEX.fullmatch(path.value)
    return prefix[1] if prefix else ""


def _any_prefix(prefixes: Iterable[str]) -> str:
    return f"({'|'.join(map(re.escape, dict.fromkeys(prefixes)))}).*"
