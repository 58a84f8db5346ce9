"""Checks the rules of flake8-async that ruff does not have: `python -m tools.async_rules meshd`.

The command of flake8-async takes half a second for each file, because a few of its rules need a concrete syntax tree.
meshd uses only rules that need an abstract tree. Ruff has one of them (ASYNC100), and this module has the other
(ASYNC101).
"""

from __future__ import annotations

import ast
import functools
import sys
from argparse import ArgumentParser
from collections.abc import Iterator
from pathlib import Path

from flake8_async import Plugin
from flake8_async.base import Options
from flake8_async.runner import Flake8AsyncRunner

RULES = "ASYNC102,ASYNC103,ASYNC104,ASYNC119"
SCOPES = ("open_nursery", "CancelScope", "move_on_", "fail_a")
MAY_YIELD = ("contextmanager", "asynccontextmanager", "fixture")
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)


def broken(source: str) -> list[str]:
    """The violations of a module, each with its line."""
    if "trio" not in source and "async " not in source:
        return []
    tree = ast.parse(source)
    found = [str(error) for error in Flake8AsyncRunner.run(tree, _options())]
    return found + [f"{line}: ASYNC101 `yield` inside a nursery or cancel scope" for line in _yields_in_scopes(tree)]


@functools.cache
def _options() -> Options:
    parser = ArgumentParser()
    Plugin.add_options(parser)
    Plugin.parse_options(parser.parse_args([f"--enable={RULES}"]))
    return Plugin.from_source("").options


def _yields_in_scopes(tree: ast.AST, *, unsafe: bool = False, allowed: bool = False) -> Iterator[int]:
    """Only a context manager may do this. In other functions, it breaks the order of Trio's scopes."""
    for node in ast.iter_child_nodes(tree):
        if isinstance(node, FUNCTIONS):
            decorators = [] if isinstance(node, ast.Lambda) else map(ast.unparse, node.decorator_list)
            manages = any(name.partition("(")[0].rpartition(".")[2] in MAY_YIELD for name in decorators)
            yield from _yields_in_scopes(node, allowed=manages)
            continue
        if unsafe and isinstance(node, ast.Yield):
            yield node.lineno
        scope = isinstance(node, ast.With | ast.AsyncWith) and any(
            name in ast.unparse(item.context_expr) for item in node.items for name in SCOPES
        )
        yield from _yields_in_scopes(node, unsafe=unsafe or (scope and not allowed), allowed=allowed)


def main() -> int:
    """Checks the modules and the directories on the command line."""
    wrong = [
        f"{path}:{each}"
        for given in map(Path, sys.argv[1:])
        for path in (sorted(given.rglob("*.py")) if given.is_dir() else [given])
        for each in broken(path.read_text(encoding="utf-8"))
    ]
    sys.stdout.writelines(f"{each}\n" for each in wrong)
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
