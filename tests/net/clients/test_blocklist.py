"""Where meshd does not go, in every form of an address. Nothing is dialled here."""

from __future__ import annotations

import ipaddress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.net.clients.blocklist import BLOCKED_NETWORKS, blocked_address_reason


@pytest.mark.parametrize(
    "literal",
    [
        "169.254.169.254",
        "169.254.0.1",
        "100.100.100.200",
        "168.63.129.16",
        "192.0.0.192",
        "fe80::1",
        "fe80::1%eth0",
        "febf:ffff::1",
        "fd00:ec2::254",
        "fd00:ec2::23",
        "fd20:ce::254",
        "::ffff:169.254.169.254",
        "::ffff:a9fe:a9fe",
        "::ffff:169.254.169.254%eth0",
        "::169.254.169.254",
        "::ffff:0:169.254.169.254",
        "64:ff9b::169.254.169.254",
        "64:ff9b:1::169.254.169.254",
        "2002:a9fe:a9fe::1",
        "::ffff:100.100.100.200",
    ],
)
def test_never(literal: str) -> None:
    assert blocked_address_reason(literal)


@pytest.mark.parametrize(
    "literal",
    [
        "127.0.0.1",
        "10.0.0.1",
        "172.16.0.1",
        "192.168.1.1",
        "100.64.0.1",
        "100.100.100.201",
        "169.253.255.255",
        "169.255.0.0",
        "203.0.113.5",
        "::1",
        "::ffff:127.0.0.1",
        "::ffff:10.0.0.1",
        "fd00::1",
        "fec0::1",
        "2001:db8::a9fe:a9fe",
        "2002:a00:1::1",
    ],
)
def test_services_live_there(literal: str) -> None:
    assert blocked_address_reason(literal) == ""


@pytest.mark.parametrize("text", ["", "metadata", "2852039166", "0xa9fea9fe", "169.254.43518", "[fe80::1]", "%eth0"])
def test_only_addresses_are_dialled(text: str) -> None:
    assert "not an IP address" in blocked_address_reason(text)


def test_every_entry_has_its_reason() -> None:
    for network, reason in BLOCKED_NETWORKS:
        first = str(ipaddress.ip_network(network)[0])
        assert reason
        assert blocked_address_reason(first) == reason


@given(st.ip_addresses(v=4, network="169.254.0.0/16"), st.integers(0, 2**80 - 1))
def test_no_address_hides_in_another(inner: ipaddress.IPv4Address, rest: int) -> None:
    number = int(inner)
    for base in (0, 0xFFFF << 32, 0xFFFF << 48, 0x64FF9B << 96):
        assert blocked_address_reason(str(ipaddress.IPv6Address(base | number)))
    assert blocked_address_reason(str(ipaddress.IPv6Address(0x2002 << 112 | number << 80 | rest)))
