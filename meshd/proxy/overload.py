"""The sizes of work, and what new work must know about an overload. ``downstream/monitor.py`` detects one."""

from __future__ import annotations

from collections.abc import Callable

from meshd.net.owners import Contained, Owner
from meshd.units import KIB, MIB

# Estimates without buffered data. A request includes its connection to the server.
CONNECTION_SIZE = 10 * KIB
TLS_CONNECTION_SIZE = 40 * KIB
REQUEST_SIZE = 12 * KIB

# The buffered data of an exchange whose receiver is slow, or does not read at all (measured: 200 to 550 KiB).
EXCHANGE_SIZE = 256 * KIB
PAUSED_SIZE = 512 * KIB

SOCKET_SIZE = 4 * KIB
"""Memory of the kernel, which a cgroup also counts."""
NEW_WORK_SIZE = 32 * KIB

ENGINE_SIZE = 1 * MIB
ENGINE_FILES = 32
"""What each further sidecar of a process needs without traffic. The files include room for its first connections."""

# Bytes of new work between two checks.
MIN_CREDIT = 256 * KIB
MAX_CREDIT = 4 * MIB


class Credit:
    """The bytes that the new work of a process may take until the next check."""

    __slots__ = ("_check", "left")

    def __init__(self, check: Callable[[], None]) -> None:
        self._check = check
        self.left = MIN_CREDIT

    def spend(self, size: int) -> None:
        """New work may need these bytes. The check may end running work, including that of the caller."""
        self.left -= size
        if self.left < 0:
            self.left = MAX_CREDIT
            with Contained(Owner.JOB, "the overload check"):
                self._check()


class OverloadState:
    """What new work must know. The engine's ``EngineLoad`` updates it."""

    __slots__ = ("active", "can_allocate", "is_memory_low", "mirrors", "on_refused", "refused", "reserved", "spend")

    def __init__(
        self,
        *,
        credit: Credit,
        can_allocate: Callable[[int, str], bool],
        on_refused: Callable[[str], None],
    ) -> None:
        """``can_allocate`` is that of the engine's load. ``on_refused`` counts a request by its listener."""
        self.spend = credit.spend
        self.can_allocate = can_allocate
        self.on_refused = on_refused
        self.active = False
        self.is_memory_low = False
        self.refused: frozenset[tuple[str, str]] = frozenset()
        """The destinations that get no new work, each with a listener, or with "" for all."""
        self.mirrors: set[Callable[[], int]] = set()
        """For each mirror with running copies, the function that returns their bytes."""
        self.reserved = 0
        """The bytes of ``Exchange.reserve_memory`` for all running requests."""

    def refuses(self, destination: str, listener: str) -> bool:
        return (destination, "") in self.refused or (destination, listener) in self.refused
