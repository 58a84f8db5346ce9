"""Run every step of docs/migrate/from-mixer.md and compare the output with the page."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.system.pages import play, steps
from tests.support.system.paths import DOCS

pytestmark = pytest.mark.slow


@pytest.mark.timeout(300)
def test_the_page_works(place: dict[str, str], tmp_path: Path) -> None:
    played = steps((DOCS / "migrate" / "from-mixer.md").read_text(encoding="utf-8"), ())
    files = [step["file"] for step in played if step["file"]]
    assert files == ["policies.yaml", "services.yaml", "request.yaml"]
    play(played, place, tmp_path)
