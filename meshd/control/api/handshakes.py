"""Remembers the proxies that cannot connect: they trust another root, or have no valid certificate. Pure.

Such a proxy cannot register, so little more than its address is known. It tries again every few seconds. This
distinguishes it from a person who has used ``curl`` without the root certificate.
"""

from __future__ import annotations

from typing import Final

import attrs

from meshd.caches import put_newest
from meshd.errors import MeshdError, TlsAlert, UnknownIssuer

MAX_HOSTS: Final = 1000
MAX_PAUSE: Final = 12.0
"""Seconds between two attempts of one series. A proxy pauses for at most 5 seconds (``net/backoff.py``)."""
MIN_DURATION: Final = 12.0
MIN_ATTEMPTS: Final = 4
ROOT_ALERTS: Final = frozenset({"unknown ca", "decrypt error"})
"""OpenSSL sends the second one if a trusted root has the same name as the issuer, but another key."""


@attrs.frozen
class _Series:
    first: float
    last: float
    attempts: int
    problem: str


@attrs.define(eq=False)
class RepeatedFailures:
    """The failed attempts by host. Times are seconds on a steady clock."""

    _max_pause: float = MAX_PAUSE
    _series: dict[str, _Series] = attrs.field(factory=dict, init=False)

    def count(self, host: str, problem: str, now: float) -> None:
        """Count a failed attempt."""
        before = self._series.pop(host, None)
        if before is None or now - before.last > self._max_pause:
            before = _Series(now, now, 0, problem)
        put_newest(self._series, host, _Series(before.first, now, before.attempts + 1, problem), MAX_HOSTS)

    def repeat(self, host: str, now: float) -> None:
        """Count an attempt that a rate limit has ended, if the last one has failed."""
        if host in self._series:
            self.count(host, self._series[host].problem, now)

    def forget(self, host: str) -> None:
        """An attempt has succeeded."""
        self._series.pop(host, None)

    def problems(self, now: float) -> dict[str, str]:
        """Return the hosts that still fail again and again, each with its problem."""
        return {
            host: each.problem
            for host, each in sorted(self._series.items())
            if now - each.last <= self._max_pause
            and each.last - each.first >= MIN_DURATION
            and each.attempts >= MIN_ATTEMPTS
        }


class RootMismatches(RepeatedFailures):
    """The handshakes that fail because the two sides trust different roots."""

    def note(self, host: str, error: MeshdError, now: float) -> None:
        """Count a failed handshake, if a root is its reason."""
        if isinstance(error, UnknownIssuer):
            problem = "its certificate is from a root that the control plane does not trust"
        elif isinstance(error, TlsAlert) and error.name in ROOT_ALERTS:
            problem = "it does not trust the root of the control plane"
        else:
            return
        self.count(host, problem, now)
