"""``meshd check`` names the TCP callers that Envoy denies, with the reason of meshd's own filter."""

from __future__ import annotations

import socket
from contextlib import suppress

import pytest

from meshd.app.envoy.denials import DeniedConnections
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.net.timers import Timers
from meshd.proxy.downstream.callers import RefusedCallers
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_policy
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import app
from tests.support.system.ports import free_port
from tests.support.system.programs import (
    FREE_PORTS,
    PATIENCE,
    QUIET,
    finished,
    needs_linux,
    running,
    running_control,
    until,
)

__all__ = ["app"]

DATABASE = ProxyAttributes(name="db", labels=[("app", "db")], app_ports=(6379,))
API = "cluster.local/ns/default/sa/api"


def allowing(account):
    rules = f"rules: [{{from: [{{source: {{principals: [cluster.local/ns/default/sa/{account}]}}}}]}}]"
    return compile_snapshot(Mesh.of(documents(app_policy("AuthorizationPolicy", "db", rules, name="db"))), DATABASE)


def page(count):
    tags = f'principal="spiffe://{API}",peer="10.0.0.1",local="10.0.0.2",server_name="-",port="6379"'
    return f"envoy_meshd_denied_connections{{{tags}}} {count}\n"


async def test_a_caller_is_reported_until_the_policy_allows_it():
    problems = []
    denials = DeniedConnections(RefusedCallers(Timers(), lambda problem: problems.append(problem.text)))
    denials.adopt(allowing("worker"))
    for count in (2, 2):
        denials.read(page(count))
    assert not problems
    denials.read(page(3))
    assert problems.pop().startswith(f"{API} calls port 6379: no ALLOW rule matches: AuthorizationPolicy default/db")
    denials.adopt(allowing("api"))
    denials.read(page(9))
    assert problems == [""]


@pytest.mark.slow
@needs_linux
def test_a_real_envoy_counts_the_callers_that_it_denies(tmp_path, app):
    store, local = tmp_path / "store", free_port()
    store.mkdir()
    (store / "db.yaml").write_text(app_policy("AuthorizationPolicy", "db", "action: DENY, rules: [{}]", name="db"))
    sidecar = ("sidecar", *FREE_PORTS, *QUIET)
    database = (
        "--service",
        "db",
        "--upstream",
        f":{app}",
        "--protocol",
        "tcp",
        "--envoy",
        envoy_path(),
        "--workers",
        "1",
    )
    with running_control(tmp_path), running(tmp_path, *sidecar, *database) as server:
        server.wait_for("INFO ready")
        with running(tmp_path, *sidecar, "--service", "api", "--bind", f"db:{app}=127.0.0.1:{local}") as caller:
            caller.wait_for("INFO ready")

            def is_named():
                with suppress(ConnectionError), socket.create_connection(("127.0.0.1", local), PATIENCE) as connection:
                    connection.recv(1)
                report = " ".join(finished(tmp_path, "check")[1].split())
                return f"{API} calls port {app}: denied by AuthorizationPolicy default/db rule 0" in report

            until(is_named)
