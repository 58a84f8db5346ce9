"""The modules, functions and tests that ``tools/mutants.toml`` names exist. mutmut ignores a module that has moved."""

import functools
import re
import tomllib
from pathlib import Path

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


def test_the_paths_exist():
    patterns = [*MUTMUT["only_mutate"], *MUTMUT["also_copy"], *LISTS["tests"]["paths"]]
    assert [pattern for pattern in patterns if not any(ROOT.glob(pattern))] == []


def test_the_selected_functions_exist():
    selected = [(path, name) for path, names in LISTS["only_functions"].items() for name in names.split()]
    assert [(path, name) for path, name in selected if name not in mutated_modules().get(path, ())] == []


def is_mutated(function: str) -> bool:
    """Whether a mutated module has this ``module.function`` or ``module.Class.method``."""
    parts = function.split(".")
    return any(set(parts[end:]) <= mutated_modules().get("/".join(parts[:end]) + ".py", set()) for end in (-1, -2))


def test_the_functions_of_harmless_mutants_exist():
    functions = {line.partition(":")[0] for group in LISTS["harmless"] for line in group["mutants"].splitlines()}
    assert sorted(function for function in functions if not is_mutated(function)) == []
