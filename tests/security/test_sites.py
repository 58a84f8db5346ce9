"""The sites of a gateway: those at localhost, and the reach of a password. ``interop/test_sites.py`` has Envoy."""

from __future__ import annotations

import ssl
from contextlib import suppress

import attrs
import pytest
import trio

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.hops import explain
from meshd.analysis.explain.request import ExplainRequest, RequestOptions
from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.documents.passwords import SitePassword
from meshd.config.documents.publish import Destination, Site, parse_site, resources_text, route_resources
from meshd.config.documents.source import read_entries
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.document import HOST_LABEL_FILE
from meshd.config.yaml.loader import Loader
from meshd.control.sources.sidecars.passwords import Protection, protection_resources
from meshd.net.address import Address
from tests.support.builders.documents import documents
from tests.support.builders.resources import (
    http_gateway,
    ingress_policy,
    ingress_routes,
    mesh_config,
    resource,
    route_to,
)
from tests.support.builders.scopes import HASH, USERS, to
from tests.support.builders.sites import Store
from tests.support.builders.tokens import basic
from tests.support.fakes.backends import FakeClient
from tests.support.features import needs_features
from tests.support.mesh.nginx import SETTING, ingress
from tests.support.mesh.proxies import CLIENT, GATEWAY, HOST, SERVICES, logged_reasons, start_proxy

WEB = "route: [{destination: {host: web}}]"
SERVICE = Destination("web.default.svc.cluster.local", 9080)
CATCH_ALL = ingress_routes("*", f"{{{WEB}}}")
GATEWAY_API = "gateway.networking.k8s.io/v1"


def published(site):
    return resources_text(route_resources({parse_site(site): SERVICE}))


def with_condition(condition):
    return ingress_routes("*", f"{{match: [{{{condition}}}], {WEB}}}")


def http_route(listener, route):
    listeners = f"[{{name: a, port: 80, protocol: HTTP, {listener}}}]"
    metadata = {"api": GATEWAY_API, "annotations": "{meshd.dev/shared-gateway: 'true'}"}
    backend = "{group: networking.istio.io, kind: Hostname, name: web.default.svc.cluster.local, port: 9080}"
    return resource("Gateway", "a", f"{{gatewayClassName: istio, listeners: {listeners}}}", **metadata) + resource(
        "HTTPRoute", "a", f"{{parentRefs: [{{name: a}}], rules: [{{backendRefs: [{backend}]}}], {route}}}"
    )


LOCAL_SITES = {
    "published": (published("shop.localhost"), "shop.localhost"),
    "short name": (published("localhost"), "localhost"),
    "wildcard": (published("*.shop.localhost"), "a.b.shop.localhost"),
    "address": (published("127.0.0.1"), "127.0.0.1"),
    "VirtualService": (ingress_routes("Shop.LocalHost", f"{{{WEB}}}"), "shop.localhost"),
    "Gateway": (http_gateway("a", "shop.localhost") + route_to("a", "*", "web", gateway="a"), "shop.localhost"),
    "prefix": (with_condition("authority: {prefix: shop.localhost}"), "shop.localhostx"),
    "expression": (with_condition("authority: {regex: '(a.test|shop[.]localhost)(:.*)?'}"), "shop.localhost:1"),
    "header": (with_condition("headers: {host: {exact: 'localhost:80'}}"), "localhost:80"),
    "HTTPRoute": (http_route("", "hostnames: [shop.localhost]"), "shop.localhost"),
    "listener": (http_route("hostname: '*.localhost'", ""), "shop.localhost"),
    "Ingress": (SETTING + ingress(host="shop.localhost"), "shop.localhost"),
}


def seen_from(proxy, address, nursery):
    return attrs.evolve(proxy, client=FakeClient(proxy.running.network.network.machine(address), nursery))


@needs_features("nginx")
@pytest.mark.parametrize(("text", "host"), LOCAL_SITES.values(), ids=LOCAL_SITES)
async def test_a_local_site_responds_only_to_its_machine(nursery, autojump_clock, text, host):
    proxy = await start_proxy(nursery, text, GATEWAY)
    assert await proxy.status(host=host) == 403
    assert await seen_from(proxy, HOST, nursery).status(host=host) != 403


async def test_the_log_says_once_why_a_local_site_refuses(nursery, autojump_clock, caplog):
    caplog.set_level("INFO")
    proxy = await start_proxy(nursery, published("shop.localhost"), GATEWAY)
    assert await seen_from(proxy, HOST, nursery).status(host="shop.localhost") == 200
    assert logged_reasons(caplog) == []
    assert [await proxy.status(host="shop.localhost") for _ in range(3)] == [403] * 3
    (reason,) = logged_reasons(caplog)
    assert "LOCALHOST_CLIENTS" in reason


