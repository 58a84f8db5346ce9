"""A sidecar announces in the TLS handshake that it confirms waiting uploads (``http/reachability.py``). Pure.

A caller with ``endpoint-wait`` offers one more ALPN name. Envoy ignores it. As with ``ANY_HTTP_ALPN``,
the first bytes then show the HTTP version.
"""

from __future__ import annotations

from typing import Final

import attrs

from meshd.net.abc import TlsInfo
from meshd.protocol.snapshot.listener import DownstreamTls, HttpManager
from meshd.protocol.snapshot.matches import Direction

CONFIRMATION_ALPN: Final = "meshd-wait"


def announce_confirmation(tls: DownstreamTls, http: HttpManager | None, direction: Direction) -> DownstreamTls:
    """The settings for a caller that offers the name. They select it only if the filter chain reads ``WAIT_HEADER``."""
    if direction is not Direction.INBOUND or not (tls.of_the_mesh and tls.require_client_certificate):
        return tls
    if http is None or http.use_remote_address:
        return tls
    return attrs.evolve(tls, alpn=(CONFIRMATION_ALPN, *tls.alpn))


def confirms_uploads(tls: TlsInfo | None) -> bool:
    """Whether the server of a connection has announced it."""
    return tls is not None and tls.alpn == CONFIRMATION_ALPN
