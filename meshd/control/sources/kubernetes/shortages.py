"""Finds the pods that a Deployment, ReplicaSet, StatefulSet or DaemonSet should have created by now. Pure.

Source: ``pkg/controller`` of Kubernetes 1.36. Only a Deployment and a ReplicaSet have the error in their status.
The other two write it into an event.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

import attrs

from meshd.config.kinds.fields import Labels, Map
from meshd.config.kinds.pods import Fields, controller_reference
from meshd.control.kubernetes.injection.selection import PROXY, find_container, injection_skip_reason, object_at
from meshd.control.sources.kubernetes.kinds import MAX_MESSAGE_LENGTH
from meshd.errors import ConfigError

FAILED_CREATE: Final = "FailedCreate"
"""The reason of the condition, and of the event."""
_CREATION_FAILURES: Final = (("ReplicaFailure", FAILED_CREATE), ("Progressing", "ReplicaSetCreateError"))


@attrs.frozen(kw_only=True)
class Shortage:
    """A controller that lacks pods. Each step of the controller gives a different value."""

    kind: str
    name: str
    namespace: str
    uid: str
    cluster: str = ""
    wanted: int
    missing: int
    """0 if only the additional pod of an update is missing."""
    updated: int
    """The pods with the current template."""
    problem: str = attrs.field(eq=False)
    """"" if only an event has it."""
    labels: Labels
    """Those of its pod template."""
    has_proxy_container: bool
    refuses_sidecar: bool


class _Count(NamedTuple):
    wanted: int
    existing: int
    updated: int
    problem: str = ""


def creation_failure(controller: Fields) -> str:
    """Return why a Deployment or ReplicaSet cannot create a pod; "" if it can."""
    for condition in object_at(controller, "status", "conditions"):
        if (condition.get("type"), condition.get("reason")) in _CREATION_FAILURES:
            return str(condition.get("message") or condition["reason"])[:MAX_MESSAGE_LENGTH]
    return ""


def _number(status: Fields, name: str) -> int:
    """Kubernetes omits some counts if they are 0."""
    return int(status.get(name) or 0)


def _replicas(controller: Fields) -> _Count:
    status = object_at(controller, "status")
    wanted = int(object_at(controller, "spec").get("replicas", 1))
    return _Count(wanted, _number(status, "replicas"), _number(status, "updatedReplicas"), creation_failure(controller))


def _waits_for_pod(controller: Fields) -> bool:
    """A pod that does not become available is reported by itself."""
    status = object_at(controller, "status")
    return _number(status, "availableReplicas") < _number(status, "replicas")


def _count_deployment(controller: Fields) -> _Count | None:
    count = _replicas(controller)
    # Under a tight quota, an update lacks its additional pod. It still goes on when its last new pod is available.
    is_updating = count.existing >= count.wanted and count.updated > 0 and _waits_for_pod(controller)
    return count if count.problem and not is_updating else None


def _count_replica_set(controller: Fields) -> _Count | None:
    if controller_reference(controller["metadata"]).get("kind") == "Deployment":
        # The Deployment copies its condition.
        return None
    count = _replicas(controller)
    return count if count.problem else None


def _count_stateful_set(controller: Fields) -> _Count | None:
    if object_at(controller, "spec", "podManagementPolicy") != "Parallel" and _waits_for_pod(controller):
        return None
    count = _replicas(controller)
    return count if count.existing < count.wanted else None


def _count_daemon_set(controller: Fields) -> _Count | None:
    status = object_at(controller, "status")
    names = ("desiredNumberScheduled", "currentNumberScheduled", "updatedNumberScheduled")
    wanted, existing, updated = (_number(status, name) for name in names)
    return _Count(wanted, existing, updated) if existing < wanted else None


CONTROLLERS: Final[Mapping[str, Callable[[Fields], _Count | None]]] = {
    "Deployment": _count_deployment,
    "ReplicaSet": _count_replica_set,
    "StatefulSet": _count_stateful_set,
    "DaemonSet": _count_daemon_set,
}


def find_shortage(kind: str, cluster: str, controller: Fields) -> Shortage | None:
    """Return None if a controller has all pods that it wants now."""
    metadata, count = controller["metadata"], CONTROLLERS[kind](controller)
    if count is None or not count.wanted or metadata.get("deletionTimestamp"):
        return None
    template, namespace = object_at(controller, "spec", "template"), str(metadata.get("namespace"))
    return Shortage(
        kind=kind,
        name=str(metadata.get("name")),
        namespace=namespace,
        uid=str(metadata.get("uid") or ""),
        cluster=cluster,
        wanted=count.wanted,
        missing=max(0, count.wanted - count.existing),
        updated=count.updated,
        problem=count.problem,
        labels=Map(object_at(template, "metadata", "labels")),
        has_proxy_container=bool(find_container(object_at(template, "spec"), PROXY)),
        refuses_sidecar=_refuses_sidecar(template, namespace),
    )


def _refuses_sidecar(template: Fields, namespace: str) -> bool:
    try:
        return bool(injection_skip_reason(template, namespace))
    except ConfigError:
        return True
