"""What is said of a service or workload, and that it is what the proxies do."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.registry import analyze
from meshd.analysis.describe.format import Description, description_text
from meshd.analysis.describe.subject import describe
from meshd.analysis.explain.config import MeshConfiguration, RunningProxy
from meshd.config.model.proxy import ProxyAttributes
from meshd.errors import ConfigError
from meshd.protocol.messages.proxy import NodeStatus
from meshd.protocol.messages.reports import EjectedHost, Ejections
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_service, gateway, joined, resource, virtual_service

SERVICE = app_service("reviews", "{name: http, port: 80, targetPort: 9080}")
LABELS = "{app: reviews, version: %s, security.istio.io/tlsMode: istio}"
BASE = joined(
    SERVICE,
    resource("WorkloadEntry", "reviews-v1", "{address: 10.0.0.3, serviceAccount: reviews}", labels=LABELS % "v1"),
    resource("WorkloadEntry", "reviews-v2", "{address: 10.0.0.4, serviceAccount: reviews}", labels=LABELS % "v2"),
)
ROUTING = joined(
    resource(
        "DestinationRule",
        "reviews",
        "{host: reviews, subsets: [{name: v1, labels: {version: v1}}, {name: v4, labels: {version: v4}}]}",
    ),
    virtual_service("""
  - match: [{headers: {end-user: {exact: jason}}}]
    route: [{destination: {host: reviews, subset: v4}}]
  - route: [{destination: {host: reviews, subset: v1}, weight: 90}, {destination: {host: reviews, subset: v4}, weight: 10}]
"""),
    """
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: door}
spec:
  hosts: [reviews.example]
  gateways: [door]
  http: [{match: [{uri: {prefix: /r}}], route: [{destination: {host: reviews}}]}]
