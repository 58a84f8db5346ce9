"""Sorting, forms and large text, in Chromium."""

from __future__ import annotations

from typing import Any

import attrs
import pytest

from meshd.analysis.explain.config import MeshConfiguration
from meshd.protocol.messages.health import INCIDENTS, TRAFFIC, HealthResponse, Line
from meshd.protocol.messages.operator import ChangeResponse, HistoryResponse, ObjectChange
from tests.control.console import fake
from tests.control.console.fake import FakeControl
from tests.control.console.meshes import MESHES, NOW, REQUESTS
from tests.control.console.pages import PAGES, RATINGS, REVIEWS, ConsolePage, advance, choose, complete, settle
from tests.support.builders.documents import documents
from tests.support.builders.resources import joined, resource
from tests.support.system.browser import DESKTOP, PHONE, Open

pytestmark = pytest.mark.slow

FORMS = {shown.route: shown for shown in PAGES if shown.button}


def last_body(control: FakeControl, path: str) -> Any:
    return [body for _, asked, body in control.asked if asked.startswith(path)][-1]


def test_a_column_sorts_by_its_values(look: Open) -> None:
    page = look(f"service/{REVIEWS}", PHONE)
    routes, instances = (page.get_by_role("region", name=name) for name in ("Routes in", "Instances"))
    orders = []
    for _ in range(3):
        routes.get_by_role("button", name="p99").click()
        orders.append([text.split()[-1] for text in routes.locator("tbody th").all_inner_texts()])
    assert orders == [
        ["/reviews", "/reviews/*", "/reviews/*/photos", "routes"],
        ["routes", "/reviews/*/photos", "/reviews/*", "/reviews"],
        ["/reviews/*", "/reviews", "/reviews/*/photos", "routes"],
    ]
    assert "sort" not in page.url
    instances.get_by_role("button", name="Version").click()
    assert instances.locator("[data-label=Version]").all_inner_texts() == ["v1", "v2", "v3"]


@pytest.mark.parametrize("shown", FORMS.values(), ids=str)
def test_a_result_goes_when_its_input_changes(look: Open, control: FakeControl, shown: ConsolePage) -> None:
    page = look(shown.place)
    complete(page, shown)
    page.locator("textarea").press_sequentially("\n")
    assert page.locator(".result").inner_text() == ""
    assert page.locator("textarea").input_value().count("\n") == 1
    page.reload()
    advance(page, 10)
    assert page.locator(".result").inner_text() == ""
    assert sum(path == shown.path for _, path, _ in control.asked) == 1


@pytest.mark.parametrize(
    ("url", "headers"),
    [("http://bob:SECRET@reviews:9080/?a=b@SECRET", []), ("http://reviews:9080/", ["x-pass: SECRET"])],
    ids=["URL", "headers"],
)
def test_secrets_stay_out_of_the_address(look: Open, control: FakeControl, url: str, headers: list[str]) -> None:
    page = look("explain")
    for typed in ("http://bob:SECRET", url):
        choose(page, {"URL": typed, "Headers, one per line": "\n".join(headers)})
        assert "SECRET" not in page.url
    page.get_by_role("button", name="Explain").click()
    page.reload()
    page.locator(".way").wait_for()
    assert last_body(control, "/debug/explain")["calls"] == [{"method": "GET", "url": url, "headers": headers}]
    assert "SECRET" not in page.url

    copy = look(page.url.partition("#/")[2])
    copy.get_by_text("A part of the request is missing").wait_for()
    settle(copy)
    assert copy.locator(".way").count() == 0
    copy.get_by_role("button", name="Explain").click()
    copy.locator(".way").wait_for()
    plain = [{"method": "GET", "url": "http://reviews:9080/", "headers": []}]
    assert last_body(control, "/debug/explain")["calls"] == plain
    # A link to another request gets nothing from the previous one.
    page.goto(copy.url)
    advance(page, 1)
    assert last_body(control, "/debug/explain")["calls"] == plain
    assert page.locator("textarea").input_value() == ""


def test_an_explanation_follows_the_configuration(look: Open, monkeypatch: pytest.MonkeyPatch) -> None:
    service = resource("Service", "web", "{ports: [{name: http, port: 80}]}")
    route = resource("VirtualService", "web", "{hosts: [web], http: [{directResponse: {status: 418}}]}")
    monkeypatch.setattr(fake, "WORLD", MeshConfiguration.of(documents(service)))
    page = look("explain?url=http://web/&from=default/nobody")
    page.locator(".way").wait_for()
    monkeypatch.setattr(fake, "WORLD", MeshConfiguration.of(documents(joined(service, route))))
    advance(page, 5)
    assert "418" in page.locator(".result").inner_text()
    assert "Result from 07:00:05 UTC" in page.locator("main").inner_text()


def test_a_preview_is_marked_when_the_configuration_changes(look: Open, control: FakeControl) -> None:
    page = look("preview")
    complete(page, FORMS["preview"])
    advance(page, 5)
    assert page.locator(".partial").count() == 0
    control.answers["/debug/history"] = (200, HistoryResponse("2"))
    control.answers["/debug/apply"] = (200, ChangeResponse("2"))
    advance(page, 5)
    assert "Result from 07:00:00 UTC" in page.locator("main").inner_text()
    assert "The configuration has changed" in page.locator(".partial").inner_text()
    page.get_by_role("button", name="Preview").click()
    page.get_by_text("Result from 07:00:10 UTC").wait_for()
    assert page.locator(".partial").count() == 0


