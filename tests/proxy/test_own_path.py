"""A call that fails on the caller's own line counts against no service."""

from __future__ import annotations

import json
from contextlib import suppress

import pytest
import trio

from meshd.control.api.operator.roles import ANONYMOUS
from meshd.errors import MeshdError
from meshd.testing import Mesh, echo, hang
from tests.support.builders.resources import resource

DETECTION = "outlierDetection: {consecutive5xxErrors: 1, maxEjectionPercent: 100, baseEjectionTime: 300s}"
EJECTS = resource("DestinationRule", "api", f"{{host: api, trafficPolicy: {{{DETECTION}}}}}")
HURRIES = resource(
    "VirtualService", "api", "{hosts: [api], http: [{timeout: 0.1s, route: [{destination: {host: api}}]}]}"
)

pytestmark = pytest.mark.slow


async def start(mesh: Mesh, *documents: str, tunnel: bool = True):
    mesh.apply(*documents)
    mesh.gateway(tunnels=True)
    mesh.service("api")
    mesh.service("db", echo(), protocol="tcp")
    home = mesh.service("home", tunnel=tunnel, binds=["db:9080"]).workload
    await mesh.settled()
    return home


async def send(mesh: Mesh, nursery: trio.Nursery, seconds: int) -> None:
    home = mesh.workload("home")

    async def query():
        with suppress(MeshdError):
            connection = await home.connect("db:9080")
            await connection.send(b"ping")
            await connection.receive()
            await connection.aclose()

    for _ in range(seconds):
        nursery.start_soon(query)
        for _ in range(2):
            nursery.start_soon(home.call, "GET http://api/")
            await mesh.sleep(0.5)


async def complaints(mesh: Mesh) -> list[str]:
    response = await mesh.control.components.api.health.show_verdict("", ANONYMOUS)
    lines = json.loads(response.body)["lines"]
    return [json.dumps(line) for line in lines if line["state"] != "ok" or line["part"] == "incidents"]


async def blamed(mesh: Mesh) -> list[str]:
    return [each for each in await complaints(mesh) if "api: " in each or "db: " in each or "api.default" in each]


async def metrics(home) -> str:
    return (await home.proxy.admin("/stats/prometheus"))[1].decode()


@pytest.mark.parametrize("tunnel", [True, False])
async def test_a_dead_line_blames_no_service(mesh: Mesh, tunnel):
    home = await start(mesh, *([EJECTS] if tunnel else []), tunnel=tunnel)
    async with trio.open_nursery() as nursery:
        await send(mesh, nursery, 15)
        with mesh.unplugged(home.ip):
            await send(mesh, nursery, 25)
            assert any("home" in each for each in await complaints(mesh))
        for _ in range(3):
            await send(mesh, nursery, 6)
            assert not await blamed(mesh)
    assert (await home.call("GET http://api/")).status == 200


async def test_a_closed_port_of_the_gateway_is_reported_as_such(mesh: Mesh):
    home = await start(mesh, EJECTS)
    async with trio.open_nursery() as nursery:
        await send(mesh, nursery, 10)
        with mesh.unplugged(mesh.gateways[0].ip):
            await send(mesh, nursery, 25)
            answer = await home.call("GET http://api/")
            found = await complaints(mesh)
            page = await metrics(home)
    assert "no tunnel to the gateway" in answer.reason
    assert any("have a tunnel that does not work" in each for each in found)
    assert not [each for each in found if "api" in each or "db" in each]
    assert "meshd_tunnel_failed_calls_total 0" not in page
    assert 'response_flags="U' not in page
    assert "meshd_outlier_ejections_total" not in page


@pytest.mark.parametrize("is_line_dead", [True, False])
async def test_short_timeouts_eject_only_an_instance_that_hangs(mesh: Mesh, is_line_dead):
    home = await start(mesh, EJECTS, HURRIES)
    assert (await home.call("GET http://api/")).status == 200
    mesh.workload("api").app.behave(hang())
    with mesh.unplugged(*[home.ip] * is_line_dead):
        assert (await home.call("GET http://api/")).status == 504
        await mesh.sleep(2)
    await mesh.sleep(5)
    assert ("meshd_outlier_ejections_total" in await metrics(home)) != is_line_dead


@pytest.mark.parametrize("tunnel", [True, False])
async def test_a_service_that_hangs_is_still_blamed(mesh: Mesh, tunnel):
    await start(mesh, HURRIES, tunnel=tunnel)
    async with trio.open_nursery() as nursery:
        await send(mesh, nursery, 15)
        mesh.workload("api").app.behave(hang())
        await send(mesh, nursery, 30)
    assert await blamed(mesh)
