"""The rules of ``make mutants``, and the names in ``tools/mutants.toml``. mutmut ignores a module that has moved."""

import functools
import re
import tomllib
from pathlib import Path

import pytest

from tests.support.features import needs_all_features
from tools.mutant_rules import CAUGHT, NO_TESTS, SURVIVED, TIMEOUT, judge, may_be_load, select_entries, select_modules

ROOT = Path(__file__).parents[2]
LISTS = tomllib.loads((ROOT / "tools/mutants.toml").read_text("utf-8"))
MUTMUT = LISTS["mutmut"]


@functools.cache
def mutated_modules() -> dict[str, set[str]]:
    """The names of the classes and functions in each mutated file."""
    paths = (path for pattern in MUTMUT["only_mutate"] for path in ROOT.glob(pattern) if path.suffix == ".py")
    return {
        str(path.relative_to(ROOT)): set(re.findall(r"(?:class|def) (\w+)", path.read_text("utf-8"))) for path in paths
    }


@needs_all_features
def test_the_paths_exist():
    patterns = [*MUTMUT["only_mutate"], *MUTMUT["also_copy"], *LISTS["tests"]["paths"]]
    assert [pattern for pattern in patterns if not any(ROOT.glob(pattern))] == []


@needs_all_features
def test_the_selected_functions_exist():
    selected = [(path, name) for path, names in LISTS["only_functions"].items() for name in names.split()]
    assert [(path, name) for path, name in selected if name not in mutated_modules().get(path, ())] == []


def is_mutated(function: str) -> bool:
    """Whether a mutated module has this ``module.function`` or ``module.Class.method``."""
    parts = function.split(".")
    return any(set(parts[end:]) <= mutated_modules().get("/".join(parts[:end]) + ".py", set()) for end in (-1, -2))


@needs_all_features
def test_the_functions_of_harmless_mutants_exist():
    functions = {line.partition(":")[0] for group in LISTS["harmless"] for line in group["mutants"].splitlines()}
    assert sorted(function for function in functions if not is_mutated(function)) == []


CHANGE = "meshd.a.check: if denied: => if False:"


@pytest.mark.parametrize(
    ("exit_codes", "entries", "problem"),
    [
        ([CAUGHT, TIMEOUT], [], ""),
        ([SURVIVED], [], CHANGE),
        ([NO_TESTS], [], CHANGE),
        ([SURVIVED], [CHANGE], ""),
        ([SURVIVED], ["meshd.a.check"], ""),
        ([TIMEOUT], [CHANGE], ""),
        ([CAUGHT, SURVIVED], [CHANGE], ""),
        ([CAUGHT], [CHANGE], "A test catches"),
        ([], [CHANGE], "No mutant matches"),
        ([-11], [CHANGE], "The process ended"),
        ([None], [CHANGE], "The run has ended"),
    ],
)
def test_what_fails_a_run(exit_codes, entries, problem):
    _, problems = judge([(CHANGE, exit_code) for exit_code in exit_codes], entries)
    assert len(problems) == bool(problem)
    assert "".join(problems).startswith(problem)


def test_a_run_for_some_modules_ignores_the_entries_of_the_others():
    modules = select_modules(["meshd/a.py", "meshd/ab.py", "meshd/c/d.py", "meshd/cd.py"], ["meshd/a.py", "./meshd/c/"])
    assert modules == ["meshd/a.py", "meshd/c/d.py"]
    assert select_entries([CHANGE, "meshd.ab.check"], modules) == {CHANGE}


def test_only_a_prompt_failure_counts_without_a_second_attempt():
    assert not may_be_load(CAUGHT, wait_time=0.1)
    assert may_be_load(CAUGHT, wait_time=1)
    assert may_be_load(TIMEOUT, wait_time=0)
