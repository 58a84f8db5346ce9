"""Decides which incidents and failed Rollouts are new to the receiver. Pure.

Each control plane applies these rules to what it sees itself. They get the same reports, but judge them at other
moments, and a new one knows no past. So an incident that one of them does not see has not ended for that reason.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import attrs

from meshd.control.health.incidents.entries import Entry
from meshd.control.health.notifications.outbox import add_notices, without_start
from meshd.control.health.notifications.state import (
    BEGAN,
    ENDED,
    ROLLOUT_FAILED,
    WORSENED,
    AnnouncedIncident,
    Notice,
    NotificationState,
    Outbox,
)
from meshd.control.instances.instance import clock_text
from meshd.grouping import grouped
from meshd.protocol.messages.rollouts import BY_OPERATOR, FAILED, RolloutRow, version_name
from meshd.text import first_names
from meshd.units import HOURS, SECONDS

MAX_LAG: Final = 30 * SECONDS
"""How much later than one control plane another one may see the end of an incident."""
WITHDRAWAL_PERIOD: Final = 120 * SECONDS
"""For how long after its notice an incident can turn out to be the effect of another one."""
MIN_PARTIAL_TIME: Final = 60 * SECONDS
"""An outage after a shorter time belongs to the start of its incident, or to the same crash loop."""
CONFIRM_INTERVAL: Final = 120 * SECONDS
"""The time between two writes that say that an incident continues."""
UNSEEN_TIMEOUT: Final = 600 * SECONDS
"""An incident that no control plane sees ends after this time. Kubernetes pauses a crash loop for up to five minutes."""
ENDED_RETENTION: Final = 2 * HOURS
"""An entry stays for an hour after its end."""
MAX_ENDED: Final = 500
MAX_FAILURE_AGE: Final = 1 * HOURS
"""An older failure of a Rollout is no news, as for the alert ``RolloutFailed``."""
MAX_FORMER_FAILURES: Final = 100
MAX_TEXT_LENGTH: Final = 1000
"""Characters of one notice."""


def with_incidents(
    state: NotificationState, entries: Sequence[Entry], now: float, *, watching_since: float
) -> NotificationState:
    """Return the state with the notices for the incidents that have begun or ended.

    Args:
        state: The shared state.
        entries: The incidents that this control plane sees.
        now: The present time.
        watching_since: When this control plane started.
    """
    announced = {incident.service: incident for incident in state.incidents}
    continuing = {entry.service: entry for entry in entries if not entry.has_ended}
    outbox = state.outbox
    for entry in continuing.values():
        before = announced.get(entry.service)
        incident = announced[entry.service] = _follow(before, entry, now)
        if incident.has_ended:
            continue
        if before is None or before.has_ended:
            outbox = add_notices(outbox, [_notice(BEGAN, entry.name, _start_text(entry), now)])
        announced[entry.service], notices = _follow_outage(incident, entry, now)
        outbox = add_notices(outbox, notices)
        for service in entry.callers:
            caller = announced.get(service)
            if caller is not None and service not in continuing and _may_be_withdrawn(caller, now):
                announced[entry.service], outbox = _merge(announced[entry.service], caller, outbox)
                announced[service] = attrs.evolve(_ended(caller, now), was_withdrawn=True)
    by_service = grouped((entry.service, entry) for entry in entries)
    for incident in tuple(announced.values()):
        if incident.has_ended or incident.service in continuing:
            continue
        if text := _end_text(incident, by_service.get(incident.service, ()), now, watching_since):
            announced[incident.service] = _ended(incident, now)
            outbox = add_notices(outbox, [_end_notice(incident, text, now)])
    return attrs.evolve(state, incidents=_retained(announced.values(), now), outbox=outbox)


def _follow(incident: AnnouncedIncident | None, entry: Entry, now: float) -> AnnouncedIncident:
    """Return the incident of a service after a control plane has seen a continuing entry."""
    if incident is None:
        return AnnouncedIncident(entry.service, entry.name, now, now)
    if incident.has_ended:
        if entry.last_bad <= incident.old_until:
            return incident
        return attrs.evolve(incident, announced_at=now, seen_at=now, has_ended=False)
    if now - incident.seen_at >= CONFIRM_INTERVAL:
        return attrs.evolve(incident, seen_at=now)
    return incident


def _follow_outage(incident: AnnouncedIncident, entry: Entry, now: float) -> tuple[AnnouncedIncident, list[Notice]]:
    """A lesser incident must not hide an outage of its service, so that has a notice of its own, once."""
    if incident.has_worsened:
        return incident, []
    if not entry.is_outage:
        return attrs.evolve(incident, partial_since=incident.partial_since or now), []
    if incident.partial_since and now - incident.partial_since >= MIN_PARTIAL_TIME:
        return attrs.evolve(incident, has_worsened=True), [_notice(WORSENED, entry.name, _start_text(entry), now)]
    return attrs.evolve(incident, partial_since=0.0), []


def _merge(cause: AnnouncedIncident, caller: AnnouncedIncident, outbox: Outbox) -> tuple[AnnouncedIncident, Outbox]:
    """Make the incident of a caller a part of its cause. Of their starts, the receiver gets only the first."""
    remaining = without_start(outbox, caller)
    if remaining != outbox:
        return cause, remaining
    names = dict.fromkeys((*cause.earlier_names, *caller.earlier_names, caller.name))
    return attrs.evolve(cause, earlier_names=tuple(names)), without_start(outbox, cause)


def _may_be_withdrawn(incident: AnnouncedIncident, now: float) -> bool:
    # If it has returned after a withdrawal, the control planes disagree. They would announce it again and again.
    if incident.has_ended or incident.was_withdrawn:
        return False
    return now - incident.announced_at < WITHDRAWAL_PERIOD


def _start_text(entry: Entry) -> str:
    lines = (*entry.details, entry.hint)
    return "\n".join((entry.text, *(f"  {line}" for line in lines if line)))


def _end_text(incident: AnnouncedIncident, own: Sequence[Entry], now: float, watching_since: float) -> str:
    """Return how an incident without a continuing entry has ended; "" if that is not known yet."""
    has_missed_start = watching_since > incident.announced_at
    if has_missed_start and now - incident.seen_at < CONFIRM_INTERVAL + MAX_LAG:
        # A control plane that knows the calls before the incident may still see it.
        return ""
    for entry in own:
        if entry.last_bad > incident.old_until:
            first = f"\n  it was first reported at {clock_text(incident.announced_at)} UTC"
            return entry.text + first if has_missed_start else entry.text
    if now - max(incident.seen_at, watching_since) < UNSEEN_TIMEOUT:
        return ""
    reported = f"the incident that was reported at {clock_text(incident.announced_at)} UTC"
    text = f"{incident.name}: {reported} is no longer seen, and its recovery is unknown"
    return f"{text}; a control plane forgets the earlier calls when it restarts" if has_missed_start else text


def _end_notice(incident: AnnouncedIncident, text: str, now: float) -> Notice:
    if not incident.earlier_names:
        return _notice(ENDED, incident.name, text, now)
    names = first_names(incident.earlier_names, 10)
    text = f"{text}\n  it was the cause of the incident of {names}"
    return _notice(ENDED, f"{incident.name} (with {names})", text, now)


def _ended(incident: AnnouncedIncident, now: float) -> AnnouncedIncident:
    return AnnouncedIncident(
        incident.service, incident.name, incident.announced_at, now, has_ended=True, old_until=now + MAX_LAG
    )


def _retained(incidents: Iterable[AnnouncedIncident], now: float) -> tuple[AnnouncedIncident, ...]:
    latest_first = sorted(incidents, key=lambda incident: (-incident.seen_at, incident.service))
    continuing = [incident for incident in latest_first if not incident.has_ended]
    ended = [incident for incident in latest_first if incident.has_ended and now - incident.seen_at < ENDED_RETENTION]
    return (*continuing, *ended[:MAX_ENDED])


def with_rollouts(state: NotificationState, rows: Iterable[RolloutRow], now: float) -> NotificationState:
    """Return the state with the notices for the Rollouts that have failed."""
    failures = {}
    for row in rows:
        name = f"{row.namespace}/{row.name}"
        for failure, reason in _failures_of(row, now):
            text = f"Rollout {name}: {reason}\n  see 'meshd rollout status {row.name} -n {row.namespace}'"
            failures[f"{name} {failure}"] = _notice(ROLLOUT_FAILED, name, text, now)
    notices = [notice for failure, notice in failures.items() if failure not in state.rollout_failures]
    if not notices:
        return state
    # Another control plane may still see these.
    former = [failure for failure in state.rollout_failures if failure not in failures]
    known = (*former[-MAX_FORMER_FAILURES:], *failures)
    return attrs.evolve(state, rollout_failures=known, outbox=add_notices(state.outbox, notices))


def _failures_of(row: RolloutRow, now: float) -> Iterator[tuple[str, str]]:
    """Yield an ID and a text for each failure. An operator who aborts a release knows about it."""
    if row.phase == FAILED and row.cause != BY_OPERATOR and now - row.since < MAX_FAILURE_AGE:
        yield f"verdict {row.since:.3f}", row.message
    if row.deploy_failed_at and now - row.deploy_failed_at < MAX_FAILURE_AGE:
        yield f"deployment {row.deploy_failed_at:.3f}", row.message
    for inactive in row.inactive:
        if inactive.failed and inactive.version in row.unready:
            yield f"unready {inactive.version}", f"{version_name(inactive.version)} has failed: {inactive.reason}"


def _notice(kind: str, name: str, text: str, now: float) -> Notice:
    if len(text) > MAX_TEXT_LENGTH:
        text = f"{text[:MAX_TEXT_LENGTH]}..."
    return Notice(kind, name, text, now)
