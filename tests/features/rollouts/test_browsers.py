"""The routes that keep a browser with its version, as the proxy's router follows them."""

from __future__ import annotations

from collections import Counter
from functools import cache

import attrs
import pytest

from meshd.config.model.discovery.split import Split
from meshd.features.rollouts.browsers import VersionCookie, version_cookie, with_browser_routes
from meshd.net.http.headers import Headers, RequestHead
from meshd.protocol.snapshot.matches import MatchKind, RouteMatch, StringMatch
from meshd.protocol.snapshot.names import rollout_subset
from meshd.protocol.snapshot.route import DirectResponse, Forward, Route, VirtualHost, WeightedCluster
from meshd.proxy.http.router import CompiledVirtualHost
from tests.support.builders.compiled import GATEWAY, compiled
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_service, http_gateway, joined, resource
from tests.support.features import needs_features
from tests.support.mesh import nginx

STABLE, NEW = "rollout_stable", "rollout_canary"
BY_SHARE = {STABLE: 90, NEW: 10}
PAGE = {"accept": "text/html,application/xhtml+xml,*/*;q=0.8"}
SOCKET = {"sec-websocket-version": "13", "origin": "https://shop.test", "user-agent": "Mozilla/5.0"}
RULES = """{hosts: [shop.test], gateways: [web], http: [
  {match: [{uri: {prefix: /api/}}], route: [{destination: {host: api}}]}, {route: [{destination: {host: shop}}]}]}"""
ROUTES = resource("VirtualService", "shop", RULES)
HTTP = http_gateway("web")
HTTPS = resource(
    "Gateway",
    "web",
    """{selector: {istio: ingressgateway}, servers: [
  {port: {number: 443, name: https, protocol: HTTPS}, hosts: ["*"], tls: {mode: SIMPLE, credentialName: site}}]}""",
)


@cache
def site(percent=10, release="first", spec="{}", canary="v2", gateway=HTTP, routes=ROUTES):
    """A host with two services, which both have a release."""
    parts = [gateway, routes]
    for name in ("shop", "api"):
        parts += [app_service(name, "{name: http, port: 80}"), resource("Rollout", name, spec)]
    status = Split("v1", canary, percent, release=release).to_status()
    found = (attrs.evolve(e, status=status) if e.kind == "Rollout" else e for e in documents(joined(*parts)))
    (table,) = compiled(tuple(found), GATEWAY).route_tables
    return CompiledVirtualHost(next(host for host in table.virtual_hosts if "shop.test" in host.domains))


def results(host, headers, cookie="", path="/", method="GET"):
    """The percentage of each subset with the cookie that the browser has afterwards."""
    head = RequestHead(method.encode(), path.encode(), authority=b"shop.test", headers=Headers())
    for name, value in {**headers, "cookie": f"a=1; {cookie}; b=2"}.items():
        head.headers.add(name.encode(), value.encode())
    clusters = [each for each in host.select(head).forward.clusters if each.weight]
    total, found = sum(each.weight for each in clusters), {}
    for each in clusters:
        after = dict(each.response_headers.add).get("set-cookie", cookie).partition(";")[0]
        found[rollout_subset(each.cluster), after] = 100 * each.weight / total
    return found


def versions(*arguments, **more):
    shares = Counter()
    for (version, _), share in results(*arguments, **more).items():
        shares[version] += share
    return shares


def cookie_of(version):
    return next(cookie for served, cookie in results(site(), PAGE) if served == version)


def test_browsers_move_once_with_the_share_and_only_at_a_page_load():
    browsers = results(site(10), PAGE)
    for percent, expected in ((10, 10), (25, 25), (50, 50), (25, 50), (100, 100)):
        before, browsers = browsers, Counter()
        for (version, cookie), share in before.items():
            assert results(site(percent), {}, cookie, "/app.js") == {(version, cookie): 100}
            (after,) = results(site(percent), PAGE, cookie)
            browsers[after] += share
        assert sum(share for (version, _), share in browsers.items() if version == NEW) == expected


