"""One HTTP/2 upload of curl from 100 ms away. The receive windows of the gateway limit its speed."""

from __future__ import annotations

import statistics
import subprocess
import sys
from functools import partial
from pathlib import Path

from benchmarks import delay
from benchmarks.bodies import STREAMS
from benchmarks.figures import Figure, Goal, Sample
from benchmarks.lab import LOAD_CPU, Lab, free_port
from benchmarks.targets import gateways

ROUND_TRIP = 0.1
OVER_ENVOY = {16: Goal(0.45, 1.0), 160: Goal(0.8, 1.0)}
"""By the size in MB. Envoy begins with its largest window, which meshd reaches two round trips later."""


def uploads(lab: Lab) -> list[Figure]:
    """MB per second on a new connection, over Envoy's."""
    backend, ports = free_port(), {}
    lab.start("streams", [*STREAMS, "serve", str(backend)], backend, cpu=LOAD_CPU)
    for name, gateway in gateways(lab, "http", "meshd", "envoy", port=backend).items():
        if gateway.pids:
            ports[name] = delayed_port(lab, gateway.ports["http"], ROUND_TRIP)
    figures = []
    for size, goal in OVER_ENVOY.items():
        file = lab.folder / "upload"
        with file.open("wb") as zeros:
            zeros.truncate(size * 1_000_000)
        what = f"HTTP/2 upload of {size} MB from 100 ms away"
        samples = lab.interleaved(ports, partial(_upload, file))
        rates = {name: statistics.median(each.rate for each in found) for name, found in samples.items()}
        lab.say(f"# {what}: {', '.join(f'{name} {rate:.1f} MB/s' for name, rate in rates.items())}")
        if rates.keys() >= {"meshd", "envoy"}:
            figures.append(Figure(what, rates["meshd"] / rates["envoy"], "of envoy's", goal))
    return figures


def delayed_port(lab: Lab, target: int, round_trip: float) -> int:
    """A port that leads to ``target`` with this round trip in seconds."""
    port = free_port()
    arguments = map(str, (port, target, round_trip / 2))
    lab.start(f"delay-{target}", [sys.executable, delay.__file__, *arguments], port, cpu=LOAD_CPU)
    return port


def _upload(file: Path, port: int) -> Sample:
    command = ["curl", "-sSf", "--http2-prior-knowledge", "-XPOST", "-Hexpect:", "-w", "%{time_total}", "-T", str(file)]
    done = subprocess.run(
        ["taskset", "-c", LOAD_CPU, *command, f"http://127.0.0.1:{port}/bytes"], check=True, capture_output=True
    )
    return Sample(file.stat().st_size / 1e6, float(done.stdout))
