"""A call from service to service: two sidecars with mutual TLS between them, and the processor time of both.

meshd's are real ones of a real mesh, which get their configuration and
certificates from a control plane; Envoy's do the same work from files.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

from benchmarks import grpc_calls
from benchmarks.distance import delayed_port
from benchmarks.figures import Figure, Goal, Sample, ratio, table
from benchmarks.lab import LOAD_CPU, PATIENCE, Lab, cpu_seconds, free_port
from benchmarks.load import Door, traffic
from benchmarks.pki import Pki
from benchmarks.targets import backend, envoy, fill, meshd, program

HTTP1_OVER_ENVOY = Goal(0.85, 1.2)
GRPC_OVER_ENVOY = Goal(target=1.2)
BASELINE = "baseline"
"""The name of the pair of ``--baseline``."""
NO_REUSE = "no-reuse"
"""The name of the pair with ``tcpConnectionReuse: false``."""
SHARED = "shared"
"""The name of the pair in one process."""
_GROUP = Path(__file__).parents[1] / "tests/support/system/group.py"
_GRPC_CALLS = (sys.executable, "-m", "benchmarks.grpc_calls")


def http1(lab: Lab) -> list[Figure]:
    """HTTP/1.1 all the way, 16 connections, against Envoy's pair that speaks HTTP/1.1 too."""
    doors = pairs(lab, backend(lab))
    figures = []
    for heads, load in traffic(lab, "backend", connections=16, seconds=lab.terms.seconds).items():
        samples = lab.interleaved(doors, load)
        lab.say(table(f"sidecar pair over mTLS, HTTP/1.1, 16 connections, {heads}", samples))
        share = ratio(samples, "meshd", "envoy")
        if share is not None:
            figures.append(Figure(f"sidecar pair over mTLS, {heads}", share, "of envoy's", HTTP1_OVER_ENVOY))
    return figures


def grpc(lab: Lab) -> list[Figure]:
    """Unary calls with deadlines (``grpc_calls.py``), HTTP/2 all the way, 4 connections with 20 streams each."""
    samples = lab.interleaved(grpc_pairs(lab), partial(grpc_load, seconds=lab.terms.seconds))
    lab.say(table("sidecar pair over mTLS, gRPC unary, 4 connections x 20 streams", samples))
    share = ratio(samples, "meshd", "envoy")
    return (
        []
        if share is None
        else [Figure("gRPC unary through a pair, with deadlines", share, "of envoy's", GRPC_OVER_ENVOY)]
    )


def grpc_pairs(lab: Lab) -> dict[str, Door]:
    """Start a gRPC server, and the pairs before it."""
    port = free_port()
    lab.start("grpc", [*_GRPC_CALLS, "serve", str(port)], port, cpu=LOAD_CPU)
    return pairs(lab, port, "grpc")


def grpc_load(door: Door, *, seconds: int, load: str = "call") -> Sample:
    """Call through a pair for some seconds."""
    command = ["taskset", "-c", LOAD_CPU, *_GRPC_CALLS, load, str(urlsplit(door.url).port), str(seconds)]
    before = cpu_seconds(*door.pids)
    done = subprocess.run(command, check=True, stdout=subprocess.PIPE, cwd=Path(__file__).parents[1])
    return Sample(**json.loads(done.stdout), cpu=cpu_seconds(*door.pids) - before)


def pairs(lab: Lab, port: int, protocol: str = "http", *, round_trip: float = 0) -> dict[str, Door]:
    """meshd's and Envoy's way to the application on ``port``.

    Args:
        lab: Runs the programs.
        port: The application speaks HTTP/1.1 there, unless the protocol is gRPC.
        protocol: ``http``, ``grpc`` or ``tcp``, for the sidecars.
        round_trip: Seconds between the two sidecars.
    """
    ways = {"meshd": meshd_pair, "envoy": _envoy_pair}
    if not round_trip and SHARED in lab.terms.peers:
        ways[SHARED] = partial(meshd_pair, is_shared=True)
    if protocol == "tcp":
        ways[NO_REUSE] = partial(meshd_pair, reuse=False)
    if lab.terms.baseline is not None:
        ways[BASELINE] = partial(meshd_pair, baseline=lab.terms.baseline)
    doors = {}
    for name, start in ways.items():
        if not lab.terms.wants(name):
            continue
        if name == "envoy" and not program("envoy"):
            lab.say("# envoy: skipped, it is not installed")
            continue
        inbound, outbound = free_port(), free_port()
        endpoint = delayed_port(lab, inbound, round_trip) if round_trip else inbound
        pids = start(lab, protocol, {"BACKEND": port, "INBOUND": inbound, "ENDPOINT": endpoint, "OUTBOUND": outbound})
        url = f"http://127.0.0.1:{outbound}/api/echo"
        if protocol == "grpc":
            _until_called(outbound)
            grpc_calls.check_deadline(outbound)
            doors[name] = Door(url, pids)
        else:
            _until_served(url, b"x" * 1024)
            doors[name] = Door(url, pids, ("Host: backend",), counter=port)
    return doors


