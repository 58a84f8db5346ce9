"""``python -m benchmarks.up PACKAGE...``: the CPU time and the memory of ``meshd up`` until its processes respond (Linux).

Each argument is a directory with the package ``meshd``, such as a checkout. They take turns, and the first one is the
baseline. The figures count all of meshd's processes, but not the applications.
"""

from __future__ import annotations

import argparse
import http.client
import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benchmarks.launch import environment

SERVER = """\
import os, socket
server = socket.create_server(("127.0.0.1", int(os.environ["PORT"])))
while True:
    with server.accept()[0] as client:
        if client.recv(65536):
            client.sendall(b"HTTP/1.1 200 OK\\r\\ncontent-length: 0\\r\\nconnection: close\\r\\n\\r\\n")
"""
START_TIMEOUT = 300.0
SETTLE_TIME = 20.0
"""Seconds between the start and the idle time."""


class Cost(NamedTuple):
    """The result of one start."""

    seconds: float
    megabytes: float
    idle_share: float


def cpu_time(pid: int) -> float:
    """The seconds of a process and of its ended children."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    # This is the clock of clock_getcpuclockid(3), which is more exact than the fields.
    return time.clock_gettime(~pid << 3 | 2) + (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def memory(pid: int) -> int:
    """The proportional set size in KiB."""
    return int(Path(f"/proc/{pid}/smaps_rollup").read_text().partition("\nPss:")[2].split()[0])


def wait_responses(up: subprocess.Popen[bytes], log: Path, count: int) -> None:
    """Call each process through the gateway."""
    deadline = time.monotonic() + START_TIMEOUT
    while not (found := re.search(r"\.localhost:(\d+)/", log.read_text())):
        if up.poll() is not None or time.monotonic() > deadline:
            sys.exit(f"meshd up has not started:\n{log.read_text()}")
        time.sleep(0.05)
    for number in range(count):
        connection = http.client.HTTPConnection("127.0.0.1", int(found[1]))
        connection.request("GET", "/", headers={"host": f"p{number}.localhost"})
        if (status := connection.getresponse().status) != 200:
            sys.exit(f"p{number} responds with {status}")
        connection.close()


def measure(package: Path, count: int, idle_time: float) -> Cost:
    """One start with this many lines."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "server.py").write_text(SERVER)
        lines = (f"p{number}: {sys.executable} -S server.py\n" for number in range(count))
        (folder / "Procfile").write_text("".join(lines))
        command = [sys.executable, "-P", "-m", "meshd", "up", "--port", "127.0.0.1:0"]
        environ = environment(folder) | {"PYTHONPATH": str(package.absolute())}
        with (
            (folder / "log").open("wb") as log,
            subprocess.Popen(command, cwd=folder, env=environ, stdout=log, stderr=log) as up,
        ):
            try:
                wait_responses(up, folder / "log", count)
                pids = [up.pid, *map(int, Path(f"/proc/{up.pid}/task/{up.pid}/children").read_text().split())]
                return Cost(sum(map(cpu_time, pids)), sum(map(memory, pids)) / 1024, measure_idle(pids, idle_time))
            finally:
                up.terminate()


def measure_idle(pids: list[int], idle_time: float) -> float:
    """The share of a CPU that these processes need without requests."""
    if not idle_time:
        return 0.0
    time.sleep(SETTLE_TIME)
    before = sum(map(cpu_time, pids))
    time.sleep(idle_time)
    return (sum(map(cpu_time, pids)) - before) / idle_time


def main() -> None:
    """Print the medians for each number of lines and each package."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("packages", nargs="+", metavar="PACKAGE", type=Path)
    parser.add_argument("--lines", nargs="+", type=int, default=[1, 3, 30], help="the sizes of the Procfile")
    parser.add_argument("--starts", type=int, default=3)
    parser.add_argument("--idle", type=float, default=0.0, metavar="SECONDS", help="also measure without requests")
    arguments = parser.parse_args()
    for package in arguments.packages:
        if not (package / "meshd/__init__.py").exists():
            sys.exit(f"{package} has no package meshd")
        # The first start writes the caches of the modules.
        measure(package, 1, 0.0)
    for count in arguments.lines:
        rounds = [
            [measure(package, count, arguments.idle) for package in arguments.packages] for _ in range(arguments.starts)
        ]
        costs = [Cost(*map(median, zip(*starts, strict=True))) for starts in zip(*rounds, strict=True)]
        for package, cost in zip(arguments.packages, costs, strict=True):
            text = f"{cost.seconds:.2f} s ({cost.seconds / costs[0].seconds:.2f})"
            text += f", {cost.megabytes:.0f} MB ({cost.megabytes / costs[0].megabytes:.2f})"
            if arguments.idle:
                text += f", idle {cost.idle_share:.1%} of a CPU"
            print(f"{count:3} lines, {package}: {text}", flush=True)


if __name__ == "__main__":
    main()
