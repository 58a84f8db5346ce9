"""The stored form of ``Progress``, and the migration of the records of earlier releases. Pure."""

from __future__ import annotations

from typing import Final

import attrs

from meshd.control.guards.verdict import Sample
from meshd.control.instances.builds import Build
from meshd.features.rollouts.releases.intent import Deployed, Intent
from meshd.features.rollouts.releases.progress import Progress
from meshd.features.rollouts.releases.states import (
    Comparing,
    Confirming,
    Doubt,
    Failed,
    Held,
    Postponement,
    Promoted,
    Replacing,
    Result,
    Returning,
    Stable,
    State,
    Undecided,
    Unjudged,
)
from meshd.protocol.messages.rollouts import (
    BY_DEPLOY,
    FAILED,
    HELD,
    PROGRESSING,
    PROMOTED,
    UNDECIDED,
    UNJUDGED,
    InactiveVersion,
)

ABORT_REASON: Final = "has aborted the release"
"""It follows the operator's name. In the records of 0.8.0 and earlier, nothing else marks an abort."""


@attrs.frozen
class StoredBuild(Build):
    """A build in a record."""

    is_restored: bool = False
    """Only in the records of 0.5.0, where it stands for the state ``Returning``."""


@attrs.frozen
class Record:
    """The fields of ``Progress`` and of all states."""

    host: str
    namespace: str
    phase: str = UNDECIDED
    stable: str | None = None
    canary: str | None = None
    step: int = 0
    percent: int = 0
    cause: str = ""
    reason: str = ""
    since: float = 0.0
    started: float = 0.0
    counts_from: float = 0.0
    inactive: tuple[InactiveVersion, ...] = ()
    is_confirming: bool = False
    capacity: int = 0
    overloaded_at: int = 0
    previous: str | None = None
    stand_in: InactiveVersion | None = None
    """Only in the records of 0.5.0, after a return from ``previous`` to this earlier version."""
    usual: Sample = Sample()
    expected: Sample = Sample()
    builds: tuple[StoredBuild, ...] = ()
    builds_since: float = 0.0
    intents: tuple[Intent, ...] = ()
    deployed: Deployed | None = None
    returning: str | None = None
    replacing: tuple[str, str] | None = None
    completed: float = 0.0
    postponement: Postponement | None = None
    retried: str | None = None
    doubt: Doubt = Doubt()


def to_record(progress: Progress) -> Record:
    """Return what to store."""
    record = Record(
        progress.host,
        progress.namespace,
        phase=progress.phase,
        stable=progress.stable,
        canary=progress.canary,
        percent=progress.percent,
        cause=progress.cause,
        reason=progress.reason,
        since=progress.since,
        started=progress.started,
        inactive=progress.inactive,
        usual=progress.usual,
        builds=tuple(StoredBuild(**attrs.asdict(build)) for build in progress.builds),
        builds_since=progress.builds_since,
        intents=progress.intents,
        deployed=progress.deployed,
        postponement=progress.postponement,
        retried=progress.retried,
        doubt=progress.doubt,
    )
    if isinstance(progress.result, Unjudged):
        record = attrs.evolve(record, previous=progress.result.absent)
    match state := progress.state:
        case Comparing():
            record = attrs.evolve(record, step=state.step, capacity=state.capacity, counts_from=state.counts_from)
            return attrs.evolve(record, overloaded_at=state.overloaded_at, reason=state.overload)
        case Confirming():
            record = attrs.evolve(record, is_confirming=True, expected=state.expected)
            return attrs.evolve(record, overloaded_at=state.overloaded_at, reason=state.proof)
        case Returning():
            return attrs.evolve(record, returning=state.version)
        case Replacing():
            return attrs.evolve(
                record, replacing=(state.old, state.new), capacity=state.capacity, completed=state.completed
            )
    return record


def from_record(record: Record) -> Progress:
    """Return what a record of this or an earlier release means."""
    progress = Progress(
        record.host,
        record.namespace,
        state=_read_state(record),
        stable=record.stable,
        since=record.since,
        inactive=tuple(map(_read_inactive, record.inactive)),
        usual=record.usual,
        intents=record.intents,
        deployed=record.deployed,
        builds=tuple(map(_read_build, record.builds)),
        builds_since=record.builds_since,
        retried=record.retried,
        doubt=record.doubt,
    )
    for build in record.builds:
        if build.is_restored and build.version not in progress.failed_versions:
            progress = progress.want(build.version, record.since)
    return progress


def _read_inactive(stored: InactiveVersion) -> InactiveVersion:
    _, abort, details = stored.reason.partition(f" {ABORT_REASON}")
    if stored.failed and abort and not details.startswith(f": {BY_DEPLOY}"):
        return attrs.evolve(stored, aborted=True)
    return stored


def _read_build(stored: StoredBuild) -> Build:
    fields = attrs.asdict(stored)
    del fields["is_restored"]
    return Build(**fields)


def _read_state(record: Record) -> State:
    if record.stable is None:
        return Undecided()
    if record.returning is not None:
        return Returning(record.returning)
    if record.replacing is not None:
        result = _read_result(record)
        return Replacing(*record.replacing, record.started, result, record.percent, record.capacity, record.completed)
    if record.canary is None or record.phase not in (HELD, PROGRESSING):
        return _read_result(record)
    if record.phase == HELD:
        return Held(record.canary, record.postponement)
    if record.is_confirming:
        return Confirming(record.canary, record.started, record.reason, record.expected, record.overloaded_at)
    return Comparing(
        record.canary,
        record.started,
        step=record.step,
        percent=record.percent,
        capacity=record.capacity,
        counts_from=record.counts_from,
        overloaded_at=record.overloaded_at,
        overload=record.reason,
    )


def _read_result(record: Record) -> Result:
    if record.phase == PROMOTED:
        return Promoted(record.cause, record.reason)
    if record.phase == FAILED and record.canary is not None:
        return Failed(record.canary, record.cause, record.reason)
    if record.phase == UNJUDGED:
        if record.stand_in is not None:
            # The previous version may have been stopped for a fault, so it counts as new when it starts again.
            return Unjudged(record.cause, record.reason)
        return Unjudged(record.cause, record.reason, record.previous)
    return Stable(record.cause, record.reason)
