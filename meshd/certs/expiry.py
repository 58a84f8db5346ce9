"""Decides when a certificate or a revocation list expires soon, for all checks, findings and alerts. Pure.

Lifetimes range from minutes to decades, so no fixed period fits. Programs renew a certificate when at least a quarter
of its lifetime is left. In the last fifth, its renewal has therefore failed.
"""

from __future__ import annotations

from typing import Final

from meshd.units import DAYS

WARNING_FRACTION: Final = 0.2
MAX_WARNING_PERIOD: Final = 14 * DAYS
"""People renew certificates of a year or more by hand, often in the last month."""
MAX_ROOT_WARNING_PERIOD: Final = 30 * DAYS
"""All proxies must learn a new root of the mesh before it can sign."""


def warning_start(not_before: float, not_after: float, max_period: float = MAX_WARNING_PERIOD) -> float:
    """Return the time after which it expires soon. All times are seconds since the epoch."""
    lifetime = max(0.0, not_after - not_before)
    return not_after - min(max_period, lifetime * WARNING_FRACTION)
