"""What a request, an event and a message cost when they arrive one by one or in a burst, and what an idle sidecar costs."""

from __future__ import annotations

import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from random import Random
from typing import Final
from urllib.parse import urlsplit

from benchmarks import counters
from benchmarks.figures import Figure, Goal, Sample, Samples, ratio, table
from benchmarks.lab import LOAD_CPU, Lab, cpu_seconds, free_port
from benchmarks.load import TYPICAL_HEADERS, Door
from benchmarks.pair import BASELINE, NO_REUSE, SHARED, grpc_load, grpc_pairs, pairs
from benchmarks.pki import Pki
from benchmarks.targets import gateways, variant

TITLES: Final = {
    "api": "300 API requests/s",
    "events": "100 event streams",
    "websockets": "100 WebSockets",
    "browsers": "browsers, 16 files each",
    "grpc": "300 gRPC calls/s",
    "unpooled": "a client connection for each request",
    "queries": "queries on open TCP connections",
    "results": "responses of 1 MiB on an open TCP connection",
    "sessions": "a new TCP connection for five queries",
    "tls_sessions": "the same with the client's own TLS",
    "burst": "a burst of 300 requests",
    "polls": "a burst of 300 long polls",
}
PAIR_GOALS: Final = {
    "api": 1.0,
    "grpc": 1.0,
    "unpooled": 1.0,
    "queries": 0.9,
    "sessions": 1.0,
    "tls_sessions": 1.0,
    "burst": 1.2,
}
GATEWAY_GOALS: Final = {"api": 1.3, "events": 1.1, "websockets": 1.1, "browsers": 0.9}
BROWSERS_PER_SECOND: Final = 10
FILES: Final = 16
IDLE_SECONDS: Final = 30
"""A multiple of the interval of the heartbeats."""
_LOADS: Final = (sys.executable, "-m", "benchmarks.moderate_loads")

Finish = Callable[[], list[float]]
"""Waits for the end of a load. Returns the number of its requests, events or messages, and any percentiles."""


def gateway(lab: Lab) -> list[Figure]:
    """Each load through a gateway."""
    return _compare(lab, "gateway", _gateway_doors(lab), GATEWAY_GOALS)


def pair(lab: Lab, names: tuple[str, ...]) -> list[Figure]:
    """These loads through two sidecars with mutual TLS."""
    return _compare(lab, "sidecar pair", dict.fromkeys(names, pairs(lab, _backend(lab))), PAIR_GOALS)


def grpc(lab: Lab) -> list[Figure]:
    """Unary calls through two sidecars with mutual TLS."""
    return _compare(lab, "sidecar pair", {"grpc": grpc_pairs(lab)}, PAIR_GOALS)


def database(lab: Lab) -> list[Figure]:
    """TCP through two sidecars with mutual TLS, without and with ``tcpConnectionReuse``."""
    Pki(lab.folder).issue("database")
    doors = pairs(lab, _backend(lab), "tcp")
    loads = ("queries", "results", "sessions", "tls_sessions")
    return _compare(lab, "sidecar pair", dict.fromkeys(loads, doors), PAIR_GOALS)


def burst(lab: Lab, name: str, round_trip: float = 0) -> list[Figure]:
    """One burst through new sidecars, whose pools have one connection. Only ``--starts`` can repeat it."""
    doors = pairs(lab, _backend(lab), round_trip=round_trip)
    samples = {target: [_run(lab, name, door)] for target, door in doors.items()}
    what = TITLES[name] + (f", {1000 * round_trip:g} ms away" if round_trip else "")
    lab.say(table(f"sidecar pair, {what}", samples))
    figures = [Figure(f"{what}: p99 of {target}", each.p99_ms, "ms") for target, (each,) in samples.items()]
    if (share := ratio(samples, "meshd", "envoy")) is not None:
        figures.append(Figure(what, share, "of envoy's", Goal(target=None if round_trip else PAIR_GOALS.get(name))))
    return figures + _baseline_figures(what, samples)


def _baseline_figures(what: str, samples: Samples) -> list[Figure]:
    figures = []
    for other in (BASELINE, NO_REUSE):
        if (share := ratio(samples, other, "envoy")) is not None:
            figures.append(Figure(f"{what}, {other}", share, "of envoy's"))
        if (share := ratio(samples, "meshd", other)) is not None:
            figures.append(Figure(f"{what}, beside {other}", share, f"of {other}'s"))
    if (share := ratio(samples, SHARED, "envoy")) is not None:
        figures.append(Figure(f"{what}, in one process", share, "of envoy's"))
    for other in ("meshd", BASELINE):
        if (share := ratio(samples, other, SHARED)) is not None:
            figures.append(Figure(f"{what}, CPU time in one process", share, f"times that of {other}"))
    return figures


def wakeups(lab: Lab) -> list[Figure]:
    """Rounds of the loop, steps of tasks, system calls and wake-ups for each request, event and message."""
    lab.wrap = counters.counting
    figures = []
    for where, start in (("gateway", _gateway_doors), ("sidecar pair", _pair_doors)):
        for name, doors in start(lab).items():
            for target, door in doors.items():
                _run(lab, name, door)
                with _load(lab, name, door, lab.terms.seconds) as finish, counters.count(door.pids) as counts:
                    done = finish()[0]
                what = f"{where}, {TITLES[name]}, {target}"
                figures += [Figure(what, number / done, unit) for unit, number in counts.items()]
        lab.close()
    return figures


