"""Real proxies stop and restart under a steady stream of POST requests. The application records the id of each one."""

from __future__ import annotations

import itertools
import os
import signal
import subprocess
import sys
import threading
import uuid
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Self

import pytest

from tests.support.builders.resources import document, http_gateway, route_to
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import fetch
from tests.support.system.ports import free_port
from tests.support.system.programs import (
    FREE_PORTS,
    PATIENCE,
    QUIET,
    Program,
    gateway_port,
    needs_linux,
    outbound_address,
    running,
    running_control,
    until,
)
from tests.support.system.releases import LAST_COMMIT, released

pytestmark = [pytest.mark.timeout(600), needs_linux]

APPLICATION = """
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

class Orders(BaseHTTPRequestHandler):
    protocol_version, wbufsize = "HTTP/1.1", -1

    def do_POST(self):
        record.write(self.rfile.read(int(self.headers["content-length"])) + b"\\n")
        self.send_response(200)
        self.send_header("content-length", "0")
        self.send_header("instance", sys.argv[1])
        self.end_headers()

    def log_message(self, *_):
        pass

record = open("executed", "ab", buffering=0)
ThreadingHTTPServer.request_queue_size = 128
ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Orders).serve_forever()
"""
INGRESS = http_gateway("door", port=8080) + route_to("door", "*", "orders", gateway="door", port=80)
THREADS = 4
LONG_DRAIN = (*QUIET, "--drain-timeout", "10")


def policy(traffic_policy: str) -> str:
    return "---\n" + document("DestinationRule", f"{{host: orders, trafficPolicy: {traffic_policy}}}")


HTTP2 = "---\n" + document(
    "DestinationRule",
    "{host: orders.default.svc.cluster.local, exportTo: [.], "
    "trafficPolicy: {connectionPool: {http: {h2UpgradePolicy: UPGRADE}}}}",
    namespace="istio-system",
)
"""Only for the gateway, because the application has no HTTP/2."""
PLAIN = policy("{tls: {mode: DISABLE}}")
NEW_CONNECTIONS = policy("{tls: {mode: DISABLE}, connectionPool: {http: {maxRequestsPerConnection: 1}}}")


class Orders:
    """Clients that keep their connections, and never repeat a request."""

    def __init__(self, address: str) -> None:
        self.results: dict[str, object] = {}
        self.instances: Counter[str] = Counter()
        self._address, self._stop = address, threading.Event()
        self._threads = [threading.Thread(target=self._send) for _ in range(THREADS)]

    def _send(self) -> None:
        connection = HTTPConnection(self._address, timeout=PATIENCE)
        while not self._stop.wait(0.005):
            order = uuid.uuid4().hex
            try:
                connection.request("POST", "/", order.encode(), {"host": "orders"})
                response = connection.getresponse()
                response.read()
                self.results[order] = response.status, response.getheader("x-meshd-reason")
                self.instances[response.getheader("instance", "")] += 1
            except (OSError, HTTPException) as error:
                self.results[order] = error
                connection.close()
        connection.close()

    def wait_for(self, port: int) -> None:
        before = self.instances[str(port)]
        until(lambda: self.instances[str(port)] > before + 20)

    @property
    def failures(self) -> list[object]:
        return [each for each in self.results.values() if each != (200, None)]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()


class Mesh:
    """A control plane, and a first instance of ``orders`` that always runs."""

    def __init__(self, home: Path, stack: ExitStack, config: str = "") -> None:
        self.home, self.stack = home, stack
        # At an undeclared port, a sidecar would use HTTP/2 for the application, too.
        self._flags = (*LONG_DRAIN, "--protocol", "http") if config == HTTP2 else LONG_DRAIN
        self._inbound_ports: defaultdict[int, int] = defaultdict(free_port)
        self.control = stack.enter_context(running_control(home, config=INGRESS + config))
        self.first = self.start_application()
        self.start_sidecar(self.first)

    def start_application(self) -> int:
        port = free_port()
        process = self.stack.enter_context(
            subprocess.Popen([sys.executable, "-c", APPLICATION, str(port)], cwd=self.home)
        )
        self.stack.callback(process.kill)
        until(lambda: fetch(f"http://127.0.0.1:{port}/"), ignoring=OSError)
        return port

    def start(self, *arguments: str) -> Program:
        program = self.stack.enter_context(running(self.home, *arguments))
        program.wait_for("INFO ready")
        return program

    def start_sidecar(self, port: int, *flags: str, command: str = "sidecar") -> Program:
        addresses = ("--inbound", f"127.0.0.1:{self._inbound_ports[port]}", "--outbound", "127.0.0.1:0")
        return self.start(command, "--service", "orders", "--upstream", f":{port}", *addresses, *self._flags, *flags)

    def start_caller(self, *flags: str) -> str:
        return outbound_address(self.start("sidecar", "--service", "shop", *FREE_PORTS, *QUIET, *flags))

    def start_gateway(self, *flags: str) -> Program:
        return self.start("gateway", *LONG_DRAIN, *flags)

    @contextmanager
    def orders(self, address: str, *, may_fail: int = 0) -> Iterator[Orders]:
        until(lambda: fetch(f"http://{address}/", host="orders").status == 501, ignoring=OSError)
        with Orders(address) as orders:
            yield orders
        executed = Counter((self.home / "executed").read_text().split())
        assert len(orders.failures) <= may_fail, orders.failures
        assert set(executed.values()) == {1}
        assert len(orders.results) - len(orders.failures) <= len(executed) <= len(orders.results)

    def restart_and_stop(self, address: str, *flags: str, rounds: int = 1) -> None:
        second = self.start_application()
        with self.orders(address) as orders:
            for _ in range(rounds):
                old = self.start_sidecar(second, *flags)
                orders.wait_for(second)
                new = self.start_sidecar(second, *flags, "--takeover")
                assert old.wait() == 0
                orders.wait_for(second)
                assert new.stop() == 0
                orders.wait_for(self.first)
                assert "Traceback" not in old.text + new.text


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.mark.slow
def test_a_sidecar_calls_a_sidecar(tmp_path, stack):
    mesh = Mesh(tmp_path, stack)
    mesh.restart_and_stop(mesh.start_caller())


