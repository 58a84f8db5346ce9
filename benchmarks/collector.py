"""``python -m benchmarks.collector``: what a collector costs that takes everything and never answers.

A gateway tells it of every request, by a span and an access log, while load
comes at a fixed rate; beside it stands one that tells nobody. What counts is
how much more memory the first one has, and whether its requests wait.
"""

from __future__ import annotations

import argparse
import selectors
import socket
import tempfile
import threading
from pathlib import Path

from benchmarks.lab import Lab, Terms, free_port, resident_kib
from benchmarks.load import Door, h2load
from benchmarks.pki import Pki
from benchmarks.targets import LISTENERS, TARGETS, backend

TELLING = """---
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  mesh: |
    defaultProviders: {tracing: [spans], accessLogging: [logs]}
    defaultConfig: {tracing: {sampling: 100}}
    extensionProviders:
    - {name: spans, opentelemetry: {service: 127.0.0.1, port: PORT}}
    - {name: logs, envoyOtelAls: {service: 127.0.0.1, port: PORT}}
"""


def take_all(listener: socket.socket) -> None:
    """Accept connections and read them, without a word."""
    with selectors.DefaultSelector() as selector:
        selector.register(listener, selectors.EVENT_READ)
        while True:
            for key, _ in selector.select():
                source = key.fileobj
                assert isinstance(source, socket.socket)
                if source is listener:
                    selector.register(source.accept()[0], selectors.EVENT_READ)
                elif not _read(source):
                    selector.unregister(source)
                    source.close()


def _read(source: socket.socket) -> bytes:
    try:
        return source.recv(65536)
    except ConnectionResetError:
        return b""


def main() -> None:
    """Measure both gateways in turn."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.collector", description=__doc__)
    parser.add_argument("--rate", type=int, default=1000, help="requests per second")
    parser.add_argument("--seconds", type=int, default=30)
    arguments = parser.parse_args()
    listener = socket.create_server(("127.0.0.1", 0))
    threading.Thread(target=take_all, args=(listener,), daemon=True).start()
    target = next(each for each in TARGETS if each.name == "meshd")
    with tempfile.TemporaryDirectory(prefix="meshd-silence-") as scratch:
        lab = Lab(Terms(), Path(scratch), print)
        try:
            Pki(lab.folder).issue("gateway")
            served = backend(lab)
            for name, more in (("telling nobody", ""), ("telling silence", TELLING)):
                ports = {each.upper(): free_port() for each in LISTENERS}
                command = target.command(lab.folder, {"BACKEND": served, **ports})
                with (lab.folder / "meshd.yaml").open("a") as config:
                    config.write(more.replace("PORT", str(listener.getsockname()[1])))
                pid = lab.start(name, command, ports["HTTP"])
                door = Door(f"http://127.0.0.1:{ports['HTTP']}/", (pid,))
                options = ("--h1", "-c16", "-m1", f"--rps={arguments.rate // 16}")
                before = resident_kib(pid)
                sample = h2load(door, log=lab.folder / "log", seconds=arguments.seconds, options=options)
                after = resident_kib(pid)
                print(
                    f"{name}: {sample.done / arguments.seconds:.0f} requests/s, {sample.errors} errors, "
                    f"p99 {sample.p99_ms:.1f} ms, {before / 1024:.1f} MiB before, {after / 1024:.1f} after"
                )
        finally:
            lab.close()


if __name__ == "__main__":
    main()
