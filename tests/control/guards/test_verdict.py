"""The comparison of two samples of calls."""

from __future__ import annotations

import pytest

from meshd.control.guards.verdict import Sample, Verdict, compare_latency, compare_outcomes
from tests.support.builders.verdicts import timed

GOOD, TOO_FEW, SUSPECT, WORSE = Verdict


@pytest.mark.parametrize(
    ("old", "new", "verdict", "reason"),
    [
        (Sample(150), Sample(150), GOOD, ""),
        (Sample(1000), Sample(20), TOO_FEW, ""),
        (Sample(500, 200), Sample(500, 200), TOO_FEW, ""),
        (Sample(50), Sample(50, 1), TOO_FEW, ""),
        (Sample(200), Sample(200, 7), SUSPECT, "3.5% of the requests failed, against 0%"),
        (Sample(300), Sample(300, rejected=100), WORSE, "33% of the requests got a 4xx status, against 0%"),
        (Sample(300), Sample(300, redirected=300), WORSE, "100% of the requests were redirected, against 0%"),
        (Sample(10_000), Sample(10_000, rejected=150), GOOD, ""),
        (Sample(10_000, rejected=7000), Sample(10_000, rejected=8200), GOOD, ""),
    ],
)
def test_outcomes(old, new, verdict, reason):
    comparison = compare_outcomes(old, new)
    assert (comparison.verdict, comparison.reason) == (verdict, reason)


@pytest.mark.parametrize(
    ("old", "new", "verdict", "reason"),
    [
        ({1: 1000}, {5: 1000}, GOOD, ""),
        ({100: 1000}, {200: 1000}, GOOD, ""),
        ({10: 600, 100: 400}, {10: 600, 100: 350, 1000: 50}, WORSE, "p99 latency was 1000 ms, against 100 ms"),
    ],
)
def test_latency(old, new, verdict, reason):
    comparison = compare_latency(timed(old), timed(new))
    assert (comparison.verdict, comparison.reason) == (verdict, reason)


def test_calls_without_durations_keep_those_of_the_others():
    calls = timed({10: 3})
    assert calls + Sample(1) == Sample(1) + calls == Sample(4, durations=calls.durations)
    assert Sample.of({}) == Sample()
    assert timed({}).slower_share(1) == 0


def test_hanging_calls_fail_unless_they_are_usual():
    calls = Sample(10, hanging=5)
    assert calls.beside(Sample(100)) == Sample(15, 5)
    assert calls.beside(Sample(100, hanging=5)) == Sample(10)


def test_a_sum_has_the_durations_and_hanging_calls_of_all_samples():
    total = Sample(1, durations=(1, 0)) + Sample(1, durations=(0, 1)) + Sample(hanging=1)
    assert total == Sample(2, durations=(1, 1), hanging=1)
