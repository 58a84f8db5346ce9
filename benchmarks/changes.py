"""``python -m benchmarks.changes [SERVICES]``: what a change of the store costs a control plane.

A directory with six documents for each service, ten services a file, read as a
control plane reads it. Then one file at a time is saved as it was, gets another
comment, a line more, and another weight in one VirtualService. Milliseconds of
processor time for each step, the least of some rounds: reading and analysing
are done in threads, the rest holds up the loop. A step that is not needed is
not taken and shown as ``-``.
"""

from __future__ import annotations

import os
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from benchmarks.analysis import write
from meshd.analysis.analyzers.registry import analyze
from meshd.config.compiler.cache import ResultCache
from meshd.config.compiler.snapshot import compile_halves
from meshd.config.documents.directory import DirectoryStore
from meshd.config.documents.merge import MergeResult
from meshd.config.documents.version import Change
from meshd.config.model.cache import IncrementalCache
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.loader import Loader
from meshd.control.sources.merger import SourceMerger
from meshd.control.sources.sidecars.workloads import drop_redeclared_services
from meshd.protocol.snapshot.encoder import join
from meshd.protocol.snapshot.formats import FORMAT

Result = TypeVar("Result")

ROUNDS = 3
STEPS = ("read", "merge", "index", "compile", "analyse")
SCOPE = ProxyAttributes(namespace="ns1", labels=(("app", "svc1"),), app_ports=(8080,))


class Plane:
    """The steps of a control plane, one after the other, with a clock on each."""

    def __init__(self, folder: Path) -> None:
        self._store = DirectoryStore([folder], Loader(), wall_clock=time.time)
        self._ingest = SourceMerger(self._on_merged)
        self._kept, self._memo = IncrementalCache(), ResultCache()
        self._took: dict[str, float] = {}

    def _timed(self, step: str, work: Callable[[], Result]) -> Result:
        began = time.process_time()
        result = work()
        self._took[step] = (time.process_time() - began) * 1000
        return result

    def event(self) -> dict[str, float]:
        """Look at the store and do what has to be done; how long each step took."""
        self._took = {}
        found = self._timed("read", self._store.read)

        def merge() -> None:
            self._ingest.accept(found)
            self._ingest.flush()

        self._timed("merge", merge)
        self._took["merge"] -= sum(self._took.get(step, 0.0) for step in STEPS[2:])
        return self._took

    def _on_merged(self, merged: MergeResult, change: Change) -> None:
        documents = drop_redeclared_services(merged.documents)
        if change is Change.CONTENT:
            mesh = self._timed("index", lambda: Mesh.of(documents, self._kept))
            self._timed("compile", lambda: join(*compile_halves(mesh, SCOPE, self._memo), self._memo.encoded, FORMAT))
        if change:
            self._timed("analyse", lambda: analyze(documents))


def main() -> None:
    """Measure and print a table."""
    services = int(sys.argv[1]) if len(sys.argv) > 1 else 1000
    with tempfile.TemporaryDirectory(prefix="meshd-changing-") as name:
        folder = Path(name)
        count = write(folder, services)
        file = folder / "services-00000.yaml"
        text = file.read_text(encoding="utf-8")
        plane = Plane(folder)
        print(f"{count} documents; ms of processor time{'':<10}" + "".join(f"{step:>9}" for step in STEPS))
        _show("the first time", plane.event())
        events: dict[str, Callable[[int], str]] = {
            "a file saved as it was": lambda _: text,
            "another comment": lambda number: f"# {number}\n{text}",
            "a line more": lambda number: "#\n" * (number + 1) + text,
            "one VirtualService changed": lambda number: text.replace("weight: 80", f"weight: {60 + number}", 1),
        }
        for label, written in events.items():
            rounds = []
            for number in range(ROUNDS + 1):
                file.write_text(written(number), encoding="utf-8")
                os.utime(file, (number, number))
                rounds.append(plane.event())
            # The first of them also undoes what the event before it did.
            _show(label, {step: min(each[step] for each in rounds[1:]) for step in rounds[1]})


def _show(label: str, took: dict[str, float]) -> None:
    print(f"{label:<46}" + "".join(f"{took[step]:9.1f}" if step in took else f"{'-':>9}" for step in STEPS))


if __name__ == "__main__":
    main()
