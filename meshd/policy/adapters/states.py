"""The states of a threaded adapter, and the next step of its supervisor. Pure.

An adapter has two states. ``Service`` is that of the version that last loaded, and ``Reload`` that of a newer one.
They are independent, so a crash is repaired while a slow version loads.

The exception is a new version that needs a port or a lock. The old process probably holds it, so the service pauses,
and the new version loads alone. If it fails again, the old version resumes. After a change of the Adapter's file or
function, the old process is already retiring, so the new version only waits for its end.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

import attrs


class ProcessState(Enum):
    """One child process. It never returns to an earlier state."""

    LOADING = auto()
    SERVING = auto()
    STOPPING = auto()
    ENDED = auto()


class Service(Enum):
    """The version that last loaded."""

    NO_CODE = auto()
    UP = auto()
    DOWN = auto()
    """Its process has crashed, was stuck, or has used too much memory."""
    RESTARTING = auto()
    PAUSED = auto()
    """Its process was stopped for a new version. Requests wait."""
    RESUMING = auto()


class Reload(Enum):
    """The newest version."""

    IDLE = auto()
    """Nothing happens until the next change."""
    SCHEDULED = auto()
    LOADING = auto()
    STOPPING_OTHERS = auto()
    LOADING_ALONE = auto()


class Step(Enum):
    """What the supervisor does."""

    WAIT = auto()
    LOAD = auto()
    ADOPT = auto()
    PAUSE = auto()
    POSTPONE_LOAD = auto()
    FAIL_LOAD = auto()
    FAIL_SERVICE = auto()
    RESTART = auto()
    SERVE = auto()


_FAILED: Final = (ProcessState.STOPPING, ProcessState.ENDED)


@attrs.frozen
class Facts:
    """What the supervisor sees. A missing process counts as ended."""

    service: Service
    reload: Reload
    current: ProcessState = ProcessState.ENDED
    candidate: ProcessState = ProcessState.ENDED
    has_conflict: bool = False
    """Whether the candidate has failed because a port or a lock is in use."""
    had_other_process: bool = False
    """Whether another process of the Adapter was running when the candidate started."""
    has_processes: bool = False
    """This includes those that are still stopping."""
    is_load_due: bool = False
    is_restart_due: bool = False


def next_step(facts: Facts) -> Step:
    """The supervisor takes steps until this is ``WAIT``."""
    step = _service_step(facts)
    if step is Step.WAIT:
        return _reload_step(facts)
    return step


def _service_step(facts: Facts) -> Step:
    match facts.service:
        case Service.UP | Service.RESTARTING | Service.RESUMING if facts.current in _FAILED:
            return Step.FAIL_SERVICE
        case Service.RESTARTING | Service.RESUMING if facts.current is ProcessState.SERVING:
            return Step.SERVE
        # Until a process has ended, it may hold a port.
        case Service.DOWN if facts.is_restart_due and facts.current is ProcessState.ENDED:
            return Step.RESTART
        case Service.PAUSED if facts.reload in {Reload.IDLE, Reload.SCHEDULED} and not facts.has_processes:
            return Step.RESTART
    return Step.WAIT


def _reload_step(facts: Facts) -> Step:
    match facts.reload:
        # A series of slow versions must not prolong a pause.
        case Reload.SCHEDULED if facts.is_load_due and facts.service not in {Service.PAUSED, Service.RESUMING}:
            return Step.LOAD
        case Reload.STOPPING_OTHERS if not facts.has_processes:
            return Step.LOAD
        case Reload.LOADING | Reload.LOADING_ALONE if facts.candidate is ProcessState.SERVING:
            return Step.ADOPT
        case Reload.LOADING if facts.has_conflict and facts.service is Service.UP:
            return Step.PAUSE
        case Reload.LOADING if facts.has_conflict and facts.service is Service.NO_CODE and facts.had_other_process:
            return Step.POSTPONE_LOAD
        case Reload.LOADING | Reload.LOADING_ALONE if facts.candidate in _FAILED:
            return Step.FAIL_LOAD
    return Step.WAIT
