"""Namespace directories: a directory named ``namespace=NAME`` holds the files of one namespace. Pure.

The rule needs only the path of a file. So it also holds for the texts in the history, in a backup and in the copy of the
last valid configuration, and the directory's own content can be a read-only mount.

This module has the rules for names and kinds. ``config/documents/confinement.py`` has those for the content.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Mapping
from typing import Any, Final

from meshd.config.kinds.problems import Problem, error
from meshd.config.kinds.registry import APPS, CORE, EXTENSIONS, MESHD, NETWORKING, SECURITY, TELEMETRY
from meshd.text import printable

PREFIX: Final = "namespace="
LOCAL_ANNOTATION: Final = "meshd.dev/local"
"""With the value "true", namespace directories skip the resource."""
_PUBLISHED_PREFIX: Final = "published-"
"""The beginning of the names of all resources that ``meshd publish`` writes."""
_DIRECTORY: Final = re.compile(rf"(?:^|/){PREFIX}([^/]*)/")
_NAME: Final = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?")
_PRIVILEGED: Final = ("istio-system", "meshd-system")
"""Their resources apply to the whole mesh, or to the gateways of all namespaces."""
_KINDS: Final = {
    SECURITY: ("AuthorizationPolicy", "PeerAuthentication", "RequestAuthentication"),
    NETWORKING: ("VirtualService", "DestinationRule", "ServiceEntry", "Sidecar", "ProxyConfig", "EnvoyFilter"),
    TELEMETRY: ("Telemetry",),
    EXTENSIONS: ("WasmPlugin", "TrafficExtension"),
    MESHD: ("AccessList", "Adapter", "EgressPolicy", "HeaderPolicy", "Password", "Quota", "RateLimit", "Rollout"),
    CORE: ("Service", "Secret", "ServiceAccount"),
    APPS: ("Deployment", "DaemonSet", "StatefulSet", "ReplicaSet"),
    "batch": ("Job", "CronJob"),
}
"""The kinds whose effect can be limited to a namespace, by group. A new kind is rejected until it is listed."""


def directory_namespace(file: str) -> str | None:
    """The namespace of a file's directory; None if it has none. The outermost one counts, so its content cannot choose."""
    found = _DIRECTORY.search(posixpath.normpath(file)) if PREFIX in file else None
    return found[1] if found else None


def namespace_below(directory: str) -> str | None:
    """The same for the files in a directory."""
    return directory_namespace(f"{directory}/file")


def is_local(metadata: Mapping[str, Any], kind: object = "") -> bool:
    """Whether a resource is only for the mesh whose own store has it, so that it does not move with a directory."""
    annotations = metadata.get("annotations")
    if isinstance(annotations, dict) and annotations.get(LOCAL_ANNOTATION) == "true":
        return True
    # A label can publish the same site here, and would do so without the password.
    return kind != "Password" and _is_published(metadata)


def _is_published(metadata: Mapping[str, Any]) -> bool:
    return is_published_name(str(metadata.get("namespace")), str(metadata.get("name")))


def is_published_name(namespace: str, name: str) -> bool:
    """Whether a resource has a name of those that ``meshd publish`` writes."""
    return namespace in _PRIVILEGED and name.startswith(_PUBLISHED_PREFIX)


def published_password_error(metadata: Mapping[str, Any], namespace: str) -> Problem | None:
    """The error for a resource of ``meshd publish`` that is not skipped."""
    if not _is_published(metadata):
        return None
    hint = f'move it out of that directory; if this mesh needs no password, annotate it with {LOCAL_ANNOTATION}: "true"'
    return error((), printable(f"a Password of `meshd publish` protects nothing in {PREFIX}{namespace}: {hint}"))


def placement_problem(file: str, group: str, kind: str) -> Problem | None:
    """Why a file cannot have a resource of this kind."""
    namespace = directory_namespace(file)
    if namespace is None:
        return None
    directory = printable(f"{PREFIX}{namespace}")
    if not _NAME.fullmatch(namespace):
        return error((), f"the directory {directory} names no namespace: use at most 63 of a-z, 0-9 and -")
    if namespace in _PRIVILEGED:
        return error((), f"the resources of {namespace} affect other namespaces: move them out of {directory}")
    if kind not in _KINDS.get(group, ()):
        return error(("kind",), f"the kind {kind} can affect other namespaces: move this resource out of {directory}")
    return None


def foreign_namespace_error(written: str, namespace: str) -> Problem:
    """The error for a resource that names another namespace than its directory."""
    hint = "remove this field, or move the resource out of that directory"
    message = f'the directory {PREFIX}{namespace} cannot have resources of the namespace "{written}": {hint}'
    return error(("metadata", "namespace"), printable(message))
