"""Run every step of docs/security/allow-and-block-lists.md and compare the output with the page."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.support.system.pages import play, read_strictly, steps, with_gateway

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl (Debian package curl)"),
]


@pytest.mark.timeout(300)
def test_the_page_works(place: dict[str, str], tmp_path: Path) -> None:
    played = steps(with_gateway(read_strictly("security/allow-and-block-lists.md")), ("8098", "8099"))
    assert [step["file"] for step in played if step["file"]] == ["gateway.yaml", "partners.yaml"]
    assert "access_list_denied" in play(played, place, tmp_path)
