"""The single rules for visitors who stay with their version. ``test_visitors.py`` has whole releases."""

from __future__ import annotations

import attrs
import pytest

from meshd.control.guards.verdict import Comparison, Limits, Sample, Verdict
from meshd.features.rollouts.releases.evidence import Evidence, Samples
from meshd.features.rollouts.releases.visitors import compare_same_routes, has_unconfirmed_failures, lacks_visitors


def compare(routes):
    return compare_same_routes(Evidence().add(routes, is_warm=True), Limits())


@pytest.mark.parametrize("outcome", ["failed", "rejected", "redirected"])
def test_more_calls_of_a_route_that_never_works_are_no_rise(outcome):
    broken = Samples(Sample(1000, **{outcome: 1000}), Sample(9000, **{outcome: 9000}))
    comparison = compare({"GET /shop/a": Samples(Sample(9000), Sample(1000)), "GET /shop/b": broken})
    assert comparison in (Comparison(Verdict.GOOD), Comparison(Verdict.TOO_FEW))


def test_one_failure_at_the_stable_version_excuses_no_route():
    comparison = compare(
        {"GET /a": Samples(Sample(999), Sample(500)), "GET /b": Samples(Sample(1, 1), Sample(500, 500))}
    )
    assert comparison.verdict is Verdict.WORSE
    assert "50" in comparison.reason


@pytest.mark.parametrize(("own", "other", "expected"), [(0, 100, True), (0, 99, False), (10, 1000, False)])
def test_a_version_lacks_visitors_if_its_share_would_be_enough(own, other, expected):
    assert lacks_visitors(Sample(own), Sample(other), 10) == expected


@pytest.mark.parametrize(("stable", "canary", "expected"), [(0, 2, True), (0, 1, False), (1, 2, False)])
def test_many_failures_of_a_visitor_at_only_the_new_version_are_unconfirmed(stable, canary, expected):
    evidence = Evidence().add({"GET /": Samples(Sample(100), Sample(100))}, is_warm=True)
    evidence = attrs.evolve(evidence, personal=Samples(Sample(stable, stable), Sample(canary, canary)))
    assert has_unconfirmed_failures(evidence, Limits()) == expected


def test_the_failures_of_rare_routes_are_not_expected_of_their_whole_folder():
    routes = {"GET /": Samples(Sample(270), Sample(120, 120))}
    routes |= {f"GET /files/old{number}": Samples(stable=Sample(3, 3)) for number in range(10)}
    routes |= {f"GET /files/new{number}": Samples(canary=Sample(3)) for number in range(60)}
    assert compare(routes).verdict is Verdict.WORSE
