"""The name servers to which the sidecar's DNS proxy forwards."""

from __future__ import annotations

import pytest

from meshd.app.proxy.dns import Ipv6Names, other_name_servers
from meshd.net.address import Address
from meshd.net.dns.client import parse_resolv_conf
from meshd.net.namespace import has_route
from meshd.proxy.dns.records import NameTable


@pytest.mark.parametrize(
    ("sockets", "others"),
    [
        ("127.0.0.1:53 [::1]:53", "192.0.2.1"),
        ("127.0.0.1:53", "::1 192.0.2.1"),
        (":53", "192.0.2.1"),
        ("127.0.0.1:15053 [::1]:15053", "127.0.0.1 ::1 192.0.2.1"),
    ],
)
def test_no_query_is_forwarded_to_the_sidecar_itself(sockets: str, others: str) -> None:
    resolv = parse_resolv_conf("nameserver 127.0.0.1\nnameserver ::1\nnameserver 192.0.2.1\n")
    assert other_name_servers(resolv, map(Address.parse, sockets.split())).servers == tuple(others.split())


IPV4, IPV6 = "240.240.0.1", "2001:2::f0f0:1"


@pytest.mark.parametrize(
    ("routes", "settings", "addresses"),
    [
        ({IPV4, IPV6}, {}, (IPV4,)),
        ({IPV4, IPV6}, {"prefers_ipv6": True}, (IPV4, IPV6)),
        ({IPV6}, {}, (IPV6,)),
        ({IPV6}, {"is_shared": True}, (IPV4, IPV6)),
        (set(), {}, (IPV4,)),
    ],
)
def test_virtual_addresses_follow_the_routes(routes, settings, addresses):
    names = Ipv6Names(NameTable({"virtual": (IPV4,), "own": ("10.0.0.1",)}), routes.__contains__, **settings)
    assert [names.find(name) for name in ("virtual", "own", "other")] == [addresses, ("10.0.0.1",), None]


def test_loopback_has_a_route():
    assert has_route("127.0.0.1")
