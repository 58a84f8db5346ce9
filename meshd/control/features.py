"""What an optional feature adds to a control plane. Pure values."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence

import attrs

from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document
from meshd.control.api.operator.roles import RoleGuard
from meshd.control.api.requests import Response, Routes
from meshd.control.health.lines import label
from meshd.protocol.messages.health import Check, Line
from meshd.protocol.messages.operator import WaitingProxy
from meshd.protocol.messages.rollouts import RolloutRow


@attrs.frozen
class ConsolePage:
    """The functions for one path ``/debug/NAME``. They may raise Refusal."""

    get: Callable[[], Awaitable[Response]]
    post: Callable[[], Awaitable[Response]]


@attrs.frozen(eq=False, kw_only=True)
class FeatureParts:
    """The additions of one feature. The core decides where each of them applies."""

    routes: Routes = attrs.field(factory=dict)
    """Their handlers authenticate the caller."""
    operator_routes: Callable[[RoleGuard], Routes] = lambda _allow: {}
    pages: Mapping[str, ConsolePage] = attrs.field(factory=dict)
    checks: Mapping[Check, Callable[[], Iterable[Line]]] = attrs.field(factory=dict)
    waiting: Callable[[], Iterable[WaitingProxy]] = tuple
    """What must still follow the present configuration, for ``meshd wait``."""
    admission_warnings: Callable[[Document, Sequence[Document]], Iterable[Finding]] = lambda _document, _cluster: ()
    update_metrics: Callable[[], None] = lambda: None
    read_state: Callable[[], None] = lambda: None
    """Reads its files again, because another control plane has changed the shared state."""
    rollouts: Callable[[], Sequence[RolloutRow]] = tuple
    """For the events of a service, and for notifications."""


def feature_lines(features: Iterable[FeatureParts], check: Check) -> Iterator[Line]:
    """The lines of the features for one check of ``meshd check``."""
    for feature in features:
        if check in feature.checks:
            yield from label(check, feature.checks[check]())


def rollout_rows(features: Iterable[FeatureParts]) -> tuple[RolloutRow, ...]:
    """The state of all Rollouts."""
    return tuple(row for feature in features for row in feature.rollouts())