async def test_no_spelling_and_no_header_opens_a_local_site(nursery, autojump_clock):
    trusting = mesh_config("defaultConfig: {gatewayTopology: {numTrustedProxies: 1}}")
    proxy = await start_proxy(nursery, published("shop.localhost") + trusting, GATEWAY)
    forged = {"x-forwarded-for": "127.0.0.1", "x-envoy-external-address": "127.0.0.1", "forwarded": "for=127.0.0.1"}
    for host in ("SHOP.localhost", "shop.localhost.", "shop.localhost:1", "shop.localhost.:80"):
        for http2 in (False, True):
            assert await proxy.status("/", forged, host=host, http2=http2) == 403
    local = seen_from(proxy, HOST, nursery)
    assert await local.status(host="shop.localhost") == 200
    assert await local.status("/", {"x-forwarded-for": CLIENT}, host="shop.localhost") == 403


@pytest.mark.parametrize(
    ("name", "value", "status"),
    [
        ("x-forwarded-for", CLIENT, 403),
        ("x-forwarded-for", f"127.0.0.1, {CLIENT}", 403),
        ("x-forwarded-for", f"{CLIENT}, 127.0.0.1", 403),
        ("x-real-ip", CLIENT, 403),
        ("forwarded", f"for={CLIENT};by=127.0.0.1", 403),
        ("x-forwarded-for", "::1, 127.0.0.1,::ffff:127.0.0.1", 200),
        ("x-real-ip", "127.0.0.1", 200),
    ],
)
async def test_an_unknown_proxy_in_front_does_not_open_a_local_site(nursery, autojump_clock, name, value, status):
    proxy = await start_proxy(nursery, published("shop.localhost"), GATEWAY)
    assert await seen_from(proxy, HOST, nursery).status("/", {name: value}, host="shop.localhost") == status


@pytest.mark.parametrize("claimed", [f"127.0.0.1 {HOST}", f"{CLIENT} {CLIENT}"])
async def test_the_proxy_protocol_does_not_open_a_local_site(nursery, autojump_clock, claimed):
    settings = mesh_config("defaultConfig: {gatewayTopology: {proxyProtocol: {}}}")
    proxy = await start_proxy(nursery, published("shop.localhost") + settings, GATEWAY)
    request = "PROXY TCP4 {} 1 80\r\nGET / HTTP/1.1\r\nhost: shop.localhost\r\n\r\n"
    assert not await proxy.forwards(request.format(claimed).encode(), port=80)


async def test_other_sites_stay_public_beside_a_local_one(nursery, autojump_clock):
    rules = (
        f"{{match: [{{authority: {{regex: 'a.test|b.localhost'}}}}], rewrite: {{authority: b.localhost}}, {WEB}}}",
    )
    proxy = await start_proxy(nursery, ingress_routes("*", *rules, f"{{{WEB}}}"), GATEWAY)
    hosts = ("b.localhost", "a.test", "localhost", "localhost.example.com")
    assert [await proxy.status(host=host) for host in hosts] == [403, 200, 200, 200]


@pytest.mark.parametrize(("clients", "status"), [("203.0.113.0/24, ::/0", 200), ("10.0.0.0/8 everybody", 403)])
async def test_further_networks_can_count_as_local(nursery, autojump_clock, clients, status):
    settings = mesh_config(f"defaultConfig: {{proxyMetadata: {{LOCALHOST_CLIENTS: '{clients}'}}}}")
    proxy = await start_proxy(nursery, published("shop.localhost") + settings, GATEWAY)
    assert await proxy.status(host="shop.localhost") == status


async def test_tls_for_a_local_name_is_not_passed_through(nursery, autojump_clock):
    server = "{port: {number: 443, name: tls, protocol: TLS}, hosts: ['*'], tls: {mode: PASSTHROUGH}}"
    text = resource("Gateway", "a", f"{{selector: {{istio: ingressgateway}}, servers: [{server}]}}")
    rule = f"{{match: [{{sniHosts: [db.localhost, db.test]}}], {WEB}}}"
    text += resource("VirtualService", "a", f"{{hosts: [db.localhost, db.test], gateways: [a], tls: [{rule}]}}")
    proxy = await start_proxy(nursery, text, GATEWAY)
    network = proxy.running.network.network
    for client, name, is_forwarded in (
        (CLIENT, "DB.localhost", False),
        (CLIENT, "db.test", True),
        (HOST, "db.localhost", True),
    ):
        wires = []
        network.on_wire = wires.append
        connection = await network.machine(client).connect(proxy.address(443))
        await connection.send(client_hello(name))
        await trio.sleep(1)
        assert any(wire.client.peer == Address(HOST, 9080) for wire in wires) == is_forwarded, (client, name)
        connection.close()


