"""Rates are those of a time of which everything is known."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from meshd.control.graph.builder import MINUTE, SLOT, interval, window

NOW = 1_000_000_000.0


def test_the_last_minute_ends_when_the_last_report_is_here() -> None:
    found = window(NOW + 3, 60, 7, 0)
    assert (found.slots.start * SLOT, found.slots.stop * SLOT) == (NOW - 65, NOW - 5)
    assert found.seconds == 60
    assert not found.minutes


def test_a_longer_time_has_whole_minutes_and_what_follows() -> None:
    found = window(NOW, 600, 7, 0)
    assert found.minutes.stop * MINUTE == found.slots.start * SLOT
    assert abs(found.seconds - 600) <= 30


def test_a_control_plane_that_has_just_begun_knows_less() -> None:
    found = window(NOW, 600, 7, NOW - 32)
    assert found.seconds == 20
    assert window(NOW, 60, 7, NOW - 1).seconds == SLOT


@given(st.floats(NOW, NOW + 3600), st.integers(1, 3600), st.integers(7, 62), st.floats(0, 5000))
def test_no_window_has_gaps_or_reaches_beyond_what_is_known(now: float, seconds: int, late: int, age: float) -> None:
    found = window(now, seconds, late, now - age)
    if found.minutes:
        assert found.minutes.stop * MINUTE == found.slots.start * SLOT
        assert found.minutes.start * MINUTE >= now - age
        assert len(found.minutes) <= 60
    if found.slots:
        assert found.slots.stop * SLOT <= now - late
        assert found.slots.start * SLOT >= now - age
    assert len(found.slots) * SLOT <= 60
    assert 0 < found.seconds <= max(seconds + 31, SLOT)


def test_proxies_of_large_meshes_tell_less_often() -> None:
    assert [interval(nodes) for nodes in (0, 500, 1000, 2001, 50_000)] == [5, 5, 10, 21, 60]
