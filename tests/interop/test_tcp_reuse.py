"""``tcpConnectionReuse`` with real processes: workers, a hot restart, and Envoy, which lacks the protocol."""

from __future__ import annotations

import re
import secrets
import socket
import socketserver
import sys
from contextlib import ExitStack
from functools import partial
from threading import Thread

import pytest

from tests.support.builders.resources import mesh_config
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import get
from tests.support.system.ports import free_port
from tests.support.system.programs import PATIENCE, ServerProcess, environment, running_control, until

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

MESHD = (sys.executable, "-m", "meshd")
GREETING = b"\0welcome"


class Database(socketserver.StreamRequestHandler):
    """It speaks first, and responds after the client's half-close."""

    def handle(self):
        self.wfile.write(GREETING)
        self.wfile.write(self.rfile.read())


class Sidecars:
    def __init__(self, home, stack, database):
        self.home, self.stack, self.port, self.stats = home, stack, free_port(), free_port()
        self.flags = {
            "db": f"--protocol tcp --upstream :{database} --stats 127.0.0.1:{self.stats}",
            "web": f"--bind db:{database}=127.0.0.1:{self.port} --stats off",
        }
        for name in self.flags:
            self.flags[name] += f" --inbound 127.0.0.1:{free_port()} --outbound 127.0.0.1:{free_port()}"

    def start(self, name, *flags):
        command = [*MESHD, "sidecar", "--service", name, "--admin", "off", "--health", "off"]
        command += [*self.flags[name].split(), *flags]
        log = self.home / f"{name}-{secrets.token_hex(4)}.log"
        sidecar = ServerProcess(command, log, lambda: "INFO ready" in log.read_text(), env=environment(self.home))
        self.stack.callback(sidecar.kill)
        sidecar.launch()
        return sidecar

    def call(self):
        query = secrets.token_bytes(100)
        with socket.create_connection(("127.0.0.1", self.port), PATIENCE) as client, client.makefile("rb") as reader:
            greeting = reader.read(len(GREETING))
            client.sendall(query)
            client.shutdown(socket.SHUT_WR)
            return (greeting, reader.read()) == (GREETING, query)

    def call_until(self, condition):
        def attempt():
            for _ in range(5):
                assert self.call()
            return condition()

        until(attempt)

    def has_reused(self):
        page = get(f"http://127.0.0.1:{self.stats}/stats/prometheus")
        return re.search(r"^meshd_downstream_connections_reused_total\S* [1-9]", page, re.MULTILINE)


@pytest.fixture
def sidecars(tmp_path):
    with ExitStack() as stack:
        database = stack.enter_context(socketserver.ThreadingTCPServer(("127.0.0.1", 0), Database))
        Thread(target=database.serve_forever).start()
        stack.callback(database.shutdown)
        stack.enter_context(running_control(tmp_path, config=mesh_config("{tcpConnectionReuse: true}")))
        yield Sidecars(tmp_path, stack, database.server_address[1])


def has_exited(sidecar):
    return sidecar.process.poll() == 0


def test_no_connection_fails_in_a_hot_restart_with_workers(sidecars):
    # An idle or reused connection that delayed the drain would exceed the patience of the test.
    flags = ("--workers", "2", "--drain-timeout", "1000")
    running = {name: sidecars.start(name, *flags) for name in ("db", "web")}
    until(sidecars.call, ignoring=OSError)
    sidecars.call_until(sidecars.has_reused)
    for name, old in running.items():
        sidecars.start(name, *flags, "--takeover")
        sidecars.call_until(partial(has_exited, old))
        sidecars.call_until(sidecars.has_reused)


@pytest.mark.parametrize(("name", "other"), [("db", "web"), ("web", "db")])
def test_a_peer_without_the_protocol_sees_no_change(sidecars, name, other):
    sidecars.start(name, "--envoy", str(envoy_path())).wait()
    sidecars.start(other).wait()
    until(sidecars.call, ignoring=OSError)
    for _ in range(5):
        assert sidecars.call()
    assert not sidecars.has_reused()
