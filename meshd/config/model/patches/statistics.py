"""Recognizes Istio's own filters for metrics and for the metadata of peers. meshd has these functions built in. Pure."""

from __future__ import annotations

from typing import Any, Final

from meshd.config.kinds.fields import Map, look_up_map, look_up_text
from meshd.config.model.patches.values import Message
from meshd.config.model.unsupported.envoy_values import field
from meshd.text import json_object

_TYPES: Final = frozenset(
    {
        "stats.PluginConfig",
        "io.istio.http.peer_metadata.Config",
        "envoy.tcp.metadataexchange.config.MetadataExchange",
        "istio.envoy.config.filter.http.alpn.v2alpha1.FilterConfig",
    }
)
_MODULES: Final = frozenset(
    {
        "envoy.wasm.stats",
        "envoy.wasm.metadata_exchange",
        *(
            f"/etc/istio/extensions/{name}-filter{form}.wasm"
            for name in ("stats", "metadata-exchange")
            for form in ("", ".compiled")
        ),
    }
)
_CUSTOM_METRIC_FIELDS: Final = ("metrics", "definitions")
"""The settings that change metrics. A Telemetry does this in meshd."""
_STANDARD_DIMENSIONS: Final = frozenset({"source_cluster", "destination_cluster"})
"""The labels that the filters of Istio 1.8 to 1.12 add. They are standard labels today."""


def is_unnecessary(value: Message) -> bool:
    """Whether a filter is one of them. If so, it counts as read.

    Raises:
        Untranslatable: The filter changes metrics.
    """
    config = value.typed()
    if config.type in _TYPES:
        settings: object = Map({name: config.raw(name) for name in _CUSTOM_METRIC_FIELDS})
    elif config.type.endswith(".Wasm") and config.has("config"):
        plugin = config.raw("config")
        code = look_up_map(field(plugin, "vmconfig", "code", "local"))
        if not code or not _MODULES.issuperset(map(look_up_text, code.values())):
            return False
        configuration = field(plugin, "configuration")
        settings = json_object(look_up_text(configuration) or look_up_text(field(configuration, "value")) or "{}")
    else:
        return False
    if _changes_metrics(settings):
        value.refuse("typed_config", "with changed metrics (use a Telemetry resource)")
    config.ignore_rest()
    value.ignore("name")
    return True


def _changes_metrics(settings: Any) -> bool:
    if not isinstance(settings, dict | Map):
        return True
    metrics = settings.get("metrics") or ()
    return (
        bool(settings.get("definitions"))
        or not isinstance(metrics, list | tuple)
        or not all(map(_is_standard, metrics))
    )


def _is_standard(metric: Any) -> bool:
    if not isinstance(metric, dict | Map) or tuple(metric) != ("dimensions",):
        return False
    return isinstance(metric["dimensions"], dict | Map) and _STANDARD_DIMENSIONS.issuperset(metric["dimensions"])
