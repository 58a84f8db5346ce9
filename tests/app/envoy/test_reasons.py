"""A real Envoy removes the flags that its application forwards, for which a caller would repeat an executed request."""

from __future__ import annotations

import threading
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.support.servers.envoy import envoy_path
from tests.support.system.programs import (
    FREE_PORTS,
    PATIENCE,
    QUIET,
    needs_linux,
    outbound_address,
    running,
    running_control,
    until,
)

pytestmark = [pytest.mark.slow, needs_linux]


class Forwarding(BaseHTTPRequestHandler):
    def do_POST(self):
        self.send_response_only(int(self.path[1:]))
        self.send_header("x-meshd-reason", "UF; not UTF-8: \xe9" if self.path == "/500" else "UF; refused")
        self.send_header("content-length", "0")
        self.send_header("connection", "close")
        self.end_headers()


def post(proxy, status):
    with closing(HTTPConnection(proxy.rpartition("/")[2], timeout=PATIENCE)) as connection:
        connection.request("POST", f"http://hello/{status}")
        with connection.getresponse() as response:
            return response.status, response.headers["x-meshd-reason"]


def test_forwarded_flags_are_removed_at_every_status(tmp_path):
    with ThreadingHTTPServer(("127.0.0.1", 0), Forwarding) as app, running_control(tmp_path), ExitStack() as mesh:
        threading.Thread(target=app.serve_forever, daemon=True).start()
        mesh.callback(app.shutdown)
        sidecar = ("sidecar", *FREE_PORTS, *QUIET, "--service")
        hello = ("hello", "--upstream", f":{app.server_port}", "--envoy", envoy_path(), "--workers", "1")
        mesh.enter_context(running(tmp_path, *sidecar, *hello)).wait_for("INFO ready")
        proxy = outbound_address(mesh.enter_context(running(tmp_path, *sidecar, "client")))
        until(lambda: post(proxy, 200)[0] == 200)
        for status in (200, 502, 503):
            assert post(proxy, status) == (status, "-; the application has forwarded: UF; refused")
        assert post(proxy, 500) == (500, "-; the application has forwarded: UF; not UTF-8: \xe9")
