"""Run every step of docs/start/quickstart.md and docs/start/playground.md, and compare the output with the page."""

from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path

import pytest

from tests.journeys.pages import DOCS, play, steps
from tests.support.system.forked_commands import script

ROOT = DOCS.parent
PORTS = ("8081", "8082", "15101")

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl (Debian package curl)"),
]


@pytest.fixture
def place(tmp_path: Path) -> dict[str, str]:
    """An environment of its own, in which `meshd` and `python` are those of this test."""
    programs = tmp_path / "bin"
    programs.mkdir()
    python = f'#!/bin/sh\nexec {sys.executable} "$@"\n'
    for name, text in {"meshd": script(), "python": python, "python3": python}.items():
        (programs / name).write_text(text)
        (programs / name).chmod(0o755)
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    kept = {key: value for key, value in os.environ.items() if not key.startswith(("MESHD_", "XDG_"))}
    kept = {key: value for key, value in kept.items() if not key.lower().endswith("_proxy")}
    return kept | {"HOME": str(tmp_path), "PATH": f"{programs}:{os.environ['PATH']}", "PYTHONPATH": str(ROOT)}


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
