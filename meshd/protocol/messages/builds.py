"""The labels that tell the builds of a service apart. A build is one image with one configuration. Pure."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from datetime import datetime
from typing import Final

TEMPLATE_HASH: Final = "pod-template-hash"
"""The build of a Deployment's pod. The injected sidecar is not part of it."""
BUILD: Final = "meshd.dev/build"
"""The build of a container. The node agent adds this label and the next four to its registration."""
BUILD_TAG: Final = "meshd.dev/build-tag"
BUILD_OWNER: Final = "meshd.dev/build-owner"
"""Its service in Compose."""
BUILD_MACHINE: Final = "meshd.dev/build-machine"
BUILD_CREATED: Final = "meshd.dev/build-created"
"""When the container was created, in seconds since the epoch."""
RESTARTED_AT: Final = "kubectl.kubernetes.io/restartedAt"
"""The annotation that ``kubectl rollout restart`` writes into a pod template."""
POD_CONTENT: Final = "contentDigest"
"""The control plane adds this field to the status of a pod: a digest of its pulled images and main settings."""
POD_PROBLEM: Final = "notReady"
POD_CRASHES: Final = "lastCrashes"
"""Two more such fields: why a pod is not ready, and the last crash of each container (``control/registry/pods.py``)."""
POD_UID: Final = "uid"
"""Another such field, beside one of these two. Events name their pod by it."""
POD_REPLICA_SET: Final = "replicaSet"
"""Another such field: the name of the ReplicaSet that owns the pod."""
POD_HELD: Final = "heldBySidecar"
"""Another such field, while only the readiness probe of a running sidecar fails. It has one of the next two values."""
SINCE_START: Final = "sinceStart"
AFTER_READY: Final = "afterReady"
NODE_UNREADY: Final = "unready"
"""The control plane adds this field to the status of a node that is not ready."""

ID_LENGTH: Final = 12
"""As in the short IDs of Docker."""
MAX_VALUE_LENGTH: Final = 63
"""Of a label (Kubernetes)."""

BuildKey = tuple[str, str]
"""The label ``version`` and the ID of a build. Each is "" for an instance without it."""


def build_key(labels: Mapping[str, str]) -> BuildKey:
    """Return what a Rollout needs to find the version of an instance."""
    return labels.get("version", ""), labels.get(TEMPLATE_HASH) or labels.get(BUILD, "")


def container_build(image_id: str, labels: Mapping[str, str]) -> str:
    """Return the ID of a container's build. It changes when Compose would create the container again."""
    # With the image store of containerd, each cached build has a new image ID, but the same label.
    image = labels.get("com.docker.compose.image") or image_id
    configuration = labels.get("com.docker.compose.config-hash", "")
    return hashlib.sha256(f"{image} {configuration}".encode()).hexdigest()[:ID_LENGTH]


def creation_time(labels: Mapping[str, str]) -> int:
    """Return the value of ``BUILD_CREATED``; 0 without a valid one."""
    text = labels.get(BUILD_CREATED, "")
    return int(text) if re.fullmatch(r"[0-9]{1,12}", text) else 0


def epoch_seconds(timestamp: str) -> int:
    """Convert a time from Docker or Kubernetes (RFC 3339); 0 if it is invalid."""
    try:
        return max(0, int(datetime.fromisoformat(timestamp).timestamp()))
    except (ValueError, OverflowError):
        return 0


def image_tag(image: str) -> str:
    """Return the tag in the name of an image, or else the beginning of its digest."""
    name, _, digest = image.partition("sha256:")
    # The name of a registry may have a port.
    repository = name.removesuffix("@").rpartition("/")[2]
    tag = repository.partition(":")[2]
    return to_label_value(tag) or digest[:ID_LENGTH] or "latest"


def to_label_value(text: str) -> str:
    """Return a valid value of a label that resembles a text."""
    return re.sub(r"[^-A-Za-z0-9_.]", "-", text)[:MAX_VALUE_LENGTH].strip("-_.")
