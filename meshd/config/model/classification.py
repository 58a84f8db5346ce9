"""Translates a plugin with Istio's module ``attributegen``, which classifies requests for metrics, to CEL. Pure.

Source: Istio's task "Classifying Metrics Based on Request or Response".
"""

from __future__ import annotations

import json
from typing import Any

from meshd.config.kinds.fields import look_up, look_up_list, look_up_text
from meshd.config.model.unsupported.envoy_values import field, is_telemetry_module
from meshd.telemetry.cel.parser import syntax_error


def is_classifier(spec: Any) -> bool:
    """Whether a WasmPlugin or a TrafficExtension only serves telemetry."""
    return look_up(spec, "lua") is None and is_telemetry_module(look_up_text(look_up(spec, "wasm") or spec, "url"))


def classification(spec: Any) -> dict[str, str]:
    """The expression of each attribute of such a plugin.

    Raises:
        ValueError: there is none. The text completes "meshd cannot carry out".
    """
    if any(look_up(each, "ports") for each in look_up_list(spec, "match")):
        raise ValueError("a classification for single ports")
    attributes = look_up_list(look_up(spec, "wasm") or spec, "pluginConfig", "attributes")
    if not attributes:
        raise ValueError("a module for telemetry without attributes")
    return {look_up_text(field(each, "outputattribute")): _expression(each) for each in attributes}


def _expression(attribute: Any) -> str:
    """The first match decides. One without a condition always matches."""
    matches = [
        (look_up_text(each, "condition") or "true", look_up(each, "value")) for each in look_up_list(attribute, "match")
    ]
    # The line break ends a comment in the condition.
    choices = (
        f"({condition}\n) ? {json.dumps(str(value or ''), ensure_ascii=False)} : " for condition, value in matches
    )
    expression = "".join(choices) + '"unknown"'
    for text in (*(condition for condition, _ in matches), expression):
        if problem := syntax_error(text):
            raise ValueError(f"the attribute {look_up_text(field(attribute, 'outputattribute'))} ({problem})")
    return expression
