"""Lists the skipped tests of several runs of pytest, and fails unless ``.ci/skips.toml`` names each one.

The reports are the files of ``pytest --junit-xml``. A test that has run in one of them does not count as skipped.
"""

from __future__ import annotations

import argparse
import sys
import tomllib
from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase
from pathlib import Path
from xml.etree import ElementTree

ROOT = Path(__file__).parents[1]
ALLOWED = ROOT / ".ci" / "skips.toml"

Results = dict[str, str | None]
"""For the dotted name of each test, the reason of its skip, or None if it has run."""


def read_report(path: Path) -> Results:
    """The tests of one run. An expected failure has run."""
    results: Results = {}
    for case in ElementTree.parse(path).iter("testcase"):  # noqa: S314 - pytest wrote this file
        name = ".".join(filter(None, (case.get("classname"), case.get("name"))))
        skip = case.find("skipped")
        if skip is None or skip.get("type") == "pytest.xfail":
            results[name] = None
        else:
            # For a whole module, only the text has the reason.
            results[name] = skip.get("message" if case.get("classname") else "") or skip.text or ""
    return results


def skipped_tests(reports: Iterable[Results], further: Iterable[Results] = ()) -> dict[str, str]:
    """The tests that a report skips and that no run has carried out. The skips of the ``further`` runs do not count."""
    reports = list(reports)
    carried_out = {name for results in (*reports, *further) for name, reason in results.items() if reason is None}
    skips = {name: reason for results in reports for name, reason in results.items() if reason is not None}
    return {name: reason for name, reason in sorted(skips.items()) if name not in carried_out}


def file_of(test: str, root: Path = ROOT) -> Path:
    """The module of a test, relative to ``root``."""
    parts = test.partition("[")[0].split(".")
    modules = (Path(*parts[:length]).with_suffix(".py") for length in range(1, len(parts) + 1))
    return next(module for module in modules if (root / module).is_file())


def explanation(test: str, reason: str, allowed: Iterable[Mapping[str, str]]) -> str:
    """Why this skip is allowed; "" if it is not."""
    fitting = (each for each in allowed if fnmatchcase(test, each["tests"]) and each["message"] in reason)
    return next((each["reason"] for each in fitting), "")


def summary(skips: Mapping[str, str], allowed: list[Mapping[str, str]]) -> tuple[str, bool]:
    """The list for people, and whether all skips are allowed."""
    groups: dict[str, list[str]] = {}
    for test, reason in skips.items():
        groups.setdefault(explanation(test, reason, allowed), []).append(test)
    unexpected = groups.pop("", [])
    lines = [f"Skipped tests: {len(skips)}"]
    for reason, tests in groups.items():
        lines += [f"\n{reason}", *(f"  {test}" for test in tests)]
    if unexpected:
        lines.append(f"\nFAILED: let these tests run, or add them with a reason to {ALLOWED.relative_to(ROOT)}:")
        lines += [f"  {test}: {skips[test]}" for test in unexpected]
    return "\n".join(lines), not unexpected


def main() -> int:
    """Print the list, or the files."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("reports", nargs="+", type=Path)
    parser.add_argument("--further", action="append", default=[], type=Path, help="a report whose skips do not count")
    parser.add_argument("--files", action="store_true", help="only print the modules that have skipped tests")
    given = parser.parse_args()
    if missing := [str(path) for path in (*given.reports, *given.further) if not path.exists()]:
        sys.exit(f"these reports are missing, so run their stages first: {' '.join(missing)}")
    skips = skipped_tests(map(read_report, given.reports), map(read_report, given.further))
    if given.files:
        print(*sorted({file_of(test) for test in skips}), sep="\n")
        return 0
    text, is_allowed = summary(skips, tomllib.loads(ALLOWED.read_text("utf-8"))["skips"])
    print(text)
    return 0 if is_allowed else 1


if __name__ == "__main__":
    sys.exit(main())