@pytest.mark.parametrize(
    ("method", "headers"),
    [
        ("POST", {}),
        ("GET", {"sec-fetch-mode": "cors"}),
        ("GET", {"sec-fetch-dest": "iframe"}),
        ("GET", {"sec-purpose": "prefetch;prerender"}),
        ("GET", {"x-requested-with": "XMLHttpRequest"}),
        ("GET", {"accept": "text/html, application/xhtml+xml"}),
        ("GET", {"accept": "text/vnd.turbo-stream.html, text/html, application/xhtml+xml"}),
    ],
)
def test_html_for_an_open_page_moves_nobody(method, headers):
    assert versions(site(100), PAGE | headers, cookie_of(STABLE), method=method) == {STABLE: 100}


@pytest.mark.parametrize(
    ("path", "headers", "expected"),
    [
        ("/", {"accept": "*/*"}, BY_SHARE),
        ("/", PAGE | {"sec-fetch-dest": "document", "sec-purpose": "prefetch;prerender"}, {STABLE: 100}),
        ("/cart", {"sec-fetch-site": "same-origin"}, {STABLE: 100}),
        ("/cart", {"sec-fetch-site": "same-origin", "referer": "http://shop.test/api/docs"}, BY_SHARE),
        ("/api/cart", {"sec-fetch-site": "same-origin"}, BY_SHARE),
        ("/live", SOCKET, {STABLE: 100}),
        ("/live", SOCKET | {"origin": "https://other.test"}, BY_SHARE),
        ("/live", SOCKET | {"user-agent": "Go-http-client/1.1"}, BY_SHARE),
        ("/api/live", SOCKET, BY_SHARE),
        ("/app.js", {"sec-fetch-dest": "script"}, {STABLE: 100}),
        ("/cart", {"referer": "http://shop.test:8080/items"}, {STABLE: 100}),
        ("/cart", {"referer": "http://other.test/"}, BY_SHARE),
        ("/cart", {"referer": "http://shop.test/api/docs"}, BY_SHARE),
        ("/api/cart", {"referer": "http://shop.test/items"}, BY_SHARE),
    ],
)
def test_without_the_cookie_only_the_requests_of_an_own_page_stay(path, headers, expected):
    assert results(site(), headers, path=path) == {(version, ""): share for version, share in expected.items()}


def test_a_cookie_counts_only_for_its_service_and_release():
    assert versions(site(), {}, cookie_of(NEW), "/api/cart") == BY_SHARE
    assert versions(site(release="retried"), PAGE, cookie_of(NEW)) == BY_SHARE


def test_a_cookie_opens_no_version_without_a_share():
    assert versions(site(0), PAGE, cookie_of(NEW)) == {STABLE: 100}


@pytest.mark.parametrize("settings", [{"canary": None}, {"spec": "{versionCookie: false}"}])
def test_there_are_no_further_routes_outside_a_release_or_with_the_setting(settings):
    assert len(site(**settings).virtual_host.routes) == 2


@pytest.mark.parametrize(("gateway", "attributes"), [(HTTP, "SameSite=Lax"), (HTTPS, "Secure; SameSite=None")])
def test_with_https_a_form_from_another_site_has_the_cookie_too(gateway, attributes):
    destination = site(gateway=gateway).virtual_host.routes[0].action.clusters[0]
    assert dict(destination.response_headers.add)["set-cookie"].endswith(f"; Path=/; HttpOnly; {attributes}")


def test_http_and_https_have_a_cookie_each():
    assert versions(site(gateway=HTTPS), PAGE, cookie_of(NEW)) == BY_SHARE


