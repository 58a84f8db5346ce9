"""A plugin that skips the tests with two nodes if they have passed with the same files: ``make test-nodes``.

The cache of the user has a hash of these files from each run that passed. So the rule needs no branch to compare with,
and does not depend on the number of commits in a change.
"""

from __future__ import annotations

import subprocess
import sys
from hashlib import sha256
from pathlib import Path

import pytest

from tests.support.system.paths import CACHE, ROOT

SUCCESS = pytest.StashKey[Path]()
INSTALLED = ("meshd", "constraints.txt", "deploy/image", "deploy/chart")
"""The contents of the image and the chart. The pods run nearly every package of meshd, so none is left out."""
PAGES = ("docs/kubernetes/install.md", "docs/kubernetes/operate.md")
"""The tests run the commands of these pages."""


def imported_files() -> list[str]:
    """The tests, and all helpers that they import."""
    modules = [module for name, module in sys.modules.items() if name.startswith(("tests.", "tools."))]
    return [module.__file__ for module in modules if module.__file__]


def files_hash(root: Path) -> str:
    paths = (
        *INSTALLED,
        *PAGES,
        *imported_files(),
        "tests/kubernetes",
        "tests/support/servers/node.sh",
        ":!tests/kubernetes/test_release.py",
    )
    command = ["git", "-C", str(root), "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", *paths]
    files = {name: root / name for name in subprocess.check_output(command, text=True).split("\0")}
    lines = (f"{name} {sha256(path.read_bytes()).hexdigest()}\n" for name, path in files.items() if path.is_file())
    return sha256("".join(sorted(lines)).encode()).hexdigest()


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    config.stash[SUCCESS] = success = CACHE / "nodes" / files_hash(ROOT)
    if success.exists():
        for item in items:
            item.add_marker(
                pytest.mark.skip(reason=f"they have passed with these files; to repeat them, delete {success}")
            )


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, exitstatus: int, config: pytest.Config) -> None:
    outcomes = terminalreporter.stats.keys()
    if exitstatus == 0 and "passed" in outcomes and outcomes.isdisjoint({"skipped", "deselected"}):
        config.stash[SUCCESS].parent.mkdir(parents=True, exist_ok=True)
        config.stash[SUCCESS].touch()
