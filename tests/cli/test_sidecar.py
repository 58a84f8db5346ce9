"""The flags and variables of a sidecar become its settings."""

from __future__ import annotations

import pytest
from typer.testing import CliRunner

from meshd.cli.commands import application
from meshd.cli.options import Running
from meshd.modes.proxy_and_node_agent_settings import GatewaySettings, Listening, SidecarSettings
from meshd.net.address import Address

app = application()


def test_the_port_offset_moves_each_default_port() -> None:
    found = Running(port_offset=1000).told(SidecarSettings())
    ports = (found.inbound, found.outbound, found.admin, found.health, found.stats)
    assert [str(each.address) for each in ports] == [":16006", "127.0.0.1:16001", "127.0.0.1:16000", ":16021", ":16090"]
    assert all(each.fixed and not each.asked for each in ports)
    assert found.dns is None
    assert Running(port_offset=2000).told(GatewaySettings()).stats.address == Address("", 17090)


def test_an_address_has_priority_over_the_port_offset() -> None:
    given, off = Listening(Address("", 15006), asked=True), Listening(None, asked=True)
    found = Running(port_offset=1000, admin=given, stats=off).told(SidecarSettings(inbound=given))
    assert (found.inbound, found.admin, found.stats) == (given, given, off)
    assert found.health.address == Address("", 16021)


def test_the_port_offset_0_keeps_the_default_ports_fixed() -> None:
    assert Running(port_offset=0).told(SidecarSettings()).inbound == Listening(Address("", 15006), fixed=True)
    assert not Running().told(SidecarSettings()).inbound.fixed


@pytest.mark.parametrize("text", ["-1000", "5", "99", "50001", "1e3", "many", "9" * 5000], ids=lambda text: text[:8])
def test_a_port_offset_outside_of_the_range_is_refused(text: str) -> None:
    result = CliRunner().invoke(app, ["sidecar", "--upstream", ":1"], env={"MESHD_SIDECAR_PORT_OFFSET": text})
    assert result.exit_code == 2
    assert "expected 0, or a number from 100 to 50000" in result.output
