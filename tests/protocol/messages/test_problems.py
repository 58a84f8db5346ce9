"""Decisions follow the kind of a problem, not its text."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

import meshd
from meshd.cli.check.machine import CONNECTIVITY_HINT, ProxyFinding, hint_for
from meshd.control.api.proxy.handlers import read_problems
from meshd.control.health.outages import OUTAGES
from meshd.control.health.reports import check_reports
from meshd.control.registry.status import problem_findings
from meshd.errors import ConnectionLost, IdentityError, LinkFault, ProblemKind, RuntimeProblem, TlsFault, link_fault_of
from meshd.net.http.headers import Headers
from meshd.protocol.messages import problems
from meshd.protocol.messages.problems import ApplicationFault
from meshd.protocol.messages.proxy import Registration, read, write
from meshd.protocol.messages.reports import PROBLEMS_HEADER, ProblemReport, problem_report
from meshd.proxy.isolation import NOT_APPLIED

MISLEADING = f"{NOT_APPLIED}{problems.PREVIOUS_CODE_ACTIVE}: it is banned by the node agent"
"""Contains the texts of other kinds."""


def received(*rows: dict[str, str]) -> ProblemReport:
    return read_problems(Headers.of([(PROBLEMS_HEADER, json.dumps({"rows": rows}).encode())]), PROBLEMS_HEADER)


@pytest.mark.parametrize("kind", ProblemKind)
def test_other_words_change_no_decision_about_a_report(kind: ProblemKind) -> None:
    (row,) = json.loads(write(problem_report([RuntimeProblem(kind, "Adapter a/b", MISLEADING)])))["rows"]
    report = received(row | {"resource": "other words"})
    assert [(row.kind, row.key) for row in report.rows] == [(kind, "Adapter a/b")]
    lines = [(line.check, line.state) for line in check_reports([("web", report)], "proxies", "proxies")]
    assert lines == ([OUTAGES[kind][:2]] if kind in OUTAGES else [])
    assert len(problem_findings([("web", report)])) == (kind not in OUTAGES)
    assert ProxyFinding("", "Error", MISLEADING, "other words", kind=kind).problem_kind is kind


def test_the_kinds_of_a_later_release_are_tolerated() -> None:
    (row,) = received({"resource": "Adapter a/b", "problem": MISLEADING, "kind": "later", "key": "a/b"}).rows
    assert (row.kind, row.key) == (ProblemKind.RESOURCE, "a/b")
    assert ProxyFinding("", "Error", MISLEADING, "Adapter a/b", kind="later").problem_kind is ProblemKind.RESOURCE
    assert Registration(problem=problems.NEVER_LISTENED, problem_kind="later").fault is ApplicationFault.UNHEALTHY
    assert hint_for("later") == CONNECTIVITY_HINT


@pytest.mark.parametrize(
    ("fault", "is_failure"),
    [
        (ApplicationFault.NOT_PROBED, True),
        (ApplicationFault.NEVER_LISTENED, False),
        (ApplicationFault.HEALTH_PENDING, False),
        (ApplicationFault.UNHEALTHY, True),
        (ApplicationFault.STOPPED, True),
    ],
)
def test_the_problem_of_an_application(fault: ApplicationFault, is_failure: bool) -> None:
    registration = read(Registration, write(Registration(problem="other words", problem_kind=fault.value)))
    assert (registration.fault, bool(registration.failure)) == (fault, is_failure)


def test_the_deepest_cause_names_the_fault_of_a_link() -> None:
    error = IdentityError("outer").with_link_fault(LinkFault.WRONG_SERVER)
    error.__cause__ = ConnectionLost("no fault")
    assert link_fault_of(error) is LinkFault.WRONG_SERVER
    error.__cause__ = IdentityError("inner").with_tls_fault(TlsFault.EXPIRED)
    assert link_fault_of(error) is LinkFault.EXPIRED
    assert link_fault_of(OSError()) is None


@pytest.mark.slow
def test_no_other_module_compares_with_a_fixed_text() -> None:
    names = [name for name, value in vars(problems).items() if name.isupper() and isinstance(value, str)]
    text = rf"(?<![\w.])(?:{'|'.join((*names, 'NOT_APPLIED', 'DOWNLOAD_FAILS', '[A-Z_]+_HINT'))})\b"
    comparison = re.compile(rf"(?:[=!]= |\bin [({{][^)}}\n]*|swith\(){text}|{text} (?:not in|in|[=!]=) ")
    sources = (path for path in Path(meshd.__file__).parent.rglob("*.py") if path != Path(problems.__file__))
    assert [(path.name, found) for path in sources for found in comparison.findall(path.read_text())] == []
