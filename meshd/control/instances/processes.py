"""Reads an instance that is neither a pod nor a container. Its sidecar is the only source. Pure."""

from __future__ import annotations

import math
from collections.abc import Container, Mapping, Sequence
from typing import Final, NamedTuple

import attrs

from meshd.config.model.mesh import Mesh
from meshd.control.instances.instance import Crash, Instance, InstanceId, State, clock_text
from meshd.control.instances.sidecars import Proxy, read_sidecar
from meshd.control.instances.starts import StartHistory

LOG_HINT: Final = "read the log of its application"
FAILURE_TIME: Final = 600.0
"""Seconds for which a failed process is listed beside working ones. Nothing tells whether it is still wanted."""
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
    """Tells a failed service from a job that has ended, and from an instance that was replaced."""

    called: Container[str]
    """The services that have had calls."""
    gone: Container[str]
    """The services that have lost all their proxies, and that nobody has removed."""
    last_starts: Mapping[str, float]
    """For each service with registered proxies, when the newest has started."""


def read_process(instance_id: InstanceId, proxy: Proxy, mesh: Mesh | None, now: float, demand: Demand) -> Instance:
    """Return the instance of a proxy."""
    history, registration = proxy.history, proxy.workload.registration
    instance = read_sidecar(instance_id, proxy, mesh)
    instance = attrs.evolve(instance, restarts=history.restarts, crashes=_crashes_of(history))
    if instance.state is State.SERVING and not (registration.app_port or registration.group or instance.is_gateway):
        instance = attrs.evolve(instance, state=State.RUNNING)
    loop = _current_loop(history.restart_times, now)
    # The loop of a command without a service concerns only whoever runs it.
    is_expected = (loop is not None and instance.services) or _is_missed(instance, history.failed_at, now, demand)
    if proxy.has_left and not (history.failed_at and is_expected):
        return instance
    if history.failed_at:
        reason, hint = f"it has exited with code {history.exit_code}", LOG_HINT
        if instance.owner in demand.gone:
            hint += "; then start it, or remove the service with `meshd forget NAME`"
        instance = attrs.evolve(instance, state=State.FAILED, reason=reason, hint=hint, is_present=True)
    # Without an exit code, a job that nobody calls may be restarted on purpose.
    if loop is None or not (instance.owner in demand.called or history.exit_code):
        return instance
    reason = f"it has restarted {loop.restarts} times since {clock_text(loop.began)}"
    if history.exit_code:
        reason += f", and last exited with code {history.exit_code}"
    return attrs.evolve(instance, reason=reason, hint=LOG_HINT, is_in_crash_loop=True, loop_began=loop.began)


def _is_missed(instance: Instance, failed_at: float, now: float, demand: Demand) -> bool:
    """Whether a service lacks an instance that has failed. Without a port, it may have been a job."""
    if instance.owner in demand.gone:
        return True
    is_replaced = demand.last_starts.get(instance.owner, math.inf) > failed_at
    return bool(instance.port) and not is_replaced and now < failed_at + FAILURE_TIME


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
