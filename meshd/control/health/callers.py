"""Reports the callers that STRICT or a policy refuses, and keeps their addresses from viewers. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Final

import attrs

from meshd.config.yaml.document import Document
from meshd.control.health.reports import check_reports
from meshd.control.registry.status import Node
from meshd.grouping import grouped
from meshd.net.address import is_ip_literal
from meshd.protocol.messages.health import (
    PROXIES,
    Check,
    Line,
)
from meshd.protocol.messages.reports import ProblemReport, ReportedProblem, one_line

HIDDEN: Final = "***"
_WORD: Final = re.compile(r"[^ ']+")
"""The reason of a policy has the caller's address in quotes."""


def check_refused_callers(
    nodes: Iterable[Node],
    documents: Iterable[Document] = (),
    container_at: Callable[[str, str], str] = lambda _proxy, _address: "",
) -> Iterator[Line]:
    """Report the refused callers, with the names of their pods or containers."""
    rows = [(node, row) for node in nodes for row in node.refused_callers.rows]
    pods = grouped(
        (each.status.get("podIP"), f"{each.namespace}/{each.name}")
        for each in (documents if rows else ())
        if each.kind == "Pod" and not each.resource.get("spec", "hostNetwork")
    )

    def described(node: Node, row: ReportedProblem) -> str:
        if container := container_at(node.key.name, row.key):
            return f"the container {container} at {row.problem}"
        names = pods.get(row.key, ())
        return f"the pod {names[0]} at {row.problem}" if len(names) == 1 else row.problem

    reports = (
        (node.full_name, ProblemReport((attrs.evolve(row, problem=one_line(described(node, row))),)))
        for node, row in rows
    )
    return check_reports(reports, PROXIES, "proxies")


def hide_addresses(line: Line) -> Line:
    """Return a line for a viewer. The address of a client can identify a person.

    This works on the finished line, because another control plane may have written it.
    """
    if (line.part, line.check) != (PROXIES, Check.REQUESTS):
        return line
    details = tuple(map(_mask_addresses, line.details))
    return attrs.evolve(line, details=details, hint=f"{line.hint}; `meshd check` shows their addresses to an editor")


def _mask_addresses(text: str) -> str:
    return _WORD.sub(lambda word: HIDDEN if is_ip_literal(word[0]) else word[0], text)
