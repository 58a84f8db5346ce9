"""The metric for what Istio's labels do not show: whether a request left the proxy, and TLS other than the mesh's. Pure.

The service graph needs both. In Istio's metrics, a request that a proxy refused looks like a plaintext call, and the
clients of a gateway have no labels. Most requests between sidecars do not count here.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from meshd.protocol.snapshot.matches import Direction
from meshd.request.exchange import Exchange
from meshd.telemetry.metrics.labels import REQUEST_LABELS
from meshd.telemetry.metrics.prometheus import Counter, Family, Registry

TRANSPORT_METRIC: Final = "meshd_transport_total"
TRANSPORT_LABELS: Final = (*REQUEST_LABELS, "transport")

UNSENT: Final = "unsent"
UPSTREAM_TLS: Final = "upstream_tls"
DOWNSTREAM_TLS: Final = "downstream_tls"
DOWNSTREAM_PLAINTEXT: Final = "downstream_plaintext"


def transport_family(registry: Registry) -> Family[Counter]:
    """The metric."""
    return registry.counter(
        TRANSPORT_METRIC,
        "Requests and TCP connections that were not sent, or used no mutual TLS of the mesh.",
        TRANSPORT_LABELS,
    )


def transport_counters(family: Family[Counter], labels: tuple[str, ...], exchange: Exchange) -> tuple[Counter, ...]:
    """The series in which an exchange counts. ``labels``: its values of ``REQUEST_LABELS``."""
    return tuple([family.labels(*labels, each) for each in transports_of(exchange)])


def transports_of(exchange: Exchange) -> Iterator[str]:
    """The values of the label ``transport`` for an exchange."""
    is_sent = bool(exchange.upstream_host and exchange.upstream_local)
    return transports_by(exchange, is_sent=is_sent, has_upstream_tls=exchange.upstream_link[1] is not None)


def transports_by(exchange: Exchange, *, is_sent: bool, has_upstream_tls: bool) -> Iterator[str]:
    """The same with the facts about the connection to the server, which Envoy reports separately."""
    connection = exchange.connection
    # A server name without a handshake belongs to TLS that the proxy passes through.
    passes_tls = bool(connection.server_name) and not connection.tls
    has_tls = connection.tls or passes_tls
    if connection.direction is Direction.INBOUND:
        if has_tls and not connection.mtls:
            yield DOWNSTREAM_TLS
        return
    peer = exchange.upstream_peer
    is_mutual = exchange.upstream_mtls and peer is not None and bool(peer.principal)
    if not is_sent:
        yield UNSENT
    elif not is_mutual and (passes_tls or has_upstream_tls):
        yield UPSTREAM_TLS
    # A gateway that only redirects or refuses plaintext accepts no plaintext calls.
    if connection.direction is Direction.GATEWAY and (has_tls or is_sent):
        yield DOWNSTREAM_TLS if has_tls else DOWNSTREAM_PLAINTEXT
