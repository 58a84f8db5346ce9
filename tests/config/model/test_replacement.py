"""A gateway that replaces Istio's gets all that is written for that one, and no other gateway does."""

from __future__ import annotations

import attrs
import pytest

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.registry import run
from meshd.config.compiler.policies.authz import _with_replacements
from meshd.config.model.gateway_api.infrastructure import MANAGED, MANAGED_BY
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.replacement import REPLACES, with_default_labels
from meshd.config.model.secrets import find_secret
from meshd.config.yaml.document import Origin
from meshd.control.sources.sidecars.workloads import Workload
from meshd.protocol.messages.proxy import Registration
from tests.support.builders.analysis import explained, fresh_findings
from tests.support.builders.compiled import compiled
from tests.support.builders.documents import documents
from tests.support.builders.envoy_filters import login
from tests.support.builders.resources import app_service, resource

INGRESS = {"istio": "ingressgateway"}
APP = {"app": "istio-ingressgateway"}
CHART = {**INGRESS, "app": "meshd-gateway", "meshd.dev/proxy": "gateway"}
GATEWAY_API = "gateway.networking.k8s.io/v1"
SERVICE = app_service("web", "{name: http, port: 80}")


def gateway(namespace, labels):
    return ProxyAttributes("gateway", namespace, labels=labels.items())


def listener(selector, port=80):
    server = {"port": {"number": port, "name": "http", "protocol": "HTTP"}, "hosts": ["*"]}
    return resource("Gateway", f"port-{port}", {"selector": selector, "servers": [server]})


def route(**first):
    rules = [
        {"match": [first or {"port": 1}], "directResponse": {"status": 403}},
        {"route": [{"destination": {"host": "web"}}]},
    ]
    return resource("VirtualService", "site", {"hosts": ["site.test"], "gateways": ["port-80"], "http": rules})


def policy(kind, selector, namespace="istio-system", field="selector", **spec):
    return resource(kind, "edge", {field: {"matchLabels": selector}, **spec}, namespace=namespace)


def pod(name, namespace, labels):
    spec = {"containers": [{"name": "istio-proxy", "image": "proxy"}]}
    return resource("Pod", name, spec, api="v1", namespace=namespace, labels=labels)


SITE = SERVICE + listener(INGRESS)
KINDS = {
    "Gateway": lambda labels: listener(labels, 81),
    "AuthorizationPolicy": lambda labels: policy("AuthorizationPolicy", labels),
    "RequestAuthentication": lambda labels: policy(
        "RequestAuthentication", labels, jwtRules=[{"issuer": "a", "jwksUri": "https://a.test/keys"}]
    ),
    "Telemetry": lambda labels: policy(
        "Telemetry",
        labels,
        accessLogging=[{"providers": [{"name": "envoy"}], "filter": {"expression": "response.code > 400"}}],
    ),
    "WasmPlugin": lambda labels: policy("WasmPlugin", labels, url="oci://a.test/login", phase="AUTHN"),
    "DestinationRule": lambda labels: policy(
        "DestinationRule",
        labels,
        field="workloadSelector",
        host="web.default.svc.cluster.local",
        trafficPolicy={"tls": {"mode": "SIMPLE"}},
    ),
    "EnvoyFilter": lambda labels: resource(
        "EnvoyFilter",
        "edge",
        {"workloadSelector": {"labels": labels}, "configPatches": [login("GATEWAY")]},
        namespace="istio-system",
    ),
}
PROXIES = {
    gateway("meshd-system", CHART): True,
    gateway("istio-system", with_default_labels("edge", INGRESS)): True,
    gateway("istio-system", with_default_labels("edge", {**INGRESS, "app": "edge"})): False,
    gateway("meshd-system", {**CHART, REPLACES: "none"}): False,
}


@pytest.mark.fast_sample(8)
@pytest.mark.parametrize(
    "labels", [APP, {**INGRESS, "release": "istio", "app.kubernetes.io/name": "istio-ingressgateway"}]
)
@pytest.mark.parametrize("kind", [*KINDS, "sourceLabels"])
def test_each_kind_selects_exactly_the_replacements(kind, labels):
    more = route() + KINDS[kind](labels) if kind in KINDS else route(sourceLabels=labels)
    before, after = documents(SITE + route()), documents(SITE + more)
    assert {proxy: compiled(before, proxy) != compiled(after, proxy) for proxy in PROXIES} == PROXIES


