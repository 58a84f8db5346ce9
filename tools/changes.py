"""Prints the test files that are nearest to a change, for ``make test-changed``: ``python -m tools.changes [BASE]``.

Nearly every test imports nearly all of meshd in the end, so the distance decides. The first step reaches the tests of
a changed file, and all files that import or name it. Further steps follow until the selection is full.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path, PurePosixPath

ROOT = Path(__file__).parents[1]
MAX_TEST_FILES = 60
"""Two cores need about 25 s for their fast tests."""
AFFECT_ALL = {"pyproject.toml", "constraints.txt"}
PROJECT_CHECKS = {
    r".*\.py": ("tests/test_layers.py",),
    r"meshd/.*\.py": ("tests/project/test_complexity.py", "tests/project/test_owners.py"),
    r"meshd/.*|.*\.md": ("tests/project/test_pages.py", "tests/project/test_metrics_page.py"),
    r"meshd/config/.*|meshd/features/\w+/kinds\.py|deploy/chart/definitions/.*": ("tests/project/test_crds.py",),
    r"tests/(.*/)?test_.*\.py|tests/selection\.toml|tests/durations\.txt": ("tests/project/test_selection.py",),
    r"\.ci/.*": ("tests/project/test_stages.py",),
}
"""Tests that read or generate whole directories, by the pattern of the paths that they depend on."""
ALL_SLOW = re.compile(r"^pytestmark = (\[[^\]]*)?pytest\.mark\.(slow|long)\b", re.MULTILINE)
"""Finds the mark of a module that `make test` does not need."""
IMPORT = re.compile(r"\n *+(?:from ([\w.]+) import (\([^)]*\)|.*)|import ([\w.]+))")


def imported_names(source: str) -> Iterator[str]:
    """The dotted names that a module imports. To parse all modules would take ten seconds."""
    for module, names, plain in IMPORT.findall(f"\n{source}"):
        yield from [plain] if plain else (f"{module}.{name}" for name in re.findall(r"(?:^|[(,])\s*(\w+)", names))


def module_name(path: str) -> str:
    """The name by which a file is imported."""
    return path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")


def is_test(path: str) -> bool:
    """Whether `make test` collects this file. The tutorials have no mark, but they start a real node."""
    is_in_suite = path.startswith(("tests/", "benchmarks/")) and not path.startswith("tests/tutorials/")
    return is_in_suite and PurePosixPath(path).match("test_*.py")


def find_importers(sources: Mapping[str, str]) -> dict[str, set[str]]:
    """For each module and each name in it, the files that import it."""
    importers = defaultdict(set)
    for path, source in sources.items():
        for name in imported_names(source):
            importers[name].add(path)
            importers[name.rpartition(".")[0]].add(path)
    return importers


def own_tests(path: str, tests: Iterable[str]) -> set[str]:
    """The tests with the name of a module, or else those of the nearest folder that mirrors its own."""
    file = PurePosixPath(re.sub(r"^meshd/", "tests/", path))
    if file.name == "conftest.py":
        return {test for test in tests if test.startswith(f"{file.parent}/")}
    if is_test(path) or (path.endswith(".py") and not path.startswith("meshd/")):
        return set()
    if named := {test for test in tests if test.startswith(f"{file.parent}/test_{file.stem}")}:
        return named
    for folder in file.parents[:-2]:
        if found := {test for test in tests if test.rpartition("/")[0] == str(folder)}:
            return found
    return set()


def readers(path: str, sources: Mapping[str, str]) -> set[str]:
    """The files that name a data file, or else its nearest folder."""
    file = PurePosixPath(path)
    for name in (file.name, *(folder.name for folder in file.parents[:-2])):
        pattern = re.compile(rf"""["/]{re.escape(name)}["/]""")
        if found := {each for each, source in sources.items() if name in source and pattern.search(source)}:
            return found
    return set()


def nearest_first(tests: Iterable[str], changed: set[str]) -> list[str]:
    """Sort tests: those with the name of a changed file, and then by the folders that they share with one."""
    files = [PurePosixPath(re.sub(r"^meshd/", "tests/", path)) for path in changed]

    def nearness(test: str) -> tuple[bool, int]:
        return max((file.stem in test, len(os.path.commonpath([file, test]).split("/"))) for file in files)

    return sorted(sorted(tests), key=nearness, reverse=True)


def select_tests(changed: set[str], sources: Mapping[str, str]) -> set[str]:
    """The test files for these changed or deleted paths. ``sources`` has the texts of all Python files."""
    tests = {path for path, source in sources.items() if is_test(path) and not ALL_SLOW.search(source)}
    if changed & AFFECT_ALL:
        return tests
    importers = find_importers(sources)

    def add_dependents(paths: set[str]) -> set[str]:
        dependents = (importers[module_name(path)] | own_tests(path, tests) for path in paths)
        return paths.union(*dependents)

    reached = add_dependents(changed.union(*(readers(path, sources) for path in changed if not path.endswith(".py"))))
    while (further := add_dependents(reached)) != reached and len(further & tests) <= MAX_TEST_FILES:
        reached = further
    room = max(0, MAX_TEST_FILES - len(reached & tests))
    reached.update(nearest_first((further - reached) & tests, changed)[:room])
    for pattern, checks in PROJECT_CHECKS.items():
        if any(re.fullmatch(pattern, path) for path in changed):
            reached.update(checks)
    return reached & tests


def git_paths(*arguments: str) -> set[str]:
    """The paths that a command of Git lists."""
    command, *options = arguments
    output = subprocess.check_output(["git", command, "-z", *options], cwd=ROOT, text=True)
    return set(filter(None, output.split("\0")))


def main() -> None:
    """Compare the working tree with the commit at which it left the base."""
    has_origin = not subprocess.call(["git", "show-ref", "--quiet", "refs/remotes/origin/main"], cwd=ROOT)
    base = sys.argv[1] if sys.argv[1:] else "origin/main" if has_origin else "main"
    try:
        new = git_paths("ls-files", "--others", "--exclude-standard")
        changed = new | git_paths("diff", "--name-only", "--no-renames", "--merge-base", base, "--")
    except subprocess.CalledProcessError:
        sys.exit(f"Git cannot compare this checkout with {base}: name a branch or commit with BASE=")
    paths = (path for path in new | git_paths("ls-files") if path.endswith(".py") and (ROOT / path).exists())
    tests = select_tests(changed, {path: (ROOT / path).read_text("utf-8") for path in paths})
    print(f"Changed since {base}: {len(changed)}. Test files: {len(tests)}. `make test` runs all.", file=sys.stderr)
    print(*sorted(tests), sep="\n")


if __name__ == "__main__":
    main()
