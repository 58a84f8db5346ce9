"""Where measuring is done: programs on their processors, files, rounds.

The proxies run on one processor, whatever loads and answers them on another.
Every round visits every target once with the same load, so that what else
happens on the machine meets all of them.
"""

from __future__ import annotations

import os
import socket
import subprocess
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

import attrs

from benchmarks.figures import Sample

PROXY_CPU, LOAD_CPU = "0", "1"
PATIENCE = 120.0
"""Seconds for a program to listen. In CI, it shares its CPU with other tests."""

Target = TypeVar("Target")


@attrs.frozen
class Terms:
    """How long and among whom."""

    rounds: int = 5
    seconds: int = 1
    """Of one run; wrk takes whole ones."""
    peers: frozenset[str] = frozenset()
    """Whom to measure; empty: everybody."""
    mix: int = 0
    """The seed of the mixed traffic."""
    baseline: Path | None = None
    """A directory with the package of another release, whose sidecar pair and gateway are measured too."""

    def wants(self, name: str) -> bool:
        """Is this one of them?"""
        return not self.peers or name in self.peers


class Lab:
    """One measurement's programs and files. Whoever makes one closes it."""

    def __init__(self, terms: Terms, folder: Path, say: Callable[[str], None]) -> None:
        """``say`` prints for people."""
        self.terms = terms
        self.folder = folder
        self.say = say
        self.wrap: Callable[[list[str]], list[str]] = list
        """Changes each command before it starts."""
        self._started: list[subprocess.Popen[bytes]] = []
        folder.chmod(0o755)

    def start(self, name: str, command: list[str], *ports: int, cpu: str = PROXY_CPU) -> int:
        """Run a command until ``close``; its process id, once something listens on all ``ports``.

        Raises:
            SystemExit: it did not start; says what it said.
        """
        log = self.folder / f"{name}.log"
        home = {"HOME": str(self.folder), "MESHD_RUNTIME_DIR": str(self.folder / "run")}
        # The programs run in another directory. They must use the meshd beside this package, which may be compiled.
        environment = {"PYTHONPATH": str(Path(__file__).parents[1]), **os.environ, **home}
        with log.open("ab") as output:
            process = subprocess.Popen(
                ["taskset", "-c", cpu, *self.wrap(command)],
                stdout=output,
                stderr=output,
                cwd=self.folder,
                env=environment,
            )
        self._started.append(process)
        deadline = time.monotonic() + PATIENCE
        waiting = list(ports)
        while waiting and process.poll() is None and time.monotonic() < deadline:
            try:
                socket.create_connection(("127.0.0.1", waiting[0]), timeout=0.2).close()
            except OSError:
                time.sleep(0.05)
            else:
                waiting.pop(0)
        if waiting:
            raise SystemExit(f"{name} did not start: {' '.join(command)}\n{log.read_text()[-2000:]}")
        self._settle(process.pid)
        return process.pid

    def _settle(self, pid: int) -> None:
        """Wait until it has nothing more to do: a program that listens may still be loading."""
        deadline = time.monotonic() + PATIENCE
        before = _wanted_seconds(pid)
        while time.monotonic() < deadline:
            time.sleep(0.1)
            now = _wanted_seconds(pid)
            if now - before < 0.005:
                return
            before = now

    def interleaved(
        self, targets: Mapping[str, Target], load: Callable[[Target], Sample], *, warm: bool = True
    ) -> dict[str, list[Sample]]:
        """Every target once for warmth (unless the caller saw to that), then once a round."""
        samples: dict[str, list[Sample]] = {name: [] for name in targets}
        for target in targets.values() if warm else ():
            load(target)
        for _ in range(self.terms.rounds):
            for name, target in targets.items():
                sample = load(target)
                if not sample.done:
                    raise SystemExit(f"{name} answered nothing: {sample.errors} errors; is the machine busy?")
                samples[name].append(sample)
        return samples

    def close(self) -> None:
        """End every program; others may be started."""
        started, self._started = self._started, []
        for process in reversed(started):
            process.terminate()
        for process in started:
            try:
                process.wait(10)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()


def free_port() -> int:
    """A port nobody listens on now."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def tree(pid: int) -> list[int]:
    """The process and all its descendants."""
    found = [pid]
    for task in Path(f"/proc/{pid}/task").iterdir():
        # A thread or a child may have just ended.
        with suppress(FileNotFoundError, ProcessLookupError):
            for child in (task / "children").read_text().split():
                found += tree(int(child))
    return found


def process_seconds(pid: int) -> float:
    """The processor time of one process so far, including its threads that have ended."""
    # This is the number of the clock that clock_getcpuclockid(3) returns on Linux.
    return time.clock_gettime(~pid << 3 | 2)


def cpu_seconds(*pids: int) -> float:
    """The same for these processes and their descendants."""
    return sum(process_seconds(member) for pid in pids for member in tree(pid))


def _wanted_seconds(pid: int) -> float:
    """Seconds in which threads ran or waited for a processor: on a busy machine, a program that waits is not idle."""
    nanoseconds = 0
    for member in tree(pid):
        # A process or thread may end meanwhile.
        with suppress(FileNotFoundError, ProcessLookupError):
            for stat in Path(f"/proc/{member}/task").glob("*/schedstat"):
                ran, waited, _ = map(int, stat.read_text().split())
                nanoseconds += ran + waited
    return nanoseconds / 1e9


def resident_kib(*pids: int) -> float:
    """Resident memory of these processes and their descendants."""
    pages = sum(int(Path(f"/proc/{member}/statm").read_text().split()[1]) for pid in pids for member in tree(pid))
    return pages * os.sysconf("SC_PAGE_SIZE") / 1024
