"""VirtualServices beside what they name."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.istio.virtual_services import (
    check_claim_routes,
    check_destination_hosts,
    check_destination_subsets,
    check_gateways,
    conflicting_hosts,
    hosts_without_gateway,
)
from meshd.analysis.analyzers.meshd.gateways import hosts_without_routes
from tests.support.builders.analyzers import deployment, istio, join, pod, service, sorted_findings, summaries
from tests.support.builders.resources import kubernetes_gateway


def route(
    destination: str, *, name: str = "v", others: str = "", hosts: str = "a.example.com", ns: str = "default"
) -> str:
    spec = f"{{hosts: [{hosts}], http: [{{route: [{{destination: {{{destination}}}}}]}}]{others}}}"
    return istio("VirtualService", name, spec, namespace=ns)


SHOP = service("shop", "{port: 80, name: http}")
TWO = service("shop", "{port: 80, name: http}, {port: 81, name: http-b}")
LOST = ["IST0101 VirtualService default/v 4"]


@pytest.mark.parametrize(
    ("destination", "known", "expected"),
    [
        ("host: shop", SHOP, []),
        ("host: shop.default.svc.cluster.local", SHOP, []),
        ("host: shopp", SHOP, LOST),
        ("host: shop, port: {number: 80}", TWO, []),
        ("host: shop, port: {number: 82}", TWO, LOST),
        ("host: shop", TWO, ["IST0112 VirtualService default/v 4"]),
        ("host: 10.0.0.1", SHOP, LOST),
        ("host: shop, port: {number: 80}", SHOP.replace("{port: 80, name: http}", ""), LOST),
    ],
)
def test_destinations(destination: str, known: str, expected: list[str]) -> None:
    assert summaries(check_destination_hosts, route(destination), known) == expected


@pytest.mark.parametrize(
    ("host", "hint"),
    [
        ("shopp", "did you mean shop.default.svc.cluster.local?"),
        ("shop.default", "did you mean shop.default.svc.cluster.local?"),
        ("shop.prod", "the service with this name is shop.default.svc.cluster.local"),
        ("bakery", "that is bakery.default.svc.cluster.local"),
    ],
)
def test_what_was_meant(host: str, hint: str) -> None:
    [finding] = sorted_findings(check_destination_hosts, route(f"host: {host}"), SHOP)
    assert hint in finding.message


def test_mirrors_are_destinations_too() -> None:
    spec = "{hosts: [a.b.c], http: [{route: [{destination: {host: shop}}], mirrors: [{destination: {host: x.b.c}}]}]}"
    assert summaries(check_destination_hosts, istio("VirtualService", "v", spec), SHOP) == LOST
    spec = spec.replace("mirrors: [{destination: {host: x.b.c}}]", "mirror: {host: shop, subset: v1}")
    assert summaries(check_destination_subsets, istio("VirtualService", "v", spec), SHOP) == LOST


def test_of_mirrors_the_same_is_said_once() -> None:
    one = "{route: [{destination: {host: shop}}], mirrors: [{destination: {host: x.b.c, subset: s}}]}"
    source = join(istio("VirtualService", "v", f"{{hosts: [a.b.c], http: [{one},\n {one}]}}"), SHOP)
    assert summaries(check_destination_hosts, source) == LOST
    assert summaries(check_destination_subsets, source) == LOST


def entry(export_to: str, host: str = "out.example.com") -> str:
    spec = f"{{hosts: ['{host}'], ports: [{{number: 80, name: http, protocol: HTTP}}], exportTo: [{export_to}]}}"
    return istio("ServiceEntry", "e", spec, namespace="there")


@pytest.mark.parametrize(
    ("export_to", "rule", "namespace", "known"),
    [
        ("'*'", "", "default", True),
        ("'.'", "", "default", False),
        ("'.'", "", "there", True),
        ("default", "", "default", True),
        ("here", ", exportTo: [here]", "default", True),
        ("here", ", exportTo: ['.']", "default", False),
    ],
)
def test_hosts_that_are_not_shown_to_everybody(export_to: str, rule: str, namespace: str, known: bool) -> None:
    source = join(route("host: out.example.com", others=rule, ns=namespace), entry(export_to))
    assert len(summaries(check_destination_hosts, source)) == (0 if known else 1)


def test_a_wildcard_entry_is_seen_from_the_rules_own_namespace() -> None:
    rule = route("host: x.example.com", others=", exportTo: [here]", ns="there")
    assert summaries(check_destination_hosts, rule, entry("'.'", "*.example.com")) == []
    assert len(summaries(check_destination_hosts, rule, entry("'.'", "x.example.com"))) == 1


def test_a_wildcard_entry_has_its_hosts() -> None:
    assert summaries(check_destination_hosts, route("host: x.example.com"), entry("'*'", "*.example.com")) == []


@pytest.mark.parametrize(
    ("host", "expected"),
    [
        ("mail.example.com, port: {number: 25}", []),
        ("mail.example.com, port: {number: 80}", LOST),
        ("mail.example.com", ["IST0112 VirtualService default/v 4"]),
        ("depot.default.svc.cluster.local, port: {number: 25}", []),
        ("'*.default.svc.cluster.local'", LOST),
    ],
)
def test_entries_say_which_ports_their_hosts_have(host: str, expected: list[str]) -> None:
    """Those of a wildcard too; and a name without a dot is in the entry's own namespace."""
    ports = "{number: 25, name: smtp, protocol: TCP}, {number: 587, name: submit, protocol: TCP}"
    several = istio("ServiceEntry", "e", f"{{hosts: ['*.example.com', depot], ports: [{ports}]}}")
    assert summaries(check_destination_hosts, route(f"host: {host}"), several) == expected


