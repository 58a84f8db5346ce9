"""Other programs' load generators, and what they say.

CPU is read from the kernel's clocks for the processor time of
the proxies' whole process trees, before and after a run. Requests per second of
that are the figure to compare: raw requests per second depend on who shares the
machine.
"""

from __future__ import annotations

import re
import signal
import subprocess
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from urllib.request import urlopen

import attrs

from benchmarks import mixed
from benchmarks.figures import Sample
from benchmarks.lab import LOAD_CPU, Lab, cpu_seconds

HERE = Path(__file__).parent / "targets"

TYPICAL_HEADERS = (
    "User-Agent: Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36",
    "Accept-Encoding: gzip, deflate, br",
    "X-Request-Id: 7f8c9e0a-1b2c-4d3e-9f40-5a6b7c8d9e0f",
    "Cookie: session=4f3c2b1a09; theme=dark",
    "Authorization: Bearer " + "a" * 100,
)

WARM = 5
"""Requests on each connection before the measurement of a ``Door`` with a ``counter`` begins."""
MARGIN = 3
"""Seconds for these requests."""


@attrs.frozen
class Door:
    """Where load goes, and whose processor time it costs."""

    url: str
    pids: tuple[int, ...] = ()
    headers: tuple[str, ...] = ()
    options: tuple[str, ...] = ()
    """More of the load generator's own."""
    counter: int = 0
    """The port of the backend, which counts its requests (``targets/backend.conf``)."""
    arguments: tuple[str, ...] = ()
    """For the script of the load generator."""

    def command(self, generator: list[str]) -> list[str]:
        """The complete command of a load generator."""
        by_name = {header.partition(":")[0].lower(): header for header in (*TYPICAL_HEADERS, *self.headers)}
        headers = [part for header in by_name.values() for part in ("-H", header)]
        return ["taskset", "-c", LOAD_CPU, *generator, *self.options, *headers, self.url, *self.arguments]


def _run(door: Door, generator: list[str]) -> tuple[str, float]:
    """What the generator said, and the processor time the target took meanwhile."""
    command = door.command(generator)
    before = cpu_seconds(*door.pids)
    done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=120)
    used = cpu_seconds(*door.pids) - before
    if done.returncode:
        raise SystemExit(f"{' '.join(command)}: {done.stdout}{done.stderr}")
    return done.stdout, used


def traffic(lab: Lab, host: str, *, connections: int, seconds: int) -> dict[str, Callable[[Door], Sample]]:
    """The two loads of HTTP/1.1 by their names. ``host`` is in the requests of mixed traffic."""
    file = lab.folder / "requests"
    file.write_bytes(b"\0".join(each.head + each.body for each in mixed.requests(host, lab.terms.mix)))
    load = partial(wrk, connections=connections, seconds=seconds)
    return {"mixed traffic": partial(load, script="mixed.lua", argument=str(file)), "equal requests": load}


def wrk(door: Door, *, connections: int, seconds: int, script: str = "", argument: str = "") -> Sample:
    """Closed-loop HTTP/1.1 load with wrk, one thread; ``script``: a Lua file of ``targets``, which gets ``argument``."""
    command = ["wrk", "-t1", f"-c{connections}", "--latency"]
    if script:
        command += ["-s", str(HERE / script)]
    if argument:
        door = attrs.evolve(door, arguments=(argument,))
    if door.counter:
        command.append(f"-d{seconds + MARGIN}s")
        text, done, took, used = _measure_open_connections(door, command, connections, seconds)
    else:
        text, used = _run(door, [*command, f"-d{seconds}s"])
        count, duration = _found(r"(\d+) requests in ([\d.]+\w+)", text)
        done, took = int(count), _milliseconds(duration) / 1000
    return Sample(
        done=done,
        seconds=took,
        cpu=used,
        p50_ms=_milliseconds(*_found(r"(?m)^ +50% +(\S+)", text)),
        p99_ms=_milliseconds(*_found(r"(?m)^ +99% +(\S+)", text)),
        errors=_failures(text),
    )


def _measure_open_connections(
    door: Door, generator: list[str], connections: int, seconds: int
) -> tuple[str, int, float, float]:
    """What the generator said; and of the measured time the requests, the seconds and the processor time."""
    first = _served(door)
    with subprocess.Popen(door.command(generator), stdout=subprocess.PIPE, text=True) as running:
        while _served(door) - first < WARM * connections and running.poll() is None:
            time.sleep(0.02)
        before, began, used = _served(door), time.monotonic(), cpu_seconds(*door.pids)
        time.sleep(seconds)
        used, took = cpu_seconds(*door.pids) - used, time.monotonic() - began
        done = _served(door) - before - 1
        if running.poll() is not None:
            raise SystemExit(f"{door.url}: the load ended before the measurement. Is the machine busy?")
        # The sooner the next proxy is measured, the less the speed of the machine changes in between.
        running.send_signal(signal.SIGINT)
        text = running.communicate(timeout=120)[0]
    return text, done, took, used


def _served(door: Door) -> int:
    """How many requests the backend has served. Each call of this function adds one."""
    with urlopen(f"http://127.0.0.1:{door.counter}/requests", timeout=30) as response:
        return int(response.read().split()[9])


def _found(pattern: str, text: str) -> tuple[str, ...]:
    match = re.search(pattern, text)
    if match is None:
        raise SystemExit(f"the load generator did not say {pattern!r}:\n{text}")
    return tuple(match.groups())


def _failures(text: str) -> int:
    wrong = re.search(r"Non-2xx or 3xx responses: (\d+)", text)
    sockets = re.search(r"Socket errors: connect (\d+), read (\d+), write (\d+), timeout (\d+)", text)
    return (int(wrong[1]) if wrong else 0) + (sum(map(int, sockets.groups())) if sockets else 0)


def h2load(door: Door, *, log: Path, seconds: int, options: tuple[str, ...]) -> Sample:
    """Load with h2load, one thread; ``log`` is where it writes each request's time."""
    log.unlink(missing_ok=True)
    _, used = _run(door, ["h2load", "-t1", f"-D{seconds}", f"--log-file={log}", *options])
    rows = [line.split("\t") for line in log.read_text().splitlines()]
    micros = sorted(int(row[2]) for row in rows) or [0]
    return Sample(
        done=len(rows),
        seconds=seconds,
        cpu=used,
        p50_ms=micros[len(micros) // 2] / 1000.0,
        p99_ms=micros[int(len(micros) * 0.99)] / 1000.0,
        errors=sum(1 for row in rows if row[1] != "200"),
    )


def _milliseconds(text: str) -> float:
    match = re.fullmatch(r"([\d.]+)(us|ms|s|m)", text)
    if match is None:
        raise SystemExit(f"no time: {text!r}")
    number, unit = match.groups()
    return float(number) * {"us": 0.001, "ms": 1.0, "s": 1000.0, "m": 60000.0}[unit]