def test_an_updated_gateway_has_the_same_protections_as_a_new_one():
    def site(name, host):
        return documents(route_to(name, host, "web", gateway="a"))

    password = documents(sites(("p.test", [""], {})))
    base = (*SERVICES, *documents(http_gateway("a")), *site("public", "a.test"))
    local, catch_all = site("local", "a.localhost"), site("all", "*")
    flow = MeshDataflow()
    for added in ((), local, (), password, (*password, *catch_all), password):
        mesh = Mesh.of((*base, *added))
        assert compile_snapshot(mesh, GATEWAY, flow) == compile_snapshot(mesh, GATEWAY)


def client_hello(name):
    sent = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), sent, server_hostname=name).do_handshake()
    return sent.read()


# Passwords.

ANN, BOB = basic("ann:secret"), basic("bob:secret")


def secret_of(name):
    return f"{'bob' if 'b.test' in name else 'ann'}:{HASH}"


def sites(*commands):
    """Each command has a site, the paths of its password, and options. The service is ``web`` unless it is named."""
    store = Store(has_acme=False)
    for site, paths, options in commands:
        store.publish(options.pop("service", "web:9080"), f"http://{site}", *paths, **options)
    return store.text()


async def start_sites(nursery, text):
    return await start_proxy(nursery, text, GATEWAY, secret=secret_of)


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize(
    ("first", "path", "second", "closed", "public"),
    [
        ("a.test", "", "c.test", "/ /a", ""),
        ("a.test", "/admin", "c.test", "/admin /ADMIN/a //admin /a/..;/admin", "/ /adminx"),
        ("a.test", "/admin", "c.test/x+", "/x/admin /x//admin", "/x /x/a"),
        ("a.test/x+", "/x/admin", "c.test", "/admin", "/ /x/admin"),
        ("a.test/x+", "/x/admin", "a.test/y+", "/y/admin", "/y"),
        ("a.test/x+", "", "a.test", "/ /a", ""),
        ("a.test/admin", "", "c.test", "/admin", "/"),
        ("a.test", "", "intranet/x", "/x", ""),
        ("a.test", "", "*.c.test", "/", ""),
    ],
)
async def test_a_password_covers_the_other_sites_of_its_service(
    nursery, autojump_clock, order, first, path, second, closed, public
):
    """A site with ``+`` strips its prefix."""
    pairs = ((first, [path]), (second, []))[::order]
    text = sites(*((site.rstrip("+"), paths, {"strip_prefix": "+" in site, "force": True}) for site, paths in pairs))
    proxy = await start_sites(nursery, text)
    host = second.partition("/")[0].replace("*", "x")
    for target in closed.split():
        assert await proxy.status(target, host=host) == 401, target
        assert await proxy.status(target, ANN, host=host) == 200, target
        assert proxy.received("authorization") is None
    for target in public.split():
        assert await proxy.status(target, host=host) == 200, target
        assert await proxy.status(target, ANN, host=host) == 200, target
        assert proxy.received("authorization") is None


async def test_a_password_covers_routes_for_all_hosts_but_no_others(nursery, autojump_clock):
    login = "{match: [{uri: {prefix: /login}}], route: [{destination: {host: login.test}}]}"
    text = sites(("a.test", [""], {})) + ingress_routes("*", login, f"{{{WEB}}}")
    proxy = await start_sites(nursery, text + route_to("own", "own.test", "web", gateway="door"))
    assert [await proxy.status(host=host) for host in ("10.0.0.2", "own.test")] == [401, 200]
    assert (await proxy.client.request(proxy.address(80), "GET", "/login", host="10.0.0.2")).status == 200


async def test_a_site_can_have_its_own_password_or_none(nursery, autojump_clock):
    text = sites(
        ("a.test", ["/a", "/b"], {}), ("b.test", ["/b"], {}), ("c.test", [], {"drops_password": True, "force": True})
    )
    proxy = await start_sites(nursery, text)
    for target, expected in (("/a", [200, 401]), ("/b", [401, 200]), ("/b/..%2fa", [401, 401])):
        assert [await proxy.status(target, user, host="b.test") for user in (ANN, BOB)] == expected, target
    assert await proxy.status("/a", host="c.test") == 200


