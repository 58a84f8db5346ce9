"""The console shows who intercepts what."""

from __future__ import annotations

import pytest

from meshd.protocol.messages.health import HealthResponse, Line
from tests.control.console.fake import FakeControl
from tests.control.console.meshes import NOW
from tests.support.system.browser import Open

pytestmark = pytest.mark.slow


def test_the_overview_names_an_intercept(look: Open, control: FakeControl) -> None:
    line = Line("intercepts", "ok", "ann intercepts the marked requests to api.staging")
    control.answers["/debug/verdict"] = (200, HealthResponse(NOW, (line,)))
    page = look()
    page.locator("summary", has_text=f"Intercepts {line.text}").wait_for()
    assert page.get_by_text("No problems found.").is_visible()
