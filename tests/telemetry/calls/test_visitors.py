"""Which outcomes of a busy visitor count for its version."""

from __future__ import annotations

import pytest

from meshd.net.address import Address
from meshd.protocol.messages.outcomes import FAILED, GOOD, REDIRECTED, REFUSED, REJECTED
from meshd.telemetry.calls.visitors import FREE_CALLS, MAX_REMEMBERED, Visit, Visitors
from tests.support.builders.exchanges import gateway_exchange, request

BUSY, OTHER = 1, 2
CALLS = 20


def counted(earlier, outcome, *, is_asset=False):
    """How many calls of the busy visitor to /items/1 count for v2."""
    visitors, count = Visitors(), 0
    for visitor, version, item, result in earlier:
        visitors.add(Visit(visitor, "GET /items/*", b"/items/%d" % item), version, result)
    for _ in range(CALLS):
        visit = Visit(BUSY, "GET /items/*", b"/items/1", is_asset)
        visitors.add(visit, "v2", outcome)
        count += not visitors.is_personal(visit, "v2", outcome)
    return count


WORKS = [(OTHER, "v1", 1, GOOD)]
SPLIT = [(BUSY, "v1", 1, GOOD), (BUSY, "v2", 1, GOOD)] * 3
CASES = {
    "a route that nobody else calls": ([], FAILED, FREE_CALLS),
    "a route that works only at the other version": ([(OTHER, "v1", 2, GOOD)], FAILED, CALLS),
    "a route that works for others": ([*WORKS, (OTHER, "v2", 1, GOOD)], FAILED, FREE_CALLS),
    "a missing item": ([(OTHER, "v1", 2, GOOD)], REJECTED, FREE_CALLS),
    "an item that the other version has": (WORKS, REJECTED, CALLS),
    "an expired login": (WORKS, REFUSED, FREE_CALLS),
    "a login that has worked before the move": ([(BUSY, "v1", 1, GOOD)], REFUSED, CALLS),
    "errors that it brings along": ([*[(BUSY, "v1", 1, FAILED)] * 5, *SPLIT[:2]], FAILED, FREE_CALLS),
    "errors of a client that gets both versions": ([*[(BUSY, "v1", 1, FAILED)] * 5, *SPLIT], FAILED, CALLS),
    "errors that another visitor has, too": ([(OTHER, "v2", 1, FAILED)] * 4, FAILED, FREE_CALLS + 8),
    "a login that has worked for another item": ([(BUSY, "v1", 2, GOOD)], REFUSED, FREE_CALLS),
    "a route that redirects at the other version": ([(OTHER, "v1", 2, REDIRECTED)], FAILED, CALLS),
    "a release whose first call gets the new version": ([(OTHER, "v2", 1, REJECTED), *WORKS], FAILED, CALLS),
    "its durations after a move": ([(BUSY, "v1", 1, GOOD)], GOOD, FREE_CALLS),
    "its durations": (WORKS, GOOD, FREE_CALLS),
    "the durations of a client that gets both versions": (SPLIT, GOOD, CALLS),
    "a success in an earlier release": ([*WORKS, (OTHER, "v0", 1, GOOD)], FAILED, FREE_CALLS),
    "a forgotten path": ([(OTHER, "v1", item, GOOD) for item in range(MAX_REMEMBERED)], REJECTED, FREE_CALLS),
}


@pytest.mark.parametrize("case", CASES)
def test_an_outcome_of_one_visitor_needs_a_confirmation(case):
    earlier, outcome, expected = CASES[case]
    assert counted(earlier, outcome) == expected


def test_a_missing_script_is_never_personal():
    assert counted([], REJECTED, is_asset=True) == CALLS


HASHED, PLAIN = "/cart-VUxprihd.js", "/cart.js"
LOADED = [(BUSY, "v2", "/", GOOD), (BUSY, "v2", "/main-2.js", GOOD)]
MOVED = [(BUSY, "v1", "/", GOOD), *LOADED]
OLD_TABS = {
    "a visitor who has moved": (MOVED, HASHED, True),
    "a file of the other version": ([(OTHER, "v1", HASHED, GOOD), *LOADED], HASHED, True),
    "a second click": ([*MOVED, (BUSY, "v2", HASHED, REJECTED)], HASHED, True),
    "again after another script": ([*MOVED, (BUSY, "v2", HASHED, REJECTED), LOADED[1]], HASHED, True),
    "again after a reload": ([*MOVED, (BUSY, "v2", HASHED, REJECTED), *LOADED], HASHED, False),
    "a new visitor and an unknown file": (LOADED, HASHED, False),
    "a client that gets both versions": (MOVED * 3, HASHED, False),
    "a name without a hash": (MOVED, PLAIN, False),
    "a build without any files": (MOVED[:2], HASHED, False),
}


@pytest.mark.parametrize("case", OLD_TABS)
def test_an_old_tab_differs_from_a_broken_build(case):
    earlier, missing, expected = OLD_TABS[case]
    visitors = Visitors()
    for visitor, version, path, outcome in [*earlier, (BUSY, "v2", missing, REJECTED)]:
        visit = Visit(visitor, f"GET {path}", path.encode(), is_asset=path != "/", is_page=path == "/")
        visitors.add(visit, version, outcome)
        is_old = visitors.is_from_old_tab(visit, version, outcome)
    assert is_old == expected


def visit_of(path="/", peer="10.0.0.1", **headers):
    return Visit.of(gateway_exchange(request(path, **headers), peer=Address(peer, 1)), "route")


def test_a_visitor_is_the_first_forwarded_address_or_the_peer():
    assert visit_of() != visit_of(peer="10.0.0.2")
    assert visit_of(x_forwarded_for="10.1.0.1") != visit_of(x_forwarded_for="10.1.0.2")
    assert visit_of(x_forwarded_for="10.1.0.1") == visit_of(x_forwarded_for="10.1.0.1, 10.2.0.1, 10.3.0.1")


@pytest.mark.parametrize(
    ("path", "headers", "kind"),
    [
        ("/a.js", {}, ""),
        ("/a.js", {"referer": "/"}, "asset"),
        ("/a", {"referer": "/", "accept": "text/html"}, "page"),
        ("/a", {"sec_fetch_dest": "script"}, "asset"),
        ("/a", {"sec_fetch_dest": "style"}, "asset"),
    ],
)
def test_the_headers_tell_pages_from_their_assets(path, headers, kind):
    visit = visit_of(path, **headers)
    assert (visit.is_page, visit.is_asset) == (kind == "page", kind == "asset")


@pytest.mark.parametrize(("is_asset", "outcome"), [(True, FAILED), (False, REJECTED)])
def test_an_old_tab_explains_only_missing_assets(is_asset, outcome):
    visitors, visit = Visitors(), Visit(BUSY, "route", HASHED.encode(), is_asset)
    for version in ("v1", "v2"):
        visitors.add(Visit(BUSY, "route", b"/main.js", is_asset=True), version, GOOD)
    visitors.add(visit, "v2", outcome)
    assert not visitors.is_from_old_tab(visit, "v2", outcome)


@pytest.mark.parametrize(
    ("order", "expected"),
    [("11121", False), ("111121", True), ("111112", False), ("112221111111", True), ("11122311", False)],
)
def test_a_visitor_is_compared_with_the_second_one(order, expected):
    visitors = Visitors()
    for visitor in order:
        visit = Visit(int(visitor), "route", b"/")
        visitors.add(visit, "v2", FAILED)
    assert visitors.is_personal(visit, "v2", FAILED) == expected
