"""Reads an instance that is neither a pod nor a container. Its sidecar is the only source. Pure."""

from __future__ import annotations

from collections.abc import Container, Sequence
from typing import Final, NamedTuple

import attrs

from meshd.config.model.mesh import Mesh
from meshd.control.instances.instance import Crash, Instance, InstanceId, State, clock_text
from meshd.control.instances.sidecars import Proxy, read_sidecar
from meshd.control.instances.starts import StartHistory

LOG_HINT: Final = "read the log of its application"
MIN_RESTARTS: Final = 3
MAX_PAUSE: Final = 60.0
"""Seconds between the first restarts of a loop."""
BACKOFF_FACTOR: Final = 2.5
"""A supervisor may double its pause before each restart."""


class CrashLoop(NamedTuple):
    """Restarts in a row. Times are seconds since the epoch."""

    restarts: int
    began: float
    last: float
    longest_pause: float = 0.0

    def is_continued_at(self, moment: float) -> bool:
        """Whether a restart at this time would belong to it."""
        if self.restarts < MIN_RESTARTS:
            return moment - self.last <= MAX_PAUSE
        return moment - self.last <= max(MAX_PAUSE, BACKOFF_FACTOR * self.longest_pause)


class Demand(NamedTuple):
    """Tells a failed service from a job that has ended."""

    called: Container[str]
    """The services that have had calls."""
    gone: Container[str]
    """The services that have lost all their proxies, and that nobody has removed."""


def read_process(instance_id: InstanceId, proxy: Proxy, mesh: Mesh | None, now: float, demand: Demand) -> Instance:
    """Return the instance of a proxy."""
    history = proxy.history
    instance = read_sidecar(instance_id, proxy, mesh)
    instance = attrs.evolve(instance, restarts=history.restarts, crashes=_crashes_of(history))
    if proxy.has_left and not (history.failed_at and instance.owner in demand.gone):
        # It was stopped, replaced or removed.
        return instance
    if history.failed_at:
        reason = f"it has exited with code {history.exit_code}"
        hint = f"{LOG_HINT}; then start it, or remove the service with `meshd forget NAME`"
        instance = attrs.evolve(instance, state=State.FAILED, reason=reason, hint=hint, is_present=True)
    loop = _current_loop(history.restart_times, now)
    # Without an exit code, a job that nobody calls may be restarted on purpose.
    if loop is None or not (instance.owner in demand.called or history.exit_code):
        return instance
    reason = f"it has restarted {loop.restarts} times since {clock_text(loop.began)}"
    if history.exit_code:
        reason += f", and last exited with code {history.exit_code}"
    return attrs.evolve(instance, reason=reason, hint=LOG_HINT, is_in_crash_loop=True, loop_began=loop.began)


def _crashes_of(history: StartHistory) -> tuple[Crash, ...]:
    reason = f"exit code {history.exit_code}" if history.exit_code else ""
    times = (*history.restart_times, history.failed_at)
    return tuple(Crash(moment, reason) for moment in times if moment)


def _current_loop(restart_times: Sequence[float], now: float) -> CrashLoop | None:
    """Return the loop in the restarts of one instance, unless it has ended."""
    loop = None
    for moment in restart_times:
        if loop is not None and loop.is_continued_at(moment):
            loop = CrashLoop(loop.restarts + 1, loop.began, moment, max(loop.longest_pause, moment - loop.last))
        else:
            loop = CrashLoop(1, moment, moment)
    if loop is None or loop.restarts < MIN_RESTARTS or not loop.is_continued_at(now):
        return None
    return loop