""",
)

DOOR = gateway('{port: {number: 80, name: http, protocol: HTTP}, hosts: ["*"]}', "door", selector="app: door")


def policy(name: str, spec: str, kind: str = "AuthorizationPolicy") -> str:
    return resource(kind, name, spec)


def described(text: str = BASE, name: str = "reviews", namespace: str = "default") -> Description:
    found = documents(text)
    return describe(MeshConfiguration.of(found, complete=True), name, namespace, analyze(found))


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("name", "namespace"),
    [
        ("reviews", "default"),
        ("reviews.default", "other"),
        ("default/reviews", "other"),
        ("reviews.default.svc.cluster.local", "other"),
        ("Reviews.default.svc.cluster.local.", "other"),
        ("reviews", "other"),
    ],
)
def test_a_service_by_all_its_names(name: str, namespace: str) -> None:
    found = described(name=name, namespace=namespace)
    assert (found.kind, found.name) == ("Service", "reviews.default.svc.cluster.local")
    assert [(each.port, each.protocol, each.target) for each in found.ports] == [(80, "HTTP", "9080")]
    assert [(each.name, each.address) for each in found.workloads] == [
        ("reviews-v1", "10.0.0.3"),
        ("reviews-v2", "10.0.0.4"),
    ]
    assert found.surprises == ()


WITH_SETTINGS = resource(
    "VirtualService", "reviews", "{hosts: [reviews], http: [{route: [{destination: {host: reviews}}], %s}]}"
)


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("settings", "shown"),
    [
        ("name: plain", ""),
        ("retries: {attempts: 2}", ""),
        ("timeout: 1500ms", "; timeout 1.5 s"),
        ("retries: {attempts: 0}", "; retries: none"),
        (
            "timeout: 9s, retries: {attempts: 3, retryOn: 5xx, perTryTimeout: 2s}",
            "; timeout 9 s; retries: 3, on 5xx, 2 s for each attempt",
        ),
    ],
)
def test_a_route_shows_its_timeout_and_retries(settings: str, shown: str) -> None:
    (line,) = (each for each in description_text(described(BASE + WITH_SETTINGS % settings), 200, 0) if "->" in each)
    assert line.partition("-> all requests")[2].partition(" (")[0] == shown


@pytest.mark.parametrize(
    ("name", "hint"),
    [
        ("review", r"'review' in the namespace other; did you mean reviews\.default or default/reviews-v1 or"),
        ("reviwes.default", r"name 'reviwes\.default'; did you mean reviews\.default"),
        ("zebra", r"known names: reviews\.default, default/reviews-v1"),
    ],
)
def test_nobody_is_said_with_who_was_meant(name: str, hint: str) -> None:
    with pytest.raises(ConfigError, match=hint):
        described(name=name, namespace="other")


def test_names_with_dots_and_names_of_several() -> None:
    service = "apiVersion: v1\nkind: Service\nmetadata: {name: %s, namespace: %s}\nspec: {ports: [{port: 80}]}"
    places = (("shop.eu", "default"), ("shop", "eu"), ("cart.eu", "prod"), ("twin", "one"), ("twin", "two"))
    text = "\n---\n".join(service % place for place in places)
    found = {
        name: described(text, name).name.removesuffix(".svc.cluster.local")
        for name in ("shop.eu", "prod/cart.eu", "cart.eu")
    }
    assert found == {"shop.eu": "shop.eu", "prod/cart.eu": "cart.eu.prod", "cart.eu": "cart.eu.prod"}
    with pytest.raises(ConfigError, match=r"did you mean twin\.one or twin\.two\?"):
        described(text, "twin")


def test_routes_are_in_the_order_in_which_they_count() -> None:
    inside, outside = described(BASE + ROUTING).routing
    assert (inside.resource, inside.gateways) == ("VirtualService default/reviews", ())
    assert [(rule.match, rule.to) for rule in inside.rules] == [
        ("header end-user: jason", "v4"),
        ("/*", "90 v1, 10 v4"),
    ]
    assert (outside.resource, outside.gateways, outside.hosts) == (
        "VirtualService default/door",
        ("default/door",),
        ("reviews.example",),
    )
    assert [rule.to for rule in outside.rules] == ["all requests"]


def test_a_subset_without_workloads_surprises_and_is_found() -> None:
    found = described(BASE + ROUTING)
    (rule,) = found.destinations
    assert [(each.name, each.workloads) for each in rule.subsets] == [("v1", 1), ("v4", 0)]
    (surprise,) = found.surprises
    assert "the subset v4 of DestinationRule default/reviews (version=v4) has no workload" in surprise
    assert "IST0173" in {each["code"] for each in found.findings}


@pytest.mark.parametrize(
    ("spec", "surprise"),
    [
        ("{}", "AuthorizationPolicy default/p allows no requests"),
        ("{action: DENY, rules: [{}]}", "AuthorizationPolicy default/p denies all requests"),
        ("{selector: {matchLabels: {version: v2}}}", "AuthorizationPolicy default/p allows no requests at reviews-v2"),
        ("{action: DENY}", ""),
        ("{rules: [{}]}", ""),
    ],
)
def test_who_refuses_everybody_is_said_first(spec: str, surprise: str) -> None:
    assert described(BASE + policy("p", spec)).surprises == ((surprise,) if surprise else ())


def test_policies_are_in_the_order_in_which_requests_meet_them() -> None:
    text = (
        BASE
        + policy("allow", "{rules: [{from: [{source: {namespaces: [a]}}]}]}")
        + policy(
            "deny",
            "{action: DENY, selector: {matchLabels: {version: v1}}, rules: [{to: [{operation: {methods: [PUT]}}]}]}",
        )
        + policy("tokens", "{jwtRules: [{issuer: a, jwks: '{\"keys\": []}'}]}", "RequestAuthentication")
        + policy("elsewhere", "{selector: {matchLabels: {app: other}}}")
    )
    found = described(text).policies
    assert [(each.resource.partition("/")[2], each.does, each.only) for each in found] == [
        ("tokens", "", ()),
        ("deny", "denies requests by 1 rule", ("reviews-v1",)),
        ("allow", "allows requests by 1 rule", ()),
    ]


def test_mutual_tls_and_who_says_so() -> None:
    (line,) = described(BASE + policy("strict", "{mtls: {mode: STRICT}}", "PeerAuthentication")).mutual_tls
    assert (line.port, line.mode, line.resource) == (9080, "STRICT", "PeerAuthentication default/strict")
    assert [each.mode for each in described().mutual_tls] == ["PERMISSIVE"]


def test_who_is_overruled() -> None:
    text = resource("PeerAuthentication", "mesh", "{mtls: {mode: STRICT}}", namespace="istio-system")
    found = described(BASE + text + policy("own", "{mtls: {mode: PERMISSIVE}}", "PeerAuthentication"))
    assert [(each.resource, each.does) for each in found.authentications] == [
        ("PeerAuthentication istio-system/mesh", "STRICT"),
        ("PeerAuthentication default/own", "PERMISSIVE"),
    ]
    (line,) = [line for line in description_text(found, 100, 0.0) if "no effect" in line]
    assert line.startswith("  no effect here: PeerAuthentication istio-system/mesh STRICT")


@pytest.mark.parametrize("name", ["istio-system/ingress", "ingress.web-1.istio-system", "ingress"])
def test_a_gateway_that_runs(name: str) -> None:
    config = MeshConfiguration.of(documents(BASE + ROUTING + DOOR), complete=True)
    config.proxies = (ProxyAttributes("gateway", "istio-system", name="ingress", labels=(("app", "door"),)),)
    node = NodeStatus(
        "ingress.web-1", "istio-system", "i", "gateway", "ingress", "", "SYNCED", *[""] * 3, 0, 0, True, ""
    )
    found = describe(config, name, "default", (), (node,))
    assert (found.kind, found.name) == ("gateway", "istio-system/ingress")
    assert [(each.name, each.status) for each in found.workloads] == [("ingress.web-1", "SYNCED")]
    (rules,) = found.routing
    assert rules.hosts == ("reviews.example",)
    assert [(each.match, each.to) for each in rules.rules] == [("/r*", "reviews.default.svc.cluster.local")]
    with pytest.raises(ConfigError, match="istio-system/ingress"):
        describe(config, "nobody", "default")


def test_what_proxies_say_of_a_workload() -> None:
    config = MeshConfiguration.of(documents(BASE), complete=True)
    out = EjectedHost("outbound|80||reviews.default.svc.cluster.local", "10.0.0.3:9080", "5 errors in a row", 20)
    config.ejecting_proxies = (RunningProxy("web.default", ProxyAttributes(), Ejections((out,))),)
    node = NodeStatus("reviews-v1", "default", "reviews", "sidecar", "", "", "STALE", "", "", "", 0.0, 7200.0, True, "")
    found = describe(config, "default/reviews-v1", "default", (), (node,))
    assert (found.kind, found.services) == ("workload", ("reviews.default.svc.cluster.local",))
    (line,) = found.workloads
    assert (line.status, line.certificate_expiry) == ("STALE", 7200.0)
    assert line.ejected == "ejected by web.default after 5 errors in a row, for 20 s more"
    assert "certificate for 2 hours" in " ".join("\n".join(description_text(found, 80, 0.0)).split())


def test_ports_lead_to_where_instances_listen() -> None:
    assert [port.target for port in described().ports] == ["9080"]
    own = """
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: hello}
spec:
  hosts: [hello.example]
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP}]
  endpoints: [{address: 10.0.0.3, ports: {http: 8081}}, {address: 10.0.0.4, ports: {http: 8082}}]
