"""Compares routing decisions and traffic shares with what a case expects. Pure."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial

from meshd.analysis.explain.decision import Decision
from meshd.analysis.explain.hops import Explanation, Outcome
from meshd.config.model.hosts import resolve
from meshd.durations import format_duration
from meshd.grouping import grouped
from meshd.protocol.snapshot.names import parse_cluster_name
from meshd.testing.cases.schema import DECISION_FIELDS, Expect, Route, fields_with_values
from meshd.testing.responses import Mismatch
from meshd.units import MILLISECONDS

NONE_TEXT = "none"
MAX_DEVIATIONS = 4.0
"""Standard deviations. Random variation stays within them in all but one of 15,000 runs."""
COMPLETE_PERCENT = 99.999
"""Sum in percent from which the list of shares is complete."""


def policy_of(outcome: Outcome) -> str:
    """The policy that decides, ``default/deny-all``; "" when there is none."""
    steps = [step for hop in outcome.hops for step in hop.decision.steps]
    deciding = [step.resource for step in steps if step.at == "authorization" and step.matched and step.resource]
    return deciding[-1].rpartition(" ")[2] if deciding else ""


def compare(expect: Expect, explanation: Explanation) -> Iterator[Mismatch]:
    """The differences to the expected decisions. Fields have the same names as in the file."""
    for name in fields_with_values(expect, DECISION_FIELDS):
        yield from COMPARISONS.get(name, partial(_compare_text, name))(expect, explanation)


def _usual_outcomes(explanation: Explanation) -> list[Outcome]:
    """An injected abort counts only if it ends all calls."""
    return [outcome for outcome in explanation.outcomes if not outcome.is_injected] or [explanation]


def _compare_verdict(expect: Expect, explanation: Explanation) -> Iterator[Mismatch]:
    shares = grouped((outcome.verdict.value, outcome.percent) for outcome in _usual_outcomes(explanation))
    if list(shares) != [expect.verdict]:
        texts = [f"{verdict} ({sum(percents):.4g}%)" for verdict, percents in shares.items()]
        yield Mismatch("verdict", expect.verdict or NONE_TEXT, " and ".join(texts if len(shares) > 1 else shares))


def _compare_text(name: str, expect: Expect, explanation: Explanation) -> Iterator[Mismatch]:
    decision = _main_decision(explanation)
    values = {
        "virtualHost": decision.virtual_host,
        "cluster": decision.cluster,
        "mtls": decision.mtls.mode,
        "path": decision.rewritten.path,
        "location": decision.location,
        "listener": decision.listener,
        "filterChain": decision.filter_chain,
        "routeConfig": decision.route_config,
    }
    expected = getattr(expect, name)
    if values[name] != expected:
        yield Mismatch(name, expected or NONE_TEXT, values[name] or NONE_TEXT)


def _main_decision(explanation: Explanation) -> Decision:
    """The first proxy's decision for the largest weight, or for the first of several such weights."""
    decisions = [outcome.hops[0].decision for outcome in _usual_outcomes(explanation)]
    clusters = [share.cluster for share in sorted(decisions[0].shares, key=lambda share: -share.percent)]
    return next((decision for decision in decisions if [decision.cluster] == clusters[:1]), decisions[0])


def _compare_route(expect: Expect, explanation: Explanation) -> Iterator[Mismatch]:
    expected, route = expect.route or Route(), explanation.hops[0].decision.route
    resource = route.resource if route is not None else ""
    if expected.resource is not None and _qualify_resource(expected.resource) != resource:
        yield Mismatch("route", expected.resource or NONE_TEXT, resource or NONE_TEXT)
        return
    if expected.rule is not None and (route is None or route.rule != expected.rule):
        yield Mismatch("route.rule", str(expected.rule), NONE_TEXT if route is None else str(route.rule))
    if expected.name is not None and (route is None or route.name != expected.name):
        yield Mismatch("route.name", expected.name, NONE_TEXT if route is None else route.name or NONE_TEXT)