RULE = istio("DestinationRule", "r", "{host: shop, subsets: [{name: v1, labels: {version: v1}}]}")
SIDECARS = route("host: shop, subset: v1", name="inner", hosts="shop")
GATED = route("host: shop", others=", gateways: [g]")


def test_a_gateway_passes_subsets_by() -> None:
    v2 = deployment("d", "app: shop, version: v2")
    shop = service("shop", "{port: 80}", selector="app: shop")
    found = sorted_findings(check_destination_hosts, GATED, SIDECARS, RULE, shop, v2)
    assert [(each.code, each.resource) for each in found] == [("IST0140", "VirtualService default/v")]
    only = deployment("d", "app: shop, version: v1")
    assert summaries(check_destination_hosts, GATED, SIDECARS, RULE, shop, only) == []
    named = GATED.replace("host: shop}", "host: shop, subset: v1}")
    assert summaries(check_destination_hosts, named, SIDECARS, RULE, shop, v2) == []
    assert summaries(check_destination_hosts, route("host: shop"), SIDECARS, RULE, shop, v2) == []


def test_subsets() -> None:
    assert summaries(check_destination_subsets, SIDECARS, RULE, SHOP) == []
    assert len(summaries(check_destination_subsets, SIDECARS, SHOP)) == 1
    assert len(summaries(check_destination_subsets, SIDECARS)) == 1
    assert len(summaries(check_destination_subsets, SIDECARS.replace("subset: v1", "subset: v9"), RULE)) == 1


def gateway(hosts: str, ns: str = "default", selector: str = "a: b") -> str:
    servers = f"servers: [{{port: {{number: 80, name: h, protocol: HTTP}}, hosts: [{hosts}]}}]"
    return istio("Gateway", "g", f"{{selector: {{{selector}}}, {servers}}}", namespace=ns)


