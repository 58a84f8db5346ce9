"""The webhook refuses only mistakes in resources of its own control plane."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.control.kubernetes.admission.ownership import Controllers
from meshd.control.kubernetes.admission.reviews import AdmissionRequest
from meshd.control.kubernetes.admission.validation import UNUSABLE, validate
from tests.control.kubernetes.pods import answer
from tests.support.builders.documents import documents

API = "gateway.networking.k8s.io/v1"
LISTENERS = "listeners: [{name: http, port: 80, protocol: HTTP}]"
CLUSTER = f"""
{{apiVersion: {API}, kind: GatewayClass, metadata: {{name: other}}, spec: {{controllerName: example.com/other}}}}
---
{{apiVersion: {API}, kind: Gateway, metadata: {{name: other}}, spec: {{gatewayClassName: other, {LISTENERS}}}}}
---
{{apiVersion: {API}, kind: Gateway, metadata: {{name: ours}}, spec: {{gatewayClassName: meshd, {LISTENERS}}}}}
---
{{apiVersion: {API}, kind: Gateway, metadata: {{name: istio}}, spec: {{gatewayClassName: istio, {LISTENERS}}}}}
---
apiVersion: {API}
kind: Gateway
metadata: {{name: next, labels: {{istio.io/rev: next}}}}
spec: {{gatewayClassName: meshd, {LISTENERS}}}
---
{{apiVersion: {API}, kind: ListenerSet, metadata: {{name: other}}, spec: {{parentRef: {{name: other}}, {LISTENERS}}}}}
---
{{apiVersion: v1, kind: Namespace, metadata: {{name: shop, labels: {{istio-injection: enabled}}}}}}
"""
ISTIOD = "---\n{apiVersion: v1, kind: Pod, metadata: {name: istiod-1, labels: {app: istiod}}}"
BAD_RULES = [{"matches": [{"path": {"type": "RegularExpression", "value": "/(?!admin).*"}}]}]
BAD_LISTENERS = [{"name": "http", "port": 0, "protocol": "HTTP"}]
SERVICE = {"group": "", "kind": "Service", "name": "web"}
RULE = {"hosts": ["web"], "http": [{"route": [{"destination": {"host": "web"}}]}]}


def resource(kind: str, spec: Any, api_version: str = API, **metadata: Any) -> dict[str, Any]:
    metadata = {"name": "web", "namespace": "default", **metadata}
    return {"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec}


def route(*parents: Any, **metadata: Any) -> dict[str, Any]:
    return resource("HTTPRoute", {"parentRefs": list(parents), "rules": BAD_RULES}, **metadata)


def rule(spec: Any, version: str = "v1", **metadata: Any) -> dict[str, Any]:
    return resource("VirtualService", spec, f"networking.istio.io/{version}", **metadata)


def verdict(value: dict[str, Any], cluster: str = CLUSTER, old: dict[str, Any] | None = None) -> str:
    asked = AdmissionRequest("1", "UPDATE" if old else "CREATE", "default", value, old or {})
    content = answer(validate(asked, Controllers.of(documents(cluster), "default")))
    if not content["allowed"]:
        return "refused"
    return "warned" if any(each.startswith(UNUSABLE) for each in content.get("warnings", ())) else "allowed"


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (route({"name": "ours"}), "refused"),
        (route({"name": "istio"}), "refused"),
        (route({"name": "other"}), "allowed"),
        (route({"name": "other", "kind": "ListenerSet"}), "allowed"),
        (route({"name": "web", "group": "policy.example.com", "kind": "Server"}), "allowed"),
        (route({"name": "ours"}, {"name": "other"}), "warned"),
        (route({"name": "ours", "namespace": "elsewhere"}), "warned"),
        (route({"name": "next"}), "warned"),
        (route(), "warned"),
        (route(5), "warned"),
        (route(SERVICE, namespace="shop"), "refused"),
        (route(SERVICE), "warned"),
        (resource("Gateway", {"gatewayClassName": "meshd", "listeners": BAD_LISTENERS}), "refused"),
        (resource("Gateway", {"gatewayClassName": "other", "listeners": BAD_LISTENERS}), "allowed"),
        (resource("Gateway", {"gatewayClassName": "istio-waypoint", "listeners": BAD_LISTENERS}), "allowed"),
        (resource("Gateway", {"gatewayClassName": "unknown", "listeners": BAD_LISTENERS}), "warned"),
        (resource("ListenerSet", {"parentRef": {"name": "ours"}, "listeners": BAD_LISTENERS}), "refused"),
        (resource("ListenerSet", {"parentRef": {"name": "other"}, "listeners": BAD_LISTENERS}), "allowed"),
        (resource("GatewayClass", {"controllerName": "example.com/other", "description": 5}), "allowed"),
        (resource("BackendTLSPolicy", {"targetRefs": [SERVICE]}), "warned"),
        (resource("Future", {}, "networking.istio.io/v1"), "warned"),
        (rule(RULE, "v2"), "warned"),
        (rule(RULE | {"quantum": True}), "warned"),
        (rule(RULE | {"gatewys": []}), "refused"),
        (rule(RULE | {"timeout": "1s"}), "refused"),
        (rule({"hosts": ["web"]}) | {"http": RULE["http"]}, "refused"),
        (rule({"hosts": ["a b"]}, labels={"istio.io/rev": "next"}), "warned"),
        (rule({"hosts": ["a b"]}, labels={"istio.io/rev": "default"}), "refused"),
        (resource("AccessList", {"quantum": True}, "meshd.dev/v1"), "refused"),
    ],
)
def test_whose_resource_it_is(value: dict[str, Any], expected: str) -> None:
    assert verdict(value) == expected


def test_a_running_istio_decides_about_its_own_resources() -> None:
    assert verdict(rule({"hosts": ["a b"]}), CLUSTER + ISTIOD) == "warned"
    assert verdict(route({"name": "istio"}), CLUSTER + ISTIOD) == "warned"
    assert verdict(route({"name": "ours"}), CLUSTER + ISTIOD) == "refused"


def test_metadata_of_an_invalid_resource_may_change() -> None:
    old = rule({"hosts": ["a b"]})
    assert verdict(rule({"hosts": ["a b"]}, finalizers=["example.com/backup"]), old=old) == "warned"
    assert verdict(rule({"hosts": ["a b", "web"]}), old=old) == "refused"
