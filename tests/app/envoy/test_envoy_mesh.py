"""Sidecars of one mesh, of which one is carried by an Envoy: who calls whom makes no difference."""

from __future__ import annotations

import re
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.builders.resources import app_policy, resource, virtual_service
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import Load, app, call_hello, get
from tests.support.system.programs import (
    FREE_PORTS,
    QUIET,
    finished,
    needs_linux,
    outbound_address,
    replace_file,
    running,
    running_control,
    until,
)

__all__ = ["app"]

pytestmark = [pytest.mark.slow, needs_linux]

TTL = 40
"""Seconds that a certificate lives."""

STRICT = resource("PeerAuthentication", "default", "{mtls: {mode: STRICT}}")
RULE = (
    "{from: [{source: {principals: [cluster.local/ns/default/sa/client]}}], to: [{operation: {notPaths: [/secret]}}]}"
)
ONLY_CLIENT = app_policy("AuthorizationPolicy", "hello", f"rules: [{RULE}]")
ROUTE = virtual_service(
    '  - {headers: {response: {set: {x-version: "NUMBER"}}}, route: [{destination: {host: hello}}]}', "hello"
)


@pytest.mark.parametrize("carried", ["server", pytest.param("client", marks=pytest.mark.long)])
def test_a_mesh_with_an_envoy(tmp_path: Path, app: int, carried: str) -> None:
    store = tmp_path / "store"
    store.mkdir()
    (store / "strict.yaml").write_text(STRICT + ONLY_CLIENT)
    (store / "route.yaml").write_text(ROUTE.replace("NUMBER", "1"))
    flags = {"server": (), "client": (), carried: ("--envoy", envoy_path(), "--workers", "1")}
    sidecar = ("sidecar", *FREE_PORTS, *QUIET)
    hello = (*sidecar, "--stats", "127.0.0.1:0", "--upstream", f":{app}", "--service", "hello", *flags["server"])
    with running_control(tmp_path, "--certificate-ttl", str(TTL)), ExitStack() as mesh:
        server = mesh.enter_context(running(tmp_path, *hello))
        server.wait_for("INFO ready")
        began = time.monotonic()
        client, stranger = (
            mesh.enter_context(running(tmp_path, *sidecar, "--service", name, *flags["client"]))
            for name in ("client", "stranger")
        )
        proxy, other = outbound_address(client), outbound_address(stranger)
        until(lambda: call_hello(proxy) == (200, "Hello, spiffe://cluster.local/ns/default/sa/client!", "1"))
        assert call_hello(proxy, "/secret")[0] == 403
        assert call_hello(other)[:2] == (403, "RBAC: access denied")
        with Load(proxy, threads=3, pause=0, host="hello") as load:
            for number in "234":
                replace_file(store / "route.yaml", ROUTE.replace("NUMBER", number))
                until(lambda wanted=number: wanted in load.header_values("x-version"))
            reported = client.text.count("configuration applied")
            again = mesh.enter_context(running(tmp_path, *hello))
            again.wait_for("INFO ready")
            until(lambda: client.text.count("configuration applied") > reported)
            load.wait_for(20)
            assert server.stop() == 0
            load.wait_for(20)
        assert load.failed == []
        # The first certificates have ended by now.
        time.sleep(max(0.0, began + TTL + 1 - time.monotonic()))
        assert call_hello(proxy)[0] == 200
        until(lambda: re.search(r"client\b.*\bhello", finished(tmp_path, "graph")[1]))
        # An Envoy knows a caller by its certificate alone, and introduces itself to others as meshd does.
        known = {
            "server": 'source_principal="spiffe://cluster.local/ns/default/sa/client"',
            "client": 'source_workload="client"',
        }
        page = get(f"http://{again.wait_for(r'stats=(127.0.0.1:[0-9]+)')[1]}/stats/prometheus")
        assert re.search(rf'istio_requests_total\{{reporter="destination",.*{known[carried]}', page)
        assert client.stop() == stranger.stop() == 0
        assert "Traceback" not in "".join(each.text for each in (server, client, stranger))
