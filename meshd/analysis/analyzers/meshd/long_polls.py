"""Declarations of long polls that have no effect. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, for_each
from meshd.analysis.analyzers.index import WORKLOAD_KINDS
from meshd.analysis.analyzers.istio.annotations import INVALID, MISPLACED
from meshd.config.kinds.problems import Problem
from meshd.config.model.discovery.kubernetes import known_workload
from meshd.config.model.gateway_api.infrastructure import MANAGED
from meshd.config.yaml.document import Document, Path
from meshd.protocol.messages.long_polls import LONG_POLLS, long_polls_problem

_TRAFFIC_KINDS: Final = ("VirtualService", "DestinationRule", "HTTPRoute", "GRPCRoute", "Ingress", "Rollout")
_ANNOTATION: Final[Path] = ("metadata", "annotations", LONG_POLLS)
_WRONG_KIND: Final = f'"{LONG_POLLS}" has no effect here: use it on the Service or ServiceEntry'


@analyzer("meshd.LongPolls", "long polls are declared on a service, with valid paths", MISPLACED, INVALID)
@for_each("Namespace", "Service", *WORKLOAD_KINDS, *_TRAFFIC_KINDS, unreadable=True)
def unused_long_polls(_context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds the annotation for long polls on the wrong kind, or with an invalid value."""
    value = document.annotations.get(LONG_POLLS)
    if document.kind in {"Service", "ServiceEntry"}:
        if problem := long_polls_problem(value or ""):
            yield INVALID.problem(_ANNOTATION, f'"{LONG_POLLS}" has no effect: {problem}', at_value=True)
        return
    # All objects of a Gateway get its annotations, whatever kind they are meant for.
    if MANAGED in document.labels:
        return
    if value is not None:
        yield MISPLACED.problem(_ANNOTATION, _WRONG_KIND)
    elif (workload := known_workload(document)) and LONG_POLLS in workload.annotations:
        yield MISPLACED.problem((*workload.path[:-1], *_ANNOTATION), _WRONG_KIND)
