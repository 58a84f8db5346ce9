"""Runs every source independently of the others, and restarts those that fail.

If a source fails, its last set stays in force. It is restarted after increasing pauses. This also applies to bugs in
a source: the other sources and the rest of the control plane continue, the log contains the traceback, and the
source's status shows the failure.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from enum import StrEnum
from functools import partial
from random import Random

import attrs
import trio

from meshd.config.documents.source import Entry, LosableSource, Source, SourceLost, SourceSet
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import CANNOT_BE_READ, Finding
from meshd.config.yaml.document import Origin
from meshd.errors import ConfigError, MeshdError
from meshd.incremental.persistent import ChunkCache
from meshd.net.backoff import Backoff
from meshd.net.owners import Owner, report_bug, run_job
from meshd.text import format_count
from meshd.units import SECONDS

log = logging.getLogger(__name__)


BUG = "a bug in meshd; see the log for details"

RESTART_BACKOFF = Backoff(first=1 * SECONDS, maximum=5 * SECONDS)
"""The pauses between a failure and the next attempt."""


class State(StrEnum):
    """The state of a source."""

    WAITING = "waiting"
    """It has never responded."""
    WORKING = "working"
    FAILING = "failing"
    """It is being retried. Its last set stays in force."""


@attrs.frozen
class SourceStatus:
    """The status of one source, for ``/debug/sources``."""

    name: str
    state: State
    since: float
    """Wall clock: when this state began."""
    objects: int = 0
    """The number of valid resources in its last set."""
    problem: str = ""
    """The present problem. A working source may also have one, if it could not read everything."""
    failures: int = 0
    """The number of failures since the control plane started."""
    has_worked: bool = False
    """Whether it has published a set since then."""

    @property
    def failure_effect(self) -> str:
        """The effect of a failure, for messages."""
        return (
            f"its last {format_count(self.objects, 'resource stays', 'resources stay')} active"
            if self.objects
            else "it has not published anything yet"
        )


class Supervisor:
    """Runs sources.

    Args:
        sources: All sources. Their names must be different.
        publish: Called with every set.
        wall_clock: Seconds since the epoch.
        rng: For the pauses, so that several control planes do not reconnect to a registry at the same time.
    """

    def __init__(
        self,
        sources: Sequence[Source],
        publish: Callable[[SourceSet], None],
        *,
        wall_clock: Callable[[], float],
        rng: Random,
    ) -> None:
        self._publish = publish
        self._wall_clock = wall_clock
        self._rng = rng
        self._sources: dict[str, Source] = {}
        self.status: dict[str, SourceStatus] = {}
        """The status of every source by name."""
        self._valid: dict[str, ChunkCache[Entry, Entry]] = {}
        self._runs: dict[str, trio.CancelScope] = {}
        self._nursery: trio.Nursery | None = None
        for source in sources:
            self.add(source)

    @property
    def findings(self) -> tuple[Finding, ...]:
        """The findings about failing sources."""
        return tuple(
            Finding(CANNOT_BE_READ, Level.WARNING, f"{each.problem}; {each.failure_effect}", origin=Origin(each.name))
            for each in self.status.values()
            if each.state is State.FAILING
        )

    def add(self, source: Source) -> None:
        """Add a source. If the supervisor is running, the source starts immediately."""
        if source.name in self._sources:
            raise ValueError(f"two sources have the same name: {source.name}")
        self._sources[source.name] = source
        self._valid[source.name] = ChunkCache(lambda some: [each for each in some if each.document is not None])
        self.status[source.name] = SourceStatus(source.name, State.WAITING, self._wall_clock())
        if self._nursery is not None:
            self._nursery.start_soon(run_job, self._supervise, source)

    def remove(self, name: str) -> None:
        """Remove a source. It publishes nothing more; the caller must remove its last set."""
        del self._sources[name], self.status[name], self._valid[name]
        self.restart(name)
        self._runs.pop(name, None)

    def restart(self, name: str) -> None:
        """Restart a source, because its configuration has changed. Its last set stays in force."""
        if name in self._runs:
            self._runs[name].cancel()

    async def accept_loss(self, name: str) -> None:
        """Let a source publish its present content in place of what it has lost.

        Raises:
            ConfigError: there is no such source, or it has lost nothing.
        """
        source = self._sources.get(name)
        if source is None:
            raise ConfigError(f"there is no source {name!r:.80}; the sources are {', '.join(self._sources)}")
        if not isinstance(source, LosableSource) or not await source.accept_loss():
            raise ConfigError(f"the source {name} has lost nothing")
        log.warning("an operator has accepted that a source has lost its content", extra={"source": name})
        if self._has(source) and self.status[name].state is State.FAILING:
            self.restart(name)

    async def run(self) -> None:
        """Run all sources until cancelled."""
        async with trio.open_nursery() as self._nursery:
            for source in tuple(self._sources.values()):
                self._nursery.start_soon(run_job, self._supervise, source)

    def _has(self, source: Source) -> bool:
        return self._sources.get(source.name) is source

    async def _supervise(self, source: Source) -> None:
        recent_failures = 0
        while self._has(source):
            started = trio.current_time()
            restarted = await self._run_once(source)
            if restarted or trio.current_time() - started > 2 * RESTART_BACKOFF.maximum:
                # The source worked for long enough, or has a new configuration, so this counts as a first failure.
                recent_failures = 0
            if restarted or not self._has(source):
                continue
            recent_failures += 1
            with trio.CancelScope() as self._runs[source.name]:
                await trio.sleep(RESTART_BACKOFF.after(recent_failures, self._rng.random()))

    async def _run_once(self, source: Source) -> bool:
        """Run a source until it fails. Return True if it was restarted on purpose."""
        try:
            with trio.CancelScope() as scope:
                self._runs[source.name] = scope
                await source.run(partial(self._accept, source))
        except* Exception as error:  # noqa: BLE001 - the other sources continue; at the end, a group also has Cancelled
            expected = _expected_error(error)
            if expected is None:
                report_bug(error, Owner.JOB, f"source {source.name}")
            self._record_failure(
                source, str(expected) if expected is not None else BUG, is_lost=isinstance(expected, SourceLost)
            )
        else:
            if scope.cancelled_caught:
                return True
            self._record_failure(source, "the source ended unexpectedly: " + BUG)
        return False

    def _accept(self, source: Source, incoming: SourceSet) -> None:
        name = source.name
        if not self._has(source):
            # It was removed, but its task has not ended yet.
            return
        if incoming.name != name:
            raise ValueError(f"the source {name} published a set with the name {incoming.name}")
        self._publish(incoming)
        status = self.status[name]
        if status.state is State.FAILING:
            log.info("a source works again", extra={"source": name})
        self.status[name] = attrs.evolve(
            status,
            state=State.WORKING,
            has_worked=True,
            since=status.since if status.state is State.WORKING else self._wall_clock(),
            objects=len(self._valid[name](incoming.entries)),
            problem=str(incoming.findings[0]) if incoming.findings else "",
        )

    def _record_failure(self, source: Source, problem: str, *, is_lost: bool = False) -> None:
        if not self._has(source):
            return
        name = source.name
        status = self.status[name]
        is_new = status.state is not State.FAILING
        # A server may be down at first, and then return without its data.
        if is_new or (is_lost and problem != status.problem):
            log.error(
                "a source failed and is being retried; %s",
                status.failure_effect,
                extra={"source": name, "error": problem},
            )
        self.status[name] = attrs.evolve(
            status,
            state=State.FAILING,
            since=self._wall_clock() if is_new else status.since,
            problem=problem,
            failures=status.failures + 1,
        )


def _expected_error(error: Exception) -> MeshdError | OSError | None:
    """Return the expected error of a source; None for a bug. A source with a nursery raises a group."""
    if isinstance(error, ExceptionGroup):
        leaves = [_expected_error(each) for each in error.exceptions]
        return None if None in leaves else leaves[0]
    return error if isinstance(error, MeshdError | OSError) else None
