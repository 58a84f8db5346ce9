"""What a gateway that takes tunnels, and a sidecar with a tunnel, know about each other. Pure values.

Callers need none of this. For them, an instance with a tunnel is in another network (``instances.py``).
"""

from __future__ import annotations

import hashlib
from functools import lru_cache
from ipaddress import IPv6Address
from typing import Final

import attrs

TUNNEL_NETWORK: Final = "tunnel"
"""The name of the ``RemoteNetwork``."""
MAX_TUNNELS: Final = 1000
"""For each gateway. Its registration lists them, and then has half the size of the largest message."""
MAX_TUNNEL_GATEWAYS: Final = 4
"""A sidecar keeps a tunnel to each of them."""
_PREFIX: Final = b"\x01" + bytes(7)
"""``100::/64``, whose packets routers discard (RFC 6666)."""


@lru_cache(maxsize=2 * MAX_TUNNELS)
def tunnel_host(namespace: str, service_account: str, node: str) -> str:
    """The address by which the mesh knows an instance with a tunnel. Nobody connects to it.

    Two homes can have the same private address, and that of a laptop changes. No other identity can choose this one.
    """
    return str(IPv6Address(_PREFIX + hashlib.sha256(f"{namespace} {service_account} {node}".encode()).digest()[:8]))


@attrs.frozen
class TunnelGateway:
    """A gateway to which a sidecar opens a tunnel."""

    identity: str
    public_host: str
    """Where the sidecar connects; "" for the host at which it reaches the control plane."""
    public_port: int
    host: str
    """With ``port``, its entry in ``RemoteNetwork.gateways``."""
    port: int
    node: str = ""
    """Several gateways can have one public address, behind a load balancer."""


@attrs.frozen
class TunnelPermit:
    """A registered sidecar whose tunnel a gateway accepts. It may not be ready, or may only make calls."""

    host: str
    """See ``tunnel_host``."""
    identity: str
    node: str
    ports: tuple[int, ...] = ()
    """The ports of its endpoints."""
    namespace: str = ""
    """Its calls reach only the identities of this namespace; "" for all."""
    serial_prefix: str = ""
    """The serial number of its certificate must begin with these hexadecimal digits."""


@attrs.frozen
class Tunnels:
    """Only a gateway has ``permits``."""

    gateways: tuple[TunnelGateway, ...] = ()
    permits: tuple[TunnelPermit, ...] = ()
