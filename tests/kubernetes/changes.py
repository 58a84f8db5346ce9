"""Runs the tests with two nodes if a file that they depend on has changed: ``make test-nodes``.

``passed.txt`` has a hash of these files from the last run that passed. So the rule needs no branch to compare with, and
does not depend on the number of commits in a change.
"""

from __future__ import annotations

import subprocess
import sys
from hashlib import sha256
from importlib import import_module
from pathlib import Path

ROOT = Path(__file__).parents[2]
PASSED = Path(__file__).with_name("passed.txt")
INSTALLED = ("meshd", "constraints.txt", "deploy/image", "deploy/chart")
"""The contents of the image and the chart. The pods run nearly every package of meshd, so none is left out."""
PAGES = ("docs/kubernetes/install.md", "docs/kubernetes/operate.md")
"""The tests run the commands of these pages."""


def imported_files() -> list[str]:
    """The tests, and all helpers that they import."""
    import_module("tests.kubernetes.test_failures")
    modules = [module for name, module in sys.modules.items() if name.startswith(("tests.", "tools."))]
    return [module.__file__ for module in modules if module.__file__]


def files_hash(root: Path) -> str:
    paths = (
        *INSTALLED,
        *PAGES,
        *imported_files(),
        "tests/kubernetes",
        "tests/support/servers/node.sh",
        f":!{PASSED.relative_to(ROOT)}",
        ":!tests/kubernetes/test_release.py",
    )
    command = ["git", "-C", str(root), "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", *paths]
    files = {name: root / name for name in subprocess.check_output(command, text=True).split("\0")}
    lines = (f"{name} {sha256(path.read_bytes()).hexdigest()}\n" for name, path in files.items() if path.is_file())
    return sha256("".join(sorted(lines)).encode()).hexdigest()


def main() -> int:
    present = files_hash(ROOT)
    if PASSED.read_text().strip() == present:
        sys.stdout.write("skipped: the tests with two nodes have passed with these files\n")
        return 0
    tests = Path(__file__).with_name("test_failures.py")
    report = ROOT / "build" / "two-nodes.xml"
    command = [sys.executable, "-m", "pytest", "--exitfirst", "--verbose", "--durations=0", f"--junit-xml={report}"]
    status = subprocess.run([*command, tests, *sys.argv[1:]], check=False).returncode
    if status == 0 and not sys.argv[1:] and "<skipped" not in report.read_text():
        PASSED.write_text(f"{present}\n")
        sys.stdout.write(f"commit {PASSED.relative_to(ROOT)}, so that these tests run again only after a change\n")
    return status


if __name__ == "__main__":
    sys.exit(main())