@pytest.mark.parametrize(
    ("name", "hosts", "expected"),
    [
        ("g", "a.example.com", []),
        ("default/g", "'*'", []),
        ("./g", "'*.example.com'", []),
        ("g", "./a.example.com", []),
        ("g", "'*/*'", []),
        ("g", "default/a.example.com", []),
        ("g", "prod/a.example.com", ["IST0132"]),
        ("g", "b.example.com", ["IST0132"]),
        ("h", "a.example.com", ["IST0101", "IST0132"]),
        ("prod/g", "a.example.com", ["IST0101", "IST0132"]),
        ("mesh", "b.example.com", []),
        ("x~istio-autogenerated-k8s-gateway~y", "a.example.com", ["IST0165"]),
        ("prod/x~istio-autogenerated-k8s-gateway~y", "a.example.com", ["IST0165"]),
        ("x-istio-autogenerated-k8s-gateway-y", "a.example.com", ["IST0101", "IST0132"]),
    ],
)
def test_gateways(name: str, hosts: str, expected: list[str]) -> None:
    source = join(route("host: shop", others=f", gateways: [{name}]"), gateway(hosts))
    assert sorted(each.code for each in sorted_findings(check_gateways, source)) == expected


def test_a_virtual_service_that_is_broken_is_not_missing_at_its_gateway() -> None:
    good = route("host: shop", others=", gateways: [g]")
    assert summaries(hosts_without_routes, gateway("a.example.com"), good) == []
    assert summaries(hosts_without_routes, gateway("a.example.com"), good.replace("http:", "htpp:")) == []
    assert summaries(hosts_without_routes, gateway("a.example.com")) == ["MD0041 Gateway default/g 4"]


def test_a_gateway_that_is_broken_is_not_missing() -> None:
    broken = gateway("a.example.com").replace("servers:", "serverss:")
    assert summaries(check_gateways, route("host: shop", others=", gateways: [g]"), broken) == []


@pytest.mark.parametrize(
    ("listener", "expected"),
    [("", []), ("hostname: a.example.com", []), ("hostname: '*.example.com'", []), ("hostname: b.c", ["IST0132"])],
)
def test_gateways_of_the_gateway_api(listener: str, expected: list[str]) -> None:
    other = kubernetes_gateway("g", f"{{name: l, port: 80, protocol: HTTP, {listener}}}")
    source = join(route("host: shop", others=", gateways: [g]"), other)
    assert [each.code for each in sorted_findings(check_gateways, source)] == expected


def test_single_hosts_that_no_gateway_serves() -> None:
    two = route("host: shop", others=", gateways: [g]", hosts="a.example.com, b.example.com")
    assert summaries(check_gateways, two, gateway("a.example.com")) == []
    assert summaries(hosts_without_gateway, two, gateway("a.example.com")) == ["MD0080 VirtualService default/v 4"]
    assert summaries(hosts_without_gateway, two, gateway("'*.example.com'")) == []
    assert summaries(hosts_without_gateway, two, gateway("x.example.com")) == []
    with_mesh = two.replace("[g]", "[g, mesh]")
    assert summaries(hosts_without_gateway, with_mesh, gateway("a.example.com")) == []


@pytest.mark.fast_sample(6)
@pytest.mark.parametrize(
    ("one", "two", "conflict"),
    [
        ({}, {}, True),
        ({}, {"hosts": "b.example.com"}, False),
        ({}, {"hosts": "'*.example.com'"}, False),
        ({"hosts": "'*.example.com'"}, {"hosts": "'*.b.example.com'"}, False),
        ({"hosts": "'*.example.com'"}, {"hosts": "'*.example.com'"}, True),
        ({"hosts": "'*.example.com'"}, {"others": ", exportTo: ['.']"}, True),
        ({"hosts": "'*.example.com'", "others": ", exportTo: ['.']"}, {}, True),
        ({"hosts": "'*.example.com'", "others": ", exportTo: ['.']"}, {"others": ", exportTo: ['.']"}, False),
        ({"others": ", exportTo: ['.', '*']"}, {"hosts": "'*.example.com'"}, False),
        ({"hosts": "shop"}, {"hosts": "shop.default.svc.cluster.local"}, True),
        ({"hosts": "shop"}, {"hosts": "shop", "ns": "prod"}, False),
        ({}, {"others": ", gateways: [g]"}, False),
        ({}, {"others": ", gateways: [g, mesh]"}, True),
        ({"others": ", exportTo: ['.']"}, {"others": ", exportTo: ['.']", "ns": "prod"}, False),
        ({"others": ", exportTo: ['.']"}, {"ns": "prod"}, True),
        ({"others": ", exportTo: ['.', prod]"}, {"others": ", exportTo: ['.']", "ns": "prod"}, True),
    ],
)
def test_conflicting_hosts(one: dict[str, str], two: dict[str, str], conflict: bool) -> None:
    found = sorted_findings(
        conflicting_hosts, route("host: x.y.z", name="one", **one), route("host: x.y.z", name="two", **two)
    )
    assert [each.code for each in found] == (["IST0109"] * 2 if conflict else [])


