"""Routes of the Gateway API, at Gateways and at Services."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.secrets import find_secret
from meshd.protocol.snapshot.filters import Cors
from meshd.protocol.snapshot.matches import MatchKind
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import DirectResponse, Forward, Origin, Redirect, Route
from tests.support.builders.compiled import GATEWAY, compiled, virtual_host
from tests.support.builders.documents import documents
from tests.support.builders.gateway_api import GATEWAY_NAME_LABEL, SERVICES, gateway, grant, route, secret, served
from tests.support.builders.resources import dns_service, resource
from tests.support.mesh.engine import RunningProxy


def streams(snapshot: Snapshot) -> list[tuple[tuple[str, ...], list[str]]]:
    return [
        (chain.match.server_names, [name for name, _ in chain.tcp.clusters])
        for listener in snapshot.listeners
        for chain in listener.chains
        if chain.tcp is not None
    ]


EXPRESSIONS = ", allowedRoutes: {namespaces: {from: Selector, selector: {matchExpressions: [%s]}}}"
HTTP = "{name: http, port: 80, protocol: HTTP%s}"


def test_a_route_without_hosts_has_the_listeners() -> None:
    assert served(gateway(HTTP % ", hostname: '*.example.com'") + route()) == {"http.80": {"*.example.com": ["cart"]}}
    assert served(gateway(HTTP % "") + route()) == {"http.80": {"*": ["cart"]}}


@pytest.mark.parametrize(
    ("listener", "hosts", "found"),
    [
        ("*.example.com", "a.example.com, b.other.com", {"a.example.com"}),
        ("a.example.com", "'*.example.com'", {"a.example.com"}),
        ("*.a.example.com", "'*.example.com'", {"*.a.example.com"}),
        ("a.example.com", "b.example.com", {"*"}),
    ],
)
def test_hosts_are_what_both_have(listener: str, hosts: str, found: set[str]) -> None:
    text = gateway(HTTP % f", hostname: '{listener}'") + route(hosts=hosts)
    assert set(served(text)["http.80"]) == found


def test_listeners_are_told_apart_by_their_hosts() -> None:
    hosts = (("wide", "*.a.com"), ("narrow", "*.b.a.com"))
    listeners = ", ".join(f"{{name: {name}, port: 80, protocol: HTTP, hostname: '{host}'}}" for name, host in hosts)
    wide = gateway(listeners) + route(parent="name: edge, sectionName: wide")
    assert served(wide) == {"http.80": {"*.a.com": ["cart"], "*.b.a.com": []}}
    astray = gateway(listeners) + route(parent="name: edge, sectionName: wide", hosts="x.b.a.com")
    assert served(astray) == {"http.80": {"*.b.a.com": []}}


@pytest.mark.parametrize(
    ("allowed", "taken"),
    [
        ("", False),
        (", allowedRoutes: {namespaces: {from: Same}}", False),
        (", allowedRoutes: {namespaces: {from: All}}", True),
        (", allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {a: b}}}}", True),
        (", allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {a: c}}}}", False),
        (", allowedRoutes: {namespaces: {from: Selector}}", False),
        (
            EXPRESSIONS % "{key: kubernetes.io/metadata.name, operator: In, values: [vault]}",
            True,
        ),
        (
            EXPRESSIONS % "{key: a, operator: Exists}, {key: a, operator: NotIn, values: [b]}",
            False,
        ),
        (", allowedRoutes: {namespaces: {from: All}, kinds: [{kind: GRPCRoute}]}", False),
    ],
)
def test_whose_routes_are_taken(allowed: str, taken: bool) -> None:
    space = "---\napiVersion: v1\nkind: Namespace\nmetadata: {name: vault, labels: {a: b}}\n"
    text = gateway(HTTP % allowed) + space
    text += route(namespace="vault", parent="name: edge, namespace: shop", to="{name: gold, port: 80}")
    assert served(text) == {"http.80": {"*": ["gold"] if taken else []}}


@pytest.mark.parametrize(
    ("parent", "taken"),
    [
        ("name: edge", True),
        ("name: edge, sectionName: http", True),
        ("name: edge, sectionName: other", False),
        ("name: edge, port: 80", True),
        ("name: edge, port: 81", False),
        ("name: other", False),
        ("name: edge, namespace: vault", False),
    ],
)
def test_what_a_parent_reference_says(parent: str, taken: bool) -> None:
    assert served(gateway(HTTP % "") + route(parent=parent)) == {"http.80": {"*": ["cart"] if taken else []}}


@pytest.mark.parametrize(
    ("gateways", "wanted", "taken"), [("All", "All", True), ("None", "All", False), ("All", "None", False)]
)
def test_a_route_may_leave_the_gateway_to_others(gateways: str, wanted: str, taken: bool) -> None:
    at = gateway("{name: http, port: 80, protocol: HTTP}", more=f", defaultScope: {gateways}")
    anywhere = route(hosts="a.com").replace("parentRefs: [{name: edge}]", f"useDefaultGateways: {wanted}")
    assert ("a.com" in served(SERVICES + at + anywhere)["http.80"]) is taken


def test_backends_elsewhere_need_a_grant() -> None:
    text = gateway(HTTP % "") + route(to="{name: gold, namespace: vault, port: 80}")
    assert served(text)["http.80"] == {"*": ["not-permitted"]}
    for to in ("kind: Service", "kind: Service, name: gold"):
        assert served(text + grant("HTTPRoute", to))["http.80"] == {"*": ["gold"]}
    for kind, to in (
        ("HTTPRoute", "kind: Service, name: other"),
        ("GRPCRoute", "kind: Service"),
        ("HTTPRoute", "kind: Secret"),
    ):
        assert served(text + grant(kind, to))["http.80"] == {"*": ["not-permitted"]}
    several = grant("HTTPRoute", "kind: Service}, {group: a, kind: A")
    several = several.replace("from: [", "from: [{group: a, kind: A, namespace: a}, ")
    assert served(text + several)["http.80"] == {"*": ["gold"]}
    assert served(text + several.replace("shop", "other"))["http.80"] == {"*": ["not-permitted"]}


def proxy_of(name: str, namespace: str) -> ProxyAttributes:
    return ProxyAttributes(kind="gateway", namespace=namespace, labels=((GATEWAY_NAME_LABEL, name),))


def test_which_proxies_serve_it() -> None:
    text = gateway(HTTP % "") + route()
    named, other = proxy_of("edge", "shop"), proxy_of("else", "shop")
    assert served(text, named) == served(text) != {}
    assert (
        served(text, other) == served(text, ProxyAttributes(kind="gateway", labels=(("istio", "egressgateway"),))) == {}
    )


def test_of_namesakes_a_proxy_serves_the_one_of_its_own_namespace() -> None:
    other = gateway(HTTP % "").replace("namespace: shop", "namespace: vault")
    text = gateway(HTTP % "") + route() + other
    text += route(name="s", namespace="vault", to="{name: gold, port: 80}")
    assert served(text, proxy_of("edge", "shop")) == {"http.80": {"*": ["cart"]}}
    assert served(text, proxy_of("edge", "vault")) == {"http.80": {"*": ["gold"]}}
    assert served(text, proxy_of("edge", "elsewhere")) == served(text)


@pytest.mark.parametrize("controller", ["example.com/other", "istio.io/gateway-controller"])
def test_a_class_of_somebody_else_is_left_to_him(controller: str) -> None:
    declared = resource("GatewayClass", "istio", f"{{controllerName: {controller}}}")
    assert bool(served(gateway(HTTP % "") + route() + declared)) == controller.startswith("istio.io")


HTTPS = "{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: cert%s}]}}"


def test_certificates_of_the_gateways_namespace() -> None:
    text = gateway(HTTPS % "") + route() + secret("shop")
    snapshot = compiled(SERVICES + text, GATEWAY)
    [chain] = [chain for listener in snapshot.listeners for chain in listener.chains]
    assert chain.tls is not None
    name = chain.tls.certificate
    assert name == "kubernetes-gateway://shop/cert"
    [reference] = snapshot.secrets
    assert reference.name == name
    assert reference.version
    mesh = Mesh.of(documents(text))
    for namespace, may in (("istio-system", True), ("shop", True), ("vault", False)):
        asker = ProxyAttributes(kind="gateway", namespace=namespace, labels=GATEWAY.labels)
        found = find_secret(mesh.secrets, asker, name, mesh.gateway_secrets)
        assert (found is not None) == may
    stranger = "kubernetes-gateway://vault/cert"
    assert (
        find_secret(Mesh.of(documents(text + secret("vault"))).secrets, GATEWAY, stranger, mesh.gateway_secrets) is None
    )


def test_certificates_elsewhere_need_a_grant() -> None:
    text = gateway(HTTPS % ", namespace: vault") + route() + secret("vault")
    assert served(text) == {}
    assert list(served(text + grant("Gateway", "kind: Secret, name: cert"))) == [
        "https.443.default.edge~istio-autogenerated-k8s-gateway~https.shop"
    ]


def test_streams() -> None:
    passed = "{name: tls, port: 443, protocol: TLS, hostname: '*.a.com', tls: {mode: Passthrough}}"
    text = gateway(passed) + route(kind="TLSRoute", hosts="x.a.com, y.b.com")
    cart = ["outbound|80||cart.shop.svc.cluster.local"]
    assert streams(compiled(SERVICES + text, GATEWAY)) == [(("x.a.com",), cart)]
    text = gateway("{name: tcp, port: 5432, protocol: TCP}") + route(kind="TCPRoute")
    assert streams(compiled(SERVICES + text, GATEWAY)) == [((), cart)]
    ended = "{name: tls, port: 443, protocol: TLS, tls: {mode: Terminate, certificateRefs: [{name: cert}]}}"
    text = gateway(ended) + route(kind="TLSRoute", hosts="x.a.com")
    assert streams(compiled(SERVICES + text, GATEWAY)) == [(("x.a.com",), cart)]


def test_each_route_of_a_listener_that_terminates_tls_has_the_names_it_asks_for() -> None:
    ended = "{name: tls, port: 443, protocol: TLS, hostname: '*.a.com', tls: {certificateRefs: [{name: cert}]}}"
    text = gateway(ended) + route(kind="TLSRoute", hosts="x.a.com, y.a.com")
    text += route(name="s", kind="TLSRoute", hosts="'*.a.com', y.a.com, a.org", to="{name: pay, port: 80}")
    assert streams(compiled(SERVICES + text, GATEWAY)) == [
        (("x.a.com", "y.a.com"), ["outbound|80||cart.shop.svc.cluster.local"]),
        (("*.a.com",), ["outbound|80||pay.shop.svc.cluster.local"]),
    ]


def test_connections_for_a_listener_with_the_host_are_not_passed_on_by_a_wider_one() -> None:
    passed = "{name: tls, port: 443, protocol: TLS, hostname: '*.a.com', tls: {mode: Passthrough}}"
    text = gateway(f"{passed}, {HTTPS.replace('name: https', 'name: https, hostname: x.a.com') % ''}")
    text += route() + route(name="s", kind="TLSRoute", hosts="x.a.com, y.a.com", to="{name: pay, port: 80}")
    found = compiled(SERVICES + text + secret("shop"), GATEWAY)
    assert streams(found) == [(("y.a.com",), ["outbound|80||pay.shop.svc.cluster.local"])]
    assert [chain.match.server_names for each in found.listeners for chain in each.chains if chain.http] == [
        ("x.a.com",)
    ]


def test_calls_of_grpc() -> None:
    text = f"""{gateway(HTTP % "")}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {{name: calls, namespace: shop}}
