"""The preview of a change, with meshd's own evaluation of recorded calls."""

from __future__ import annotations

import threading
from typing import Any

import attrs
import pytest

from meshd.analysis.explain.config import MeshConfiguration
from meshd.app.control.traffic import evaluate
from meshd.protocol.messages.calls import RecordedCalls
from meshd.protocol.messages.evaluation import TrafficRequest, TrafficResponse
from meshd.protocol.messages.operator import ChangeResponse, ObjectChange, SentText
from meshd.protocol.messages.proxy import read
from tests.control.console.fake import FakeControl
from tests.control.console.meshes import REQUESTS, seen
from tests.control.console.pages import settle
from tests.support.builders.documents import documents
from tests.support.builders.traffic import GET, SERVICES, policy
from tests.support.system.browser import DESKTOP, PHONE, Open, accessibility_violations
from tests.support.system.programs import PATIENCE

pytestmark = pytest.mark.slow

CALLS = (RecordedCalls(GET, 100, 1.0, 2.0, example="88875c58"),)


def evaluated(body: Any) -> TrafficResponse:
    asked = TrafficRequest(**{**body, "files": tuple(SentText(**each) for each in body["files"])})
    return read(TrafficResponse, evaluate(CALLS, (), asked, MeshConfiguration.of(documents(SERVICES)), clock=float))


@pytest.mark.parametrize(("size", "scheme"), [(DESKTOP, "light"), (PHONE, "dark")], ids=["light-desk", "dark-phone"])
@pytest.mark.sample(1)
def test_the_effect_of_a_change(look: Open, control: FakeControl, size: tuple[int, int], scheme: str) -> None:
    changed = ObjectChange("created", "AuthorizationPolicy default/reviews")
    control.answers["/debug/apply"] = (200, ChangeResponse("1", (changed,)))
    control.answers["/debug/traffic"] = (200, evaluated)
    page = look("preview", size, scheme)
    new = {"name": "strict.yaml", "mimeType": "text/yaml", "buffer": policy("[]").replace("\n", "\r\n").encode()}
    page.get_by_label("Or load a file").set_input_files(new)  # type: ignore[arg-type]
    page.get_by_role("button", name="Preview").click()
    page.get_by_role("heading", name="Some successful requests would fail").wait_for()
    page.get_by_text("created").wait_for()
    line = "100 would get 403: page → reviews GET /reviews/*, AuthorizationPolicy default/reviews (strict.yaml:"
    assert line in page.locator(".finding").inner_text()
    page.clock.resume()
    assert accessibility_violations(page) == []
    assert page.evaluate("document.documentElement.scrollWidth") <= size[0]
    (applied,) = [body for _, path, body in control.asked if path == "/debug/apply"]
    assert applied["dry_run"] is True, "the console never applies a change"


def test_problems_of_a_change(look: Open, control: FakeControl) -> None:
    control.answers["/debug/apply"] = (400, {"code": "refused", "message": "new.yaml:1: unknown field", "mend": ""})
    page = look("preview")
    page.get_by_label("New or changed resources").fill("a: 1")
    page.get_by_role("button", name="Preview").click()
    page.get_by_text("new.yaml:1: unknown field").wait_for()
    control.answers["/debug/apply"] = (200, ChangeResponse("1"))
    control.answers["/debug/traffic"] = (400, {"code": "bad_request", "message": "the evaluation has failed"})
    page.get_by_role("button", name="Preview").click()
    page.get_by_text("the evaluation has failed").wait_for()
    silent = attrs.evolve(evaluated({"files": [{"name": "a", "text": policy("[{}]")}]}), silent=("old.example",))
    control.answers["/debug/traffic"] = (200, silent)
    page.get_by_role("button", name="Preview").click()
    page.get_by_text("Some proxies of old.example do not report their requests").wait_for()
    page.get_by_role("heading", name="No successful request would fail").wait_for()


@pytest.mark.parametrize("is_kept", [True, False])
def test_an_example_leads_to_a_call_of_its_kind(look: Open, control: FakeControl, is_kept: bool) -> None:
    other = seen("page", "inbound", 1.0, id="88875c58", path="/page")
    example = seen("reviews", "inbound", 1.0, id="88875c58", path="/reviews/7")
    proxies = [other, example] if is_kept else [other]
    control.answers["/debug/requests"] = (200, REQUESTS | {"silent": 0, "proxies": proxies})
    control.answers["/debug/traffic"] = (200, evaluated)
    page = look("preview")
    page.get_by_label("New or changed resources").fill(policy("[]"))
    page.get_by_role("button", name="Preview").click()
    page.get_by_role("link", name="Example").click()
    if is_kept:
        assert "/reviews/7" in page.locator(".hops [aria-current]").inner_text()
    else:
        page.get_by_text("No proxy has a record of this request").wait_for()


def test_a_changed_text_loses_the_name_of_its_file(look: Open, control: FakeControl) -> None:
    def previewed_name() -> str:
        page.get_by_role("button", name="Preview").click()
        page.get_by_text("Changed resources", exact=True).wait_for()
        return [body for _, path, body in control.asked if path == "/debug/traffic"][-1]["files"][0]["name"]

    page = look("preview")
    file = {"name": "strict.yaml", "mimeType": "text/yaml", "buffer": b"kind: Service"}
    for _ in range(2):
        page.get_by_label("Or load a file").set_input_files(file)  # type: ignore[arg-type]
        assert previewed_name() == "strict.yaml"
        page.get_by_label("New or changed resources").fill("kind: Secret")
        assert previewed_name() == "change.yaml"
        assert page.get_by_label("Or load a file").input_value() == ""


@pytest.mark.parametrize("is_down_first", [False, True])
def test_an_outage_is_shown_while_a_preview_waits(look: Open, control: FakeControl, is_down_first: bool) -> None:
    evaluating, finished = threading.Event(), threading.Event()

    def evaluate_slowly(_body: Any) -> dict[str, str]:
        evaluating.set()
        finished.wait(PATIENCE)
        return {"text": "Nothing changes for them."}

    def stop() -> None:
        control.running.clear()
        page.clock.run_for(5000)
        banner.wait_for()

    control.answers["/debug/traffic"] = (200, evaluate_slowly)
    page = look("preview")
    banner = page.locator(".banner", has_text="The control plane is not responding.")
    page.get_by_label("New or changed resources").fill("kind: Service")
    settle(page)
    if is_down_first:
        stop()
    page.get_by_role("button", name="Preview").click()
    if not is_down_first:
        assert evaluating.wait(PATIENCE)
        stop()
    page.get_by_text("This page loads as soon as the control plane responds.").wait_for()
    assert banner.count() == 1
    control.running.set()
    page.get_by_text("Loading…").wait_for()
    assert banner.count() == 0
    finished.set()
    page.get_by_role("heading", name="No successful request would fail").wait_for()
