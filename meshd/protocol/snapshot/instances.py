"""The server names with which a caller selects an instance behind an east-west gateway. Pure.

The form is ``ID.outbound_.PORT_.SUBSET_.HOST``: Istio's server name, after a hash of the instance's address. A server
name is not encrypted, so it does not contain the address itself. The gateway looks the hash up among its own endpoints.
"""

from __future__ import annotations

import hashlib
import ipaddress
import re
from typing import Final, NamedTuple

MESH_NAME_PREFIX: Final = "outbound_."
"""The beginning of Istio's server names, and of the clusters to which an east-west gateway forwards them."""
MAX_SERVER_NAME_LENGTH: Final = 253
"""The limit of a DNS name (RFC 1035)."""
_INSTANCE_NAME: Final = r"([0-9a-f]{16})\.((outbound_\.[0-9]+_\.)[^_]*(_\..+))"


class InstanceName(NamedTuple):
    """The parts of a server name."""

    instance: str
    local_name: str
    """The server name that a caller in the same network would send."""
    service_name: str
    """The same without the subset. The caller has already applied it, so the gateway need not know it."""


def instance_id(host: str, port: int) -> str:
    """The first label of an instance's server name. Proxies of all releases must compute the same value."""
    return hashlib.sha256(f"{host} {port}".encode()).hexdigest()[:16]


def instance_server_name(host: str, port: int, local_name: str) -> str:
    """The server name for an instance. A custom ``sni`` of a DestinationRule stays as it is."""
    name = f"{instance_id(host, port)}.{local_name}"
    if not local_name.startswith(MESH_NAME_PREFIX) or len(name) > MAX_SERVER_NAME_LENGTH:
        return local_name
    return name


def parse_instance_name(server_name: str) -> InstanceName | None:
    """The parts of a server name; None if it names no instance."""
    if ".outbound_." not in server_name:
        return None
    match = re.fullmatch(_INSTANCE_NAME, server_name)
    if match is None:
        return None
    return InstanceName(match[1], match[2], match[3] + match[4])


def is_machine_local(host: str) -> bool:
    """Whether an IP address leads to another server on each machine: a loopback, unspecified or link-local one."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return False
    address = getattr(address, "ipv4_mapped", None) or address
    return "%" in host or address.is_loopback or address.is_unspecified or address.is_link_local


def local_server_name(server_name: str) -> str:
    """The server name without an instance, so that policies and telemetry treat callers of all networks alike."""
    parsed = parse_instance_name(server_name)
    return server_name if parsed is None else parsed.local_name
