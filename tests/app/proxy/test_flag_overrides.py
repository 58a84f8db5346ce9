"""Settings of ProxyConfig have their effect, unless the proxy has a flag for them."""

from __future__ import annotations

import contextlib
import json
from typing import Any

import pytest
import trio

from meshd.app.proxy.flag_overrides import with_flags
from meshd.app.settings import GatewaySettings
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh as MeshModel
from meshd.config.model.proxy import ProxyAttributes
from meshd.errors import MeshdError
from meshd.protocol.snapshot.listener import HttpOverrides
from meshd.proxy.flags import parse
from meshd.testing import Mesh, respond
from tests.support.builders.documents import documents
from tests.support.builders.resources import ACCEPT_PLAINTEXT, mesh_config


def settings(**fields: Any) -> str:
    return mesh_config(json.dumps({"defaultConfig": fields}))


@pytest.mark.slow
@pytest.mark.parametrize(("fields", "finishes"), [({}, False), ({"terminationDrainDuration": "30s"}, True)])
async def test_a_stopping_proxy_waits(mesh: Mesh, fields: dict[str, str], finishes: bool) -> None:
    mesh.apply(settings(**fields), ACCEPT_PLAINTEXT)
    reviews = await mesh.service("reviews", respond(200, delay=20.0))
    statuses = []

    async def call() -> None:
        with contextlib.suppress(MeshdError):
            answer = await mesh.outsider().call("GET http://reviews/", to=reviews.workload.inbound, timeout=60)
            statuses.append(answer.status)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(call)
        await mesh.sleep(1)
        await reviews.sidecar.program.drain()
    assert (statuses == [200]) is finishes


@pytest.mark.slow
async def test_connection_settings(mesh: Mesh) -> None:
    mesh.service("reviews", respond(200, delay=20.0))
    mesh.service("web")
    mesh.apply(settings(connectionSettings={"httpStreamIdleTimeout": "3s"}))
    assert (await mesh.call("web", "GET http://reviews/", timeout=60)).status in (408, 504)


def test_flags_have_priority() -> None:
    limits = {"httpIdleTimeout": "7s", "httpMaxConcurrentStreams": 9}
    text = settings(terminationDrainDuration="30s", drainDuration="40s", connectionSettings=limits)
    snapshot = compile_snapshot(MeshModel.of(documents(text)), ProxyAttributes())
    plain = with_flags(snapshot, GatewaySettings())
    assert [plain.drain_timeout(5.0, stopping=each) for each in (True, False)] == [30.0, 40.0]
    flagged = with_flags(snapshot, GatewaySettings(drain_timeout=5.0, limits=(parse("idle-timeout=1s"),)))
    assert [flagged.drain_timeout(5.0, stopping=each) for each in (True, False)] == [5.0, 5.0]
    found = {chain.http.limits for each in flagged.listeners for chain in each.every_chain if chain.http}
    assert found == {HttpOverrides(h2_max_streams=9)}
