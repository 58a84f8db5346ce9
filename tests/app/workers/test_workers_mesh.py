"""Sidecars with workers and a control plane: identity, configuration and rotation reach every worker."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from tests.support.builders.resources import authorization_policy
from tests.support.system.http import app, call_hello
from tests.support.system.programs import finished, needs_linux, outbound_address, running, running_control, until

__all__ = ["app"]

pytestmark = [pytest.mark.slow, needs_linux]

HELLO = '"service":"hello.default.svc.cluster.local"'
TTL = 20
"""Seconds that a certificate lives; it is renewed at half of that."""
QUIET = ("--admin", "off", "--health", "off", "--stats", "off", "--access-log", "off", "--workers", "2")

DENIED = authorization_policy("{rules: [{from: [{source: {principals: [cluster.local/ns/default/sa/nobody]}}]}]}")


def call(proxy: str) -> tuple[int, str]:
    """By a connection of its own, so by either worker."""
    return call_hello(proxy)[:2]


@pytest.mark.long
def test_a_mesh_of_workers(tmp_path: Path, app: int) -> None:
    store = tmp_path / "store"
    sidecar = ("sidecar", "--outbound", "127.0.0.1:0", *QUIET)
    hello = (*sidecar, "--upstream", f":{app}", "--service", "hello", "--inbound", "127.0.0.1:0")
    expected = (200, "Hello, spiffe://cluster.local/ns/default/sa/client!")
    with running_control(tmp_path, "--certificate-ttl", str(TTL)) as control:
        with running(tmp_path, *hello) as server, running(tmp_path, *sidecar, "--service", "client") as client:
            server.wait_for("INFO ready")
            began = time.monotonic()
            proxy = outbound_address(client)
            until(lambda: call(proxy) == expected)
            assert {call(proxy) for _ in range(20)} == {expected}, "both workers of both have certificates"
            time.sleep(max(0.0, began + TTL + 1 - time.monotonic()))
            assert {call(proxy) for _ in range(20)} == {expected}, "the first certificates have ended"
            (store / "denied.yaml").write_text(DENIED)
            until(lambda: call(proxy)[0] == 403)
            time.sleep(0.1)
            assert {call(proxy) for _ in range(20)} == {(403, "RBAC: access denied")}, "every worker has the policy"
            # Until a worker's first report, the control plane does not know its calls.
            until(lambda: call(proxy) and HELLO in finished(tmp_path, "propose", "record")[1])
            assert client.stop() == server.stop() == 0
        assert control.stop() == 0
    recorded = (tmp_path / "state" / "calls.jsonl").read_text()
    assert HELLO in recorded, "the workers report the kinds of their calls"


def test_workers_accept_on_loopback_after_the_sidecar_has_joined(tmp_path: Path, app: int) -> None:
    """Without --inbound, the port is reserved on loopback first. The kernel prefers this socket while it is open."""
    hello = ("sidecar", "--upstream", f":{app}", "--service", "hello", "--port-offset", "2100", *QUIET)
    with running_control(tmp_path), running(tmp_path, *hello) as server:
        server.wait_for("INFO ready")
        until(lambda: call("127.0.0.1:17106")[0] == 200)
        assert {call("127.0.0.1:17106")[0] for _ in range(20)} == {200}
        assert server.stop() == 0
