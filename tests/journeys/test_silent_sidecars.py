"""A sidecar that has lost only the control plane stays the last choice of its callers."""

from __future__ import annotations

import pytest

from meshd.control.ca.bans import NODE, Ban
from meshd.control.registry.silent import RETENTION_PERIOD
from meshd.net.memory import Wire
from meshd.testing import Mesh
from tests.support.builders.resources import subsets, virtual_service

pytestmark = [pytest.mark.slow, pytest.mark.undisturbed(reason="a sidecar stays cut off from the control plane")]

ROUTES = virtual_service("""
  - {match: [{uri: {exact: /v1}}], route: [{destination: {host: reviews, subset: v1}}]}
  - route: [{destination: {host: reviews}}]
""")


def cut_off_v1(mesh: Mesh) -> None:
    """Drop all packets between the first version and the control plane."""
    ip, before = mesh.workload("reviews-v1").ip, mesh.network.on_wire

    def stall(wire: Wire) -> None:
        if (wire.client.local.host, wire.client.peer.port) == (ip, 15012):
            wire.stall()

    def on_wire(wire: Wire) -> None:
        if before is not None:
            before(wire)
        stall(wire)

    for wire in mesh.wires(ip):
        stall(wire)
    mesh.network.on_wire = on_wire


async def silence_v1(mesh: Mesh) -> None:
    """Start two versions, and wait until the first one is silent."""
    await mesh.service("reviews", v1="v1", v2="v2")
    await mesh.service("productpage")
    await mesh.apply(subsets("reviews", "v1"), ROUTES)
    cut_off_v1(mesh)
    await mesh.sleep(70)
    assert [each.node.service for each in mesh.control.components.nodes.silent.rows] == ["reviews"]


async def served(mesh: Mesh, path: str = "/") -> set[str]:
    """The workloads that respond, or the flags of the errors."""
    caller = mesh.workload("productpage")
    answers = [await caller.call("GET", f"http://reviews{path}") for _ in range(10)]
    return {each.served_by if each.status == 200 else "".join(each.flags) for each in answers}


@pytest.mark.parametrize("is_called", [True, False])
async def test_it_is_an_incident_only_if_no_caller_sees_it_work(mesh: Mesh, is_called: bool) -> None:
    await mesh.service("reviews", v1="v1")
    await mesh.service("productpage")
    cut_off_v1(mesh)
    for _ in range(40):
        assert not is_called or await served(mesh) == {"reviews-v1"}
        await mesh.sleep(3)
    texts = [entry.text for entry in mesh.control.components.api_context.health.incidents.entries()]
    assert [text.startswith("reviews: no instance has reported") for text in texts] == [True] * (not is_called)


async def test_it_gets_requests_only_if_nothing_else_can(mesh: Mesh) -> None:
    await silence_v1(mesh)
    assert (await served(mesh), await served(mesh, "/v1")) == ({"reviews-v2"}, {"reviews-v1"})
    await mesh.workload("reviews-v2").proxy.stop()
    await mesh.sleep(5)
    assert await served(mesh) == {"reviews-v1"}
    assert ["silent" in each.message for each in mesh.control.findings if each.code == "MD0092"] == [True]
    await mesh.control.kill()
    mesh.control.start()
    await mesh.sleep(70)
    assert await served(mesh) == {"reviews-v1"}


async def test_it_is_used_beside_a_sidecar_without_an_application(mesh: Mesh) -> None:
    await silence_v1(mesh)
    await mesh.workload("reviews-v2").app.stop()
    await mesh.sleep(15)
    assert "reviews-v1" in await served(mesh)


@pytest.mark.parametrize("end", ["forgotten", "expired"])
async def test_it_is_removed(mesh: Mesh, end: str) -> None:
    await silence_v1(mesh)
    silent = mesh.control.components.nodes.silent
    if end == "forgotten":
        assert silent.forget("reviews-v1", "default")
    else:
        (row,) = silent.rows
        mesh.clocks.leap(row.since + RETENTION_PERIOD - mesh.wall_clock())
    await mesh.sleep(35)
    assert [each.name for each in mesh.control.program.pipeline.documents if each.name.startswith("reviews-v1")] == []


async def test_a_ban_removes_it(mesh: Mesh) -> None:
    await silence_v1(mesh)
    components = mesh.control.components
    (key,) = components.nodes.silent.endpoints
    components.authority.bans.add(Ban(NODE, key.name, mesh.wall_clock()))
    assert components.authority.bans.all
    components.ca.on_trust()
    await mesh.sleep(5)
    assert await served(mesh, "/v1") == {"UH"}
