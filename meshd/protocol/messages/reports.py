"""The reports of a proxy to its control plane about ejected endpoints, resources that it cannot apply, and other control planes. Pure.

Each report is a header of polls and registrations. The report about ejected endpoints
has the remaining seconds of each ejection, so the clocks of the two machines may differ. These reports have their own
module, because most proxies never need them.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from itertools import count
from typing import Final

import attrs

from meshd.errors import ProblemKind, RuntimeProblem
from meshd.protocol.messages.problems import CALLER_KINDS, known_kind, subject_of
from meshd.protocol.messages.validators import (
    between,
    line_of_at_most,
    list_of_at_most,
)
from meshd.protocol.snapshot.differences import Difference
from meshd.text import mask_unprintable
from meshd.units import KIB

EJECTED_HEADER: Final = b"meshd-ejected"
"""An ``Ejections`` as JSON in ASCII; absent if no endpoint is ejected."""
MAX_EJECTED_ENDPOINTS: Final = 32
"""The maximum number of endpoints in a report: about 5 KiB. The head of a request may have 60 KiB."""
MAX_UNLISTED_ENDPOINTS: Final = 31_536_000
MAX_TEXT_LENGTH: Final = 512
MAX_EJECTION_TIME: Final = 365 * 86400
"""The longest reported time in seconds; longer ejections are reported with this time."""


@attrs.frozen
class EjectedHost:
    """An ejected endpoint of a cluster, with the reason and the remaining seconds."""

    cluster: str = attrs.field(validator=line_of_at_most(MAX_TEXT_LENGTH))
    host: str = attrs.field(validator=line_of_at_most(MAX_TEXT_LENGTH))
    reason: str = attrs.field(validator=line_of_at_most(MAX_TEXT_LENGTH), metadata={"key": "why"})
    seconds: int = attrs.field(validator=between(0, MAX_EJECTION_TIME))


@attrs.frozen
class Ejections:
    """All ejections of one proxy. ``more``: the number of ejections that are not listed."""

    hosts: tuple[EjectedHost, ...] = attrs.field(
        default=(), validator=list_of_at_most(MAX_EJECTED_ENDPOINTS, "endpoints")
    )
    more: int = attrs.field(default=0, validator=between(0, MAX_UNLISTED_ENDPOINTS))

    def __len__(self) -> int:
        return len(self.hosts) + self.more

    def after(self, seconds: float) -> Ejections:
        """The ejections that remain after a number of seconds. Those that are not listed remain until the next report."""
        remaining = (
            attrs.evolve(each, seconds=round(each.seconds - seconds))
            for each in self.hosts
            if each.seconds > seconds + 0.5
        )
        return attrs.evolve(self, hosts=tuple(remaining))


NO_EJECTIONS: Final = Ejections()


PROBLEMS_HEADER: Final = b"meshd-troubles"
"""``ProblemReport`` as JSON in ASCII; absent when there are none."""
REFUSED_CALLERS_HEADER: Final = b"meshd-refused-callers"
"""The same for the callers that STRICT or a policy refuses."""
MAX_PROBLEMS: Final = 8
"""The maximum number of resources in a report: about 5 KiB. The head of a request may have 60 KiB."""
MAX_PROBLEM_LENGTH: Final = 300
"""The maximum number of characters for one problem."""


@attrs.frozen
class ReportedProblem:
    """A resource (``AccessList default/blocked``) or a value of ``SUBJECTS``, and its problem."""

    resource: str = attrs.field(validator=line_of_at_most(MAX_PROBLEM_LENGTH))
    problem: str = attrs.field(validator=line_of_at_most(MAX_PROBLEM_LENGTH))
    kind: str = attrs.field(default="", validator=line_of_at_most(MAX_PROBLEM_LENGTH))
    """A ``ProblemKind``."""
    key: str = attrs.field(default="", validator=line_of_at_most(MAX_PROBLEM_LENGTH))
    """``RuntimeProblem.resource``."""

    def with_kind(self) -> ReportedProblem:
        """This row with a known kind, also if a later release has written it."""
        kind = known_kind(ProblemKind, self.kind) or ProblemKind.RESOURCE
        return attrs.evolve(self, kind=kind.value)


@attrs.frozen
class ProblemReport:
    """All problems of one proxy."""

    rows: tuple[ReportedProblem, ...] = attrs.field(default=(), validator=list_of_at_most(MAX_PROBLEMS, "resources"))


DIFFERENCES_HEADER: Final = b"meshd-differences"
"""``DifferenceReport`` as JSON in ASCII; absent when there are none."""
MAX_DIFFERENCES: Final = 64
MAX_DIFFERENCES_SIZE: Final = 12 * KIB
"""The maximum size of their texts in JSON. The head of a request may have 60 KiB."""


@attrs.frozen
class ReportedDifference:
    """A ``Difference``, with its hint as a part of the problem."""

    resource: str = attrs.field(validator=line_of_at_most(MAX_PROBLEM_LENGTH))
    problem: str = attrs.field(validator=line_of_at_most(MAX_TEXT_LENGTH))
    refuses: bool = False


@attrs.frozen
class DifferenceReport:
    """The resources that have another effect at one proxy, because it runs Envoy. ``more`` are not listed."""

    rows: tuple[ReportedDifference, ...] = attrs.field(
        default=(), validator=list_of_at_most(MAX_DIFFERENCES, "differences")
    )
    more: int = attrs.field(default=0, validator=between(0, 2**31))

    @classmethod
    def of(cls, differences: Collection[Difference]) -> DifferenceReport:
        """The report with as many as fit. Those that refuse traffic come first."""
        rows: list[ReportedDifference] = []
        size = 0
        for difference in sorted(differences, key=lambda difference: (not difference.refuses, difference)):
            problem = mask_unprintable(str(difference)[:MAX_TEXT_LENGTH])
            row = ReportedDifference(one_line(difference.resource), problem, difference.refuses)
            size += len(json.dumps(row.resource + row.problem))
            if size > MAX_DIFFERENCES_SIZE or len(rows) == MAX_DIFFERENCES:
                break
            rows.append(row)
        return cls(tuple(rows), len(differences) - len(rows))

    def differences(self) -> Iterator[Difference]:
        """The rows, and one difference that stands for the others."""
        for row in self.rows:
            yield Difference(row.problem, "", row.resource, row.refuses)
        if self.more:
            yield Difference(f"Envoy has {self.more} further differences", "`meshd analyze --envoy` lists them")


UNREACHABLE_HEADER: Final = b"meshd-unreachable"
"""On registrations: ``FailedLinks`` as JSON in ASCII; absent when there are none."""
MAX_FAILED_LINKS: Final = 8
FAILED_CONNECTS_HEADER: Final = b"meshd-failed-connects"
"""The same for the instances to which a proxy cannot connect, with the seconds since its last attempt."""
FAILED_CONNECT_TTL: Final = 120.0
"""Seconds for which such an attempt counts."""


@attrs.frozen
class FailedLink:
    """A control plane at which a proxy cannot register, and for how many seconds."""

    address: str = attrs.field(validator=line_of_at_most(MAX_PROBLEM_LENGTH))
    problem: str = attrs.field(validator=line_of_at_most(MAX_PROBLEM_LENGTH))
    seconds: int = attrs.field(validator=between(0, 2**31))


@attrs.frozen
class FailedLinks:
    """All such control planes of one proxy."""

    rows: tuple[FailedLink, ...] = attrs.field(default=(), validator=list_of_at_most(MAX_FAILED_LINKS, "addresses"))


def problem_report(problems: Iterable[RuntimeProblem]) -> ProblemReport:
    """The first problems. Each resource or subject gets one row before any gets a second."""
    counts: defaultdict[str, Iterator[int]] = defaultdict(count)
    rows = sorted(map(_problem_row, problems), key=lambda row: next(counts[row.resource]))
    return ProblemReport(tuple(rows[:MAX_PROBLEMS]))


def _problem_row(problem: RuntimeProblem) -> ReportedProblem:
    name = problem.resource if problem.kind in CALLER_KINDS else subject_of(problem)
    return ReportedProblem(one_line(name), one_line(problem.text), problem.kind.value, one_line(problem.resource))


def one_line(text: str) -> str:
    """Make text from another program safe for a report."""
    return mask_unprintable(text[:MAX_PROBLEM_LENGTH])
