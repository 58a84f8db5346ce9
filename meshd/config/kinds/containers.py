"""The requests and limits of a container. Pure.

A ResourceQuota refuses containers without them, and the API server refuses a request above its limit. So each setting
replaces only its own value, and moves the other value of its pair if that is necessary.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from decimal import Decimal
from typing import Final

from meshd.errors import ConfigError

Resources = Mapping[str, Mapping[str, str]]
"""``requests`` and ``limits``, as in a container."""

DEFAULT_RESOURCES: Final[Resources] = {
    "requests": {"cpu": "100m", "memory": "96Mi"},
    "limits": {"cpu": "2", "memory": "1Gi"},
}
"""Istio's defaults for proxies, with the memory that a sidecar needs. With a tenth of this CPU, requests on a busy node
take seconds."""
GATEWAY_RESOURCES: Final[Resources] = {**DEFAULT_RESOURCES, "requests": {"cpu": "100m", "memory": "128Mi"}}
"""The same with the memory that a gateway needs."""
_QUANTITY: Final = re.compile(
    r"\+?(\d{1,30}(?:\.\d{0,30})?|\.\d{1,30})([eE][+-]?\d{1,2}|[KMGTPE]i|[numkMGTPE])?", re.ASCII
)
_FACTORS: Final = {
    **{unit: Decimal(1000) ** power for power, unit in enumerate(("n", "u", "m", "", *"kMGTPE"), -3)},
    **{f"{unit}i": Decimal(1024) ** power for power, unit in enumerate("KMGTPE", 1)},
}


def parse_quantity(value: object) -> Decimal:
    """Read a quantity of Kubernetes.

    Raises:
        ConfigError: it is not a quantity.
    """
    match = _QUANTITY.fullmatch(str(value))
    if match is None:
        raise ConfigError(f"{value!r} is not a quantity such as 100m or 128Mi")
    unit = match[2] or ""
    return Decimal(match[1]) * _FACTORS[unit] if unit in _FACTORS else Decimal(match[0])


def parse_resources(text: str) -> Resources:
    """Read the resources of a container from JSON. ``null`` leaves a value out.

    Raises:
        ConfigError: the text has another form, or a request is above its limit.
    """
    try:
        value = json.loads(text) or {}
        resources = {
            kind: {name: str(amount) for name, amount in amounts.items() if amount is not None}
            for kind, amounts in value.items()
            if amounts
        }
    except (ValueError, AttributeError) as error:
        raise ConfigError('expected JSON, as in {"requests": {"cpu": "100m"}, "limits": {"memory": "1Gi"}}') from error
    for kind, amounts in resources.items():
        if kind not in DEFAULT_RESOURCES:
            raise ConfigError(f"the field {kind} is unknown: use requests and limits")
        for amount in amounts.values():
            parse_quantity(amount)
    if name := next(iter(requests_above_limit(resources)), ""):
        raise ConfigError(f"the request for {name} is above its limit")
    return resources


def requests_above_limit(resources: Resources) -> list[str]:
    """The names, such as ``cpu``, whose request is above their limit."""
    requests, limits = resources.get("requests", {}), resources.get("limits", {})
    return [
        name for name in requests if name in limits and parse_quantity(requests[name]) > parse_quantity(limits[name])
    ]


def gateway_resources(resources: Resources) -> Resources:
    """The resources of a gateway, from those for all proxies. Only the default memory request differs."""
    requests = resources.get("requests", {})
    if requests.get("memory") != DEFAULT_RESOURCES["requests"]["memory"]:
        return resources
    raised = {"requests": {**requests, "memory": GATEWAY_RESOURCES["requests"]["memory"]}}
    return override_resources(raised, {"limits": resources.get("limits", {})})


def override_resources(resources: Resources, overrides: Resources) -> dict[str, dict[str, str]]:
    """Return resources with some other values.

    Raises:
        ConfigError: a value is not a quantity.
    """
    merged = {kind: {**resources.get(kind, {}), **(overrides.get(kind) or {})} for kind in DEFAULT_RESOURCES}
    for name in requests_above_limit(merged):
        if name not in (overrides.get("limits") or {}):
            merged["limits"][name] = merged["requests"][name]
        elif name not in (overrides.get("requests") or {}):
            merged["requests"][name] = merged["limits"][name]
    return {kind: amounts for kind, amounts in merged.items() if amounts}