def test_a_conflict_is_told_once_of_each() -> None:
    both = "a.example.com, b.example.com"
    source = join(route("host: x.y.z", name="one", hosts=both), route("host: x.y.z", name="two", hosts=both))
    assert [each.resource for each in sorted_findings(conflicting_hosts, source)] == [
        "VirtualService default/one",
        "VirtualService default/two",
    ]
    itself = route("host: x.y.z", hosts="shop, shop.default.svc.cluster.local")
    assert summaries(conflicting_hosts, itself) == []


CLAIM = (
    "{hosts: [a.example.com], gateways: [g], http: [{match: [{headers: {'@request.auth.claims.group': {exact: x}}}], "
    "route: [{destination: {host: shop}}]}]}"
)


def authentication(selector: str = "", ns: str = "default") -> str:
    chosen = f"selector: {{matchLabels: {{{selector}}}}}, " if selector else ""
    return istio("RequestAuthentication", "r", f"{{{chosen}jwtRules: [{{issuer: i}}]}}", namespace=ns)


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("policy", "verified"),
    [
        ("", False),
        (authentication(), True),
        (authentication("a: b"), True),
        (authentication("a: c"), False),
        (authentication(ns="istio-system"), True),
        (authentication(ns="other"), False),
    ],
)
def test_claims_must_be_verified(policy: str, verified: bool) -> None:
    base = [istio("VirtualService", "v", CLAIM), gateway("'*'"), pod("p", "a: b")]
    expected = [] if verified else ["IST0149 VirtualService default/v 4"]
    assert summaries(check_claim_routes, *base, policy) == expected


def test_claims_are_asked_at_gateways_that_are_there() -> None:
    assert summaries(check_claim_routes, istio("VirtualService", "v", CLAIM), pod("p", "a: b")) == []
    without = CLAIM.replace("headers", "withoutHeaders")
    assert (
        len(summaries(check_claim_routes, istio("VirtualService", "v", without), gateway("'*'"), pod("p", "a: b"))) == 1
    )


HIDDEN = service(
    "vault", "{port: 80, name: http}", namespace="b", metadata="annotations: {networking.istio.io/exportTo: .}"
)


@pytest.mark.parametrize("host", ["vault.b.svc.cluster.local", "vault"])
def test_a_host_that_exists_but_is_not_visible(host: str) -> None:
    [finding] = sorted_findings(check_destination_hosts, route(f"host: {host}"), HIDDEN)
    assert "did you mean" not in finding.message
    assert (
        "vault.b.svc.cluster.local exists in the namespace b, but it is not visible in the namespace" in finding.message
    )
    assert "the annotation networking.istio.io/exportTo of Service b/vault" in finding.message


def test_a_service_entry_that_is_not_exported() -> None:
    hidden = entry(".", "api.example.com")
    [finding] = sorted_findings(check_destination_hosts, route("host: api.example.com"), hidden)
    assert 'exportTo of its ServiceEntry contains only "."' in finding.message


def test_a_missing_mirror_loses_copies() -> None:
    spec = "{hosts: [shop], http: [{route: [{destination: {host: shop}}], mirror: {host: nobody}}]}"
    [finding] = sorted_findings(check_destination_hosts, istio("VirtualService", "v", spec), SHOP)
    assert finding.message.endswith("the proxy cannot mirror requests to it, so the copies are lost")
