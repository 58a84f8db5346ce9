"""Answers the PING of a gRPC client only after the servers of its running calls have shown that they are alive.

A gRPC server ends a connection with too many PINGs, and many clients share the connection of a proxy. So a server gets an
empty SETTINGS frame, which it must acknowledge, too (RFC 9113, section 6.5.3). Another meshd gets a PING, and checks its
servers in the same way.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

import trio

from meshd.net.http.h2.connection import H2Engine
from meshd.net.timers import Timers
from meshd.units import SECONDS

PROOF_TTL: Final = 0.5 * SECONDS
"""How long data of a server proves that it is alive. gRPC also sends PINGs after data, to measure the bandwidth."""
MIN_CHECK_INTERVAL: Final = 0.005 * SECONDS
MAX_CHECK_INTERVAL: Final = 0.5 * SECONDS
MAX_WAITING_PINGS: Final = 64
"""Further ones get no answer."""


class PingRelay:
    """The PINGs of one client. ``find_servers`` returns the connections of its running calls."""

    def __init__(self, client: H2Engine, timers: Timers, find_servers: Callable[[], set[H2Engine]]) -> None:
        self._client = client
        self._timers = timers
        self._find_servers = find_servers
        self._waiting: list[bytes] = []
        self._silent: set[H2Engine] = set()
        self._requested_at = -math.inf

    def receive(self, payload: bytes) -> None:
        """The client has sent a PING."""
        if len(self._waiting) < MAX_WAITING_PINGS:
            self._waiting.append(payload)
        if self._silent:
            return
        now = trio.current_time()
        if now > self._requested_at + PROOF_TTL:
            self._requested_at = now
            self._silent = {each for each in self._find_servers() if now > each.received_at + PROOF_TTL}
            for server in self._silent:
                server.codec.probe()
                server.flush()
        self._check()

    def _check(self) -> None:
        if self._silent:
            self._silent = {
                each for each in self._silent & self._find_servers() if each.received_at < self._requested_at
            }
        if self._client.closed:
            return
        if self._silent:
            waited = trio.current_time() - self._requested_at
            self._timers.after(min(max(waited / 2, MIN_CHECK_INTERVAL), MAX_CHECK_INTERVAL), self._check, self._client)
            return
        for payload in self._waiting:
            self._client.codec.answer_ping(payload)
        self._waiting.clear()
        self._client.flush()
