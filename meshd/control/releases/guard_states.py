"""The states of guards, and the events that lead from one to another. Pure."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from meshd.protocol.messages.operator import GuardState

UNDOING: Final = "undoing"
"""A guard is restoring the resources. Operators see it as ``WATCHING``."""

_GUARDING: Final = (GuardState.WATCHING, UNDOING)


class Event(StrEnum):
    """What can happen to a guard."""

    CALLS_SUCCEED = "calls succeed"
    NOT_OBSERVED = "not observed"
    CALLS_FAIL = "calls fail"
    UNDONE = "undone"
    CHANGED_AGAIN = "changed again"
    GIVE_UP = "give up"


TRANSITIONS: Final[dict[Event, tuple[tuple[str, ...], str]]] = {
    Event.CALLS_SUCCEED: ((GuardState.WATCHING,), GuardState.PASSED),
    Event.NOT_OBSERVED: ((GuardState.WATCHING,), GuardState.UNCERTAIN),
    Event.CALLS_FAIL: ((GuardState.WATCHING,), UNDOING),
    Event.UNDONE: ((UNDOING,), GuardState.TAKEN_BACK),
    Event.CHANGED_AGAIN: (_GUARDING, GuardState.REPLACED),
    Event.GIVE_UP: (_GUARDING, GuardState.FAILED),
}
"""For each event, the states in which it can happen, and the state after it."""


def state_after(event: Event, state: str) -> str:
    """Return the next state. An event that is not in the table is a bug."""
    assert state in TRANSITIONS[event][0], f"{event} cannot happen in the state {state}"
    return TRANSITIONS[event][1]
