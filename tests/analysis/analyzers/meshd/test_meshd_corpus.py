"""What Istio ships: no false alarm in its samples, no failure over documents of any kind of brokenness."""

from __future__ import annotations

import pytest
import yaml

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.registry import run
from meshd.config.documents.source import read_entries
from meshd.config.kinds.problems import Level
from tests.support.builders.analyzers import MESHD_ANALYZERS
from tests.support.builders.corpus import corpus_path, expectations
from tests.support.builders.documents import LOADER, accepted_documents

pytestmark = pytest.mark.corpus

MEANT = {("fault-injection-details-v1.yaml", "MD0020"), ("grpc-echo.yaml", "MD0002")}
"""Samples that do on purpose what a warning is for. The second one asks for gRPC without a proxy."""


def test_samples_give_no_warnings() -> None:
    found = set()
    for file in sorted(corpus_path("istio/samples").rglob("*.yaml")):
        documents = accepted_documents(file.read_bytes(), file.name)
        findings = run(AnalyzerContext.of(documents), MESHD_ANALYZERS)
        # One file is not a whole mesh.
        certain = (finding for finding in findings if finding.missing is None)
        found |= {(file.name, finding.code) for finding in certain if finding.level is not Level.INFO}
    assert found == MEANT


def test_broken_documents_are_judged_without_failing() -> None:
    rows = expectations("validation")["resources"]
    refused = []
    for number, row in enumerate(rows):
        text = yaml.safe_dump(row["doc"])
        for entry in read_entries(LOADER, text, f"{number}.yaml"):
            document = entry.document or entry.invalid
            if document is not None:
                refused.append(document)
                list(run(AnalyzerContext.of([], invalid=[document]), MESHD_ANALYZERS))
    assert len(refused) > 150
    list(run(AnalyzerContext.of([], invalid=refused), MESHD_ANALYZERS))
