"""``python -m benchmarks.fleet [--services N] [--sidecars N]``: how long a change takes to all proxies.

A real control plane, with a store of services that have five endpoints each, and so many
sidecars that poll it over real TLS (``sidecars.py``). Then a weight changes in one
VirtualService, several times, and the address of one endpoint; then the control plane is killed
and started again.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from benchmarks.lab import LOAD_CPU, PROXY_CPU, cpu_seconds, resident_kib
from benchmarks.pki import Pki
from benchmarks.sidecars import Fleet
from meshd.control import discovery

SERVICE = """
apiVersion: v1
kind: Service
metadata: {{name: svc{0}}}
spec: {{selector: {{app: svc{0}}}, ports: [{{port: 8080, name: http}}]}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {{name: svc{0}}}
spec: {{host: svc{0}, subsets: [{{name: v1, labels: {{version: v1}}}}, {{name: v2, labels: {{version: v2}}}}]}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {{name: svc{0}}}
spec:
  hosts: [svc{0}]
  http: [{{route: [{{destination: {{host: svc{0}, subset: v1}}, weight: {1}}}, {{destination: {{host: svc{0}, subset: v2}}, weight: {2}}}]}}]
"""
ENDPOINT = """
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {{name: svc{0}-{1}}}
spec: {{address: 10.{1}.{2}.{3}, serviceAccount: svc{0}, labels: {{app: svc{0}, version: v{4}}}}}
"""

AT_ONCE = 250
"""Sidecars that join at a time."""


def documents(number: int, share: int = 50, moved: int = 0) -> str:
    """One service of five endpoints; ``moved`` says where its first one is."""
    ends = (
        ENDPOINT.format(number, at, number // 250 + (moved if at == 1 else 0), number % 250 + 1, at % 2 + 1)
        for at in range(1, 6)
    )
    return SERVICE.format(number, share, 100 - share) + "".join(ends)


class Office:
    """The control plane's process."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.port = 0

    def start(self) -> None:
        """Start it, on a processor of its own."""
        environment = {**os.environ, "HOME": str(self.home), "MESHD_RUNTIME_DIR": str(self.home / "run")}
        where = ("--store", "store", "--listen", f"127.0.0.1:{self.port}", "--console", "off", "--log-level", "error")
        ca = ("--ca-cert", "pki/ca.crt", "--ca-key", "pki/ca.key")
        command = ["taskset", "-c", PROXY_CPU, sys.executable, "-m", "meshd", "control", *where, *ca]
        self.process = subprocess.Popen(command, cwd=self.home, env=environment)
        while not self.port:
            time.sleep(0.05)
            if (found := discovery.find(self.home / "run")) is not None:
                self.port = int(found.url.rpartition(":")[2])

    def worked(self) -> float:
        """Seconds of processor time of the loop that serves."""
        return int(Path(f"/proc/{self.process.pid}/schedstat").read_text(encoding="ascii").split()[0]) / 1e9

    def spent(self) -> tuple[float, float]:
        """The same, and that of all threads."""
        return self.worked(), cpu_seconds(self.process.pid)

    def write(self, text: str) -> float:
        """Put another file in the place of a service's, and say when."""
        new = self.home / ".new"
        new.write_text(text, encoding="utf-8")
        at = time.perf_counter()
        new.replace(self.home / "store" / "svc1.yaml")
        return at


def measure(office: Office, pki: Pki, services: int, sidecars: int, changes: int) -> Iterator[str]:
    """Everything, line by line."""
    accounts = [f"svc{number % services}" for number in range(sidecars)]
    for account in dict.fromkeys(accounts):
        pki.issue(account)
    office.start()
    fleet = Fleet(office.port, office.home / "pki", clock=office.worked)
    fleet.add(accounts[0], "node-0")
    fleet.run(lambda: bool(fleet.had), 120)
    began, spent = time.perf_counter(), office.spent()
    for number, account in enumerate(accounts[1:], 1):
        fleet.add(account, f"node-{number}")
        fleet.run(lambda: fleet.coming < AT_ONCE, 60)
    fleet.run(lambda: not fleet.coming, 60)
    yield f"{sidecars} sidecars joined in {time.perf_counter() - began:.1f} s, {office.spent()[0] - spent[0]:.1f} s of it processor time"
    _settle(fleet)
    fleet.apart = True

    def told(change: Callable[[int], str]) -> str:
        times: list[float] = []
        works: list[float] = []
        loop = beside = 0.0
        received = fleet.received
        for number in range(changes):
            fleet.had.clear()
            fleet.worked.clear()
            before = office.spent()
            at = office.write(change(number))
            fleet.run(lambda: len(fleet.had) >= sidecars, 120)
            # Until everybody waits again.
            _settle(fleet, 0.3)
            loop += office.spent()[0] - before[0]
            _settle(fleet)
            beside += office.spent()[1] - before[1]
            times += [each - at for each in fleet.had]
            works += [each - before[0] for each in fleet.worked]
        return (
            f"after {_shown(times)}, {_shown(works)} of them work of the control plane; "
            f"{loop / changes * 1000:.0f} ms of its processor time to tell all, "
            f"{(beside - loop) / changes * 1000:.0f} ms for what comes after; "
            f"{(fleet.received - received) / changes / sidecars / 1000:.1f} kB for each sidecar"
        )

    yield f"a route changes: {told(lambda number: documents(1, 60 + number))}"
    yield f"an endpoint moves: {told(lambda number: documents(1, 60, 10 + number))}"
    yield f"control plane: {resident_kib(office.process.pid) / 1024:.0f} MiB"
    office.process.kill()
    office.process.wait()
    fleet.had.clear()
    fleet.apart = False
    at = office.write(documents(1, 90))
    office.start()
    fleet.run(lambda: len(fleet.had) >= sidecars, 300)
    yield (
        f"killed and started again: all had a change after {time.perf_counter() - at:.1f} s, "
        f"{office.spent()[0]:.1f} s of it processor time"
    )


def _shown(seconds: list[float]) -> str:
    ordered = sorted(seconds)
    return f"{statistics.median(ordered) * 1000:.0f} ms (99 %: {ordered[int(len(ordered) * 0.99)] * 1000:.0f} ms)"


def _settle(fleet: Fleet, seconds: float = 3.0) -> None:
    """Until nothing has come for so long: registrations make endpoints, and so further versions."""
    quiet, seen = time.perf_counter(), len(fleet.had)

    def settled() -> bool:
        nonlocal quiet, seen
        if len(fleet.had) != seen:
            quiet, seen = time.perf_counter(), len(fleet.had)
        return time.perf_counter() - quiet > seconds

    fleet.run(settled, 600)


def main() -> None:
    """Print the figures."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.fleet", description=__doc__)
    parser.add_argument("--services", type=int, default=1000)
    parser.add_argument("--sidecars", type=int, default=1000)
    parser.add_argument("--changes", type=int, default=5)
    asked = parser.parse_args()
    os.sched_setaffinity(0, {int(LOAD_CPU)})
    with tempfile.TemporaryDirectory() as folder:
        office = Office(Path(folder))
        for each in ("store", "pki"):
            (office.home / each).mkdir()
        for number in range(asked.services):
            (office.home / "store" / f"svc{number}.yaml").write_text(documents(number), encoding="utf-8")
        try:
            for line in measure(office, Pki(office.home / "pki"), asked.services, asked.sidecars, asked.changes):
                print(line, flush=True)
        finally:
            office.process.kill()
            office.process.wait()


if __name__ == "__main__":
    main()
