"""Searches for seeds that violate the guarantee, or shows the events of one seed."""

# ruff: noqa: T201 - this is a command line

from __future__ import annotations

import argparse
import secrets
import sys
import time

from tests.robustness.changes.runner import simulate


def search(first: int, step: int, seconds: float) -> bool:
    runs = failed = checked = 0
    while time.process_time() < seconds:
        seed = first + runs * step
        mesh = simulate(seed)
        runs += 1
        checked += mesh.policies.checked + mesh.bans.checked
        if mesh.violations:
            failed += 1
            print(f"seed {seed}: {mesh.violations[0]}", flush=True)
    print(f"{runs} seeds from {first}, {checked} snapshots and bundles, {failed} seeds failed")
    return not failed


def main() -> bool:
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    parser.add_argument("--seed", type=int, help="show the events of this seed")
    parser.add_argument("--first", type=int, default=secrets.randbelow(10**9), help="the first seed (default: random)")
    parser.add_argument("--step", type=int, default=1, help="2 tries only etcd (even seeds) or only directories")
    parser.add_argument("--seconds", type=float, default=60, help="the most CPU time to use (default: 60)")
    options = parser.parse_args()
    if options.seed is None:
        return search(options.first, options.step, options.seconds)
    mesh = simulate(options.seed)
    print(*mesh.events, *mesh.violations or ["no violation"], sep="\n")
    return not mesh.violations


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
