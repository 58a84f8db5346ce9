"""Converts Kubernetes objects: drops the fields that a mesh does not use, and writes objects as text for the store and its history. Pure.

Unneeded fields are dropped because pods and nodes are numerous, large, and updated every few minutes.

This module also distinguishes pods and nodes of several clusters. Two clusters may each have a pod ``db-0`` and a
node ``worker``, and the endpoints of their services refer to them by name.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

import attrs

from meshd.config.documents.text import LAST_APPLIED
from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.registry import FOREIGN_KINDS, GATEWAY_API, MESHD
from meshd.config.model.discovery.kubernetes import PROXY, controller_of
from meshd.config.yaml.document import CLUSTER_PREFIX, Key
from meshd.control.store.changes import UNKNOWN, ConfigurationHistory
from meshd.protocol.messages.builds import (
    AFTER_READY,
    ID_LENGTH,
    NODE_UNREADY,
    POD_CONTENT,
    POD_CRASHES,
    POD_HELD,
    POD_LAST_CRASH,
    POD_PROBLEM,
    POD_REPLICA_SET,
    POD_RESTARTS,
    POD_SIDECAR_RESTARTS,
    POD_UID,
    POD_UNREADY,
    RESTARTED_AT,
    SINCE_START,
    TEMPLATE_HASH,
)
from meshd.protocol.messages.proxy import WORKLOAD_NAME

METADATA: Final = ("name", "namespace", "labels", "creationTimestamp")
ANNOTATIONS: Final = ("istio.io/", "meshd.dev/", RESTARTED_AT)
"""The prefixes of annotations that are used."""
NODE_CAPTURE_FLAG: Final = "--node-capture"
"""The only argument that is kept: `meshd check` reports pods that wait for a missing ``meshd-node``."""
MAX_MESSAGE_LENGTH: Final = 400
"""Of a message about a pod. An application may write 4 KB into its termination message."""
_STARTING_REASONS: Final = frozenset({None, "ContainerCreating", "PodInitializing"})
_UNKNOWN_ENDS: Final = frozenset({None, "Unknown", "ContainerStatusUnknown"})
"""The kubelet knows no reason for the end of a container in a reboot of the node."""

USER_METADATA: Final = ("name", "namespace", "labels", "annotations")
"""User-written fields of the metadata. Kubernetes writes all others."""


def _select_fields(value: Any, names: Iterable[str]) -> dict[str, Any]:
    return {name: value[name] for name in names if name in value} if isinstance(value, Mapping) else {}


def _trim_container(container: Any) -> dict[str, Any]:
    trimmed = _select_fields(container, ("name", "image", "ports", "restartPolicy")) | _user_fields(container)
    arguments = _select_fields(container, ("args",)).get("args") or ()
    needs_node = any(str(each).startswith(NODE_CAPTURE_FLAG) for each in arguments)
    return trimmed | ({"args": [NODE_CAPTURE_FLAG]} if needs_node else {})


def _user_fields(value: Any) -> dict[str, Any]:
    """The analysis warns about applications that run as the sidecar's user."""
    user = _select_fields(_select_fields(value, ("securityContext",)).get("securityContext"), ("runAsUser",))
    return {"securityContext": user} if user else {}


def _trim_pod(value: Mapping[str, Any]) -> dict[str, Any]:
    metadata, spec, status = (value.get(part) or {} for part in ("metadata", "spec", "status"))
    annotations = metadata.get("annotations") or {}
    relevant = {name: text for name, text in annotations.items() if any(part in name for part in ANNOTATIONS)}
    listed = {
        part: [_trim_container(each) for each in spec.get(part) or ()]
        for part in ("containers", "initContainers")
        if spec.get(part)
    }
    # A pod that is being deleted gets no more requests, whatever its last probe returned (as in Istio).
    conditions = () if metadata.get("deletionTimestamp") else status.get("conditions") or ()
    ready = [
        _select_fields(each, ("type", "status"))
        for each in conditions
        if _select_fields(each, ("type",)) == {"type": "Ready"}
    ]
    return {
        "metadata": _select_fields(metadata, METADATA) | ({"annotations": relevant} if relevant else {}),
        "spec": _select_fields(spec, ("serviceAccountName", "nodeName", "hostNetwork", "hostname"))
        | _user_fields(spec)
        | listed,
        "status": _select_fields(status, ("phase", "podIP"))
        | {"conditions": ready}
        | _crash_fields(status, is_deleted=bool(metadata.get("deletionTimestamp")))
        | ({} if metadata.get("deletionTimestamp") else _problem_field(status) or _unready_field(status))
        | _release_fields(metadata, spec, status),
    }


