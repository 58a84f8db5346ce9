"""The IP addresses that meshd never connects to, even if the configuration contains them. Pure.

A URL in the configuration could name the metadata service of a cloud, which has the credentials of the machine. These
credentials would then appear in an error, in a log or in a request to another service. Loopback and private networks
are allowed, because services run there.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator

Ip = ipaddress.IPv4Address | ipaddress.IPv6Address

BLOCKED_NETWORKS: tuple[tuple[str, str], ...] = (
    ("169.254.0.0/16", "link-local; most clouds serve instance credentials there"),
    ("fe80::/10", "link-local; DNS names should not have such addresses"),
    ("100.100.100.200/32", "the metadata service of Alibaba Cloud"),
    ("fd00:100::100:200/128", "the metadata service of Alibaba Cloud"),
    ("168.63.129.16/32", "the Azure platform service, which serves the instance's certificates"),
    ("192.0.0.192/32", "the metadata service of Oracle Cloud"),
    ("fd00:c1::a9fe:a9fe/128", "the metadata service of Oracle Cloud"),
    ("fd00:ec2::/32", "the metadata and credential services of AWS"),
    ("fd20:ce::254/128", "the metadata service of Google Cloud"),
    ("fd00:42::42/128", "Scaleway's metadata"),
    ("fd00:a9fe:a9fe::1/128", "the metadata service of Akamai Cloud"),
)
"""Each network with a description of its service."""

EMBEDDING_IPV4: tuple[tuple[str, int], ...] = (
    ("::ffff:0:0/96", 0),  # IPv4-mapped: the form that a socket for both families shows (RFC 4291, section 2.5.5.2)
    ("::/96", 0),  # IPv4-compatible (RFC 4291, section 2.5.5.1)
    ("::ffff:0:0:0/96", 0),  # IPv4-translated (RFC 7915)
    ("64:ff9b::/96", 0),  # NAT64 (RFC 6052)
    ("64:ff9b:1::/48", 0),  # NAT64 with a local prefix (RFC 8215): the last 32 bits in the most frequent form
    ("2002::/16", 80),  # 6to4 (RFC 3056)
)
"""IPv6 networks whose addresses contain an IPv4 address, and the number of bits after it."""

_PARSED_NETWORKS = tuple((ipaddress.ip_network(network), reason) for network, reason in BLOCKED_NETWORKS)
_PARSED_EMBEDDING_NETWORKS = tuple((ipaddress.IPv6Network(network), shift) for network, shift in EMBEDDING_IPV4)


def blocked_address_reason(literal: str) -> str:
    """The reason why meshd does not connect to an address; "" if it may.

    Args:
        literal: Exactly the text that the connection will use: IPv4 or IPv6, with or without a zone.
    """
    try:
        address = ipaddress.ip_address(literal.partition("%")[0])
    except ValueError:
        return "not an IP address; only IP addresses are allowed here"
    for form in _address_forms(address):
        for network, reason in _PARSED_NETWORKS:
            if form in network:
                return reason
    return ""


def _address_forms(address: Ip) -> Iterator[Ip]:
    """The address itself, and the IPv4 address that it contains."""
    yield address
    if isinstance(address, ipaddress.IPv6Address):
        for network, shift in _PARSED_EMBEDDING_NETWORKS:
            if address in network:
                yield ipaddress.IPv4Address(int(address) >> shift & 0xFFFFFFFF)
