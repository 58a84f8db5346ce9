"""Decides which pods get a sidecar. Pure.

Source: Istio's ``injectRequired`` and ``IgnoredNamespaces`` (``pkg/kube/inject``). The selectors of the
MutatingWebhookConfiguration have already selected the namespaces.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from meshd.errors import ConfigError
from meshd.text import look_up_json

PROXY_KIND: Final = "meshd.dev/proxy"
"""The label of pods with a gateway of meshd, by which every control plane recognizes them."""

INJECT: Final = "sidecar.istio.io/inject"
STATUS: Final = "sidecar.istio.io/status"
IGNORED_NAMESPACES: Final = frozenset({"kube-system", "kube-public", "kube-node-lease", "local-path-storage"})
PROXY: Final = "istio-proxy"
"""The name of the sidecar's container. It is the same as in Istio, for its users and tools."""
INIT: Final = "istio-init"
"""The init container that installs the rules of the capture."""
VALIDATION: Final = "istio-validation"
"""The init container that waits until the node has installed these rules."""
TOKEN: Final = "meshd-token"  # noqa: S105 - the name of a volume
"""The volume with the token by which a proxy joins the mesh."""
HEALTH_PORT: Final = 15021
STATS_PORT: Final = 15090
AGENT_PORT: Final = 15020
"""The port of Istio's agent."""


def object_at(value: Mapping[str, Any], *path: str) -> Any:
    """Return the value at a path in JSON; an empty object if it does not exist."""
    inner = look_up_json(value, *path)
    return {} if inner is None else inner


def all_containers(spec: Mapping[str, Any]) -> list[Any]:
    """Return the containers and the init containers of a pod."""
    return [*(spec.get("containers") or ()), *(spec.get("initContainers") or ())]


def find_container(spec: Mapping[str, Any], name: str) -> Mapping[str, Any]:
    """Return the container or init container with a name; an empty object if there is none."""
    return next((each for each in all_containers(spec) if object_at(each, "name") == name), {})


def injection_skip_reason(pod: Mapping[str, Any], namespace: str = "", *, ambient: bool = False) -> str:
    """Return why a pod gets no sidecar, "" if it gets one.

    Args:
        pod: The pod, or its template.
        namespace: The namespace if the pod does not contain it.
        ambient: Whether the pod runs in ambient mode. Istio then protects it even if it refuses a sidecar.

    Raises:
        ConfigError: it is not a pod.
    """
    containers = object_at(pod, "spec", "containers")
    if not isinstance(containers, list) or not all(isinstance(each, dict) for each in containers):
        raise ConfigError("the pod has no list of containers", path="spec.containers")
    if object_at(pod, "spec", "hostNetwork") is True:
        return "it uses the host network (hostNetwork), so a sidecar would also capture connections of other processes"
    pod_namespace = object_at(pod, "metadata", "namespace") or namespace
    if pod_namespace in IGNORED_NAMESPACES:
        return f"the namespace {pod_namespace} belongs to Kubernetes"
    # The label is the newer setting and takes precedence.
    setting = object_at(pod, "metadata", "labels", INJECT) or object_at(pod, "metadata", "annotations", INJECT)
    if setting == "false" and not ambient:
        return f"its setting is {INJECT}: false"
    # The annotation with the status proves nothing, because people copy it from running pods.
    if any(
        object_at(each, "name") == TOKEN
        for each in object_at(find_container(object_at(pod, "spec"), PROXY), "volumeMounts")
    ):
        return "it already has a sidecar"
    return ""