@needs_features("nginx")
@pytest.mark.parametrize("pages", ["/shop(/|$)(.*)", "/shop(/.*)?$", "/shop", "/?(.*)", "/()(.*)"])
@pytest.mark.parametrize("api", ["/shop/api(/|$)(.*)", "/(shop/api|login)/(.*)"])
def test_an_old_tab_also_stays_if_the_paths_are_regular_expressions(pages, api):
    ingresses = "".join(
        nginx.ingress({"use-regex": "true"}, f"~{path}", name=name, host="shop.test", to=name)
        for name, path in (("shop", pages), ("api", api))
    )
    host = site(gateway=nginx.SETTING, routes=ingresses.replace("9080", "80"))
    from_page = {"referer": "http://shop.test/shop/"}
    assert versions(host, from_page, path="/shop/cart") == {STABLE: 100}
    assert versions(host, from_page, path="/shop/api/cart") == BY_SHARE


@pytest.mark.parametrize("split", [Split("v1", None, 10, cookie_steps=(10,)), Split("v1", "v2", 0, cookie_steps=(10,))])
def test_a_cookie_needs_a_new_version_with_a_share(split):
    assert version_cookie("shop", split) is None


SHOP = tuple(WeightedCluster(f"outbound|80|{subset}|shop", share) for subset, share in BY_SHARE.items())
OTHER = (WeightedCluster("outbound|80||other"),)
ANY_WORD = StringMatch(MatchKind.REGEX, "/[a-z]+")


def route_to(clusters, path="/"):
    match = RouteMatch(path=StringMatch(MatchKind.PREFIX, path) if isinstance(path, str) else path)
    return Route("", match, Forward(clusters) if clusters else DirectResponse(404))


def host_with(*routes):
    host = VirtualHost("shop", ("shop.test", "*.test"), routes)
    return with_browser_routes(host, (VersionCookie("shop", "first", 10, (5, 100)),))


@pytest.mark.parametrize("clusters", [(), OTHER, SHOP[:1], (*SHOP, WeightedCluster("outbound|81||shop"))])
def test_only_a_route_that_the_rollout_alone_divides_gets_more_routes(clusters):
    assert host_with(route_to(clusters)).routes == (route_to(clusters),)


PAGE_CASES = {
    "an unknown own path": ([route_to(SHOP, ANY_WORD)], BY_SHARE),
    "an unknown own path beside a known one": ([route_to(SHOP, ANY_WORD), route_to(SHOP, "/other")], BY_SHARE),
    "an unknown foreign path": ([route_to(SHOP), route_to(OTHER, ANY_WORD)], {STABLE: 100}),
    "any path": ([route_to(SHOP, StringMatch(MatchKind.PRESENT))], {STABLE: 100}),
    "a route without a service": ([route_to(SHOP), route_to((), "/shop")], {STABLE: 100}),
    "a shorter foreign path": ([route_to(SHOP, "/shop"), route_to(OTHER)], {STABLE: 100}),
    "a shared path": ([route_to(SHOP), route_to(OTHER)], {STABLE: 100}),
}


@pytest.mark.parametrize(("routes", "expected"), PAGE_CASES.values(), ids=PAGE_CASES)
def test_the_routes_tell_whose_page_a_referer_is(routes, expected):
    host = CompiledVirtualHost(host_with(*routes))
    assert versions(host, {"referer": "http://shop.test/shop"}, path="/shop") == expected


def test_a_wildcard_is_no_own_origin():
    assert versions(CompiledVirtualHost(host_with(route_to(SHOP))), SOCKET | {"origin": "https://*.test"}) == BY_SHARE


def test_no_browser_waits_for_a_share_that_has_passed():
    assert sorted(results(CompiledVirtualHost(host_with(route_to(SHOP))), PAGE).values()) == [10, 90]


def test_a_prefix_is_not_read_as_a_regular_expression():
    host = CompiledVirtualHost(host_with(route_to(SHOP, "/v1.0")))
    assert versions(host, {"referer": "http://shop.test/v1.0"}, path="/v1.0") == {STABLE: 100}
