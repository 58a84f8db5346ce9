"""Pods in ambient mode: Istio captures all their traffic, and ignores the settings for sidecars. Pure.

Source: Istio's ``cni/pkg/iptables/iptables.go`` and ``cni/pkg/nodeagent/net.go``.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from meshd.control.kubernetes.injection.annotations import DNS_CAPTURE, INTERCEPTION, is_gateway, parse_bool
from meshd.control.kubernetes.injection.selection import INJECT, object_at
from meshd.protocol.messages.ambient import is_ambient

_IGNORED_PREFIXES: Final = ("traffic.sidecar.istio.io/", "sidecar.istio.io/rewriteAppHTTPProbers", INJECT)
"""The beginnings of the annotations that have no effect."""


def is_ambient_pod(pod: Mapping[str, Any], namespace_labels: Mapping[str, str]) -> bool:
    """Whether Istio would run a pod in ambient mode."""
    labels, annotations = object_at(pod, "metadata", "labels"), object_at(pod, "metadata", "annotations")
    if annotations.get(INJECT) == "false":
        labels = {INJECT: "false", **labels}
    return not is_gateway(annotations) and is_ambient(labels, namespace_labels)


def without_sidecar_settings(pod: Mapping[str, Any]) -> dict[str, Any]:
    """Return the pod without the annotations that would let traffic bypass its sidecar."""
    metadata = object_at(pod, "metadata")
    remaining = {
        name: value
        for name, value in object_at(metadata, "annotations").items()
        if not name.startswith(_IGNORED_PREFIXES)
    }
    # ztunnel keeps the addresses of callers. This annotation has priority over the mode in proxy.istio.io/config.
    mode = "REDIRECT" if remaining.get(INTERCEPTION) == "REDIRECT" else "TPROXY"
    return {**pod, "metadata": {**metadata, "annotations": remaining | {INTERCEPTION: mode}}}


def dns_settings(pod: Mapping[str, Any]) -> dict[str, str]:
    """Return the ``proxyMetadata`` for DNS, which ambient mode captures by default."""
    value = object_at(pod, "metadata", "annotations").get("ambient.istio.io/dns-capture")
    return {DNS_CAPTURE: str(parse_bool(value, default=True)).lower()}
