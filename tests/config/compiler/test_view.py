"""Proxies share what they see alike, and nobody gets anything else by that."""

from __future__ import annotations

import attrs
import pytest

from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.snapshot import compile_halves, compile_snapshot
from meshd.config.kinds.fields import Map
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from tests.config.compiler.cases import MESHES, scopes_for, spread_service
from tests.support.builders.configurations import GOLDEN_SNAPSHOTS
from tests.support.builders.documents import documents


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=pytest.mark.slow) if (GOLDEN_SNAPSHOTS / f"{name}.yaml").exists() else name
        for name in MESHES
    ],
)
@pytest.mark.sample(8)
@pytest.mark.fast_sample(1)
def test_what_is_shared_is_what_each_would_get(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    built = Mesh.of(documents(MESHES[name]))
    scopes = scopes_for(name, 1)
    flow = MeshDataflow()
    shared = [compile_snapshot(built, scope, flow) for scope in scopes]
    monkeypatch.setattr("meshd.config.compiler.view.without_unused_properties", lambda scope, _: scope)
    monkeypatch.setattr(
        "meshd.config.compiler.view.reduced_viewer",
        lambda viewer, _: attrs.evolve(viewer, labels=Map(viewer.labels)),
    )
    alone = [compile_snapshot(built, scope, MeshDataflow()) for scope in scopes]
    assert shared == alone


def test_a_thousand_services_are_written_once() -> None:
    built = Mesh.of(documents(spread_service()))
    flow = MeshDataflow()
    (own, first), (other, second) = (
        compile_halves(built, ProxyAttributes(labels=(("app", name),), name=name), flow) for name in "ab"
    )
    assert own != other
    assert first is second
