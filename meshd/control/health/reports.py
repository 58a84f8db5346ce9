"""Judges the problems that processes report about themselves and the services that they use. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from meshd.control.health.lines import label, report
from meshd.control.health.outages import OUTAGES
from meshd.grouping import grouped
from meshd.protocol.messages.health import Line
from meshd.protocol.messages.reports import ProblemReport


class ProxyProblem(NamedTuple):
    """A problem, and the name of the process that reports it."""

    proxy: str
    problem: str


def check_reports(reports: Iterable[tuple[str, ProblemReport]], part: str, programs: str) -> Iterator[Line]:
    """Yield a line for each kind of ``OUTAGES``. ``reports``: the name of each process with its problems."""
    rows = grouped((row.kind, ProxyProblem(name, row.problem)) for name, each in reports for row in each.rows)
    for kind, (check, state, text, hint) in OUTAGES.items():
        by_problem = grouped((each.problem, each) for each in rows.get(kind, ()))
        details = (summarize_problems(each) for _, each in sorted(by_problem.items()))
        yield from label(check, report(part, state, f"some {programs} {text}", details, hint))


def summarize_problems(problems: list[ProxyProblem]) -> str:
    """Return the problem of one proxy with its name, and the number of the others."""
    name, problem = min(problems)
    return f"{problem} (at {name}{f' and {len(problems) - 1} more' if len(problems) > 1 else ''})"
