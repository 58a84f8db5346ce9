"""Which resources cause a refusal at all. ``test_refusals_selection.py`` of the compiler shows the refused calls."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.config.documents.source import read_entries
from meshd.config.model.mesh import Mesh
from tests.support.builders.documents import LOADER, documents
from tests.support.builders.envoy import patch
from tests.support.builders.envoy_filters import (
    ACCEPTED,
    DISCOVERED,
    FOR_SERVICE,
    LOGIN,
    PLAIN,
    REGISTRY_ONLY,
    TYPES,
    USES_WAYPOINT,
    WAYPOINT,
    attached,
    envoy_filter,
    for_target,
    guard,
    old_rbac,
    security,
    wasm,
    waypoint_user,
)
from tests.support.builders.resources import mesh_config

CORS = {"name": "login", "typed_config": {"@type": f"{TYPES}.http.cors.v3.Cors"}}
USED_WAYPOINT = WAYPOINT + waypoint_user("ServiceEntry", USES_WAYPOINT)


def beside(part: str, operation: str, **neighbour: Any) -> str:
    """A filter without a name and a type."""
    return envoy_filter(patch(part, operation, {"config": {}}, "ANY", listener={"filterChain": {"filter": neighbour}}))


def inserted(value: Any, part: str, other: Any) -> str:
    return envoy_filter(patch(part, "ADD", other, "ANY"), patch("HTTP_FILTER", "INSERT_FIRST", value, "ANY"))


def without_patches(**spec: Any) -> str:
    return guard("networking.istio.io/v1alpha3", "EnvoyFilter", spec)


def installation(**spec: Any) -> str:
    return guard("install.istio.io/v1alpha1", "IstioOperator", spec, namespace="istio-system")


PROTECTING = {
    "filter beside a harmless one": beside("HTTP_FILTER", "INSERT_BEFORE", subFilter={"name": "envoy.filters.http.cors"}),
    "filter with the name of a harmless extension": inserted(LOGIN, "EXTENSION_CONFIG", CORS),
    "discovered filter with the name of a cluster": inserted(DISCOVERED, "CLUSTER", CORS),
    "misspelt and empty fields": without_patches(patches=[1], other=[]),
    "oldest rbac": old_rbac("ON").replace("ClusterRbacConfig", "RbacConfig"),
    "waypoint in another namespace": WAYPOINT.replace('"waypoint"', '"waypoint", "namespace": "b"')
    + waypoint_user("ServiceEntry", {**USES_WAYPOINT, "use-waypoint-namespace": "b"}) + for_target("Gateway", "waypoint", namespace="b"),
    "policy of a route for gRPC": PLAIN.replace("HTTPRoute", "GRPCRoute") + attached("SecurityPolicy", "GRPCRoute", "a"),
    **{kind: PLAIN + attached(kind, "Gateway", "site") for kind in ("ClientTrafficPolicy", "AuthPolicy", "TrafficPolicy")},
    **{f"invalid {kind}": guard("extensions.istio.io/v1alpha1", kind, {"url": "a"}, labels=1) for kind in ("WasmPlugin", "TrafficExtension")},
    "route of another namespace": PLAIN.replace("{name: a,", "{name: a, namespace: b,").replace("{name: b}", "{name: b, namespace: b}")
    .replace("[{name: site}]", "[{name: site, namespace: default}]") + attached("SecurityPolicy", "Gateway", "site"),
    "waypoint of a service in a known namespace": USED_WAYPOINT + waypoint_user("Namespace", {}) + for_target("Gateway", "waypoint"),
    **{f"invalid {kind}": guard("rbac.istio.io/v1alpha1", kind, {"mode": "ON"}, labels=1) for kind in ("RbacConfig", "ClusterRbacConfig")},
    "invalid MeshPolicy": guard("authentication.istio.io/v1alpha1", "MeshPolicy", {"peers": [{"mtls": {}}]}, labels=1),
    "list of a service": security("AccessList", {**FOR_SERVICE, "entries": ["10.0.0.1"]}, "meshd.dev/v1"),
    "filter after a harmless one": beside("HTTP_FILTER", "INSERT_AFTER", subFilter={"name": "envoy.filters.http.cors"}),
    **{f"unknown {part}": envoy_filter(patch(part, "INSERT_FIRST", {"name": "a"}, "ANY")) for part in ("NETWORK_FILTER", "LISTENER_FILTER")},
    "adapter of a service": security("Adapter", {**FOR_SERVICE, "file": "a.py"}, "meshd.dev/v1"),
    "invalid installation": guard("install.istio.io/v1alpha1", "IstioOperator", {"meshConfig": REGISTRY_ONLY}, labels=1),
    "policy for the old label of a Gateway": PLAIN + security("AuthorizationPolicy", {"selector": {"matchLabels": {"istio.io/gateway-name": "site"}}}),
    "installation": installation(meshConfig=REGISTRY_ONLY),
    "installation in another root namespace": installation(meshConfig=REGISTRY_ONLY).replace("istio-system", "root") + mesh_config("rootNamespace: root"),
    "values of an installation": installation(values={"meshConfig": REGISTRY_ONLY}),
    "invalid attached policy": PLAIN + attached("SecurityPolicy", "HTTPRoute", "a").replace('"guard"', '"guard", "labels": 1'),
}  # fmt: skip
HARMLESS = {
    "accepted": envoy_filter(patch("HTTP_FILTER", "INSERT_FIRST", LOGIN, "ANY"), annotations=ACCEPTED),
    "removed filter": envoy_filter(patch("HTTP_FILTER", "REMOVE", {}, "ANY")),
    "changed HTTP filter": beside("HTTP_FILTER", "MERGE", subFilter={"name": "envoy.filters.http.cors"}),
    "changed network filter": beside("NETWORK_FILTER", "MERGE", name="envoy.filters.network.tcp_proxy"),
    "named route": envoy_filter(patch("HTTP_ROUTE", "MERGE", {"name": "a", "route": {"timeout": "1s"}}, "ANY")),
    "discovered filter": inserted(DISCOVERED, "EXTENSION_CONFIG", CORS),
    "invalid priority": without_patches(priority="a"),
    "misspelt field beside patches": without_patches(a=1, configPatches=[patch("HTTP_FILTER", "ADD", CORS, "ANY")]),
    "CUSTOM without rules": security("AuthorizationPolicy", {**FOR_SERVICE, "action": "CUSTOM", "provider": {"name": "a"}}),
    "other class": USED_WAYPOINT + for_target("GatewayClass", "istio", namespace="istio-system"),
    "class outside the root namespace": USED_WAYPOINT + for_target("GatewayClass", "istio-waypoint"),
    "classification at a waypoint": USED_WAYPOINT + wasm(url="oci://a.test/attributegen:1", **FOR_SERVICE),
    "other kind of target": USED_WAYPOINT + wasm(targetRefs=[{"kind": "HTTPRoute", "name": "a"}]),
    "other waypoint": USED_WAYPOINT + WAYPOINT.replace('"waypoint"', '"b"') + for_target("Gateway", "b"),
    "route of another controller": PLAIN.replace("Name: istio", "Name: guard") + attached("SecurityPolicy", "HTTPRoute", "a")
    + guard("gateway.networking.k8s.io/v1", "GatewayClass", {"controllerName": "a.test/other"}),
    "other kind of resource": PLAIN + attached("Deployment", "HTTPRoute", "a", "apps/v1"),
    "installation of a closed mesh": installation(meshConfig=REGISTRY_ONLY) + mesh_config(str(REGISTRY_ONLY)),
    "old rbac, off without quotes": old_rbac(False),
    "old rbac, empty names": old_rbac("ON_WITH_INCLUSION", inclusion={"namespaces": [""], "services": [""]}),
}  # fmt: skip


@pytest.mark.parametrize("case", [*PROTECTING, *HARMLESS])
def test_only_a_protection_causes_a_refusal(case: str) -> None:
    entries = read_entries(LOADER, (PROTECTING | HARMLESS)[case], "test.yaml")
    mesh = Mesh.of(tuple(filter(None, (each.document or each.stand_in for each in entries))))
    assert bool(mesh.refusals) == (case in PROTECTING)


@pytest.mark.parametrize("name", ["site", "waypoint"])
def test_a_filter_of_a_gateway_is_translated_unless_it_is_a_waypoint(name: str) -> None:
    target = {"group": "gateway.networking.k8s.io", "kind": "Gateway", "name": name}
    value = {"name": "a", "typed_config": {"@type": f"{TYPES}.http.rbac.v3.RBAC", "rules": {}}}
    text = without_patches(targetRefs=[target], configPatches=[patch("HTTP_FILTER", "INSERT_FIRST", value, "ANY")])
    assert [each.translated for each in Mesh.of(documents(PLAIN + WAYPOINT + text)).refusals] == [name == "site"]
