"""Which routes and hosts of a gateway count as broken by a change."""

from __future__ import annotations

import attrs
import pytest

from meshd.control.graph.routes import RouteReports
from meshd.control.guards.rises import Scope
from meshd.control.guards.routes import RouteView
from meshd.protocol.messages.calls import CallKind, RecordedCalls

CHANGED_AT = 1_000_000
BLOG, CART, SHOP = {("blog", "/", 200): 100}, {("shop", "/cart", 200): 2}, {("shop", "/", 200): 100}
USUAL = BLOG | CART | SHOP


def watch(after, before=USUAL, seconds=30, latest=None):
    """The view after a change, and its baselines, from the calls of each report. ``latest``: the 10 s before it."""
    reports = RouteReports()
    for now in range(CHANGED_AT - 30, CHANGED_AT + seconds + 1, 5):
        calls = before if now <= CHANGED_AT else after
        if latest is not None and CHANGED_AT - 10 < now <= CHANGED_AT:
            calls = latest
        for (host, path, status), count in calls.items():
            kind = CallKind(host, 80, method="GET", path=path, gateway="door", status=status)
            reports.add(RecordedCalls(kind, count, now - 5, now), now)
        view = RouteView("door", reports, now, 5.0)
        if now == CHANGED_AT:
            baselines = list(view.baselines())
    return view, baselines


@pytest.mark.parametrize(
    ("after", "counts_errors", "is_broken"),
    [
        ({("shop", "/cart", 403): 2}, False, True),
        ({("shop", "/cart", 503): 2}, True, True),
        ({("shop", "/cart", 503): 2}, False, False),
        ({("shop", "/cart", 301): 2}, True, False),
        ({("shop", "/cart", 500): 50} | CART, True, False),
        ({("shop", "/other", 500): 50}, True, False),
    ],
)
def test_a_route_that_always_fails(after, counts_errors, is_broken):
    view, baselines = watch(BLOG | SHOP | after)
    found = list(view.broken(baselines, CHANGED_AT, counts_errors=counts_errors))
    assert [each.startswith("door: GET shop/cart: all 10 ") for each in found] == [True] * is_broken


TO_HTTPS = {("shop", "/", 301): 10}


@pytest.mark.parametrize(
    ("before", "after", "stopped", "silent"),
    [
        (USUAL, USUAL, 0, 0),
        (USUAL, BLOG, 1, 1),
        (USUAL, BLOG | {("shop", "/new", 500): 9}, 0, 1),
        (USUAL | TO_HTTPS, BLOG | TO_HTTPS, 1, 1),
        (USUAL, BLOG | TO_HTTPS, 0, 1),
        (BLOG | {("shop", "/", 200): 1}, BLOG, 0, 0),
    ],
)
def test_a_host_whose_clients_cannot_connect(before, after, stopped, silent):
    view, baselines = watch(after, before)
    assert len(list(view.stopped(baselines, CHANGED_AT))) == stopped
    assert list(view.silent(baselines, CHANGED_AT)).count("door: shop") == silent


@pytest.mark.parametrize(
    ("after", "expected"),
    [
        ({("", "/", 200): 30, ("", "/b", 200): 30}, True),
        ({("", "/", 200): 50}, False),
        ({("", "/", 200): 30, ("", "/b", 200): 30, ("", "/rare", 200): 40}, False),
        ({("", "/", 200): 50, ("", "/b", 500): 50}, False),
    ],
)
def test_failures_on_other_routes_are_additional(after, expected):
    view, baselines = watch(after | {("", "/crash", 500): 50}, {("", "/", 200): 50, ("", "/b", 200): 50})
    assert view.usual_calls_succeed(baselines, CHANGED_AT) == expected


DENIED = {("shop", "/cart", 403): 2}


@pytest.mark.parametrize(
    ("after", "options", "count"),
    [
        (DENIED, {"before": {("shop", "/x", 404): 1} | USUAL}, 1),
        (DENIED, {"latest": DENIED}, 0),
        (DENIED, {"before": {}, "latest": CART}, 0),
        (DENIED, {"before": CART | DENIED, "seconds": 20}, 0),
        (DENIED, {"seconds": 15}, 0),
        (DENIED, {"seconds": 130}, 0),
        ({("shop", "/cart", 403): 50}, {"seconds": 10}, 0),
        ({("shop", "*", 403): 9}, {"before": {("shop", "*", 200): 9}}, 0),
    ],
)
def test_a_route_needs_evidence_before_and_after(after, options, count):
    view, baselines = watch(after, **options)
    assert len(list(view.broken(baselines, CHANGED_AT, counts_errors=True))) == count


