"""axe has nothing to say about any page, light or dark, on a desk or a phone."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.protocol.messages.health import INCIDENTS, HealthResponse, Line
from tests.control.console.fake import FakeControl
from tests.control.console.meshes import MESHES
from tests.control.console.pages import PAGES, complete
from tests.support.system.browser import DESKTOP, PHONE, Open, accessibility_violations

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def violations(page: Any) -> list[str]:
    page.clock.resume()
    return accessibility_violations(page)


@pytest.mark.parametrize(("size", "scheme"), [(DESKTOP, "light"), (PHONE, "dark")], ids=["light-desk", "dark-phone"])
@pytest.mark.sample(1)
@pytest.mark.timeout(900)
def test_every_page(look: Open, size: tuple[int, int], scheme: str) -> None:
    for shown in PAGES:
        page = look(shown.place, size, scheme)
        complete(page, shown)
        assert violations(page) == [], shown
        wide = page.evaluate("document.documentElement.scrollWidth")
        assert wide <= size[0], f"{shown} is {wide} pixels wide"
        page.close()


@pytest.mark.parametrize(("place", "size", "scheme"), [("", DESKTOP, "dark"), ("table", PHONE, "light")])
@pytest.mark.sample(1)
def test_an_incident(look: Open, control: FakeControl, place: str, size: tuple[int, int], scheme: str) -> None:
    incident = Line(INCIDENTS, "warning", "ratings fails", service="ratings.default.svc.cluster.local")
    control.answers["/debug/verdict"] = (200, HealthResponse(0, (incident, Line(INCIDENTS, "ok", "reviews failed"))))
    page = look(place, size, scheme)
    page.locator(".incident").wait_for()
    assert violations(page) == []


def test_a_page_for_editors(look: Open, control: FakeControl) -> None:
    control.credential = "meshdop1.anna.secret"
    page = look("requests", PHONE)
    page.get_by_label("Editor credential").wait_for()
    assert violations(page) == []


@pytest.mark.parametrize("mesh", ["shop", "strange", "empty"])
@pytest.mark.long
def test_other_meshes(look: Open, control: FakeControl, mesh: str) -> None:
    control.answers["/debug/graph"] = (200, MESHES[mesh])
    page = look(size=PHONE)
    page.locator(".box, .empty").first.wait_for()
    assert violations(page) == []
