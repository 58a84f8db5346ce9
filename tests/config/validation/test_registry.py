"""All kinds: names, labels and the number of findings."""

from __future__ import annotations

import pytest

from meshd.config.kinds.problems import MAX_PROBLEMS_PER_CODE, Level, error, limit_problems, not_supported, warning
from meshd.config.validation.fields import check_port_text
from tests.support.builders.documents import accepted_documents, findings, problem_lines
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
    assert len(lines) == MAX_PROBLEMS_PER_CODE + 1
    assert lines[-1].endswith(" more errors with this code")


def test_an_error_after_many_warnings_rejects_the_document() -> None:
    rules = "{to: [{operation: {paths: [/old]}}]}, " * (MAX_PROBLEMS_PER_CODE + 1)
    misspelt = "{when: [{key: 'request.header[x]', values: [a]}]}"
    text = document("AuthorizationPolicy", f"{{action: DENY, rules: [{rules}{misspelt}]}}")
    assert [each.path for each in findings(text) if each.level is Level.ERROR] == ["spec.rules[101].when[0].key"]
    assert accepted_documents(text) == []


def test_the_limit_keeps_each_code_and_level() -> None:
    kinds = [warning((), "a"), not_supported((), "b"), error((), "c"), error((), "d", code="MD0001")]
    limited = limit_problems(each for each in kinds for _ in range(300))
    assert limited[:-4] == [each for each in kinds for _ in range(MAX_PROBLEMS_PER_CODE)]
    assert [(each.code, each.level) for each in limited[-4:]] == [(each.code, each.level) for each in kinds]


def test_all_digits_of_a_port_count() -> None:
    assert not any(check_port_text("000080", ()))
    assert any(check_port_text("00008099999", ()))
