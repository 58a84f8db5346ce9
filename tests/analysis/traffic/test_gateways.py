"""Which hosts a changed Gateway can affect, and which redirects are loops."""

from __future__ import annotations

import pytest

from meshd.analysis.traffic.gateways import affected_hosts, redirect_loops
from meshd.config.model.mesh import Mesh
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource, route_to

SHOP, BLOG, NEW = ({f"{name}.test", f"{name}.default.svc.cluster.local"} for name in ("shop", "blog", "new"))


def gateway(name, port, protocol, hosts, mode="SIMPLE, credentialName: a"):
    tls = f", tls: {{mode: {mode}}}" if protocol in ("HTTPS", "TLS") else ""
    server = f"{{port: {{number: {port}, name: a, protocol: {protocol}}}, hosts: [{hosts}]{tls}}}"
    return resource("Gateway", name, f"{{selector: {{istio: ingressgateway}}, servers: [{server}]}}")


SITES = (
    gateway("plain", 80, "HTTP", "'*'")
    + gateway("secure", 443, "HTTPS", "shop.test, blog.test")
    + route_to("shop", "shop.test", "shop", gateway="plain, secure")
    + route_to("blog", "blog.test", "blog", gateway="plain, secure")
    + route_to("new", "new.test", "new", gateway="new")
)


@pytest.mark.parametrize(
    ("server", "expected"),
    [
        ((88, "HTTP", "'*'"), NEW),
        ((80, "HTTP", "./new.test"), NEW),
        ((80, "HTTP", "shop.test"), SHOP),
        ((443, "HTTPS", "new.test"), NEW),
        ((443, "HTTPS", "shop.test"), SHOP | BLOG),
        ((443, "HTTP", "new.test"), NEW | SHOP | BLOG),
        ((8443, "TCP", "db.test"), SHOP | BLOG),
        ((15443, "TLS", "'*.local'", "AUTO_PASSTHROUGH"), None),
    ],
)
def test_the_hosts_of_a_gateway_and_those_that_it_can_displace(server, expected):
    changed = documents(gateway("new", *server))
    for present in ((), changed):
        mesh = Mesh.of((*documents(SITES), *present))
        assert affected_hosts(changed, (), mesh, {443: 8443}) == expected


@pytest.mark.parametrize(
    ("fields", "is_old", "expected"),
    [
        ("port: 88, hostname: shop.test", False, set()),
        ("port: 80, hostname: shop.test", False, SHOP),
        ("port: 80, hostname: shop.test", True, SHOP),
        ("port: 88, hostname: shop.test", True, None),
        ("port: 80", False, SHOP | BLOG),
    ],
)
def test_a_listener_of_gateway_api(fields, is_old, expected):
    changed = documents(f"""
        apiVersion: gateway.networking.k8s.io/v1
        kind: Gateway
        metadata: {{name: api}}
        spec: {{gatewayClassName: istio, listeners: [{{name: a, protocol: HTTP, {fields}}}]}}
    """)
    assert affected_hosts(changed, changed if is_old else (), Mesh.of(documents(SITES)), {}) == expected


@pytest.mark.parametrize(
    ("match", "more", "is_loop"),
    [
        ("", "", True),
        ("{uri: {exact: /pay}}", "", True),
        ("{uri: {prefix: /p}}", "", True),
        ("{uri: {prefix: /old}}, {uri: {exact: /pay}}", "", True),
        ("{uri: {prefix: /old}}", "", False),
        ("{name: all}", "", True),
        ("{uri: {exact: /p}}", "", False),
        ("{uri: {exact: /pay}, method: {exact: POST}}", "", False),
        ("", "authority: pay.test", False),
        ("", "scheme: https", False),
        ("", "port: 81", False),
    ],
)
def test_a_redirect_that_its_own_rule_matches(match, more, is_loop):
    spec = f"{{hosts: [shop.test], http: [{{match: [{match}], redirect: {{uri: /pay, {more}}}}}]}}"
    loops = redirect_loops(documents(resource("VirtualService", "shop", spec)))
    assert list(loops) == [("shop.test", "/pay")] * is_loop


def test_other_resources_have_no_loops():
    assert list(redirect_loops(documents(SITES))) == []


DATABASE = resource(
    "VirtualService", "db", "{hosts: ['*'], gateways: [old], tcp: [{route: [{destination: {host: db}}]}]}"
)


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        (gateway("old", 88, "HTTP", "a.test, new.test"), (88, "HTTP", "a.test"), set()),
        (gateway("old", 88, "TCP", "new.test"), (88, "TCP", "a.test"), NEW),
        (gateway("old", 88, "TCP", "'*'") + DATABASE, (88, "TCP", "a.test"), NEW | {"db.default.svc.cluster.local"}),
        (gateway("old", 88, "TLS", "'*.local'", "AUTO_PASSTHROUGH"), (88, "HTTP", "a.test"), None),
        ("", (443, "TLS", "a.test"), set()),
    ],
)
def test_a_changed_gateway_beside_another_on_its_port(old, new, expected):
    changed = documents(gateway("new", *new))
    assert affected_hosts(changed, changed, Mesh.of(documents(SITES + old)), {}) == expected


def test_a_very_large_change_counts_for_all_hosts(monkeypatch):
    monkeypatch.setattr("meshd.analysis.traffic.gateways.MAX_COMPARISONS", 4)
    assert affected_hosts(documents(gateway("new", 88, "HTTP", "a.test")), (), Mesh.of(documents(SITES)), {}) is None
