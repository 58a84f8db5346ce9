"""Orders the addresses of a name so that those which have recently failed come last. Pure."""

from __future__ import annotations

from typing import Final

import attrs

from meshd.units import SECONDS

FAILURE_MEMORY: Final = 600 * SECONDS
"""After this time a failed address has its place from DNS again."""


@attrs.define
class FailedAddresses:
    """The time of the last failure of each address."""

    _failed_at: dict[str, float] = attrs.field(factory=dict)

    def add(self, address: str, now: float) -> None:
        """Record a failure."""
        recent = {
            each: failed_at
            for each, failed_at in self._failed_at.items()
            if each != address and now - failed_at < FAILURE_MEMORY
        }
        self._failed_at = recent | {address: now}

    def sort(self, addresses: tuple[str, ...], now: float) -> tuple[str, ...]:
        """Return the addresses without a failure in their order, then the others with the newest failure last."""
        if not self._failed_at:
            return addresses
        failed = [
            each
            for each, failed_at in self._failed_at.items()
            if each in addresses and now - failed_at < FAILURE_MEMORY
        ]
        return (*(each for each in addresses if each not in failed), *failed)
