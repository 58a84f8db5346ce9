"""Decisions follow the kind of a problem, and only the texts of older releases are read for it."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

import meshd
from meshd.cli.check.machine import CONNECTIVITY_HINT, HINTS, ProxyFinding, hint_for
from meshd.control.api.proxy.handlers import read_problems
from meshd.control.health.outages import OUTAGES
from meshd.control.health.reports import check_reports
from meshd.control.registry.status import problem_findings
from meshd.errors import ConnectionLost, IdentityError, LinkFault, ProblemKind, RuntimeProblem, TlsFault, link_fault_of
from meshd.net.http.headers import Headers
from meshd.protocol.messages import legacy, problems
from meshd.protocol.messages.problems import ApplicationFault
from meshd.protocol.messages.proxy import Registration, read, write
from meshd.protocol.messages.reports import PROBLEMS_HEADER, ProblemReport, problem_report
from meshd.proxy.isolation import NOT_APPLIED

RELEASED_SUBJECTS = {
    "the mesh certificate": ProblemKind.OWN_CERTIFICATE,
    "the state directory": ProblemKind.OWN_STATE,
    "a process of the proxy": ProblemKind.OWN_PROCESS,
    "a listener of the proxy": ProblemKind.OWN_LISTENER,
    "a bug in meshd": ProblemKind.BUG,
    "a background job that keeps failing": ProblemKind.FAILING_JOB,
    "the output of the process": ProblemKind.LOST_OUTPUT,
    "an overload of the process": ProblemKind.OVERLOAD,
    "a service that requests need": ProblemKind.NEEDED_SERVICE,
    "a service that the proxy uses": ProblemKind.OPTIONAL_SERVICE,
    "a caller that STRICT refuses": ProblemKind.REFUSED_CALLER,
    "a Python filter that stalls the proxy": ProblemKind.STALLING_ADAPTER,
    "a Python filter whose process keeps failing": ProblemKind.REPLACED_ADAPTER,
    "a setting of the proxy": ProblemKind.UNUSED_SETTING,
    "a revocation list that needs renewal": ProblemKind.EXPIRING_LIST,
    "an expired revocation list": ProblemKind.EXPIRED_LIST,
}
MISLEADING = f"{NOT_APPLIED}{problems.PREVIOUS_CODE_ACTIVE}: it is banned by the node agent"
"""Contains the phrases by which other kinds were recognized."""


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


@pytest.mark.parametrize(
    ("resource", "text", "kind"),
    [
        *((subject, "text", kind) for subject, kind in RELEASED_SUBJECTS.items()),
        ("Adapter a/b", f"cannot load it{problems.PREVIOUS_CODE_ACTIVE}: a.py", ProblemKind.PREVIOUS_CODE),
        ("Adapter a/b", f"{NOT_APPLIED}: a reason", ProblemKind.NOT_APPLIED),
        ("Adapter a/b", "cannot load it", ProblemKind.RESOURCE),
    ],
)
def test_the_reports_of_older_and_newer_proxies(resource: str, text: str, kind: ProblemKind) -> None:
    row = {"resource": resource, "problem": text}
    older, newer = received(row, row | {"kind": "of a later release"}).rows
    assert older.kind == newer.kind == kind
    assert older.key == ("" if resource in RELEASED_SUBJECTS else resource)


def test_older_control_planes_get_the_names_that_they_know() -> None:
    for subject, kind in RELEASED_SUBJECTS.items():
        (row,) = problem_report([RuntimeProblem(kind, "10.0.0.1", "text")]).rows
        assert row.resource == ("10.0.0.1" if kind is ProblemKind.REFUSED_CALLER else subject)


@pytest.mark.parametrize(
    ("text", "fault", "is_failure"),
    [
        (problems.NOT_PROBED, ApplicationFault.NOT_PROBED, True),
        (problems.NEVER_LISTENED, ApplicationFault.NEVER_LISTENED, False),
        (problems.HEALTH_PENDING, ApplicationFault.HEALTH_PENDING, False),
        ("it is paused", ApplicationFault.UNHEALTHY, True),
    ],
)
def test_the_problem_of_an_application(text: str, fault: ApplicationFault, is_failure: bool) -> None:
    reworded = read(Registration, write(Registration(problem="other words", problem_kind=fault.value), 12))
    for_older = write(Registration(problem=text, problem_kind=fault.value), 11)
    assert b"problem_kind" not in for_older
    for registration in (reworded, read(Registration, for_older)):
        assert (registration.fault, bool(registration.failure)) == (fault, is_failure)


@pytest.mark.parametrize("fault", LinkFault)
def test_other_words_change_no_hint(fault: LinkFault) -> None:
    assert hint_for(fault, MISLEADING) == HINTS.get(fault, CONNECTIVITY_HINT)


def test_the_deepest_cause_names_the_fault_of_a_link() -> None:
    error = IdentityError("outer").with_link_fault(LinkFault.WRONG_SERVER)
    error.__cause__ = ConnectionLost("no fault")
    assert link_fault_of(error) is LinkFault.WRONG_SERVER
    error.__cause__ = IdentityError("inner").with_tls_fault(TlsFault.EXPIRED)
    assert link_fault_of(error) is LinkFault.EXPIRED
    assert link_fault_of(OSError()) is None


def test_the_texts_of_a_stopped_container_are_known() -> None:
    texts = (problems.STOPPING, problems.PAUSED, problems.NEVER_LISTENED)
    assert list(map(legacy.is_stopped, texts)) == [True, True, False]


def test_a_field_counts_more_than_a_text() -> None:
    errors = [f"Adapter a/b at web.a: cannot load it{problems.PREVIOUS_CODE_ACTIVE}"]
    assert legacy.outdated_resources(None, errors) == {"Adapter a/b"}
    assert legacy.outdated_resources((), errors) == set()
    assert [legacy.is_automatic_certificate(field, "Secret a/b") for field in (None, True)] == [False, True]


@pytest.mark.slow
def test_no_other_module_compares_with_a_fixed_text() -> None:
    names = [name for name, value in vars(problems).items() if name.isupper() and isinstance(value, str)]
    text = rf"(?<![\w.])(?:{'|'.join((*names, 'NOT_APPLIED', 'DOWNLOAD_FAILS', '[A-Z_]+_HINT'))})\b"
    comparison = re.compile(rf"(?:[=!]= |\bin [({{][^)}}\n]*|swith\(){text}|{text} (?:not in|in|[=!]=) ")
    sources = Path(meshd.__file__).parent.rglob("*.py")
    assert [(path.name, found) for path in sources for found in comparison.findall(path.read_text())] == []
