"""The references in the files of a repository."""

from __future__ import annotations

from pathlib import Path

from meshd.analysis.comparison.references import Reference, references_of
from meshd.analysis.comparison.sources import SourceReader
from meshd.analysis.repository.runner import Surroundings, run_analysis
from meshd.analysis.repository.selection import Request
from tests.support.builders.repositories import GIT, write


def references(root: Path, files: dict[str, str]) -> list[Reference]:
    write(root, {**GIT, **files})
    analysis = run_analysis(Request(paths=(root,), packages=True, complete=False), Surroundings())
    sources = list(SourceReader("").sources(analysis.content, root))
    return list(references_of(sources, analysis.contexts, analysis.findings))
