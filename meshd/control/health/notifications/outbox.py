"""Decides when the waiting notices are posted, and by which control plane. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import attrs

from meshd.control.health.notifications.state import BEGAN, AnnouncedIncident, Notice, Outbox
from meshd.units import SECONDS

MAX_NOTICES: Final = 2000
MAX_TEXTS: Final = 50
"""Of earlier notices, a summary needs only the kind and the name. The file of the shared state may have 512 KiB."""
QUIET_TIME: Final = 6 * SECONDS
"""Notices wait for more until none has come for this time. A large outage is found in rounds of five seconds."""
MAX_DELAY: Final = 30 * SECONDS
"""The first notice waits no longer for more."""
POST_INTERVAL: Final = 60 * SECONDS
"""The shortest time between two messages. Within it, the rules find out whether two incidents are one outage."""
CLAIM_TIME: Final = 60 * SECONDS
"""After this time, a sender counts as crashed. It covers a post, and the attempts to store its result."""
MAX_PAUSE: Final = 600 * SECONDS
"""The longest pause between two attempts, also if the receiver asks for more."""


def add_notices(outbox: Outbox, notices: Sequence[Notice]) -> Outbox:
    """Return the outbox with more notices. The oldest ones make room."""
    if not notices:
        return outbox
    waiting = [*outbox.notices, *notices]
    for index in range(max(0, len(outbox.notices) - MAX_TEXTS), len(waiting) - MAX_TEXTS):
        waiting[index] = attrs.evolve(waiting[index], text="")
    excess = max(0, len(waiting) - MAX_NOTICES)
    return attrs.evolve(
        outbox,
        notices=tuple(waiting[excess:]),
        first_number=outbox.first_number + excess,
        dropped=outbox.dropped + excess,
    )


def without_start(outbox: Outbox, incident: AnnouncedIncident) -> Outbox:
    """Return the outbox without the notice for the start of an incident, unless it is being posted."""
    if outbox.sender:
        return outbox
    start = (BEGAN, incident.name, incident.announced_at)
    notices = tuple(notice for notice in outbox.notices if (notice.kind, notice.name, notice.at) != start)
    return attrs.evolve(outbox, notices=notices)


def claim(outbox: Outbox, sender: str, now: float) -> Outbox:
    """Return the outbox with this sender, if a message is due."""
    if not outbox.notices:
        return outbox
    # A time that is further away comes from a wrong clock.
    if now < outbox.next_post_at <= now + MAX_PAUSE + CLAIM_TIME:
        return outbox
    may_grow = 0 <= now - outbox.notices[-1].at < QUIET_TIME
    if may_grow and now - outbox.notices[0].at < MAX_DELAY:
        return outbox
    return attrs.evolve(outbox, sender=sender, next_post_at=now + CLAIM_TIME)


def after_success(outbox: Outbox, posted: Outbox, now: float) -> Outbox:
    """Return the outbox without the notices of an earlier one, which the receiver has accepted."""
    end = posted.first_number + len(posted.notices)
    return Outbox(
        outbox.notices[max(0, end - outbox.first_number) :],
        first_number=max(end, outbox.first_number),
        dropped=min(outbox.dropped, max(0, outbox.first_number - end)),
        next_post_at=now + POST_INTERVAL,
    )


def after_failure(outbox: Outbox, problem: str, pause: float, now: float) -> Outbox:
    """Return the outbox that any control plane posts again after a pause."""
    next_post_at = now + min(pause, MAX_PAUSE)
    return attrs.evolve(outbox, sender="", next_post_at=next_post_at, failures=outbox.failures + 1, problem=problem)
