"""What a guard concludes from exact numbers of calls. ``test_rises.py`` has random ones."""

from __future__ import annotations

import attrs
import pytest

from meshd.control.graph.builder import CallReports
from meshd.control.guards.rises import (
    ALL,
    MAX_LATER_SAMPLES,
    UNROUTED,
    Baseline,
    CallerView,
    Calls,
    Result,
    Rise,
    Scope,
    accounts_by_caller,
    summarize,
)
from meshd.control.guards.verdict import Comparison, Verdict
from meshd.protocol.messages.graph import CLIENT, LOST, SERVER, Signals, TrafficRow
from meshd.protocol.messages.operator import GraphNode
from tests.support.builders.verdicts import GATEWAY, row

START = 1_000_020
GOOD, FAILED, MOVED = (row("shop", status, 50) for status in (200, 500, 301))
BLOG = row("blog", 200, 50)
USUAL = Calls(500, seconds=50)
BASELINE = Baseline(GATEWAY.id, "shop", USUAL, USUAL, 10.0)


def view_of(*periods, **fields):
    """Each period, from ``START`` on, has its seconds and the rows of each report."""
    graph, now = CallReports(), START
    for seconds, *rows in periods:
        for _ in range(seconds // 5):
            now += 5
            graph.add("door", GATEWAY, Signals(5.0, tuple(rows)), now)
    accounts = accounts_by_caller(graph.accounts, graph.nodes).get(GATEWAY.id, {})
    return attrs.evolve(CallerView(GATEWAY.id, accounts, now, 5.0), **fields)


def test_a_scope_includes_its_hosts_their_callers_and_calls_without_a_route():
    scope = Scope(hosts=("a", "b"), dependents=("c",))
    assert [each for each in ("a", "c", "d", ALL, UNROUTED) if not scope.includes("door", each)] == ["d"]


def test_a_server_reports_only_for_callers_that_report_nothing():
    graph = CallReports()
    rows = (GOOD, TrafficRow(CLIENT, "http", service="PassthroughCluster", requests=1))
    graph.add("door", GATEWAY, Signals(5.0, rows), START)
    rows = tuple(TrafficRow(SERVER, "http", workload=each, namespace="mesh", requests=1) for each in ("door", ""))
    graph.add("db", GraphNode("a/db", "db", "a", "sidecar"), Signals(5.0, rows), START)
    found = accounts_by_caller(graph.accounts, graph.nodes)
    assert {caller: set(own) for caller, own in found.items()} == {GATEWAY.id: {"shop", UNROUTED}, "": {"a/db"}}
    assert set(accounts_by_caller(graph.accounts, {})[""]) == {"a/db"}


def test_calls_count_for_longer_than_their_slots_are_kept():
    assert view_of((5, GOOD), (600,), (5, GOOD)).calls("shop", START).requests == 100


@pytest.mark.parametrize(
    ("fields", "bad"),
    [
        ({}, (53, 50)),
        ({"excused": {"shop"}}, (0, 50)),
        ({"scanned": {"shop"}}, (3, 0)),
        ({"counts_redirects": False}, (53, 0)),
    ],
)
def test_which_calls_are_bad(fields, bad):
    undelivered = TrafficRow(LOST, "http", service="shop", requests=3, errors=3)
    calls = view_of((5, FAILED, MOVED, undelivered), **fields).calls("shop", START)
    assert (calls.failed, calls.redirected) == bad


def test_one_workload_that_fails_without_mtls_is_enough():
    view = view_of((5, attrs.evolve(GOOD, workload="other"), FAILED, BLOG))
    assert [view.fails_without_mtls(each, START) for each in ("shop", "blog")] == [True, False]


@pytest.mark.parametrize(("calls", "counts_redirects"), [(GOOD, {True}), (MOVED, {False}), (FAILED, set())])
def test_only_calls_that_work_have_a_baseline(calls, counts_redirects):
    assert {each.counts_redirects for each in view_of((20, calls)).baselines(is_entrance=False)} == counts_redirects


def test_the_rate_of_calls_that_have_just_begun_or_are_rare():
    assert next(view_of((20, GOOD)).baselines(is_entrance=False)).success_rate == 10
    assert next(view_of((20, GOOD), (150,)).baselines(is_entrance=False)).success_rate > 0


@pytest.mark.parametrize(
    ("periods", "caller", "is_entrance", "steady"),
    [
        ([(5, BLOG), (30, GOOD)], GATEWAY.id, True, {"mesh/door"}),
        ([(5, BLOG), (30, GOOD)], "", True, {"clients without a proxy", "clients without a proxy → shop"}),
        ([(30, GOOD)], GATEWAY.id, False, set()),
        ([(10, GOOD)], GATEWAY.id, True, set()),
    ],
)
def test_steady_calls_come_from_outside_without_a_pause(periods, caller, is_entrance, steady):
    baselines = view_of(*periods, caller=caller).baselines(is_entrance=is_entrance)
    assert {each.name for each in baselines if each.is_steady} == steady


def test_calls_that_ended_just_before_the_change_are_not_steady():
    assert not any(each.is_steady for each in view_of((30, GOOD), now=START + 39).baselines(is_entrance=True))


@pytest.mark.parametrize(
    ("periods", "fields", "has_stopped"),
    [
        ([(30,)], {}, True),
        ([(5, GOOD), (25,)], {}, True),
        ([(5, GOOD, GOOD), (25,)], {}, False),
        ([(25,), (5, GOOD)], {}, False),
        ([(10,)], {}, False),
        ([(30,)], {"is_steady": False}, False),
        ([(30,)], {"later": (USUAL,)}, False),
    ],
)
def test_steady_calls_must_stop_with_the_change(periods, fields, has_stopped):
    baseline = attrs.evolve(BASELINE, **{"is_steady": True, **fields})
    assert view_of(*periods).has_stopped(baseline, START) == has_stopped


@pytest.mark.parametrize(
    ("period", "fields", "is_silent"),
    [
        ((30,), {}, True),
        ((30, GOOD), {}, False),
        ((10,), {}, False),
        ((30,), {"success_rate": 0.1}, False),
        ((30,), {"success_rate": 0.0}, False),
        ((30,), {"latest": Calls()}, False),
    ],
)
def test_calls_are_missed_only_if_enough_were_expected(period, fields, is_silent):
    assert view_of(period).compare(attrs.evolve(BASELINE, **fields), START).is_silent == is_silent


def test_a_rise_names_the_service_and_not_also_its_caller():
    whole = attrs.evolve(BASELINE, service=ALL)
    assert [each.baseline for each in view_of((10, FAILED)).rises([BASELINE, whole], START)] == [BASELINE]


HALF = (row("shop", 200, 25), row("shop", 500, 25))


@pytest.mark.parametrize(
    ("periods", "fields", "verdict"),
    [
        ([(20, GOOD)], {}, Verdict.GOOD),
        ([(20, FAILED)], {"latest": Calls()}, Verdict.WORSE),
        ([(20, FAILED)], {"later": (Calls(100),)}, Verdict.SUSPECT),
        ([(20, FAILED)], {"later": (Calls(100, 70),)}, Verdict.WORSE),
        ([(20, *HALF)], {"later": (Calls(1),)}, Verdict.WORSE),
        ([(20, FAILED), (20, GOOD)], {"later": (Calls(100),)}, Verdict.SUSPECT),
        ([(60, GOOD), (15, FAILED)], {"later": (Calls(3),)}, Verdict.SUSPECT),
        ([(20, GOOD, FAILED)], {}, Verdict.SUSPECT),
        ([(20, row("shop", 200, 40), FAILED)], {}, Verdict.SUSPECT),
        ([(20, *HALF)], {"usual": Calls(500, rejected=250)}, Verdict.SUSPECT),
    ],
)
def test_failures_with_another_cause_are_only_suspect(periods, fields, verdict):
    assert view_of(*periods).compare(attrs.evolve(BASELINE, **fields), START).comparison.verdict is verdict


def test_the_calls_until_a_later_change_are_kept_within_a_limit():
    assert view_of((10,)).with_later(BASELINE, START) == BASELINE
    view, baseline = view_of((10, GOOD)), BASELINE
    for _ in range(MAX_LATER_SAMPLES + 1):
        baseline = view.with_later(baseline, START)
    assert [each.requests for each in baseline.later] == [100] * MAX_LATER_SAMPLES


@pytest.mark.parametrize(
    ("periods", "continues"),
    [
        ([(60, FAILED)], True),
        ([(60, FAILED), (15, GOOD)], False),
        ([(60, FAILED), (30,)], True),
        ([(60, FAILED), (70,)], False),
    ],
)
def test_a_rise_ends_with_successes_or_a_long_pause(periods, continues):
    assert (view_of(*periods).continued(Rise(BASELINE, 1.0, ""), START) is not None) == continues


def result(service, calls=USUAL, verdict=Verdict.GOOD, *, is_silent=False):
    return Result(attrs.evolve(BASELINE, service=service), calls, Comparison(verdict), is_silent)


NONE_GOOD = Calls(500, rejected=500)


@pytest.mark.parametrize(
    ("results", "verdict", "text"),
    [
        ([result("shop"), result(ALL)], Verdict.GOOD, "500 before the change, and 500 after it"),
        ([result("shop", verdict=Verdict.SUSPECT), result(ALL)], Verdict.SUSPECT, "can be chance"),
        ([result("shop"), result(ALL, Calls(20))], Verdict.TOO_FEW, "too few calls"),
        ([result("shop", Calls()), result(ALL)], Verdict.TOO_FEW, "no calls to shop could be compared"),
        ([result("shop", is_silent=True), result(ALL, is_silent=True)], Verdict.TOO_FEW, "shop have stopped"),
    ],
)
def test_success_is_reported_only_if_it_was_observed(results, verdict, text):
    summary = summarize(results, Scope(services=("shop",)))
    assert summary.verdict is verdict
    assert text in summary.reason


def test_as_many_failures_as_before_are_no_success():
    baseline = attrs.evolve(BASELINE, service=ALL, usual=NONE_GOOD)
    assert summarize([Result(baseline, NONE_GOOD, Comparison(Verdict.GOOD), False)], Scope()).verdict is Verdict.TOO_FEW