def quiet(lab: Lab) -> list[Figure]:
    """One sidecar of a mesh without requests, and with one request per second. Envoy has no control plane here."""
    doors = pairs(lab, _backend(lab))
    figures = []
    for title, is_idle in (("idle sidecar", True), ("sidecar with 1 request/s", False)):
        before = {name: (cpu_seconds(*door.pids), counters.sleeps(door.pids)) for name, door in doors.items()}
        began = time.monotonic()
        if is_idle:
            time.sleep(IDLE_SECONDS)
        else:
            with ExitStack() as stack:
                for finish in [stack.enter_context(_load(lab, "rare", door, IDLE_SECONDS)) for door in doors.values()]:
                    finish()
        for name, door in doors.items():
            seconds = (time.monotonic() - began) * len(door.pids)
            cpu, sleeps = cpu_seconds(*door.pids) - before[name][0], counters.sleeps(door.pids) - before[name][1]
            figures.append(Figure(f"{title}, {name}: processor time", 1000 * cpu / seconds, "ms/s"))
            figures.append(Figure(f"{title}, {name}: wake-ups", sleeps / seconds, "per s"))
    return figures


def _backend(lab: Lab) -> int:
    port = free_port()
    lab.start("backend", [*_LOADS, "serve", str(port)], port, cpu=LOAD_CPU)
    return port


def _gateway_doors(lab: Lab) -> dict[str, dict[str, Door]]:
    backend = _backend(lab)
    running = gateways(lab, "https", "meshd", "envoy", "haproxy", port=backend)
    del running["direct"]
    if lab.terms.baseline is not None and lab.terms.wants(BASELINE):
        prefix = ["env", f"PYTHONPATH={lab.terms.baseline}"]
        running[BASELINE] = variant(lab, "meshd", BASELINE, backend, by=lambda command: [*prefix, *command])
    plain = {name: each.door for name, each in running.items()}
    secure = {name: Door(f"https://127.0.0.1:{each.ports['https']}", each.pids) for name, each in running.items()}
    return {"api": plain, "events": plain, "websockets": plain, "browsers": secure}


def _pair_doors(lab: Lab) -> dict[str, dict[str, Door]]:
    return dict.fromkeys(("api", "unpooled", "events", "websockets"), pairs(lab, _backend(lab)))


def _compare(lab: Lab, where: str, loads: Mapping[str, Mapping[str, Door]], goals: Mapping[str, float]) -> list[Figure]:
    figures = []
    for name, doors in loads.items():
        samples = lab.interleaved(doors, partial(_run, lab, name))
        lab.say(table(f"{where}, {TITLES[name]}", samples))
        if (share := ratio(samples, "meshd", "envoy")) is not None:
            figures.append(Figure(f"{where}, {TITLES[name]}", share, "of envoy's", Goal(target=goals.get(name))))
        figures += _baseline_figures(f"{where}, {TITLES[name]}", samples)
    return figures


def _run(lab: Lab, name: str, door: Door) -> Sample:
    if name == "grpc":
        return grpc_load(door, seconds=lab.terms.seconds, load="pace")
    with _load(lab, name, door, lab.terms.seconds) as finish:
        began, before = time.monotonic(), cpu_seconds(*door.pids)
        done, *percentiles = finish()
        return Sample(done, time.monotonic() - began, cpu_seconds(*door.pids) - before, *percentiles)


@contextmanager
def _load(lab: Lab, name: str, door: Door, seconds: int) -> Iterator[Finish]:
    """Start a load. The block begins when its connections are open."""
    if name == "browsers":
        yield lambda: [_browse(door, seconds, Random(lab.terms.mix))]
        return
    command = ["taskset", "-c", LOAD_CPU, *_LOADS, name, str(urlsplit(door.url).port), str(seconds), str(lab.terms.mix)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=Path(__file__).parents[1]) as process:
        if not process.stdout.readline():
            raise SystemExit(f"the load {name} did not start")
        yield lambda: [float(each) for each in process.stdout.readline().split()]


def _browse(door: Door, seconds: int, rng: Random) -> int:
    """Each browser opens a TLS connection, and gets files of 1 to 200 kB by HTTP/2."""
    sizes = [int(1000 * 200 ** (index / (FILES - 1))) for index in range(FILES)]
    rng.shuffle(sizes)
    browsers = BROWSERS_PER_SECOND * seconds
    command = ["taskset", "-c", LOAD_CPU, "h2load", f"-n{browsers * FILES}", f"-c{browsers}", f"-m{FILES}", "-r1"]
    command += [f"--rate-period={1000 // BROWSERS_PER_SECOND}ms", *(f"-H{header}" for header in TYPICAL_HEADERS)]
    command += [f"{door.url}/api/file/{size}" for size in sizes]
    output = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    return int(re.findall(r"status codes: (\d+) 2xx", output)[0])
