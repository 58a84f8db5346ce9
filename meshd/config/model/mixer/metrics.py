"""The metrics of Mixer's adapter ``prometheus``. Pure.

Source: ``mixer/adapter/prometheus`` of Istio 1.4.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import pairwise
from typing import Final, Protocol

from meshd.config.kinds.mixer import (
    ExponentialBuckets,
    LinearBuckets,
    MetricKind,
    Prometheus,
    PrometheusMetric,
)

# Metrics of the adapter ``prometheus`` of Istio 1.4.

NAMESPACE: Final = "istio"
MOST_BUCKETS: Final = 200
DEFAULT_BUCKETS: Final = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
"""The default buckets in seconds, as in the Prometheus client for Go."""
_NAME: Final = re.compile(r"[a-zA-Z_][a-zA-Z0-9_]*")
_RENAMED: Final = str.maketrans({"/": "_", ".": "_", " ": "_", "-": None})


class Named(Protocol):
    """A handler or an instance."""

    @property
    def name(self) -> str: ...
    @property
    def namespace(self) -> str: ...
    @property
    def istio_name(self) -> str: ...


def mixer_full_name(part: Named, kind: str) -> str:
    """The full name of a handler or instance: ``doublerequestcount.instance.istio-system``."""
    short = part.istio_name == f"{part.name}.{part.namespace}"
    return f"{part.name}.{kind}.{part.namespace}" if short else part.istio_name


def safe(name: str) -> str:
    """A name with the characters that Prometheus allows."""
    return name.removeprefix("/").translate(_RENAMED)


def metric_name(metric: PrometheusMetric) -> str:
    """The name of the metric in Prometheus."""
    return f"{safe(metric.namespace) or NAMESPACE}_{safe(metric.name or metric.instanceName)}"


def metrics_of_instance(settings: Prometheus, instance: Named) -> Iterator[PrometheusMetric]:
    """The valid metrics that use an instance."""
    for each in settings.metrics:
        if each.instanceName == mixer_full_name(instance, "instance") and not any(mistakes(each)):
            yield each


def buckets_of(metric: PrometheusMetric) -> tuple[float, ...]:
    """The upper bounds of a metric's buckets; () if it has none."""
    if metric.kind is not MetricKind.DISTRIBUTION:
        return ()
    buckets = metric.buckets
    if buckets is None:
        return DEFAULT_BUCKETS
    if buckets.explicitBuckets is not None:
        return buckets.explicitBuckets.bounds
    if buckets.linearBuckets is not None:
        return tuple(_linear(buckets.linearBuckets))
    return (
        tuple(_exponential(buckets.exponentialBuckets)) if buckets.exponentialBuckets is not None else DEFAULT_BUCKETS
    )


def _linear(buckets: LinearBuckets) -> Iterator[float]:
    for index in range(min(buckets.numFiniteBuckets, MOST_BUCKETS) + 1):
        yield buckets.offset + buckets.width * index


def _exponential(buckets: ExponentialBuckets) -> Iterator[float]:
    bound = buckets.scale
    for _ in range(min(buckets.numFiniteBuckets, MOST_BUCKETS) + 1):
        yield bound
        bound *= buckets.growthFactor


def mistakes(metric: PrometheusMetric) -> Iterator[tuple[str, str]]:
    """Errors in a metric: fields, each with the reason."""
    if metric.kind is MetricKind.UNSPECIFIED:
        yield "kind", "a metric needs a kind: COUNTER, GAUGE or DISTRIBUTION"
    if not metric.instanceName:
        yield (
            "instanceName",
            "a metric needs the full name of its instance, such as requestcount.instance.istio-system",
        )
    name = metric_name(metric)
    if not _NAME.fullmatch(name):
        yield "name", f'"{name}" is not a valid metric name: use letters, digits and _'
    for label in metric.labelNames:
        if not _NAME.fullmatch(safe(label)) or safe(label) == "le":
            yield "labelNames", f'"{label}" is not a valid label name: use letters, digits and _'
    if len(set(map(safe, metric.labelNames))) < len(metric.labelNames):
        yield "labelNames", "two labels have the same name"
    bounds = buckets_of(metric)
    rising = all(one < other for one, other in pairwise(bounds))
    if metric.kind is MetricKind.DISTRIBUTION and not (bounds and rising and len(bounds) <= MOST_BUCKETS):
        yield "buckets", f"the bounds must increase, and there must be at most {MOST_BUCKETS}"
