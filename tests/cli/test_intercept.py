"""``meshd intercept`` as a process in a terminal, with a mesh on loopback."""

from __future__ import annotations

import os
import pty
import re
import select
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest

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
    with socket.create_server(("127.0.0.1", 0)) as free:
        tunnels = f"127.0.0.1:{free.getsockname()[1]}"
    with ExitStack() as stack:
        stack.enter_context(running_control(tmp_path, config=ALLOWED))
        gateway = ("gateway", "--tunnels", tunnels, "--admin", "off", "--health", "off", "--stats", "off")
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
        pending = stack.enter_context(ThreadPoolExecutor()).submit(get, proxy, "/debug", mark)
        stack.callback(terminal.process.kill)
        terminal.wait_for(r"\(Pdb\)")
        terminal.type("\x03")
        terminal.wait_for(r"KeyboardInterrupt[-\s]+\(Pdb\)")
        terminal.type("!answer = 'changed'\ncontinue\n")
        assert (pending.result(), get(proxy, "/", mark)) == ("changed", "laptop")
        assert not re.search("INFO|WARNING|ERROR", terminal.text)

        # After `continue`, pdb would catch the next Ctrl-C.
        terminal.process.terminate()
        assert terminal.process.wait(PATIENCE) == 128 + signal.SIGTERM
        assert get(proxy, "/", mark) == "real"
        assert finished(tmp_path, "intercept", "api", "--", "sh", "-c", "exit 7")[0] == 7
