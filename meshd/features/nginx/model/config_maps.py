"""Recognizes the ConfigMaps of ingress-nginx, whose settings apply to all Ingresses of a class. Pure.

``controller.py`` reads their settings.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from meshd.features.nginx.model.support import KEYS

REPLACEMENT: Final = "a policy for the gateway"
PORT_MAP_NAME: Final = re.compile(r"(?:.*-)?(tcp|udp)(?:-services|-microk8s-conf)?")
"""The usual names of the ConfigMaps with TCP and UDP ports."""

_NAMES: Final = re.compile(
    r"(?:.+-)?(?:ingress-nginx|nginx-ingress)(?:-.+)?-controller|ingress-nginx|nginx-configuration"
    r"|nginx-load-balancer-(?:microk8s-)?conf"
)


def belongs_to_controller(name: str, labels: Mapping[str, str]) -> bool:
    """Whether an object has a usual name or the label of ingress-nginx."""
    return labels.get("app.kubernetes.io/name") == "ingress-nginx" or _NAMES.fullmatch(name) is not None


def is_read_by_controller(name: str, labels: Mapping[str, str]) -> bool:
    """Whether a ConfigMap may have the settings or the ports of a controller, or headers."""
    return belongs_to_controller(name, labels) or name.endswith("headers") or bool(PORT_MAP_NAME.fullmatch(name))


def protecting_keys(data: Mapping[str, str]) -> list[str]:
    """The settings without which more requests could pass."""
    return sorted(
        key for key, value in data.items() if key in KEYS and KEYS[key].protects and KEYS[key].is_enabled(value)
    )


def protecting_settings(name: str, labels: Mapping[str, str], data: Mapping[str, str]) -> list[str]:
    """The same for any ConfigMap. That of another program has none."""
    return protecting_keys(data) if belongs_to_controller(name, labels) else []
