"""Gateways behind one load balancer (``meshd/proxy/tunnels/replicas.py``), with virtual time."""

from __future__ import annotations

import itertools
import random
from contextlib import suppress

import attrs
import pytest
import trio

from meshd.app.settings import GatewaySettings
from meshd.errors import ConnectionLost, ConnectionRefused
from meshd.net.address import Address
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.tunnels import TunnelGateway, Tunnels
from meshd.proxy.tunnels.replicas import REMOVAL_GRACE, Replicas
from meshd.proxy.tunnels.sidecar import TunnelClient
from meshd.proxy.tunnels.wire import Purpose, gateway_tag, link_server_name, link_tag, make_ticket
from meshd.testing import Mesh, echo, respond, workloads

BALANCER = Address("198.51.100.1", workloads.TUNNEL_PORT)
TURNS = {
    "round robin": itertools.count,
    "random": lambda: iter(lambda rng=random.Random(1): rng.randrange(60), None),
    "always the same": lambda: itertools.repeat(0),
}


def balance(mesh: Mesh, monkeypatch, policy: str = "round robin") -> None:
    """Give all gateways one public address. Its connections go to the next gateway that listens."""
    turns, connect = TURNS[policy](), mesh.network._connect

    async def connect_balanced(machine: str, address: Address, source: str):
        if address != BALANCER:
            return await connect(machine, address, source)
        first = next(turns) % len(mesh.gateways)
        for gateway in mesh.gateways[first:] + mesh.gateways[:first]:
            with suppress(ConnectionRefused):
                connection = await connect(machine, Address(gateway.ip, BALANCER.port), source)
                connection.peer = BALANCER
                return connection
        raise ConnectionRefused("connection refused")

    def settings(**values) -> GatewaySettings:
        return attrs.evolve(GatewaySettings(**values), tunnels=BALANCER)

    monkeypatch.setattr(mesh.network, "_connect", connect_balanced)
    monkeypatch.setattr(workloads, "GatewaySettings", settings)


@pytest.mark.slow
@pytest.mark.parametrize(("policy", "replicas"), [("round robin", 2), ("always the same", 2), ("random", 5)])
async def test_every_connection_works(mesh, monkeypatch, policy, replicas):
    balance(mesh, monkeypatch, policy)
    for _ in range(replicas):
        mesh.gateway(tunnels=True)
    home = mesh.service("home", echo(), protocol="tcp", tunnel=True, binds=["db:9080", "office:9080"]).workload
    mesh.service("office", echo(), protocol="tcp", tunnel=True)
    db = mesh.service("db", echo(), protocol="tcp", binds=["home:9080"]).workload
    await mesh.settled()
    await mesh.sleep(3)
    calls = ((db, "home:9080"), (home, "db:9080"), (home, "office:9080"))
    for caller, service in calls * 8:
        began = mesh.now()
        connection = await caller.connect(service)
        await connection.send(b"ping")
        assert await connection.receive() == b"ping"
        assert mesh.now() - began < 0.1


def test_replicas_with_one_problem_are_named_once():
    client = TunnelClient(None, lambda _port: None, lambda: None, None)
    gateways = (TunnelGateway("", BALANCER.host, BALANCER.port, f"10.0.0.{each}", 1, str(each)) for each in (1, 2))
    client.adopt(Snapshot(tunnels=Tunnels(tuple(gateways))))
    assert client.problems() == [f"no tunnel to the gateway at {BALANCER}: it is not open yet"]


@pytest.mark.slow
@pytest.mark.parametrize("policy", TURNS)
async def test_a_rolling_replacement_fails_no_request(mesh, monkeypatch, policy):
    balance(mesh, monkeypatch, policy)
    old_gateways = [mesh.gateway(tunnels=True), mesh.gateway(tunnels=True)]
    mesh.service("home", respond(delay=1), tunnel=True)
    mesh.service("web", respond(delay=1))
    await mesh.settled()

    async def keep_calling(caller: str, service: str) -> None:
        while True:
            # A POST is not retried after it was sent.
            assert (await mesh.call(caller, f"POST http://{service}/")).status == 200

    async with trio.open_nursery() as nursery:
        for caller, service in (("web", "home"), ("home", "web")) * 2:
            nursery.start_soon(keep_calling, caller, service)
        for gateway in old_gateways:
            mesh.gateway(tunnels=True)
            await mesh.sleep(3.3)
            await gateway.proxy.stop()
            await mesh.sleep(2.2)
        nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_a_replica_checks_the_tickets_that_it_gets_from_another(mesh, monkeypatch):
    balance(mesh, monkeypatch)
    first, second = mesh.gateway(tunnels=True), mesh.gateway(tunnels=True)
    mesh.service("home", tunnel=True)
    await mesh.settled()
    ticket = make_ticket(Purpose.CALL, gateway_tag(second.proxy.status.node) + bytes(5), 1, bytes(32))
    # Only the first connection may reach the second gateway.
    for start, connections in ((b"", 2), (bytes([Purpose.PASSED_ON]), 1)):
        wires = []
        mesh.network.on_wire = wires.append
        connection = await mesh.network.connect(Address(first.ip, BALANCER.port))
        await connection.send(start + ticket)
        with pytest.raises(ConnectionLost):
            await connection.receive()
        assert len(wires) == connections


async def test_only_gateways_with_the_same_public_address_are_replicas(autojump_clock):
    replicas = Replicas("a", Address("edge", 1))
    hosts = {"a": "edge", "b": "edge", "c": "other"}
    replicas.adopt([TunnelGateway("", host, 1, node, 1, node) for node, host in hosts.items()])
    assert [replicas.find(link_tag(link_server_name(node))) for node in hosts] == [None, Address("b", 1), None]
    for address in (Address("b", 1), None):
        replicas.adopt([])
        await trio.sleep(REMOVAL_GRACE * 0.6)
        assert replicas.find(gateway_tag("b")) == address
