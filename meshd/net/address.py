"""Parses and formats network addresses: HOST:PORT and [IPV6]:PORT. Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable
from typing import Final

import attrs

from meshd.errors import ConfigError

WILDCARD_HOSTS: Final = ("", "::", "0.0.0.0")  # noqa: S104 - to recognise them
"""The hosts with which a listener uses all interfaces."""
PRIVATE_NETWORKS: Final = ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7")
"""RFC 1918, 6598 and 4193."""
_OCTETS: Final = frozenset(map(str, range(256)))


@attrs.frozen
class Address:
    """A TCP address.

    ``host`` is an IP address or a name, IPv6 without brackets. For a listener, "" means all interfaces, and ``port``
    0 means any free port.
    """

    host: str
    port: int

    @classmethod
    def parse(cls, text: str, *, default_host: str = "") -> Address:
        """Parse ``host:port``, ``[v6]:port``, ``:port`` or ``port``.

        Raises:
            ConfigError: the text has another form.
        """
        if "://" in text:
            address = text.partition("://")[2].partition("/")[0]
            raise ConfigError(f"{text!r} is a URL, but an address is expected: use only {address!r}")
        host, colon, port = text.strip().rpartition(":")
        if not colon:
            host, port = "", text.strip()
        if host.startswith("[") and host.endswith("]"):
            host = host[1:-1]
        elif ":" in host:
            raise ConfigError(f"{text!r} is not an address: put IPv6 in brackets, such as [::1]:8080")
        if not (port.isascii() and port.isdigit()) or int(port) > 65535:
            raise ConfigError(f"{text!r} is not an address: expected [HOST]:PORT, such as :8080 or 127.0.0.1:8080")
        return cls(host or default_host, int(port))

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"


def is_ip_literal(host: str) -> bool:
    """Whether a text is an IPv4 or IPv6 address (no brackets; a zone such as ``fe80::1%eth0`` is allowed)."""
    if ":" not in host:
        # Sidecars check the client's address in each request from a gateway, and ``ipaddress`` takes much longer.
        parts = host.split(".", 4)
        return len(parts) == 4 and _OCTETS.issuperset(parts)
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def is_wildcard_host(host: str) -> bool:
    """Whether a listener at this host uses all interfaces."""
    return host in WILDCARD_HOSTS


def is_loopback(host: str) -> bool:
    """Whether only this machine can reach the host ("" means all interfaces)."""
    return host.startswith("127.") or host in ("::1", "localhost", "localhost.")


def is_local_client(peer: Address, local: Address) -> bool:
    """Whether a client runs on this machine. Such a client connects from loopback, or from the address that it calls."""
    return is_loopback(peer.host) or peer.host == local.host != ""


def is_private_address(host: str, own_networks: Iterable[str] = ()) -> bool:
    """Whether an IP address is in a private network, or in one of these."""
    address = ipaddress.ip_address(host)
    return any(address in ipaddress.ip_network(network, strict=False) for network in (*PRIVATE_NETWORKS, *own_networks))


def client_address_key(host: str) -> str:
    """The value that represents a client's address in counters: an IPv4 address itself, for IPv6 its /64 network."""
    if ":" not in host:
        return host or "unknown"
    try:
        address = ipaddress.IPv6Address(host)
    except ValueError:
        return host
    if address.ipv4_mapped is not None:
        return str(address.ipv4_mapped)
    return str(ipaddress.IPv6Network((int(address) >> 64 << 64, 64)))
