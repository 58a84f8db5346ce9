"""The webhook refuses only mistakes in resources of its own control plane."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.control.kubernetes.admission.ownership import Controllers
from meshd.control.kubernetes.admission.reviews import AdmissionRequest
from meshd.control.kubernetes.admission.validation import UNUSABLE, validate
from tests.control.kubernetes.pods import answer
from tests.support.builders.documents import documents
from tests.support.builders.resources import kubernetes_gateway, manifest, resource

API = "gateway.networking.k8s.io/v1"
LISTENERS = "listeners: [{name: http, port: 80, protocol: HTTP}]"
CLUSTER = (
    resource("GatewayClass", "other", "{controllerName: example.com/other}")
    + kubernetes_gateway("other", class_name="other")
    + kubernetes_gateway("ours", class_name="meshd")
    + kubernetes_gateway("istio", class_name="istio")
    + kubernetes_gateway("next", class_name="meshd", labels="{istio.io/rev: next}")
    + resource("ListenerSet", "other", f"{{parentRef: {{name: other}}, {LISTENERS}}}")
    + resource("Namespace", "shop", {}, labels="{istio-injection: enabled}")
)
ISTIOD = "---\n{apiVersion: v1, kind: Pod, metadata: {name: istiod-1, labels: {app: istiod}}}"
BAD_RULES = [{"matches": [{"path": {"type": "RegularExpression", "value": "/(?!admin).*"}}]}]
BAD_LISTENERS = [{"name": "http", "port": 0, "protocol": "HTTP"}]
SERVICE = {"group": "", "kind": "Service", "name": "web"}
RULE = {"hosts": ["web"], "http": [{"route": [{"destination": {"host": "web"}}]}]}


def reviewed(kind: str, spec: Any, api_version: str = API, **metadata: Any) -> dict[str, Any]:
    return manifest(kind, "web", spec, api=api_version, **{"namespace": "default", **metadata})


def route(*parents: Any, **metadata: Any) -> dict[str, Any]:
    return reviewed("HTTPRoute", {"parentRefs": list(parents), "rules": BAD_RULES}, **metadata)


def rule(spec: Any, version: str = "v1", **metadata: Any) -> dict[str, Any]:
    return reviewed("VirtualService", spec, f"networking.istio.io/{version}", **metadata)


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
        (reviewed("Gateway", {"gatewayClassName": "meshd", "listeners": BAD_LISTENERS}), "refused"),
        (reviewed("Gateway", {"gatewayClassName": "other", "listeners": BAD_LISTENERS}), "allowed"),
        (reviewed("Gateway", {"gatewayClassName": "istio-waypoint", "listeners": BAD_LISTENERS}), "allowed"),
        (reviewed("Gateway", {"gatewayClassName": "unknown", "listeners": BAD_LISTENERS}), "warned"),
        (reviewed("ListenerSet", {"parentRef": {"name": "ours"}, "listeners": BAD_LISTENERS}), "refused"),
        (reviewed("ListenerSet", {"parentRef": {"name": "other"}, "listeners": BAD_LISTENERS}), "allowed"),
        (reviewed("GatewayClass", {"controllerName": "example.com/other", "description": 5}), "allowed"),
        (reviewed("BackendTLSPolicy", {"targetRefs": [SERVICE]}), "warned"),
        (reviewed("Future", {}, "networking.istio.io/v1"), "warned"),
        (rule(RULE, "v2"), "warned"),
        (rule(RULE | {"quantum": True}), "warned"),
        (rule(RULE | {"gatewys": []}), "refused"),
        (rule(RULE | {"timeout": "1s"}), "refused"),
        (rule({"hosts": ["web"]}) | {"http": RULE["http"]}, "refused"),
        (rule({"hosts": ["a b"]}, labels={"istio.io/rev": "next"}), "warned"),
        (rule({"hosts": ["a b"]}, labels={"istio.io/rev": "default"}), "refused"),
        (reviewed("AccessList", {"quantum": True}, "meshd.dev/v1"), "refused"),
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
