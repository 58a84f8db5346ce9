"""Decides which modules ``mutants.py`` mutates, and what its results mean. Pure, and usable without mutmut."""

from __future__ import annotations

import collections
from collections.abc import Collection, Iterable
from pathlib import PurePath

# mutmut's exit codes.
SURVIVED = 0
CAUGHT = 1
NO_TESTS = 33
SUSPICIOUS = 35
TIMEOUT = 36

MAX_WAIT_TIME = 0.5
"""A test that has waited for more seconds may have missed a real deadline."""


def may_be_load(exit_code: int, wait_time: float) -> bool:
    """Whether a busy machine could have caused a failure. It also increases the processor time of a test."""
    return exit_code == TIMEOUT or wait_time >= MAX_WAIT_TIME


def select_modules(modules: Iterable[str], paths: Iterable[str]) -> list[str]:
    """The files of modules that are one of the paths, or are below one."""
    wanted = set(map(PurePath, paths))
    return [module for module in modules if wanted & {PurePath(module), *PurePath(module).parents}]


def select_entries(entries: Iterable[str], modules: Iterable[str]) -> set[str]:
    """The entries for harmless mutants in these files."""
    prefixes = tuple(module.removesuffix("py").replace("/", ".") for module in modules)
    return {entry for entry in entries if entry.startswith(prefixes)}


def judge(
    results: Iterable[tuple[str, int | None]], entries: Collection[str]
) -> tuple[collections.Counter[str], list[str]]:
    """Count the results by their kind, and list the problems that fail the run.

    Args:
        results: The description of each mutant, with its exit code if it was tried.
        entries: The descriptions of harmless mutants, and the names of functions that have only such mutants.
    """
    counts, problems = collections.Counter(), []
    caught, needed = set(), set()
    for change, exit_code in results:
        matching = {entry for entry in (change, change.partition(":")[0]) if entry in entries}
        # Many listed mutants only cost time. Whether they exceed a time limit depends on the machine.
        if exit_code == CAUGHT or (exit_code == TIMEOUT and not matching):
            counts["caught"] += 1
            caught |= matching
            continue
        # Equal lines of one function share their entry, so one survivor is enough to keep it.
        needed |= matching
        if exit_code is None:
            counts["not tried"] += 1
        elif exit_code not in (SURVIVED, NO_TESTS, TIMEOUT):
            counts["crashed"] += 1
            problems.append(f"The process ended with status {exit_code}, but no test failed: {change}")
        elif matching:
            counts["harmless"] += 1
        else:
            counts["survived"] += 1
            problems.append(change)
    for entry in sorted(set(entries) - needed):
        if entry in caught:
            problems.append(f"A test catches this mutant, so remove it from mutants.toml: {entry}")
        else:
            problems.append(f"No mutant matches this entry of mutants.toml: {entry}")
    if counts["not tried"]:
        problems.append("The run has ended before all mutants were tried.")
    return counts, problems
