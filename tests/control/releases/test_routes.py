"""Which routes and hosts of a gateway count as broken by a change."""

from __future__ import annotations

import pytest

from meshd.control.graph.routes import RouteReports
from meshd.control.releases.routes import RouteView
from meshd.protocol.messages.calls import CallKind, RecordedCalls

CHANGED_AT = 1_000_000
BLOG, CART, SHOP = {("blog", "/", 200): 100}, {("shop", "/cart", 200): 2}, {("shop", "/", 200): 100}
USUAL = BLOG | CART | SHOP


def watch(after, before=USUAL):
    """The view 30 s after a change, and its baselines. The arguments are the calls of each report."""
    reports = RouteReports()
    for now in range(CHANGED_AT - 30, CHANGED_AT + 31, 5):
        for (host, path, status), count in (before if now <= CHANGED_AT else after).items():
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
        (USUAL | TO_HTTPS, BLOG | TO_HTTPS, 1, 1),
        (USUAL, BLOG | TO_HTTPS, 0, 1),
        (BLOG | {("shop", "/", 200): 1}, BLOG, 0, 0),
    ],
)
def test_a_host_whose_clients_cannot_connect(before, after, stopped, silent):
    view, baselines = watch(after, before)
    assert len(list(view.stopped(baselines, CHANGED_AT))) == stopped
    assert list(view.silent(baselines, CHANGED_AT)) == ["door: shop"] * silent


@pytest.mark.parametrize(
    ("after", "expected"),
    [
        ({("", "/", 200): 30, ("", "/b", 200): 30}, True),
        ({("", "/", 200): 50}, False),
        ({("", "/", 200): 50, ("", "/b", 500): 50}, False),
    ],
)
def test_failures_on_other_routes_are_additional(after, expected):
    view, baselines = watch(after | {("", "/crash", 500): 50}, {("", "/", 200): 50, ("", "/b", 200): 50})
    assert view.usual_calls_succeed(baselines, CHANGED_AT) == expected
