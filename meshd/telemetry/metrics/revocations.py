"""The metrics for the end of revocation lists, which proxies and the control plane share. Pure."""

from __future__ import annotations

import math
from collections.abc import Mapping

from meshd.telemetry.metrics.prometheus import Registry


class RevocationListMetrics:
    """Lists are valid for hours or for years, so an alert cannot use a fixed period."""

    def __init__(self, registry: Registry) -> None:
        self._expiry = registry.gauge(
            "meshd_revocation_list_expiry_timestamp_seconds",
            "When the first revocation list of a file or Secret expires, in seconds since the epoch.",
            ("list",),
        )
        self._warning = registry.gauge(
            "meshd_revocation_list_warning_timestamp_seconds",
            "When meshd begins to warn that this revocation list expires, in seconds since the epoch.",
            ("list",),
        )

    def show(self, times: Mapping[str, tuple[float, float]]) -> None:
        """Replace all series. ``times``: the expiry and the begin of the warning, by file or Secret."""
        expiring = {place: pair for place, pair in times.items() if math.isfinite(pair[0])}
        for gauge in (self._expiry, self._warning):
            gauge.forget(lambda labels: labels[0] not in expiring)
        for place, (expires_at, warns_at) in expiring.items():
            self._expiry.labels(place).set(expires_at)
            self._warning.labels(place).set(warns_at)
