"""Divides rendered packages into variants, because overlays define the same resource in different ways. Pure.

One mesh has only one definition of a resource, so one analysis would not check the others.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, TypeAlias

import attrs

from meshd.config.documents.source import Entry
from meshd.config.kinds.mesh.reader import NAME, holds_settings
from meshd.config.kinds.registry import GATEWAY_API, MESHD
from meshd.config.yaml.document import Key

MAX_VARIANTS: Final = 32
"""Each variant needs an analysis of all resources."""

Entries: TypeAlias = Sequence[Entry]
"""The entries of one package, or of all plain files."""


@attrs.frozen
class Variant:
    """Entries that are analyzed together. The entries of the files ``borrowed`` only resolve references."""

    entries: tuple[Entry, ...]
    borrowed: frozenset[str]


def configures_mesh(key: Key) -> bool:
    """Whether a resource is written for a mesh or a gateway, unlike Services and workloads."""
    if key.kind == "ConfigMap":
        return key.name == NAME
    return key.group.endswith(".istio.io") or key.group in {GATEWAY_API, MESHD} or key.kind == "Ingress"


def group_packages(packages: Iterable[Entries]) -> list[list[Entries]]:
    """Groups of packages that agree about their common resources."""
    groups: list[tuple[dict[Key, object], list[Entries]]] = []
    for entries in packages:
        package_definitions = dict(_definitions(entries))
        for known, members in groups:
            if all(known.get(key, definition) == definition for key, definition in package_definitions.items()):
                known.update(package_definitions)
                members.append(entries)
                break
        else:
            groups.append((package_definitions, [entries]))
    return [members for _, members in groups]


def _definitions(entries: Entries) -> Iterator[tuple[Key, object]]:
    for entry in entries:
        key = entry.key
        if key is not None and (
            configures_mesh(key) or key.kind == "Namespace" or (key.kind == "ConfigMap" and holds_settings(key.name))
        ):
            document = entry.document
            # Labels often name the overlay. They only configure the mesh on a Namespace.
            labels = document.labels if document and key.kind == "Namespace" else None
            yield key, (document.resource, document.annotations, labels) if document else entry.file


def variant_of(members: Sequence[Entries], all_packages: Iterable[Entries]) -> Variant:
    """The entries of a group, and the resources that only other packages define."""
    entries: list[Entry] = []
    keys: set[Key | None] = set()
    for package in members:
        entries += [each for each in package if each.document is None or each.key not in keys]
        keys.update(each.key for each in package)
    member_files = {each.file for package in members for each in package}
    borrowed: set[str] = set()
    for package in all_packages:
        for entry in package:
            if entry.file not in member_files and (entry.creates or (entry.key is not None and entry.key not in keys)):
                entries.append(entry)
                keys.add(entry.key)
                borrowed.add(entry.file)
    return Variant(tuple(entries), frozenset(borrowed))
