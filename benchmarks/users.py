"""``python -m benchmarks.users``: the CPU time that the check of users adds to a new connection of a sidecar.

Two sidecars take turns, one with the check and one without it. Each connection has one small request.
They get the arguments of this command, such as ``--envoy envoy``.
"""

from __future__ import annotations

import http.server
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack
from pathlib import Path

from benchmarks.lab import cpu_seconds

ROUNDS = 100
CONNECTIONS = 25
"""In each round."""
VARIANTS = {1000: (), 2000: ("--outbound-user", "*")}
"""The flags of each sidecar, by its port offset."""
PORTS = {"HTTP": 15001, "TCP": 15100}
SERVICE = """
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: web}
spec:
  hosts: [web.test]
  addresses: [192.0.2.1]
  resolution: STATIC
  endpoints: [{address: 127.0.0.1, ports: {http: %(port)d, tcp: %(port)d}}]
  ports: [{number: 80, name: http, protocol: HTTP}, {number: 81, name: tcp, protocol: TCP}]
"""


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        self.wfile.write(b"HTTP/1.1 204 No Content\r\n\r\n")


def call(port: int) -> None:
    """Raises OSError unless the server responds."""
    with socket.create_connection(("127.0.0.1", port), 10) as sock:
        sock.sendall(b"GET / HTTP/1.1\r\nhost: web.test\r\n\r\n")
        if not sock.recv(4096).startswith(b"HTTP/1.1 204"):
            raise OSError(f"the call at the port {port} has failed")


def start(stack: ExitStack, config: Path, offset: int) -> int:
    """Start a sidecar, and return its process ID when it serves."""
    port = PORTS["TCP"] + offset
    command = [sys.executable, "-m", "meshd", "sidecar", f"--service=client{offset}", f"--config={config}"]
    command += [f"--port-offset={offset}", f"--bind=web.test:81=127.0.0.1:{port}", *VARIANTS[offset], *sys.argv[1:]]
    environ = os.environ | dict.fromkeys(("XDG_STATE_HOME", "XDG_RUNTIME_DIR"), str(config.parent))
    process = stack.enter_context(subprocess.Popen(command, env=environ, stdout=subprocess.DEVNULL))
    stack.callback(process.terminate)
    while process.poll() is None:
        try:
            call(port)
        except OSError:
            time.sleep(0.1)
        else:
            return process.pid
    sys.exit("a sidecar has not started")


def measure(pid: int, port: int) -> float:
    """The microseconds of CPU time for one connection."""
    before = cpu_seconds(pid)
    for _ in range(CONNECTIONS):
        call(port)
    # The sidecar still closes the last connection.
    time.sleep(0.002)
    return (cpu_seconds(pid) - before) / CONNECTIONS * 1e6


def main() -> None:
    """Measure and print."""
    with ExitStack() as stack:
        server = stack.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        config = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="meshd-users-")), "mesh.yaml")
        config.write_text(SERVICE % {"port": server.server_port})
        pids = {offset: start(stack, config, offset) for offset in VARIANTS}
        for protocol, port in PORTS.items():
            rounds = [[measure(pid, port + offset) for offset, pid in pids.items()] for _ in range(ROUNDS)]
            added = statistics.median(checked / unchecked for checked, unchecked in rounds) - 1
            base = statistics.median(unchecked for _, unchecked in rounds)
            print(f"{protocol}: {base:.0f} us for a new connection, and {added:+.1%} with the check", flush=True)


if __name__ == "__main__":
    main()