def _compare_destination(expect: Expect, explanation: Explanation) -> Iterator[Mismatch]:
    actual = [destination(share.cluster) for share in explanation.hops[0].decision.shares] or [
        destination(explanation.hops[0].decision.cluster)
    ]
    host, slash, subset = (expect.destination or "").partition("/")
    expected = f"{resolve(host, 'default')}{slash}{subset}"
    if expected not in actual:
        yield Mismatch(
            "destination", expect.destination or NONE_TEXT, " or ".join(each for each in actual if each) or NONE_TEXT
        )


def _compare_policy(expect: Expect, explanation: Explanation) -> Iterator[Mismatch]:
    expected, actual = expect.policy or "", policy_of(explanation)
    if expected != (actual if "/" in expected or not actual else actual.partition("/")[2]):
        yield Mismatch("policy", expected or NONE_TEXT, actual or NONE_TEXT)


def _compare_timeout(expect: Expect, explanation: Explanation) -> Iterator[Mismatch]:
    expected, actual = expect.timeout or 0.0, explanation.hops[0].decision.timeout
    if abs(expected - actual) >= MILLISECONDS:
        yield Mismatch("timeout", _format_seconds(expected), _format_seconds(actual))


def _compare_retries(expect: Expect, explanation: Explanation) -> Iterator[Mismatch]:
    expected, actual = expect.retries, explanation.hops[0].decision.retry
    assert expected is not None
    attempts, on = (actual.attempts, actual.conditions) if actual is not None else (0, ())
    if expected.attempts is not None and expected.attempts != attempts:
        yield Mismatch("retries.attempts" if expected.retryOn else "retries", str(expected.attempts), str(attempts))
    if expected.retryOn is not None and set(expected.retryOn) != set(on):
        yield Mismatch("retries.retryOn", ", ".join(expected.retryOn) or NONE_TEXT, ", ".join(on) or NONE_TEXT)


COMPARISONS: dict[str, Callable[[Expect, Explanation], Iterator[Mismatch]]] = {
    "verdict": _compare_verdict,
    "route": _compare_route,
    "destination": _compare_destination,
    "policy": _compare_policy,
    "timeout": _compare_timeout,
    "retries": _compare_retries,
}


def destination(cluster: str) -> str:
    """Host and subset of ``outbound|9080|v2|reviews.default.svc.cluster.local``; the name itself for other clusters."""
    parts = parse_cluster_name(cluster)
    if parts is None:
        return cluster
    return f"{parts.host}/{parts.subset}" if parts.subset else parts.host


def _qualify_resource(resource: str) -> str:
    """Add the namespace to ``VirtualService reviews``."""
    kind, _, name = resource.partition(" ")
    return resource if "/" in name or not name else f"{kind} default/{name}"


def _format_seconds(seconds: float) -> str:
    return format_duration(seconds) if seconds else NONE_TEXT


def compare_shares(
    field: str, shares: Mapping[str, float], seen: Sequence[tuple[str, ...]], within: float | None
) -> Iterator[Mismatch]:
    """The differences between the shares.

    Args:
        field: The name for the message.
        shares: Percentages by value.
        seen: For each call, the names that match its result.
        within: Allowed difference in percentage points; None means the limits of random variation.
    """
    calls = len(seen)
    for name, percent in shares.items():
        count = sum(name in names for names in seen)
        allowed = within if within is not None else _share_tolerance(percent, calls)
        if abs(100 * count / calls - percent) > allowed:
            yield Mismatch(
                f"{field}.{name}",
                f"{percent:g}% (give or take {allowed:.3g})",
                f"{100 * count / calls:.3g}% ({count} of {calls})",
            )
    if sum(shares.values()) >= COMPLETE_PERCENT:
        others = sorted({names[0] for names in seen if not shares.keys() & set(names)})
        if others:
            expected = ", ".join(shares)
            yield Mismatch(field, f"only {expected}", ", ".join(name or "the calling proxy itself" for name in others))


def _share_tolerance(percent: float, calls: int) -> float:
    share = percent / 100
    deviation = math.sqrt(max(0.0, share * (1 - share)) / calls)
    return 100 * (MAX_DEVIATIONS * deviation + (0.5 / calls if 0 < share < 1 else 0.0)) + 1e-9
