"""The findings for ambient configuration, with and without ``ambientOnSidecars``."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.registry import run
from tests.support.builders import ambient as cases
from tests.support.builders.ambient import SETTING, USES, policy, principal, source, to
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource

POD = {"containers": [{"name": "a", "image": "a"}]}
GET = to(methods=["GET"])
MESH = cases.namespace({"istio.io/dataplane-mode": "ambient"}) + cases.waypoint() + cases.service("reviews", USES)
ENTRY = {"hosts": ["api.example"], "ports": [{"name": "http", "number": 80, "protocol": "HTTP"}], "resolution": "DNS"}
TOKENS = {**cases.targets("ServiceEntry/api"), "jwtRules": [{"issuer": "a", "jwksUri": "https://a.example/keys"}]}
REWRITE = {"type": "URLRewrite", "urlRewrite": {"path": {"type": "ReplaceFullPath", "replaceFullPath": "/"}}}


def deployment(annotations: Any = None, **labels: Any) -> str:
    template = {"metadata": {"labels": {"app": "reviews", **labels}, "annotations": annotations or {}}, "spec": POD}
    return resource("Deployment", "reviews", {"template": template})


def test_without_the_setting_the_findings_name_it() -> None:
    found = run(AnalyzerContext(documents(MESH + deployment() + policy("Service/reviews", GET))))
    assert {each.code for each in found if "ambientOnSidecars" in each.message} == {
        "MD0002",
        "MD0064",
        "MD0160",
        "MD0162",
    }


@pytest.mark.fast_sample(4)
@pytest.mark.parametrize(
    ("text", "codes"),
    [
        (deployment() + policy("Service/reviews", GET), ["MD0171"]),
        (
            deployment() + policy("Service/reviews", GET) + policy("reviews", source(principals=principal("waypoint"))),
            [],
        ),
        (deployment() + policy("reviews", GET), ["MD0163"]),
        (deployment(**{"sidecar.istio.io/inject": "false"}), []),
        (
            deployment() + resource("Sidecar", "old", {"egress": [{"hosts": ["./*"]}]}),
            ["IST0167"],
        ),
        (deployment() + policy("reviews", source(principals=principal("waypoint"))), []),
        (deployment() + policy("reviews", source(principals=principal("web"))), ["MD0169"]),
        (deployment() + policy("reviews", source(principals=principal("web")), action="DENY"), ["MD0169"]),
        (deployment() + cases.service("bare", {}, app="reviews") + policy("Service/bare", GET), ["MD0169"]),
        (deployment() + cases.service("bare", {}, app="reviews") + cases.route("bare", "bare"), ["MD0169"]),
        (deployment() + cases.service("bare", {}, app="reviews") + cases.route("reviews", "bare"), []),
        (
            deployment() + cases.route("reviews", "reviews", REWRITE) + policy("Service/reviews", GET),
            ["MD0169", "MD0171"],
        ),
        (
            deployment() + resource("RequestAuthentication", "a", {"jwtRules": TOKENS["jwtRules"]}),
            ["MD0169"],
        ),
        (deployment(**{"istio.io/dataplane-mode": "none"}), []),
        (
            deployment()
            + resource("ServiceEntry", "api", ENTRY, labels=USES)
            + resource("RequestAuthentication", "a", TOKENS),
            ["MD0160"],
        ),
        (
            deployment()
            + resource("HTTPRoute", "a", {"parentRefs": [{"name": "waypoint"}]}, api=f"{cases.GATEWAY_API}/v1"),
            ["MD0062"],
        ),
    ],
    ids=lambda value: "resources" if isinstance(value, str) else ",".join(value),
)
def test_with_the_setting(text: str, codes: list[str]) -> None:
    assert [each.code for each in run(AnalyzerContext(documents(SETTING + MESH + text)))] == codes


HOST = "reviews.default.svc.cluster.local"
ROUTE = {"hosts": [HOST], "http": [{"route": [{"destination": {"host": HOST}}]}]}
ONLY_WAYPOINT = policy("reviews", source(principals=principal("waypoint")))
POOL = {"connectionPool": {"tcp": {"maxConnections": 1}}}
REDIRECT = {"type": "RequestRedirect", "requestRedirect": {"hostname": "a"}}
SECURITY = "security.istio.io/v1"
MESSAGES = {
    "this route changes x-key": policy(
        "Service/reviews", {"when": [{"key": "request.headers[x-key]", "values": ["a"]}]}
    )
    + cases.route(
        "reviews", "reviews", {"type": "RequestHeaderModifier", "requestHeaderModifier": {"remove": ["X-Key"]}}
    ),
    "only in the namespaces of exportTo": resource("VirtualService", "a", {**ROUTE, "exportTo": ["."]}),
    "applies this resource to all callers": resource("DestinationRule", "a", {"host": HOST, "exportTo": ["."]}),
    f"the waypoint of {HOST} ignores": resource("VirtualService", "a", ROUTE, namespace="other"),
    "the rule for the waypoint allows them": ONLY_WAYPOINT
    + resource("VirtualService", "a", {**ROUTE, "gateways": ["a"]}),
    "has no addresses of its own": resource("ServiceEntry", "a", {**ENTRY, "resolution": "NONE"}, labels=USES)
    + policy("ServiceEntry/a", GET),
    "has no waypoint, so Istio ignores": cases.service("bare", {})
    + resource("DestinationRule", "a", {"host": "bare", "trafficPolicy": POOL}),
    "Istio ignores this resource for pods": resource("EnvoyFilter", "a", {"priority": 1}),
    "in Istio they see the waypoint": cases.service("bare", {}) + cases.route("reviews", "bare", REWRITE),
    "Istio checks only those for": cases.service("bare", {})
    + cases.route("reviews", "bare")
    + policy("Service/bare", GET),
    "are checked after this route has responded": cases.route("reviews", "", REDIRECT)
    + resource("RequestAuthentication", "a", {**TOKENS, **cases.targets("Service/reviews")}, api=SECURITY),
    "meshd ignores ambient.istio.io/bypass": deployment({"ambient.istio.io/bypass-inbound-capture": "true"}),
    "with Envoy, calls to a pod IP": deployment({"meshd.dev/envoy": "true"}),
    "Istio ignores DISABLE": deployment(**{"istio.io/dataplane-mode": "ambient"}).replace(
        "name: reviews", "name: reviews, namespace: b"
    )
    + resource("PeerAuthentication", "a", {"mtls": {"mode": "DISABLE"}}, api=SECURITY, namespace="b"),
}


@pytest.mark.fast_sample(5)
@pytest.mark.parametrize("message", MESSAGES)
def test_each_difference_has_its_message(message: str) -> None:
    text = MESSAGES[message] + ("" if "Deployment" in MESSAGES[message] else deployment())
    found = run(AnalyzerContext(documents(SETTING + MESH + text)))
    assert any(each.code == "MD0169" and message in each.message for each in found), found
