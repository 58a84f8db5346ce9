"""``python -m benchmarks.growth``: the cost of every command and console route, in meshes of several shapes and sizes.

A cell has the CPU seconds and the peak MiB of the command, and after "+" those of the control plane. In parentheses
are the control plane's seconds for the same question again. Below a row, "BREAKS" names each rule that it breaks.

The last table has the CPU time of a request to a gateway whose sites each have a rule.
"""

from __future__ import annotations

import argparse
import re
import signal
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from benchmarks.growth import sites
from benchmarks.growth.lab import Lab
from benchmarks.growth.rows import NOT_TIMED, ROWS, Row, missing
from benchmarks.growth.rules import Result, broken_rules
from tests.support.builders.shapes import SHAPES, Inputs


def cell(result: Result) -> str:
    """The figures of a row in one mesh."""
    cost = result.first
    command = f"{cost.command:.2f} s {cost.command_memory:.0f} M" if cost.command_memory else ""
    control = f"+ {cost.control:.2f} s {cost.control_memory:.0f} M" if cost.control_memory else ""
    again = f"({result.again.control:.2f})" if result.again else ""
    return f"{command:>14} {control:<15} {again:<7}"


def measure(shape: str, sizes: Sequence[int], rows: Sequence[Row], seed: int) -> int:
    """Print the table of one shape. Return the number of rows that break a rule."""
    print(f"\n{shape:<48}", *(f"{size:^38}" for size in sizes), sep="|", flush=True)
    failures = 0
    with tempfile.TemporaryDirectory(prefix="meshd-growth-") as folder:
        # The meshes run one after the other, so each row is complete when the largest has run it.
        results: list[dict[int, Result]] = [{} for _ in rows]
        for size in sizes:
            with Lab(Path(folder, str(size)), Inputs(SHAPES[shape], size, seed)) as lab:
                for row, found in zip(rows, results, strict=True):
                    found[size] = lab.run(row)
                    if size == sizes[-1]:
                        failures += report(row, found, shape)
    return failures


def report(row: Row, results: dict[int, Result], shape: str) -> bool:
    """Print a row. Return whether it breaks a rule."""
    is_one_resource = row.is_one_resource and not SHAPES[shape].grows_one_service
    broken = list(broken_rules(results, is_one_resource=is_one_resource))
    print(f"{row.text[:48]:<48}", *map(cell, results.values()), sep="|", flush=True)
    for rule in broken:
        print(f"    BREAKS: {rule}", flush=True)
    return bool(broken)


def main() -> None:
    """Measure and print. The exit code is 1 if a row breaks a rule."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended"))
    parser = argparse.ArgumentParser(prog="python -m benchmarks.growth", description=__doc__)
    parser.add_argument("--only", default="", metavar="PATTERN", help="a regular expression that selects rows")
    parser.add_argument("--shapes", nargs="+", choices=SHAPES, default=list(SHAPES))
    parser.add_argument("--sizes", nargs="+", type=int, default=[20, 200, 2000])
    parser.add_argument("--sites", nargs="*", type=int, default=[10, 1000], help="the sizes of the last table")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--list", action="store_true", help="print the rows, and what is not timed")
    options = parser.parse_args()
    if subjects := missing():
        sys.exit(f"benchmarks/growth/rows.py needs a row or a reason for: {', '.join(subjects)}")
    rows = [row for row in ROWS if re.search(options.only, row.text)]
    site_rows = [name for name in sites.RULES if re.search(options.only, f"sites: {name}")]
    if not rows and not site_rows:
        parser.error("--only selects no row: see --list")
    if options.list:
        print(*(row.text for row in rows), *(f"sites: {name}" for name in site_rows), sep="\n")
        print(*(f"not timed: {name}: {why}" for name, why in NOT_TIMED.items()), sep="\n")
        return
    failures = sum(measure(shape, sorted(set(options.sizes)), rows, options.seed) for shape in options.shapes if rows)
    if site_rows and options.sites:
        failures += sites.measure(site_rows, sorted(set(options.sites)))
    print(f"\nrows that break a rule: {failures}")
    sys.exit(bool(failures))


if __name__ == "__main__":
    main()
