"""The workloads at which the earlier attempts of a request have failed. Pure."""

from __future__ import annotations

from meshd.protocol.snapshot.cluster import Peer
from meshd.request.exchange import Exchange


class FailedPeers(set[Peer]):
    """The state of a request that was retried. A retry must not hide the failures of a new version."""


def note_failed_peer(exchange: Exchange) -> None:
    """Remember the workload of the current attempt, because another attempt begins."""
    if exchange.upstream_peer is None:
        return
    peers = exchange.get_state(FailedPeers) or FailedPeers()
    peers.add(exchange.upstream_peer)
    exchange.set_state(peers)
