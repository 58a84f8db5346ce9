"""Which upgrades a real proxy forwards. ``tests/interop/test_upgrades.py`` compares with Envoy."""

from __future__ import annotations

import json

import pytest
import trio

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.telemetry.recorder.json import RecordFilter, render_records
from meshd.telemetry.recorder.observer import Recorder
from tests.support.builders.configurations import SITE
from tests.support.builders.documents import documents
from tests.support.builders.envoy import manager, patch
from tests.support.builders.envoy_filters import at_gateway
from tests.support.fakes.raw_http import H2Request, frames, h2_fields, send_http2
from tests.support.mesh.proxies import GATEWAY, SERVICES, SIDECAR, start_proxy


def upgrades(protocol, **more):
    return {"upgrade_configs": [{"upgrade_type": protocol, **more}]}


def of_routes(protocol, **more):
    return patch("HTTP_ROUTE", "MERGE", {"route": upgrades(protocol, **more)})


@pytest.mark.parametrize(
    ("patches", "offer", "forwarded", "reason"),
    [
        ([], "SPDY/3.1", b"", "`Upgrade: SPDY/3.1`: allow it with upgrade_configs"),
        ([manager(upgrades("spdy/3.1"))], "SPDY/3.1", b"SPDY/3.1", ""),
        ([of_routes("SPDY/3.1")], "spdy/3.1", b"spdy/3.1", ""),
        ([manager(upgrades("a", enabled=False)), of_routes("a")], "a", b"a", ""),
        ([manager(upgrades("a")), of_routes("a", enabled=False)], "a", None, "does not allow a change"),
        ([of_routes("websocket", enabled=False)], "websocket", None, "does not allow a change"),
        ([manager(upgrades("a"))], "a, h2c", b"", "no setting allows several protocols"),
        ([manager(upgrades("h2c"))], "h2c", b"", "`Upgrade: h2c`: no setting allows"),
    ],
)
async def test_an_upgrade_needs_a_setting(nursery, autojump_clock, patches, offer, forwarded, reason):
    recorder, heads = Recorder(1_000_000, trio.current_time), []
    proxy = await start_proxy(nursery, SITE + (at_gateway(*patches) if patches else ""), GATEWAY, recorder=recorder)

    async def respond(connection, upstream):
        heads.append(await upstream.read_head(connection))
        await connection.send(b"HTTP/1.1 426 No\r\ncontent-length: 0\r\n\r\n")

    proxy.app.stop()
    await trio.sleep(1)
    await proxy.running.raw_upstream("10.0.0.2:9080", respond)
    connection = await proxy.running.network.connect(proxy.address(80))
    await connection.send(f"GET / HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: {offer}\r\n\r\n".encode())
    await trio.sleep(5)
    assert [each.partition(b"\r\nupgrade: ")[2].strip() for each in heads] == [forwarded] * (forwarded is not None)

    def record(**wanted):
        return json.loads(b"".join(render_records(recorder, RecordFilter(**wanted), now=9.0, wall=9.0)))["requests"][0]

    found = record(id=record()["id"])["reason"]
    assert reason in found
    assert ("removed" in found) == (forwarded == b"")


async def test_http2_cannot_open_a_tunnel_for_http(nursery, autojump_clock):
    proxy = await start_proxy(nursery, SITE + at_gateway(manager(upgrades("h2c"))), GATEWAY)
    request = H2Request("", h2_fields((b":protocol", b"h2c"), method=b"CONNECT"))
    connection = await proxy.running.network.connect(proxy.address(80))
    assert (await send_http2(proxy.running, frames(request), connection))[0] == 403
    assert not proxy.app.requests


def test_explicit_proxy_ports_and_binds_get_the_setting_through_their_routes():
    mesh = Mesh.of((*SERVICES, *documents(at_gateway(manager(upgrades("a"))))))
    (table,) = (each for each in compile_snapshot(mesh, SIDECAR).route_tables if each.name == "9080")
    assert {route.upgrades for host in table.virtual_hosts for route in host.routes} == {("a",)}
