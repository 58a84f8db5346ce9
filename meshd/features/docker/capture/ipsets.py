"""The netlink messages that create and change IP sets. Pure.

Source: ``linux/netfilter/ipset/ip_set.h``.
"""

from __future__ import annotations

import struct
from ipaddress import ip_address
from typing import Final

import attrs

from meshd.net.linux import NETLINK_HEADER

_CREATE, _FLUSH, _ADD, _DELETE = 0x602, 0x604, 0x609, 0x60A
_NESTED, _NETWORK_ORDER = 0x8000, 0x4000
_NLM_F_REQUEST: Final = 1
_NFPROTO_IPV4, _NFPROTO_IPV6, _IPPROTO_TCP = 2, 10, 6


@attrs.frozen
class IpSet:
    """A pair of sets, for IPv4 and IPv6. The kernel responds to a message only if it fails."""

    prefix: str
    kind: str

    def name(self, *, ipv6: bool) -> str:
        """For the rules of iptables."""
        return f"{self.prefix}{6 if ipv6 else 4}"

    def create(self) -> list[bytes]:
        """Create the sets that are missing."""
        # IPSET_ATTR_TYPENAME, IPSET_ATTR_REVISION and IPSET_ATTR_FAMILY
        kind = {3: f"{self.kind}\0".encode(), 4: b"\1"}
        families = {False: _NFPROTO_IPV4, True: _NFPROTO_IPV6}
        return [self._message(_CREATE, kind | {5: bytes([family])}, ipv6=ipv6) for ipv6, family in families.items()]

    def flush(self) -> list[bytes]:
        """Remove all members."""
        return [self._message(_FLUSH, {}, ipv6=each) for each in (False, True)]

    def change(self, member: str, port: int = 0, *, is_added: bool) -> bytes:
        """Add or remove an address, a range such as ``10.0.0.0/8``, or an address with a TCP port."""
        host, _, length = member.partition("/")
        ipv6 = ":" in host
        # IPSET_ATTR_DATA has IPSET_ATTR_IP, IPSET_ATTR_CIDR, IPSET_ATTR_PORT and IPSET_ATTR_PROTO.
        data = {1 | _NESTED: _encode({(2 if ipv6 else 1) | _NETWORK_ORDER: ip_address(host).packed})}
        data |= {3: bytes([int(length)])} if length else {}
        data |= {4 | _NETWORK_ORDER: port.to_bytes(2), 7: bytes([_IPPROTO_TCP])} if port else {}
        return self._message(_ADD if is_added else _DELETE, {7 | _NESTED: _encode(data)}, ipv6=ipv6)

    def _message(self, command: int, attributes: dict[int, bytes], *, ipv6: bool) -> bytes:
        # IPSET_ATTR_PROTOCOL and IPSET_ATTR_SETNAME
        return netfilter_message(command, {1: b"\6", 2: f"{self.name(ipv6=ipv6)}\0".encode(), **attributes})


def netfilter_message(kind: int, attributes: dict[int, bytes], flags: int = 0, resource: int = 0) -> bytes:
    """A request to any part of netfilter."""
    body = struct.pack("!2xH", resource) + _encode(attributes)
    return NETLINK_HEADER.pack(NETLINK_HEADER.size + len(body), kind, _NLM_F_REQUEST | flags, 0, 0) + body


def _encode(attributes: dict[int, bytes]) -> bytes:
    items = attributes.items()
    return b"".join(struct.pack("=HH", 4 + len(value), key) + value + bytes(-len(value) % 4) for key, value in items)
