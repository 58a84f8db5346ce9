"""The requests and limits that a pod's annotations set for its proxy. Pure."""

from __future__ import annotations

from typing import Final

from meshd.config.kinds.containers import Resources, parse_quantity
from meshd.control.kubernetes.injection.annotations import Annotations, annotation_error
from meshd.errors import ConfigError

ANNOTATIONS: Final = {
    "sidecar.istio.io/proxyCPU": ("requests", "cpu"),
    "sidecar.istio.io/proxyMemory": ("requests", "memory"),
    "sidecar.istio.io/proxyCPULimit": ("limits", "cpu"),
    "sidecar.istio.io/proxyMemoryLimit": ("limits", "memory"),
}


def annotated_resources(annotations: Annotations) -> Resources:
    """Return the values that a pod sets with annotations.

    Raises:
        ConfigError: a value is not a quantity.
    """
    resources: dict[str, dict[str, str]] = {}
    for annotation, (kind, name) in ANNOTATIONS.items():
        if amount := annotations.get(annotation):
            try:
                parse_quantity(amount)
            except ConfigError as error:
                raise annotation_error(annotation, error.message) from error
            resources.setdefault(kind, {})[name] = amount
    return resources
