"""Conditions in the status of a resource in which a controller reports an error. Pure.

Source: Istio's ``analyzers/conditions``.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, for_each
from meshd.config.kinds.fields import Map, look_up_list
from meshd.config.kinds.problems import Level, Problem, with_paths
from meshd.config.kinds.registry import GATEWAY_API, NETWORKING, SECURITY
from meshd.config.model.codes import Code
from meshd.config.yaml.document import Document, Path

NEGATIVE_CONDITION: Final = Code(
    "IST0171",
    "NegativeConditionStatus",
    Level.WARNING,
    "A controller reports a failure in the status of a resource.",
    "The message contains the reason.",
)


_GATEWAY_CONDITIONS: Final = frozenset({"Accepted", "Programmed", "ResolvedRefs"})
_WAYPOINT_CONDITIONS: Final = frozenset({"istio.io/WaypointBound"})

CHECKED_CONDITIONS: Final[dict[tuple[str, str], frozenset[str]]] = {
    ("", "Service"): _WAYPOINT_CONDITIONS,
    (NETWORKING, "ServiceEntry"): _WAYPOINT_CONDITIONS,
    (NETWORKING, "WorkloadEntry"): _WAYPOINT_CONDITIONS,
    (SECURITY, "AuthorizationPolicy"): frozenset({"ZtunnelAccepted", "WaypointAccepted"}),
    (GATEWAY_API, "Gateway"): _GATEWAY_CONDITIONS,
    (GATEWAY_API, "HTTPRoute"): _GATEWAY_CONDITIONS,
    (GATEWAY_API, "GRPCRoute"): _GATEWAY_CONDITIONS,
}
"""The types of condition for which False means a failure, by group and kind."""


@analyzer(
    "conditions.ConditionAnalyzer", "no controller reports a failure in the status of a resource", NEGATIVE_CONDITION
)
@for_each(*(kind for _, kind in CHECKED_CONDITIONS), unreadable=True)
def check_conditions(_context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds conditions that report a failure."""
    types = CHECKED_CONDITIONS.get((document.key.group, document.kind))
    if types is None or not document.status:
        return
    for path, condition in _conditions(document):
        kind, reason = str(condition.get("type") or ""), str(condition.get("reason") or "")
        if kind not in types:
            continue
        # A partly invalid policy has the status True.
        is_partly_invalid = kind == "WaypointAccepted" and reason == "PartiallyInvalid"
        if condition.get("status") == "False" or is_partly_invalid:
            detail = str(condition.get("message") or "")
            summary = f"{kind} is {condition.get('status')} ({reason})" if reason else f"{kind} is False"
            yield NEGATIVE_CONDITION.problem(
                path, f"the resource's status reports a problem: {summary}{': ' + detail if detail else ''}"
            )


def _conditions(document: Document) -> Iterator[tuple[Path, Map[str, Any]]]:
    parents = with_paths(look_up_list(document.status, "parents"), "status", "parents")
    for path, status in ((("status",), document.status), *parents):
        conditions = with_paths(look_up_list(status, "conditions"), *path, "conditions")
        yield from ((condition_path, each) for condition_path, each in conditions if isinstance(each, Map))
