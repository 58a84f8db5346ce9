"""The console keeps incidents in view, and each link leads to what it names."""

from __future__ import annotations

from typing import Any

import attrs
import pytest

from meshd.control.graph.routes import RouteTable
from meshd.control.health.incidents.entries import Entry
from meshd.control.health.incidents.lines import incident_lines
from meshd.protocol.messages.health import INCIDENTS, TRAFFIC, HealthResponse, Line
from meshd.protocol.messages.operator import GraphNode
from meshd.protocol.messages.proxy import NodesResponse
from tests.control.console.fake import FakeControl, verdict_of
from tests.control.console.meshes import FINDINGS, MESHES, NODES, NOW, ROUTES, edge, node, reported, with_routes
from tests.control.console.pages import RATINGS, REVIEWS, advance, log_in, settle
from tests.support.system.browser import DESKTOP, PHONE, Open

pytestmark = pytest.mark.slow

INCIDENT = Line(INCIDENTS, "error", "ratings fails", ("one", "two", "three", "four"), "a hint", service=RATINGS)
IS_UNCOVERED = """(each) => {
  const { left, top, bottom } = each.getBoundingClientRect();
  return [top + 2, bottom - 2].every((y) => each.contains(document.elementFromPoint(left + 12, y)));
}"""


def set_lines(control: FakeControl, *lines: Line) -> None:
    control.answers["/debug/verdict"] = (200, HealthResponse(NOW, lines))


def opened(look: Open, place: str, content: str, size: tuple[int, int] = DESKTOP) -> Any:
    page = look(place, size)
    page.locator(content).first.wait_for()
    settle(page)
    return page


@pytest.mark.parametrize("how", ["hover", "focus"])
def test_an_incident_begins_and_ends_while_the_map_is_held(look: Open, control: FakeControl, how: str) -> None:
    set_lines(control)
    page = opened(look, "", ".box")
    box, mark = page.get_by_role("link", name="ratings, service"), page.locator(".incident")
    getattr(box, how)()
    position = box.bounding_box()
    set_lines(control, INCIDENT)
    advance(page, 5)
    assert box.bounding_box() == pytest.approx(position, abs=1)
    assert mark.count() == 1
    assert mark.evaluate(IS_UNCOVERED)
    assert page.locator(".verdict .problem").evaluate(IS_UNCOVERED)
    assert page.locator("#headline").inner_text() == ""
    page.mouse.move(0, 0)
    page.locator("main").focus()
    advance(page, 5)
    assert page.get_by_text("a hint").evaluate(IS_UNCOVERED)
    getattr(box, how)()
    position = box.bounding_box()
    set_lines(control, attrs.evolve(INCIDENT, state="ok"))
    advance(page, 5)
    assert box.bounding_box() == pytest.approx(position, abs=1)
    assert page.locator(".incident, .marked").count() == 0
    assert page.get_by_text("No problems now.").evaluate(IS_UNCOVERED)


def test_the_focus_of_a_mark_that_goes_moves_to_its_box(look: Open, control: FakeControl) -> None:
    set_lines(control, INCIDENT)
    page = opened(look, "", ".incident")
    page.locator(".incident").focus()
    set_lines(control)
    advance(page, 5)
    assert page.evaluate("document.activeElement.dataset.key") == RATINGS


@pytest.mark.parametrize("place", ["", "table", f"service/{RATINGS}"])
def test_a_headline_that_is_out_of_view_is_repeated(look: Open, control: FakeControl, place: str) -> None:
    set_lines(control)
    page = opened(look, place, "[data-rows] a", (PHONE[0], 400))
    page.locator("[data-rows] a").last.focus()
    headline = page.locator("#headline")
    for lines, text in (([INCIDENT], "ratings fails"), ([], "")):
        set_lines(control, *lines)
        advance(page, 5)
        assert headline.inner_text() == text
        assert not text or 0 < headline.bounding_box()["y"] < 400


def test_incidents_that_share_a_line_are_marked(look: Open, control: FakeControl) -> None:
    hosts = [*(f"other{number}" for number in range(5)), REVIEWS, RATINGS]
    set_lines(control, *incident_lines([Entry(host, host, "it fails", (), "", 0, 0, False) for host in hosts]))
    page = opened(look, "", ".incident")
    assert page.locator(".incident").count() == 2
    page.get_by_role("link", name="Incident at ratings").click()
    page.locator(".finding:focus", has_text="2 more incidents").wait_for()