def _crash_fields(status: Mapping[str, Any], *, is_deleted: bool) -> dict[str, Any]:
    """The sidecar reports its own restarts, but cannot see those of other containers."""
    containers = [container for container in status.get("containerStatuses") or () if container.get("name") != PROXY]
    crashed = [container for container in containers if _crashes(container)]
    if not crashed:
        return {}
    latest = max(crashed, key=lambda container: str(_last_end(container).get("finishedAt") or ""))
    end = _last_end(latest)
    described = _describe_end(latest, end)
    if is_deleted:
        # It is being stopped, so its crash loop is over.
        described.pop("runningSince", None)
    count = sum(map(_crashes, crashed))
    return {POD_CRASHES: {"count": count, "last": str(end.get("finishedAt") or "")}, POD_LAST_CRASH: described}


def _problem_field(status: Mapping[str, Any]) -> dict[str, Any]:
    """Return why a pod does not run. A container that is only starting, or fails its probe, has no such reason."""
    for condition in status.get("conditions") or ():
        state = condition.get("type"), condition.get("status")
        if state == ("DisruptionTarget", "True"):
            return {POD_PROBLEM: _describe(condition) | {"reason": "Evicted"}}
        if state == ("PodScheduled", "False") and condition.get("reason"):
            return {POD_PROBLEM: _describe(condition)}
    if status.get("reason"):
        return {POD_PROBLEM: _describe(status)}
    # The other containers wait for the init containers.
    for container in (*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ())):
        if problem := _container_problem(container):
            return {POD_PROBLEM: problem}
    return {}


def _container_problem(container: Mapping[str, Any]) -> dict[str, Any]:
    state = container.get("state") or {}
    end, waiting = state.get("terminated") or {}, state.get("waiting") or {}
    if end.get("exitCode") and end.get("reason") not in _UNKNOWN_ENDS:
        return _describe_end(container, end)
    if waiting.get("reason") in _STARTING_REASONS:
        return {}
    if waiting["reason"] == "CrashLoopBackOff":
        # Its own message has only the delay until the next start.
        end = _last_end(container)
        return _describe_end(container, end) | {"reason": waiting["reason"], "endReason": str(end.get("reason") or "")}
    return _describe(waiting) | {"container": str(container.get("name"))}


def _describe(state: Mapping[str, Any]) -> dict[str, Any]:
    return {"reason": str(state.get("reason") or ""), "message": str(state.get("message") or "")[:MAX_MESSAGE_LENGTH]}


def _describe_end(container: Mapping[str, Any], end: Mapping[str, Any]) -> dict[str, Any]:
    fields = _describe(end) | {"container": str(container.get("name")), "restarts": _crashes(container)}
    if started := _running_since(container):
        fields["runningSince"] = started
    return fields | _select_fields(end, ("exitCode", "startedAt", "finishedAt"))


def _running_since(container: Mapping[str, Any]) -> str:
    return str(((container.get("state") or {}).get("running") or {}).get("startedAt") or "")


def _unready_field(status: Mapping[str, Any]) -> dict[str, Any]:
    """Return the running container whose probe does not succeed. A Rollout makes that of the sidecar fail on purpose."""
    for container in status.get("containerStatuses") or ():
        if container.get("name") != PROXY and _running_since(container) and not container.get("ready"):
            fields = {"container": str(container.get("name")), "runningSince": _running_since(container)}
            return {POD_UNREADY: fields | {"wasReady": _was_ready(container, status)}}
    return {}


def _last_end(container: Mapping[str, Any]) -> Mapping[str, Any]:
    return (container.get("lastState") or {}).get("terminated") or {}


