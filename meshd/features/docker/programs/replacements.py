"""Remembers the containers that Compose replaces, so that their callers wait for the next ones. Pure.

Compose creates the next container before it stops the old one. A container that only stops gets no such treatment: its
clients must see a closed port, so that they try their next host.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Final

import attrs

from meshd.features.docker.capture.messages import REPLACEMENT_WAIT, Peer, find_sole_replaced
from meshd.protocol.messages.docker import service_address
from meshd.units import SECONDS

STOP_PAUSE: Final = 2 * SECONDS
"""How long a replaced container gets no new calls. A POST that arrives while its application closes the port would fail.
An application that still listens after this time gets calls again."""


@attrs.define
class _Replacement:
    peer: Peer
    sole_addresses: set[str]
    """Its addresses if it is the only container of its service, except those that another one has got since."""
    started: float
    ended: float = math.inf


@attrs.define(eq=False)
class Replacements:
    """The replacements that one proxy sees."""

    _by_run: dict[str, _Replacement] = attrs.field(factory=dict)

    def update(self, peers: Sequence[Peer], now: float) -> list[Peer]:
        """Use the present containers. Returns the replaced ones that are new, or have just ended."""
        present, changed = {each.run: each for each in peers}, []
        self._by_run = {each.peer.run: each for each in self._recent(now)}
        for run, each in list(self._by_run.items()):
            if run in present and not present[run].is_replaced:
                del self._by_run[run]
            elif run not in present and each.ended == math.inf:
                each.ended = now
                changed.append(each.peer)
            if run not in present:
                each.sole_addresses.difference_update(*(peer.addresses for peer in peers))
        for peer in peers:
            if peer.is_replaced and peer.addresses and peer.run not in self._by_run:
                addresses = peer.addresses if peer in find_sole_replaced(peers) else ()
                self._by_run[peer.run] = _Replacement(peer, set(addresses), now)
                changed.append(peer)
        return changed

    def _recent(self, now: float) -> Iterator[_Replacement]:
        return (each for each in self._by_run.values() if now < each.ended + REPLACEMENT_WAIT)

    def is_paused(self, peer: Peer, now: float) -> bool:
        """See ``STOP_PAUSE``."""
        return peer.run in self._by_run and now < self._by_run[peer.run].started + STOP_PAUSE

    def has_service(self, virtual_address: str, now: float) -> bool:
        """Whether a container of this service is being replaced."""
        return any(service_address(each.peer.service) == virtual_address for each in self._recent(now))

    def find_sole(self, host: str, now: float) -> Peer | None:
        """The only container of a service that has or had this address. A call to it can only mean its service."""
        return next((each.peer for each in self._recent(now) if host in each.sole_addresses), None)
