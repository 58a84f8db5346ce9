"""Which failures count as the effect of a change, for random calls that proxies report on a simulated clock."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from random import Random

import pytest

from meshd.control.graph.builder import CallReports
from meshd.control.guards.rises import CallerView, Rise, Scope, accounts_by_caller
from meshd.protocol.messages.graph import Signals
from tests.support.builders.verdicts import GATEWAY, NO_ROUTE, row

CHANGED_AT = 1_000_002.0

Traffic = Callable[[float], Iterable[tuple[str, int, float]]]
"""The services, statuses and calls per second, at a number of seconds after the change."""


def poisson(rng: Random, mean: float) -> int:
    if mean > 50:
        return round(rng.gauss(mean, mean**0.5))
    count = 0
    while mean > 0 and (mean := mean - rng.expovariate(1.0)) > 0:
        count += 1
    return count


def first_rise(traffic: Traffic, seed: int = 0, scope: Scope = Scope(everything=True)) -> tuple[float, Rise] | None:
    """The first rise within two minutes, and its seconds after the change."""
    rng, graph, baselines = Random(seed), CallReports(), None

    def view(now: float) -> CallerView:
        accounts = accounts_by_caller(graph.accounts, graph.nodes).get(GATEWAY.id, {})
        return CallerView.of(GATEWAY.id, accounts, scope, now, 5.0)

    for end in range(rng.randrange(5) - 180, 125, 5):
        if end > 0 and baselines is None:
            baselines = list(view(CHANGED_AT).baselines(is_entrance=False))
        means: Counter[tuple[str, int]] = Counter()
        for second in range(end - 5, end):
            means.update({(service, status): rate for service, status, rate in traffic(second)})
        rows = tuple(row(*key, count) for key, mean in means.items() if (count := poisson(rng, mean)))
        graph.add("door", GATEWAY, Signals(5.0, rows), CHANGED_AT + end)
        if baselines and (rises := view(CHANGED_AT + end).rises(baselines, CHANGED_AT)):
            return end, rises[0]
    return None


def failing(rate: float, before: float, after: float, status: int = 503, begin: float = 0.0) -> Traffic:
    def traffic(second: float) -> Iterable[tuple[str, int, float]]:
        share = after if second >= begin else before
        return ("shop", 200, rate * (1 - share)), ("shop", status, rate * share)

    return traffic


def lost_route(second: float) -> Iterable[tuple[str, int, float]]:
    return ("busy", 200, 1000), ((NO_ROUTE, 404, 2) if second >= 0 else ("shop", 200, 2))


@pytest.mark.parametrize(
    ("traffic", "seconds", "name"),
    [
        (failing(10, 0, 1), 10, "shop"),
        (failing(10, 0, 1, 403), 10, "shop"),
        (failing(10, 0, 1, 404), 10, "shop"),
        (failing(0.2, 0, 1), 90, "shop"),
        (failing(50, 0.01, 0.11), 50, "shop"),
        (failing(50, 0.3, 0.8, 404), 20, "shop"),
        (lambda second: [("shop", 200 if -20 <= second < 0 else 403, 10)], 10, "shop"),
        (lost_route, 15, "shop"),
        (lambda second: [("shop", 200, 10) if second < 0 else ("wrong", 404, 10)], 10, "*"),
    ],
)
def test_calls_that_begin_to_fail_are_found(traffic: Traffic, seconds: float, name: str) -> None:
    found = first_rise(traffic)
    assert found is not None
    assert (found[0] <= seconds, found[1].baseline.service) == (True, name)


OTHER_CAUSES: dict[str, Traffic] = {
    "healthy": failing(10, 0, 0),
    "always some errors": failing(10, 0.05, 0.05),
    "few calls with errors": failing(0.2, 0.2, 0.2),
    "already failing": failing(10, 0, 1, begin=-15),
    "another kind of failure": lambda second: [("shop", 200, 5), ("shop", 404 if second < 0 else 503, 5)],
    "a scanner": lambda second: [
        ("shop", 200, 10),
        ("shop", 404, 30 * (second > 20)),
        (NO_ROUTE, 404, 30 * (second > 20)),
    ],
    "additional errors": lambda second: [("shop", 200, 10), ("shop", 500, 10 * (second > 0))],
    "a new service": lambda second: [("shop", 200, 10), ("new", 403, 30 * (second > 0))],
    "calls end": lambda second: [("shop", 200, 10 * (second < 0))],
}


@pytest.mark.parametrize("name", OTHER_CAUSES)
def test_other_failures_are_no_rise(name: str) -> None:
    assert first_rise(OTHER_CAUSES[name]) is None


def test_only_affected_services_count() -> None:
    assert first_rise(failing(10, 0, 1), scope=Scope(hosts=("other",))) is None
    assert first_rise(failing(10, 0, 1), scope=Scope(hosts=("shop",))) is not None
    assert first_rise(failing(10, 0, 1), scope=Scope(callers=(GATEWAY.id,))) is not None


@pytest.mark.long
@pytest.mark.parametrize("name", OTHER_CAUSES)
def test_wrong_verdicts_are_rare(name: str) -> None:
    assert sum(first_rise(OTHER_CAUSES[name], seed) is not None for seed in range(100)) <= 5
