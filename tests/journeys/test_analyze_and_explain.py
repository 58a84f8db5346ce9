"""Run the examples of docs/operate/analyze-and-explain.md, which need no running mesh."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.system.pages import read_page
from tests.support.system.programs import run_command

SAVED = re.compile(
    r"[Ss]ave this as \*\*(?P<file>[^*]+)\*\*.*?\n\n```yaml[^\n]*\n(?P<text>.*?)^```$", re.MULTILINE | re.DOTALL
)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("sed ", ("revews", "IST0101", "exit code 1")),
        ("meshd explain DELETE", ("deny 403", "rule 1", "exit code 3")),
        ("meshd explain --calls", ('"verdict": "allow"', '"verdict": "deny"')),
        ("meshd describe reviews mesh/", ("10.0.0.3", "read-only")),
    ],
)
@pytest.mark.undisturbed(reason="no mesh runs")
def test_an_example_works(
    command: str,
    expected: tuple[str, ...],
    environ: dict[str, str],
    tmp_path: Path,
) -> None:
    text = read_page("operate/analyze-and-explain.md")
    for saved in SAVED.finditer(text):
        file = tmp_path / saved["file"]
        file.parent.mkdir(exist_ok=True)
        file.write_text(saved["text"])
    [line] = re.findall(rf"^{re.escape(command)}.*$", text, re.MULTILINE)
    result = run_command(line, shell=True, cwd=tmp_path, env=environ)
    assert [each for each in expected if each not in result.stdout] == [], result.stdout + result.stderr
