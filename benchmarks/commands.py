"""``python -m benchmarks.commands BASELINE``: the time of daily commands, beside those of another commit.

Each of the two has its own mesh of ``meshd init``, with a control plane and a sidecar on loopback.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import resource
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks.startup import MESHD, QUIET

ROOT = Path(__file__).parents[1]
COMMANDS = (
    *("token list", "operator list", "cert banned", "ca show", "backup mesh.tar.gz"),
    *("status", "get", "top", "analyze", "apply --dry-run -f config", "check"),
    *("analyze config", "describe app config", "test config"),
)
LOOPBACK = "127.0.0.1:0"
START_TIMEOUT = 120.0


class Times(NamedTuple):
    """Seconds."""

    elapsed: float
    cpu: float


class Mesh:
    """The mesh of one source tree."""

    def __init__(self, source: Path, folder: Path) -> None:
        folder.mkdir()
        self._folder = folder
        # The first run stores bytecode, as an installation does.
        kept = {name: value for name, value in os.environ.items() if not name.startswith(("MESHD_", "PYTHON"))}
        self._environment = kept | {
            "PYTHONPATH": str(source),
            "XDG_STATE_HOME": str(folder),
            "MESHD_RUNTIME_DIR": str(folder / "run"),
        }

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        """Run a command to its end."""
        words = [*MESHD, *command.split()]
        return subprocess.run(
            words, cwd=self._folder, env=self._environment, capture_output=True, text=True, check=False
        )

    def measure(self, command: str, code: int = 0) -> Times:
        """The times of a command that must end with this exit code."""
        before, began = resource.getrusage(resource.RUSAGE_CHILDREN), time.perf_counter()
        done = self.run(command)
        elapsed, after = time.perf_counter() - began, resource.getrusage(resource.RUSAGE_CHILDREN)
        if done.returncode != code:
            sys.exit(f"`meshd {command}` ended with exit code {done.returncode}:\n{done.stdout}{done.stderr}")
        return Times(elapsed, after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)

    @contextlib.contextmanager
    def _running(self, command: str) -> Iterator[None]:
        with subprocess.Popen([*MESHD, *command.split()], cwd=self._folder, env=self._environment, **QUIET) as process:
            try:
                yield
            finally:
                process.terminate()

    @contextlib.contextmanager
    def control_plane(self) -> Iterator[None]:
        """Write the starter files, and serve them."""
        self.measure("init")
        with self._running(f"control --store config --listen {LOOPBACK} --console {LOOPBACK}"):
            self.wait_for()
            yield

    @contextlib.contextmanager
    def sidecar(self, *, listens: bool) -> Iterator[socket.socket]:
        """Run a new sidecar. The result is the socket of its application."""
        addresses = " ".join(f"--{flag} {LOOPBACK}" for flag in ("inbound", "outbound", "admin", "health", "stats"))
        with socket.socket() as application:
            application.bind(("127.0.0.1", 0))
            if listens:
                application.listen()
            with self._running(f"sidecar --service app --upstream :{application.getsockname()[1]} {addresses}"):
                self.wait_for("HEALTHY" if listens else "UNHEALTHY")
                yield application

    def wait_for(self, *health: str) -> None:
        """Wait until the control plane has proxies with this health, which run their configuration."""
        deadline = time.perf_counter() + START_TIMEOUT
        while True:
            done = self.run("status -o json")
            rows = None if done.returncode else [(row["status"], row["health"]) for row in json.loads(done.stdout)]
            if rows == [("SYNCED", each) for each in health]:
                return
            if time.perf_counter() > deadline:
                sys.exit(f"the mesh is not ready:\n{done.stdout}{done.stderr}")


def check_without_application(mesh: Mesh, *, has_listened: bool) -> Times:
    """``meshd check`` with a new sidecar, which is the slowest case: it may wait for the application."""
    with mesh.sidecar(listens=has_listened) as application:
        if has_listened:
            application.close()
            mesh.wait_for("UNHEALTHY")
        return mesh.measure("check", code=1)


def compare(name: str, meshes: Sequence[Mesh], measure: Callable[[Mesh], Times], rounds: int) -> None:
    """Print the medians of alternating rounds."""
    found: dict[Mesh, list[Times]] = {mesh: [] for mesh in meshes}
    for number in range(rounds):
        for mesh in meshes[:: -1 if number % 2 else 1]:
            found[mesh].append(measure(mesh))
    old, new = (map(statistics.median, zip(*times, strict=True)) for times in found.values())
    cells = (f"{before:8.2f} {after:6.2f} {after / before:6.2f}" for before, after in zip(old, new, strict=True))
    print(f"{name:34}", *cells, sep="   ", flush=True)


def main() -> None:
    """Print the figures."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended"))
    parser = argparse.ArgumentParser(prog="python -m benchmarks.commands", description=__doc__)
    parser.add_argument("baseline", help="a commit or tag")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--check-rounds", type=int, default=1, help="for `meshd check`, which needs new sidecars")
    arguments = parser.parse_args()
    archive = subprocess.check_output(["git", "archive", arguments.baseline, "meshd"], cwd=ROOT)
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        folder = Path(name)
        subprocess.run(["tar", "x"], input=archive, cwd=folder, check=True)
        meshes = (Mesh(folder, folder / "old"), Mesh(ROOT, folder / "new"))
        for mesh in meshes:
            stack.enter_context(mesh.control_plane())
        print(f"{'seconds':34}", "baseline    now  ratio", "CPU time    now  ratio", sep="   ")
        with meshes[0].sidecar(listens=True), meshes[1].sidecar(listens=True):
            for mesh in meshes:
                for command in COMMANDS:
                    mesh.run(command)
            for command in COMMANDS:
                compare(command, meshes, partial(Mesh.measure, command=command), arguments.rounds)
        for label, has_listened in (("has stopped", True), ("never started", False)):
            measure = partial(check_without_application, has_listened=has_listened)
            compare(f"check, application {label}", meshes, measure, arguments.check_rounds)


if __name__ == "__main__":
    main()
