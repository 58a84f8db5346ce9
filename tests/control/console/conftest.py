"""The console in a real browser."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import pytest

from tests.control.console.fake import FakeControl, answers
from tests.control.console.meshes import NOW
from tests.control.console.pages import COUNT_REQUESTS
from tests.support.system.browser import DESKTOP, Open, chromium
from tests.support.system.programs import PATIENCE

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

SETTINGS: dict[str, Any] = {"reduced_motion": "reduce", "timezone_id": "Asia/Tokyo", "ignore_https_errors": True}


@pytest.fixture(scope="package")
def browser() -> Iterator[Browser]:
    with chromium() as started:
        yield started


@pytest.fixture
def control() -> Iterator[FakeControl]:
    """A control plane of the mesh ``failing``, until a test says otherwise."""
    with FakeControl(answers("failing")) as running:
        yield running
        running.running.set()


@pytest.fixture
def look(browser: Browser, control: FakeControl) -> Iterator[Open]:
    """Opens the console at a place, and has seen no error in it when the test ends."""
    page_errors: list[str] = []
    contexts = []

    def heard(message: Any) -> None:
        # A refusal that a page expects is told as an error by the browser all the same.
        if message.type == "error" and "Failed to load resource" not in message.text:
            page_errors.append(message.text)

    def open_page(place: str = "", size: tuple[int, int] = DESKTOP, scheme: str = "light", at: str = "") -> Page:
        viewport = {"width": size[0], "height": size[1]}
        context = browser.new_context(viewport=viewport, color_scheme=scheme, **SETTINGS)  # type: ignore[arg-type]
        contexts.append(context)
        page = context.new_page()
        page.set_default_timeout(PATIENCE * 1000)
        page.on("console", heard)
        page.on("pageerror", lambda error: page_errors.append(str(error)))
        page.on("dialog", lambda dialog: page_errors.append(f"a dialog: {dialog.message}"))
        # Time passes only when a test says so. A busy machine would otherwise look like a control plane that hangs.
        page.clock.pause_at(NOW)
        page.add_init_script(COUNT_REQUESTS)
        page.goto(f"{at or control.url}/#/{place}")
        return page

    yield open_page
    for context in contexts:
        context.close()
    assert page_errors == []
