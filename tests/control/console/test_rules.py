"""The rules that every page of the console follows."""

from __future__ import annotations

import re
from typing import Any

import attrs
import pytest

from meshd.protocol.messages.health import INCIDENTS, Line
from tests.control.console.fake import FakeControl, verdict_of
from tests.control.console.meshes import FINDINGS, NODES, REQUESTS, ROUTES, bookinfo, edge, node, seen, with_routes
from tests.control.console.pages import PAGES, RATINGS, ConsolePage, advance, choose, complete, log_in, settle
from tests.support.system.browser import Open

pytestmark = pytest.mark.slow

every_page = pytest.mark.parametrize("shown", PAGES, ids=str)
LOW = (1280, 250)
"""Every page scrolls in this window."""
EDITOR = "meshdop1.anna.secret"
VIEW = """() => ({
  address: location.hash,
  text: document.querySelector("main").innerText,
  controls: [...document.querySelectorAll("main :is(input, select, textarea)")].map((each) => each.value),
  sorted: [...document.querySelectorAll("[aria-sort]")].map((each) => each.innerText + each.ariaSort),
  scroll: scrollY,
  zoom: document.querySelector(".plane")?.style.transform,
  map: [document.querySelector(".map")?.scrollLeft, document.querySelector(".map")?.scrollTop],
})"""


def test_the_list_has_all_pages(look: Open) -> None:
    routes = look().evaluate("async () => [...(await import('./console/pages.js')).PAGES.keys()]")
    assert set(routes) == {shown.route for shown in PAGES}


def scroll(page: Any, selector: str, parameter: str) -> None:
    page.locator(selector).evaluate("(each) => each.scrollTo(40, each.scrollTop + 70)")
    page.wait_for_function("(name) => new RegExp(`[?&]${name}=`).test(location.hash)", arg=parameter)


def change_everything(page: Any, shown: ConsolePage) -> None:
    choose(page, ({} if shown.button else shown.choices) | ({"Period": "1h"} if shown.has_period else {}))
    settle(page)
    for button in page.locator("thead th:last-child button, summary, [aria-label='Zoom in']").all():
        button.dispatch_event("click")
    page.evaluate("scrollTo(0, 0)")
    if page.locator(".map").count():
        page.get_by_label("Zoom in").dispatch_event("click")
        scroll(page, ".map", "map")
    scroll(page, "html", "scroll")


@every_page
def test_reload_back_and_a_link_give_the_same_view(look: Open, control: FakeControl, shown: ConsolePage) -> None:
    page = look(shown.place, LOW)
    complete(page, shown)
    assert page.get_by_label("Period", exact=True).count() == shown.has_period
    change_everything(page, shown)
    view = page.evaluate(VIEW)
    assert view["scroll"] > 0
    if shown.has_period:
        assert "3600" in str([each for each in control.asked if each[1].startswith(shown.path)][-1])
        links = page.locator("a[href^='#/']").evaluate_all("(all) => all.map((each) => each.hash)")
        assert [link for link in links if "period=1h" not in link] == []

    def view_of(other: Any) -> Any:
        other.locator(shown.content).first.wait_for()
        settle(other)
        return other.evaluate(VIEW)

    page.reload()
    assert view_of(page) == view
    page.get_by_role("link", name="Sites" if shown.route == "findings" else "Findings").first.dispatch_event("click")
    page.locator("tbody" if shown.route == "findings" else "h1:text('Findings')").wait_for()
    page.go_back()
    assert view_of(page) == view
    # A link does not contain the pasted resources, because they may be secret.
    if shown.route != "preview":
        assert view_of(look(view["address"].removeprefix("#/"), LOW)) == view


def is_in_view(locator: Any) -> bool:
    return locator.evaluate(
        """(each) => {
          const { left, top, bottom } = each.getBoundingClientRect();
          return top >= 0 && bottom <= innerHeight + 1 && each.contains(document.elementFromPoint(left + 5, top + 5));
        }"""
    )


