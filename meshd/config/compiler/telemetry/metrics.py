"""The metrics of a proxy and their labels, as Telemetry resources configure them. Pure.

Each entry of ``metrics`` applies to its providers, else to those of the previous entry, else to the mesh's default
ones. Only the last named providers count. Overrides of one metric are merged; the later one has priority.

Source: Istio's ``pilot/pkg/model/telemetry.go`` (``mergeMetrics``).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import attrs

from meshd.config.compiler.policies.selection import provider_named
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.telemetry import (
    IstioMetric,
    Metrics,
    MetricSelector,
    MetricsOverrides,
    TagOperation,
    TagOverride,
    Telemetry,
    WorkloadMode,
)
from meshd.config.model.resource import NamedResource
from meshd.protocol.snapshot.root import BothMeasures, Measures, MetricChange, Tag

PREFIX: Final = "istio_"
NAMES: Final[Mapping[IstioMetric, str]] = {
    IstioMetric.REQUEST_COUNT: "istio_requests_total",
    IstioMetric.REQUEST_DURATION: "istio_request_duration_milliseconds",
    IstioMetric.REQUEST_SIZE: "istio_request_bytes",
    IstioMetric.RESPONSE_SIZE: "istio_response_bytes",
    IstioMetric.TCP_OPENED_CONNECTIONS: "istio_tcp_connections_opened_total",
    IstioMetric.TCP_CLOSED_CONNECTIONS: "istio_tcp_connections_closed_total",
    IstioMetric.TCP_SENT_BYTES: "istio_tcp_sent_bytes_total",
    IstioMetric.TCP_RECEIVED_BYTES: "istio_tcp_received_bytes_total",
    IstioMetric.GRPC_REQUEST_MESSAGES: "istio_request_messages_total",
    IstioMetric.GRPC_RESPONSE_MESSAGES: "istio_response_messages_total",
}
"""Istio's metrics, with their names in Prometheus."""
_SIDES: Final = (WorkloadMode.CLIENT, WorkloadMode.SERVER)


@attrs.define
class _Change:
    disabled: bool = False
    tags: dict[str, TagOverride] = attrs.field(factory=dict)


@attrs.define
class _Side:
    """The metrics of one provider and one side, while entries are merged."""

    disabled: bool = False
    changes: dict[str, _Change] = attrs.field(factory=dict)

    def lay(self, override: MetricsOverrides) -> None:
        match = override.match or MetricSelector()
        everything = match.customMetric is None and match.metric in {None, IstioMetric.ALL_METRICS}
        if everything and override.disabled:
            self.disabled = True
            return
        # Any other override of a metric enables all metrics again (Istio).
        self.disabled = False
        for name in NAMES.values() if everything else (name_of(match),):
            change = self.changes.setdefault(name, _Change())
            if override.disabled is not None:
                change.disabled = override.disabled
            change.tags.update(override.tagOverrides)

    def measures(self) -> Measures:
        if self.disabled:
            return Measures(disabled=True)
        changes = (
            MetricChange(
                name,
                change.disabled,
                () if change.disabled else tuple(_tag(tag, change.tags[tag]) for tag in sorted(change.tags)),
            )
            for name, change in sorted(self.changes.items())
        )
        return Measures(changes=tuple(change for change in changes if change.disabled or change.tags))


def name_of(match: MetricSelector) -> str:
    """The name of a metric in Prometheus."""
    if match.customMetric is not None:
        return PREFIX + match.customMetric.removeprefix(PREFIX)
    assert match.metric is not None
    return NAMES[match.metric]


def _tag(name: str, override: TagOverride) -> Tag:
    return Tag(name, "" if override.operation is TagOperation.REMOVE else override.value)


def compile_measures(telemetries: Iterable[NamedResource[Telemetry]], config: MeshConfig) -> BothMeasures | None:
    """The metrics of a workload; None for the default ones.

    Args:
        telemetries: The Telemetries for the workload, the most general first.
        config: The mesh's settings.
    """
    entries = [entry for each in telemetries for entry in each.resource.metrics]
    merged = merge_metrics(entries, config.defaultProviders.metrics)
    for name in sorted(merged):
        provider = provider_named(name, config)
        if provider is not None and provider.prometheus is not None:
            found = merged[name]
            return None if found == BothMeasures() else found
    nothing = Measures(disabled=True)
    return BothMeasures(nothing, nothing)


def merge_metrics(entries: Iterable[Metrics], default: tuple[str, ...]) -> dict[str, BothMeasures]:
    """By the name of the provider."""
    entries = tuple(entries)
    counting = default
    for entry in entries:
        counting = tuple(provider.name for provider in entry.providers) or counting
    sides = {name: {side: _Side() for side in _SIDES} for name in (() if entries else default)}
    named = default
    for entry in entries:
        named = tuple(provider.name for provider in entry.providers) or named
        for name in named:
            if name not in counting:
                continue
            found = sides.setdefault(name, {side: _Side() for side in _SIDES})
            for override in entry.overrides:
                mode = override.match.mode if override.match is not None else WorkloadMode.CLIENT_AND_SERVER
                for side in _SIDES:
                    if mode in {side, WorkloadMode.CLIENT_AND_SERVER}:
                        found[side].lay(override)
    return {
        name: BothMeasures(found[WorkloadMode.CLIENT].measures(), found[WorkloadMode.SERVER].measures())
        for name, found in sides.items()
    }
