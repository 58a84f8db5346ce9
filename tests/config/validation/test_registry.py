"""All kinds: names, labels, the number of findings, and Istio's own cases."""

from __future__ import annotations

import json

import pytest

from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.problems import MAX_ERRORS, Level
from meshd.config.validation.registry import validate
from meshd.config.yaml.loader import Loader
from tests.support.builders.corpus import expectations
from tests.support.builders.documents import problem_lines
from tests.support.builders.resources import document

ISTIO_KINDS = {kind.name for kind in KINDS if kind.group.endswith("istio.io")}


@pytest.mark.parametrize(
    ("name", "metadata", "message"),
    [
        ("Reviews", "", '"Reviews" is not a name'),
        ("a", "namespace: A", '"A" is not a namespace'),
        ("a", "labels: {a: '-'}", 'metadata.labels.a: "-" is not a valid label value'),
    ],
)
def test_metadata(name: str, metadata: str, message: str) -> None:
    assert message in problem_lines(document("WorkloadEntry", "{address: 1.2.3.4}", name=name, metadata=metadata))[0]


def test_the_number_of_findings_is_bounded() -> None:
    entries = ", ".join("''" for _ in range(500))
    lines = problem_lines(document("ServiceEntry", f"{{hosts: [a], subjectAltNames: [{entries}]}}"))
    assert len(lines) == MAX_ERRORS


def test_istio_judges_the_same() -> None:
    cases = expectations("validation")["resources"]
    loader = Loader()
    differing = []
    judged = 0
    for case in cases:
        source = json.dumps(case["doc"])
        if case["kind"] not in ISTIO_KINDS or "_unresolved" in source:
            continue
        [loaded] = loader.load(source, "case.json")
        problems = [*loaded.problems, *(validate(loaded.document) if loaded.document is not None else ())]
        errors = [problem.text for problem in problems if problem.level is Level.ERROR]
        judged += 1
        if bool(case["valid"]) is bool(errors):
            differing.append((case["id"], case["name"], errors))
    assert differing == []
    assert judged > 100
