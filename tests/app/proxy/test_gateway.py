"""What makes a proxy a gateway."""

from __future__ import annotations

from pathlib import Path

import attrs
import pytest

from meshd.app.proxy.gateway import GatewayRole, empty_directories
from meshd.app.proxy.ports import listen_ports
from meshd.app.settings import GatewaySettings, MeshFiles, PortMap, Workload
from meshd.net.address import Address
from meshd.protocol.snapshot.listener import Listener
from meshd.protocol.snapshot.root import Snapshot
from tests.support.fakes.process import memory_dependencies


async def test_a_port_that_no_server_has_is_told_once(caplog: pytest.LogCaptureFixture) -> None:
    """Somebody has taken the two for each other: nobody would answer at 8080."""
    ports = (PortMap(8080, Address("", 8080)), PortMap(443, Address("", 8443)))
    role = GatewayRole(GatewaySettings(ports=ports), memory_dependencies())
    role.note_applied(Snapshot(), Snapshot())
    assert caplog.messages == [], "a control plane may have nothing for it yet"
    served = Snapshot(
        listeners=(Listener("web", 80, "outbound", ()), Listener("tls", 8443, "outbound", (), server_ports=(443,)))
    )
    for _ in range(2):
        role.note_applied(served, served)
    assert caplog.messages == [
        "--port 8080: no server of a Gateway has this port, so nothing listens there; the Gateways have the ports 80, 443, 8443"
    ]


async def test_a_spare_port_needs_no_server(caplog: pytest.LogCaptureFixture) -> None:
    role = GatewayRole(
        GatewaySettings(ports=(PortMap(443, Address("", 8443)),)), memory_dependencies(), has_spare_ports=True
    )
    served = Snapshot(listeners=(Listener("web", 80, "outbound", ()),))
    role.note_applied(served, served)
    assert caplog.messages == []


async def test_a_gateway_without_ports_names_its_labels() -> None:
    labels = (("istio", "ingressgateway"), ("tier", "edge"))
    role = GatewayRole(GatewaySettings(workload=Workload("default", "", "gateway", labels)), memory_dependencies())
    assert role.describe({"web": Address("127.0.0.1", 80)}) == {"listeners": "web=127.0.0.1:80"}
    assert role.describe({}) == {
        "listeners": "none",
        "reason": "no active Gateway has a selector for the labels of this gateway: istio=ingressgateway, tier=edge",
    }


def test_an_empty_directory_leaves_the_gateway_to_the_mesh(tmp_path: Path) -> None:
    """So the systemd unit, which names a directory, starts a gateway with its own files and one without them."""
    settings = GatewaySettings(config=(tmp_path,))
    assert empty_directories(settings) == (tmp_path,)
    assert empty_directories(attrs.evolve(settings, mesh=MeshFiles(tmp_path / "mesh"))) == ()
    (tmp_path / "route.yaml").touch()
    assert empty_directories(settings) == ()
    assert empty_directories(GatewaySettings()) == ()
    assert empty_directories(GatewaySettings(config=(tmp_path / "route.yaml",))) == ()


@pytest.mark.parametrize(("may_bind", "expected"), [(True, {443: 8443}), (False, {80: 0, 443: 8443})])
async def test_it_knows_its_real_ports(may_bind: bool, expected: dict[int, int]) -> None:
    deps = attrs.evolve(memory_dependencies(), may_bind=lambda _port: may_bind)
    role = GatewayRole(GatewaySettings(ports=(PortMap(443, Address("", 8443)),)), deps)
    assert listen_ports(role.reserved, deps) == expected
