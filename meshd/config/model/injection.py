"""The labels by which the injection webhooks select pods. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from meshd.protocol.messages.ambient import AMBIENT, DATAPLANE_MODE, is_ambient

INJECT: Final = "sidecar.istio.io/inject"
INJECTION_LABEL: Final = "istio-injection"
REVISION: Final = "istio.io/rev"


def unselected_reason(labels: Mapping[str, str], namespace_labels: Mapping[str, str] | None) -> str:
    """Return why the selectors of the webhooks skip a pod; "" if they do not. An unknown namespace is selected."""
    of_namespace = namespace_labels or {}
    if (injection := of_namespace.get(INJECTION_LABEL)) is not None:
        return "" if injection == "enabled" else f"its namespace has {INJECTION_LABEL}={injection}"
    if REVISION in of_namespace or REVISION in labels or labels.get(INJECT) == "true":
        return ""
    if is_ambient(labels, of_namespace):
        return "it relies on ambient mode, and the mesh does not have the setting ambientOnSidecars"
    if of_namespace.get(DATAPLANE_MODE) == AMBIENT:
        return f"it has {DATAPLANE_MODE}: none"
    return "" if namespace_labels is None else f"its namespace does not have the label {INJECTION_LABEL}=enabled"
