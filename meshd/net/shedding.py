"""Decides which TLS clients a listener refuses before their handshake, because more arrive than it can serve. Pure.

Under overload the accept queue grows until each client waits as long as its timeout. The process then works only for
clients that are about to leave. Shedding keeps the queue short instead.

A long queue alone does not start it: after a burst or a stall, and on a slow machine, patient clients all get their
turn. It starts when clients give up who have arrived while the listener was already working through its queue.
"""

from __future__ import annotations

import math
from collections import Counter
from typing import Final, NamedTuple

from meshd.net.shares import largest_users
from meshd.units import SECONDS

MAX_QUEUE_TIME: Final = 0.1 * SECONDS
"""While shedding, a client of the most requested server names is refused if it has waited longer."""
MAX_BYSTANDER_QUEUE_TIME: Final = 0.5 * SECONDS
"""The same for other names, in case they are too many, too."""
MIN_DEPARTURES: Final = 16
TOLERATED_DEPARTURES: Final = 0.1
"""Shedding starts when ``MIN_DEPARTURES`` clients have left, in excess of this number for each one that stayed."""
MAX_DURATION: Final = 60 * SECONDS
"""Then clients must leave again. Patient clients that reconnect at once could otherwise prolong shedding for ever."""
RECOVERY_TIME: Final = 1 * SECONDS
"""Shedding ends when nobody was refused for this time."""
SAMPLE_SIZE: Final = 64
"""The clients from which the most requested names are determined."""


class QueuedClient(NamedTuple):
    """A client whose ClientHello has waited in the accept queue."""

    waited: float
    has_left: bool
    server_name: str = ""


class Shedding:
    """The state of one listener."""

    def __init__(self) -> None:
        self._busy_since = math.inf
        self._departures = 0.0
        self._started_at = self._refused_at = -math.inf
        self._names: list[str] = []
        self._largest: frozenset[str] = frozenset()

    def is_active(self, now: float) -> bool:
        """Whether waiting clients are refused."""
        return now < self._refused_at + RECOVERY_TIME and now < self._started_at + MAX_DURATION

    def note_backlog(self, now: float) -> bool:
        """The listener pauses although clients wait. Returns whether ``refuses`` must see the next ones."""
        self._busy_since = min(self._busy_since, now)
        return now - self._busy_since > MAX_QUEUE_TIME or self.is_active(now)

    def note_empty(self) -> None:
        """No client waits."""
        self._busy_since, self._departures = math.inf, 0.0

    def refuses(self, client: QueuedClient, now: float) -> bool:
        """Whether the next client of the queue gets no handshake."""
        if not self.is_active(now):
            if MAX_QUEUE_TIME < client.waited < now - self._busy_since:
                self._count(client, now)
            return client.has_left
        self._names.append(client.server_name)
        if len(self._names) == SAMPLE_SIZE:
            self._largest, self._names = largest_users(Counter(self._names)), []
        is_bystander = client.server_name not in self._largest
        if client.waited <= (MAX_BYSTANDER_QUEUE_TIME if is_bystander else MAX_QUEUE_TIME):
            return client.has_left
        self._refused_at = now
        return True

    def _count(self, client: QueuedClient, now: float) -> None:
        self._departures = max(0.0, self._departures + (1 if client.has_left else -TOLERATED_DEPARTURES))
        if self._departures >= MIN_DEPARTURES:
            self._started_at = self._refused_at = now
            self._departures = 0.0
