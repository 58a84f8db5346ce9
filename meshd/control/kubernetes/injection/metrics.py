"""Tells Prometheus where it finds the metrics of a pod's application and sidecar. Pure.

Prometheus is not part of the mesh, and a captured port could require mutual TLS from it. So the sidecar serves both.

Source: ``applyPrometheusMerge`` of Istio's ``pkg/kube/inject``.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import attrs

from meshd.control.kubernetes.injection.annotations import Annotations, parse_bool, scrape_targets
from meshd.control.kubernetes.injection.selection import AGENT_PORT, HEALTH_PORT, STATS_PORT

SCRAPE, PORT, PATH, SCHEME = (f"prometheus.io/{each}" for each in ("scrape", "port", "path", "scheme"))
MERGE: Final = "prometheus.istio.io/merge-metrics"
PAGE: Final = "/stats/prometheus"
MERGED: Final = {SCRAPE: "true", PORT: str(HEALTH_PORT), PATH: PAGE}


@attrs.frozen
class MetricsSettings:
    """The metrics settings of a pod."""

    annotations: Mapping[str, str] = attrs.field(factory=dict)
    """The annotations that override the existing ones."""
    application: str = ""
    """``PORT/PATH`` of the application's metrics, or several with commas; "": the sidecar does not read them."""


def metrics_settings(annotations: Annotations, *, merge: bool) -> MetricsSettings:
    """``merge``: whether the mesh combines the metrics of pods without their own setting."""
    port = annotations.get(PORT, "80")
    if not parse_bool(annotations.get(SCRAPE), default=True):
        return MetricsSettings()
    if (targets := scrape_targets(annotations)) and parse_bool(annotations.get(MERGE), default=merge):
        return MetricsSettings(MERGED, ",".join(targets))
    # Istio's gateway chart names the port of its agent.
    if port == str(AGENT_PORT) or not any(each in annotations for each in (SCRAPE, PORT, PATH, SCHEME)):
        return MetricsSettings({SCRAPE: "true", PORT: str(STATS_PORT), PATH: PAGE})
    if (
        not parse_bool(annotations.get(MERGE), default=merge)
        or annotations.get(SCHEME, "http") != "http"
        or not (port.isascii() and port.isdigit() and len(port) < 6 and 0 < int(port) < 65536)
        or int(port) in {HEALTH_PORT, STATS_PORT}
    ):
        return MetricsSettings()
    path = annotations.get(PATH) or "/metrics"
    return MetricsSettings(MERGED, f"{port}/{path.removeprefix('/')}")
