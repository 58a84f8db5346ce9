"""The metrics of the data plane itself (meshd_...), and those of circuit breakers.

Only configured limits of circuit breakers have metrics. Other breakers never open, and a mesh has many clusters.

Source: Envoy's cluster statistics, ``circuit_breakers.default.*_open`` and ``upstream_*_overflow``, with the label
that Istio uses.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from functools import partial
from typing import Final

from meshd.net.tcp import Pipes
from meshd.protocol.snapshot.cluster import THRESHOLDS
from meshd.proxy.upstream.breakers import Usage
from meshd.proxy.upstream.cluster import Upstream
from meshd.telemetry.metrics.prometheus import Registry


class ProxyCounters:
    """Metrics about connections and refusals of one engine."""

    def __init__(self, registry: Registry) -> None:
        self.accepted = registry.counter("meshd_downstream_connections_total", "Connections accepted.", ("listener",))
        self.open = registry.gauge("meshd_downstream_connections", "Connections that are open now.", ("listener",))
        self.reused = registry.counter(
            "meshd_downstream_connections_reused_total",
            "Accepted TCP connections that needed no handshake, because of tcpConnectionReuse.",
            ("listener",),
        )
        self.refused = registry.counter(
            "meshd_downstream_connections_refused_total",
            "Connections that the proxy closed before their first request, by reason.",
            ("listener", "reason"),
        )
        self.invalid_requests = registry.counter(
            "meshd_downstream_protocol_errors_total", "Requests that violated the protocol.", ("listener",)
        )
        self.misdirected = registry.counter(
            "meshd_downstream_misdirected_requests_total",
            "Requests whose host belongs to a different server than their TLS connection (status 421).",
            ("listener",),
        )
        self.overloaded = registry.counter(
            "meshd_overload_requests_refused_total",
            "Requests refused because the proxy was low on memory (status 503, flag OM).",
            ("listener",),
        )
        self.overload = registry.gauge(
            "meshd_overload_active", "Whether the proxy refuses requests because it is low on memory: 1 or 0."
        ).labels()
        self.aged = registry.counter(
            "meshd_downstream_connections_aged_total",
            "Connections that the proxy asked to end because they reached the maximum age.",
            ("listener",),
        )
        self.evicted = registry.counter(
            "meshd_downstream_idle_connections_ended_total", "Idle connections that the proxy ended to accept new ones."
        ).labels()
        self.slow_bodies = registry.counter(
            "meshd_downstream_slow_bodies_total", "Request bodies that arrived too slowly (status 408).", ("listener",)
        )
        self._pipes = registry.gauge(
            "meshd_relay_pipes", "Open pipes, which transfer the bytes of TCP connections without a copy."
        )
        self._pipes_refused = registry.counter(
            "meshd_relay_pipes_refused_total",
            "How often bytes of TCP connections were copied because no pipe was free.",
        )

    def follow_pipes(self, pipes: Pipes) -> None:
        """Read the numbers of the pipes whenever the metrics page is rendered."""
        self._pipes.labels().follow(lambda: pipes.open)
        self._pipes_refused.labels().follow(lambda: pipes.refused)


SERIES: Final = {
    "max_connections": ("cx_open", "upstream_cx_overflow", "connections"),
    "max_pending_requests": ("rq_pending_open", "upstream_rq_pending_overflow", "requests that wait for a connection"),
    "max_requests": ("rq_open", "upstream_rq_active_overflow", "requests"),
    "max_retries": ("rq_retry_open", "upstream_rq_retry_overflow", "retries"),
}
"""By limit: the breaker, its metric for refusals, and the limited objects."""
_STATE_PREFIXES: Final = ("envoy_cluster_circuit_breakers_", "envoy_cluster_upstream_", "meshd_outlier_ejected_hosts")


def thresholds(upstream: Upstream) -> dict[str, int]:
    """The configured limits of a cluster, and which breakers are open (1), by Envoy's names."""
    limits = upstream.cluster.limits
    return {name: getattr(limits, name) for name in THRESHOLDS} | open_circuit_breakers(upstream.usage)


def open_circuit_breakers(usage: Usage) -> dict[str, int]:
    """Which breakers are open (1)."""
    return {
        "cx_open": int(usage.remaining_connections() <= 0),
        "rq_pending_open": int(usage.remaining_pending() <= 0),
        "rq_open": int(usage.remaining_requests() <= 0),
        "rq_retry_open": int(usage.remaining_retries() <= 0),
    }


def export_circuit_breaker_metrics(upstreams: Iterable[Upstream], registry: Registry) -> None:
    """Show these clusters on the metrics page. They replace those of an earlier call."""
    for upstream in upstreams:
        usage, cluster = upstream.usage, upstream.cluster
        limits = cluster.limits.breakers()
        for limit, (breaker, refused, noun) in SERIES.items():
            if limit not in limits and (limit != "max_retries" or "retry_percent" not in limits):
                continue
            text = f"Whether the cluster has reached its limit of {noun}: 1 or 0."
            gauge = registry.gauge(f"envoy_cluster_circuit_breakers_default_{breaker}", text, ("cluster_name",))
            gauge.labels(cluster.name).follow(partial(_is_open, usage, breaker))
            text = f"Refused by a circuit breaker: {noun}."
            counter = registry.counter(f"envoy_cluster_{refused}", text, ("cluster_name",))
            counter.labels(cluster.name).follow(partial(_refusal_count, usage, limit))


def forget_cluster_metrics(clusters: Collection[str], registry: Registry) -> None:
    """Remove the series that show the present state of these clusters, because the clusters no longer exist."""
    for family in registry.families:
        if family.name.startswith(_STATE_PREFIXES):
            family.forget(lambda labels: labels[0] in clusters)


def _is_open(usage: Usage, breaker: str) -> int:
    return open_circuit_breakers(usage)[breaker]


def _refusal_count(usage: Usage, limit: str) -> int:
    return usage.refused.get(limit, 0)
