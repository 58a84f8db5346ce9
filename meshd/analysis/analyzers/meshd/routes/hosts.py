"""Hosts of VirtualServices that do not exist, but are similar to a host that does. Pure.

A VirtualService for sidecars may have a host without a Service, for example an invented one. So only a small difference
from a known host is a mistake.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of, meshd_problem
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import Problem
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import MESH, is_wildcard
from meshd.config.yaml.document import Document
from meshd.text import similar_names

MISSPELT: Final = "MD0144"
MOST_NAMES: Final = 2000
"""The most hosts among which to search for a similar one."""
SIMILAR: Final = 0.7
"""The least similarity of candidates, before their differences are counted."""
SHORT: Final = 6
"""Letters. Names with more letters may have two mistakes, others only one."""
LEAST: Final = 4
"""Letters. Shorter names are too often similar by chance."""


def misspelt_hosts(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds hosts that probably mean another one."""
    if facts.lost("Service", "ServiceEntry"):
        return
    for document in facts.all(VirtualService):
        service: VirtualService = document.resource
        if not service.gateways or MESH in service.gateways:
            yield from findings_of(document, _of_hosts(facts, document))


def _of_hosts(facts: AnalyzerContext, document: Document) -> Iterator[Problem]:
    for index, written in enumerate(document.resource.hosts):
        host = facts.hosts.resolve(written, document.namespace)
        if is_wildcard(host) or facts.hosts.exists(host) or len(facts.mesh.by_host) > MOST_NAMES:
            continue
        meant = _meant(host, facts.mesh.by_host)
        if meant:
            yield meshd_problem(
                MISSPELT,
                ("spec", "hosts", index),
                f'no service has the host "{written}", so these routes have no effect; did you mean '
                f'"{_as_written(meant, written, document.namespace, facts.mesh.domain)}"?',
                at_value=True,
            )


def _meant(host: str, known: Iterable[str]) -> str:
    """The known host that differs from this one only by typing mistakes; "" if there is none."""
    candidates = similar_names(host, known, most=5, cutoff=SIMILAR)
    return next((each for each in candidates if is_misspelt(host, each)), "")


def is_misspelt(host: str, known: str) -> bool:
    """Whether a host differs from a known one by one or two typing mistakes in one of its parts.

    Names that differ in their digits, such as ``db-1`` and ``db-2``, are different on purpose.
    """
    mine, others = host.split("."), known.split(".")
    different = [(one, other) for one, other in zip(mine, others, strict=False) if one != other]
    if len(mine) != len(others) or len(different) != 1:
        return False
    one, other = different[0]
    if min(len(one), len(other)) < LEAST or _without_digits(one) == _without_digits(other):
        return False
    return typing_mistakes(one, other) <= (1 if len(other) <= SHORT else 2)


def _without_digits(text: str) -> str:
    return "".join(each for each in text if not each.isdigit())


def typing_mistakes(one: str, other: str) -> int:
    """The number of letters that are wrong, missing, too many or exchanged with the next one."""
    before: list[int] = []
    row = list(range(len(other) + 1))
    for at, letter in enumerate(one, 1):
        following = [at]
        for to, wanted in enumerate(other, 1):
            cost = min(row[to] + 1, following[-1] + 1, row[to - 1] + (letter != wanted))
            if at > 1 and to > 1 and (letter, one[at - 2]) == (other[to - 2], wanted):
                cost = min(cost, before[to - 2] + 1)
            following.append(cost)
        before, row = row, following
    return row[-1]


def _as_written(host: str, written: str, namespace: str, domain: str) -> str:
    """The known host in the form in which the user wrote the other one."""
    return host.removesuffix(f".{namespace}.svc.{domain}") if "." not in written else host
