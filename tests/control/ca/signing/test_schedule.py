"""When one root follows another by itself."""

from __future__ import annotations

import pytest

from meshd.control.ca.signing.schedule import RotationState, Step, due_step

DAY = 86400.0
YEAR = 365 * DAY


def at(now: float, **more: object) -> RotationState:
    return RotationState(now=now, begins=0, ends=10 * YEAR, leaf_life=DAY, **more)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("situation", "step"),
    [
        (at(7.9 * YEAR), Step.NONE),
        (at(8.1 * YEAR), Step.PREPARE),
        (at(YEAR, prepared=0.5 * YEAR), Step.NONE),
        (at(8.1 * YEAR, prepared=YEAR), Step.TAKE_OVER),
        (at(YEAR + 300, prepared=YEAR, by_itself=True), Step.NONE),
        (at(YEAR + 700, prepared=YEAR, by_itself=True), Step.ACTIVATE),
        (at(YEAR + 700, prepared=YEAR, by_itself=True, untrusted=True), Step.NONE),
        (at(YEAR + 1.1 * DAY, prepared=YEAR, by_itself=True, untrusted=True), Step.FORCE),
    ],
)
def test_each_step_in_its_time(situation: RotationState, step: Step) -> None:
    assert due_step(situation) is step
