"""Decides when to renew a certificate. Pure.

A renewal is due after half of the certificate's lifetime, so the other half remains for retries. The time is slightly
random, so that the proxies of a mesh do not renew at the same time. After a failure the pauses increase. When the
certificate expires soon (``expiry.py``), an error is logged. An expired certificate is never used. Source: Istio's
SECRET_GRACE_PERIOD_RATIO 0.5 and jitter 0.01.
"""

from __future__ import annotations

from enum import StrEnum

import attrs

from meshd.certs.expiry import warning_start
from meshd.net.backoff import Backoff
from meshd.units import MINUTES, SECONDS


class Freshness(StrEnum):
    """The state of a certificate."""

    FRESH = "fresh"
    DUE = "due"
    """Its renewal is due, and there is enough time."""
    ALARM = "alarm"
    """It has not been renewed, and will expire soon."""
    EXPIRED = "expired"
    NOT_YET = "not-yet-valid"


@attrs.frozen
class Rotation:
    """The numbers of the schedule. Fractions refer to the certificate's lifetime."""

    fraction: float = 0.5
    jitter: float = 0.01
    min_retry_delay: float = 1 * SECONDS
    max_retry_delay: float = 1 * MINUTES
    max_expired_delay: float = 5 * SECONDS
    """The longest pause after the expiry. Until there is a new certificate, no request succeeds."""
    max_sleep: float = 5 * MINUTES
    """The longest time between two readings of the clock. A jump of the clock ends a sleep earlier."""
    min_interval: float = 1 * SECONDS
    """The shortest time between two successful renewals. Certificates become shorter and shorter when the CA's own one
    is about to expire."""
    min_interval_fraction: float = 0.25
    """After a renewal, at least this fraction of the remaining lifetime passes before the next one, regardless of the
    clock. Otherwise a clock that is wrong by half a day would cause continuous renewals."""

    def renew_at(self, not_before: float, not_after: float, draw: float) -> float:
        """Return the wall clock second of the renewal.

        Args:
            not_before: When the certificate becomes valid, seconds since the epoch.
            not_after: When it expires.
            draw: Random in [-1, 1].
        """
        lifetime = max(0.0, not_after - not_before)
        return not_before + lifetime * (self.fraction + self.jitter * max(-1.0, min(1.0, draw)))

    def next_after(self, not_before: float, not_after: float, now: float, draw: float) -> float:
        """Return the wall clock second of the renewal for a new certificate. See ``renew_at``."""
        pause = max(self.min_interval, self.min_interval_fraction * (not_after - now))
        return max(self.renew_at(not_before, not_after, draw), now + pause)

    def freshness(self, not_before: float, not_after: float, now: float) -> Freshness:
        """Return the present state of a certificate (without jitter)."""
        lifetime = max(0.0, not_after - not_before)
        if now >= not_after:
            return Freshness.EXPIRED
        if now < not_before:
            return Freshness.NOT_YET
        if now > warning_start(not_before, not_after):
            return Freshness.ALARM
        return Freshness.DUE if now >= not_before + lifetime * self.fraction else Freshness.FRESH

    def sleep(self, deadline: float, now: float, not_before: float = 0.0) -> float:
        """Return the seconds to sleep before the next check of the clock; 0 if the time has come.

        It has also come if the clock was set back to before ``not_before``, the start of the present certificate.
        """
        return 0.0 if now < not_before else max(0.0, min(deadline - now, self.max_sleep))

    def retry_after(self, failures: int, remaining: float, draw: float) -> float:
        """Return the seconds to wait after a failed renewal.

        The pause doubles from ``min_retry_delay`` to ``max_retry_delay``, with a random factor between a half and one. It is
        never longer than an eighth of the remaining lifetime, so that a short-lived certificate gets several
        attempts. After the expiry, the longest pause is ``max_expired_delay``.

        Args:
            failures: The number of consecutive failures, 1 or more.
            remaining: Seconds until the certificate expires (0 or less: it has expired).
            draw: Random in [0, 1].
        """
        limit = self.max_expired_delay
        if remaining > 0:
            limit = max(remaining / 8, self.min_retry_delay / 4)
        return Backoff(self.min_retry_delay, min(self.max_retry_delay, limit)).after(failures, draw)
