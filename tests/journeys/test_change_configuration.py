"""Run every step of docs/operate/change-configuration.md and compare the output with the page."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.system.pages import play, steps
from tests.support.system.paths import DOCS

pytestmark = pytest.mark.slow


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_the_page_works(place: dict[str, str], tmp_path: Path) -> None:
    text = (DOCS / "operate/change-configuration.md").read_text(encoding="utf-8")
    told = steps(text, ("8080",))
    assert [step["file"] for step in told if step["file"]] == ["door.yaml", "wrong.yaml"]
    logged = play(told, place, tmp_path)
    assert "the configuration has changed by=owner" in logged
