"""Runs the fast tests in a copy that lacks some features: ``python -m tools.without FEATURE... [-- PYTEST_ARGUMENT...]``.

The copy loses only their packages, their tests, and their entries in ``meshd/features/__init__.py``.
"""

from __future__ import annotations

import ast
import os
import shutil
import subprocess
import sys
from collections.abc import Collection
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).parents[1]
LIST = "meshd/features/__init__.py"


def without_entries(source: str, names: Collection[str]) -> str:
    """The source of the list without these features. Raises KeyError for an unknown one."""
    table = next(node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Dict))
    entries = {ast.literal_eval(key): value for key, value in zip(table.keys, table.values, strict=True) if key}
    removed = {number for name in names for number in range(entries[name].lineno, entries[name].end_lineno + 1)}
    return "".join(line for number, line in enumerate(source.splitlines(keepends=True), 1) if number not in removed)


def copy_without(names: Collection[str], target: Path) -> None:
    """Copy the files that Git does not ignore."""
    listing = subprocess.check_output(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"], cwd=ROOT)
    folders = tuple(f"{top}/features/{name}/" for top in ("meshd", "tests") for name in names)
    for file in os.fsdecode(listing).split("\0"):
        if (ROOT / file).is_file() and not file.startswith(folders):
            (target / file).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / file, target / file)
    (target / LIST).write_text(without_entries((ROOT / LIST).read_text(), names))


def main() -> int:
    """Return the exit code of pytest."""
    words = sys.argv[1:]
    end = words.index("--") if "--" in words else len(words)
    with TemporaryDirectory() as directory:
        copy_without(words[:end], Path(directory))
        command = [sys.executable, "-m", "pytest", "-q", "-m", "not slow", *words[end + 1 :]]
        return subprocess.call(command, cwd=directory, env=os.environ | {"PYTHONPATH": directory})


if __name__ == "__main__":
    sys.exit(main())
