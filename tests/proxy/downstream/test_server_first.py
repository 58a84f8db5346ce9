"""Ports that are declared as TCP, for clients without a sidecar that wait for the server."""

from __future__ import annotations

import attrs
import pytest
import trio

from meshd.app.proxy.sources.plain import plain_snapshot
from meshd.net.address import Address
from meshd.protocol.snapshot.chains import server_first_ports
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.envoy import listeners
from meshd.proxy.envoy.context import EnvoySockets, TranslationContext
from meshd.proxy.envoy.values import duration
from tests.config.compiler.rendering import SIDECAR, compiled
from tests.proxy.rig import Rig

APPLICATION = Address("127.0.0.1", 7000)


def sidecar(port_name: str, mode: str = "PERMISSIVE") -> Snapshot:
    documents = f"""
{{apiVersion: v1, kind: Service, metadata: {{name: db}}, spec: {{selector: {{app: db}}, ports: [{{name: {port_name}, port: 7000}}]}}}}
---
{{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {{name: default}}, spec: {{mtls: {{mode: {mode}}}}}}}
"""
    return compiled(documents, attrs.evolve(SIDECAR, app_ports=(7000,), labels=(("app", "db"),)))


async def seconds_until_connected(nursery: trio.Nursery, snapshot: Snapshot, sent: bytes) -> float:
    rig = await Rig.start(nursery, snapshot)
    listener = rig.network.listen(APPLICATION)
    client = await rig.network.connect(rig.address("virtualInbound"))
    began = trio.current_time()
    if sent:
        await client.send(sent)
    server = await listener.accept()
    seconds = trio.current_time() - began
    if sent:
        assert await server.receive() == sent
    await server.send(b"220 ready")
    assert await client.receive() == b"220 ready"
    return seconds


@pytest.mark.parametrize(
    ("port_name", "sent", "seconds"),
    [("tcp", b"", 1), ("tcp", b"PING", 0), ("tcp", b"\x16\x03", 15), ("other", b"", 15)],
    ids=["silent", "like the beginning of HTTP", "the beginning of TLS", "not declared"],
)
async def test_the_wait_for_the_first_bytes(nursery, autojump_clock, port_name, sent, seconds) -> None:
    assert await seconds_until_connected(nursery, sidecar(port_name), sent) == pytest.approx(seconds, abs=0.01)


async def test_a_sidecar_without_a_mesh_does_not_wait(nursery, autojump_clock) -> None:
    assert await seconds_until_connected(nursery, plain_snapshot(APPLICATION, Peer(), "tcp"), b"") == 0


@pytest.mark.parametrize(("mode", "ports"), [("PERMISSIVE", {7000}), ("STRICT", set()), ("DISABLE", set())])
def test_only_permissive_ports_have_the_short_wait(mode: str, ports: set[int]) -> None:
    (listener,) = (each for each in sidecar("tcp", mode).listeners if each.name == "virtualInbound")
    assert server_first_ports(listener) == ports


@pytest.mark.parametrize(("port_name", "timeout"), [("tcp", 1.0), ("other", 15.0), ("http", 15.0)])
def test_envoy_gets_the_short_wait(port_name: str, timeout: float) -> None:
    snapshot = sidecar(port_name)
    (inbound,) = (each for each in snapshot.listeners if each.name == "virtualInbound")
    tables, clusters = ({each.name: each for each in part} for part in (snapshot.route_tables, snapshot.clusters))
    context = TranslationContext(EnvoySockets("/run/envoy"), [].append, tables, snapshot.listeners, clusters)
    assert listeners.listener(inbound, "", 15006, context)["listener_filters_timeout"] == duration(timeout)
