"""``python -m benchmarks.changes [SERVICES...] [--source NAME]``: what a moved endpoint costs a control plane.

Each service has three endpoints, a route and a rule. The endpoints come from one of ``SOURCES``; one of them changes
its address, is removed, and is added again. The steps are those of a control plane with a sidecar that gets all
services and a gateway that has a route to each, without the network and the disk. The figures are the mean
milliseconds of processor time for a move. ``python -m benchmarks.mesh_size`` measures the whole process.
"""

from __future__ import annotations

import argparse
import gc
import tempfile
from pathlib import Path

from tests.support.builders.large_mesh import SOURCES, Plane

MOVES = 30
STEPS = ("read", "merge", "sidecars", "model", "compile", "encode")


def main() -> None:
    """Measure and print a table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("services", type=int, nargs="*", default=[10, 3000])
    parser.add_argument("--source", choices=SOURCES, action="append")
    arguments = parser.parse_args()
    # A control plane decides itself when to collect, and leaves out the objects of its start.
    gc.disable()
    print(f"{'ms for one move':<17}{'services':>9}" + "".join(f"{step:>9}" for step in (*STEPS, "all")))
    for name in arguments.source or SOURCES:
        for services in arguments.services:
            with tempfile.TemporaryDirectory(prefix="meshd-changes-") as folder:
                plane = Plane(SOURCES[name](Path(folder) / "store", services))
                plane.took.clear()
                for number in range(MOVES):
                    plane.source.move(number)
                    plane.update()
            if len(set(plane.versions)) < MOVES:
                raise SystemExit("the moves have not changed the snapshots")
            means = [plane.took[step] / MOVES for step in STEPS]
            print(f"{name:<17}{services:>9}" + "".join(f"{each:9.2f}" for each in (*means, sum(means))), flush=True)
            del plane
            gc.collect()


if __name__ == "__main__":
    main()
