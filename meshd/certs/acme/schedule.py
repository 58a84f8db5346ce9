"""Decides when to renew a certificate, and when to try again after a failure. Pure.

Source of the pauses: the integration guide and the rate limits of Let's Encrypt. They allow five failed validations of
a host in an hour, and one more every 12 minutes. So the pauses grow quickly, and include a random part.
"""

from __future__ import annotations

import math
from typing import Final

import attrs

from meshd.certs.acme.messages import RenewalWindow
from meshd.certs.acme.problems import RATE_LIMITED, AcmeError
from meshd.certs.expiry import warning_start
from meshd.units import DAYS, HOURS, MINUTES, SECONDS

RENEW_AFTER: Final = 2 / 3
"""The fraction of a certificate's lifetime after which it is renewed, if the authority recommends no time."""
JITTER: Final = 0.02
"""The random part of this time, as a fraction of the lifetime. Gateways that started together then renew at different
times."""

REFUSAL_DELAYS: Final = (1 * SECONDS, 5 * MINUTES, 15 * MINUTES, 30 * MINUTES, 1 * HOURS, 3 * HOURS, 6 * HOURS)
"""The pauses after refusals of the authority. The first one is short, because the next attempt uses another type of
challenge."""
OUTAGE_DELAYS: Final = (5 * SECONDS, 15 * SECONDS, 1 * MINUTES, 5 * MINUTES, 15 * MINUTES, 30 * MINUTES)
"""The pauses if the authority does not respond or has an error, or if the disk is full. Such attempts count for no rate limit."""
RATE_LIMIT_DELAY: Final = 1 * HOURS
"""The pause after a rate limit without ``Retry-After``."""
MAX_RATE_LIMIT_DELAY: Final = 7 * DAYS
"""The longest pause that an authority can request. The longest period of Let's Encrypt's limits is a week."""
RESTART_RETRY_DELAY: Final = 12 * MINUTES
"""The time since the last attempt after which a restarted gateway tries again at once. In this time, Let's Encrypt allows
one more failure."""
MIN_RETRY_DELAY: Final = 10 * SECONDS
MIN_VALIDATION_DELAY: Final = 1 * MINUTES
"""The shortest pauses that the end of a certificate can cause. Failed validations count for a rate limit."""

WARNING_MARGIN: Final = 0.25
"""A renewal begins this part of the warning period before it, even if the authority recommends a later time."""
MIN_RENEWAL_AGE: Final = 1 * DAYS
MIN_RENEWAL_FRACTION: Final = 0.1
"""The age before which no certificate is renewed: a day, or this fraction of a shorter lifetime."""

QUERY_INTERVAL: Final = 6 * HOURS
"""The time between two requests for the recommended time, if the authority names no other."""
MIN_QUERY_INTERVAL: Final = 1 * MINUTES
MAX_QUERY_INTERVAL: Final = 1 * DAYS
"""The limits for such a time (RFC 9773, section 4.3.2)."""


@attrs.frozen
class Lifetime:
    """The validity of a certificate. Seconds since the epoch."""

    not_before: float
    not_after: float


def renewal_time(lifetime: Lifetime, draw: float) -> float:
    """Return when to renew a certificate without a recommendation. ``draw`` is a random number in [0, 1]."""
    length = lifetime.not_after - lifetime.not_before
    return lifetime.not_before + length * (RENEW_AFTER - JITTER * draw)


def recommended_time(window: RenewalWindow, lifetime: Lifetime, planned: float, draw: float) -> float:
    """Return the time of the renewal that the authority recommends (RFC 9773, section 4.2).

    Args:
        window: The recommended window.
        lifetime: The validity of the certificate.
        planned: The time that was planned before. It stays if it is in the window.
        draw: A random number in [0, 1], which chooses another time in the window.
    """
    length = lifetime.not_after - lifetime.not_before
    warns_at = warning_start(lifetime.not_before, lifetime.not_after)
    latest = warns_at - (lifetime.not_after - warns_at) * WARNING_MARGIN
    if window.start <= planned <= window.end:
        return min(planned, latest)
    chosen = window.start + (window.end - window.start) * draw
    if chosen >= lifetime.not_after:
        return renewal_time(lifetime, draw)
    # If an authority recommends an immediate renewal for every certificate, this limits the number of orders.
    return max(min(chosen, latest), lifetime.not_before + min(MIN_RENEWAL_AGE, length * MIN_RENEWAL_FRACTION))


def retry_delay(error: AcmeError, failures: int, draw: float, remaining: float = math.inf) -> float:
    """Return the seconds until the next attempt.

    A pause takes at most half of the time to the end of the certificate. After the end, the pauses grow again.

    Args:
        error: The reason of the last failure.
        failures: The number of such failures (outages, or refusals) since the last success, at least 1.
        draw: A random number in [0, 1].
        remaining: The seconds until the present certificate ends; negative after its end.
    """
    steps = OUTAGE_DELAYS if error.outage else REFUSAL_DELAYS
    limited = error.kind == RATE_LIMITED
    retry_after = min(error.retry_after, MAX_RATE_LIMIT_DELAY)
    pause = max(steps[min(failures, len(steps)) - 1], retry_after or (RATE_LIMIT_DELAY if limited else 0.0))
    shortest = MIN_RETRY_DELAY
    if error.validation or limited:
        shortest = MIN_VALIDATION_DELAY if remaining > 0 else RESTART_RETRY_DELAY
    # The random part only makes a pause longer, so that no request comes before the requested time.
    pause = min(pause * (1 + 0.2 * draw), max(abs(remaining) / 2, shortest))
    # An authority knows the end of a rate limit, but only estimates the end of an outage.
    return max(pause, retry_after) if limited or not 0 < remaining <= retry_after else pause


def next_query_delay(retry_after: float) -> float:
    """Return the seconds until the next request for the recommended time."""
    return min(max(retry_after or QUERY_INTERVAL, MIN_QUERY_INTERVAL), MAX_QUERY_INTERVAL)
