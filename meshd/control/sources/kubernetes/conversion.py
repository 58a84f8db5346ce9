"""Converts Kubernetes objects: drops the fields that a mesh does not use, and writes objects as text for the store and its history. Pure.

Unneeded fields are dropped because pods and nodes are numerous, large, and updated every few minutes.

This module also distinguishes pods and nodes of several clusters. Two clusters may each have a pod ``db-0`` and a
node ``worker``, and the endpoints of their services refer to them by name.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

import attrs

from meshd.config.documents.text import LAST_APPLIED
from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.registry import FOREIGN_KINDS, GATEWAY_API, MESHD
from meshd.config.model.discovery.kubernetes import controller_of
from meshd.config.yaml.document import CLUSTER_PREFIX, Key
from meshd.control.sources.kubernetes.pod_status import status_fields
from meshd.control.store.changes import UNKNOWN, ConfigurationHistory
from meshd.protocol.messages.builds import NODE_UNREADY, RESTARTED_AT
from meshd.protocol.messages.proxy import WORKLOAD_NAME

METADATA: Final = ("name", "namespace", "labels", "creationTimestamp")
ANNOTATIONS: Final = ("istio.io/", "meshd.dev/", RESTARTED_AT)
"""The prefixes of annotations that are used."""
NODE_CAPTURE_FLAG: Final = "--node-capture"
"""The only argument that is kept: `meshd check` reports pods that wait for a missing ``meshd-node``."""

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
    is_dual_stack = len(status.get("podIPs") or ()) > 1
    addresses = ("podIP", "podIPs") if is_dual_stack else ("podIP",)
    return {
        "metadata": _select_fields(metadata, METADATA) | ({"annotations": relevant} if relevant else {}),
        "spec": _select_fields(spec, ("serviceAccountName", "nodeName", "hostNetwork", "hostname"))
        | _user_fields(spec)
        | listed,
        "status": _select_fields(status, ("phase", *addresses))
        | {"conditions": ready}
        | status_fields(metadata, spec, status),
    }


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
