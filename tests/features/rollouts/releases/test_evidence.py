"""Which calls of a release count, and for what."""

from __future__ import annotations

import pytest

from meshd.control.guards.verdict import Limits, Sample, Verdict
from meshd.features.rollouts.releases.evidence import MAX_ROUTES, Evidence, RouteEvidence, Samples
from meshd.features.rollouts.releases.repairs import is_repair
from tests.features.rollouts.releases.examples import evidence_of
from tests.support.builders.verdicts import timed

GOOD, TOO_FEW, SUSPECT, WORSE = Verdict
NONE = Sample()


def test_an_outage_of_both_versions_does_not_count():
    evidence = evidence_of((Sample(90), Sample(10)), (Sample(20, 12), Sample(20, 20)))
    assert evidence.all_calls.total == Samples(Sample(10), Sample(10))


def test_single_calls_are_matched_across_reports():
    assert evidence_of((Sample(1), NONE), (NONE, Sample(1))).all_calls.total.requests == 1


@pytest.mark.parametrize(
    ("earlier_successes", "failures", "stable", "verdict"),
    [
        (0, 2, Sample(1000), GOOD),
        (0, 20, NONE, GOOD),
        (0, 4, Sample(1000), SUSPECT),
        (0, 5, Sample(1000), WORSE),
        (0, 9, Sample(4), SUSPECT),
        (0, 10, Sample(4), WORSE),
        (0, 10, Sample(1), SUSPECT),
        (0, 5, Sample(10, 8), GOOD),
        (1, 10, Sample(4), SUSPECT),
        (1, 3, Sample(2), GOOD),
    ],
)
def test_failures_in_a_row_on_one_route(earlier_successes, failures, stable, verdict):
    streak = Samples(stable, Sample(failures, failures))
    calls = streak + Samples(NONE, Sample(earlier_successes))
    assert RouteEvidence(calls, streak).verdict is verdict


@pytest.mark.parametrize(
    ("route", "calls", "reason"),
    [
        ("GET /", Sample(9, 9), "GET /: its last 9 requests failed, against 0 of 90"),
        ("", Sample(9, rejected=9), "its last 9 requests got a 4xx status, against 0 of 90"),
    ],
)
def test_the_figures_of_a_broken_route(route, calls, reason):
    assert evidence_of((Sample(90), calls), route=route).compare_routes().reason == reason


@pytest.mark.parametrize(
    ("route", "counted_for"), [("GET /blog/2/title", "GET /blog/..."), ("GET /about", "GET /..."), ("TCP 80", "TCP 80")]
)
def test_the_duration_of_a_rare_route_counts_once_for_its_folder(route, counted_for):
    routes = evidence_of((timed({10: 1}), timed({10: 1})), route=route).routes
    assert [name for name, each in routes.items() if each.durations.total.requests] == [counted_for]


def test_routes_are_kept_up_to_their_limit():
    reports = {f"TCP {port}": Samples(Sample(1)) for port in range(MAX_ROUTES)}
    assert len(Evidence().add(reports, is_warm=False).routes) == MAX_ROUTES


def test_a_report_without_calls_of_a_version_does_not_end_its_failures():
    evidence = evidence_of((Sample(9, 9), NONE), (NONE, Sample(20, 20)), (Sample(9, 9), NONE))
    assert evidence.is_failing
    assert not evidence.is_dead, "the stable version fails too"


def test_a_version_can_die_after_it_has_served():
    evidence = evidence_of((Sample(500), Sample(500)), (Sample(9), Sample(9, 9)))
    assert (evidence.is_dead, evidence.death) == (True, "9 of its last 9 requests failed")


def test_a_repair():
    late_death = evidence_of((Sample(50_000), Sample(50_000)), (Sample(20, 20), Sample(20)))
    assert is_repair(late_death, Limits())
    other_error = evidence_of((Sample(50, 50), Sample(50, rejected=50)))
    assert not is_repair(other_error, Limits())


def test_the_last_step_expects_the_outcomes_of_the_worse_version():
    assert evidence_of((Sample(100, 5), Sample(100))).usual_calls.failed == 5


def test_a_scan_has_only_4xx_statuses_beside_good_calls():
    scan = {"GET /x": Samples(NONE, Sample(9, rejected=9))}
    others = {"GET /": Samples(NONE, Sample(9)), "GET /slow": Samples(NONE, Sample(hanging=9))}
    assert Evidence().without_scans(scan | others) == others
    assert Evidence().without_scans(scan) == scan


FAST, SLOW, ERRORS = timed({10: 20}), timed({1000: 20}), Sample(200, 200)


@pytest.mark.parametrize(
    ("stable", "canary", "is_warm", "verdict"),
    [
        (FAST, SLOW, True, WORSE),
        (FAST, SLOW, False, TOO_FEW),
        (FAST, FAST, True, TOO_FEW),
        (Sample(5), Sample(5), True, TOO_FEW),
        (Sample(50), Sample(50), True, GOOD),
        (FAST + ERRORS, SLOW + Sample(200), True, WORSE),
    ],
)
def test_latency_counts_after_the_warm_up_if_calls_have_durations(stable, canary, is_warm, verdict):
    assert evidence_of((stable, canary), is_warm=is_warm).compare_latency(Limits()).verdict is verdict


def test_a_frequent_route_does_not_count_for_its_folder():
    assert list(evidence_of((Sample(2), Sample(2)), route="GET /shop/a").routes) == ["GET /shop/a"]
