"""Which protections are meant for a workload of another namespace, and which only wait for their own."""

from __future__ import annotations

import pytest

from meshd.analysis.protections.findings import standalone_findings, with_bypass_errors
from meshd.analysis.protections.placement import find_misplaced
from meshd.config.documents.source import read_entries
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.loader import Loader
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource
from tests.support.builders.scopes import HASH

WEB, INGRESS = "app: web", "istio: ingressgateway"
GATEWAY = ProxyAttributes("gateway", "istio-system", labels=[("istio", "ingressgateway")])
DENY = "action: DENY, rules: [{}]"
ALL = "all namespaces"


def sidecar(namespace, app="web"):
    return ProxyAttributes(namespace=namespace, labels=[("app", app), ("meshd.dev/service", app)])


def policy(namespace, selector=WEB, kind="AuthorizationPolicy", fields=DENY, **more):
    chosen = f"selector: {{matchLabels: {{{selector}}}}}, " if selector else ""
    return resource(kind, "a", f"{{{chosen}{fields}}}", namespace=namespace, **more)


def service(namespace, selector):
    return resource("Service", "a", f"{{ports: [{{port: 80}}], selector: {{{selector}}}}}", namespace=namespace)


def declared(namespace):
    return f"---\n{{apiVersion: v1, kind: Namespace, metadata: {{name: {namespace}}}}}\n"


def pod(namespace):
    return f"---\n{{apiVersion: v1, kind: Pod, metadata: {{name: a, namespace: {namespace}, labels: {{{WEB}}}}}, spec: {{}}}}\n"


def held_namespaces(text, proxies):
    known = documents(text)
    return [found.namespaces or ALL for found in find_misplaced(known, known, proxies)]


TARGET = "targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: edge}], " + DENY
EDGE = resource(
    "Gateway",
    "edge",
    "{gatewayClassName: istio, listeners: [{name: http, port: 80, protocol: HTTP}]}",
    namespace="edge",
    api="gateway.networking.k8s.io/v1",
)
MISPLACED = {
    "gateway": (policy("shop", INGRESS), [GATEWAY], ALL),
    "gateway before its start": (policy("default", INGRESS), [], ALL),
    "gateway beside a stopped service": (policy("default", INGRESS) + service("default", WEB), [GATEWAY], ALL),
    "password": (policy("default", INGRESS, "Password", f"users: ['a:{HASH}']", api="meshd.dev/v1"), [GATEWAY], ALL),
    "target": (policy("shop", "", fields=TARGET) + EDGE, [], ALL),
    "no namespace": (policy("default"), [sidecar("shop")], {"default", "shop"}),
    "pod": (policy("default") + pod("shop"), [], {"default", "shop"}),
    "strict": (policy("default", WEB, "PeerAuthentication", "mtls: {mode: STRICT}"), [sidecar("a")], {"default", "a"}),
    "project name": (policy("myapp"), [sidecar("my-app")], {"myapp", "my-app"}),
    "project name without a selector": (policy("myapp", ""), [sidecar("my-app")], {"myapp", "my-app"}),
    "typo": (policy("stagnig"), [sidecar("staging")], {"stagnig", "staging"}),
    "started project": (policy("blog"), [sidecar("blog", "db"), sidecar("shop")], {"blog"}),
}
STARTED = [sidecar("blog", "db"), sidecar("shop")]
FINE = {
    "in force": (policy("shop"), [sidecar("shop"), sidecar("blog")]),
    "root namespace": (policy("istio-system"), [sidecar("shop")]),
    "nothing has started": (policy("default"), []),
    "no match elsewhere": (policy("default"), [sidecar("default", "db")]),
    "project has not started": (policy("blog"), [sidecar("shop")]),
    "numbered project": (policy("pr-102"), [sidecar("pr-101")]),
    "whole namespace": (policy("default", ""), [sidecar("shop"), GATEWAY]),
    "declared": (policy("myapp") + declared("myapp"), [sidecar("my-app")]),
    "own gateway has not started": (policy("edge", INGRESS), []),
    "own target": (policy("edge", "", fields=TARGET) + EDGE, []),
    "same files": (policy("blog") + policy("shop"), STARTED),
    "corrected copy": (policy("default", INGRESS) + policy("istio-system", INGRESS), [GATEWAY]),
    "stopped service": (policy("blog") + service("blog", "meshd.dev/service: web"), STARTED),
    "described": (policy("blog") + pod("blog"), STARTED),
    "audit": (policy("blog", fields="action: AUDIT, rules: [{}]"), STARTED),
    "permissive": (policy("blog", WEB, "PeerAuthentication", "mtls: {mode: PERMISSIVE}"), STARTED),
    "suppressed": (policy("blog", annotations={"galley.istio.io/analyze-suppress": "MD0068"}), STARTED),
}


@pytest.mark.parametrize("name", MISPLACED)
def test_a_protection_for_another_namespace_is_misplaced(name):
    text, proxies, expected = MISPLACED[name]
    assert held_namespaces(text, proxies) == [expected]


@pytest.mark.parametrize("name", FINE)
def test_others_are_not(name):
    assert held_namespaces(*FINE[name]) == []


def test_the_hint_for_a_namespace_directory():
    (entry,) = read_entries(Loader(), policy("myapp"), "mesh/namespace=myapp/a.yaml")
    (found,) = find_misplaced([entry.document], (), [sidecar("my-app")])
    assert "move it to a file for my-app" in found.cause


def test_a_standalone_gateway_has_one_error():
    known = documents(policy("default", INGRESS))
    findings, _ = standalone_findings(known, Mesh.of(known), GATEWAY, has_identity=False)
    assert [(finding.code, finding.level) for finding in findings] == [("MD0068", Level.ERROR)]


@pytest.mark.parametrize(
    ("code", "kind", "level"),
    [
        ("MD0215", "Password", Level.ERROR),
        ("MD0261", "AccessList", Level.ERROR),
        ("MD0262", "AuthorizationPolicy", Level.ERROR),
        ("MD0260", "Password", Level.WARNING),
        ("MD0261", "RateLimit", Level.WARNING),
    ],
)
def test_a_bypass_of_an_access_policy_is_an_error(code, kind, level):
    (finding,) = with_bypass_errors([Finding(code, Level.WARNING, "a", f"{kind} shop/a")])
    assert finding.level is level
