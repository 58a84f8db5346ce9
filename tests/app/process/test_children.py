"""How soon a process that has ended gets a successor."""

from __future__ import annotations

from meshd.app.process.children import LAST_DELAY, YOUNG, RestartBackoff


def test_who_ends_young_again_and_again_waits_ever_longer() -> None:
    ends = RestartBackoff()
    assert [ends.note(1.0) for _ in range(4)] == [0.0, 0.5, 1.0, 2.0]
    assert ends.hopeless
    assert max(ends.note(1.0) for _ in range(20)) == LAST_DELAY
    assert ends.note(YOUNG) == 0.0
    assert not ends.hopeless
