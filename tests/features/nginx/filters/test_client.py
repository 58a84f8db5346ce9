"""All filters of a gateway see the same client, and the same route, as its Ingress."""

from __future__ import annotations

import json

import pytest

from meshd.features.nginx.filters.client import MAX_ADDRESSES, ClientSearch
from meshd.net.address import Address
from meshd.protocol.snapshot.nginx import Forwarding
from tests.support.builders.exchanges import gateway_exchange
from tests.support.builders.resources import ingress_policy, mesh_config, resource
from tests.support.mesh.nginx import config_map, ingress
from tests.support.mesh.proxies import CLIENT, GATEWAY, start_proxy

SETTING = mesh_config("ingressNginx: {}")
SNIPPETS = {"allow-snippet-annotations": "true", "annotations-risk-level": "Critical"}
BALANCER = {"use-forwarded-headers": "true", "proxy-real-ip-cidr": CLIENT}
NETWORK, OFFICE, STRANGER = "203.0.113.0/24", "203.0.113.5", "192.0.2.1"
OUTSIDE = f"from: [{{source: {{notRemoteIpBlocks: [{NETWORK}]}}}}]"
POLICIES = {
    "list": (ingress_policy("AccessList", "p", f"action: ALLOW, entries: [{NETWORK}]"), 403),
    "policy": (ingress_policy("AuthorizationPolicy", "p", f"action: DENY, rules: [{{{OUTSIDE}}}]"), 403),
}
SOURCES = {
    "controller": (BALANCER, {}, "x-forwarded-for"),
    "other header": (BALANCER | {"forwarded-for-header": "cf-connecting-ip"}, {}, "cf-connecting-ip"),
    "server": (SNIPPETS, {"server-snippet": f"set_real_ip_from {CLIENT};"}, "x-real-ip"),
    "location": (BALANCER | SNIPPETS, {"configuration-snippet": "real_ip_header x-client;"}, "x-client"),
}


def script(code, operation="INSERT_BEFORE"):
    config = {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua",
        "inlineCode": f"function envoy_on_request(r) r:headers():{code} end",
    }
    manager = {
        "name": "envoy.filters.network.http_connection_manager",
        "subFilter": {"name": "envoy.filters.http.router"},
    }
    patch = {
        "applyTo": "HTTP_FILTER",
        "match": {"context": "GATEWAY", "listener": {"filterChain": {"filter": manager}}},
        "patch": {"operation": operation, "value": {"name": "envoy.filters.http.lua", "typed_config": config}},
    }
    spec = json.dumps({"configPatches": [patch]})
    return resource("EnvoyFilter", "lua", spec, api="networking.istio.io/v1alpha3", namespace="istio-system")


@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize("kind", POLICIES)
async def test_policies_judge_the_client_and_not_the_load_balancer(nursery, autojump_clock, kind, source):
    (policy, refusal), (keys, annotations, header) = POLICIES[kind], SOURCES[source]
    proxy = await start_proxy(nursery, SETTING + config_map(keys) + ingress(annotations) + policy, GATEWAY)
    assert await proxy.status("/", {header: STRANGER}) == refusal
    assert await proxy.status("/", {header: f"{OFFICE}, {STRANGER}"}) == refusal
    assert await proxy.status("/", {header: OFFICE}) == 200
    assert proxy.received("x-real-ip") == OFFICE


@pytest.mark.parametrize(("trusted", "is_served"), [(CLIENT, True), ("198.51.100.1", False)])
async def test_policies_believe_only_a_trusted_sender(nursery, autojump_clock, trusted, is_served):
    keys = config_map({"use-proxy-protocol": "true", "proxy-real-ip-cidr": trusted})
    policy = ingress_policy("AccessList", "p", f"action: ALLOW, entries: [{STRANGER}]")
    proxy = await start_proxy(nursery, SETTING + keys + ingress() + policy, GATEWAY)
    request = f"PROXY TCP4 {STRANGER} 10.0.0.2 5000 80\r\nGET / HTTP/1.1\r\nhost: a.test\r\n\r\n"
    assert await proxy.forwards(request.encode(), port=80) == is_served