spec:
  parentRefs: [{{name: edge}}]
  rules:
  - matches: [{{method: {{service: a.B, method: C}}}}, {{method: {{service: a.B}}}}, {{method: {{method: D}}}}]
    backendRefs: [{{name: cart, port: 80}}]
  - backendRefs: [{{name: pay, port: 80}}]
"""
    [table] = compiled(SERVICES + text, GATEWAY).route_tables
    paths = [route.match.path and route.match.path.value for route in table.virtual_hosts[0].routes]
    assert paths == ["/a.B/C", "/a.B", "/[^/]+/D", None]
    [empty] = compiled(SERVICES + text.partition("  rules:")[0], GATEWAY).route_tables
    assert [host.name for host in empty.virtual_hosts] == ["blackhole:80"]


def test_a_gateway_responds_to_preflights_of_all_origins() -> None:
    """Also to those that the filter does not allow (``HTTPCORSFilter.allowOrigins``)."""
    text = f"""{gateway(HTTP % "")}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {{name: r, namespace: shop}}
spec:
  parentRefs: [{{name: edge}}]
  rules:
  - filters: [{{type: CORS, cors: {{allowOrigins: ["https://example.com"]}}}}]
    backendRefs: [{{name: cart, port: 80}}]
"""
    [table] = compiled(SERVICES + text, GATEWAY).route_tables
    [cors] = table.virtual_hosts[0].routes[0].filters
    assert isinstance(cors, Cors)
    assert not cors.forward_unmatched_preflights


MESH_SERVICES = "".join(
    resource(
        "Service",
        name,
        f"{{clusterIP: 10.0.0.{number}, ports: [{{port: 80, name: http}}, {{port: 8080, name: http-alt}}]}}",
        namespace=namespace,
    )
    for number, (namespace, name) in enumerate([("shop", "cart"), ("shop", "cart-v2"), ("web", "front")], 1)
)

ROUTE = """
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: %(name)s, namespace: %(namespace)s, creationTimestamp: "%(age)s"}
spec:
  parentRefs: [{group: "", kind: Service, name: cart, namespace: shop%(parent)s}]
  rules: %(rules)s
