"""What the fields of a pod mean to Kubernetes. Other modules ask these functions, so that they cannot disagree. Pure.

Source: ``pkg/api/v1/pod/util.go`` of Kubernetes 1.36.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

Fields = Mapping[str, Any]


def is_native_sidecar(init_container: object) -> bool:
    """Whether an init container runs beside the application. Since Kubernetes 1.35, it can have other policies too."""
    return isinstance(init_container, Mapping) and init_container.get("restartPolicy") == "Always"


def may_complete(container: Fields, spec: Fields, *, is_init: bool) -> bool:
    """Whether exit code 0 is the normal end of a container. Its own policy overrides that of its pod."""
    if is_init:
        return not is_native_sidecar(container)
    return (container.get("restartPolicy") or spec.get("restartPolicy") or "Always") != "Always"


def has_ended(status: Fields) -> bool:
    """Whether a pod will never run again. Another pod may have its address."""
    return status.get("phase") in ("Succeeded", "Failed")


def ready_status(status: Fields) -> str | None:
    """Return "True", "False" or "Unknown"; None if a pod has no such condition."""
    conditions = (each for each in status.get("conditions") or () if isinstance(each, Mapping))
    return next((str(each.get("status")) for each in conditions if each.get("type") == "Ready"), None)


def job_of(labels: Mapping[str, str]) -> str:
    """Return the name of a pod's Job, or "". Kubernetes before 1.27 sets only the short label."""
    return labels.get("batch.kubernetes.io/job-name") or labels.get("job-name") or ""


def controller_reference(metadata: Fields) -> Fields:
    """Return the owner that manages an object; an empty mapping if there is none."""
    return next((each for each in metadata.get("ownerReferences") or () if each.get("controller")), {})
