"""Times the requests to real gateways with few and with many sites, each of which has a rule."""

from __future__ import annotations

import os
import subprocess
import tempfile
import threading
from collections.abc import Sequence
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from statistics import median

from benchmarks.growth.lab import LOOPBACK, settle
from benchmarks.lab import free_port, process_seconds
from benchmarks.mesh_size import PATIENCE, until
from benchmarks.startup import MESHD
from tests.support.builders.many_sites import FILTER_FILE, RULES, host_of_site, sites
from tests.support.builders.resources import static_service

MAX_GROWTH = 1.2
"""A request to the largest gateway may cost this many times as much as one to the smallest."""
ROUNDS = 9
REQUESTS = 200
"""In each round."""
VISITED_SITES = 10
"""The same number at each gateway, so that their metrics have as many series."""


class _Application(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        self.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")


class _Gateway(ExitStack):
    def __init__(self, rule: str, count: int, application_port: int) -> None:
        super().__init__()
        folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="meshd-sites-")))
        services = (static_service(host, target=application_port) for host in ("web.test", "login.test"))
        (folder / "sites.yaml").write_text(sites(count, rule, "web.test") + "".join(services))
        (folder / "sites.py").write_text(FILTER_FILE)
        port, log = free_port(), folder / "gateway.log"
        flags = ("--config", "sites.yaml", "--adapters", ".", f"--port=80=127.0.0.1:{port}", "--access-log", "off")
        servers = ("--admin", LOOPBACK, "--health", "off", "--stats", "off")
        environment = os.environ | {"HOME": str(folder), "MESHD_RUNTIME_DIR": str(folder / "run")}
        with log.open("wb") as output:
            command = (*MESHD, "gateway", *flags, *servers)
            process = subprocess.Popen(command, cwd=folder, env=environment, stdout=output, stderr=output)
        self.callback(process.wait)
        self.callback(process.kill)
        until(lambda: b" ready pid=" in log.read_bytes(), process, log)
        settle(process.pid)
        self._pid = process.pid
        self._connection = self.enter_context(closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE)))
        self._hosts = [host_of_site(number * count // VISITED_SITES) for number in range(VISITED_SITES)]

    def microseconds(self) -> float:
        """The CPU time of one request. Half of them have a route that rewrites their path."""
        before = process_seconds(self._pid)
        for number in range(REQUESTS):
            host = self._hosts[number // 2 % VISITED_SITES]
            self._connection.request("GET", "/v1/page" if number % 2 else "/page", headers={"host": host})
            response = self._connection.getresponse()
            response.read()
            if response.status != 200:
                raise RuntimeError(f"{host} responds with {response.status}")
        return (process_seconds(self._pid) - before) / REQUESTS * 1e6


def measure(names: Sequence[str], counts: Sequence[int]) -> int:
    """Print the table. Return the number of rows that grow too fast."""
    print(f"\n{'sites':<48}", *(f"{count:^12}" for count in counts), sep="|", flush=True)
    failures = 0
    with ThreadingHTTPServer(("127.0.0.1", 0), _Application) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        for name in names:
            with ExitStack() as stack:
                gateways = [stack.enter_context(_Gateway(RULES[name], count, server.server_port)) for count in counts]
                # The gateways take turns, so that other load on the machine affects them alike.
                rounds = [[gateway.microseconds() for gateway in gateways] for _ in range(ROUNDS)]
            print(
                f"{name:<48}", *(f"{median(each):8.0f} µs " for each in zip(*rounds, strict=True)), sep="|", flush=True
            )
            growth = median(each[-1] / each[0] for each in rounds)
            if growth > MAX_GROWTH:
                print(f"    BREAKS: a request costs {growth:.2f} times as much with {counts[-1]}", flush=True)
                failures += 1
        server.shutdown()
    return failures
