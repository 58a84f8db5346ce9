"""The labels that name a pod's workload in telemetry. Pure.

Source: ``GetDeployMetaFromPod`` of Istio's ``pkg/kube``.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from meshd.control.kubernetes.injection.selection import part

WORKLOAD_NAME: Final = "service.istio.io/workload-name"
LONGEST_VALUE: Final = 63
_SCHEDULED: Final = re.compile(r"(?<=.)-[0-9]{8,10}$")
"""The suffix that a CronJob adds to the names of its Jobs: the minute."""


def label_value(text: str) -> str:
    """Shorten a name to a valid value of a label."""
    return text[:LONGEST_VALUE].strip("-_.")


def workload_name(metadata: Mapping[str, Any]) -> str:
    """Return the name of the Deployment, Rollout, StatefulSet, CronJob or other owner of a pod, else its own name."""
    labels = part(metadata, "labels")
    owner: Mapping[str, Any] = next(
        (each for each in metadata.get("ownerReferences") or () if each.get("controller")), {}
    )
    prefix = str(metadata.get("generateName") or "").removesuffix("-")
    if not prefix:
        return str(metadata.get("name") or "")
    name = str(owner.get("name") or prefix)
    if owner.get("kind") == "Job":
        return _SCHEDULED.sub("", name)
    if owner.get("kind") == "ReplicationController":
        return str(labels.get("deploymentconfig") or name)
    for label in ("pod-template-hash", "rollouts-pod-template-hash"):
        if owner.get("kind", "ReplicaSet") == "ReplicaSet" and name.endswith(f"-{labels.get(label)}"):
            return name.removesuffix(f"-{labels[label]}")
    return name


def canonical_labels(labels: Mapping[str, str], workload: str) -> dict[str, str]:
    """Return the labels with the name and the version of the pod's service."""
    name = label_value(labels.get("app.kubernetes.io/name") or labels.get("app") or workload)
    version = labels.get("app.kubernetes.io/version") or labels.get("version") or "latest"
    return {"service.istio.io/canonical-revision": version} | (
        {"service.istio.io/canonical-name": name} if name else {}
    )
