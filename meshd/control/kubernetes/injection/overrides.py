"""Handles what a pod already says about its proxy: its own ``istio-proxy`` container, or a sidecar of Istio. Pure.

Source: ``reapplyOverwrittenContainers`` and ``stripPod`` of Istio's ``pkg/kube/inject``.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from meshd.config.kinds.containers import override_resources
from meshd.control.kubernetes.injection import probes
from meshd.control.kubernetes.injection.annotations import is_istio_image
from meshd.control.kubernetes.injection.metrics import PATH, PORT, SCRAPE
from meshd.control.kubernetes.injection.patch import apply_strategic_patch
from meshd.control.kubernetes.injection.selection import (
    INIT,
    PROXY,
    VALIDATION,
    all_containers,
    find_container,
    object_at,
)
from meshd.text import json_object

AUTO: Final = "auto"
"""The name of an image that injection replaces by the image of the mesh."""
OVERRIDES: Final = "proxy.istio.io/overrides"
"""The annotation in which Istio stores the containers that it has merged into its sidecar."""
ISTIO_VOLUMES: Final = frozenset(
    {
        *("workload-socket", "credential-socket", "workload-certs", "istio-envoy", "istio-data", "istio-podinfo"),
        *("istio-token", "istiod-ca-cert", "istio-ca-crl"),
    }
)
"""The volumes that Istio adds to a pod."""
WAIT_READY: Final = {
    "exec": {"command": ["timeout", "120", "sh", "-c", "until python3 /opt/meshd/ready.py; do sleep 0.2; done"]}
}
"""A hook that ends when the proxy is ready. The kubelet starts the next container only after it."""


def without_istio(pod: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a pod as it was before Istio's injection, for example by ``istioctl kube-inject``."""
    spec = object_at(pod, "spec")
    variables = {each.get("name"): each.get("value") for each in find_container(spec, PROXY).get("env") or ()}
    if "ISTIO_META_POD_PORTS" not in variables:
        return pod
    annotations = dict(object_at(pod, "metadata", "annotations"))
    original_probes = json_object(str(variables.get("ISTIO_KUBE_APP_PROBERS"))) or {}
    overrides = json_object(str(annotations.pop(OVERRIDES, ""))) or {}
    scrape = json_object(str(variables.get("ISTIO_PROMETHEUS_ANNOTATIONS"))) or {}
    if scrape:
        for annotation in (SCRAPE, PORT, PATH):
            annotations.pop(annotation, None)
            if value := scrape.get(annotation.rpartition("/")[2]):
                annotations[annotation] = value
    lists = {
        name: [
            probes.restore(each, original_probes)
            for each in spec.get(name) or ()
            if each.get("name") not in {PROXY, INIT, VALIDATION}
        ]
        for name in ("initContainers", "containers")
    }
    lists["containers"] += [each for each in all_containers(overrides) if object_at(each, "name") in (PROXY, INIT)]
    volumes = [each for each in spec.get("volumes") or () if each.get("name") not in ISTIO_VOLUMES]
    metadata = {**object_at(pod, "metadata"), "annotations": annotations}
    return {**pod, "metadata": metadata, "spec": {**spec, **lists, "volumes": volumes}}


def without_auto_image(container: Mapping[str, Any]) -> dict[str, Any]:
    """Return a container without the image ``auto``, and without the pull policy that the API server derives from it."""
    if container.get("image") != AUTO:
        return dict(container)
    derived = (("image", AUTO), ("imagePullPolicy", "Always"))
    return {name: value for name, value in container.items() if (name, value) not in derived}


def merge_container(container: Mapping[str, Any], override: Mapping[str, Any]) -> dict[str, Any]:
    """Merge the pod's own container into an injected one, field by field.

    Raises:
        ConfigError: the pod's container is invalid.
    """
    patch = without_auto_image(override)
    if is_istio_image(str(patch.get("image", ""))):
        del patch["image"]
    # A command line of meshd replaces the injected one, and flags are added to it. One of Istio has no meaning.
    patch.pop("command", None)
    flags = patch.pop("args", None) or []
    if flags[:1] == container["args"][:1]:
        patch["args"] = flags
    elif flags and str(flags[0]).startswith("-"):
        patch["args"] = [*container["args"], *flags]
    if "resources" in patch:
        patch["resources"] = override_resources(container["resources"], patch["resources"] or {})
    # Only meshd's own probes tell whether the pod's connections are redirected. The pod can change their timing.
    for field in probes.PROBES.keys() & patch.keys():
        timing = {
            name: value for name, value in object_at(patch, field).items() if name not in {*probes.HANDLERS, "exec"}
        }
        patch[field] = {
            "httpGet": object_at(container, field, "httpGet") or object_at(container, "readinessProbe", "httpGet"),
            **timing,
        }
    if "pilot-agent" in str(object_at(patch, "lifecycle", "postStart", "exec")):
        patch["lifecycle"] = {**patch["lifecycle"], "postStart": WAIT_READY}
    # A hook has only one handler, so it is replaced as a whole.
    replaced = dict.fromkeys(object_at(patch, "lifecycle"))
    base = apply_strategic_patch(container, {"lifecycle": replaced} if replaced else {})
    # A variable has either a value or a reference, so it is replaced as a whole.
    variables = {each.get("name") for each in patch.get("env") or ()}
    base["env"] = [each for each in base.get("env", ()) if each["name"] not in variables]
    merged = apply_strategic_patch(base, patch)
    context = merged["securityContext"]
    if context.get("runAsUser") == 0 and "runAsNonRoot" not in object_at(override, "securityContext"):
        merged["securityContext"] = context = context | {"runAsNonRoot": False}
    if context.get("privileged"):
        merged["securityContext"] = context | {"allowPrivilegeEscalation": True}
    return {name: value for name, value in merged.items() if value != []}
