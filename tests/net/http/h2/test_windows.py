"""When a receive window grows and shrinks. tests/robustness/test_distant_peers.py has whole connections."""

from __future__ import annotations

import pytest
from trio.testing import MockClock

from meshd.net.http.h2.windows import (
    GROWTH_FACTOR,
    MAX_CONNECTION_WINDOW,
    MAX_STREAM_WINDOW,
    MIN_ROUND_TRIP,
    Distance,
)
from meshd.net.http.limits import HttpLimits, WindowBudget
from meshd.units import MIB

INITIAL, CONNECTION = HttpLimits().h2_stream_window, HttpLimits().h2_connection_window
GROWN = GROWTH_FACTOR * INITIAL


def peer(round_trip=1.0, budget=100 * MIB, **limits):
    clock = MockClock()
    distance = Distance(HttpLimits(**limits), WindowBudget(budget, lambda: budget), clock.current_time)
    clock.jump(round_trip)
    distance.settings_acknowledged()
    return distance, clock


def grown_window(distance):
    window = distance.stream_window()
    window.read(INITIAL)
    assert window.grow() == GROWN - INITIAL
    return window


@pytest.mark.parametrize(
    ("settings", "grows", "connection_window"),
    [
        ({"round_trip": MIN_ROUND_TRIP}, True, MAX_CONNECTION_WINDOW),
        ({"round_trip": MIN_ROUND_TRIP / 2}, False, CONNECTION),
        ({"budget": 0}, False, CONNECTION),
        ({"h2_stream_window": INITIAL - 1, "h2_connection_window": CONNECTION - 1}, False, CONNECTION - 1),
        ({"h2_connection_window": 2 * MAX_CONNECTION_WINDOW}, True, 2 * MAX_CONNECTION_WINDOW),
    ],
)
def test_only_a_distant_peer_gets_larger_windows_whatever_it_acknowledges_later(settings, grows, connection_window):
    distance, clock = peer(**settings)
    clock.jump(10)
    distance.settings_acknowledged()
    assert (distance.stream_window() is not None, distance.connection_window()) == (grows, connection_window)


@pytest.mark.parametrize(("eighths", "round_trips", "size"), [(7, 2, GROWN), (6, 0, INITIAL), (8, 3, INITIAL)])
def test_a_window_grows_only_if_it_limits_the_speed(eighths, round_trips, size):
    distance, clock = peer()
    window = distance.stream_window()
    for _ in range(eighths):
        assert window.read(INITIAL // 8) == INITIAL // 8
    clock.jump(round_trips)
    assert INITIAL + window.grow() == window.size == size


def test_each_growth_needs_a_whole_window_and_returns_to_the_budget():
    distance, _ = peer()
    window = grown_window(distance)
    window.read(GROWN - INITIAL - 1)
    assert window.grow() == 0
    for _ in range(3):
        assert window.read(window.size) == window.size
        window.grow()
    assert window.size == MAX_STREAM_WINDOW == INITIAL + distance.budget.taken
    window.close()
    assert distance.budget.taken == 0


def test_a_window_grows_as_soon_as_the_budget_has_room():
    distance, _ = peer()
    window, distance.budget.taken = distance.stream_window(), distance.budget.size
    window.read(INITIAL)
    assert window.grow() == 0
    distance.budget.give_back(distance.budget.size)
    assert window.grow() == GROWN - INITIAL


@pytest.mark.parametrize(("round_trips", "size"), [(3, GROWN), (8, GROWN // 2), (1000, INITIAL)])
def test_a_window_shrinks_to_what_is_read_in_four_round_trips(round_trips, size):
    distance, clock = peer()
    window = grown_window(distance)
    window.read(GROWN)
    clock.jump(round_trips)
    updates = [window.read(INITIAL) for _ in range(GROWTH_FACTOR)]
    assert min(updates) >= 0
    assert sum(updates) == window.size == INITIAL + distance.budget.taken == size


@pytest.mark.parametrize(
    ("size", "elapsed", "round_trip"),
    [(INITIAL + 1, 0.5, 0.5), (INITIAL, 0.5, 1), (INITIAL + 1, 1.5, 1), (INITIAL + 1, 0, 1)],
)
def test_more_than_a_window_proves_a_shorter_round_trip(size, elapsed, round_trip):
    distance, clock = peer()
    window = distance.stream_window()
    window.read(size)
    clock.jump(elapsed)
    window.read(1)
    assert distance.round_trip == round_trip


def test_a_peer_that_turns_out_to_be_near_loses_its_growth():
    distance, clock = peer()
    window = grown_window(distance)
    window.read(GROWN + 1)
    clock.jump(MIN_ROUND_TRIP / 2)
    window.read(1)
    assert window.grow() == 0
    clock.jump(MIN_ROUND_TRIP)
    assert window.read(GROWN) == window.size == INITIAL


def test_a_stream_gets_at_most_half_of_the_remaining_budget_and_memory():
    spare_memory = iter((1000, 1000, 70, 0))
    budget = WindowBudget(100, lambda: next(spare_memory))
    assert [budget.take(each) for each in (0, 20, 100, 100, 100)] == [0, 20, 40, 5, 0]
