"""The private resources of one namespace change nothing for the others, even if they fail closed."""

from __future__ import annotations

import pytest

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.documents.source import read_entries
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.sources.sidecars import workloads
from meshd.control.sources.sidecars.merge import SidecarMergeCache
from meshd.control.sources.tombstone_file import ServiceMemory
from tests.support.builders.compiled import GATEWAY, REVIEWS_SIDECAR, render
from tests.support.builders.documents import LOADER
from tests.support.builders.envoy_filters import PLAIN, REGISTRY_ONLY, attached, for_target, guard, security
from tests.support.builders.resources import mesh_config, static_service
from tests.support.builders.workloads import workload as registered_workload

NETWORKING = "networking.istio.io/v1"
HOST = "reviews.default.svc.cluster.local"
REGISTERED = workloads.documents([registered_workload("one", "reviews", service="reviews", address="10.0.0.2")])


def entry(namespace, *hosts, **more):
    spec = {
        "hosts": hosts,
        "ports": [{"number": 80, "name": "http", "protocol": "HTTP"}],
        "resolution": "STATIC",
        "location": "MESH_INTERNAL",
        "endpoints": [{"address": "10.9.9.9", "labels": {"security.istio.io/tlsMode": "istio"}}],
    }
    return guard(NETWORKING, "ServiceEntry", spec | more, name="stub", namespace=namespace)


def mesh_of(memory, text, registered=()):
    written = [each.document or each.stand_in for each in read_entries(LOADER, text, "test.yaml")]
    assert all(written)
    mesh = Mesh.of(memory.complete(SidecarMergeCache().of((*written, *registered), ())))
    memory.learn(mesh)
    return mesh


@pytest.fixture
def memory(tmp_path):
    return ServiceMemory(tmp_path / "services.json")


SETTINGS = """
ambientOnSidecars: %s
extensionProviders:
- {name: login, envoyExtAuthzHttp: {service: shop.test, port: 80}}
- {name: spans, zipkin: {service: shop.test, port: 80}}
defaultProviders: {tracing: [spans]}
"""
SHARED = static_service("shop.test", "10.0.0.8") + security(
    "AuthorizationPolicy", {"action": "CUSTOM", "provider": {"name": "login"}, "rules": [{}]}
)
STUB = entry("a", HOST, "shop.test", exportTo=["."])
PRIVATE = (
    STUB,
    for_target("ServiceEntry", "stub", "networking.istio.io", namespace="a"),
    guard("install.istio.io/v1alpha1", "IstioOperator", {"meshConfig": REGISTRY_ONLY}, namespace="a"),
    guard("install.istio.io/v1alpha1", "IstioOperator", {"meshConfig": REGISTRY_ONLY}, "b", namespace="a", labels=1),
    guard(NETWORKING, "Sidecar", {**REGISTRY_ONLY, "egres": []}, namespace="a"),
    guard(
        "extensions.istio.io/v1alpha1",
        "WasmPlugin",
        {
            "url": "oci://a.test/a",
            "targetRefs": [{"group": "networking.istio.io", "kind": "ServiceEntry", "name": "stub"}],
        },
        namespace="a",
    ),
    guard(
        NETWORKING,
        "VirtualService",
        {"hosts": [HOST], "exportTo": ["."], "http": [{"directResponse": {"status": 403}, "a": 1}]},
        namespace="a",
    ),
    guard("networking.istio.io/v1alpha3", "EnvoyFilter", {"patches": [1]}, namespace="a"),
    guard("authentication.istio.io/v1alpha1", "Policy", {"peers": [{"mtls": {}}]}, namespace="a"),
    security("PeerAuthentication", {"mtls": {"mode": "strict"}}, namespace="a"),
    security("RequestAuthentication", {"jwtRules": [{"isuer": "a"}]}, namespace="a"),
    security("AccessList", {"entries": ["x"]}, "meshd.dev/v1", namespace="a"),
)


@pytest.mark.parametrize("ambient", ["false", "true"])
def test_proxies_of_other_namespaces_get_the_same_snapshot(memory, ambient):
    shared = mesh_config(SETTINGS % ambient) + SHARED
    meshes = [mesh_of(memory, text, REGISTERED) for text in (shared, shared + "".join(PRIVATE))]
    for proxy in (REVIEWS_SIDECAR, GATEWAY, ProxyAttributes(namespace="b")):
        before, after = (render(compile_snapshot(mesh, proxy)) for mesh in meshes)
        assert before == after
    assert meshes[1].service(HOST, "a").namespace == "a"
    assert meshes[1].named_service("shop.test", "b").namespace == "default"


def test_the_policy_of_a_gateway_leaves_its_routes_open_at_other_gateways(memory):
    routes = PLAIN.replace("[{name: site}]", "[{name: site}, {name: second}]")
    for name in ("site", "second"):
        snapshot = compile_snapshot(mesh_of(memory, routes + attached("SecurityPolicy", "Gateway", name)), GATEWAY)
        assert ("unenforced" in repr(snapshot)) == (name == "site")


def test_a_stopped_service_is_remembered_beside_a_stub(memory):
    mesh_of(memory, STUB, REGISTERED)
    assert mesh_of(memory, STUB).service(HOST, "b").namespace == "default"
    mesh_of(memory, "")
    assert memory.forget(HOST, "default") == HOST
    assert [each.namespace for each in mesh_of(memory, "").by_host[HOST]] == ["a"]


@pytest.mark.parametrize(
    ("text", "owner"),
    [
        (entry("b", "shop.test"), "b"),
        (entry("b", "shop.test", exportTo=["."]), "a"),
        (entry("b", "shop.test") + mesh_config("defaultServiceExportTo: ['.']"), "a"),
    ],
    ids=["public", "private", "private by default"],
)
def test_an_entry_has_moved_only_if_its_callers_see_the_new_one(memory, text, owner):
    mesh_of(memory, entry("a", "shop.test"))
    assert mesh_of(memory, text).service("shop.test", "a").namespace == owner
