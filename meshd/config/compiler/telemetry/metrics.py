"""The metrics of a proxy and their labels, as Telemetry resources configure them. Pure.

Each entry of ``metrics`` applies to its providers, else to those of the previous entry, else to the mesh's default
ones. Only the last named providers count. Overrides of one metric are merged; the later one has priority.

Source: Istio's ``pilot/pkg/model/telemetry.go`` (``mergeMetrics``).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import attrs

from meshd.config.compiler.policies.selection import provider_named
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.telemetry import (
    METRIC_NAMES,
    IstioMetric,
    MetricSelector,
    MetricsOverrides,
    TagOperation,
    TagOverride,
    Telemetry,
    WorkloadMode,
)
from meshd.config.model.resource import NamedResource
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import BothMeasures, Measures, MetricChange, Tag

PREFIX: Final = "istio_"

Attributes = Sequence[tuple[Direction, str, str]]


@attrs.define
class _Change:
    disabled: bool = False
    tags: dict[str, TagOverride] = attrs.field(factory=dict)


def _measures(overrides: Iterable[MetricsOverrides], side: WorkloadMode, attributes: Attributes) -> Measures:
    """The metrics of one side, from the overrides of one provider."""
    disabled = False
    merged: dict[str, _Change] = defaultdict(_Change)
    for override in overrides:
        match = override.match or MetricSelector()
        if match.mode not in {side, WorkloadMode.CLIENT_AND_SERVER}:
            continue
        all_metrics = match.customMetric is None and match.metric in {None, IstioMetric.ALL_METRICS}
        # Any other override of a metric enables all metrics again (Istio).
        disabled = all_metrics and bool(override.disabled)
        if disabled:
            continue
        for name in METRIC_NAMES.values() if all_metrics else (name_of(match),):
            if override.disabled is not None:
                merged[name].disabled = override.disabled
            merged[name].tags.update(override.tagOverrides)
    if disabled:
        return Measures(disabled=True)
    expressions = {
        f"filter_state[{quote}wasm.{name}{quote}]": expression
        for direction, name, expression in attributes
        if (direction is Direction.INBOUND) == (side is WorkloadMode.SERVER)
        for quote in "'\""
    }
    changes = (
        MetricChange(
            name,
            change.disabled,
            () if change.disabled else tuple(_tag(tag, change.tags[tag], expressions) for tag in sorted(change.tags)),
        )
        for name, change in sorted(merged.items())
    )
    return Measures(changes=tuple(change for change in changes if change.disabled or change.tags))


def name_of(match: MetricSelector) -> str:
    """The name of a metric in Prometheus."""
    if match.customMetric is not None:
        return PREFIX + match.customMetric.removeprefix(PREFIX)
    assert match.metric is not None
    return METRIC_NAMES[match.metric]


def _tag(name: str, override: TagOverride, expressions: Mapping[str, str]) -> Tag:
    value = expressions.get(override.value.strip(), override.value)
    return Tag(name, "" if override.operation is TagOperation.REMOVE else value)


def compile_measures(
    telemetries: Iterable[NamedResource[Telemetry]], config: MeshConfig, attributes: Attributes = ()
) -> BothMeasures | None:
    """The metrics of a workload; None for the default ones.

    Args:
        telemetries: The Telemetries for the workload, the most general first.
        config: The mesh's settings.
        attributes: See ``RawResource.attributes``.
    """
    providers = config.defaultProviders.metrics
    overrides: list[tuple[tuple[str, ...], MetricsOverrides]] = []
    for entry in (entry for each in telemetries for entry in each.resource.metrics):
        providers = tuple(provider.name for provider in entry.providers) or providers
        overrides += ((providers, override) for override in entry.overrides)
    for name in sorted(providers):
        provider = provider_named(name, config)
        if provider is not None and provider.prometheus is not None:
            matching = [override for named, override in overrides if name in named]
            measures = BothMeasures(
                _measures(matching, WorkloadMode.CLIENT, attributes),
                _measures(matching, WorkloadMode.SERVER, attributes),
            )
            return None if measures == BothMeasures() else measures
    disabled = Measures(disabled=True)
    return BothMeasures(disabled, disabled)
