"""The results of test cases, and their output as text, JSON and JUnit XML. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any
from xml.etree import ElementTree

import attrs

from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Origin
from meshd.testing.cases.reader import Suite
from meshd.testing.cases.schema import Case
from meshd.testing.responses import Mismatch
from meshd.text import printable
from meshd.unknown import Unknown

MAX_NAME_WIDTH = 60
"""Maximum width of the names' column."""


@attrs.frozen
class Failure(Mismatch):
    """An expectation that was not met, with its position in the file."""

    origin: Origin


@attrs.frozen
class Outcome:
    """The result of one case."""

    suite: Suite
    case: Case
    origin: Origin
    """The position of the case in the file."""
    failures: tuple[Failure, ...] = ()
    error: str = ""
    """Why the case could not run, "" when it did."""
    description: str = ""
    """A description of the response; "" without a call."""
    decisions: tuple[str, ...] = ()
    """The decisions of the configuration, step by step."""
    took: float = 0.0
    """Real seconds."""
    unknown: tuple[Unknown, ...] = ()
    """Why the simulation cannot tell whether the expectations are met."""

    @property
    def has_failed(self) -> bool:
        """Whether an expectation is not met, or the case is invalid."""
        return bool(self.failures or self.error)

    @property
    def passed(self) -> bool:
        """Whether all expectations are met."""
        return not self.has_failed and not self.unknown


@attrs.frozen
class SuiteResult:
    """The results of all cases in a YAML document, or the errors in its configuration."""

    suite: Suite
    outcomes: tuple[Outcome, ...] = ()
    findings: tuple[Finding, ...] = ()


def result_lines(results: Sequence[SuiteResult]) -> Iterator[str]:
    """Lines for people: all cases, and the differences to the expectations."""
    for each in results:
        yield f"{each.suite.file}: {printable(each.suite.name)}"
        for finding in each.findings:
            yield f"  {finding}"
        for outcome in each.outcomes:
            yield from _case_lines(outcome)
        yield ""


def summary(results: Sequence[SuiteResult], seconds: float) -> str:
    """The last line."""
    outcomes = [outcome for each in results for outcome in each.outcomes]
    failed = sum(outcome.has_failed for outcome in outcomes)
    unknown = sum(bool(outcome.unknown) for outcome in outcomes)
    unusable = sum(bool(each.findings) for each in results)
    parts = [f"{failed} failed"] if failed else []
    if unknown:
        parts.append(f"{unknown} unknown")
    parts.append(f"{len(outcomes) - failed - unknown} passed")
    if unusable:
        parts.append(f"{unusable} without a usable configuration")
    return f"{', '.join(parts)} in {seconds:.2f} s"


def _case_lines(outcome: Outcome) -> Iterator[str]:
    name = printable(outcome.case.name)
    if outcome.passed:
        yield f"  ok    {name.ljust(MAX_NAME_WIDTH)} {outcome.took:.2f} s"
        return
    yield f"  {'?   ' if outcome.unknown else 'FAIL'}  {name}"
    yield from (f"        {line}" for line in failure_details(outcome))


def failure_details(outcome: Outcome) -> Iterator[str]:
    """All details of a case that has not passed."""
    yield from (printable(str(reason)) for reason in outcome.unknown)
    if outcome.error:
        yield printable(outcome.error)
    if outcome.failures:
        width = max(len(failure.field) for failure in outcome.failures)
        origin_width = max(len(str(failure.origin)) for failure in outcome.failures)
    for failure in outcome.failures:
        yield (
            f"{str(failure.origin).ljust(origin_width)}  {failure.field.ljust(width)}{'  ' if width else ''}"
            f"expected {printable(failure.expected)}, got {printable(failure.got)}"
        )
    if outcome.description:
        yield f"what happened: {printable(outcome.description)}"
    if outcome.decisions:
        yield f"why: {outcome.decisions[0]}"
        yield from (f"  {line}" for line in outcome.decisions[1:] if line)


def to_json(results: Iterable[SuiteResult]) -> list[dict[str, Any]]:
    """One dictionary for each case, and for each document without a valid configuration."""
    rows: list[dict[str, Any]] = []
    for each in results:
        if each.findings:
            rows.append(
                {
                    "suite": each.suite.name,
                    "file": str(each.suite.file),
                    "result": "unusable",
                    "findings": [finding.to_json() for finding in each.findings],
                }
            )
        rows += [_row(outcome) for outcome in each.outcomes]
    return rows


def _result_word(outcome: Outcome) -> str:
    if outcome.unknown:
        return "unknown"
    if outcome.error:
        return "error"
    return "failed" if outcome.failures else "passed"


def _row(outcome: Outcome) -> dict[str, Any]:
    return {
        "suite": outcome.suite.name,
        "file": str(outcome.suite.file),
        "case": outcome.case.name,
        "reference": str(outcome.origin),
        "result": _result_word(outcome),
        "unknown": [attrs.asdict(reason) for reason in outcome.unknown],
        "failures": [
            {"field": each.field, "expected": each.expected, "got": each.got, "reference": str(each.origin)}
            for each in outcome.failures
        ],
        "error": outcome.error,
        "happened": outcome.description,
        "why": list(outcome.decisions),
        "seconds": round(outcome.took, 4),
    }


def junit_xml(results: Iterable[SuiteResult]) -> str:
    """The XML for build servers: a suite for each document, with its cases."""
    root = ElementTree.Element("testsuites", name="meshd test")
    for each in results:
        failed = [outcome for outcome in each.outcomes if not outcome.passed]
        errors = sum(not outcome.failures for outcome in failed) + bool(each.findings)
        suite = ElementTree.SubElement(
            root,
            "testsuite",
            name=_xml_safe(each.suite.name),
            file=str(each.suite.file),
            tests=str(len(each.outcomes) + bool(each.findings)),
            failures=str(sum(bool(outcome.failures) for outcome in failed)),
            errors=str(errors),
            time=f"{sum(outcome.took for outcome in each.outcomes):.3f}",
        )
        if each.findings:
            case = ElementTree.SubElement(suite, "testcase", name="configuration", classname=_xml_safe(each.suite.name))
            lines = "\n".join(map(str, each.findings))
            ElementTree.SubElement(case, "error", message="the configuration is not valid").text = _xml_safe(lines)
        for outcome in each.outcomes:
            suite.append(_junit_case(outcome))
    ElementTree.indent(root)
    return ElementTree.tostring(root, encoding="unicode", xml_declaration=True) + "\n"


def _junit_case(outcome: Outcome) -> ElementTree.Element:
    case = ElementTree.Element(
        "testcase",
        name=_xml_safe(outcome.case.name),
        classname=_xml_safe(outcome.suite.name),
        file=str(outcome.suite.file),
        line=str(outcome.origin.line),
        time=f"{outcome.took:.3f}",
    )
    if outcome.passed:
        return case
    first = outcome.failures[0] if outcome.failures else None
    message = outcome.error or (
        f"{first.field}: expected {first.expected}, got {first.got}" if first else "the result is unknown"
    )
    element = ElementTree.SubElement(case, "failure" if first else "error", message=_xml_safe(message))
    element.text = _xml_safe("\n".join(failure_details(outcome)))
    return case


def _xml_safe(text: str) -> str:
    """Text without the characters that XML does not allow."""
    return "".join(each if each.isprintable() or each == "\n" else "?" for each in text)
