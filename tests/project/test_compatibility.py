"""Code for the programs of the last release has a mark, and is deleted after the next release (CONTRIBUTING.md)."""

from __future__ import annotations

import re
import shutil

import pytest

from meshd.protocol.snapshot.formats import FIRST_FORMAT, FIRST_RELEASE, FORMAT, GATES
from tests.support.system.paths import ROOT
from tests.support.system.programs import run_command
from tests.support.system.releases import LAST_VERSION

NAMED_PROGRAM = re.compile(
    r"(control plane|proxy|proxies|sidecar|gateway|agent|command|supervisor|worker)s? of 0\.\d+\.0\b"
)

needs_git = pytest.mark.skipif(not (shutil.which("git") and (ROOT / ".git").exists()), reason="needs a Git checkout")


def find_lines(text: str, *paths: str) -> list[str]:
    """Git is faster than Python here, and leaves out the files that it ignores."""
    result = run_command(["git", "-C", str(ROOT), "grep", "--untracked", "-InF", text, "--", *paths])
    assert result.returncode in (0, 1), result.stderr
    return result.stdout.splitlines()


def test_the_upgrade_tests_start_at_the_oldest_supported_release() -> None:
    assert LAST_VERSION == FIRST_RELEASE


def test_each_gate_is_for_a_format_after_the_last_release() -> None:
    outdated = [gate for gate in GATES if not FIRST_FORMAT < gate.since <= FORMAT]
    assert outdated == [], "delete the gates of released formats; a new gate needs a higher FORMAT"


@needs_git
def test_each_mark_names_the_last_release() -> None:
    lines = find_lines("COMPAT(", ":!*.md", ":!tests/project/test_compatibility.py")
    outdated = [line for line in lines if f"COMPAT({LAST_VERSION}):" not in line]
    assert outdated == [], f"delete this code, or update its mark if the programs of {LAST_VERSION} need it"


@needs_git
def test_code_that_names_the_programs_of_a_release_has_a_mark() -> None:
    """Migrations name the files or records of a release, so they do not match."""
    lines = find_lines(" of 0.", "meshd", "deploy")
    unmarked = [line for line in lines if NAMED_PROGRAM.search(line) and "COMPAT(" not in line]
    assert unmarked == [], f"begin the comment with `COMPAT({LAST_VERSION}):`, or delete the code"
