"""Gateways and the VirtualServices bound to them."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.meshd.gateways import (
    check_bindings,
    hosts_without_routes,
    ignored_servers,
    selects_only_managed_proxies,
    shadowed_gateway_rules,
    taken_server_names,
)
from tests.support.builders.analyzers import assert_needs_all, codes, lines, pod, service, virtual_service
from tests.support.builders.resources import document

TO = "route: [{destination: {host: a}}]"
HTTP = "port: {number: 80, name: http, protocol: HTTP}"
HTTPS = "port: {number: 443, name: https, protocol: HTTPS}"
TCP = "port: {number: 9000, name: tcp, protocol: TCP}"
SIMPLE = "tls: {mode: SIMPLE, credentialName: c}"
PASS = "tls: {mode: PASSTHROUGH}"
REDIRECT = "tls: {httpsRedirect: true}"


def gateway(*servers: str, namespace: str = "default") -> str:
    inner = ", ".join(f"{{{server}}}" for server in servers)
    return document(
        "Gateway", f"{{selector: {{a: b}}, servers: [{inner}]}}", name="gw", metadata=f"namespace: {namespace}"
    )


def bound(*routes: str, hosts: str = "a.example", kind: str = "http", more: str = "gateways: [gw]") -> str:
    return virtual_service(*(routes or (TO,)), hosts=hosts, kind=kind, more=more)


def test_a_host_without_routes() -> None:
    found = lines(hosts_without_routes, gateway(f"{HTTP}, hosts: [a.example, b.example]"), bound())
    assert len(found) == 1
    assert found[0].startswith("MD0041 4:")
    assert (
        "clients that call b.example on port 80 get 404: no VirtualService that is bound to this "
        "gateway has this host" in found[0]
    )


@pytest.mark.parametrize(
    "documents",
    [
        (gateway(f"{HTTP}, hosts: [b.example]"),),
        (gateway(f"{HTTP}, hosts: [b.example]"), bound(hosts="'*.example.org'")),
        (gateway(f"{HTTP}, hosts: ['other/a.example']"), bound()),
        (gateway(f"{HTTPS}, {PASS}, hosts: ['*.example.org']"), bound()),
    ],
)
def test_more_hosts_without_routes(documents: tuple[str, ...]) -> None:
    assert codes(hosts_without_routes, *documents) == ["MD0041"]


@pytest.mark.parametrize(
    "documents",
    [
        (gateway(f"{HTTP}, hosts: ['*']"), bound()),
        (gateway(f"{HTTP}, hosts: ['default/a.example']"), bound()),
        (gateway(f"{HTTP}, hosts: ['./a.example']"), bound()),
        (gateway(f"{HTTP}, hosts: ['*.example']"), bound()),
        (gateway(f"{HTTP}, hosts: [a.example]"), bound(hosts="'*.example'")),
        (gateway(f"{HTTP}, {REDIRECT}, hosts: [b.example]"), bound()),
        (gateway(f"{HTTPS}, tls: {{mode: AUTO_PASSTHROUGH}}, hosts: ['*.local']"), bound()),
    ],
)
def test_hosts_with_routes(documents: tuple[str, ...]) -> None:
    assert codes(hosts_without_routes, *documents) == []


def test_gateways_that_only_redirect() -> None:
    [line] = lines(check_bindings, gateway(f"{HTTP}, {REDIRECT}, hosts: ['*']"), bound())
    assert line.startswith("MD0042 11:3 none of these routes is used")


@pytest.mark.parametrize(
    ("server", "kind", "heeded"),
    [
        (f"{HTTPS}, {PASS}", "http", "use tls rules"),
        (f"{HTTPS}, {SIMPLE}", "tls", "use http rules"),
        (HTTP, "tcp", "use http rules"),
        (TCP, "http", "use tcp rules"),
    ],
)
def test_rules_that_the_gateway_does_not_heed(server: str, kind: str, heeded: str) -> None:
    route = f"match: [{{sniHosts: [a.example]}}], {TO}" if kind == "tls" else TO
    [line] = lines(check_bindings, gateway(f"{server}, hosts: ['*']"), bound(route, kind=kind))
    assert line.startswith("MD0043 12:3 ")
    assert heeded in line


@pytest.mark.parametrize(
    ("port", "kind"),
    [("name: tcp-x", "http"), ("name: http-x", "tcp"), ("name: https-x", "http"), ("name: grpc", "tls")],
)
def test_rules_that_the_ports_do_not_heed(port: str, kind: str) -> None:
    route = f"match: [{{sniHosts: [a.default.svc.cluster.local]}}], {TO}" if kind == "tls" else TO
    found = lines(check_bindings, virtual_service(route, hosts="a", kind=kind), service("a", f"{{{port}, port: 80}}"))
    assert [line[:6] for line in found] == ["MD0043"]
    assert "the ports of its hosts" in found[0]


@pytest.mark.parametrize(
    "documents",
    [
        (gateway(f"{HTTP}, hosts: ['*']"), bound()),
        (gateway(f"{HTTP}, {REDIRECT}, hosts: ['*']", f"{HTTPS}, {SIMPLE}, hosts: ['*']"), bound()),
        (gateway(f"{HTTPS}, tls: {{mode: SIMPLE, credentialName: a, httpsRedirect: true}}, hosts: ['*']"), bound()),
        (gateway(f"{HTTP}, hosts: ['other/*', './*']"), bound()),
        (gateway(f"{HTTP}, hosts: ['*']", f"{TCP}, hosts: ['*']"), bound(kind="tcp")),
        # The gateway is not known, or serves other hosts: said by codes of Istio's.
        (bound(kind="tcp"),),
        (gateway(f"{HTTP}, hosts: [b.example]"), bound(kind="tcp")),
        (virtual_service(TO, hosts="a"), service("a", "{name: http, port: 80}, {name: tcp, port: 81}")),
        (virtual_service(TO, hosts="a"), service("a", "{name: metrics, port: 80}")),
        (virtual_service(TO, hosts="b"), service("a", "{name: tcp, port: 80}")),
        (
            bound(more="gateways: [gw, mesh]", hosts="a"),
            gateway(f"{HTTP}, hosts: ['*']"),
            service("a", "{name: tcp, port: 1}"),
        ),
    ],
)
def test_what_is_heeded(documents: tuple[str, ...]) -> None:
    assert codes(check_bindings, *documents) == []


def vs(name: str, *conditions: str, gateway: str = "gw", hosts: str = "a.example", more: str = "") -> str:
    routes = [f"match: [{each}], {TO}" if each else TO for each in conditions]
    return virtual_service(*routes, hosts=hosts, more=f"gateways: [{gateway}]", metadata=f"name: {name}{more}")


def test_a_rule_of_another_takes_it() -> None:
    found = lines(
        shadowed_gateway_rules, vs("a", "{uri: {prefix: /a}}"), vs("b", "{uri: {prefix: /b}}", "{uri: {exact: /a/x}}")
    )
    assert len(found) == 1
    assert found[0].startswith(
        "MD0044 18:5 rule 1 is never used for a.example at gateway default/gw: rule 0 of VirtualService default/a"
    )


def test_the_older_comes_first() -> None:
    newer = vs("a", "{uri: {exact: /a/x}}", more=", creationTimestamp: '2022-01-01T00:00:00Z'")
    older = vs("b", "{uri: {prefix: /a}}", more=", creationTimestamp: '2021-01-01T00:00:00Z'")
    [line] = lines(shadowed_gateway_rules, newer, older)
    assert line.startswith("MD0044 8:5 ")


def test_two_that_take_everything() -> None:
    [line] = lines(shadowed_gateway_rules, vs("a", ""), vs("b", "{uri: {exact: /a}}", ""))
    assert "rule 1 is never used" in line


@pytest.mark.parametrize(
    "others",
    [
        # What takes everything comes last of all.
        (vs("a", ""), vs("b", "{uri: {prefix: /b}}")),
        (vs("a", "{uri: {exact: /a/x}}"), vs("b", "{uri: {prefix: /a}}")),
        (vs("a", "{uri: {prefix: /a}}"), vs("b", "{uri: {prefix: /a}}", hosts="b.example")),
        (vs("a", "{uri: {prefix: /a}}"), vs("b", "{uri: {prefix: /a}}", gateway="other")),
        (vs("a", "{uri: {prefix: /a}}"), vs("b", "{uri: {prefix: /a}}", gateway="mesh")),
        (vs("a", "{uri: {prefix: /a}, gateways: [mesh]}", gateway="gw, mesh"), vs("b", "{uri: {prefix: /a/b}}")),
        (vs("a", "{uri: {prefix: /a}}", "{uri: {prefix: /a/b}}"),),
    ],
)
def test_rules_that_leave_each_other_alone(others: tuple[str, ...]) -> None:
    assert lines(shadowed_gateway_rules, *others) == []


def test_hosts_without_routes_with_an_unreadable_document() -> None:
    assert_needs_all("VirtualService", hosts_without_routes, gateway(f"{HTTP}, hosts: [b.example]"))


@pytest.mark.parametrize(
    ("server", "route", "hint"),
    [
        (f"{HTTP}, {REDIRECT}", bound(more="gateways: [gw, mesh]"), "add a server with protocol HTTPS"),
        (TCP, bound(more="gateways: [gw, mesh]"), "set the server's protocol to HTTP"),
        (HTTP, bound(f"match: [{{port: 8080}}], {TO}"), "use port 80 of the Gateway"),
    ],
)
def test_a_gateway_uses_no_rule(server: str, route: str, hint: str) -> None:
    [line] = lines(check_bindings, gateway(f"{server}, hosts: ['*']"), route)
    assert line.startswith("MD0235")
    assert hint in line


def test_a_server_for_another_namespace_redirects_the_host() -> None:
    second = f"{HTTP.replace('name: http', 'name: second')}, {REDIRECT}, hosts: [other/a.example]"
    assert codes(check_bindings, gateway(f"{HTTP}, hosts: [a.example]", second), bound()) == ["MD0235"]


def test_servers_that_exclude_each_other() -> None:
    second = "port: {number: 9000, name: second, protocol: TCP}"
    assert codes(ignored_servers, gateway(f"{TCP}, hosts: [a.example]", f"{second}, hosts: [b.example]")) == ["MD0236"]
    second = f"{HTTPS.replace('name: https', 'name: second')}, {SIMPLE}"
    first = f"{HTTPS}, {SIMPLE}, hosts: [one/a.example]"
    assert codes(ignored_servers, gateway(first, f"{second}, hosts: [two/a.example]")) == ["MD0236"]
    assert codes(ignored_servers, gateway(first, f"{second}, hosts: [b.example]")) == []


def test_a_more_specific_server_takes_a_host() -> None:
    wide, specific = (gateway(f"{HTTPS}, {SIMPLE}, hosts: ['{each}']") for each in ("*.example", "a.example"))
    gateways = (wide, specific.replace("name: gw", "name: own"))
    assert codes(taken_server_names, *gateways, bound()) == ["MD0235"]
    assert codes(taken_server_names, *gateways, bound(more="gateways: [gw, own]")) == []
    assert codes(taken_server_names, *gateways, bound(hosts="b.example")) == []


def test_a_server_merges_a_wildcard_with_its_host() -> None:
    routes = (bound(hosts="'*'").replace("name: x", "name: all"), bound())
    assert codes(shadowed_gateway_rules, gateway(f"{HTTP}, hosts: [a.example]"), *routes) == ["MD0044"]
    assert codes(shadowed_gateway_rules, gateway(f"{HTTP}, hosts: ['*']"), *routes) == []


def test_a_gateway_that_only_managed_proxies_of_another_namespace_match() -> None:
    labels = "a: b, gateway.istio.io/managed: x, gateway.networking.k8s.io/gateway-name: public"
    managed, server = pod("managed", labels, namespace="edge"), f"{HTTP}, hosts: ['*']"

    assert codes(selects_only_managed_proxies, gateway(server), managed) == ["MD0360"]
    assert codes(selects_only_managed_proxies, gateway(server, namespace="edge"), managed) == []
    assert codes(selects_only_managed_proxies, gateway(server), managed, pod("shared", "a: b")) == []
    assert codes(selects_only_managed_proxies, gateway(server)) == []
