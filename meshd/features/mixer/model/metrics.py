"""The metrics of Mixer's adapter ``prometheus``. Pure.

Source: ``mixer/adapter/prometheus`` of Istio 1.4.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import accumulate, pairwise
from operator import mul
from typing import Final

from meshd.features.mixer.kinds import Buckets, MetricKind, Prometheus, PrometheusMetric
from meshd.features.mixer.model.rules import HandlerOrInstance

NAMESPACE: Final = "istio"
MAX_BUCKETS: Final = 200
DEFAULT_BUCKETS: Final = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
"""The default buckets in seconds, as in the Prometheus client for Go."""
_NAME: Final = re.compile(r"[a-zA-Z_][a-zA-Z0-9_]*")
_NAME_REPLACEMENTS: Final = str.maketrans({"/": "_", ".": "_", " ": "_", "-": None})


def mixer_full_name(part: HandlerOrInstance, kind: str) -> str:
    """The full name of a handler or instance: ``doublerequestcount.instance.istio-system``."""
    short = part.istio_name == f"{part.name}.{part.namespace}"
    return f"{part.name}.{kind}.{part.namespace}" if short else part.istio_name


def sanitize_name(name: str) -> str:
    """A name with the characters that Prometheus allows."""
    return name.removeprefix("/").translate(_NAME_REPLACEMENTS)


def metric_name(metric: PrometheusMetric) -> str:
    """The name of the metric in Prometheus."""
    return f"{sanitize_name(metric.namespace) or NAMESPACE}_{sanitize_name(metric.name or metric.instanceName)}"


def metrics_of_instance(settings: Prometheus, instance: HandlerOrInstance) -> Iterator[PrometheusMetric]:
    """The valid metrics that use an instance."""
    for each in settings.metrics:
        if each.instanceName == mixer_full_name(instance, "instance") and not any(metric_errors(each)):
            yield each


def buckets_of(metric: PrometheusMetric) -> tuple[float, ...]:
    """The upper bounds of a metric's buckets; () if it has none."""
    if metric.kind is not MetricKind.DISTRIBUTION:
        return ()
    buckets = metric.buckets or Buckets()
    if buckets.explicitBuckets is not None:
        return buckets.explicitBuckets.bounds
    if (linear := buckets.linearBuckets) is not None:
        steps = range(min(linear.numFiniteBuckets, MAX_BUCKETS) + 1)
        return tuple(linear.offset + linear.width * step for step in steps)
    if (exponential := buckets.exponentialBuckets) is not None:
        factors = (exponential.scale, *[exponential.growthFactor] * MAX_BUCKETS)
        return tuple(accumulate(factors[: max(0, exponential.numFiniteBuckets + 1)], mul))
    return DEFAULT_BUCKETS


def metric_errors(metric: PrometheusMetric) -> Iterator[tuple[str, str]]:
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
        if not _NAME.fullmatch(sanitize_name(label)) or sanitize_name(label) == "le":
            yield "labelNames", f'"{label}" is not a valid label name: use letters, digits and _'
    if len(set(map(sanitize_name, metric.labelNames))) < len(metric.labelNames):
        yield "labelNames", "two labels have the same name"
    bounds = buckets_of(metric)
    rising = all(bound < other for bound, other in pairwise(bounds))
    if metric.kind is MetricKind.DISTRIBUTION and not (bounds and rising and len(bounds) <= MAX_BUCKETS):
        yield "buckets", f"the bounds must increase, and there must be at most {MAX_BUCKETS}"
