"""Run every step of docs/operate/python-filters.md and compare the output with the page."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.journeys.pages import play, steps
from tests.journeys.security_pages import read, with_gateway
from tests.journeys.test_quickstart import place  # noqa: F401 - a fixture

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl (Debian package curl)"),
]


@pytest.mark.timeout(300)
def test_the_page_works(place: dict[str, str], tmp_path: Path) -> None:  # noqa: F811
    played = steps(with_gateway(read("operate/python-filters.md")), ("8098", "8099"))
    assert [step["file"] for step in played if step["file"]] == ["gateway.yaml", "adapters/plans.py", "adapter.yaml"]
    play(played, place, tmp_path)
