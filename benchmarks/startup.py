"""``python -m benchmarks.startup``: how long a sidecar takes from its command to the first answer, and its memory then."""

from __future__ import annotations

import argparse
import contextlib
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from benchmarks.lab import cpu_seconds, free_port

GET = b"GET / HTTP/1.1\r\nHost: app\r\n\r\n"
MESHD = (sys.executable, "-m", "meshd")
QUIET = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}


class Application(BaseHTTPRequestHandler):
    """Says ok."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("content-length", "2")
        self.end_headers()
        self.wfile.write(b"ok")

    def log_message(self, *_about: object) -> None:
        """Nothing."""


def first_answer(application: int, environment: dict[str, str]) -> tuple[float, float, float]:
    """Milliseconds until the first answer; milliseconds of processor time and resident MB until then."""
    port = free_port()
    addresses = ("--upstream", f":{application}", "--inbound", f"127.0.0.1:{port}", "--outbound", "127.0.0.1:0")
    began = time.perf_counter()
    sidecar = subprocess.Popen([*MESHD, "sidecar", "--service", "app", *addresses], env=environment, **QUIET)
    try:
        while not answers(port):
            if sidecar.poll() is not None:
                sys.exit(f"the sidecar ended with exit code {sidecar.returncode}: {' '.join(sidecar.args)}")
            time.sleep(0.002)
        taken = time.perf_counter() - began
        used = cpu_seconds(sidecar.pid)
        status = Path(f"/proc/{sidecar.pid}/status").read_text(encoding="ascii")
        return taken * 1000, used * 1000, int(status.partition("VmRSS:")[2].split()[0]) / 1024
    finally:
        sidecar.terminate()
        sidecar.wait(timeout=10)


def answers(port: int) -> bool:
    """Does the application answer through the sidecar?"""
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=1) as connection:
        connection.sendall(GET)
        return b" 200 " in connection.recv(100)
    return False


@contextlib.contextmanager
def control_plane(folder: Path, environment: dict[str, str]) -> Iterator[None]:
    """Run a control plane that the sidecars with this environment find."""
    (folder / "store").mkdir()
    command = [
        *MESHD,
        "control",
        "--store",
        str(folder / "store"),
        "--listen",
        "127.0.0.1:0",
        "--console",
        "127.0.0.1:0",
    ]
    with subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE) as process:
        try:
            if not any(b" serving " in line for line in process.stderr):
                sys.exit("the control plane did not start")
            threading.Thread(target=process.stderr.read, daemon=True).start()
            yield
        finally:
            process.terminate()
            process.wait(timeout=30)


def main() -> None:
    """Print the figures."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.startup", description=__doc__)
    parser.add_argument("--starts", type=int, default=25)
    parser.add_argument("--control", action="store_true", help="with a control plane on this machine")
    arguments = parser.parse_args()
    server = ThreadingHTTPServer(("127.0.0.1", 0), Application)
    # A sidecar that stops resets its connection.
    server.handle_error = lambda *_about: None
    threading.Thread(target=server.serve_forever, daemon=True).start()
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        environment = os.environ | {"XDG_STATE_HOME": folder, "MESHD_RUNTIME_DIR": f"{folder}/run"}
        # The first start stores bytecode, as an installation does. It does not count.
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        if arguments.control:
            stack.enter_context(control_plane(Path(folder), environment))
        found = [first_answer(server.server_port, environment) for _ in range(arguments.starts + 1)][1:]
    times, used, memory = zip(*found, strict=True)
    print(
        f"first answer after {statistics.median(times):.0f} ms (median; {min(times):.0f} to {max(times):.0f}), "
        f"{statistics.median(used):.0f} ms of processor time, {statistics.median(memory):.1f} MB"
    )


if __name__ == "__main__":
    main()
