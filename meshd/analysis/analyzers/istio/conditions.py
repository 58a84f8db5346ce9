"""Conditions in the status of a resource in which a controller reports an error. Pure.

Source: Istio's ``analyzers/conditions``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of
from meshd.config.kinds.fields import Map, look_up
from meshd.config.kinds.problems import Problem, warning
from meshd.config.kinds.registry import GATEWAY_API, NETWORKING, SECURITY
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document, Path

NEGATIVE_CONDITION = "IST0171"

_GATEWAY: Final = frozenset({"Accepted", "Programmed", "ResolvedRefs"})
_BOUND: Final = frozenset({"istio.io/WaypointBound"})

WATCHED: Final[dict[tuple[str, str], frozenset[str]]] = {
    ("", "Service"): _BOUND,
    (NETWORKING, "ServiceEntry"): _BOUND,
    (NETWORKING, "WorkloadEntry"): _BOUND,
    (SECURITY, "AuthorizationPolicy"): frozenset({"ZtunnelAccepted", "WaypointAccepted"}),
    (GATEWAY_API, "Gateway"): _GATEWAY,
    (GATEWAY_API, "HTTPRoute"): _GATEWAY,
    (GATEWAY_API, "GRPCRoute"): _GATEWAY,
}
"""The types of condition for which False means a failure, by group and kind."""


def conditions(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds conditions that report a failure."""
    for (group, kind), types in WATCHED.items():
        for document in facts.metadata_of(kind, group):
            if document.status:
                yield from findings_of(document, _judge(document, types))


def _judge(document: Document, types: frozenset[str]) -> Iterator[Problem]:
    for path, condition in _conditions(document):
        kind, reason = str(condition.get("type") or ""), str(condition.get("reason") or "")
        if kind not in types:
            continue
        # A partly invalid policy has the status True.
        partly = kind == "WaypointAccepted" and reason == "PartiallyInvalid"
        if condition.get("status") == "False" or partly:
            why = str(condition.get("message") or "")
            told_by = f"{kind} is {condition.get('status')} ({reason})" if reason else f"{kind} is False"
            yield warning(
                path,
                f"the resource's status reports a problem: {told_by}{': ' + why if why else ''}",
                code=NEGATIVE_CONDITION,
            )


def _conditions(document: Document) -> Iterator[tuple[Path, Map[str, Any]]]:
    yield from _listed(document.status.get("conditions"), ("status", "conditions"))
    parents = document.status.get("parents")
    for index, parent in enumerate(parents if isinstance(parents, tuple) else ()):
        yield from _listed(look_up(parent, "conditions"), ("status", "parents", index, "conditions"))


def _listed(value: Any, path: Path) -> Iterator[tuple[Path, Map[str, Any]]]:
    for index, each in enumerate(value if isinstance(value, tuple) else ()):
        if isinstance(each, Map):
            yield (*path, index), each
