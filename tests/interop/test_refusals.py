"""Proxies, also with Envoy, refuse what meshd cannot protect."""

from __future__ import annotations

import socket
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from tests.support.builders.envoy import patch
from tests.support.builders.envoy_filters import ACCEPTED, RBAC, envoy_filter, login
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import (
    app,  # noqa: F401
    call_hello,
)
from tests.support.system.programs import (
    FREE_PORTS,
    PATIENCE,
    QUIET,
    finished,
    needs_linux,
    outbound_address,
    replace_file,
    running,
    until,
)

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    needs_linux,
]

TLS = {"transport_socket": {"name": "tls", "typed_config": {"@type": "a.v3.Tls"}}}
UNKNOWN = {"metadata": {"TEAM": "shop"}}
"""With this condition, a proxy with Envoy cannot apply a patch either."""
REFUSALS = (
    (login("SIDECAR_INBOUND", proxy=UNKNOWN), 403),
    (login("SIDECAR_OUTBOUND", proxy=UNKNOWN), 403),
    (patch("NETWORK_FILTER", "INSERT_FIRST", RBAC, "ANY", proxy=UNKNOWN), 403),
    (patch("CLUSTER", "MERGE", TLS, "SIDECAR_OUTBOUND", proxy=UNKNOWN), 503),
)


def old_http(address: str) -> bytes:
    """The response to HTTP/1.0, which a port with protocol detection may forward as TCP."""
    host, _, port = address.partition(":")
    with socket.create_connection((host, int(port)), PATIENCE) as connection, suppress(ConnectionError):
        connection.sendall(b"GET / HTTP/1.0\r\nHost: hello\r\n\r\n")
        return connection.recv(100)
    return b""


@pytest.mark.parametrize("with_envoy", [False, True], ids=["meshd", "envoy"])
def test_proxies_refuse_and_commands_fail(
    tmp_path: Path,
    app: int,  # noqa: F811
    *,
    with_envoy: bool,
) -> None:
    sidecar = ("sidecar", *FREE_PORTS, *QUIET, *(("--envoy", envoy_path(), "--workers", "1") if with_envoy else ()))
    store = tmp_path / "store"
    store.mkdir()
    flags = ("--listen", "127.0.0.1:0", "--console", "127.0.0.1:0", "--state", str(tmp_path / "state"))
    with ExitStack() as mesh:
        mesh.enter_context(running(tmp_path, "control", "--store", str(store), *flags)).wait_for("INFO serving")
        server, client = (
            mesh.enter_context(running(tmp_path, *sidecar, *own))
            for own in (("--service", "hello", "--upstream", f":{app}"), ("--service", "client"))
        )
        proxy = outbound_address(client)
        until(lambda: call_hello(proxy)[0] == 200)

        (tmp_path / "guard.yaml").write_text(envoy_filter(login("SIDECAR_INBOUND", proxy=UNKNOWN)))
        code, said = finished(tmp_path, "apply", "-f", "guard.yaml")
        assert (code != 0, "MD0160" in said) == (True, True), said
        assert finished(tmp_path, "apply", "--force", "-f", "guard.yaml")[0] == 0
        until(lambda: call_hello(proxy)[0] == 403)
        assert b" 200 " not in old_http(server.wait_for(r"virtualInbound=(\S+)")[1])
        until(lambda: "EnvoyFilter default/guard: meshd cannot enforce" in finished(tmp_path, "check")[1])
        assert finished(tmp_path, "check")[0] == 1
        assert finished(tmp_path, "delete", "-f", "guard.yaml")[0] == 0

        for change, status in REFUSALS:
            replace_file(store / "guard.yaml", envoy_filter(change, annotations=ACCEPTED))
            until(lambda: call_hello(proxy)[0] == 200)
            replace_file(store / "guard.yaml", envoy_filter(change))
            until(lambda wanted=status: call_hello(proxy)[0] == wanted, str(change))
        # An Envoy must not outlive the test.
        assert (client.stop(), server.stop()) == (0, 0)