def _release_fields(metadata: Mapping[str, Any], spec: Mapping[str, Any], status: Mapping[str, Any]) -> dict[str, Any]:
    """Return what a Rollout needs to know about the pod of a Deployment."""
    if TEMPLATE_HASH not in (metadata.get("labels") or {}):
        return {}
    fields: dict[str, Any] = _content_field(metadata, spec, status)
    for owner in metadata.get("ownerReferences") or ():
        if owner.get("controller") and owner.get("kind") == "ReplicaSet":
            fields[POD_REPLICA_SET] = str(owner.get("name"))
    if metadata.get("deletionTimestamp"):
        return fields
    listed = (*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ()))
    containers = {container.get("name"): container for container in listed}
    sidecar = containers.pop(PROXY, {})
    fields |= _restart_fields(containers.values(), sidecar)
    # An init container is ready once it has completed.
    is_application_ready = bool(containers) and all(container.get("ready") for container in containers.values())
    if is_application_ready and sidecar.get("started") and not sidecar.get("ready"):
        fields[POD_HELD] = AFTER_READY if _was_ready(sidecar, status) else SINCE_START
        fields[POD_UID] = str(metadata.get("uid") or "")
    return fields


def _restart_fields(containers: Iterable[Mapping[str, Any]], sidecar: Mapping[str, Any]) -> dict[str, int]:
    restarts = sum(_crashes(container) + _waits_for_restart(container) for container in containers)
    counts = {POD_RESTARTS: restarts, POD_SIDECAR_RESTARTS: int(sidecar.get("restartCount") or 0)}
    return {name: count for name, count in counts.items() if count}


def _waits_for_restart(container: Mapping[str, Any]) -> bool:
    """The kubelet counts a crash only at the next start, which can be five minutes later."""
    return _container_problem(container).get("reason") == "CrashLoopBackOff"


def _crashes(container: Mapping[str, Any]) -> int:
    """The kubelet also counts the restart after a reboot of the node."""
    if _last_end(container).get("reason") in _UNKNOWN_ENDS:
        return 0
    return int(container.get("restartCount") or 0)


def _was_ready(container: Mapping[str, Any], status: Mapping[str, Any]) -> bool:
    """Whether a pod has been ready since the start of a container. The node writes both times, in UTC."""
    running = (container.get("state") or {}).get("running") or {}
    for condition in status.get("conditions") or ():
        if condition.get("type") == "Ready":
            return str(condition.get("lastTransitionTime") or "") > str(running.get("startedAt") or "")
    return False


def _content_field(metadata: Mapping[str, Any], spec: Mapping[str, Any], status: Mapping[str, Any]) -> dict[str, str]:
    """A Rollout uses this to tell the restart of a Deployment from a new build with the same tag."""
    images = {each.get("name"): each.get("imageID") for each in status.get("containerStatuses") or ()}
    # Other annotations and volumes differ between the pods of one template.
    annotations = metadata.get("annotations") or {}
    content: list[object] = [{name: text for name, text in annotations.items() if "checksum" in name}]
    content.extend(filter(None, (_select_fields(each, ("configMap", "secret")) for each in spec.get("volumes") or ())))
    for container in spec.get("containers") or ():
        settings = _select_fields(container, ("name", "command", "args", "env", "envFrom"))
        if settings.get("name") == PROXY:
            continue
        if not (image := images.get(settings.get("name"))):
            return {}
        # Nodes may pull one image from different mirrors.
        content.append((str(image).rpartition("@")[2], settings))
    return {POD_CONTENT: hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()[:ID_LENGTH]}


def _trim_node(value: Mapping[str, Any]) -> dict[str, Any]:
    metadata = value.get("metadata") or {}
    found = [_select_fields(each, ("type", "address")) for each in (value.get("status") or {}).get("addresses") or ()]
    status: dict[str, Any] = {"addresses": found}
    for condition in (value.get("status") or {}).get("conditions") or ():
        if condition.get("type") == "Ready" and condition.get("status") != "True":
            status[NODE_UNREADY] = True
    # Gateways may be reachable at nodes with certain labels.
    return {"metadata": _select_fields(metadata, METADATA), "status": status}


TRIMMERS: Final[Mapping[str, Callable[[Mapping[str, Any]], dict[str, Any]]]] = {"Pod": _trim_pod, "Node": _trim_node}


def trim_object(kind: str, value: dict[str, Any]) -> dict[str, Any]:
    """Return an object with only the fields that a mesh uses. Objects of other kinds stay complete."""
    trim = TRIMMERS.get(kind)
    return value if trim is None else trim(value)


