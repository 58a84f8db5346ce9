"""A call from service to service: two sidecars with mutual TLS between them, and the processor time of both.

meshd's are real ones of a real mesh, which get their configuration and
certificates from a control plane; Envoy's do the same work from files.
"""

from __future__ import annotations

import struct
import subprocess
import sys
import time
from functools import partial

from benchmarks.figures import Figure, Goal, ratio, table
from benchmarks.lab import LOAD_CPU, PATIENCE, Lab, free_port
from benchmarks.load import Door, h2load, wrk
from benchmarks.pki import Pki
from benchmarks.targets import backend, envoy, fill, meshd, nginx, program

HTTP1_OVER_ENVOY = Goal(0.85, 1.1)
GRPC_OVER_ENVOY = Goal(target=0.5)
MESSAGE = struct.pack(">BI", 0, 100) + b"m" * 100
"""A gRPC message: not compressed, its length, 100 bytes."""

GRPC_HEADERS = ("content-type: application/grpc", "te: trailers")


def http1(lab: Lab) -> list[Figure]:
    """HTTP/1.1 all the way, 16 connections, against Envoy's pair that speaks HTTP/1.1 too."""
    doors = pairs(lab, backend(lab), grpc=False)
    figures = []
    for heads, script in (("same headers", ""), ("changing headers", "varied.lua")):
        samples = lab.interleaved(doors, partial(wrk, connections=16, seconds=lab.terms.seconds, script=script))
        lab.say(table(f"sidecar pair over mTLS, HTTP/1.1, 16 connections, {heads}", samples))
        share = ratio(samples, "meshd", "envoy")
        if share is not None:
            figures.append(Figure(f"sidecar pair over mTLS, {heads}", share, "of envoy's", HTTP1_OVER_ENVOY))
    return figures


def grpc(lab: Lab) -> list[Figure]:
    """Unary calls, HTTP/2 all the way, 4 connections with 20 streams each."""
    (lab.folder / "message").write_bytes(MESSAGE)
    (lab.folder / "message").chmod(0o644)
    port = free_port()
    lab.start("grpc", nginx(fill("grpc.conf", lab.folder, {"PORT": port})), port, cpu=LOAD_CPU)
    doors = pairs(lab, port, grpc=True)
    options = ("-c4", "-m20", f"--data={lab.folder / 'message'}")
    load = partial(h2load, log=lab.folder / "requests.tsv", seconds=lab.terms.seconds, options=options)
    samples = lab.interleaved(doors, load)
    lab.say(table("sidecar pair over mTLS, gRPC unary, 4 connections x 20 streams", samples))
    share = ratio(samples, "meshd", "envoy")
    return [] if share is None else [Figure("gRPC unary through a pair", share, "of envoy's", GRPC_OVER_ENVOY)]


def pairs(lab: Lab, port: int, *, grpc: bool) -> dict[str, Door]:
    """meshd's and Envoy's way to the application on ``port``."""
    ways = {"meshd": _meshd_pair, "envoy": _envoy_pair}
    doors = {}
    for name, start in ways.items():
        if not lab.terms.wants(name):
            continue
        if name == "envoy" and not program("envoy"):
            lab.say("# envoy: skipped, it is not installed")
            continue
        outbound, pids = start(lab, port, grpc=grpc)
        url = f"http://127.0.0.1:{outbound}/api/echo"
        if grpc:
            # curl makes the authority of Host; h2load sends a header as it is given.
            call = ["--http2-prior-knowledge", "--data-binary", f"@{lab.folder / 'message'}"]
            _until_served(url, MESSAGE, *call, "-H", GRPC_HEADERS[0], "-H", GRPC_HEADERS[1])
            doors[name] = Door(url, pids, (":authority: backend", *GRPC_HEADERS))
        else:
            _until_served(url, b"x" * 1024)
            doors[name] = Door(url, pids, ("Host: backend",), counter=port)
    return doors


def _meshd_pair(lab: Lab, port: int, *, grpc: bool) -> tuple[int, tuple[int, ...]]:
    store = lab.folder / "store"
    store.mkdir()
    fill("mesh.yaml", store, {"PROTOCOL": "grpc" if grpc else "http", "BACKEND": port})
    control, inbound, outbound = free_port(), free_port(), free_port()
    command = [sys.executable, "-m", "meshd", "control", "--store", str(store), "--console", "off"]
    lab.start("control", [*command, "--listen", f"127.0.0.1:{control}"], control, cpu=LOAD_CPU)
    server = meshd(
        "sidecar",
        "--service",
        "backend",
        "--upstream",
        f"127.0.0.1:{port}",
        "--inbound",
        f"127.0.0.1:{inbound}",
        "--outbound",
        "127.0.0.1:0",
    )
    client = meshd("sidecar", "--service", "client", "--outbound", f"127.0.0.1:{outbound}", "--inbound", "127.0.0.1:0")
    return outbound, (lab.start("meshd-server", server, inbound), lab.start("meshd-client", client, outbound))


def _envoy_pair(lab: Lab, port: int, *, grpc: bool) -> tuple[int, tuple[int, ...]]:
    pki = Pki(lab.folder)
    pki.issue("client")
    pki.issue("backend")
    inbound, outbound = free_port(), free_port()
    values = {
        "BACKEND": port, "INBOUND": inbound, "OUTBOUND": outbound,
        "HTTP_OPTIONS": "http2_protocol_options" if grpc else "http_protocol_options",
        "ALPN": "h2" if grpc else "http/1.1",
    }  # fmt: skip
    server = lab.start("envoy-server", envoy("envoy-server.yaml", lab.folder, values), inbound)
    client = lab.start("envoy-client", envoy("envoy-client.yaml", lab.folder, values), outbound)
    return outbound, (server, client)


def _until_served(url: str, expected: bytes, *options: str) -> None:
    """The client's sidecar hears of the service a moment after it listens; a failed call is quick, so none may count."""
    command = ["curl", "--silent", "--show-error", "--max-time", "5", "--header", "Host: backend", *options, url]
    deadline = time.monotonic() + PATIENCE
    while (done := subprocess.run(command, check=False, capture_output=True)).stdout != expected:
        if time.monotonic() > deadline:
            raise SystemExit(f"{url} does not serve: {done.stdout!r} {done.stderr.decode()}")
        time.sleep(0.1)