"""


def mesh_route(
    rules: str, *, name: str = "r", namespace: str = "shop", parent: str = "", age: str = "2024-01-01T00:00:00Z"
) -> str:
    return ROUTE % {"name": name, "namespace": namespace, "parent": parent, "rules": rules, "age": age}


def to(name: str = "cart-v2", more: str = "") -> str:
    return f"backendRefs: [{{name: {name}, namespace: shop, port: 8080{more}}}]"


def routes(
    text: str, *, seen_from: str = "shop", port: int = 80, host: str = "cart.shop.svc.cluster.local"
) -> tuple[Route, ...]:
    """The routes of a host in one table."""
    snapshot = compiled(MESH_SERVICES + text, ProxyAttributes(namespace=seen_from))
    return virtual_host(snapshot, str(port), f"{host}:{port}").routes


def clusters(text: str, **where: Any) -> list[str]:
    return [
        each.cluster
        for mesh_route in routes(text, **where)
        if isinstance(mesh_route.action, Forward)
        for each in mesh_route.action.clusters
    ]


OWN = "outbound|80||cart.shop.svc.cluster.local"
OTHER = "outbound|8080||cart-v2.shop.svc.cluster.local"


def test_a_services_own_route_is_for_all() -> None:
    text = mesh_route(f"[{{{to()}}}]")
    assert clusters(text) == clusters(text, seen_from="web") == [OTHER]


def test_a_clients_route_is_for_its_namespace_and_precedes() -> None:
    text = mesh_route(f"[{{{to()}}}]", name="own") + mesh_route(
        f"[{{{to('front')}}}]", name="theirs", namespace="web", age="2025-01-01T00:00:00Z"
    )
    assert clusters(text, seen_from="shop") == [OTHER]
    assert clusters(text, seen_from="web") == ["outbound|8080||front.shop.svc.cluster.local"]
    assert clusters(text, seen_from="elsewhere") == [OTHER]
    foreign = mesh_route(f"[{{{to()}}}]", namespace="web")
    assert clusters(foreign, seen_from="elsewhere") == [OWN]


def test_a_parents_port_is_the_only_one() -> None:
    text = mesh_route(f"[{{{to()}}}]", parent=", port: 8080")
    assert clusters(text, port=80) == [OWN]
    assert clusters(text, port=8080) == [OTHER]


def test_the_most_specific_rule_goes_first_whatever_route_it_is_of() -> None:
    young = mesh_route(
        "[{matches: [{path: {type: Exact, value: /a}}, {path: {value: /a/long}}], " + to() + "}]",
        name="young",
        age="2025-01-01T00:00:00Z",
    )
    old = mesh_route(
        "[{matches: [{path: {type: RegularExpression, value: /a.*}}, {path: {value: /a}}, {method: GET}, "
        "{headers: [{name: X, value: z}]}, {queryParams: [{name: q, value: '1'}]}], " + to() + "}, {" + to() + "}]",
        name="old",
    )
    assert [mesh_route.origin for mesh_route in routes(young + old)] == [
        Origin("HTTPRoute shop/young", 0, 0),
        Origin("HTTPRoute shop/young", 0, 1),
        Origin("HTTPRoute shop/old", 0, 1),
        Origin("HTTPRoute shop/old", 0, 2),
        Origin("HTTPRoute shop/old", 0, 3),
        Origin("HTTPRoute shop/old", 0, 4),
        Origin("HTTPRoute shop/old", 0, 0),
        Origin("HTTPRoute shop/old", 1, -1),
    ]


def test_prefixes_end_with_a_segment() -> None:
    [first, _] = routes(mesh_route("[{matches: [{path: {value: /a}}], " + to() + "}, {" + to() + "}]"))
    assert first.match.path is not None
    assert (first.match.path.kind, first.match.path.value) == (MatchKind.PATH_PREFIX, "/a")


@pytest.mark.parametrize(
    "rule",
    [
        "{}",
        "{" + to(more=", weight: 0") + "}",
        "{filters: [{type: ExtensionRef, extensionRef: {group: a, kind: B, name: c}}]}",
    ],
    ids=["no backend", "no weight", "a filter that there is not"],
)
def test_nobody_to_send_to_is_an_error(rule: str) -> None:
    [only] = routes(mesh_route(f"[{rule}]"))
    assert isinstance(only.action, DirectResponse)
    assert (only.action.status, "ExtensionRef of HTTPRoute shop/r" in only.action.reason) == (500, "filters" in rule)


def test_a_backend_that_does_not_exist_keeps_its_share() -> None:
    backends = "{name: cart-v2, port: 8080, weight: 3}, {name: nobody, port: 80}, {name: front, kind: Pod}"
    [only] = routes(mesh_route(f"[{{backendRefs: [{backends}]}}]"))
    assert isinstance(only.action, Forward)
    assert only.action.missing_cluster_status == 500
    assert [(each.cluster, each.weight) for each in only.action.clusters] == [
        (OTHER, 3),
        ("outbound|80||nobody.shop.svc.cluster.local", 1),
        ("outbound|80||not-a-backend.invalid", 1),
    ]


def test_what_filters_do() -> None:
    edits = "{set: [{name: X-A, value: one}, {name: x-a, value: two}], add: [{name: b, value: c}], remove: [D]}"
    [only] = routes(
        mesh_route(
            f"[{{filters: [{{type: RequestHeaderModifier, requestHeaderModifier: {edits}}}, "
            "{type: ResponseHeaderModifier, responseHeaderModifier: {remove: [E]}}, "
            "{type: URLRewrite, urlRewrite: {hostname: other.example, path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}], "
            "timeouts: {request: 4s, backendRequest: 2s}, retry: {codes: [503], attempts: 4}, " + to() + "}]"
        )
    )
    assert (only.request_headers.set, only.request_headers.add) == ((("x-a", "one"),), (("b", "c"),))
    assert (only.request_headers.remove, only.response_headers.remove) == (("d",), ("e",))
    assert isinstance(only.action, Forward)
    assert (only.action.rewrite.prefix, only.action.rewrite.host) == ("/", "other.example")
    assert only.action.timeout == 4
    assert only.action.retry is not None
    assert (only.action.retry.attempts, only.action.retry.per_try_timeout) == (4, 2)
    assert only.action.retry.status_codes == (503,)


def test_one_try_has_the_time_of_one() -> None:
    [only] = routes(mesh_route("[{timeouts: {request: 4s, backendRequest: 2s}, " + to() + "}]"))
    assert isinstance(only.action, Forward)
    assert only.action.timeout == 2


@pytest.mark.parametrize(
    ("redirect", "wanted"),
    [
        ("{}", Redirect(302, port_from_request=True)),
        ("{scheme: https, statusCode: 301}", Redirect(301, scheme="https", port=443)),
        ("{port: 8443, hostname: a.example}", Redirect(302, host="a.example", port=8443)),
        ("{path: {type: ReplaceFullPath, replaceFullPath: /x}}", Redirect(302, port_from_request=True, path="/x")),
        (
            "{path: {type: ReplacePrefixMatch, replacePrefixMatch: /x}}",
            Redirect(302, port_from_request=True, prefix="/x"),
        ),
    ],
)
def test_redirects(redirect: str, wanted: Redirect) -> None:
    [only] = routes(mesh_route(f"[{{filters: [{{type: RequestRedirect, requestRedirect: {redirect}}}]}}]"))
    assert only.action == wanted


@pytest.mark.parametrize(
    ("redirect", "location"),
    [
        ("{scheme: https}", "https://shop.example/cart"),
        ("{scheme: https, port: 8443}", "https://shop.example:8443/cart"),
        ("{hostname: new.example}", "http://new.example:8080/cart"),
    ],
)
async def test_a_redirect_to_another_scheme_drops_the_port_of_the_listener(nursery, autojump_clock, redirect, location):
    rule = f"{{filters: [{{type: RequestRedirect, requestRedirect: {redirect}}}]}}"
    text = gateway("{name: http, port: 8080, protocol: HTTP}") + resource(
        "HTTPRoute", "r", f"{{parentRefs: [{{name: edge}}], rules: [{rule}]}}", namespace="shop"
    )
    proxy = await RunningProxy.start(nursery, compiled(text, GATEWAY))
    got = await proxy.client.get(proxy.address("0.0.0.0_8080"), "/cart", host="shop.example:8080")
    assert (got.status, got.header("location")) == (302, location)


def test_the_hosts_of_a_service_entry_are_parents_too() -> None:
    entry = dns_service("far", "a.example, b.example", namespace="shop") + route(
        parent="group: networking.istio.io, kind: ServiceEntry, name: far",
        to="{group: networking.istio.io, kind: Hostname, name: c.example, port: 443}",
    )
    for host in ("a.example", "b.example"):
        assert clusters(entry, host=host) == ["outbound|443||c.example"]


def test_a_retry_has_one_attempt_by_default() -> None:
    [only] = routes(mesh_route("[{retry: {codes: [503]}, " + to() + "}]"))
    assert isinstance(only.action, Forward)
    assert only.action.retry is not None
    assert only.action.retry.attempts == 1