def test_links_lead_to_what_they_name(look: Open, control: FakeControl) -> None:
    lines = (Line(TRAFFIC, "error", "no incident", service=RATINGS), attrs.evolve(INCIDENT, state="warning"))
    control.answers["/debug/verdict"] = (200, verdict_of(NODES, FINDINGS, lines))
    page = opened(look, "", ".incident", (1280, 500))
    for place, link, target in (
        ("", "Incident at ratings", "ratings fails"),
        ("", "Details of the configuration", "Configuration"),
        ("", "4 failing calls", "Calls"),
        (f"service/{REVIEWS}", "2 findings", "IST0101"),
    ):
        page.goto(f"{control.url}/#/{place}")
        page.get_by_role("link", name=link).press("Enter")
        focused = page.locator("main :focus", has_text=target)
        focused.wait_for()
        settle(page)
        assert -1 <= focused.bounding_box()["y"] < 450, link


@pytest.mark.parametrize("place", ["service/", "service", f"call/{REVIEWS}/"])
def test_an_address_without_its_names_opens_the_table(look: Open, place: str) -> None:
    look(place).get_by_role("region", name="Services").wait_for()


def test_services_with_the_same_name_differ(look: Open, control: FakeControl) -> None:
    web, shops = node("web"), [node("shop", "a"), node("shop", "b"), GraphNode("shop", "shop", "", "outside", "shop")]
    control.answers["/debug/graph"] = (200, reported([web, *shops], [edge(web, each, 1.0) for each in shops]))
    for place, table in ((f"service/{web.service}", "Outbound calls"), ("table", "Calls")):
        page = opened(look, place, "tbody a")
        rows = page.get_by_role("region", name=table).locator("tbody th").all_inner_texts()
        assert sorted(rows) == ["web → shop", "web → shop.a", "web → shop.b"]
    page.get_by_role("link", name="web → shop", exact=True).click()
    page.get_by_role("heading").get_by_role("link", name="shop", exact=True).click()
    page.wait_for_url("**/service/shop/outside")
    page.get_by_role("heading", name="Inbound traffic").or_(page.get_by_text("Several services")).wait_for()
    assert "routes=shop&caller=&exact=1" in str(control.asked)


def test_routes_have_the_period_and_ties_of_p50_go_by_p99(look: Open, control: FakeControl) -> None:
    rows = [attrs.evolve(ROUTES.rows[0], path=f"/{high}", p99_range_ms=(high // 2, high)) for high in (16, 512, 64)]
    control.answers["/debug/graph"] = (200, with_routes(MESHES["failing"], RouteTable(tuple(rows))))
    routes = look(f"service/{REVIEWS}?period=1h").get_by_role("region", name="Routes in the last hour")
    routes.get_by_role("button", name="p50").click()
    assert routes.locator("tbody th").all_inner_texts() == ["GET /512", "GET /64", "GET /16"]


def test_each_finding_counts(look: Open, control: FakeControl) -> None:
    findings = [*(attrs.evolve(FINDINGS[0], message=f"number {number}") for number in range(13)), *FINDINGS[1:]]
    control.answers["/debug/findings"] = (200, [each.to_json() for each in findings])
    control.answers["/debug/verdict"] = (200, verdict_of(NodesResponse(NODES.nodes[:1]), findings, (INCIDENT,)))
    page = opened(look, "findings", ".finding")
    assert page.locator("header.title p").all_inner_texts() == ["14 errors, 1 warning", "13 errors, 1 warning, 1 note"]
    assert page.locator(".finding.bad").count() == 14
    page.get_by_role("link", name="Findings 15 with 14 errors").wait_for()


def test_the_login_says_why_a_credential_has_ended(look: Open, control: FakeControl) -> None:
    control.credential = "meshdop1.anna.secret"
    page = look()
    log_in(page, control.credential)
    page.locator(".box").first.wait_for()
    control.credential = "meshdop1.ben.secret"
    advance(page, 5)
    page.get_by_text("You were logged out. The credential in the request is not valid").wait_for()
    log_in(page, control.credential)
    page.get_by_role("button", name="Log out").click()
    page.get_by_label("credential").wait_for()
    assert page.get_by_text("You were logged out").count() == 0
