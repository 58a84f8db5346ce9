"""The policies and Telemetries that apply to a workload."""

from __future__ import annotations

import pytest

from meshd.config.compiler.policies.selection import applies_to, provider_named, telemetries_for
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.mesh.providers import EnvoyFileAccessLogProvider, ExtensionProvider
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from tests.support.builders.compiled import compiled
from tests.support.builders.documents import documents
from tests.support.builders.resources import authorization_policy, kubernetes_gateway, resource

WEB = {"app": "web"}
SELECTOR = "selector: {matchLabels: {app: web}}"


def telemetry(namespace: str, name: str = "default", spec: str = "", created: str = "") -> str:
    stamp = f"creationTimestamp: '{created}'" if created else ""
    return resource("Telemetry", name, f"{{{spec}}}", namespace=namespace, metadata=stamp)


def held(text: str, labels: dict[str, str] = WEB, namespace: str = "default") -> list[str]:
    found = telemetries_for(Mesh.of(documents(text)).telemetries, namespace, labels, "istio-system")
    return [f"{each.namespace}/{each.name}" for each in found]


def test_the_more_special_comes_later() -> None:
    text = (
        telemetry("default", "a-workload", SELECTOR) + telemetry("default", "all") + telemetry("istio-system", "root")
    )
    assert held(text) == ["istio-system/root", "default/all", "default/a-workload"]
    assert held(text, {"app": "other"}) == ["istio-system/root", "default/all"]
    assert held(text, namespace="elsewhere") == ["istio-system/root"]


def test_of_several_for_everybody_the_oldest_holds() -> None:
    text = telemetry("default", "a", created="2024-02-02T00:00:00Z") + telemetry(
        "default", "b", "selector: {matchLabels: {}}", created="2024-01-01T00:00:00Z"
    )
    assert held(text) == ["default/b"]


def test_a_selector_of_the_root_namespace_is_for_its_own_workloads() -> None:
    text = telemetry("istio-system", "a", SELECTOR)
    assert held(text) == []
    assert held(text, namespace="istio-system") == ["istio-system/a"]


def test_all_that_mean_a_workload_hold() -> None:
    text = telemetry("default", "a", SELECTOR) + telemetry("default", "b", SELECTOR)
    assert held(text) == ["default/a", "default/b"]


def test_a_target_is_a_gateway() -> None:
    text = telemetry("default", "a", "targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: door}]")
    assert held(text, {"gateway.networking.k8s.io/gateway-name": "door"}) == ["default/a"]
    assert held(text, {"gateway.networking.k8s.io/gateway-name": "other"}) == []
    assert held(text) == []


@pytest.mark.parametrize(("name", "path"), [("envoy", "/dev/stdout"), ("ENVOY", "/dev/stdout"), ("Mine", "/log")])
def test_providers_are_found_by_name(name: str, path: str) -> None:
    config = MeshConfig(extensionProviders=(ExtensionProvider("mine", envoyFileAccessLog=_file("/log")),))
    found = provider_named(name, config)
    assert found is not None
    assert found.envoyFileAccessLog == _file(path)


def test_an_own_provider_takes_the_place_of_a_built_in_one() -> None:
    config = MeshConfig(extensionProviders=(ExtensionProvider("envoy", envoyFileAccessLog=_file("/log")),))
    found = provider_named("envoy", config)
    assert found is not None
    assert found.envoyFileAccessLog == _file("/log")
    assert provider_named("nobody", config) is None


def _file(path: str) -> EnvoyFileAccessLogProvider:
    return EnvoyFileAccessLogProvider(path)


SPECS = {
    "RateLimit": "limits: [{requests: 1, per: second}]",
    "Quota": "amount: 1, per: day",
    "AccessList": "by: source.ip, entries: [10.0.0.1]",
    "HeaderPolicy": "rules: [{headers: {request: {set: {x-a: b}}}}]",
    "Adapter": "file: rule.py",
}


@pytest.mark.parametrize("kind", SPECS)
@pytest.mark.parametrize(("gateway", "held"), [("door", True), ("other", False)])
def test_a_policy_for_a_gateway(kind: str, gateway: str, held: bool) -> None:
    target = f"{{group: gateway.networking.k8s.io, kind: Gateway, name: {gateway}}}"
    text = kubernetes_gateway("door") + resource(kind, "one", f"{{{SPECS[kind]}, targetRefs: [{target}]}}")
    labels = (("gateway.networking.k8s.io/gateway-name", "door"), ("istio", "ingressgateway"))
    snapshot = compiled(text, ProxyAttributes(kind="gateway", namespace="default", labels=labels))
    chains = [chain for listener in snapshot.listeners for chain in listener.chains if chain.http is not None]
    assert chains
    assert all(bool(chain.http.filters) is held for chain in chains if chain.http is not None)


@pytest.mark.parametrize(("more", "applies"), [("", True), (", namespace: default", True), (", namespace: b", False)])
def test_one_of_several_targets_is_enough(more: str, applies: bool) -> None:
    targets = (
        f"{{group: gateway.networking.k8s.io, kind: Gateway, name: {each}}}" for each in ("other", f"site{more}")
    )
    (found,) = Mesh.of(
        documents(authorization_policy(f"{{targetRefs: [{', '.join(targets)}]}}"))
    ).authorization_policies
    assert applies_to(found, "default", {"gateway.networking.k8s.io/gateway-name": "site"}, "istio-system") == applies
