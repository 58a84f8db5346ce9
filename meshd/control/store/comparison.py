"""Decides whether the store has the resources of an operator's files, after another tool has delivered them. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from meshd.config.documents.text import to_plain_data
from meshd.config.kinds.registry import GATEWAY_API, MESHD
from meshd.config.yaml.document import CLUSTER_PREFIX, Document
from meshd.grouping import grouped

CLUSTER_KINDS: Final = ("Ingress", "Service")
"""The kinds of Kubernetes that are compared in a cluster. Of others, the control plane reads only some objects or fields."""
OWN_DOMAINS: Final = ("istio.io/", "meshd.dev/", "ingress.kubernetes.io/")
"""The labels and annotations that change what a resource means. Deployment tools add others."""


def different_resources(wanted: Iterable[Document], stored: Iterable[Document], *, is_cluster: bool) -> list[str]:
    """Return the names of the wanted resources that are not among the stored ones, or have another content there."""
    by_key = grouped((document.key, document) for document in stored)
    different = []
    for document in wanted:
        if is_cluster and not _is_compared_in_cluster(document):
            continue
        definitions = by_key.get(document.key, ())
        # The applied copy of a file's resource has no effect.
        definitions = [each for each in definitions if not each.is_applied] or definitions
        if not definitions or not all(_is_same(document, definition) for definition in definitions):
            different.append(str(document.key))
    return different


def _is_compared_in_cluster(document: Document) -> bool:
    group = document.key.group
    return group.endswith(".istio.io") or group in (GATEWAY_API, MESHD) or document.kind in CLUSTER_KINDS


def _is_same(wanted: Document, stored: Document) -> bool:
    if stored.stands_in:
        return False
    if not stored.origin.file.startswith(CLUSTER_PREFIX):
        return all(getattr(wanted, part) == getattr(stored, part) for part in ("resource", "labels", "annotations"))
    if _own_metadata(wanted) != _own_metadata(stored):
        return False
    written, present = to_plain_data(wanted.resource), to_plain_data(stored.resource)
    if wanted.kind == "Service":
        # Kubernetes adds addresses and ports.
        return _contains(present, written)
    if wanted.key.group == GATEWAY_API:
        # Kubernetes adds a match for all paths to a rule without one.
        return bool(_without_empty(written) == _without_empty(present))
    return bool(written == present)


def _own_metadata(document: Document) -> list[tuple[str, str]]:
    items = (*document.labels.items(), *document.annotations.items())
    return sorted((name, value) for name, value in items if any(domain in name for domain in OWN_DOMAINS))


def _contains(whole: Any, part: Any) -> bool:
    if isinstance(whole, Mapping) and isinstance(part, Mapping):
        return all(name in whole and _contains(whole[name], value) for name, value in part.items())
    if isinstance(whole, list) and isinstance(part, list):
        return len(whole) == len(part) and all(map(_contains, whole, part))
    return bool(whole == part)


def _without_empty(value: Any) -> Any:
    """Remove the objects and lists that have only default values."""
    if isinstance(value, Mapping):
        members = {name: _without_empty(member) for name, member in value.items()}
        return {name: member for name, member in members.items() if member not in ({}, [])}
    if isinstance(value, list):
        items = [_without_empty(item) for item in value]
        return items if any(items) else []
    return value
