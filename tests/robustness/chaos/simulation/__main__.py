"""Searches for seeds that violate a guarantee, or shows the events of one seed."""

# ruff: noqa: T201 - this is a command line

from __future__ import annotations

import argparse
import gc
import math
import secrets
import sys
import time
from collections import defaultdict

import attrs

from tests.robustness.chaos.simulation.generation import generate
from tests.robustness.chaos.simulation.runner import repeat_command, simulate
from tests.robustness.chaos.simulation.scenario import TICK


def show(seed: int, *, sockets: bool, shared: bool) -> bool:
    scenario, history = (
        generate(seed, sockets=sockets),
        simulate(seed, sockets=sockets, shared=shared, access_logs=True),
    )
    print(scenario.setup, scenario.buffers, sep="\n")
    for limits in (scenario.limits, scenario.http_limits):
        print(attrs.asdict(limits, filter=lambda field, value: value != field.default))
    for client in scenario.clients:
        calls = ", ".join(f"call {call.number} ({call.kind}, {call.script.framing})" for call in client.calls)
        print(f"{client.protocol} client{' that ignores GOAWAY' * client.ignores_goaway}: {calls}")
    for moment, actor, event in history.events:
        print(f"tick {moment / TICK:<8.6g} {actor}: {event}")
    print(*history.violations or ["no violation"], sep="\n")
    return not history.violations


def search(first: int, count: float, seconds: float, *, sockets: bool, shared: bool) -> bool:
    failures, seed, started = defaultdict(list), first, time.process_time()
    while seed - first < count and time.process_time() - started < seconds:
        try:
            violations = simulate(seed, sockets=sockets, shared=shared).violations
        except (KeyboardInterrupt, BaseExceptionGroup):
            # Trio puts Ctrl-C into a group. All errors become violations.
            break
        if violations:
            # The other violations of a run are often consequences of the first.
            kind = f"{violations[0].check}: {violations[0].problem}"
            if kind not in failures:
                print(f"{kind}\n    {repeat_command(seed, sockets=sockets, shared=shared)}", flush=True)
            failures[kind].append(seed)
        seed += 1
    failed = sum(map(len, failures.values()))
    print(f"{seed - first} seeds from {first}, {time.process_time() - started:.0f} s of CPU time, {failed} failed")
    for kind, seeds in sorted(failures.items()):
        print(f"{len(seeds):6} {kind}:", *seeds[:8])
    return not failures


def main() -> bool:
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    parser.add_argument("--seed", type=int, help="show the events of this seed")
    parser.add_argument("--first", type=int, default=secrets.randbelow(10**9), help="the first seed (default: random)")
    parser.add_argument("--count", type=int, default=math.inf, help="the most seeds to try")
    parser.add_argument("--seconds", type=float, default=60, help="the most CPU time to use (default: 60)")
    parser.add_argument("--sockets", action="store_true", help="use real sockets")
    parser.add_argument("--shared", action="store_true", help="the same, and the proxies call each other in memory")
    options = parser.parse_args()
    network = {"sockets": options.sockets or options.shared, "shared": options.shared}
    if options.seed is not None:
        return show(options.seed, **network)
    gc.freeze()
    gc.set_threshold(20_000, 20, 20)
    return search(options.first, options.count, options.seconds, **network)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
