"""Run every step of docs/start/quickstart.md and docs/start/playground.md, and compare the output with the page."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.support.system.pages import play, steps
from tests.support.system.paths import DOCS

PORTS = ("8081", "8082", "15101")

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl (Debian package curl)"),
]


@pytest.mark.timeout(300)
def test_the_quickstart_works(place: dict[str, str], tmp_path: Path) -> None:
    (tmp_path / "examples").unlink()  # The page needs no checkout.
    text = (DOCS / "start/quickstart.md").read_text(encoding="utf-8")
    told = steps(text, PORTS)
    assert [step["file"] for step in told if step["file"]] == [
        "hello.py",
        "mesh/access.yaml",
        "mesh/versions.yaml",
    ]
    play(told, place, tmp_path)


@pytest.mark.timeout(300)
def test_the_playground_works(place: dict[str, str], tmp_path: Path) -> None:
    play(steps((DOCS / "start/playground.md").read_text(encoding="utf-8"), PORTS), place, tmp_path)
