"""The name servers to which the sidecar's DNS proxy forwards."""

from __future__ import annotations

import pytest

from meshd.app.proxy.dns import other_name_servers
from meshd.net.address import Address
from meshd.net.dns.client import parse_resolv_conf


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