@every_page
def test_data_is_marked_as_old_during_an_outage(look: Open, control: FakeControl, shown: ConsolePage) -> None:
    incident = Line(INCIDENTS, "error", "ratings fails", service=RATINGS)
    control.answers["/debug/verdict"] = (200, verdict_of(NODES, FINDINGS, (incident,)))
    page = look(shown.place, LOW)
    complete(page, shown)
    incidents, banner = page.locator(".incident").count(), page.locator(".banner", has_text="Old data, from 07:00:")

    def check_outage() -> None:
        for top in (0, 60, 100_000):
            page.evaluate("(top) => scrollTo(0, top)", top)
            assert is_in_view(banner)
        assert page.locator(f".old {shown.content}").count()
        assert page.locator(".incident").count() == incidents
        assert "Live" not in page.locator("body > header").inner_text()

    control.running.clear()
    page.clock.run_for(4500)
    check_outage()
    control.running.set()
    settle(page)
    assert page.locator(".old, .banner").count() == 0
    control.is_down = True
    advance(page, 2)
    check_outage()
    if shown.has_period:
        choose(page, {"Period": "1h"})
        settle(page)
        assert page.locator(shown.content).count() == 0, "these are the figures of another period"
    control.is_down = False
    advance(page, 2)
    assert page.locator(shown.content).count()
    assert page.locator(".old, .banner").count() == 0


def test_a_page_that_is_asked_for_during_an_outage_opens_afterwards(look: Open, control: FakeControl) -> None:
    page = look("sites")
    for shown in reversed(PAGES):
        settle(page)
        control.is_down = True
        page.evaluate("(place) => { location.hash = `#/${place}` }", shown.place)
        advance(page, 2)
        page.locator(".banner", has_text="The control plane is not responding.").wait_for()
        control.is_down = False
        advance(page, 2)
        complete(page, shown)
        assert page.locator(".banner").count() == 0, shown


def reorder_everything(control: FakeControl) -> None:
    """Each list gets a new first row, and some lose rows."""
    mesh, first = bookinfo(), node("aaa-v1")
    calls = [edge(first, each, 9.0, 1.0) for each in mesh.nodes[2:]]
    calls.append(edge(node("reviews-v1"), node("ratings-v1"), 9.0))
    graph = attrs.evolve(mesh, nodes=(first, *mesh.nodes), edges=(*calls, *mesh.edges))
    routes = attrs.evolve(ROUTES, rows=(attrs.evolve(ROUTES.rows[0], path="/new"), *ROUTES.rows[::-1]))
    findings = (attrs.evolve(FINDINGS[0], code="IST0102"), *FINDINGS[:2])
    incident = Line(INCIDENTS, "error", "ratings fails", ("one", "two"), service=RATINGS)
    sites = control.answers["/debug/sites"][1]
    control.answers |= {
        "/debug/graph": (200, with_routes(graph, routes)),
        "/debug/findings": (200, [each.to_json() for each in findings]),
        "/debug/verdict": (200, verdict_of(NODES, findings, (incident,))),
        "/debug/sites": (200, sites | {"sites": sites["sites"][::-1][1:]}),
        "/debug/requests": (200, REQUESTS | {"proxies": [seen("new", "inbound", 0.0, number=n) for n in range(5)]}),
    }


KEYS = """() => [...document.querySelectorAll("tbody, [data-rows]")].map((list) => [...list.children].map((row) => row.dataset.key))"""


@pytest.mark.parametrize("how", ["hover", "focus"])
@pytest.mark.parametrize("shown", [each for each in PAGES if each.is_live], ids=str)
def test_nothing_moves_under_the_reader(look: Open, control: FakeControl, shown: ConsolePage, how: str) -> None:
    page = look(shown.place)
    complete(page, shown)
    before = page.evaluate(KEYS)
    assert all(None not in keys and len(set(keys)) == len(keys) for keys in before), before
    links = page.locator("[data-rows] a")
    if how == "focus" and not links.count():
        return
    target = (links if how == "focus" else page.locator("[data-rows] > *")).last.element_handle()
    getattr(target, how)()
    box = target.bounding_box()
    reorder_everything(control)
    for _ in range(3):
        advance(page, 5)
        assert target.evaluate(f"(each) => each.matches(':{how}')")
        assert target.bounding_box() == pytest.approx(box, abs=1)
    page.mouse.move(0, 0)
    page.locator("main").focus()
    page.evaluate("scrollTo(0, 0)")
    advance(page, 15)
    after = page.evaluate(KEYS)
    assert page.locator(".gone, [data-held]").count() == 0
    page.reload()
    complete(page, shown)
    assert before != after == page.evaluate(KEYS)


