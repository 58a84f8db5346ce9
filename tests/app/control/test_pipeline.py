"""After any sequence of changes, each step of the control plane has the result of a full computation."""

from __future__ import annotations

import math
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import attrs
import pytest

from meshd.analysis.analyzers.incremental import IncrementalAnalysis
from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.snapshot import compile_halves, compile_snapshot
from meshd.config.documents import edits
from meshd.config.documents.directory import DirectoryStore
from meshd.config.documents.merge import EffectiveSourceSet, IncrementalMerge, apply_source_set, combine_sources
from meshd.config.model.mesh import Mesh, MeshBuilder
from meshd.config.yaml.document import Document
from meshd.control.sources.sidecars.history import SidecarHistory
from meshd.control.sources.sidecars.merge import SidecarMergeCache
from meshd.incremental import persistent
from meshd.protocol.snapshot import merkle
from meshd.protocol.snapshot.encoder import encode, join
from meshd.protocol.snapshot.formats import FORMAT
from tests.support.builders.analysis import fresh_findings
from tests.support.builders.documents import LOADER
from tests.support.builders.large_mesh import SOURCES, Plane
from tests.support.builders.random_mesh import FILES, NAMES, SCOPES, RandomMesh
from tests.support.counting import calls
from tests.support.seeds import more_seeds

STEPS = 40


def store_of(folder: Path) -> DirectoryStore:
    # Each file counts as new, so that its content is compared.
    return DirectoryStore([folder], LOADER, wall_clock=lambda: -math.inf)


def positions(documents: Sequence[Document]) -> list[object]:
    return [each.origin_of(("metadata", "name")) for each in documents]


def facts(mesh: Mesh) -> dict[str, Any]:
    found = {field.name: getattr(mesh, field.name) for field in attrs.fields(Mesh)}
    found["restrictions"] = [mesh.restrictions.refusal("default", "x", {"app": name}) for name in NAMES]
    found["serving"] = [
        (mesh.serving.targets(each), mesh.serving.locality_and_node("default", each.address)) for each in SCOPES
    ]
    return found


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(3), *more_seeds()])
@pytest.mark.sample(2)
def test_random_changes_give_the_results_of_full_computations(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # With these sizes, a small mesh has several chunks and a tree of several levels.
    monkeypatch.setattr(persistent, "CHUNK_SIZE", 2)
    monkeypatch.setattr(merkle, "FANOUT", 2)
    monkeypatch.setattr(edits, "MAX_SHIFTED_ENTRIES", 0)
    (tmp_path / "inner").mkdir()
    world, store, merge, history = RandomMesh(seed), store_of(tmp_path), IncrementalMerge(), SidecarHistory()
    sidecars, mesh_builder, results = SidecarMergeCache(history), MeshBuilder(), MeshDataflow()
    analysis = IncrementalAnalysis()
    settled: dict[str, EffectiveSourceSet] = {}
    texts: dict[str, str] = {}
    for _ in range(STEPS):
        for _ in range(world.random.choice((1, 1, 1, 3))):
            world.change()
        for file in (each for each in FILES if texts.get(each) != world.text(each)):
            texts[file] = world.text(file)
            (tmp_path / file).write_text(texts[file])
            store.expect([str(tmp_path / file)])
            store.read()
        read, whole = store.read(), store_of(tmp_path).read()
        assert read == whole
        for incoming, same in zip(
            (read, *world.other_sources()), (whole, *world.other_sources(anew=True)), strict=True
        ):
            merge.accept(incoming)
            settled[same.name] = apply_source_set(settled.get(same.name, EffectiveSourceSet()).good, same)
        merged, expected = merge.result(), combine_sources(each for _, each in sorted(settled.items()))
        assert (merged.documents, set(merged.findings)) == (expected.documents, set(expected.findings))
        assert positions(merged.documents) == positions(expected.documents)

        restarted = SidecarHistory()
        restarted.restore(history.saved)
        documents, fresh = sidecars.of(merged.documents, ()), SidecarMergeCache(restarted).of(expected.documents, ())
        assert documents == fresh
        assert (history.closed, history.pods, history.written) == (restarted.closed, restarted.pods, restarted.written)

        home = "near" if seed % 2 else ""
        mesh, full = mesh_builder.build(documents, home=home), Mesh.of(tuple(fresh)[::-1], home=home)
        assert facts(mesh) == facts(full)
        if world.random.random() < 0.8:
            assert analysis.update(documents, published=mesh) == fresh_findings(fresh)
        # A proxy may skip versions.
        for scope in world.random.sample(SCOPES, world.random.choice((1, 2, 3))):
            joined = join(*compile_halves(mesh, scope, results), results.encoded, FORMAT)
            encoded = encode(compile_snapshot(full, scope))
            assert joined.version == encoded.version
            assert encoded.parts.items() <= joined.parts.items()


@pytest.mark.slow
@pytest.mark.parametrize(
    "source", [each if each == "Kubernetes" else pytest.param(each, marks=pytest.mark.long) for each in SOURCES]
)
def test_the_work_for_a_move_does_not_grow_with_the_mesh(source: str, tmp_path: Path) -> None:
    counts = []
    for services in (20, 200):
        plane = Plane(SOURCES[source](tmp_path / str(services), services))
        for number in range(4):
            plane.source.move(number)
            count = calls(plane.update)
        counts.append(count)
    assert counts[1] < 1.5 * counts[0]
