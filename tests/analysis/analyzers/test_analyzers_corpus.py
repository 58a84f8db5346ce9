"""What Istio's own analyzers find in Istio's own test files, analyzer by analyzer."""

from __future__ import annotations

import re
from collections import Counter
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.registry import ALL_ANALYZERS, run
from meshd.config.documents.offline import load
from meshd.config.kinds.fields import DEFAULT_NAMESPACE
from tests.support.builders.corpus import corpus_cases, corpus_path, expectations

NOW = datetime(2026, 1, 1, tzinfo=UTC)
MESH_CONFIGS = {"injectionImageDistroless": "defaultConfig: {image: {imageType: distroless}}"}
WITHOUT_NAMESPACE = {
    "CustomResourceDefinition",
    "MutatingWebhookConfiguration",
    "Namespace",
    "ValidatingWebhookConfiguration",
}


def resource_of(expected: dict[str, Any]) -> str:
    """As a finding names it. Istio's test knows no default namespace."""
    if expected["kind"] in WITHOUT_NAMESPACE:
        return f"{expected['kind']} {expected['resource']}"
    return f"{expected['kind']} {expected['namespace'] or DEFAULT_NAMESPACE}/{expected['resource']}"


@corpus_cases(
    "case", lambda: expectations("analyzers")["cases"], ids=lambda case: f"{case['analyzer']}: {case['name']}"
)
def test_the_same_is_found(case: dict[str, Any], tmp_path: Path) -> None:
    chosen = [analysis for analysis in ALL_ANALYZERS if analysis.name == case["analyzer"]]
    assert chosen, f"there is no {case['analyzer']}"
    mesh = None
    if "meshConfigFile" in case:
        mesh = tmp_path / "mesh.yaml"
        mesh.write_text(MESH_CONFIGS[case["name"]])
    files = [corpus_path(f"istio/{file}") for file in case["inputFiles"]]
    loaded = load(files, mesh)
    context_of = AnalyzerContext.of(
        loaded.documents, invalid=loaded.invalid, unreadable_keys=loaded.unreadable_keys, now=NOW
    )
    found = Counter((each.code, each.level.value, each.resource) for each in run(context_of, chosen))
    assert found == Counter((each["code"], each["level"], resource_of(each)) for each in case["expected"])


@pytest.mark.corpus
def test_the_words_are_our_own() -> None:
    """Istio's messages are facts about its codes; nobody copies their sentences."""
    templates = expectations("analyzers")["codes"]
    phrases = {
        phrase
        for code in templates.values()
        for part in re.split(r"%[a-z]", code["template"])
        if len((phrase := part.strip(" .:()\"'").lower()).split()) >= 3
    }
    assert len(phrases) > 60
    result: set[str] = set()
    for file in sorted(corpus_path("istio/pkg/config/analysis/analyzers/testdata").rglob("*.yaml")):
        loaded = load([file])
        context_of = AnalyzerContext.of(
            loaded.documents, invalid=loaded.invalid, unreadable_keys=loaded.unreadable_keys, now=NOW
        )
        result |= {finding.message.lower() for finding in run(context_of, ALL_ANALYZERS)}
    assert len(result) > 100
    assert [(phrase, message) for phrase in phrases for message in result if phrase in message] == []