def _template(name: str, protocol: str) -> str:
    return f"{name}-tcp.yaml" if protocol == "tcp" else f"{name}.yaml"


def meshd_pair(
    lab: Lab,
    protocol: str,
    ports: Mapping[str, int],
    baseline: Path | None = None,
    *,
    reuse: bool = True,
    is_shared: bool = False,
) -> tuple[int, ...]:
    """Start a control plane and two sidecars. Returns the process IDs of the sidecars."""
    name, home, prefix = "meshd", lab.folder, []
    if is_shared or not reuse or baseline is not None:
        name = SHARED if is_shared else BASELINE if reuse else NO_REUSE
        # Sidecars find their control plane in these directories.
        home = lab.folder / name
        prefix = ["env", f"HOME={home}", f"MESHD_RUNTIME_DIR={home / 'run'}"]
    if baseline is not None:
        prefix.append(f"PYTHONPATH={baseline}")
    store = home / "store"
    store.mkdir(parents=True)
    fill(_template("mesh", protocol), store, {"PROTOCOL": protocol, **ports})
    if not reuse:
        fill("no-reuse.yaml", store, {})
    control = free_port()
    command = [*prefix, sys.executable, "-m", "meshd", "control", "--store", str(store), "--console", "off"]
    lab.start(f"{name}-control", [*command, "--listen", f"127.0.0.1:{control}"], control, cpu=LOAD_CPU)
    at = {key: f"127.0.0.1:{port}" for key, port in ports.items()}
    server = meshd("sidecar", "--service", "backend", "--upstream", at["BACKEND"], "--outbound", "127.0.0.1:0")
    server += ["--inbound", at["INBOUND"], "--advertise", at["ENDPOINT"]]
    outbound = ["127.0.0.1:0", "--bind", f"backend:80={at['OUTBOUND']}"] if protocol == "tcp" else [at["OUTBOUND"]]
    client = meshd("sidecar", "--service", "client", "--inbound", "127.0.0.1:0", "--outbound", *outbound)
    if is_shared:
        group = [sys.executable, "-P", str(_GROUP), *server[server.index("sidecar") :], "+"]
        group += client[client.index("sidecar") :]
        return (lab.start(name, [*prefix, *group], ports["INBOUND"], ports["OUTBOUND"]),)
    return (
        lab.start(f"{name}-server", [*prefix, *server], ports["INBOUND"]),
        lab.start(f"{name}-client", [*prefix, *client], ports["OUTBOUND"]),
    )


def _envoy_pair(lab: Lab, protocol: str, ports: Mapping[str, int]) -> tuple[int, ...]:
    pki = Pki(lab.folder)
    pki.issue("client")
    pki.issue("backend")
    values = {
        **ports,
        "HTTP_OPTIONS": "http2_protocol_options" if protocol == "grpc" else "http_protocol_options",
        "ALPN": "h2" if protocol == "grpc" else "http/1.1",
    }
    return tuple(
        lab.start(name, envoy(_template(name, protocol), lab.folder, values), ports[port])
        for name, port in (("envoy-server", "INBOUND"), ("envoy-client", "OUTBOUND"))
    )


def _until_called(port: int) -> None:
    """``_until_served`` for gRPC."""
    deadline = time.monotonic() + PATIENCE
    while not grpc_calls.succeeds(port):
        if time.monotonic() > deadline:
            raise SystemExit(f"gRPC calls to port {port} fail")
        time.sleep(0.1)


def _until_served(url: str, expected: bytes) -> None:
    """The client's sidecar hears of the service a moment after it listens; a failed call is quick, so none may count."""
    command = ["curl", "--silent", "--show-error", "--max-time", "5", "--header", "Host: backend", url]
    deadline = time.monotonic() + PATIENCE
    while (done := subprocess.run(command, check=False, capture_output=True)).stdout != expected:
        if time.monotonic() > deadline:
            raise SystemExit(f"{url} does not serve: {done.stdout!r} {done.stderr.decode()}")
        time.sleep(0.1)