def add_cluster_suffix(kind: str, value: dict[str, Any], mark: str) -> dict[str, Any]:
    """Add the cluster's mark to the name of a trimmed object, and to the names of pods and nodes that it refers to."""
    metadata = value["metadata"]
    renamed = metadata | {"name": f"{metadata.get('name')}.{mark}"}
    match kind:
        case "Pod":
            labels = metadata.get("labels") or {}
            workload = {WORKLOAD_NAME: controller_of(str(metadata.get("name")), labels, value.get("status") or {})}
            spec = value["spec"]
            node = {"nodeName": f"{spec['nodeName']}.{mark}"} if spec.get("nodeName") else {}
            return value | {"metadata": renamed | {"labels": workload | labels}, "spec": spec | node}
        case "Node" | "WorkloadEntry":
            return value | {"metadata": renamed}
        case "EndpointSlice":
            endpoints = [_suffix_target_ref(each, mark) for each in value.get("endpoints") or ()]
            return value | {"metadata": renamed, "endpoints": endpoints}
        case _:
            return value


def _suffix_target_ref(endpoint: dict[str, Any], mark: str) -> dict[str, Any]:
    reference = endpoint.get("targetRef")
    if not isinstance(reference, dict) or reference.get("kind") != "Pod":
        return endpoint
    return endpoint | {"targetRef": reference | {"name": f"{reference.get('name')}.{mark}"}}


_DEFAULT_GROUPS: Final = {kind.name: kind.group for kind in reversed((*KINDS, *FOREIGN_KINDS))}


def is_of_mesh(group: str) -> bool:
    """Whether the kinds of a group configure the mesh. The others describe programs and their addresses."""
    return group.endswith(".istio.io") or group in {GATEWAY_API, MESHD}


def address_of(key: Key) -> str:
    """Return the unique address of an object: ``kubernetes://default/VirtualService/reviews``."""
    # The Gateway API also has a kind Gateway.
    kind = key.kind if _DEFAULT_GROUPS.get(key.kind, key.group) == key.group else f"{key.kind}.{key.group}"
    return f"{CLUSTER_PREFIX}{f'{key.namespace}/' if key.namespace else ''}{kind}/{key.name}"


def key_at(address: str) -> Key:
    """Return the object at an address."""
    *namespace, kind, name = address.removeprefix(CLUSTER_PREFIX).split("/")
    word, _, group = kind.partition(".")
    return Key(group or _DEFAULT_GROUPS[word], word, "".join(namespace), name)


def author_of(metadata: Mapping[str, Any]) -> str:
    """Return the program that last changed an object, "" if it is unknown."""
    entries = [each for each in metadata.get("managedFields") or () if not each.get("subresource")]
    newest: Mapping[str, Any] = max(entries, key=lambda each: str(each.get("time") or ""), default={})
    name = str(newest.get("manager") or "")
    # kubectl uses a different name for each of its commands.
    return "kubectl" if name.startswith("kubectl") else name


def user_written_content(value: Mapping[str, Any]) -> dict[str, Any]:
    """Return the user-written content of an object, without the notes of Kubernetes and its controllers."""
    metadata = {name: each for name, each in value["metadata"].items() if name in USER_METADATA and each}
    annotations = {name: each for name, each in metadata.pop("annotations", {}).items() if name != LAST_APPLIED}
    if annotations:
        metadata["annotations"] = annotations
    return {**{name: each for name, each in value.items() if name != "status"}, "metadata": metadata}


def text_of(value: Mapping[str, Any]) -> bytes:
    """Return the user-written content as text. Equal objects have equal texts."""
    return json.dumps(user_written_content(value), ensure_ascii=False, sort_keys=True).encode("utf-8", "surrogatepass")


def mark_unknown_content(history: ConfigurationHistory) -> ConfigurationHistory:
    """Convert the history of a release that did not store the content of a cluster's objects.

    Without the mark ``UNKNOWN``, these objects would look as if they had not existed.
    """
    if history.digests or not history.changes or any(change.texts for change in history.changes):
        return history
    keys = (Key(*name.split("/", 3)) for name in history.marks)
    digests = {address_of(key): UNKNOWN for key in keys if is_of_mesh(key.group)}
    newest, *others = history.changes
    if others:
        # A rollback to an earlier version is not possible: "the earlier content of the cluster is not stored any more".
        newest = attrs.evolve(newest, texts={"the cluster": (UNKNOWN, UNKNOWN)})
    return attrs.evolve(history, digests=digests, changes=(newest, *others))