@pytest.mark.long
@pytest.mark.parametrize("flags", [(), ("--workers", "2")], ids=["single", "workers"])
@pytest.mark.parametrize("config", ["", HTTP2, PLAIN, NEW_CONNECTIONS], ids=["mtls", "h2", "plain", "new-connections"])
def test_a_gateway_calls_a_sidecar(tmp_path, stack, config, flags):
    mesh = Mesh(tmp_path, stack, config)
    port = gateway_port(mesh.start_gateway("--port", "8080=127.0.0.1:0"))
    mesh.restart_and_stop(f"127.0.0.1:{port}", *flags)


@pytest.mark.long
def test_envoy_calls_a_sidecar(tmp_path, stack):
    mesh = Mesh(tmp_path, stack)
    mesh.restart_and_stop(mesh.start_caller("--envoy", envoy_path()), rounds=2)


@pytest.mark.long
def test_a_sidecar_calls_envoy(tmp_path, stack):
    mesh = Mesh(tmp_path, stack)
    mesh.restart_and_stop(mesh.start_caller(), "--envoy", envoy_path())


@pytest.mark.long
@pytest.mark.parametrize("config", ["", PLAIN], ids=["mtls", "plain"])
def test_the_last_release_calls_a_sidecar(tmp_path, stack, pytestconfig, monkeypatch, config):
    cache = pytestconfig.cache.mkdir("releases")
    released(LAST_COMMIT, cache)
    mesh = Mesh(tmp_path, stack, config)
    with monkeypatch.context() as patch:
        patch.setenv("PYTHONPATH", str(cache / LAST_COMMIT))
        address = mesh.start_caller()
    mesh.restart_and_stop(address, rounds=2)


@pytest.mark.long
@pytest.mark.parametrize("flags", [(), ("--workers", "2")], ids=["single", "workers"])
def test_meshd_run_stops_while_the_callers_get_no_new_endpoints(tmp_path, stack, flags):
    mesh, second = Mesh(tmp_path, stack), free_port()
    with mesh.orders(mesh.start_caller()) as orders:
        runner = mesh.start_sidecar(second, *flags, "--", sys.executable, "-c", APPLICATION, str(second), command="run")
        orders.wait_for(second)
        mesh.control.kill()
        runner.stop()
        orders.wait_for(mesh.first)


@pytest.mark.long
@pytest.mark.usefixtures("expected_restarts")
def test_a_killed_worker_loses_only_its_running_requests(tmp_path, stack):
    mesh = Mesh(tmp_path, stack)
    second = mesh.start_application()
    supervisor = mesh.start_sidecar(second, "--workers", "2")
    with mesh.orders(mesh.start_caller(), may_fail=THREADS) as orders:
        orders.wait_for(second)
        lists = Path(f"/proc/{supervisor.process.pid}/task").glob("*/children")
        children = itertools.chain.from_iterable(each.read_text().split() for each in lists)
        worker = next(pid for pid in children if b"workers.program" in Path(f"/proc/{pid}/cmdline").read_bytes())
        os.kill(int(worker), signal.SIGKILL)
        supervisor.wait_for("a new process replaces it")
        orders.wait_for(second)


@pytest.mark.long
@pytest.mark.parametrize("flags", [(), ("--workers", "2")], ids=["single", "workers"])
def test_a_client_without_a_sidecar_calls_a_gateway(tmp_path, stack, flags):
    mesh, address = Mesh(tmp_path, stack), f"127.0.0.1:{free_port()}"
    old = mesh.start_gateway("--port", f"8080={address}", *flags)
    with mesh.orders(address, may_fail=sys.maxsize) as orders:
        orders.wait_for(mesh.first)
        new = mesh.start_gateway("--port", f"8080={address}", *flags, "--takeover")
        assert old.wait() == 0
        orders.wait_for(mesh.first)
        assert not orders.failures
        assert new.stop() == 0
    assert {type(each) for each in orders.failures} <= {ConnectionRefusedError}
