"""Proxies share what they see alike, and nobody gets anything else by that."""

from __future__ import annotations

from pathlib import Path

import attrs
import pytest

from meshd.config.compiler.snapshot import ResultCache, compile_halves, compile_snapshot
from meshd.config.kinds.fields import Map
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from tests.config.compiler.test_endpoints import BOTH
from tests.config.compiler.test_golden import FOLDER, RULE, scope_of
from tests.config.compiler.test_locality import EJECTS, config, mesh, places
from tests.config.model.documents import documents

RULES = """
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: for-a}
spec: {host: web, workloadSelector: {matchLabels: {app: a}}, trafficPolicy: {loadBalancer: {simple: RANDOM}}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: by-label}
spec:
  hosts: [web]
  http:
  - {match: [{sourceLabels: {version: v2}}], route: [{destination: {host: web}}], timeout: 3s}
  - {route: [{destination: {host: web}}]}
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: narrow}
spec: {workloadSelector: {labels: {role: narrow}}, egress: [{hosts: ["istio-system/*"]}]}
"""
NEAR = config("localityLbSetting: {enabled: true}")
SCOPES = tuple(
    ProxyAttributes(
        namespace=namespace, labels=labels, address=address, app_ports=(80,), name="x", service_account=account
    )
    for namespace, account in (("default", "a"), ("other", "b"))
    for labels, address in (
        ((), ""),
        ((("app", "a"),), "10.0.0.1"),
        ((("app", "web"), ("version", "v2")), "10.0.0.2"),
        ((("app", "web"), ("role", "narrow"), ("tier", "1")), ""),
        ((("istio-locality", "r1.z1.s1"), ("tier", "2")), ""),
        ((("topology.kubernetes.io/region", "r2"), ("kubernetes.io/hostname", "n1")), "10.0.0.5"),
        ((("topology.istio.io/network", "east"),), ""),
    )
)
MESHES = {
    "rules": mesh() + RULES,
    "places": mesh(places("enabled: true")) + RULES,
    "preferences": mesh(places("failoverPriority: [topology.kubernetes.io/region, tier]"), more=NEAR),
    "zones": mesh(f"{EJECTS}, loadBalancer: {{zoneAwareLbSetting: {{enabled: true}}}}"),
    "near": mesh(service="trafficDistribution: PreferSameNode"),
    "networks": BOTH,
} | {path.stem: RULE.split(path.read_text())[0] for path in sorted(Path(FOLDER).glob("*.yaml"))}


@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=pytest.mark.slow) if (FOLDER / f"{name}.yaml").exists() else name for name in MESHES],
)
def test_what_is_shared_is_what_each_would_get(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    built = Mesh.of(documents(MESHES[name]))
    file = FOLDER / f"{name}.yaml"
    scopes = (*SCOPES, *((scope_of(RULE.split(file.read_text())[1]),) if file.exists() else ()))
    memo = ResultCache()
    shared = [compile_snapshot(built, scope, memo) for scope in scopes]
    monkeypatch.setattr("meshd.config.compiler.view.without_unused_properties", lambda scope, _: scope)
    monkeypatch.setattr(
        "meshd.config.compiler.view.reduced_viewer",
        lambda viewer, _: attrs.evolve(viewer, labels=Map(viewer.labels)),
    )
    alone = [compile_snapshot(built, scope, ResultCache()) for scope in scopes]
    assert shared == alone


def test_a_thousand_services_are_written_once() -> None:
    built = Mesh.of(documents(mesh()))
    memo = ResultCache()
    (own, first), (other, second) = (
        compile_halves(built, ProxyAttributes(labels=(("app", name),), name=name), memo) for name in "ab"
    )
    assert own != other
    assert first is second
