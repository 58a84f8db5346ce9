"""The settings of an Ingress for the connections to its Service. Pure values."""

from __future__ import annotations

import hashlib

import attrs

from meshd.protocol.snapshot.cluster import Balancing, UpstreamTls
from meshd.units import KIB


@attrs.frozen
class Backend:
    """The settings of an Ingress for connections. They do not affect other callers, so they get their own cluster."""

    connect_timeout: float = 0.0
    """0.0 for the default."""
    http2: bool = False
    tls: UpstreamTls | None = None
    balancing: Balancing | None = None
    hashed: bool = False
    max_response_head: int = 4 * KIB
    """Bytes (``proxy-buffer-size``)."""
    sends_proxy_header: bool = attrs.field(default=False, repr=False)

    @property
    def subset(self) -> str:
        """The subset in the name of the cluster."""
        if self.sends_proxy_header:
            return f"{attrs.evolve(self, sends_proxy_header=False).subset}-proxy"
        return "nginx" if self == Backend() else f"nginx-{hashlib.sha256(repr(self).encode()).hexdigest()[:16]}"
