"""Compares a new store with the previous one of a state directory, and finds the policies that it would drop. Pure.

``last_valid.py`` has the record of the previous store, and ``app/control/store_change.py`` acts on the result.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final

import attrs

from meshd.config.documents.installation import SETTINGS_KEY
from meshd.config.documents.merge import apply_source_set, combine_sources
from meshd.config.documents.removals import is_policy
from meshd.config.documents.source import Entry, SourceSet
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.mesh.installation import INSTALLATION
from meshd.config.kinds.registry import EXTENSIONS, MESHD, SECURITY
from meshd.config.kinds.security import DRY_RUN
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.replacement import replaced_namespace, selects_labels
from meshd.config.model.settings import config_of
from meshd.config.yaml.document import CLUSTER_PREFIX, Document, Key
from meshd.control.sources.last_valid import ReaderRecord, Versions

ETCD_PREFIX: Final = "etcd://"
"""The beginning of ``ReaderRecord.roots`` for etcd, as ``CLUSTER_PREFIX`` is for Kubernetes."""
UNNAMED_ETCD: Final = ("etcd",)
"""The previous store, if only its mark is known."""

_SELECTING_GROUPS: Final = frozenset({SECURITY, EXTENSIONS, MESHD})
_SELECTING_KINDS: Final = frozenset({"Sidecar", "EnvoyFilter"})
"""These select workloads of their namespace. Any proxy may run the other policies, such as a DestinationRule."""
_RESTRICTING_SETTINGS: Final = (
    "defaultDestinationRuleExportTo",
    "defaultServiceExportTo",
    "defaultVirtualServiceExportTo",
    "meshMTLS",
    "outboundTrafficPolicy",
    "pathNormalization",
    "rootNamespace",
    "tlsDefaults",
)
"""The fields of the MeshConfig that limit traffic, or decide where and how the policies apply."""


def is_compared(key: Key) -> bool:
    """Whether a change of the store needs the previous version of a resource."""
    return is_policy(key) or key == SETTINGS_KEY or (key.group, key.kind) == INSTALLATION


def previous_roots(
    record: ReaderRecord, versions: Versions, own: Sequence[str], *, etcd_prefix: str | None
) -> tuple[str, ...]:
    """The names of the previous store; none if it is the one with the names ``own``, or had no resources.

    ``etcd_prefix`` is the content of etcd's mark in the state directory; None without a mark.
    """
    roots, has_etcd_mark = record.roots, etcd_prefix is not None
    # Migration of data: up to 0.9.0, the record named only directories, and etcd left nothing but its mark.
    is_cluster = any(file.startswith(CLUSTER_PREFIX) for _, file in versions)
    if is_cluster and CLUSTER_PREFIX in own:
        return ()
    if etcd_prefix is not None and _is_directory(roots):
        is_same = _is_etcd(own) and f"{own[0]}/".endswith(f"/{etcd_prefix}")
        return () if is_same else UNNAMED_ETCD
    if not roots:
        if not is_cluster and _is_directory(own):
            return ()
        roots = (CLUSTER_PREFIX if is_cluster else "a directory",)

    # The list of etcd's servers changes over time.
    is_same = not set(roots).isdisjoint(own)
    if is_same and record.applied not in ("", *own):
        return (f"{roots[0]} with --applied {record.applied}",)
    return () if is_same or not (versions or has_etcd_mark) else roots


def _is_etcd(roots: Sequence[str]) -> bool:
    return any(root.startswith(ETCD_PREFIX) or root in UNNAMED_ETCD for root in roots)


def _is_directory(roots: Sequence[str]) -> bool:
    return not _is_etcd(roots) and CLUSTER_PREFIX not in roots


@attrs.frozen
class DroppedPolicy:
    """What a proxy may lose."""

    name: str
    namespace: str = ""
    """That of the proxies that run it; "" for all."""
    selector: tuple[tuple[str, str], ...] = ()

    def applies_to(self, scope: ProxyAttributes | None) -> bool:
        """Whether a proxy may run it. None stands for a proxy with unknown labels."""
        if scope is None:
            return True
        labels = dict(scope.labels)
        namespaces = ("", scope.namespace, replaced_namespace(scope.namespace, labels))
        return self.namespace in namespaces and selects_labels(self.selector, labels)


@attrs.frozen
class PreviousStore:
    """The store that was in force before the start, if the present one is another."""

    roots: tuple[str, ...]
    present_roots: tuple[str, ...]
    keys: Collection[Key]
    """Those of all resources that it had."""
    entries: Sequence[Entry]
    """The resources for ``is_compared`` whose copies are readable."""

    def find_dropped(self, present: SourceSet) -> list[DroppedPolicy]:
        """The policies that the present store does not put in force with the same content."""
        before, after = _in_force(SourceSet(present.name, self.entries)), _in_force(present)
        old, new = _settings_in(before), _settings_in(after)
        root_namespaces = {each.rootNamespace or SETTINGS_KEY.namespace for each in (old, new)}
        dropped = [*self._compare(before, after, root_namespaces), *_compare_settings(old, new)]
        # An empty directory is the beginning of a new project. An empty server is one that has not been filled yet.
        is_new_project = _is_directory(self.roots) and _is_directory(self.present_roots)
        if not dropped and not is_new_project and after.keys() <= {SETTINGS_KEY}:
            return [DroppedPolicy("all resources")]
        return dropped

    def _compare(
        self, before: Mapping[Key, Document], after: Mapping[Key, Document], root_namespaces: Collection[str]
    ) -> Iterator[DroppedPolicy]:
        for key in sorted(filter(is_policy, self.keys), key=str):
            old, new = before.get(key), after.get(key)
            if new is not None and not new.stands_in and (old is None or _effect_of(old) == _effect_of(new)):
                continue
            name = str(key) if new is None else f"the previous version of {key}"
            if old is None or not (key.group in _SELECTING_GROUPS or key.kind in _SELECTING_KINDS):
                yield DroppedPolicy(name)
            else:
                namespace = "" if key.namespace in root_namespaces else key.namespace
                yield DroppedPolicy(name, namespace, tuple(_selector_of(old)))


def _in_force(sources: SourceSet) -> dict[Key, Document]:
    return {document.key: document for document in combine_sources([apply_source_set({}, sources)]).documents}


def _settings_in(documents: Mapping[Key, Document]) -> MeshConfig:
    return config_of([documents[SETTINGS_KEY]] if SETTINGS_KEY in documents else [])


def _compare_settings(old: MeshConfig, new: MeshConfig) -> Iterator[DroppedPolicy]:
    defaults = MeshConfig()
    for name in _RESTRICTING_SETTINGS:
        if getattr(old, name) not in (getattr(defaults, name), getattr(new, name)):
            yield DroppedPolicy(f"{name} of the MeshConfig")


def _effect_of(document: Document) -> tuple[object, ...]:
    """Each store adds labels and annotations of its own."""
    return document.resource, document.annotations.get(DRY_RUN)


def _selector_of(document: Document) -> Iterable[tuple[str, str]]:
    """A policy with ``targetRefs`` has none, so it counts for its whole namespace."""
    if (selector := getattr(document.resource, "selector", None)) is not None:
        return tuple(selector.matchLabels.items())
    if (selector := getattr(document.resource, "workloadSelector", None)) is not None:
        return tuple(selector.labels.items())
    return ()