def test_no_figure_is_rounded_to_all_or_nothing(look: Open) -> None:
    texts = look().evaluate("""async () => {
      const { percent, rate, spokenRate, milliseconds, bytes } = await import("./console/format.js");
      return [[0, 0.0004, 0.996, 0.9996, 1].map(percent), [0, 0.0003].map(rate), spokenRate(0.0003), milliseconds(0.04), bytes(0.3)];
    }""")
    shares = ["0%", "<0.1%", "99.6%", ">99.9%", "100%"]
    assert texts == [shares, ["0/s", "<0.1/min"], "<0.1 requests per minute", "<0.1 ms", "<1 B"]


@pytest.mark.parametrize(("percent", "state"), [(100, "bad"), (30, "fair")])
def test_an_injected_error_is_not_green(look: Open, monkeypatch: pytest.MonkeyPatch, percent: int, state: str) -> None:
    fault = f"{{abort: {{httpStatus: 500, percentage: {{value: {percent}}}}}}}"
    route = f"{{hosts: [web], http: [{{fault: {fault}, route: [{{destination: {{host: web}}}}]}}]}}"
    service = resource("Service", "web", "{ports: [{name: http, port: 80}]}")
    text = joined(service, resource("VirtualService", "web", route))
    monkeypatch.setattr(fake, "WORLD", MeshConfiguration.of(documents(text)))
    page = look("explain?url=http://web/&from=default/nobody")
    page.locator(f".finding.{state}", has_text="A fault is injected").wait_for()
    assert page.locator(".result code", has_text="meshd explain --labels KEY=VALUE").count()
    assert page.locator(".result").inner_text().count("--") == page.locator(".result code", has_text="--").count()


def test_an_error_of_explain_names_the_field(look: Open, control: FakeControl) -> None:
    control.answers["/debug/explain"] = (400, {"code": "bad_request", "message": "name a workload with --from"})
    look("explain?url=http://web/").get_by_text('name a workload with "From"').wait_for()


def test_preview_lists_only_changed_resources(look: Open, control: FakeControl) -> None:
    same, new = ObjectChange("unchanged", "Service default/same"), ObjectChange("created", "Service default/new")
    control.answers["/debug/apply"] = (200, ChangeResponse("1", (same, new)))
    page = look("preview")
    complete(page, FORMS["preview"])
    assert page.locator(".because").all_inner_texts() == ["Service default/new"]
    control.answers["/debug/apply"] = (200, ChangeResponse("1", (same,)))
    page.get_by_role("button", name="Preview").click()
    page.get_by_role("heading", name="No resources would change").wait_for()


def test_a_path_is_sent_and_a_cut_list_says_so(look: Open, control: FakeControl) -> None:
    control.answers["/debug/requests"] = (200, REQUESTS | {"more": True})
    page = look("requests")
    choose(page, {"Path": "/büch%20er"})
    settle(page)
    assert last_body(control, "/debug/requests")["path"] == "/büch%20er"
    assert page.locator(".partial").count() == 1


def test_errors_come_first_and_lead_to_their_service(look: Open, control: FakeControl) -> None:
    lines = (Line(INCIDENTS, "warning", "slow", service=RATINGS), Line(TRAFFIC, "error", "down", service=REVIEWS))
    control.answers["/debug/verdict"] = (200, HealthResponse(NOW, lines))
    page = look()
    page.locator(".verdict li").first.get_by_role("link").click()
    page.get_by_role("heading", name="reviews", exact=True).wait_for()


def test_data_is_old_while_paused_or_late(look: Open, control: FakeControl) -> None:
    page = look()
    page.locator(".box").first.wait_for()
    page.get_by_role("button", name="Pause").click()
    page.locator(".old .banner", has_text="Updates are paused.").wait_for()
    page.get_by_role("button", name="Pause").click()
    settle(page)
    # Only this request hangs.
    page.route("**/debug/graph*", lambda _: None)
    page.clock.fast_forward(10_000)
    page.locator(".old .banner", has_text="has not sent new data").wait_for()


CUT_TEXTS = """(boxes) => boxes.filter((box) => box.scrollWidth > box.clientWidth + 1 || box.scrollHeight > box.clientHeight + 1)
  .map((box) => box.innerText)"""


@pytest.mark.parametrize(("size", "font"), [(DESKTOP, 32), ((2400, 900), 16)], ids=["large font", "wide window"])
def test_large_text_fits_into_the_boxes(look: Open, control: FakeControl, size: tuple[int, int], font: int) -> None:
    mesh = MESHES["failing"]
    edges = tuple(attrs.evolve(each, rate=123_456.0, errors=0.9995) for each in mesh.edges)
    control.answers["/debug/graph"] = (200, attrs.evolve(mesh, edges=edges))
    page = look(size=size)
    page.context.new_cdp_session(page).send("Page.setFontSizes", {"fontSizes": {"standard": font}})
    page.reload()
    page.locator(".box").first.wait_for()
    assert page.locator(".box").first.evaluate("(box) => getComputedStyle(box).fontSize") == f"{12.5 * font / 16:g}px"
    assert page.locator(".box, .now").evaluate_all(CUT_TEXTS) == []
