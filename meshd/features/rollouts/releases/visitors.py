"""What a verdict must allow for when visitors stay with their version. Pure.

The versions then get different requests, and one of them may get none. The proxies have already set aside the errors
that a single visitor may have caused (``telemetry/calls/visitors.py``).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import attrs

from meshd.config.model.discovery.services import STICKY_LABEL
from meshd.control.guards.verdict import ERROR_MARGIN, Comparison, Limits, Sample, Verdict, compare_outcomes
from meshd.features.rollouts.releases.evidence import FOLDER, MIN_PERIOD_REQUESTS, MIN_ROUTE_CALLS, Evidence

MAX_SHORTFALL: Final = 3
"""A version that gets less than its share by this factor lacks visitors, and not only luck."""
STICKY_HINT: Final = (
    "4xx responses have risen at both versions, so the application may need sticky sessions: "
    f'add the label {STICKY_LABEL}: "true"'
)


def compare_same_routes(evidence: Evidence, limits: Limits) -> Comparison:
    """Compare the outcomes, without the rise that comes from more calls of routes that also fail at the stable version."""
    calls = evidence.all_calls.total
    comparison = compare_outcomes(calls.stable, calls.canary, limits)
    if comparison.verdict is Verdict.GOOD or not calls.requests:
        return comparison
    verdict = min(comparison.verdict, compare_outcomes(_expected_calls(evidence), calls.canary, limits).verdict)
    return Comparison(verdict, comparison.reason if verdict >= Verdict.SUSPECT else "")


def exceeds_bound(evidence: Evidence, limits: Limits, count: Callable[[Sample], float]) -> bool:
    """Whether some outcomes have risen by more than a promotion would rule out, even if that can be chance."""
    calls = evidence.all_calls.total
    allowed = (limits.error_increase + ERROR_MARGIN) * calls.requests
    return count(calls.canary) > allowed and count(calls.canary) - count(_expected_calls(evidence)) > allowed


def _expected_calls(evidence: Evidence) -> Sample:
    """Return the outcomes that the stable version would have had with the routes that the new one has got."""
    routes = [route.calls for name, route in evidence.routes.items() if not name.endswith(FOLDER)]
    actual, reweighted = evidence.reported_calls.stable, Sample()
    for route in routes:
        known = route.stable if route.stable.requests >= MIN_ROUTE_CALLS else actual
        reweighted += known.scaled(route.canary.requests)
    # These sums include outages of both versions, so only their difference applies to the matched calls.
    stable = evidence.all_calls.total.stable
    actual, reweighted = actual.scaled(stable.requests), reweighted.scaled(stable.requests)
    return attrs.evolve(
        stable,
        failed=stable.failed + max(0.0, reweighted.failed - actual.failed),
        rejected=stable.rejected + max(0.0, reweighted.rejected - actual.rejected),
        redirected=stable.redirected + max(0.0, reweighted.redirected - actual.redirected),
    )


def lacks_visitors(own: Sample, other: Sample, percent: int) -> bool:
    """Whether a version has too few calls in a step, although its share of all calls would be enough."""
    calls = own.requests + own.hanging
    share = (calls + other.requests) * percent / 100
    return calls < MIN_PERIOD_REQUESTS and share >= MIN_PERIOD_REQUESTS + MAX_SHORTFALL * calls


def both_reject_more(evidence: Evidence, usual: Sample, min_calls: int) -> bool:
    """Whether each version has this many 4xx responses above twice the usual share, as for sessions of the other."""
    calls, usual_share = evidence.real.reported_calls, usual.scaled(1.0).rejected
    samples = (calls.stable, calls.canary)
    return all(sample.rejected - 2 * usual_share * sample.requests >= min_calls for sample in samples)


def has_unconfirmed_failures(evidence: Evidence, limits: Limits) -> bool:
    """Whether one visitor has many failures, and only at the new version. Either of the two can be their cause."""
    personal = evidence.personal
    allowed = limits.error_increase * evidence.all_calls.total.requests
    return personal.canary.failed > allowed and not personal.stable.failed