@pytest.mark.parametrize("options", [{"seconds": 10}, {"seconds": 130}, {"latest": BLOG}])
def test_a_host_must_stop_with_the_change(options):
    view, baselines = watch(BLOG, **options)
    assert list(view.stopped(baselines, CHANGED_AT)) == []


def test_the_routes_that_fail_and_those_that_a_change_selects():
    view, baselines = watch(BLOG | SHOP | DENIED | {("shop", "/cart", 301): 1})
    assert list(view.silent(baselines, CHANGED_AT)) == ["door: GET shop/cart"]
    assert {each.name for each in view.have_failed(baselines, CHANGED_AT)} == {"door: GET shop/cart", "door: shop"}
    assert {each.name for each in baselines if each.is_in(Scope(hosts=("blog",)))} == {"door: GET blog/", "door: blog"}
    _, (of_service,) = watch({}, {("", "/", 200): 9})
    assert [of_service.is_in(Scope(hosts=(each,))) for each in ("door", "other")] == [True, False]


@pytest.mark.parametrize(("status", "count"), [(403, 1), (404, 0)])
def test_an_authorization_policy_causes_no_404(status, count):
    view, baselines = watch({("shop", "/cart", status): 2})
    view = attrs.evolve(view, only_refusals=True)
    assert len(list(view.broken(baselines, CHANGED_AT, counts_errors=False))) == count


@pytest.mark.parametrize("status", [403, 404, 500])
@pytest.mark.parametrize(("others", "count"), [(SHOP, 0), ({}, 1)])
def test_failures_after_a_burst_are_additional_while_the_usual_calls_succeed(status, others, count):
    burst = {("shop", "/orders/*", 200): 9}
    view, baselines = watch(others | {("shop", "/orders/*", status): 2}, SHOP, latest=SHOP | burst)
    assert len(list(view.broken(baselines, CHANGED_AT, counts_errors=True))) == count
    assert "door: GET shop/orders/*" in view.silent(baselines, CHANGED_AT)


@pytest.mark.parametrize(("seconds", "is_regular"), [(10, True), (60, False)])
def test_calls_that_have_ended_are_not_regular(seconds, is_regular):
    view, _ = watch({}, SHOP, seconds)
    assert {each.is_regular for each in view.baselines()} == {is_regular}


MOVED = {("shop", "/cart", 301): 2}


@pytest.mark.parametrize(
    ("after", "target", "count"),
    [
        (MOVED, "/cart", 1),
        (MOVED | CART, "/cart", 0),
        (DENIED, "/cart", 0),
        (MOVED | {("shop", "/cart/new", 301): 9}, "/cart/new", 1),
        (MOVED | {("shop", "/cart/new", 200): 2}, "/cart/new", 0),
        (CART | {("shop", "/unused", 301): 9}, "/unused", 0),
    ],
)
def test_requests_must_confirm_a_redirect_loop(after, target, count):
    view, baselines = watch(SHOP | after)
    assert len(list(view.looping(baselines, CHANGED_AT, [("shop", target)]))) == count


def test_a_route_that_still_succeeds_is_not_broken_by_refusals():
    view, baselines = watch(CART | DENIED)
    assert list(attrs.evolve(view, only_refusals=True).broken(baselines, CHANGED_AT, counts_errors=False)) == []


def test_a_route_without_calls_and_a_short_pause_are_no_gaps():
    view, baselines = watch(BLOG | SHOP)
    assert list(view.silent(baselines, CHANGED_AT)) == []
    view, baselines = watch({}, latest={}, seconds=5)
    assert list(view.silent(baselines, CHANGED_AT)) == []


@pytest.mark.parametrize(("others", "expected"), [({("", "/crash", 500): 50}, True), ({}, False)])
def test_a_rare_route_may_pause_during_additional_failures(others, expected):
    busy = {("", "/", 200): 50}
    view, baselines = watch(busy | others, busy | {("", "/rare", 200): 1})
    assert view.usual_calls_succeed(baselines, CHANGED_AT) == expected


def test_one_regular_route_that_succeeds_makes_a_burst_additional():
    burst = {("shop", "/orders/*", 200): 9}
    view, baselines = watch(SHOP | {("shop", "/orders/*", 403): 2}, latest=USUAL | burst)
    assert list(view.broken(baselines, CHANGED_AT, counts_errors=True)) == []


def test_the_routes_beyond_a_limit_have_no_baseline():
    _, baselines = watch({}, {("shop", "*", 200): 9})
    assert baselines == []
