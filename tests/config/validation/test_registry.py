"""All kinds: names, labels and the number of findings."""

from __future__ import annotations

import pytest

from meshd.config.kinds.problems import MAX_ERRORS
from tests.support.builders.documents import problem_lines
from tests.support.builders.resources import document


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
