"""``python -m benchmarks.resources [COUNT...] [--only NAMES]``: what many resources of one kind cost from a cold start.

Each of ``CASES`` has a real control plane and a real proxy with empty state directories. The figures are the processor
time of both together: until a request succeeds, until both rest, and for a change of one resource. A ratio compares a
figure with that of the first count. Exit code 1 when a mesh does not serve or a goal does not hold.
"""

from __future__ import annotations

import argparse
import base64
import contextlib
import resource
import shlex
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from http.client import HTTPConnection, HTTPException
from http.server import ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from benchmarks.lab import cpu_seconds, free_port, resident_kib
from benchmarks.mesh_size import PATIENCE, Mesh, Server
from meshd.control import discovery
from tests.support.builders.many import CASES, ROOT, Case

APPLIED = b"configuration applied"
MAX_START = 30.0
"""The goal for the cases with certificates: seconds until a request succeeds."""
MAX_RENEWAL_RATIO = 3.0
"""Their goal for a change."""
MAX_WORK = 200.0
"""Seconds of processor time after which a mesh counts as failed."""


class Cost(NamedTuple):
    """The figures of one mesh: seconds, and the memory in MB."""

    serves: float
    rests: float
    change: float
    memory: float


class NoProgress(Exception):
    """A mesh does not reach the next step."""


def succeeds(case: Case, number: int, ports: dict[int, int], version: int = 1) -> bool:
    """Whether a request through the proxy gets the status 200. HTTPS needs this version of the certificate."""
    parts = urlsplit(case.url.replace("$n", str(number)))
    login, _, host = parts.netloc.rpartition("@")
    headers = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"} if login else {}
    with contextlib.suppress(OSError, HTTPException), contextlib.closing(HTTPConnection(host)) as connection:
        connection.sock = socket.create_connection(("127.0.0.1", ports[443 if parts.scheme == "https" else 80]), 60)
        if parts.scheme == "https":
            context = ssl.create_default_context(cadata=ROOT.pem)
            connection.sock = context.wrap_socket(connection.sock, server_hostname=host)
            if connection.sock.getpeercert()["subject"] != ((("commonName", f"v{version}"),),):
                return False
        connection.request("GET", parts.path, headers=headers)
        return connection.getresponse().status == 200
    return False


@contextlib.contextmanager
def run_proxy(
    mesh: Mesh, case: Case, ports: dict[int, int], flags: list[str]
) -> Iterator[tuple[subprocess.Popen[bytes], Path]]:
    """Run the proxy that gets the resources."""
    flags = [*flags, "--admin=off", "--health=off", "--stats=off", "--access-log=off", "--drain-timeout=0"]
    if case.gateway:
        arguments = ["gateway", *(f"--port={port}=127.0.0.1:{bound}" for port, bound in ports.items())]
    else:
        arguments = ["sidecar", "--service=client", f"--outbound=127.0.0.1:{ports[80]}"]
    with mesh.run(*arguments, *flags) as (process, log):
        try:
            yield process, log
        finally:
            # Workers and an Envoy end with their supervisor.
            process.terminate()
            process.wait(PATIENCE)


def run_command(mesh: Mesh, name: str, spent: Callable[[], float], rest: Callable[[], None]) -> None:
    """Print what a command costs in its own process and in the mesh. On a busy machine, it may reach its timeout."""
    own, served = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]), spent()
    with mesh.run(name) as (process, log):
        code = process.wait(PATIENCE)
    rest()
    own = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - own
    print(f"  meshd {name}: {own:.1f} s, and {spent() - served:.1f} s in the mesh; exit code {code}", flush=True)
    if code:
        print(log.read_text()[-1000:])


def measure(case: Case, count: int, application: int, options: argparse.Namespace) -> Cost:
    """Start a mesh, and change it. Raises ``NoProgress``."""
    ports, processes, logs = {port: free_port() for port in (80, 443, 8443)}, [], []

    def spent() -> float:
        return cpu_seconds(*(each.pid for each in processes))

    def until(holds: Callable[[], object]) -> None:
        deadline = time.monotonic() + PATIENCE
        while not holds():
            if any(each.poll() is not None for each in processes) or spent() > MAX_WORK or time.monotonic() > deadline:
                raise NoProgress("".join(each.read_text()[-1000:] for each in logs))
            time.sleep(0.2)

    def rests() -> bool:
        before = spent()
        time.sleep(1.5)
        return spent() - before < 0.04

    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:

        def start(program: contextlib.AbstractContextManager[tuple[subprocess.Popen[bytes], Path]]) -> None:
            process, log = stack.enter_context(program)
            processes.append(process)
            logs.append(log)

        mesh, store = Mesh(Path(folder), 0, []), Path(folder, "store")
        for number, text in enumerate(case.texts(count, application), -1):
            (store / f"{number}.yaml").write_text(text, encoding="utf-8")
        flags = shlex.split(options.flags)
        if "--config" not in flags:
            start(mesh.run("control", "--store", "store", "--listen", "127.0.0.1:0", "--console", "off"))
            until(lambda: discovery.find(mesh.home / "run"))
        start(run_proxy(mesh, case, ports, flags))
        until(lambda: APPLIED in logs[-1].read_bytes() and succeeds(case, count - 1, ports))
        serves = spent()
        until(rests)
        start_work = spent()
        memory = resident_kib(*(each.pid for each in processes)) / 1024
        for number in range(options.changes):
            applied = logs[-1].read_bytes().count(APPLIED)
            (mesh.home / "new").write_text(case.text(number, 2), encoding="utf-8")
            (mesh.home / "new").replace(store / f"{number}.yaml")
            until(lambda applied=applied: logs[-1].read_bytes().count(APPLIED) > applied)
            if case.url.startswith("https:"):
                until(partial(succeeds, case, number, ports, 2))
            until(rests)
        change = (spent() - start_work) / options.changes
        for name in options.command:
            run_command(mesh, name, spent, partial(until, rests))
        return Cost(serves, start_work, change, memory)


def row(name: str, count: int, cost: Cost, first: Cost) -> str:
    """A line of the table."""
    cells = (f"{value:9.3f} {value / base:4.1f}x" for value, base in zip(cost, first, strict=True))
    return f"{name:<26}{count:>6}{''.join(cells)}"


def main() -> int:
    """Measure and print a table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("counts", type=int, nargs="*", default=[300, 3000])
    parser.add_argument("--only", default=",".join(CASES), help=f"comma-separated, of: {', '.join(CASES)}")
    parser.add_argument("--changes", type=int, default=10, help="the number of changes in each mesh")
    parser.add_argument("--flags", default="", help="for the proxy, as in --flags='--workers 2' or '--config store'")
    parser.add_argument("--command", action="append", default=[], help="also measure check or proxy-status")
    options = parser.parse_args()
    failed = False
    print(f"{'':<26}{'count':>6}" + "".join(f"{each:>15}" for each in ("serves, s", "rests, s", "change, s", "MB")))
    with ThreadingHTTPServer(("127.0.0.1", 0), Server) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        for name in options.only.split(","):
            costs: list[Cost] = []
            try:
                for count in options.counts:
                    costs.append(measure(CASES[name], count, server.server_port, options))
                    print(row(name, count, costs[-1], costs[0]), flush=True)
            except NoProgress as error:
                print(f"{name:<26}{count:>6} fails\n{error}", flush=True)
                failed = True
                continue
            if name.startswith("certificates") and not options.flags:
                failed |= costs[-1].serves > MAX_START or costs[-1].change > MAX_RENEWAL_RATIO * costs[0].change
        server.shutdown()
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
