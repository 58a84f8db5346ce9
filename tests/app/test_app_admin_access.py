"""Who can reach what a proxy opens for itself, and that it is said."""

from __future__ import annotations

import pytest

from meshd.app.proxy.ports import reserve_sidecar_ports
from meshd.app.settings import ListenAddress, SidecarSettings
from meshd.net.access import PortAccess, TrustedUsers
from meshd.net.address import Address, is_loopback
from meshd.proxy.admin.server import AllowedHosts, allowed_hosts
from tests.support.fakes.process import memory_dependencies

WARNED = "is reachable from other hosts"


@pytest.mark.parametrize("host", ["127.0.0.1", "127.8.9.1", "::1", "localhost"])
def test_loopback(host: str) -> None:
    assert is_loopback(host)


@pytest.mark.parametrize("host", ["", "0.0.0.0", "::", "10.0.0.1", "example.com"])
def test_elsewhere(host: str) -> None:
    assert not is_loopback(host)


async def test_an_outbound_side_that_others_reach_is_warned_about(caplog: pytest.LogCaptureFixture) -> None:
    reserve_sidecar_ports(SidecarSettings(), memory_dependencies())
    assert WARNED not in caplog.text
    reserve_sidecar_ports(
        SidecarSettings(outbound=ListenAddress(Address("", 15001), explicit=True)), memory_dependencies()
    )
    assert f"--outbound :15001 {WARNED}" in caplog.text


async def test_an_inbound_side_is_for_others(caplog: pytest.LogCaptureFixture) -> None:
    reserve_sidecar_ports(SidecarSettings(upstream=Address("127.0.0.1", 80)), memory_dependencies())
    assert WARNED not in caplog.text


def test_names_of_the_admin_interface(caplog: pytest.LogCaptureFixture) -> None:
    names = allowed_hosts(Address("127.0.0.1", 15000), "box", PortAccess())
    assert names == AllowedHosts()
    assert names.accepts("localhost")
    assert not names.accepts("box")
    assert not names.accepts("10.0.0.1")
    allowed_hosts(Address("0.0.0.0", 15000), "box", PortAccess(TrustedUsers(1000, 1000)))
    assert WARNED not in caplog.text
    names = allowed_hosts(Address("0.0.0.0", 15000), "Box", PortAccess())
    assert all(names.accepts(host) for host in ("localhost", "box", "10.0.0.1", "fe80::1"))
    assert not names.accepts("evil.example")
    assert not names.accepts("")
    assert WARNED in caplog.text
    assert allowed_hosts(Address("Admin.test", 15000), "box", PortAccess()).accepts("admin.test")
    assert allowed_hosts(None, "box", PortAccess()) == AllowedHosts()
