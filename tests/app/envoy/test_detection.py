"""HTTP/1.0 through the sidecar of a caller passes the filters of a real Envoy, also at a port without a protocol."""

from __future__ import annotations

import json
import socket
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from meshd.envoy.filters.jwt import UNUSABLE_KEY
from tests.support.builders.envoy import FILTERS, patch
from tests.support.builders.envoy_filters import envoy_filter
from tests.support.builders.resources import app_policy
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import app  # noqa: F401
from tests.support.system.programs import (
    FREE_PORTS,
    PATIENCE,
    QUIET,
    needs_linux,
    outbound_address,
    replace_file,
    running,
    running_control,
    until,
)

pytestmark = [pytest.mark.slow, needs_linux]

KEYS = json.dumps({"keys": [UNUSABLE_KEY]})
TOKENS = app_policy("RequestAuthentication", "hello", f"jwtRules: [{{issuer: a, jwks: {json.dumps(KEYS)}}}]")
CODE = 'function envoy_on_request(h) h:respond({[":status"] = "402"}) end'
LUA = {"name": "login", "typed_config": {"@type": f"{FILTERS}.http.lua.v3.Lua", "inline_code": CODE}}
SCRIPT = envoy_filter(patch("HTTP_FILTER", "INSERT_FIRST", LUA, "SIDECAR_INBOUND"), app="hello")


def status(proxy: str, port: int) -> bytes:
    """The status of a request with an invalid token, in a tunnel that the sidecar treats as a captured connection."""
    host, _, proxy_port = proxy.rpartition("/")[2].partition(":")
    with socket.create_connection((host, int(proxy_port)), PATIENCE) as connection, suppress(ConnectionError):
        connection.sendall(b"CONNECT hello:%d HTTP/1.1\r\nHost: hello:%d\r\n\r\n" % (port, port))
        if connection.recv(1000).startswith(b"HTTP/1.1 200"):
            connection.sendall(b"GET / HTTP/1.0\r\nHost: hello\r\nAuthorization: Bearer wrong\r\n\r\n")
            with connection.makefile("rb") as response:
                return response.readline()[9:12]
    return b""


def test_http_10_bypasses_no_filter(tmp_path: Path, app: int) -> None:  # noqa: F811
    sidecar = ("sidecar", *FREE_PORTS, *QUIET)
    hello = ("--service", "hello", "--upstream", f":{app}", "--envoy", envoy_path(), "--workers", "1")
    with running_control(tmp_path), ExitStack() as mesh:
        server, client = (
            mesh.enter_context(running(tmp_path, *sidecar, *own)) for own in (hello, ("--service", "client"))
        )
        proxy = outbound_address(client)
        until(lambda: status(proxy, app) == b"200")
        for text, expected in ((TOKENS, b"401"), (SCRIPT, b"402")):
            replace_file(tmp_path / "store" / "a.yaml", text)
            until(lambda wanted=expected: status(proxy, app) == wanted, text)
        server.wait_for("declare the port as http or tcp")
