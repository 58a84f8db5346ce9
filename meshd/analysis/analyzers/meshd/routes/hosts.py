"""Hosts of VirtualServices that do not exist, but are similar to a host that does. Pure.

A VirtualService for sidecars may have a host without a Service, for example an invented one. So only a small difference
from a known host is reported.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, for_each
from meshd.analysis.analyzers.fields import is_for_sidecars
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import Level, Problem
from meshd.config.model.codes import Code
from meshd.config.model.hosts import DOMAIN, is_wildcard, resolve
from meshd.config.yaml.document import Document
from meshd.text import similar_names

MISSPELT: Final = Code(
    "MD0144",
    "HostMisspelt",
    Level.WARNING,
    "No service has the host of a VirtualService, but the name is similar to that of a service. The routes have no "
    "effect on requests to that service.",
    "Correct the host, or create the service.",
)


MAX_SUGGESTION_CANDIDATES: Final = 2000
"""The maximum number of hosts among which to search for a similar one."""
MIN_SIMILARITY: Final = 0.7
"""The minimum similarity of candidates, before their differences are counted."""
MAX_SHORT_NAME_LENGTH: Final = 6
"""Longer names may have two typos, others only one."""
MIN_NAME_LENGTH: Final = 4
"""Shorter names are too often similar by chance."""


@analyzer("meshd.MisspeltHosts", "hosts of VirtualServices are not misspelt", MISSPELT)
@for_each(VirtualService)
def misspelt_hosts(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds hosts that probably mean another one."""
    if context.has_unreadable("Service", "ServiceEntry") or not is_for_sidecars(document.resource):
        return
    for index, written in enumerate(document.resource.hosts):
        host = resolve(written, document.namespace)
        if is_wildcard(host) or context.hosts.exists(host):
            continue
        intended = _intended_host(host, context.derived(_candidates))
        if intended:
            yield MISSPELT.problem(
                ("spec", "hosts", index),
                f'no service has the host "{written}", so these routes have no effect; did you mean '
                f'"{_in_written_form(intended, written, document.namespace)}"?',
                at_value=True,
            )


def _candidates(context: AnalyzerContext) -> list[str]:
    by_host = context.mesh.by_host
    return list(by_host) if len(by_host) <= MAX_SUGGESTION_CANDIDATES else []


def _intended_host(host: str, hosts: Iterable[str]) -> str:
    """The known host that differs from this one only by typos; "" if there is none."""
    candidates = similar_names(host, hosts, limit=5, cutoff=MIN_SIMILARITY)
    return next((each for each in candidates if is_misspelt(host, each)), "")


def is_misspelt(host: str, known_host: str) -> bool:
    """Whether a host differs from a known one by one or two typos in one of its parts.

    Names that differ in their digits, such as ``db-1`` and ``db-2``, are different on purpose.
    """
    parts, others = host.split("."), known_host.split(".")
    different = [(part, other) for part, other in zip(parts, others, strict=False) if part != other]
    if len(parts) != len(others) or len(different) != 1:
        return False
    part, other = different[0]
    if min(len(part), len(other)) < MIN_NAME_LENGTH or _without_digits(part) == _without_digits(other):
        return False
    return edit_distance(part, other) <= (1 if len(other) <= MAX_SHORT_NAME_LENGTH else 2)


def _without_digits(text: str) -> str:
    return "".join(each for each in text if not each.isdigit())


def edit_distance(text: str, other: str) -> int:
    """The number of letters that are wrong, missing, too many or exchanged with the next one."""
    previous_row: list[int] = []
    row = list(range(len(other) + 1))
    for i, letter in enumerate(text, 1):
        next_row = [i]
        for j, other_letter in enumerate(other, 1):
            cost = min(row[j] + 1, next_row[-1] + 1, row[j - 1] + (letter != other_letter))
            if i > 1 and j > 1 and (letter, text[i - 2]) == (other[j - 2], other_letter):
                cost = min(cost, previous_row[j - 2] + 1)
            next_row.append(cost)
        previous_row, row = row, next_row
    return row[-1]


def _in_written_form(host: str, written: str, namespace: str) -> str:
    """The known host in the form in which the user wrote the other one."""
    return host.removesuffix(f".{namespace}.svc.{DOMAIN}") if "." not in written else host
