"""From files to what a proxy is sent, and the way of one edit: the work grows with the files, and not faster.

Counted in calls, as in ``test_growth.py``.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.documents.directory import DirectoryStore
from meshd.config.documents.merge import EffectiveSourceSet, MergeResult, apply_source_set, combine_sources
from meshd.config.documents.offline import load
from meshd.config.documents.version import compare_documents
from meshd.config.model.mesh import MeshBuilder
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.loader import Loader
from meshd.protocol.snapshot import encoder
from tests.analysis.analyzers.test_analyzers_growth import MOST, TRIFLE, mesh
from tests.support.counting import calls

SIZES = (6, 12, 24)


class Life:
    """A control plane's way from its files to one proxy, without the waiting."""

    def __init__(self, directory: Path) -> None:
        self.store = DirectoryStore([directory], Loader(), wall_clock=lambda: float("inf"))
        self.settled = EffectiveSourceSet()
        self.merged = MergeResult()
        self.builder, self.flow = MeshBuilder(), MeshDataflow()

    def turn(self) -> None:
        """What follows every change."""
        self.settled = apply_source_set(self.settled.good, self.store.read())
        merged = combine_sources([self.settled])
        documents, _ = compare_documents(self.merged.documents, merged.documents)
        self.merged = MergeResult(documents, merged.findings)
        snapshot = compile_snapshot(self.builder.build(documents), ProxyAttributes(namespace="n0"), self.flow)
        encoder.encode(snapshot, self.flow.encoded)


def written(directory: Path, size: int) -> list[Path]:
    """A folder with a file for each document."""
    directory.mkdir()
    files = []
    for number, text in enumerate(mesh(size)):
        files.append(directory / f"{number}.yaml")
        files[-1].write_text(text)
    return files


def check(work: dict[str, list[int]]) -> None:
    """The second doubling costs little more than twice the first."""
    too_much = {
        name: (small, middle, large)
        for name, (small, middle, large) in work.items()
        if large - middle > MOST * (middle - small) + TRIFLE
    }
    assert not too_much


@pytest.fixture(autouse=True, scope="module")
def _warm(tmp_path_factory: pytest.TempPathFactory) -> None:
    """What is made once in a process belongs to no size."""
    directory = tmp_path_factory.mktemp("first") / "1"
    written(directory, 1)
    Life(directory).turn()
    load([directory])


@pytest.mark.slow
def test_the_life_of_a_store(tmp_path: Path) -> None:
    work: dict[str, list[int]] = {"start": [], "one edit": [], "all are broken": [], "all are gone": []}
    for size in SIZES:
        files = written(tmp_path / str(size), size)
        life = Life(tmp_path / str(size))
        work["start"].append(calls(life.turn))
        files[3].write_text(files[3].read_text().replace("prefix: /a", "prefix: /b"))
        work["one edit"].append(calls(life.turn))
        documents = life.merged.documents
        for file in files:
            file.write_text("kind: [")
        work["all are broken"].append(calls(life.turn))
        assert life.merged.documents == documents
        for file in files:
            file.unlink()
        work["all are gone"].append(calls(life.turn))
        assert life.merged.documents == ()
    check(work)


@pytest.mark.slow
def test_reading_once(tmp_path: Path) -> None:
    work: dict[str, list[int]] = {"directory": [], "each file named": [], "one file": [], "nothing in them": []}
    for size in SIZES:
        files = written(tmp_path / str(size), size)
        work["directory"].append(calls(lambda files=files: load([files[0].parent])))
        work["each file named"].append(calls(lambda files=files: load(files)))
        whole = tmp_path / f"{size}.yaml"
        whole.write_text("---\n".join(file.read_text() for file in files))
        work["one file"].append(calls(lambda whole=whole: load([whole])))
        for file in files:
            file.write_text("# nothing\n")
        work["nothing in them"].append(calls(lambda files=files: load(files)))
    check(work)
