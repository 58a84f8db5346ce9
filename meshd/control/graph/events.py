"""What has happened to a service apart from its calls: changes, releases, starts and restarts. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from meshd.control.instances.instance import Instance, short_names
from meshd.control.store.changes import Change
from meshd.grouping import grouped
from meshd.protocol.messages.operator import Event
from meshd.protocol.messages.rollouts import FAILED, PROGRESSING, PROMOTED, UNJUDGED, RolloutRow, version_name
from meshd.text import first_names

CHANGE: Final = "change"
RELEASE: Final = "release"
START: Final = "start"
RESTART: Final = "restart"

MIN_RELEASE_DELAY: Final = 30.0
"""Seconds. Versions that start within this time have started together, so none of them is new."""
MAX_RESTART_PAUSE: Final = 120.0
"""Seconds from a crash to the start that belongs to it. Docker waits up to a minute."""
MAX_EVENTS: Final = 100
"""The latest events that a chart shows."""


def change_events(changes: Iterable[Change]) -> Iterator[Event]:
    """Yield the changes of the configuration. The pods of a cluster and the instances of a registry have no texts."""
    for change in changes:
        if change.texts:
            resources = first_names((f"{name} {action}" for action, name in change.objects), 2)
            author = f" by {change.by}" if change.by else ""
            text = f"change {change.version}{author} ({resources or change.how})"
            yield Event(change.time, CHANGE, text, change.version)


def rollout_events(rollouts: Iterable[RolloutRow], service: str) -> Iterator[Event]:
    """Yield the last step of the Rollout of a service."""
    for row in rollouts:
        texts = {
            PROGRESSING: f"the Rollout gave {version_name(row.canary)} {row.percent}% of the requests",
            PROMOTED: f"the Rollout promoted {version_name(row.stable)}",
            FAILED: f"the Rollout rolled back {version_name(row.canary)}",
            UNJUDGED: f"{version_name(row.stable)} replaced the stable version",
        }
        if row.service == service and row.since and row.phase in texts:
            yield Event(row.since, RELEASE, texts[row.phase])


def instance_events(instances: Sequence[Instance]) -> Iterator[Event]:
    """Yield the starts and restarts of the instances of one service. The first start of a new version is a release."""
    first_starts = {}
    for version, own in grouped((instance.version, instance) for instance in instances).items():
        first_starts[version] = min(own, key=_first_start)
    oldest = min(map(_first_start, instances), default=0.0)
    names = short_names(instances)
    for instance in instances:
        name = names[instance.id]
        for crash in instance.crashes:
            if crash.at <= instance.started:
                yield Event(crash.at, RESTART, f"instance {name} restarted")
        for moment in sorted({instance.first_started, instance.started} - {0.0}):
            if any(crash.at <= moment <= crash.at + MAX_RESTART_PAUSE for crash in instance.crashes):
                continue
            is_first = first_starts[instance.version] is instance and moment == _first_start(instance)
            if is_first and moment > oldest + MIN_RELEASE_DELAY and (instance.crashes or not instance.restarts):
                yield Event(moment, RELEASE, f"{version_name(instance.version)} started")
            else:
                yield Event(moment, START, f"instance {name} started")


def _first_start(instance: Instance) -> float:
    """Return the earliest time at which an instance is known to have run. One that reports no start counts as old."""
    first_seen = instance.first_started or instance.started
    earlier_crashes = [crash.at for crash in instance.crashes if crash.at <= first_seen]
    if earlier_crashes or (instance.restarts and not instance.crashes):
        return instance.created or min(earlier_crashes, default=first_seen)
    return first_seen


def events_between(events: Iterable[Event], begin: float, end: float) -> tuple[Event, ...]:
    """Return the events of a time in their order."""
    found = [event for event in events if begin <= event.at <= end]
    return tuple(sorted(found, key=lambda event: event.at)[-MAX_EVENTS:])
