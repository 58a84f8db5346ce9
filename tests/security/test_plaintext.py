"""A sidecar opens no application to the plaintext of other machines, unless a PeerAuthentication says so."""

from __future__ import annotations

import logging

import attrs
import pytest
import trio

from meshd.analysis.describe.format import description_text
from meshd.analysis.describe.subject import describe
from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.first_hop import DecidingProxy
from meshd.analysis.explain.hops import decide_hops
from meshd.analysis.explain.request import Call
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.control.registry.status import scope_of
from meshd.control.sources.sidecars import workloads
from meshd.errors import ConnectionLost
from meshd.net.address import Address
from meshd.protocol.messages.docker import ALL_PERMISSIVE, BEHIND_PASSWORD
from meshd.protocol.messages.proxy import Registration
from meshd.protocol.snapshot.listener import LocalOnly
from meshd.protocol.snapshot.matches import Direction
from meshd.proxy.downstream.plaintext import PlaintextClients
from meshd.request.exchange import ConnectionInfo
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_policy, resource
from tests.support.features import needs_features
from tests.support.mesh.proxies import CLIENT, CLOSED, HOST, SIDECAR, UNDECLARED, start_proxy

UPSTREAM = attrs.evolve(SIDECAR, has_upstream=True)
CONTAINER = attrs.evolve(SIDECAR, labels=(*SIDECAR.labels, BEHIND_PASSWORD))
REQUEST = b"GET / HTTP/1.1\r\nhost: a.test\r\n\r\n"


def mode(name, namespace="istio-system"):
    return resource("PeerAuthentication", "default", {"mtls": {"mode": name}}, namespace=namespace)


def port_mode(port, name):
    return app_policy("PeerAuthentication", "web", f"portLevelMtls: {{'{port}': {{mode: {name}}}}}")


async def reaches(proxy, source, data=REQUEST, *, captured=False):
    """Whether the sidecar connects to its application for a client."""
    network, wires = proxy.running.network.network, []
    connection = await network.machine(source).connect(proxy.address(9080))
    if captured:
        connection.wire.captured_from = Address(HOST, 9080)
    network.on_wire, before = wires.append, len(proxy.app.requests)
    if data:
        await connection.send(data)
    await trio.sleep(20)
    connection.close()
    return bool(wires) or len(proxy.app.requests) > before


@pytest.mark.parametrize(
    ("attributes", "text", "is_open"),
    [
        (UPSTREAM, "", False),
        (UPSTREAM, mode("UNSET"), False),
        (UPSTREAM, mode("PERMISSIVE", "other"), False),
        (UPSTREAM, port_mode(9090, "PERMISSIVE"), False),
        (UPSTREAM, mode("PERMISSIVE"), True),
        (UPSTREAM, mode("DISABLE", "default"), True),
        (UPSTREAM, port_mode(9080, "PERMISSIVE"), True),
        (SIDECAR, "", True),
        (CONTAINER, "", False),
        (CONTAINER, mode("PERMISSIVE"), False),
        (attrs.evolve(CONTAINER, labels=(*CONTAINER.labels, ALL_PERMISSIVE)), mode("STRICT"), False),
        (CONTAINER, port_mode(9080, "PERMISSIVE"), True),
    ],
)
async def test_who_gets_in_without_a_certificate(nursery, autojump_clock, attributes, text, is_open):
    proxy = await start_proxy(nursery, text, attributes)
    assert await proxy.status() == (200 if is_open else CLOSED)
    assert await reaches(proxy, HOST)


@pytest.mark.parametrize("protocol", ["", "tcp"])
@pytest.mark.parametrize("data", [REQUEST, b"GET / HTTP/1.0\r\n\r\n", b"\0other", b"ruok", b""])
async def test_no_protocol_gets_in(nursery, autojump_clock, caplog, protocol, data):
    caplog.set_level(logging.INFO)
    proxy = await start_proxy(nursery, "", attrs.evolve(UNDECLARED, has_upstream=True, protocols=((9080, protocol),)))
    assert not await reaches(proxy, CLIENT, data)
    (refusal,) = (record for record in caplog.records if record.getMessage() == "connection refused")
    assert "only from its own machine" in refusal.detail
    assert "PERMISSIVE" in refusal.detail
    assert await reaches(proxy, HOST, data)


def test_the_tls_of_an_application_counts_as_plaintext_and_other_ports_stay_open():
    (listener,) = (
        each
        for each in compile_snapshot(Mesh.of(()), attrs.evolve(UNDECLARED, has_upstream=True)).listeners
        if each.direction is Direction.INBOUND
    )
    for chain in listener.chains:
        is_restricted = chain.match.destination_port == 9080 and chain.tls is None
        assert chain.local_only is (LocalOnly.UPSTREAM if is_restricted else None)


