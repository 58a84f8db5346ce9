"""``meshd intercept`` as a process in a terminal, with a mesh on loopback."""

from __future__ import annotations

import json
import os
import pty
import re
import select
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.support.servers.etcd import Etcd, needs_etcd
from tests.support.system.machines import ReplicaMachine
from tests.support.system.ports import free_port
from tests.support.system.programs import (
    FREE_PORTS,
    PATIENCE,
    environment,
    finished,
    needs_linux,
    outbound_address,
    running,
    running_control,
    until,
)

pytestmark = [pytest.mark.slow, needs_linux]

ALLOWED = '{apiVersion: v1, kind: Namespace, metadata: {name: default, labels: {meshd.dev/intercept: "true"}}}'
NO_PAGES = ("--admin", "off", "--health", "off", "--stats", "off")
SERVER = """
import http.server, os, sys

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        answer = sys.argv[1]
        if self.path == "/debug":
            breakpoint()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(answer.encode())

print("pid:", os.getpid())
print("variables:", *sorted(name for name in os.environ if name.startswith("MESH")))
http.server.HTTPServer(("127.0.0.1", 0), Handler).serve_forever()
"""


class Terminal:
    """A command in the foreground of a terminal."""

    def __init__(self, home, *arguments):
        self._descriptor, other_end = pty.openpty()
        self.text = ""
        self.process = subprocess.Popen(
            ("setsid", "--ctty", sys.executable, "-m", "meshd", *arguments),
            cwd=home,
            env=environment(home),
            stdin=other_end,
            stdout=other_end,
            stderr=other_end,
        )
        self._other_end = other_end

    def wait_for(self, pattern):
        def search():
            while select.select([self._descriptor], [], [], 0)[0]:
                self.text += os.read(self._descriptor, 4096).decode()
            match = re.search(pattern, self.text)
            assert match or self.process.poll() is None, self.text
            return match

        return until(search, pattern)

    def type(self, keys):
        os.write(self._descriptor, keys.encode())

    def close(self):
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        os.close(self._descriptor)
        os.close(self._other_end)


def get(proxy, path, baggage=""):
    with closing(HTTPConnection(proxy, timeout=PATIENCE)) as connection:
        connection.request("GET", f"http://api{path}", headers={"baggage": baggage})
        return connection.getresponse().read().decode()


def test_the_terminal_belongs_to_a_debugger(tmp_path):
    (tmp_path / "server.py").write_text(SERVER)
    server = ("--", sys.executable, "server.py")
    with ExitStack() as stack:
        stack.enter_context(running_control(tmp_path, config=ALLOWED))
        gateway = ("gateway", "--tunnels", f"127.0.0.1:{free_port()}", *NO_PAGES)
        stack.enter_context(running(tmp_path, *gateway, forked=True)).wait_for("INFO ready")
        api = ("run", "--service", "api", "--upstream", "auto", *FREE_PORTS, *server, "real")
        proxy = outbound_address(stack.enter_context(running(tmp_path, *api)))
        until(lambda: get(proxy, "/") == "real")
        code, text = finished(tmp_path, "intercept", "apii", *server)
        assert (code, "did you mean" in text, "api.default" in text) == (1, True, True), text

        terminal = stack.enter_context(closing(Terminal(tmp_path, "intercept", "api", *server, "laptop")))
        mark = terminal.wait_for(r"header: +baggage: (\S+)\r")[1]
        assert terminal.wait_for(r"variables: (.*)\r")[1] == "MESH_API_PORT MESH_API_URL"
        assert (get(proxy, "/", mark), get(proxy, "/")) == ("laptop", "real")
        terminal.wait_for(r"Requests go to your process at 127.0.0.1:\d+")
        pending = stack.enter_context(ThreadPoolExecutor()).submit(get, proxy, "/debug", mark)
        stack.callback(terminal.process.kill)
        terminal.wait_for(r"\(Pdb\)")
        # Python loses a Ctrl-C that comes between its prompt and its wait for input.
        status = Path("/proc", terminal.wait_for(r"pid: (\d+)\r")[1], "status")
        until(lambda: "S (sleeping)" in status.read_text())
        terminal.type("\x03")
        terminal.wait_for(r"KeyboardInterrupt[-\s]+\(Pdb\)")
        terminal.type("!answer = 'changed'\ncontinue\n")
        assert (pending.result(), get(proxy, "/", mark)) == ("changed", "laptop")
        assert not re.search("INFO|WARNING|ERROR", terminal.text)

        # After `continue`, pdb would catch the next Ctrl-C.
        terminal.process.terminate()
        assert terminal.process.wait(PATIENCE) == 128 + signal.SIGTERM
        assert get(proxy, "/", mark) == "real"
        code, text = finished(tmp_path, "intercept", "api", "--path", "/a//b/", "--", "sh", "-c", "exit 7")
        assert (code, mark in text, "below /a/b come" in text) == (7, True, True), text


@pytest.mark.long
@needs_etcd
def test_it_registers_at_the_control_plane_of_the_service(tmp_path):
    """The developer has logged in at one replica, and all proxies use the other one."""
    (tmp_path / "server.py").write_text(SERVER)
    (tmp_path / "state.key").write_text("a2V5IG9mIHRlc3RzLCBhIGtleSBvZiB0ZXN0cywgYSE=\n")
    server = ("--", sys.executable, str(tmp_path / "server.py"))
    with ExitStack() as stack:
        etcd = stack.enter_context(Etcd(tmp_path / "etcd"))
        one, other = (ReplicaMachine(tmp_path / name, etcd, tmp_path / "state.key") for name in ("one", "other"))
        one.start(stack)
        other_control = other.start(stack)

        def start(command, *flags, namespace, account):
            made = finished(one.home, "token", "create", "-n", namespace, "--service-account", account, "-o", "json")
            token = json.loads(made[1])
            access = ("--control", f"{one.url},{other.url}", "--token", token["token"], "--ca-hash", token["ca_hash"])
            program = stack.enter_context(running(tmp_path, command, *access, "--service-account", account, *flags))
            program.wait_for("INFO ready")
            return program, token["ca_hash"]

        start("gateway", "--tunnels", f"127.0.0.1:{free_port()}", *NO_PAGES, namespace="istio-system", account="edge")
        flags = ("--service", "api", "--label", "meshd.dev/intercept=true", "--upstream", "auto", *FREE_PORTS)
        api, pin = start("run", *flags, *server, "real", namespace="default", account="api")
        proxy = outbound_address(api)
        added = finished(one.home, "operator", "add", "ann", "--role", "editor")[1]
        (tmp_path / "credential").write_text(re.search(r"meshdop1\.\S+", added)[0])
        assert finished(tmp_path, "login", other.url, "--ca-hash", pin, "--credential-file", "credential")[0] == 0

        terminal = stack.enter_context(closing(Terminal(tmp_path, "intercept", "api", *server, "laptop")))
        mark = terminal.wait_for(r"header: +baggage: (\S+)\r")[1]
        until(lambda: get(proxy, "/", mark) == "laptop")
        other_control.kill()
        assert "ann intercepts" in finished(one.home, "check")[1]
        assert (get(proxy, "/", mark), get(proxy, "/")) == ("laptop", "real")
