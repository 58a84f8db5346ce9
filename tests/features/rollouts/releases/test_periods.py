"""A period has a report of each caller."""

from __future__ import annotations

import pytest

from meshd.control.guards.verdict import Sample
from meshd.features.rollouts.releases.periods import CALLER_MEMORY, Period, Periods

KEY = ("v1", "GET /")


def report(periods, proxy, now, requests=1):
    periods.add(proxy, {KEY: Sample(requests)} if requests else {}, now - 5, now)
    return periods.close(now, 5)


def test_a_period_waits_for_the_known_callers():
    periods = Periods()
    assert report(periods, "front", 5) == Period({KEY: Sample(1)}, 0)
    assert report(periods, "job", 7) is None
    assert report(periods, "front", 10) == Period({KEY: Sample(2)}, 2)
    assert report(periods, "job", 12, requests=0) is None
    assert report(periods, "front", 15)


def test_a_caller_that_has_gone_delays_a_period_by_one_interval():
    periods = Periods()
    report(periods, "job", 0)
    assert report(periods, "front", 12) is periods.close(16, 5) is None
    assert periods.close(17, 5)
    assert report(periods, "front", 18)


@pytest.mark.parametrize(
    ("front", "job", "counted"),
    [((0, 0), (50, 50), 0), ((0, 0), (20, 50), 70), ((0, 0), (0, 50), 50), ((50, 50), (50, 50), 200)],
)
def test_failures_count_unless_only_their_caller_has_them_at_both_versions(front, job, counted):
    periods = Periods()
    for proxy, (old, new) in (("front", front), ("job", job)):
        periods.add(proxy, {KEY: Sample(50, old), ("v2", "GET /"): Sample(50, new)}, 0, 5)
    assert sum(calls.failed for calls in periods.close(5, 5).calls.values()) == counted


def test_no_period_begins_without_a_call():
    periods = Periods()
    assert report(periods, "job", 0, requests=0) is None
    assert report(periods, "front", 1) == Period({KEY: Sample(1)}, -4)


def test_a_second_report_does_not_prolong_a_period():
    periods = Periods()
    report(periods, "job", 100)
    assert report(periods, "front", 101) is None
    assert report(periods, "front", 106)


@pytest.mark.parametrize(("pause", "counted"), [(CALLER_MEMORY, Sample(10)), (CALLER_MEMORY + 1, Sample(50, 40))])
def test_the_problem_of_a_silent_caller_is_remembered_for_some_time(pause, counted):
    periods, new = Periods(), ("v2", "GET /")
    periods.add("job", {KEY: Sample(50, 40)}, 0, 0)
    assert report(periods, "front", pause, requests=50)
    periods.add("job", {new: Sample(50, 40)}, pause, pause)
    assert periods.close(pause + 5, 5).calls == {new: counted}


@pytest.mark.parametrize(
    ("old", "new"), [(Sample(1), Sample(50, 40)), (Sample(50, 40), Sample(1)), (Sample(1, 1), Sample(1, 1))]
)
def test_a_single_call_shows_no_problem_of_its_caller(old, new):
    periods = Periods()
    for key, calls in ((KEY, old), (("v2", "GET /"), new)):
        periods.add("front", {key: Sample(50)}, 0, 5)
        periods.add("job", {key: calls}, 0, 5)
    assert sum(calls.failed for calls in periods.close(5, 5).calls.values()) == old.failed + new.failed


def test_a_period_omits_routes_without_calls():
    periods = Periods()
    periods.add("front", {KEY: Sample()}, 0, 5)
    assert periods.close(5, 5).calls == {}
