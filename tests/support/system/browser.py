"""Chromium, for what only a browser can show."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import contextmanager
from importlib import resources
from typing import Any

import pytest

FLAGS = [
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]
"""The browser sends no requests of its own."""


@contextmanager
def chromium(*flags):
    """A running browser. The test is skipped if there is none."""
    playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
    # The same engine without the windows of a browser, which need most of the time for a new page.
    program = shutil.which("chromium-headless-shell") or shutil.which("chromium")
    if program is None:
        pytest.skip("there is no chromium on PATH")
    with playwright.sync_playwright() as running:
        started = running.chromium.launch(executable_path=program, args=[*FLAGS, *flags])
        yield started
        started.close()


DESKTOP, PHONE = (1280, 800), (360, 740)

Open = Callable[..., Any]


def accessibility_violations(page: object, chosen: str = "") -> list[str]:
    pytest.importorskip("axe_playwright_python", reason="axe-playwright-python, which carries axe, is not installed")
    script = resources.files("axe_playwright_python").joinpath("axe.min.js").read_text(encoding="utf-8")
    page.evaluate(script)  # type: ignore[attr-defined]
    rules = "{runOnly: ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa', 'best-practice']}"
    found = page.evaluate(f"axe.run(document, {rules}).then((result) => result.violations)")  # type: ignore[attr-defined]
    return [f"{each['id']}: {node['html'][:200]}" for each in found for node in each["nodes"]]
