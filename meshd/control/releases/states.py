"""The states of releases and guards, and the events that lead from one to another. Pure.

``Progress`` and ``ChangeGuards`` change their state only through ``TRANSITIONS``. ``docs/reference/rollouts.md``
explains the same table.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from meshd.protocol.messages.operator import GuardState
from meshd.protocol.messages.rollouts import FAILED, HELD, PROGRESSING, PROMOTED, STABLE, UNDECIDED, UNJUDGED

CONFIRMING: Final = "confirming"
"""The new version has all requests, and can still lose them. Its phase is ``PROGRESSING``."""
UNDOING: Final = "undoing"
"""A guard is restoring the resources. Operators see it as ``WATCHING``."""

RELEASING: Final = (PROGRESSING, CONFIRMING)
AT_REST: Final = (STABLE, PROMOTED, FAILED, UNJUDGED)
_DECIDED: Final = (*AT_REST, HELD, *RELEASING)
_GUARDING: Final = (GuardState.WATCHING, UNDOING)


class Event(StrEnum):
    """What can happen to a release or a guard."""

    STABLE_KNOWN = "stable known"
    HOLD = "hold"
    WITHDRAW = "withdraw"
    REDEPLOY = "redeploy"
    START = "start"
    STEP_PASSED = "step passed"
    LAST_STEP_PASSED = "last step passed"
    CONFIRMED = "confirmed"
    WORSE_ALONE = "worse alone"
    WORSE = "worse"
    STABLE_GONE = "stable gone"
    STABLE_RETURNS = "stable returns"
    PROMOTE = "promote"
    ABORT = "abort"

    CALLS_SUCCEED = "calls succeed"
    NOT_OBSERVED = "not observed"
    CALLS_FAIL = "calls fail"
    UNDONE = "undone"
    CHANGED_AGAIN = "changed again"
    GIVE_UP = "give up"


TRANSITIONS: Final[dict[Event, tuple[tuple[str, ...], str]]] = {
    Event.STABLE_KNOWN: ((UNDECIDED,), STABLE),
    Event.HOLD: (_DECIDED, HELD),
    Event.WITHDRAW: ((HELD,), STABLE),
    Event.REDEPLOY: ((FAILED,), STABLE),
    Event.START: (_DECIDED, PROGRESSING),
    Event.STEP_PASSED: ((PROGRESSING,), PROGRESSING),
    Event.LAST_STEP_PASSED: ((PROGRESSING,), CONFIRMING),
    Event.CONFIRMED: ((CONFIRMING,), PROMOTED),
    Event.WORSE_ALONE: ((CONFIRMING, PROMOTED, FAILED, STABLE), PROGRESSING),
    Event.WORSE: (RELEASING, FAILED),
    Event.STABLE_GONE: (_DECIDED, UNJUDGED),
    Event.STABLE_RETURNS: ((UNJUDGED,), STABLE),
    Event.PROMOTE: ((UNDECIDED, *_DECIDED), PROMOTED),
    Event.ABORT: ((HELD, *RELEASING), FAILED),
    Event.CALLS_SUCCEED: ((GuardState.WATCHING,), GuardState.PASSED),
    Event.NOT_OBSERVED: ((GuardState.WATCHING,), GuardState.UNCERTAIN),
    Event.CALLS_FAIL: ((GuardState.WATCHING,), UNDOING),
    Event.UNDONE: ((UNDOING,), GuardState.TAKEN_BACK),
    Event.CHANGED_AGAIN: (_GUARDING, GuardState.REPLACED),
    Event.GIVE_UP: (_GUARDING, GuardState.FAILED),
}
"""For each event, the states in which it can happen, and the state after it."""


def can_happen(event: Event, state: str) -> bool:
    """Whether an event is possible in a state."""
    return state in TRANSITIONS[event][0]


def state_after(event: Event, state: str) -> str:
    """Return the next state. An event that is not in the table is a bug."""
    assert can_happen(event, state), f"{event} cannot happen in the state {state}"
    return TRANSITIONS[event][1]
