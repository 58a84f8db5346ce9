"""Validates a proposal, and simulates the recorded calls with it. Pure."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

import attrs

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.traffic.changes import ChangedResources
from meshd.analysis.traffic.comparison import Progress, calls_to_compare
from meshd.analysis.traffic.narrowing import Narrowing, group_calls
from meshd.analysis.traffic.outcomes import CallOutcome, find_moves
from meshd.analysis.traffic.simulation import CallConfiguration, Callers
from meshd.analysis.traffic.variants import plain_request
from meshd.config.documents.source import read_entries
from meshd.config.kinds.problems import Level
from meshd.config.model.mesh import MeshBuilder
from meshd.config.yaml.document import Document
from meshd.config.yaml.loader import Loader
from meshd.errors import ConfigError
from meshd.protocol.messages.calls import CallKind, RecordedCalls


@attrs.frozen
class Simulation:
    """The limits and helpers of a long simulation."""

    is_expired: Callable[[], bool] = lambda: False
    """Whether the time is over."""
    progress: Progress = lambda _done, _total: None
    builder: MeshBuilder | None = None
    """A copy of the builder of the present mesh."""


@attrs.define
class CheckResult:
    """What a proposal does to the recorded calls."""

    regressions: list[RecordedCalls] = attrs.Factory(list)
    """The present configuration serves them, and the proposal refuses them or sends them elsewhere."""
    opened: list[RecordedCalls] = attrs.Factory(list)
    """A policy refused them, and the proposal allows them."""
    unchecked: list[RecordedCalls] = attrs.Factory(list)
    """The configuration has too little data about them, or the time was over."""


class _Outcomes(NamedTuple):
    before: CallOutcome
    after: CallOutcome


def valid_documents(text: str, file: str, namespace: str = "default") -> Iterator[Document]:
    """The resources of a text.

    Raises:
        ConfigError: One of them is not valid.
    """
    for entry in read_entries(Loader(namespace=namespace), text, file, math.inf):
        for finding in entry.findings:
            if finding.level is Level.ERROR:
                raise ConfigError(str(finding))
        if entry.document is not None:
            yield entry.document


def config_pair(
    config: MeshConfiguration, new: Iterable[Document], builder: MeshBuilder | None
) -> tuple[MeshConfiguration, MeshConfiguration]:
    """The configuration without and with new resources."""
    documents = tuple({each.key: each for each in (*config.documents, *new)}.values())
    mesh = (builder or MeshBuilder()).build(documents, jwks=config.mesh.jwks, home=config.mesh.home)
    before, after = config.separate(), config.changed(documents, mesh)
    # The calls happened, so an endpoint that is missing now does not matter.
    before.complete = after.complete = False
    return before, after


def check_proposal(
    config: MeshConfiguration, text: str, calls: Sequence[RecordedCalls], simulation: Simulation
) -> CheckResult:
    """Read a proposal as `meshd apply` does, and evaluate the calls with it.

    Raises:
        ConfigError: The proposal is not valid.
    """
    try:
        new = tuple(valid_documents(text, "proposal"))
    except ConfigError as error:
        raise ConfigError(f"the proposal is not printed, because it is not valid: {error}") from error
    before, after = config_pair(config, new, simulation.builder)
    changed = ChangedResources.between(before.documents, after.documents, config.mesh.root_namespace)
    affected = calls_to_compare(calls, changed, before, after)
    callers = Callers(config)
    narrowings = [Narrowing(side, callers) for side in (before, after)]
    result, done = CheckResult(), 0
    for group in group_calls(affected, narrowings):
        if simulation.is_expired():
            result.unchecked += group
            continue
        sides = [side.to([each.kind for each in group]) for side in narrowings]
        # Calls that differ only in their status have the same outcome.
        cache: dict[CallKind, _Outcomes | None] = {}
        for each in group:
            simulation.progress(done := done + 1, len(affected))
            kind = attrs.evolve(each.kind, status=0, refused=False)
            if kind not in cache:
                cache[kind] = None if simulation.is_expired() else _outcomes(kind, *sides)
            outcomes = cache[kind]
            if outcomes is None:
                if simulation.is_expired() or changed.targets(kind, before.mesh):
                    result.unchecked.append(each)
            elif each.kind.refused:
                if any(result.served and result.workload for result in outcomes.after.results):
                    result.opened.append(each)
            elif _breaks_call(*outcomes, each.kind):
                result.regressions.append(each)
    return result


def _outcomes(kind: CallKind, before: CallConfiguration, after: CallConfiguration) -> _Outcomes | None:
    request = plain_request(kind)
    try:
        present = before.outcome(kind, request)
        if kind.host and not any(each.served and each.goes_to(kind.service) for each in present.results):
            # The route has changed, or depends on a header that is not recorded. The service is known.
            kind = attrs.evolve(kind, host="") if not before.callers.is_gateway(kind.caller) else kind
            present = before.outcome(kind, request)
        return _Outcomes(present, after.outcome(kind, request, before))
    except ConfigError:
        return None


def _breaks_call(before: CallOutcome, after: CallOutcome, kind: CallKind) -> bool:
    moves = find_moves(before, after, kind)
    return any(old.served and (not new.served or new.destination != old.destination) for old, new, _ in moves)