async def test_labels_and_commands_share_their_passwords(nursery, autojump_clock):
    protection = Protection(Site("a.test"), SERVICE.host, SitePassword((f"ann:{HASH}",)))
    labelled = resources_text(protection_resources([protection], {}, "docker"))
    proxy = await start_sites(nursery, f"{labelled}---\n{sites(('c.test', [], {}))}")
    assert await proxy.status(host="c.test") == 401
    routes = resources_text(route_resources({Site("label.test"): SERVICE}, name="docker"))
    generated = [entry.document for entry in read_entries(Loader(), routes, HOST_LABEL_FILE)]
    mesh = Mesh.of((*SERVICES, *generated, *documents(sites(("a.test", [""], {})))))
    proxy.running.apply(compile_snapshot(mesh, GATEWAY))
    assert await proxy.status(host="label.test") == 401


@pytest.mark.parametrize(
    ("host", "headers", "arrives"),
    [
        ("a.test", ANN, False),
        ("A.test:80", basic("ann:mistyped"), False),
        ("a.test", {"authorization": ANN["authorization"].replace("Basic", "bAsIc")}, False),
        ("a.test", BOB, True),
        ("a.test", {"authorization": "Bearer a"}, True),
        ("other.test", ANN, True),
    ],
)
async def test_a_password_reaches_no_other_path_of_its_site(nursery, autojump_clock, host, headers, arrives):
    password = ingress_policy("Password", "a", USERS, to("hosts: [a.test], paths: [/admin/*], methods: [POST]"))
    proxy = await start_sites(nursery, CATCH_ALL + password)
    assert await proxy.status("/api", headers, host=host) == 200
    assert proxy.received("authorization") == (headers["authorization"] if arrives else None)


async def test_the_log_says_why_credentials_are_removed(nursery, autojump_clock, caplog):
    caplog.set_level("INFO")
    proxy = await start_sites(nursery, CATCH_ALL + ingress_policy("Password", "a", USERS, to("paths: [/a]")))
    assert await proxy.status("/c", ANN) == 200
    (reason,) = logged_reasons(caplog)
    assert "Password istio-system/a" in reason
    assert "forwardHeader: true" in reason


async def test_an_application_can_ask_for_a_password(nursery, autojump_clock):
    text = CATCH_ALL + ingress_policy("Password", "a", USERS, to("paths: [/a]"))
    proxy = await start_sites(
        nursery, text + ingress_policy("Password", "b", USERS, to("paths: [/b]"), "forwardHeader: true")
    )
    for target, expected in (("/b", ANN["authorization"]), ("/c", None)):
        assert await proxy.status(target, ANN) == 200
        assert proxy.received("authorization") == expected


# Login pages.

LOGIN_PAGE = mesh_config("extensionProviders: [{name: a, envoyExtAuthzHttp: {service: login.test, port: 80}}]")
LOGIN_PAGE += ingress_policy("AuthorizationPolicy", "a", "action: CUSTOM, provider: {name: a}, rules: [{}]")
LOGIN_PAGE += ingress_policy("RequestAuthentication", "a", "jwtRules: [{issuer: a, jwksUri: 'http://login.test/keys'}]")
LOGIN_PAGE += ingress_policy("AuthorizationPolicy", "b", "rules: [{from: [{source: {requestPrincipals: ['*']}}]}]")
REDIRECTS = {
    "httpsRedirect": CATCH_ALL.replace('hosts: ["*"]}', 'hosts: ["*"], tls: {httpsRedirect: true}}'),
    "route": ingress_routes("*", "{redirect: {scheme: https}}"),
}


@pytest.mark.parametrize("routes", REDIRECTS.values(), ids=REDIRECTS)
async def test_the_redirect_to_https_precedes_a_login_page(nursery, autojump_clock, routes):
    proxy = await start_proxy(nursery, routes + LOGIN_PAGE, GATEWAY)
    assert await proxy.status("/page") == 301
    assert not [request for request in proxy.login.requests if b"/page" in request.target]


@pytest.mark.parametrize(
    ("text", "url", "client", "status"),
    [
        (published("shop.localhost"), "http://shop.localhost/", "", 0),
        (published("shop.localhost"), "http://shop.localhost/", CLIENT, 403),
        (sites(("a.test", ["/admin"], {})) + CATCH_ALL, "http://c.test/admin", "", 401),
        *((routes + LOGIN_PAGE, "http://a.test/", "", 301) for routes in REDIRECTS.values()),
    ],
    ids=["own machine", "other machine", "other route", *REDIRECTS],
)
def test_explanations_agree(text, url, client, status):
    config = MeshConfiguration.of((*SERVICES, *documents(text)))
    request = ExplainRequest("GET", url, through="istio-ingressgateway", options=RequestOptions(client=client))
    assert explain(config, request).status == status
