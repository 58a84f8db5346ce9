"""Follows the faults of instances over time, and decides which of them are incidents. Pure.

A service has a downtime while one of its instances is in a crash loop, or while an instance has failed and none works.
It is an incident once it has lasted for ``MIN_DURATION``, and remains the same one while the reasons change.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import attrs

from meshd.control.graph.builder import HOUR
from meshd.control.instances.instance import Instance, InstanceId, State
from meshd.protocol.messages.health import RESTART_PERIOD

MIN_DURATION: Final = RESTART_PERIOD
"""Seconds for which a downtime must last, and for which a service must work before it ends."""
REPLACEMENT_TIME: Final = 60.0
"""Seconds for which a downtime continues without failed or working instances. A successor may fail too."""
MAX_ENDED: Final = 1000


@attrs.frozen
class ServiceState:
    """The instances of a service that have a problem at one moment, the most important first."""

    faults: tuple[Instance, ...] = ()
    works: bool = True
    """Whether any of its instances works."""


@attrs.frozen
class Downtime:
    """Times are seconds since the epoch."""

    service: str
    began: float
    last_bad: float
    """The last time at which an instance was down, or has crashed."""
    last_seen: float
    """The same, but a crash loop counts until its instance has run for long enough."""
    faults: tuple[Instance, ...]
    """Those at ``last_seen``."""
    looping: frozenset[InstanceId] = frozenset()
    """The instances that have been in a crash loop."""
    last_down: float = 0.0
    """The last time at which no instance worked."""
    has_ended: bool = False
    has_recovered: bool = True

    @property
    def is_incident(self) -> bool:
        """Whether it has lasted for longer than a restart takes."""
        return self.last_bad - self.began >= MIN_DURATION

    @property
    def is_down(self) -> bool:
        """Whether no instance works. A moment between two crashes does not count."""
        return self.last_seen - self.last_down < MIN_DURATION


def service_state(service: str, instances: Sequence[Instance]) -> ServiceState:
    """Return the state of a service, or of a workload without one."""
    faults = [instance for instance in instances if instance.has_problem and instance.owner == service]
    # Without a service, nothing tells which instances do the same work.
    is_unknown = any(not (fault.services or fault.is_gateway) for fault in faults)
    works = is_unknown or any(instance.may_work for instance in instances)
    return ServiceState(tuple(sorted(faults, key=_importance)), works)


def _importance(instance: Instance) -> tuple[object, ...]:
    return not instance.is_in_crash_loop, not instance.is_faulty, instance.state is State.STOPPED, instance.id


def follow_downtimes(
    before: Sequence[Downtime], states: Mapping[str, ServiceState], now: float
) -> tuple[Downtime, ...]:
    """Return the downtimes of the last hour. ``states`` has the services with faults, and those with a downtime."""
    ended = [each for each in before if each.has_ended and each.last_bad > now - HOUR]
    current = {each.service: each for each in before if not each.has_ended}
    continuing = []
    for service, state in states.items():
        downtime = _follow(service, current.get(service), state, now)
        if downtime is None:
            continue
        if not downtime.has_ended:
            continuing.append(downtime)
        elif downtime.is_incident:
            ended.append(downtime)
    return (*ended[-MAX_ENDED:], *continuing)


def _follow(service: str, before: Downtime | None, state: ServiceState, now: float) -> Downtime | None:
    looping = frozenset(fault.id for fault in state.faults if fault.is_in_crash_loop)
    if before is not None:
        # An instance stays in its loop if its owner gives up, or names another reason for a moment.
        looping |= before.looping & {fault.id for fault in state.faults}
    failed = [fault for fault in state.faults if fault.is_faulty]
    causes = [fault for fault in failed if fault.id in looping or not state.works]
    if not causes:
        return None if before is None else _without_faults(before, state, now)
    last_bad = max(_last_bad(fault, now) for fault in causes)
    if before is None:
        began = min(fault.loop_began or now for fault in causes)
        before = Downtime(service, began, last_bad, now, ())
    return attrs.evolve(
        before,
        last_bad=max(before.last_bad, last_bad),
        last_seen=now,
        faults=tuple(failed),
        looping=looping or before.looping,
        last_down=before.last_down if state.works else now,
    )


def _last_bad(instance: Instance, now: float) -> float:
    """An instance in a crash loop may run now."""
    if instance.state in (State.FAILED, State.SILENT) or not instance.crashes:
        return now
    return min(instance.crashes[-1].at, now)


def _without_faults(downtime: Downtime, state: ServiceState, now: float) -> Downtime:
    if not downtime.is_incident and not downtime.looping:
        # Two short restarts in a row do not add up.
        return attrs.evolve(downtime, has_ended=True)
    pause = MIN_DURATION if state.works else REPLACEMENT_TIME
    if now < downtime.last_seen + pause:
        return downtime
    return attrs.evolve(downtime, has_ended=True, has_recovered=state.works)