@pytest.mark.parametrize(
    ("attributes", "listening", "is_open"),
    [(UPSTREAM, HOST, True), (UPSTREAM, "127.0.0.1", False), (CONTAINER, HOST, False)],
)
async def test_capture_keeps_an_application_open_only_if_it_was(
    nursery, autojump_clock, attributes, listening, is_open
):
    clients = PlaintextClients(Address(listening, 9080).__eq__)
    proxy = await start_proxy(nursery, "", attributes, plaintext_clients=clients)
    assert await reaches(proxy, CLIENT, captured=True) is is_open
    assert not await reaches(proxy, CLIENT)


async def test_open_connections_of_other_machines_end_with_the_policy(nursery, autojump_clock):
    proxy = await start_proxy(nursery, mode("PERMISSIVE"), UPSTREAM)
    network = proxy.running.network.network
    remote, local = [await network.machine(source).connect(proxy.address(9080)) for source in (CLIENT, HOST)]
    for connection in (remote, local):
        await connection.send(REQUEST)
        assert (await connection.receive()).startswith(b"HTTP/1.1 200")
    proxy.load("")
    await trio.sleep(proxy.running.engine.drain_timeout(stopping=False) + 1)
    with pytest.raises(ConnectionLost):
        await remote.send(REQUEST)
    await local.send(REQUEST)
    await trio.sleep(1)
    assert len(proxy.app.requests) == 3


@pytest.mark.parametrize(
    ("peer", "local", "direct", "admitted"),
    [
        ("127.0.0.2", HOST, "", {LocalOnly.UPSTREAM, LocalOnly.PASSWORD}),
        ("::1", "::1", "", {LocalOnly.UPSTREAM, LocalOnly.PASSWORD}),
        ("fd00::2", "fd00::2", "", {LocalOnly.UPSTREAM, LocalOnly.PASSWORD}),
        ("fd00::3", "fd00::2", "", set()),
        ("127.0.0.1", HOST, CLIENT, set()),
        ("172.18.0.5", "172.18.0.2", "", {LocalOnly.PASSWORD}),
        ("172.18.0.1", "172.18.0.2", "", set()),
        ("", "", "", set()),
    ],
    ids=["loopback", "::1", "own", "neighbour", "PROXY protocol", "container", "docker-proxy", "unknown"],
)
def test_the_clients_of_this_machine(peer, local, direct, admitted):
    clients = PlaintextClients()
    clients.set_bridges(("172.18.0.0/16",), ("172.18.0.1",))
    info = ConnectionInfo(
        direction=Direction.INBOUND,
        peer=Address(peer, 1),
        local=Address(local, 2),
        destination_port=2,
        direct=Address(direct, 3) if direct else None,
    )
    assert {cause for cause in LocalOnly if clients.admits(cause, info)} == admitted


@pytest.mark.parametrize(("text", "is_open"), [("", False), (mode("PERMISSIVE"), True)], ids=["default", "PERMISSIVE"])
def test_explain_and_describe_know_the_rule(text, is_open):
    registration = Registration(service="web", address=HOST, inbound_port=15006, app_port=9080)
    workload = workloads.Workload("default", "web", "node", registration)
    found = (*documents(text), *workloads.documents([workload]))
    scope = scope_of(workload, "cluster.local")
    config = MeshConfiguration(found, Mesh.of(found), proxies=(scope,))
    # The analysis finds a server by its WorkloadEntry, which does not show the flags.
    server = DecidingProxy(Direction.INBOUND, attrs.evolve(scope, has_upstream=False, app_ports=()), "web")
    call = attrs.evolve(Call.of("GET", "http://web:9080/"), address=HOST)
    remote, local = (
        decide_hops(config, server, attrs.evolve(call, client=client))[0].decision for client in (CLIENT, HOST)
    )
    assert (bool(remote.cluster), bool(local.cluster)) == (is_open, True)
    assert ("only from its own machine" in remote.reason) is not is_open
    assert (
        "required from other machines" in "".join(description_text(describe(config, "web", "default"), 200, 0))
    ) is not is_open


@needs_features("docker")
def test_the_sidecar_of_a_container_tells_its_agent_which_ports_are_closed():
    from meshd.features.docker.programs.proxy import policies_of

    mesh = Mesh.of(documents(port_mode(22, "PERMISSIVE")))
    policies = policies_of(compile_snapshot(mesh, CONTAINER))
    assert [policies.is_local_only(port) for port in (9080, 8443, 22)] == [True, True, False]
    assert not policies_of(compile_snapshot(mesh, SIDECAR)).is_local_only(9080)
