"""docs/install/transparent-capture.md: its rules can be printed, and its flags exist.

What captured connections do, ``tests/app/test_app_capture.py`` tests.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.system.pages import play, read_page, steps
from tests.support.system.paths import DOCS

pytestmark = pytest.mark.slow


def test_the_rules_are_printed(environ: dict[str, str], tmp_path: Path) -> None:
    text = read_page("install/transparent-capture.md")
    printed = [step for step in steps(text, ()) if step["kind"] == "sh"]
    assert len(printed) == 1
    play(printed, environ, tmp_path)


@pytest.mark.undisturbed(reason="no mesh runs")
def test_the_flags_exist() -> None:
    text = read_page("install/transparent-capture.md")
    known = "".join(page.read_text(encoding="utf-8") for page in DOCS.glob("reference/cli*/*.md"))
    known += read_page("reference/cli.md")
    others = {"--reuid", "--regid", "--clear-groups", "--now"}
    flags = set(re.findall(r"(?<![\w-])--[a-z][a-z0-9-]+", text)) - others
    assert [flag for flag in sorted(flags) if f"`{flag}`" not in known] == []
