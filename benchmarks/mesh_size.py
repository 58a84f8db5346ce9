"""``python -m benchmarks.mesh_size [--services N ...] [--starts N]``: what one sidecar costs in meshes of several sizes.

Each size has a real control plane. Each service has three endpoints, a VirtualService and a DestinationRule, and there
is no Sidecar resource. In each round, one real sidecar starts in every mesh with an empty state directory, and calls a
service. Then an endpoint of a service that it never calls moves 20 times.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from http.client import HTTPConnection
from http.server import ThreadingHTTPServer
from pathlib import Path

from benchmarks.lab import free_port, process_seconds, resident_kib
from benchmarks.startup import MESHD, Application
from meshd.control import discovery
from tests.support.builders.large_mesh import CALLED, name_of, port_of, service_text

MOVES = 20
PATIENCE = 600.0
"""Seconds for one step."""
UNITS = {
    "memory": "MB",
    "start": "ms",
    "sidecar, 20 moves": "ms",
    "control plane, 20 moves": "ms",
    "first call of all, extra": "ms",
    "first call of a service, extra": "ms",
    "first call of all, extra processor time": "ms",
    "first call of a service, extra processor time": "ms",
}
"""The figures of a round. The start and the moves are processor time."""


class Server(Application):
    """The application of the services that answer."""

    disable_nagle_algorithm = True


def until(holds: Callable[[], object], process: subprocess.Popen[bytes], log: Path) -> None:
    """Wait for a condition without a request to the process, which would cost it time."""
    deadline = time.monotonic() + PATIENCE
    while not holds():
        if process.poll() is not None or time.monotonic() > deadline:
            sys.exit(f"no progress: {process.args}\n{log.read_text()[-2000:]}")
        time.sleep(0.01)


def settle(pid: int) -> None:
    """Wait until a process has no more work."""
    before, deadline = -1.0, time.monotonic() + PATIENCE
    while time.monotonic() < deadline:
        now = process_seconds(pid)
        waits = Path(f"/proc/{pid}/stat").read_text(encoding="ascii").rpartition(")")[2].split()[0] == "S"
        if now - before < 0.005 and waits:
            return
        before = now
        time.sleep(0.5)


class Mesh:
    """A control plane with its store."""

    def __init__(self, home: Path, services: int, applications: list[int]) -> None:
        self.home, self.services, self._applications = home, services, applications
        self._moved = 0
        (home / "store").mkdir(parents=True)
        for number in range(services):
            (home / "store" / f"{number}.yaml").write_text(service_text(number, applications), encoding="utf-8")

    @contextlib.contextmanager
    def run(self, name: str, *arguments: str) -> Iterator[tuple[subprocess.Popen[bytes], Path]]:
        """Run a meshd command in this mesh. The result has its log."""
        own = {"HOME": str(self.home), "MESHD_RUNTIME_DIR": str(self.home / "run")}
        environment = {"PYTHONPATH": str(Path(__file__).parents[1]), **os.environ, **own}
        # An installed meshd has its bytecode.
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        log = self.home / f"{name}.log"
        with log.open("wb") as output:
            command = [*MESHD, name, *arguments]
            process = subprocess.Popen(command, cwd=self.home, env=environment, stdout=output, stderr=output)
        try:
            yield process, log
        finally:
            process.kill()
            process.wait()

    @contextlib.contextmanager
    def control_plane(self) -> Iterator[None]:
        """Run the control plane, and print what its start and its first sidecar cost."""
        with self.run("control", "--store", "store", "--listen", "127.0.0.1:0", "--console", "off") as (process, log):
            self._control = process.pid
            until(lambda: discovery.find(self.home / "run"), process, log)
            settle(process.pid)
            seconds, memory = process_seconds(process.pid), resident_kib(process.pid)
            with self.sidecar() as (_, _, connection):
                call(connection, 0)
                settle(process.pid)
            print(
                f"{self.services} services: the control plane needs {seconds:.1f} s and {memory / 1024:.0f} MB to start,"
                f" and {process_seconds(process.pid) - seconds:.1f} s and {(resident_kib(process.pid) - memory) / 1024:.0f} MB"
                " more for its first sidecar",
                flush=True,
            )
            yield

    @contextlib.contextmanager
    def sidecar(self) -> Iterator[tuple[subprocess.Popen[bytes], Path, HTTPConnection]]:
        """Run a new sidecar until it is ready. The result has a connection to its outbound port."""
        port, state = free_port(), tempfile.mkdtemp(dir=self.home)
        servers = ("--admin", "off", "--health", "off", "--stats", "off", "--access-log", "off")
        arguments = ("--service", "client", "--outbound", f"127.0.0.1:{port}", "--state", state, *servers)
        with self.run("sidecar", *arguments) as (process, log):
            until(lambda: b" ready pid=" in log.read_bytes(), process, log)
            with contextlib.closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
                connection.connect()
                connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                yield process, log, connection

    def round(self) -> dict[str, float]:
        """Start a sidecar, and measure each of ``UNITS``."""
        with self.sidecar() as (process, log, connection):
            # A sidecar saves its configuration when it is already ready.
            settle(process.pid)
            start = process_seconds(process.pid)
            extra, work = zip(*(first_call(connection, number, process.pid) for number in range(CALLED)), strict=True)
            start += work[0]
            settle(self._control)
            before = process_seconds(process.pid), process_seconds(self._control)
            for _ in range(MOVES):
                applied = log.read_bytes().count(b"configuration applied")
                self._move()
                until(lambda n=applied: log.read_bytes().count(b"configuration applied") > n, process, log)
            time.sleep(0.2)
            sidecar = process_seconds(process.pid) - before[0]
            settle(self._control)
            calls = (extra[0], statistics.median(extra[1:]), work[0], statistics.median(work[1:]))
            times = (start, sidecar, process_seconds(self._control) - before[1], *calls)
            return dict(zip(UNITS, (resident_kib(process.pid) / 1024, *(each * 1000 for each in times)), strict=True))

    def _move(self) -> None:
        self._moved += 1
        new = self.home / "new"
        new.write_text(service_text(CALLED, self._applications, self._moved), encoding="utf-8")
        new.replace(self.home / "store" / f"{CALLED}.yaml")


def call(connection: HTTPConnection, number: int) -> float:
    """Seconds for one call of a service."""
    began = time.perf_counter()
    connection.request("GET", "/", headers={"Host": f"{name_of(number)}:{port_of(number)}"})
    response = connection.getresponse()
    body = response.read()
    if response.status != 200:
        sys.exit(f"{name_of(number)} answered {response.status}: {body!r}")
    return time.perf_counter() - began


def first_call(connection: HTTPConnection, number: int, pid: int) -> tuple[float, float]:
    """How much longer the first call of a service takes than the second: seconds, and processor time of the sidecar."""
    began, first, between = process_seconds(pid), call(connection, number), process_seconds(pid)
    return first - call(connection, number), between - began - (process_seconds(pid) - between)


def report(rounds: dict[int, list[dict[str, float]]]) -> Iterator[str]:
    """Each figure as its median, its range, and its ratio to the first mesh."""
    for figure, unit in UNITS.items():
        yield f"{figure} ({unit})"
        first = 0.0
        for services, found in rounds.items():
            values = [each[figure] for each in found]
            median = statistics.median(values)
            first = first or median
            ratio = "" if "extra" in figure else f"  {median / first:.2f} times"
            yield f"  {services:>6} services  {median:8.1f}  ({min(values):.1f} to {max(values):.1f}){ratio}"


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--services", type=int, nargs="+", default=[10, 3000, 10000], help="the sizes of the meshes")
    parser.add_argument("--starts", type=int, default=5, help="sidecars to start in each mesh")
    options = parser.parse_args()
    if min(options.services) <= CALLED:
        parser.error(f"a mesh needs more than {CALLED} services")
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        servers = [stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Server)) for _ in range(3)]
        for server in servers:
            threading.Thread(target=server.serve_forever, daemon=True).start()
            stack.callback(server.shutdown)
        ports = [server.server_port for server in servers]
        meshes = [Mesh(folder / str(services), services, ports) for services in dict.fromkeys(options.services)]
        for mesh in meshes:
            stack.enter_context(mesh.control_plane())
        rounds: dict[int, list[dict[str, float]]] = {mesh.services: [] for mesh in meshes}
        for _ in range(options.starts):
            for mesh in meshes:
                rounds[mesh.services].append(mesh.round())
        print("\n".join(report(rounds)))


if __name__ == "__main__":
    main()
