"""The virtual addresses of services that have no address of their own. Pure.

Source: Istio's automatic allocation of addresses.
"""

from __future__ import annotations

import hashlib
import ipaddress
from collections.abc import Iterable
from typing import Final

from meshd.protocol.snapshot.cluster import Cluster, Discovery

VIRTUAL_PREFIX: Final = "240.240."
"""The beginning of all virtual addresses."""
VIRTUAL_IPV6_PREFIX: Final = "2001:2::f0f0:"
"""The same in IPv6. The last 16 bits are those of the IPv4 address. Istio uses the same network (RFC 5180)."""
SLOTS: Final = 256 * 254
"""Addresses that end with 0 or 255 are not used (Istio)."""
OUTBOUND: Final = "outbound|"


def is_service(cluster: Cluster) -> bool:
    """Whether a cluster has all endpoints of a service's port."""
    return cluster.name.startswith(OUTBOUND) and not cluster.subset and bool(cluster.service)


def first_clusters(clusters: Iterable[Cluster]) -> dict[str, Cluster]:
    """The cluster of each service's first port, by host."""
    services: dict[str, Cluster] = {}
    for cluster in filter(is_service, clusters):
        services.setdefault(cluster.service, cluster)
    return services


def virtual_addresses(clusters: Iterable[Cluster]) -> dict[str, str]:
    """The virtual addresses by host. ``clusters`` are all clusters of a proxy."""
    return allocate(host for host, cluster in first_clusters(clusters).items() if needs_virtual(cluster))


def needs_virtual(cluster: Cluster) -> bool:
    """Whether the service of a cluster gets a virtual address."""
    # Without endpoints in the configuration, the address of the name comes from normal DNS.
    if cluster.headless or cluster.addresses or cluster.discovery is Discovery.ORIGINAL_DESTINATION:
        return False
    return not (cluster.service.startswith("*") or canonical_ip(cluster.service))


def canonical_ip(host: str) -> str:
    """The usual spelling of an IP address; "" if the host is not an IP address."""
    try:
        return str(ipaddress.ip_address(host))
    except ValueError:
        return ""


def to_virtual_ipv6(address: str) -> str:
    """The IPv6 form of a virtual address."""
    return f"{VIRTUAL_IPV6_PREFIX}{int(ipaddress.IPv4Address(address)) & 0xFFFF:x}"


def from_virtual_ipv6(address: str) -> str:
    """The IPv4 form of an address that begins with ``VIRTUAL_IPV6_PREFIX``."""
    bits = ipaddress.IPv6Address(address).packed
    return f"{VIRTUAL_PREFIX}{bits[14]}.{bits[15]}" if address.count(":") == VIRTUAL_IPV6_PREFIX.count(":") else address


def allocate(hosts: Iterable[str]) -> dict[str, str]:
    """A virtual address for each host, computed from its hash. When it is taken, the next free address."""
    taken: set[int] = set()
    addresses: dict[str, str] = {}
    for host in sorted(set(hosts)):
        if len(taken) >= SLOTS:
            break
        slot = int.from_bytes(hashlib.sha256(host.encode("utf-8", "surrogateescape")).digest()[:8], "big") % SLOTS
        while slot in taken:
            slot = (slot + 1) % SLOTS
        taken.add(slot)
        addresses[host] = address_of_slot(slot)
    return addresses


def address_of_slot(slot: int) -> str:
    """The virtual address with a number below ``SLOTS``."""
    return f"{VIRTUAL_PREFIX}{slot // 254}.{slot % 254 + 1}"
