"""The addresses from which and to which a sidecar connects to its application."""

from __future__ import annotations

import itertools

import attrs
import pytest

from meshd.analysis.explain.config import MeshConfiguration
from meshd.app.proxy.sources.plain import plain_snapshot
from meshd.config.model.mesh import Mesh
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork, Wire
from meshd.protocol.snapshot.cluster import Cluster, Discovery, Endpoint, EndpointGroup, Peer
from meshd.proxy.upstream.inbound import (
    CALLED_HOST,
    loopback_ports,
    with_original_destinations,
    with_original_sources,
    with_source_address,
)
from tests.support.builders.compiled import SIDECAR, compiled
from tests.support.builders.documents import documents
from tests.support.mesh.engine import RunningProxy

POD = attrs.evolve(SIDECAR, address="10.0.0.5", app_host=CALLED_HOST, app_ports=(), labels=(("app", "app"),))


def ingress(fields: str) -> str:
    return (
        "{apiVersion: networking.istio.io/v1, kind: Sidecar, metadata: {name: app}, spec: {workloadSelector: "
        f"{{labels: {{app: app}}}}, ingress: [{{port: {{number: 80, name: http, protocol: HTTP}}, {fields}}}]}}}}"
    )


@pytest.mark.parametrize(
    ("fields", "discovery", "port", "endpoints", "source"),
    [
        ("", Discovery.ORIGINAL_DESTINATION, 80, [], ""),
        ("defaultEndpoint: ':81'", Discovery.ORIGINAL_DESTINATION, 81, [], ""),
        *((f"defaultEndpoint: ':{port}'", Discovery.ORIGINAL_DESTINATION, port, [], "") for port in (15001, 15006)),
        ("defaultEndpoint: '127.0.0.1:81'", Discovery.ENDPOINTS, 80, [("127.0.0.1", 81)], ""),
        ("defaultEndpoint: '[::1]:81'", Discovery.ENDPOINTS, 80, [("::1", 81)], ""),
        ("defaultEndpoint: '0.0.0.0:81'", Discovery.ENDPOINTS, 80, [("10.0.0.5", 81)], "127.0.0.6"),
        ("captureMode: NONE", Discovery.ENDPOINTS, 80, [("127.0.0.1", 80)], "127.0.0.6"),
    ],
)
def test_only_a_sidecar_resource_leads_to_loopback(fields, discovery, port, endpoints, source) -> None:
    snapshot = with_original_destinations(compiled(ingress(fields), POD))
    (cluster,) = (each for each in snapshot.clusters if each.name == "inbound|80||")
    (group,) = (each for each in snapshot.endpoints if each.cluster == cluster.name)
    assert (cluster.discovery, cluster.port, cluster.source_address) == (discovery, port, source)
    assert [(each.host, each.port) for each in group.endpoints] == endpoints
    assert not cluster.follows_clients, "the port declares HTTP/1.1"


@pytest.mark.parametrize(("called", "status"), [("10.0.0.5", 200), ("10.0.0.6", 200), ("127.0.0.1", 503)])
async def test_another_machine_reaches_each_address_but_loopback(nursery, autojump_clock, called, status) -> None:
    network = MemoryNetwork()
    snapshot = with_original_destinations(plain_snapshot(Address(CALLED_HOST, 80), Peer(), "http"))
    proxy = await RunningProxy.start(nursery, snapshot, network=network)
    backend = await proxy.upstream(f"{called}:80")
    sources = []

    def redirect(wire: Wire) -> None:
        if wire.client.peer.port == 15006:
            wire.captured_from = Address(called, 80)
            wire.server.peer = Address("10.0.0.9", 40000)
        else:
            sources.append(wire.client.local.host)

    network.on_wire = redirect
    for _ in range(2):
        assert (await proxy.client.get(proxy.address("virtualInbound"))).status == status
    assert (len(backend.requests), sources) == ((2, ["127.0.0.6"]) if status == 200 else (0, []))


def test_explain_uses_the_snapshot_of_the_sidecar() -> None:
    resources = documents(ingress(""))
    snapshot = MeshConfiguration(resources, Mesh.of(resources)).snapshot(POD)
    assert [each.name for each in snapshot.clusters if each.captured_port] == ["inbound|80||"]


@pytest.mark.parametrize(("host", "source"), [("127.0.0.1", ""), ("fd00::5", "::6")])
def test_only_the_connections_to_the_application_change(host, source) -> None:
    snapshot = plain_snapshot(Address(host, 80), Peer(), "http")
    others = {"outbound|1||a": (Endpoint("10.0.0.9", 1),), "outbound|2||a": (Endpoint("::1", 2),), "inbound|3||": ()}
    clusters = tuple(map(Cluster, list(others)[:2]))
    groups = (*snapshot.endpoints, *itertools.starmap(EndpointGroup, others.items()))
    snapshot = attrs.evolve(snapshot, clusters=(*snapshot.clusters, *clusters), endpoints=groups)
    assert loopback_ports(snapshot) == (set() if source else {80})
    for changed, expected in (
        (with_original_destinations(snapshot), source),
        (with_source_address(snapshot, "a"), "a"),
    ):
        assert with_original_sources(changed).clusters[-2:] == clusters
        assert [each.source_address for each in changed.clusters if each.name == "inbound|80||"] == [expected]
