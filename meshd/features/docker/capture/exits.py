"""Decides whether a labelled container has failed, keeps restarting, or has only stopped. Pure.

The engine's description of a container is not enough for this. ``docker stop`` can end with the same exit code as a
crash, and a new start clears that code. So the agent keeps what the engine's events have told it. An exit that it has
not seen counts as a failure only if Docker reports a lack of memory, or is restarting the container.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

import attrs

from meshd.features.docker.capture.containers import Container, Summary
from meshd.protocol.messages.docker import MAX_REPORTED_CRASHES, ContainerCondition, ContainerCrash
from meshd.units import MINUTES, SECONDS

MIN_FAILURES: Final = 2
"""With this number of failures in a row, a container keeps restarting."""
MAX_FAILURE_INTERVAL: Final = 10 * MINUTES
"""Two failures with more time between them are separate ones."""
MIN_STABLE_TIME: Final = 60 * SECONDS
"""A container has recovered after this time without a failure, and twice the time between its last two."""
KILL_TIMEOUT: Final = 10 * SECONDS
"""How long the engine may need to kill a container whose time to stop has passed."""
EVENT_TIMEOUT: Final = 5 * SECONDS
"""How long the event for an exit may arrive after the engine has described that exit."""


@attrs.frozen
class Exit:
    """The end of one start. ``at`` is in seconds since the epoch."""

    at: float
    code: int
    is_out_of_memory: bool = False
    is_requested: bool = False
    """Whether a user or Compose has stopped the container."""

    @property
    def is_failure(self) -> bool:
        """Whether nobody has wanted this exit."""
        return bool(self.code) and not self.is_requested


@attrs.frozen
class ExitHistory:
    """What the events have told about one container."""

    exits: tuple[Exit, ...] = ()
    """The last ones, the oldest first."""
    has_exited: bool = False
    """Whether the last of them belongs to its latest start."""
    stop_deadline: float = -math.inf
    """Until this time, an exit is the result of a stop signal. A container that runs longer was only signalled."""
    is_out_of_memory: bool = False


def record_event(history: ExitHistory, container: Container, event: Summary, now: float) -> ExitHistory:
    """Return the history after an event of the engine about this container."""
    attributes = event["Actor"].get("Attributes") or {}
    match event["Action"]:
        case "start":
            return ExitHistory(history.exits)
        case "oom":
            return attrs.evolve(history, is_out_of_memory=True)
        case "kill" if attributes.get("signal") == container.stop_signal_number:
            return attrs.evolve(history, stop_deadline=now + container.stop_timeout + KILL_TIMEOUT)
        case "die" if (code := attributes.get("exitCode", "")).isdecimal():
            ended = Exit(now, int(code), history.is_out_of_memory, is_requested=now < history.stop_deadline)
            return ExitHistory((*history.exits, ended)[-MAX_REPORTED_CRASHES:], has_exited=True)
        case "stop" if history.has_exited:
            # This event follows `docker stop` with any signal, but not `docker kill`.
            *earlier, last = history.exits
            return attrs.evolve(history, exits=(*earlier, attrs.evolve(last, is_requested=True)))
        case "stop":
            # The order of this event and of "die" is not fixed.
            return attrs.evolve(history, stop_deadline=math.inf)
    return history


def find_condition(container: Container, history: ExitHistory, now: float) -> ContainerCondition:
    """The condition of a container that has started, as far as its exits decide it."""
    if container.is_restarting:
        is_repeated = container.exit_code and container.restarts >= MIN_FAILURES
        return ContainerCondition.RESTARTING if is_repeated else ContainerCondition.RESTARTED
    if container.pid and not container.restarts:
        return ContainerCondition.RUNNING
    if container.pid:
        is_failing = _is_failing(history.exits[-MIN_FAILURES:], now)
        return ContainerCondition.RESTARTING if is_failing else ContainerCondition.RESTARTED
    if history.has_exited and history.exits[-1].is_requested:
        return ContainerCondition.STOPPED
    if container.exit_code and (history.has_exited or container.is_out_of_memory):
        return ContainerCondition.FAILED
    return ContainerCondition.EXITED


def find_crashes(container: Container, history: ExitHistory, now: float) -> tuple[ContainerCrash, ...]:
    """The last crashes of a container. Each has the same time in all reports."""
    # If Docker restarts a container, its exit counts also with the code 0.
    is_restarted = bool(container.restarts and (container.pid or container.is_restarting))
    if history.exits:
        restarted = history.exits[-container.restarts :] if is_restarted else ()
        crashes = (each for each in history.exits if not each.is_requested and (each.code or each in restarted))
        return tuple(ContainerCrash(each.at, each.code, each.is_out_of_memory) for each in crashes)
    is_unseen = now > container.finished + EVENT_TIMEOUT
    if is_unseen and (is_restarted or (container.exit_code and container.is_out_of_memory)):
        return (ContainerCrash(container.finished, container.exit_code, container.is_out_of_memory),)
    return ()


def _is_failing(exits: Sequence[Exit], now: float) -> bool:
    """Whether a container that runs now has failed repeatedly, and has not recovered yet."""
    if len(exits) < MIN_FAILURES or not all(ended.is_failure for ended in exits):
        return False
    interval = exits[-1].at - exits[-2].at
    return interval <= MAX_FAILURE_INTERVAL and now < exits[-1].at + max(MIN_STABLE_TIME, 2 * interval)