async def test_a_filter_does_not_change_the_address(nursery, autojump_clock):
    keys = config_map(BALANCER | {"forwarded-for-header": "x-client"})
    lua = script(f"add('x-client', '{STRANGER}')", "INSERT_FIRST")
    proxy = await start_proxy(nursery, SETTING + keys + ingress() + lua, GATEWAY)
    assert await proxy.status() == 200
    assert (proxy.received("x-client"), proxy.received("x-real-ip")) == (STRANGER, CLIENT)


REWRITE = {"rewrite-target": "/orders"}


@pytest.mark.parametrize(
    ("annotations", "code", "expected"),
    [
        (REWRITE, "add('x-a', 'b')", ("api", b"/orders")),
        ({"upstream-vhost": "other.test"}, "add('x-a', 'b')", ("api", b"/api")),
        ({"configuration-snippet": "rewrite ^ /moved last;"}, "add('x-a', 'b')", ("moved", b"/orders")),
        (REWRITE, "replace(':path', '/orders?a')", ("api", b"/orders?a")),
        (REWRITE, "replace(':path', '/page')", ("web", b"/page")),
    ],
)
async def test_a_rewrite_does_not_select_the_route_of_a_later_filter(
    nursery, autojump_clock, annotations, code, expected
):
    text = SETTING + config_map(SNIPPETS) + script(code)
    for name, path, more in (("web", "/", {}), ("api", "/api", annotations), ("moved", "/moved", REWRITE)):
        text += ingress({"configuration-snippet": f"proxy_set_header x-by {name};"} | more, path, name=name)
    proxy = await start_proxy(nursery, text, GATEWAY)
    assert await proxy.status("/api") == 200
    assert (proxy.received("x-by"), proxy.app.requests[-1].target) == expected


def search_in(headers, trusted=("10.0.0.0/8",), direct=None, **settings):
    """The client's address and port behind the peer 10.1.2.3:4567, and whether the chain is too long."""
    exchange = gateway_exchange(direct=direct)
    search = ClientSearch(exchange)
    search.run(exchange, Forwarding(trusted, **settings), tuple(headers), lambda name: headers[name.decode()])
    return exchange.remote_host, search.port, search.has_long_chain


@pytest.mark.parametrize(
    ("entry", "host", "port"),
    [
        (b"192.0.2.1:80", "192.0.2.1", b"80"),
        (b"[2001:db8::1]:80", "2001:db8::1", b"80"),
        (b"[2001:db8::1]", "2001:db8::1", b""),
        (b"unknown", "", b"4567"),
        (b"fe80::1%eth0", "", b"4567"),
    ],
)
def test_the_forms_of_a_forwarded_address(entry, host, port):
    assert search_in({"x-forwarded-for": [entry]}) == (host, port, False)


@pytest.mark.parametrize(
    ("headers", "settings", "host"),
    [
        ({"x-forwarded-for": [b"192.0.2.1", b"192.0.2.2"]}, {}, "192.0.2.2"),
        ({"x-real-ip": [b"192.0.2.1", b"192.0.2.2"]}, {}, "192.0.2.1"),
        ({"x-real-ip": [b"10.0.0.1"], "x-forwarded-for": [b"192.0.2.1"]}, {}, "10.0.0.1"),
        ({"x-forwarded-for": [b"192.0.2.1, 10.0.0.1"]}, {"recursive": False}, "10.0.0.1"),
        ({}, {"trusted": (), "direct": Address("192.0.2.1", 1)}, ""),
    ],
)
def test_which_of_several_addresses_counts(headers, settings, host):
    assert search_in(headers, **settings)[0] == host


def test_the_last_address_that_is_read_can_be_the_client():
    lines = [b"192.0.2.1", b"192.0.2.2", *[b"10.0.0.1"] * (MAX_ADDRESSES - 1)]
    assert search_in({"x-forwarded-for": lines}) == ("192.0.2.2", b"", False)


async def test_a_server_snippet_sees_the_client_on_a_gateway_without_filters(nursery, autojump_clock):
    snippet = {"server-snippet": f"if ($remote_addr = {STRANGER}) {{ return 403; }}"}
    proxy = await start_proxy(nursery, SETTING + config_map(BALANCER | SNIPPETS) + ingress(snippet), GATEWAY)
    assert [await proxy.status("/", {"x-forwarded-for": each}) for each in (STRANGER, OFFICE)] == [403, 200]