def test_a_replacement_has_the_rules_of_the_namespace_but_not_its_secrets():
    proxy = gateway("meshd-system", CHART)
    assert compiled(SITE + route(sourceNamespace="istio-system"), proxy) != compiled(SITE + route(), proxy)
    secret = (
        "{apiVersion: v1, kind: Secret, metadata: {name: tls, namespace: istio-system}, stringData: {key: private}}"
    )
    secrets = Mesh.of(documents(secret)).secrets
    for name in ("kubernetes://tls", "kubernetes://istio-system/tls"):
        assert find_secret(secrets, gateway("istio-system", CHART), name)
        assert not find_secret(secrets, proxy, name)


@pytest.mark.parametrize(("namespace", "applies"), [("meshd-system", True), ("shop", False)])
def test_only_operators_can_replace_a_gateway_of_another_namespace(namespace, applies):
    proxy = gateway(namespace, {**CHART, REPLACES: "public.edge"})
    protected = SITE + policy("AuthorizationPolicy", {"app": "public"}, "edge")
    assert (compiled(protected, proxy) != compiled(SITE, proxy)) == applies


PRINCIPAL = "cluster.local/ns/istio-system/sa/istio-ingressgateway-service-account"


@pytest.mark.parametrize(
    ("action", "rule", "others"),
    [
        ("DENY", {"from": [{"source": {"principals": [PRINCIPAL]}}]}, "ALLOW"),
        ("DENY", {"from": [{"source": {"principals": ["*/istio-ingressgateway-service-account"]}}]}, "ALLOW"),
        ("DENY", {"from": [{"source": {"namespaces": ["istio-*"]}}]}, "ALLOW"),
        ("DENY", {"from": [{"source": {"serviceAccounts": ["istio-system/istio-ingressgateway"]}}]}, "ALLOW"),
        ("DENY", {"when": [{"key": "source.principal", "values": [PRINCIPAL]}]}, "ALLOW"),
        ("ALLOW", {"from": [{"source": {"notPrincipals": [PRINCIPAL]}}]}, "ALLOW"),
        ("ALLOW", {"when": [{"key": "source.namespace", "notValues": ["istio-system"]}]}, "ALLOW"),
        ("ALLOW", {"from": [{"source": {"principals": [PRINCIPAL]}}]}, "DENY"),
        ("DENY", {"from": [{"source": {"notPrincipals": [PRINCIPAL]}}]}, "DENY"),
    ],
)
def test_a_replacement_inherits_denials_and_no_permissions(action, rule, others):
    text = resource("AuthorizationPolicy", "reviews", {"action": action, "rules": [rule]})
    assert explained(text, "http://reviews.default/", from_="meshd-system/meshd-gateway").verdict.name == "DENY"
    assert explained(text, "http://reviews.default/", from_="shop/client").verdict.name == others


INSTALLED = pod("new", "meshd-system", CHART) + app_service(
    "meshd-gateway", "{name: http, port: 80}", namespace="meshd-system"
)


def test_explain_applies_the_policy():
    for more, verdict in (("", "ALLOW"), (policy("AuthorizationPolicy", APP), "DENY")):
        text = INSTALLED + SITE + route() + more
        assert explained(text, "http://site.test/", through="ingressgateway").verdict.name == verdict


@pytest.mark.parametrize(
    ("text", "codes"),
    [
        (policy("AuthorizationPolicy", APP) + listener(APP), set()),
        (listener(INGRESS, 8080), {"IST0162"}),
        (listener(INGRESS, 31400), {"IST0162"}),
        (pod("old", "edge", INGRESS) + policy("AuthorizationPolicy", INGRESS, "edge"), {"MD0181"}),
        (
            policy("AuthorizationPolicy", APP, action="DENY", rules=[{"to": [{"operation": {"ports": ["8080"]}}]}]),
            {"MD0181"},
        ),
    ],
    ids=["complete", "target port", "other port", "policy in another namespace", "policy for a target port"],
)
def test_analyze_reports_what_does_not_carry_over(text, codes):
    found = {each.code for each in run(AnalyzerContext.of(documents(INSTALLED + text), complete=True))}
    assert found & {"IST0101", "IST0127", "IST0162", "MD0181"} == codes


