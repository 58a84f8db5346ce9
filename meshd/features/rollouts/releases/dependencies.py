"""Gives a second try to a version that has failed while a service that it calls was being updated. Pure.

One upgrade often changes several services, and a new frontend may need a route that only the new API has.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from meshd.features.rollouts.releases.progress import Progress
from meshd.features.rollouts.releases.states import Failed, Held, Postponement, Replacing, Returning
from meshd.features.rollouts.releases.steps import CRASHES, LATENCY, MAX_START_TIME
from meshd.protocol.messages.rollouts import ERRORS

MAX_REPORT_DELAY: Final = 30.0
"""Seconds after a failure in which the sidecars of a version may still report whom it has called."""
MAX_AWAITED_SERVICES: Final = 20


def follow_dependencies(
    progress: Progress, started: float, others: Mapping[str, Progress], callers: Callable[[str], set[str]], now: float
) -> Progress:
    """Return the state in which a failed version waits for the services that it calls, or has stopped waiting.

    Args:
        progress: The result of ``decide``.
        started: The start of the release, if this decision has ended one; otherwise 0.
        others: The states of all Rollouts, by the host of their service.
        callers: Returns the services that call a service, also through others.
        now: Seconds since the epoch.
    """
    state = progress.state
    if isinstance(state, Failed) and _may_get_second_try(progress, state, now):
        since = started or progress.since - MAX_REPORT_DELAY
        updated = (
            host for host, other in others.items() if _is_awaited(other, progress, now) or _is_updated(other, since)
        )
        hosts = sorted(host for host in updated if host != progress.host and progress.host in callers(host))
        if hosts:
            return progress.postpone(
                Postponement(state.cause, state.reason, since, tuple(hosts[:MAX_AWAITED_SERVICES]))
            )
    if not isinstance(state, Held) or state.postponement is None:
        return progress
    postponement = state.postponement
    awaited = [others[host] for host in postponement.hosts if host in others]
    if any(_is_awaited(other, progress, now) for other in awaited):
        return progress
    if any(_is_updated(other, postponement.since) for other in awaited):
        return progress.begin(state.version, now)
    return progress.fail(postponement.cause, postponement.reason, now)


def _may_get_second_try(progress: Progress, state: Failed, now: float) -> bool:
    if state.cause not in (ERRORS, LATENCY, CRASHES) or now - progress.since > MAX_REPORT_DELAY:
        return False
    return state.version != progress.retried and not progress.is_unwanted(state.version)


def _is_awaited(other: Progress, caller: Progress, now: float) -> bool:
    """Whether a service is about to serve another version."""
    state = other.state
    if isinstance(state, Held) and state.postponement is not None:
        # Two services that call each other must not both wait.
        return caller.host not in state.postponement.hosts
    if other.candidate is not None or isinstance(state, Returning):
        return True
    if isinstance(state, Replacing) and state.percent < 100:
        return True
    starting = (intent for intent in other.intents_for(other.stable) if intent.version not in other.versions)
    return any(intent.replicas and now - intent.since < MAX_START_TIME for intent in starting)


def _is_updated(other: Progress, since: float) -> bool:
    """Whether a service has got its stable version after a moment."""
    if other.result is None or isinstance(other.result, Failed) or not other.inactive:
        return False
    completed = other.state.completed if isinstance(other.state, Replacing) else 0.0
    return max(other.since, completed) >= since
