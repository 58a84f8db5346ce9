"""A gateway and two sidecars take random changes under steady requests, with the real thresholds.

It fails if a process restarts, an answer is wrong, or the memory of a process does not level off.
"""

# ruff: noqa: T201
from __future__ import annotations

import argparse
import gc
import logging
import os
import sys
import tempfile
from contextlib import closing
from itertools import islice
from pathlib import Path

import trio

from meshd.app.envoy.old_streams import MAX_STREAM_AGE
from meshd.app.process.runtime import open_dependencies
from tests.robustness.sizes.meshes import ProcessMesh
from tests.robustness.sizes.model import KINDS
from tests.robustness.sizes.scenario import Scenario
from tests.robustness.sizes.thresholds import PROXIES

CHANGES, ENVOY_CHANGES = 500, 300
ROUNDS = 10
"""Requests stay open for a round, and the memory is measured after it."""
LAST_ROUNDS = 3
MAX_GROWTH = 1.05
"""Of the last rounds over the peak of the earlier ones."""
ENVOY_ROUNDS = (ROUNDS - LAST_ROUNDS, ROUNDS)
"""Envoy keeps each replaced listener for ten minutes, so its memory follows the random number of recent changes.
It is measured only after these rounds, once those listeners have ended."""
ENVOY_PAUSE = MAX_STREAM_AGE + 30


def find_process_problems(samples):
    """``samples`` has the memory of all processes, by the number of finished rounds."""
    first = samples[0]
    if any(sample.keys() != first.keys() for sample in samples.values()):
        return [f"a process has restarted: {list(first)} became {list(samples[ROUNDS])}"]
    problems = []
    for name in first:
        print(f"{name:28} MiB", *(f"{sample[name] / 1024:6.1f}" for sample in samples.values()))
        peak = max(sample[name] for rounds, sample in samples.items() if rounds <= ROUNDS - LAST_ROUNDS)
        if samples[ROUNDS][name] > MAX_GROWTH * peak:
            problems.append(f"the memory of {name} still grows")
    return problems


def shuffled_kinds(rng):
    while True:
        yield from rng.sample(KINDS, len(KINDS))


async def change_often(mesh, options):
    scenario = Scenario(mesh, options.seed, rarity=options.rarity)
    await scenario.start(options.services)
    await scenario.check_all_services()
    kinds = shuffled_kinds(scenario.rng)
    samples, started = {0: await mesh.measure_memory()}, trio.current_time()
    async with scenario.send_steadily(0.1):
        for rounds in range(1, ROUNDS + 1):
            async with scenario.hold_requests():
                for kind in islice(kinds, options.changes // ROUNDS):
                    scenario.model.change(kind)
                    await scenario.check_change(kind)
            if mesh.mode != "envoy":
                samples[rounds] = await mesh.measure_memory()
            elif rounds in ENVOY_ROUNDS:
                # Each limit has a listener of its own in Envoy, and their number varies.
                scenario.model.remove_limits()
                await mesh.wait_applied()
                await trio.sleep(ENVOY_PAUSE)
                samples[rounds] = await mesh.measure_memory()
            print(
                f"{len(scenario.steps) - 1} changes in {trio.current_time() - started:.0f} s,",
                f"{scenario.steady_requests} steady requests, {len(scenario.failures)} wrong answers",
                flush=True,
            )
    await scenario.check_all_services()
    await scenario.compare_with_new_proxies()
    bugs = [f"{name} has logged a traceback" for name, proxy in mesh.proxies.items() if "Traceback" in proxy.text]
    return find_process_problems(samples) + bugs + scenario.failures


async def run(home, options):
    os.environ["SSL_CERT_FILE"] = str(home / "issuer-ca.pem")
    async with open_dependencies() as deps, trio.open_nursery() as nursery:
        with closing(ProcessMesh(options.mode, home, deps, nursery)) as mesh:
            problems = await change_often(mesh, options)
        nursery.cancel_scope.cancel()
    return problems


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mode", choices=PROXIES)
    parser.add_argument("--services", type=int, default=200)
    parser.add_argument("--changes", type=int)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rarity", type=int, default=20, help="one in so many services has a TLS server")
    options = parser.parse_args()
    if options.changes is None:
        options.changes = ENVOY_CHANGES if options.mode == "envoy" else CHANGES
    gc.set_threshold(50_000, 20, 20)
    # The control plane would log findings about each short-lived certificate.
    logging.getLogger("meshd.app").setLevel(logging.CRITICAL)
    with tempfile.TemporaryDirectory(prefix="meshd-sizes-") as home:
        problems = trio.run(run, Path(home), options)
    print("\n".join(problems[:50]) or "No process has restarted, all answers were right, and the memory levels off.")
    return bool(problems)


if __name__ == "__main__":
    sys.exit(main())
