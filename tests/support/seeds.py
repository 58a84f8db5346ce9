"""The seeds of random tests: a few fixed ones, and those that ``MESHD_SEEDS=FIRST-LAST`` asks for."""

import os
import re

import pytest


def parse_seeds(text):
    if not text:
        return range(0)
    match = re.fullmatch(r"(\d+)(?:-(\d+))?", text)
    if match:
        first = int(match[1])
        last = int(match[2] or first)
        if first <= last:
            return range(first, last + 1)
    raise pytest.UsageError(f"MESHD_SEEDS={text} is invalid: write one seed or a range, such as 1000-1099")


MORE_SEEDS = parse_seeds(os.environ.get("MESHD_SEEDS", ""))


def more_seeds():
    """Further values for a test with one seed in each case."""
    return [pytest.param(seed, marks=pytest.mark.long) for seed in MORE_SEEDS]


def more_ranges(size):
    """Further values for a test with up to ``size`` seeds in each case."""
    ranges = [MORE_SEEDS[start : start + size] for start in range(0, len(MORE_SEEDS), size)]
    return [pytest.param(seeds, marks=pytest.mark.long) for seeds in ranges]


def range_id(seeds):
    return f"{seeds.start}-{seeds.stop - 1}"
