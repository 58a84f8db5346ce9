"""``python -m benchmarks.analysis``: how long ``meshd analyze`` takes, and how much memory.

Every run is a new process, from the first import to the last line of the
report, over files as a person keeps them, ten services a file: Service,
VirtualService with three rules, DestinationRule with two subsets,
AuthorizationPolicy, two Deployments. Once more with the 10,000 documents
written in another style (flow, quotes, anchors), which takes the whole YAML
parser. Medians of the runs; goals and floors are beside them.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import attrs

from tests.support.builders.shapes import service_documents

MIB = 1 << 20

SERVICES_A_FILE = 10


@attrs.frozen
class Case:
    """One mesh to analyze. Seconds and MiB; ``floor`` must be kept, ``goal`` is aimed at."""

    name: str
    services: int
    goal: float
    floor: float
    memory: float
    usual: bool = True
    """Block style; else a mixture that no quick reader takes."""


CASES = (
    Case("1,000 VirtualServices with what belongs to them", 1000, 3.0, 4.0, 600.0),
    Case("10,000 documents", 1667, 8.0, 12.0, 600.0),
    Case("10,000 documents in another style of YAML", 1667, 8.0, 12.0, 600.0, usual=False),
)


@attrs.frozen
class Run:
    """One process."""

    seconds: float
    cpu: float
    memory: float
    findings: int
    status: int


def write(folder: Path, services: int, *, usual: bool = True) -> int:
    """Write a mesh, ten services a file; the number of its documents."""
    count = 0
    for start in range(0, services, SERVICES_A_FILE):
        numbers = range(start, min(start + SERVICES_A_FILE, services))
        texts = [text for number in numbers for text in service_documents(number, usual=usual)]
        count += len(texts)
        (folder / f"services-{start:05d}.yaml").write_text("---\n".join(texts), encoding="utf-8")
    return count


def run(folder: Path) -> Run:
    """One cold ``meshd analyze``."""
    command = [sys.executable, "-m", "meshd", "analyze", str(folder), "-o", "json"]
    began = time.perf_counter()
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        output = process.stdout.read()
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
    seconds = time.perf_counter() - began
    cpu = usage.ru_utime + usage.ru_stime
    findings = json.loads(output) if output else []
    return Run(seconds, cpu, usage.ru_maxrss * 1024 / MIB, len(findings), process.returncode)


def main() -> None:
    """Measure and print a table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.analysis", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    rounds = parser.parse_args().rounds
    print(
        f"{'mesh':<50}{'documents':>10}{'wall s':>9}{'cpu s':>8}{'goal':>7}{'floor':>7}{'MiB':>7}{'goal':>6}{'findings':>10}"
    )
    for case in CASES:
        with tempfile.TemporaryDirectory(prefix="meshd-analyzing-") as name:
            count = write(Path(name), case.services, usual=case.usual)
            runs = [run(Path(name)) for _ in range(rounds)]
        wall, cpu, memory = (
            statistics.median(getattr(each, field) for each in runs) for field in ("seconds", "cpu", "memory")
        )
        print(
            f"{case.name:<50}{count:>10}{wall:>9.2f}{cpu:>8.2f}{case.goal:>7.1f}{case.floor:>7.1f}"
            f"{memory:>7.0f}{case.memory:>6.0f}{runs[0].findings:>10}"
        )


if __name__ == "__main__":
    main()