def api_gateway(name, **annotations):
    spec = {"gatewayClassName": name, "listeners": [{"name": "http", "port": 80, "protocol": "HTTP"}]}
    return resource("Gateway", "staff", spec, api=GATEWAY_API, annotations=annotations)


@pytest.mark.parametrize(
    ("text", "is_shared", "is_reported"),
    [
        (api_gateway("istio"), False, False),
        (
            api_gateway("istio") + resource("GatewayClass", "istio", {"controllerName": "istio.io/gateway-controller"}),
            False,
            True,
        ),
        (api_gateway("cloud-internal"), False, True),
        (api_gateway("meshd", **{"networking.istio.io/service-type": "ClusterIP"}), False, False),
        (api_gateway("meshd"), True, False),
        (api_gateway("istio", **{"meshd.dev/shared-gateway": "true"}), True, False),
    ],
    ids=["istio", "class of Istio", "unknown class", "internal", "meshd", "annotation"],
)
def test_in_a_cluster_the_shared_gateway_serves_no_foreign_class(text, is_shared, is_reported):
    proxy = gateway("meshd-system", CHART)
    in_cluster = tuple(attrs.evolve(each, origin=Origin(f"kubernetes://{each.name}")) for each in documents(text))
    assert compiled(text, proxy).listeners
    assert bool(compiled(in_cluster, proxy).listeners) == is_shared
    assert any("starts no proxy" in each.message for each in fresh_findings(in_cluster)) == is_reported


@pytest.mark.parametrize(
    ("labels", "is_selected"),
    [
        ({MANAGED: MANAGED_BY}, False),
        ({MANAGED: MANAGED_BY, **APP}, True),
        ({MANAGED: MANAGED_BY, **INGRESS}, True),
        ({}, True),
    ],
    ids=["deployed", "with the label", "replacement", "started by an operator"],
)
def test_the_default_name_does_not_select_the_deployed_proxies_of_a_gateway(labels, is_selected):
    labels = {"gateway.networking.k8s.io/gateway-name": "staff", **labels}
    registration = Registration(kind="gateway", service="istio-ingressgateway", labels=tuple(labels.items()))
    proxy = gateway("default", dict(Workload("default", "staff-istio", "node", registration).labels))
    text = api_gateway("istio")
    assert (compiled(text + policy("AuthorizationPolicy", APP), proxy) != compiled(text, proxy)) == is_selected


def test_a_shared_gateway_refuses_routes_whose_policy_selects_the_name_of_their_gateway():
    rules = {"parentRefs": [{"name": "staff"}], "rules": [{"backendRefs": [{"name": "web", "port": 80}]}]}
    text = INSTALLED + SERVICE + api_gateway("istio") + resource("HTTPRoute", "web", rules)
    protection = policy("AuthorizationPolicy", {"gateway.networking.k8s.io/gateway-name": "staff"}, "default")
    for more, is_allowed in (("", True), (protection, False)):
        assert (
            explained(text + more, "http://site.test/", through="ingressgateway").verdict.name == "ALLOW"
        ) == is_allowed


@pytest.mark.parametrize(
    ("key", "value", "owner", "is_named"),
    [
        ("source.serviceAccount", "istio-ingressgateway", "istio-system", True),
        ("source.serviceAccount", "istio-ingressgateway", "shop", False),
        ("source.principal", "istio-ingressgateway", "istio-system", False),
        ("source.principal", f"spiffe://{PRINCIPAL}", "shop", True),
    ],
)
def test_the_ways_to_name_a_replaced_gateway(key, value, owner, is_named):
    assert (_with_replacements(key, (value,), owner, ()) != (value,)) == is_named


def test_a_gateway_is_recognized_by_a_suffix_among_other_values():
    values = "*/web", "*-ingressgateway-service-account"
    assert _with_replacements("source.principal", values, "shop", ()) != values
