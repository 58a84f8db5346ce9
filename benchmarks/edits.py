"""``python -m benchmarks.edits [SERVICES...] [--layout NAME]``: what a changed route and a new service cost a control plane.

The meshes are those of ``benchmarks.mesh_size``, with the routes of one of ``LAYOUTS``. Each has a real control plane
and one real proxy that gets the routes. A file of the store changes every few seconds. The figure is all processor time
of the control plane during a series of changes, divided by their number. A series must be longer than
``pause_after_move`` of its mesh, so that it includes the postponed work.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import trustme

from benchmarks.lab import free_port, process_seconds
from benchmarks.mesh_size import Mesh, settle, until
from meshd.control import discovery
from tests.support.builders.large_mesh import (
    INGRESS,
    LAYOUTS,
    NGINX,
    UNUSED_PORTS,
    Layout,
    changed_route,
    new_service,
)

APPLIED = b"configuration applied"

WITH_CERTIFICATE = "  tls: [{{hosts: [{name}.example.com], secretName: wildcard}}]\n"


def with_tls(layout: Layout) -> Layout:
    """A layout of Ingresses, with HTTPS for each host. All have the same certificate."""
    issued = trustme.CA().issue_cert("*.example.com")
    data = {"tls.crt": issued.cert_chain_pems[0].bytes().decode(), "tls.key": issued.private_key_pem.bytes().decode()}
    # Only with ingress-nginx does a gateway read the Secrets beside the Ingresses.
    metadata = {"name": "wildcard", "namespace": "default" if layout.common == NGINX else "istio-system"}
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": data}
    return Layout(f"{layout.common}---\n{json.dumps(secret)}\n", layout.published + WITH_CERTIFICATE)


EDITS: dict[str, Callable[[Layout, int, int], tuple[int, str]]] = {
    "a changed route": changed_route,
    "a new service": new_service,
}


@contextlib.contextmanager
def run_proxy(mesh: Mesh, layout: Layout) -> Iterator[tuple[subprocess.Popen[bytes], Path]]:
    """Run the proxy that gets the routes, until it is ready."""
    if not layout.published:
        with mesh.sidecar() as (process, log, _):
            yield process, log
        return
    servers = ("--admin", "off", "--health", "off", "--stats", "off", "--access-log", "off")
    ports = (f"--port={each}=127.0.0.1:{free_port()}" for each in (80, 443))
    with mesh.run("gateway", *ports, *servers) as (process, log):
        until(lambda: b" ready pid=" in log.read_bytes(), process, log)
        yield process, log


def measure(mesh: Mesh, layout: Layout, changes: int, interval: float) -> None:
    """Print the figures of one mesh."""
    store = mesh.home / "store"
    (store / "common.yaml").write_text(layout.common, encoding="utf-8")
    for number in range(mesh.services):
        (store / f"{number}.yaml").write_text(layout.documents(number), encoding="utf-8")
    with mesh.run("control", "--store", "store", "--listen", "127.0.0.1:0", "--console", "off") as (control, output):
        until(lambda: discovery.find(mesh.home / "run"), control, output)
        with run_proxy(mesh, layout) as (proxy, log):
            time.sleep(interval)
            settle(control.pid)
            for name, edit in EDITS.items():
                began, before = time.monotonic(), process_seconds(control.pid)
                for number in range(changes):
                    applied, (service, text) = log.read_bytes().count(APPLIED), edit(layout, mesh.services, number)
                    (mesh.home / "new").write_text(text, encoding="utf-8")
                    (mesh.home / "new").replace(store / f"{service}.yaml")
                    until(lambda applied=applied: log.read_bytes().count(APPLIED) > applied, proxy, log)
                    time.sleep(interval)
                work = process_seconds(control.pid) - before
                print(
                    f"{mesh.services:>6} services, {name}: {work / changes * 1000:.0f} ms in {time.monotonic() - began:.0f} s",
                    flush=True,
                )


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("services", type=int, nargs="*", default=[300, 3000])
    parser.add_argument("--layout", choices=LAYOUTS, default="sidecars")
    parser.add_argument("--changes", type=int, default=30, help="the number of changes of each kind")
    parser.add_argument("--interval", type=float, default=3.0, help="seconds between two changes")
    parser.add_argument("--tls", action="store_true", help="give each Ingress a certificate")
    options = parser.parse_args()
    layout = LAYOUTS[options.layout]
    if options.tls and layout.published != INGRESS:
        parser.error("--tls needs a layout with Ingresses")
    for services in options.services:
        with tempfile.TemporaryDirectory() as folder:
            mesh = Mesh(Path(folder), services, UNUSED_PORTS)
            measure(mesh, with_tls(layout) if options.tls else layout, options.changes, options.interval)


if __name__ == "__main__":
    main()
