"""Reports the callers that STRICT refuses, and keeps their addresses from viewers. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final

import attrs

from meshd.config.yaml.document import Document
from meshd.control.health.lines import label, report
from meshd.control.health.outages import OUTAGES
from meshd.control.health.reports import ProxyProblem, summarize_problems
from meshd.control.registry.status import Node
from meshd.errors import ProblemKind
from meshd.grouping import grouped
from meshd.net.address import is_ip_literal
from meshd.protocol.messages.health import (
    PROXIES,
    Check,
    Line,
)
from meshd.protocol.messages.reports import ReportedProblem

HIDDEN: Final = "***"


def check_refused_callers(
    nodes: Iterable[Node],
    documents: Iterable[Document] = (),
    container_at: Callable[[str, str], str] = lambda _proxy, _address: "",
) -> Iterator[Line]:
    """Report the callers that STRICT refuses, with the names of their pods or containers."""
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

    problems = (ProxyProblem(node.full_name, described(node, row)) for node, row in rows)
    details = (
        summarize_problems(each) for _, each in sorted(grouped((each.problem, each) for each in problems).items())
    )
    check, state, text, hint = OUTAGES[ProblemKind.REFUSED_CALLER]
    yield from label(check, report(PROXIES, state, f"some proxies {text}", details, hint))


def hide_addresses(line: Line) -> Line:
    """Return a line for a viewer. The address of a client can identify a person.

    This works on the finished line, because another control plane may have written it.
    """
    if (line.part, line.check) != (PROXIES, Check.REQUESTS):
        return line
    details = tuple(map(_mask_addresses, line.details))
    return attrs.evolve(line, details=details, hint=f"{line.hint}; `meshd check` shows their addresses to an editor")


def _mask_addresses(text: str) -> str:
    return " ".join(HIDDEN if is_ip_literal(word) else word for word in text.split(" "))
