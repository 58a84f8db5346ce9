"""How soon a process that has ended gets a successor."""

from __future__ import annotations

from meshd.children import MAX_RESTART_DELAY, MIN_UPTIME, RestartBackoff


def test_who_ends_young_again_and_again_waits_ever_longer() -> None:
    ends = RestartBackoff()
    assert [ends.record_exit(1.0) for _ in range(4)] == [0.0, 0.5, 1.0, 2.0]
    assert ends.exhausted
    assert max(ends.record_exit(1.0) for _ in range(20)) == MAX_RESTART_DELAY
    assert ends.record_exit(MIN_UPTIME) == 0.0
    assert not ends.exhausted
