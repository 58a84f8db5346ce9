"""The cases of the guarantee that generated meshes do not contain."""

from __future__ import annotations

import attrs
import pytest
import trio

from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.envoy.listeners import addressed_listeners
from meshd.envoy.routes.tunnels import tunnels
from meshd.net.address import Address
from meshd.protocol.snapshot.addresses import allocate
from meshd.proxy.dns import leases
from meshd.proxy.engine import SWEEP_INTERVAL
from tests.robustness.right_service.caller import REFUSED, Call, Caller, answer
from tests.robustness.right_service.meshes import OUTSIDE, Member, parsed
from tests.support.builders.packed import Sender, entry, resource

TCP, HTTP = ((5432, "tcp"),), ((5432, "http"),)
DB = Member(0, "registered", "db", "default", TCP, rule=True)
TWIN = Member(1, "registered", "a4072", "default", TCP, rule=False)
"""Its name has the same hash as that of ``DB``."""
WEB = Member(2, "registered", "web", "default", HTTP, rule=True)
OTHER = Member(3, "registered", "other", "default", TCP, rule=False)
REGISTRY_ONLY = resource("Sidecar", "default", "outboundTrafficPolicy: {mode: REGISTRY_ONLY}")
SERVERS = [
    Address(ip, 5432) for ip in (OUTSIDE, *(ip for each in (DB, TWIN, WEB, OTHER) for ip in each.instances.values()))
]

both_forms = pytest.mark.parametrize("packed", [False, True], ids=["whole", "packs"])


def snapshot_of(*members, text="", packed=False, **scope):
    mesh = Mesh.of((*(one for each in members for one in each.documents()), *parsed(text)))
    sender = Sender()
    snapshot = sender.send_mesh(mesh, ProxyAttributes(**scope))
    return snapshot if packed else sender.whole()


def server_of(member):
    return f"{member.server}:5432"


@both_forms
async def test_a_resolved_address_stays_with_its_service(nursery, autojump_clock, packed):
    caller = await Caller.start(nursery, (), SERVERS, dns=True)
    caller.apply(snapshot_of(DB, packed=packed))
    remembered = Call("address", caller.resolve("db"), 5432)
    connection = await caller.connect(remembered)
    assert await answer(connection, remembered) == server_of(DB)
    assert allocate((DB.host, TWIN.host))[TWIN.host] == remembered.host

    applied = caller.apply(snapshot_of(DB, TWIN, packed=packed))
    await trio.sleep(2 * SWEEP_INTERVAL + 100)
    assert await answer(connection, remembered) == await caller.reached(remembered) == server_of(DB)
    assert await caller.reached(Call("dns", TWIN.name, 5432)) == server_of(TWIN)
    if not packed:
        for_envoy = {each.host: each.service for each in addressed_listeners(applied) if each.service}
        assert for_envoy == {remembered.host: DB.host, caller.resolve(TWIN.name): TWIN.host}

    caller.apply(snapshot_of(TWIN, packed=packed))
    assert await caller.reached(remembered) == REFUSED
    assert await caller.reached(Call("dns", TWIN.name, 5432)) == server_of(TWIN)


async def test_the_lease_with_the_oldest_query_ends(nursery, autojump_clock, monkeypatch):
    monkeypatch.setattr(leases, "MAX_LEASES", 2)
    caller = await Caller.start(nursery, (), (), dns=True)
    caller.apply(snapshot_of(DB, WEB, OTHER))
    addresses = [caller.resolve(each) for each in ("db", "web", "db", "other")]
    caller.apply(snapshot_of())
    assert [*map(caller.proxy.engine.config.names().owner, addresses)] == [DB.host, "", DB.host, OTHER.host]


@pytest.mark.parametrize("dns", [False, True])
async def test_an_entry_takes_its_port_only_without_dns(nursery, autojump_clock, dns):
    caller = await Caller.start(nursery, (), SERVERS, dns=True)
    elsewhere = attrs.evolve(DB, ports=((1, "tcp"),))
    caller.apply(snapshot_of(elsewhere, text=entry("a", "a.example", 5432, "TCP", OTHER.server), dns=dns))
    assert await caller.reached(Call("address", OUTSIDE, 5432)) == (f"{OUTSIDE}:5432" if dns else server_of(OTHER))
    assert await caller.reached(Call("dns", "db", 5432)) == REFUSED


async def test_the_host_header_selects_among_services_with_one_address(nursery, autojump_clock):
    caller = await Caller.start(nursery, (), SERVERS, dns=False)
    entries = (
        entry(each.name, f"{each.name}.example", 5432, "HTTP", each.server, more=", addresses: [192.0.2.1]")
        for each in (DB, WEB)
    )
    caller.apply(snapshot_of(text="".join(entries)))
    for each in (DB, WEB):
        assert await caller.reached(Call("address", "192.0.2.1", 5432, "http", f"{each.name}.example")) == server_of(
            each
        )


@pytest.mark.parametrize("websocket", [False, True])
async def test_a_connection_to_an_unknown_host_lasts_while_the_policy_allows_it(nursery, autojump_clock, websocket):
    caller, call = await Caller.start(nursery, (), (), dns=False), Call("address", OUTSIDE, 5432)
    listener = caller.proxy.network.listen(Address(OUTSIDE, 5432))
    caller.apply(snapshot_of(WEB))
    key = b"sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\nsec-websocket-version: 13\r\n"
    client, upgrade = await caller.connect(call), b"connection: upgrade\r\nupgrade: websocket\r\n\r\n"
    await client.send(b"GET / HTTP/1.1\r\nhost: a.example\r\n" + key + upgrade if websocket else call.message)
    with trio.fail_after(1):
        server = await listener.accept()
    await server.receive()
    await server.send(
        b"HTTP/1.1 101 Switching Protocols\r\nsec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n" + upgrade
    )
    assert b" 101 " in await client.receive()

    caller.apply(snapshot_of())
    await trio.sleep(100)
    await server.send(b"x-server: open\r")
    assert await answer(client, call) == "open"
    if not websocket:
        caller.apply(snapshot_of(text=REGISTRY_ONLY))
        await trio.sleep(100)
        await caller.proxy.log_writer.flush()
        assert OUTSIDE.encode() in caller.proxy.sink.data, "a connection is logged at its end"


async def test_a_bind_gives_envoy_no_tunnel_for_other_hosts(nursery, autojump_clock):
    caller = await Caller.start(nursery, [Call("bind", "db", 5432)], (), dns=False)
    assert "*:5432" not in tunnels(caller.apply(snapshot_of(DB)).listeners)


async def test_an_address_does_not_bypass_the_refusal_of_its_host(nursery, autojump_clock):
    value = "{name: new, domains: [web], routes: [{match: {prefix: /}, direct_response: {status: 403}}]}"
    patch = (
        f"{{applyTo: VIRTUAL_HOST, match: {{context: SIDECAR_OUTBOUND}}, patch: {{operation: ADD, value: {value}}}}}"
    )
    caller = await Caller.start(nursery, (), SERVERS, dns=True)
    caller.apply(
        snapshot_of(WEB, text=resource("EnvoyFilter", "a", f"configPatches: [{patch}]").replace("/v1", "/v1alpha3"))
    )
    assert await caller.reached(Call("dns", "web", 5432, "http", "web")) == REFUSED
