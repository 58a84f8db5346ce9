"""Real programs in a mesh with packs: workers, a hot restart, and a restart without the control plane."""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.support.builders.packed import filler, resource, route, service
from tests.support.system.http import ThreadedServer, get, status_and_text
from tests.support.system.ports import free_port
from tests.support.system.programs import ONLY_ADMIN, PATIENCE, finished, needs_linux, running, running_control, until

pytestmark = [pytest.mark.slow, pytest.mark.long, needs_linux]


class Application(BaseHTTPRequestHandler):
    """Responds with the header ``x-rule``. A request to ``/wait`` gets its response when the server is released."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        if self.path == "/wait":
            self.server.waiting.set()
            self.server.released.wait(PATIENCE)
        body = self.headers.get("x-rule", "").encode()
        self.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%b" % (len(body), body))


@pytest.fixture
def application() -> Iterator[ThreadingHTTPServer]:
    with ThreadedServer(Application) as server:
        server.waiting, server.released = threading.Event(), threading.Event()
        yield server
        server.released.set()


def call(port: int, host: str) -> tuple[int, str]:
    """By a new connection, so by either worker."""
    return status_and_text(f"http://127.0.0.1:{port}/", host=host)


def apply_rules(home: Path, value: str) -> None:
    headers = f", headers: {{request: {{set: {{x-rule: {value}}}}}}}"
    (home / "rules.yaml").write_text("".join(route(name, f"host: {name}", headers) for name in "abc"))
    code, text = finished(home, "apply", "-f", str(home / "rules.yaml"))
    assert code == 0, text


@pytest.mark.parametrize("workers", ["1", "2"])
def test_a_sidecar_calls_services_from_its_packs(tmp_path: Path, application, workers: str) -> None:
    port = free_port()
    ports = f"{{port: 80, targetPort: {application.server_port}, name: http}}"
    services = "".join(service(name, f"10.96.0.{at}", ports, "127.0.0.1") for at, name in enumerate("abc", 1))
    limit = resource("DestinationRule", "a", "host: a, trafficPolicy: {connectionPool: {http: {http2MaxRequests: 1}}}")
    quiet = (*ONLY_ADMIN, "--access-log", "off", "--drain-timeout", "1")
    sidecar = ("sidecar", "--service", "client", "--outbound", f"127.0.0.1:{port}", "--workers", workers, *quiet)
    with running_control(tmp_path, config=filler(11) + services + limit) as control, ExitStack() as stack:
        apply_rules(tmp_path, "old")
        first = stack.enter_context(running(tmp_path, *sidecar, python=("-X", "importtime")))
        first.wait_for("INFO ready")
        assert "meshd.proxy.services" in first.text
        assert workers != "1" or "meshd.protocol.snapshot.filters" not in first.text, "no service has filters"
        assert "clusters=3" in first.text, "it has compiled no service"
        # A worker can still count a finished call to `a` when the other one gets the next, which would overflow.
        assert {call(port, "b") for _ in range(10)} == {(200, "old")}

        with socket.create_connection(("127.0.0.1", port), PATIENCE) as held:
            held.sendall(b"GET /wait HTTP/1.1\r\nHost: a\r\n\r\n")
            assert application.waiting.wait(PATIENCE)
            until(lambda: {call(port, "a")[0] for _ in range(20)} == {503}, "the limit applies to all workers together")
            application.released.set()
            assert b" 200 " in held.recv(100)

        apply_rules(tmp_path, "new")
        assert finished(tmp_path, "wait")[0] == 0
        assert {call(port, "b") for _ in range(10)} == {(200, "new")}
        responses = {call(port, "a") for _ in range(10)}
        assert {each for each in responses if workers == "1" or "overflow" not in each[1]} == {(200, "new")}
        assert "filler10" in finished(tmp_path, "proxy-config", "clusters", "client")[1]

        admin = first.wait_for(r"INFO ready .*admin=(\S+)")[1]
        for page in ("config_dump", "clusters?format=json"):
            assert "filler10" in str(json.loads(get(f"http://{admin}/{page}")))

        second = stack.enter_context(running(tmp_path, *sidecar, "--takeover"))
        second.wait_for("INFO ready")
        assert first.wait() == 0
        assert call(port, "b") == (200, "new")

        control.kill()
        assert second.stop() == 0
        third = stack.enter_context(running(tmp_path, *sidecar))
        third.wait_for("INFO ready")
        assert {call(port, "c") for _ in range(10)} == {(200, "new")}
        assert "Traceback" not in first.text + second.text + third.text
