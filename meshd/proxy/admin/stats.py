"""The admin page ``/stats``: what the proxy counts, by Envoy's names. Envoy's other statistics are absent."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from typing import Final

from meshd.protocol.snapshot.cluster import UNLIMITED
from meshd.proxy.engine import Engine
from meshd.proxy.metrics import SERIES, open_circuit_breakers
from meshd.proxy.upstream.cluster import Upstream
from meshd.telemetry.metrics.prometheus import SLICE_LINES, Counter, Registry
from meshd.text import printable

Statistic = tuple[str, int]
NAMES: Final = (
    (r"meshd_downstream_connections_total", "listener.{0}.downstream_cx_total"),
    (r"meshd_downstream_connections", "listener.{0}.downstream_cx_active"),
    (r"meshd_outlier_ejections_total", "cluster.{0}.outlier_detection.ejections_enforced_total"),
    (r"envoy_cluster_ratelimit_(.+)", r"cluster.{0}.ratelimit.\1"),
    (r"envoy_(.+)_(http_local_rate_limit)_(.+)", r"\1.\2.\3"),
    (r"envoy_(http|tcp)_rbac", r"\1.rbac.{rbac}"),
    (r"envoy_http_inbound_0_0_0_0_(\d+)_rbac", r"http.inbound_0.0.0.0_\1.rbac.{rbac}"),
    (r"istio_.+", r"istiocustom.\g<0>.{labels}"),
)
"""The names of metrics, and of their statistics. ``{0}`` is the value of the first label."""


def engine_statistics(engine: Engine) -> Iterator[Statistic]:
    """The state of one process."""
    yield "server.total_connections", engine.open_connections()
    yield "cluster_manager.active_clusters", len(engine.upstreams)
    yield "listener_manager.total_listeners_active", sum(each.listening for each in engine.acceptors)
    for name, upstream in sorted(engine.upstreams.items()):
        yield from ((f"cluster.{name}.{key}", value) for key, value in sorted(_cluster_statistics(upstream).items()))


def _cluster_statistics(upstream: Upstream) -> dict[str, int]:
    usage, hosts = upstream.usage, [host for host in upstream.hosts.values() if host.base is None]
    breakers = open_circuit_breakers(usage)
    for name, limit, remaining in (
        ("cx", usage.limits.max_connections, usage.remaining_connections),
        ("pending", usage.limits.max_pending_requests, usage.remaining_pending),
        ("rq", usage.limits.max_requests, usage.remaining_requests),
    ):
        if limit < UNLIMITED:
            breakers[f"remaining_{name}"] = max(0, remaining())
    return {
        **{f"circuit_breakers.default.{name}": value for name, value in breakers.items()},
        **{name: usage.refused.get(limit, 0) for limit, (_, name, _) in SERIES.items()},
        "membership_healthy": sum(host.healthy and not host.endpoint.unready for host in hosts),
        "membership_total": len(hosts),
        "outlier_detection.ejections_active": sum(host.ejection is not None for host in hosts),
        "upstream_cx_active": usage.connections,
        "upstream_cx_connect_fail": sum(host.outcomes.connect_failures for host in hosts),
        "upstream_cx_total": sum(host.outcomes.connections for host in hosts),
        "upstream_rq_active": usage.active,
        "upstream_rq_pending_active": usage.pending,
        "upstream_rq_pending_total": usage.pending_total,
        "upstream_rq_timeout": sum(host.outcomes.timeouts for host in hosts),
        "upstream_rq_total": sum(host.outcomes.requests for host in hosts),
    }


def merge_statistics(workers: Iterable[Mapping[str, int]]) -> Iterable[Statistic]:
    """Combine ``engine_statistics``. Workers have their own traffic, but the same endpoints and limits."""
    merged: dict[str, int] = {}
    for statistics in workers:
        for name, value in statistics.items():
            is_traffic = name.rpartition(".")[2].startswith(("upstream_", "total_connections"))
            merged[name] = merged.get(name, 0) + value if is_traffic else max(merged.get(name, 0), value)
    return merged.items()


def metric_statistics(registry: Registry) -> Iterator[Statistic]:
    """The counters and gauges that Envoy also has."""
    for family in registry.families:
        matches = ((re.fullmatch(pattern, family.name), template) for pattern, template in NAMES)
        if not (template := next((match.expand(template) for match, template in matches if match), "")):
            continue
        totals: dict[str, int] = {}
        for values, child in tuple(family.children.items()):
            if isinstance(child, Counter):
                labels = {each[0]: each[1] for each in values if not isinstance(each, str)}
                labels = labels or dict(zip(family.label_names, map(str, values), strict=False))
                shadow = f"istio_dry_run_{labels.get('authz_dry_run_action')}_shadow_"
                rbac = labels.get("authz_enforce_result") or f"{shadow}{labels.get('authz_dry_run_result')}"
                name = template.format(*values, rbac=rbac, labels=".".join(map(".".join, labels.items())))
                totals[name] = totals.get(name, 0) + int(child.read())
        yield from totals.items()


def render_statistics(
    statistics: Iterator[Statistic], is_wanted: Callable[[bytes], object], query: Mapping[str, str]
) -> Iterator[bytes]:
    """The page in slices. The query may have ``usedonly`` and ``format=json``."""
    as_json, separator = query.get("format") == "json", ""
    yield b'{"stats": [' * as_json
    while batch := list(islice(statistics, SLICE_LINES)):
        rows = [
            (name, value)
            for name, value in batch
            if (value or "usedonly" not in query) and is_wanted(name.encode(errors="replace"))
        ]
        if as_json and rows:
            yield (separator + json.dumps([{"name": name, "value": value} for name, value in rows])[1:-1]).encode()
            separator = ", "
        else:
            yield "".join(f"{printable(name)}: {value}\n" for name, value in rows).encode(errors="replace")
    yield b"]}\n" * as_json


def filter_metrics(pieces: Iterable[bytes], is_wanted: Callable[[bytes], object]) -> Iterator[bytes]:
    """The lines of Prometheus' format that match. Each piece has whole lines."""
    for piece in pieces:
        yield b"".join(line for line in piece.splitlines(keepends=True) if is_wanted(line))