ROWS_IN_VIEW = """() => [...document.querySelectorAll("tbody tr")].map((row) => [row.dataset.key, Math.round(row.getBoundingClientRect().top)])
  .filter(([, top]) => top > 0 && top < innerHeight)"""


def record_requests(control: FakeControl, first: int) -> None:
    proxies = [seen("web", "inbound", n / 100, number=n) for n in range(first, first + 60)]
    control.answers["/debug/requests"] = (200, REQUESTS | {"proxies": proxies})


@pytest.mark.parametrize("top", [0, 900])
def test_a_scrolled_or_paused_list_keeps_its_rows(look: Open, control: FakeControl, top: int) -> None:
    record_requests(control, 0)
    page = look("requests")
    page.locator("tbody tr").first.wait_for()
    page.evaluate("(top) => scrollTo(0, top)", top)
    rows = page.evaluate(ROWS_IN_VIEW)
    if top:
        record_requests(control, 50)
        advance(page, 2)
        assert (page.evaluate("scrollY"), page.evaluate(ROWS_IN_VIEW)) == (top, rows)
    pause = page.get_by_role("button", name="Pause")
    pause.dispatch_event("click")
    record_requests(control, 200)
    page.locator("tbody a").first.dispatch_event("click")
    page.get_by_role("heading", name="Requests", exact=True).wait_for(state="detached")
    page.go_back()
    page.locator("tbody tr").first.wait_for()
    advance(page, 10)
    assert page.evaluate(ROWS_IN_VIEW) == rows
    assert "Updates are paused" in page.locator(".banner").inner_text()
    page.evaluate("scrollTo(0, 0)")
    pause.dispatch_event("click")
    settle(page)
    assert "/200/" in str(page.evaluate(KEYS))


@every_page
def test_each_page_of_a_private_console_has_the_login(look: Open, control: FakeControl, shown: ConsolePage) -> None:
    control.credential = EDITOR
    page = look(shown.place)
    log_in(page, "wrong ü")
    page.get_by_text("does not accept this credential").wait_for()
    assert page.locator("body > header .state").inner_text() == ""
    log_in(page, EDITOR)
    complete(page, shown)
    page.get_by_role("button", name="Log out").click()
    page.get_by_label("credential").wait_for()
    assert page.locator(f"{shown.content}, .badge").count() == 0
    assert page.evaluate("[sessionStorage.length, localStorage.length, document.cookie]") == [0, 0, ""]


@pytest.mark.parametrize("is_revoked", [False, True], ids=["wrong", "revoked"])
def test_a_bad_credential_locks_no_other_page(look: Open, control: FakeControl, *, is_revoked: bool) -> None:
    control.editor = EDITOR
    page = look("requests")
    log_in(page, EDITOR if is_revoked else "wrong")
    if is_revoked:
        page.locator("tbody tr").first.hover()
        control.editor = "meshdop1.ben.secret"
        advance(page, 2)
        assert page.locator("tbody tr").count() == 0
    for shown in PAGES:
        page.goto(f"{control.url}/#/{shown.place}")
        if shown.needs_editor:
            page.get_by_label("Editor credential").wait_for()
        else:
            complete(page, shown)
    assert not page.get_by_role("button", name="Log out").is_visible()


def test_messages_have_no_backquotes_and_times_have_a_zone(look: Open, control: FakeControl) -> None:
    finding = attrs.evolve(FINDINGS[0], message="run `meshd check`")
    control.answers["/debug/findings"] = (200, [finding.to_json()])
    control.answers["/debug/verdict"] = (200, verdict_of(NODES, (finding,)))
    page = look()
    for shown in PAGES:
        page.goto(f"{control.url}/#/{shown.place}")
        complete(page, shown)
        text = page.locator("body").text_content()
        assert "`" not in text, shown
        assert re.findall(r"(?<![\d.:])\d\d:\d\d(?::\d\d)?(?![\d:]| UTC)", text.replace("yaml:14:22", "")) == [], shown
        assert "16:00" not in text, "this is the time in the browser's zone"