"""
    assert [port.target for port in described(own, "hello.example").ports] == ["8081 or 8082"]


def test_a_mere_client_is_no_service() -> None:
    node = NodeStatus(
        "client.vm.15101", "default", "client", "sidecar", "client", "", "SYNCED", *[""] * 3, 0, 0, True, ""
    )
    with pytest.raises(ConfigError, match="client is a proxy that only sends requests and has no service"):
        describe(MeshConfiguration.of(documents(BASE), complete=True), "client", "default", (), (node,))


def test_nobody_serves_it() -> None:
    assert described(SERVICE).surprises == ("the service has no available workload: calls get 503",)
    (surprise,) = describe(MeshConfiguration.of(documents(SERVICE)), "reviews", "default").surprises
    assert surprise == "no known workload has its labels app=reviews"


def test_a_page_fits_its_width_and_strangers_text_stays_text() -> None:
    found = described(BASE + ROUTING + policy("p", "{}"))
    lines = list(description_text(found, 80, 0.0))
    assert max(map(len, lines)) <= 80
    assert lines[0].startswith("Service reviews.default.svc.cluster.local")
    assert [line for line in lines if line and not line.startswith(" ")][1:] == [
        "Surprises",
        "Ports",
        "Workloads",
        "Routes (the first match applies)",
        "From gateways",
        "Destination rules",
        "Mutual TLS",
        "Policies, in the order in which proxies apply them",
        "Findings",
    ]
    evil = Description("Service", "a\x1b[31m", surprises=("b\x07",))
    assert all(line.isprintable() for line in description_text(evil, 80, 0.0))


@pytest.mark.parametrize("name", ["web-5bbdbd6588-z9vbs", "web-5bbdbd6588-z9vbs.default", "deploy/web"])
def test_a_pod_by_the_names_of_kubectl(name: str) -> None:
    pod = "{apiVersion: v1, kind: Pod, metadata: {name: web-5bbdbd6588-z9vbs}, spec: {containers: [{name: a}]}}"
    assert described(pod, name).name == "default/web-5bbdbd6588-z9vbs"
