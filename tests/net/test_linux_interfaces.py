"""By which address others find this machine."""

from __future__ import annotations

from meshd.net.linux import default_route_interface

HEAD = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n"


def row(interface: str, destination: str, metric: int, mask: str) -> str:
    return f"{interface}\t{destination}\t00000000\t0001\t0\t0\t{metric}\t{mask}\t0\t0\t0\n"


def test_the_interface_that_leads_to_others() -> None:
    bridge = row("docker0", "000011AC", 0, "0000FFFF")
    wires = row("wlan0", "00000000", 600, "00000000") + row("eth0", "00000000", 100, "00000000")
    assert default_route_interface(HEAD + bridge + wires) == "eth0"
    assert default_route_interface(HEAD + bridge) == ""
    assert default_route_interface("") == ""
