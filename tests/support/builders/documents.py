"""Reads YAML as meshd does: its documents, and the findings about them."""

from __future__ import annotations

import math
import textwrap
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import attrs

from meshd.config.documents.directory import DirectoryStore
from meshd.config.documents.merge import apply_source_set, combine_sources
from meshd.config.documents.source import SourceSet, read_entries
from meshd.config.kinds.fields import Map
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.validation.registry import validate
from meshd.config.yaml.annotations import INTERNAL_MARKS
from meshd.config.yaml.document import Document
from meshd.config.yaml.loader import Loader

LOADER = Loader()


def documents(text: str) -> tuple[Document, ...]:
    """The documents of a YAML text, which must have no errors. They keep the annotations of registered workloads."""
    found = []
    for loaded in LOADER.load(textwrap.dedent(text), "test.yaml"):
        errors = [problem for problem in loaded.problems if problem.level is Level.ERROR]
        assert not errors, errors
        if loaded.document is not None:
            found.append(_with_internal_marks(loaded.document, loaded.value))
    return tuple(found)


def _with_internal_marks(document: Document, value: Any) -> Document:
    written = ((value or {}).get("metadata") or {}).get("annotations") or {}
    marks = {name: text for name, text in written.items() if name in INTERNAL_MARKS}
    return attrs.evolve(document, annotations=Map({**document.annotations, **marks})) if marks else document


def files(*paths: Path) -> tuple[Document, ...]:
    """The documents of several files."""
    return tuple(document for path in paths for document in documents(path.read_text()))


def load_paths(paths: Sequence[Path | str]) -> tuple[tuple[Document, ...], tuple[Finding, ...]]:
    """The usable documents, sorted by key, and all findings."""
    store = DirectoryStore(paths, Loader(), wall_clock=lambda: math.inf)
    merged = combine_sources([apply_source_set({}, store.read())])
    return tuple(merged.documents), merged.findings


def findings(source: str) -> tuple[Finding, ...]:
    """Everything found in a text while it is read."""
    return tuple(finding for entry in read_entries(LOADER, source, "f.yaml") for finding in entry.findings)


def problem_lines(source: str) -> list[str]:
    """``error spec.http[0]: ...`` for each finding; codes only where they are not the usual ones."""
    usual = {"IST0106", "IST0133"}
    return [
        f"{each.level.lower()}{'' if each.code in usual else ' ' + each.code} {each.path}: {each.message}"
        for each in findings(source)
    ]


def gateway_api_problems(kind: str, spec: str, version: str = "v1") -> list[str]:
    text = f"apiVersion: gateway.networking.k8s.io/{version}\nkind: {kind}\nmetadata: {{name: x}}\nspec: {spec}\n"
    [loaded] = Loader().load(text, "x.yaml")
    assert loaded.document is not None, loaded.problems
    return [f"{problem.level} {problem.text}" for problem in validate(loaded.document)]


def accepted_documents(text: str | bytes, file: str = "f.yaml") -> list[Document]:
    """The documents of a text that pass the validation."""
    return [each.document for each in read_entries(LOADER, text, file) if each.document is not None]


def documents_by_key(text):
    return {each.key: each for each in accepted_documents(text, "a.yaml")}


def source_set(*names: str, source: str = "files") -> SourceSet:
    return SourceSet.of(source, [Document.of(VirtualService(), name) for name in names])
