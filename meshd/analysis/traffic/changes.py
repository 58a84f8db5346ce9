"""The resources that differ between two configurations, and the calls that they can affect. Pure.

Most changes concern one namespace or a few hosts. All other calls need no evaluation, so the comparison of a large mesh
is fast.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Final

import attrs

from meshd.analysis.explain.config import Labels
from meshd.config.extensions.registry import POLICY_KINDS
from meshd.config.kinds.fields import TRUE, WorkloadSelector
from meshd.config.kinds.networking.destination_rule import DestinationRule
from meshd.config.kinds.networking.entries import ServiceEntry
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.security import DRY_RUN
from meshd.config.model.discovery.services import Service
from meshd.config.model.hosts import NameIndex, resolve, service_host
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.document import Document
from meshd.incremental.persistent import difference
from meshd.protocol.messages.calls import CallKind
from meshd.request.exchange import namespace_of

WORKLOAD_POLICY_KINDS: Final = frozenset(
    {
        "AuthorizationPolicy",
        "PeerAuthentication",
        "RequestAuthentication",
        *(kind.name for kind in POLICY_KINDS),
    }
)
"""Kinds that affect only calls to workloads in their namespace; in the root namespace, all calls."""
IGNORED_KINDS: Final = frozenset({"Telemetry"})


@attrs.frozen
class ChangedResources:
    """The resources that differ."""

    names: frozenset[str]
    """``Kind namespace/name``."""
    workloads: frozenset[tuple[str, Labels]] = frozenset()
    """All calls to workloads in a namespace with some labels may be affected."""
    hosts: frozenset[str] = frozenset()
    """All calls to these hosts may be affected."""
    everything: bool = False
    resources: tuple[Document, ...] = attrs.field(default=(), eq=False)
    """The old and the new versions."""

    @classmethod
    def between(cls, before: Sequence[Document], after: Sequence[Document], root: str) -> ChangedResources:
        """The differences between two sets of resources. ``root`` is the root namespace."""
        versions = _changed_versions(before, after)
        names = frozenset(f"{each.kind} {each.namespace}/{each.name}" for each in versions)
        workloads = {
            (each.namespace, _selector_labels(each)) for each in versions if each.kind in WORKLOAD_POLICY_KINDS
        }
        hosts = {host for each in versions if each.kind not in WORKLOAD_POLICY_KINDS for host in _affected_hosts(each)}
        everything = "" in hosts or any(namespace == root for namespace, _ in workloads)
        return cls(names, frozenset(workloads), frozenset(hosts - {""}), everything, tuple(versions))

    def may_affect(self, kind: CallKind, mesh: Mesh) -> bool:
        """Whether a call may have another result. ``mesh``: one of the two configurations."""
        # The routes of a gateway can lead to any host.
        return self.everything or bool(kind.gateway and self.hosts) or self.targets(kind, mesh)

    def targets(self, kind: CallKind, mesh: Mesh) -> bool:
        """Whether a changed resource names the host of a call, or may select the proxy that receives it."""
        hosts = {kind.service, resolve(kind.host, namespace_of(kind.caller)) or kind.service}
        if any(any(self._host_index.covering(host)) for host in hosts):
            return True
        namespaces = self._selectors.keys()
        if not namespaces:
            return False
        if kind.gateway:
            return not namespaces.isdisjoint((kind.gateway.partition("/")[0], mesh.root_namespace))
        if services := [service for host in hosts for service in mesh.by_host.get(host, ())]:
            return any(self._may_select(each, mesh.root_namespace) for each in services)
        name, is_service, _ = kind.service.partition(".svc.")
        if is_service:
            return not namespaces.isdisjoint((name.partition(".")[2], mesh.root_namespace))
        return True

    def _may_select(self, service: Service, root: str) -> bool:
        """Whether a changed policy may apply to a workload of a service."""
        selector = dict(service.selector)
        groups = (group for each in {service.namespace, root} for group in self._selectors.get(each, {}).items())
        for keys, selectors in groups:
            if not selector.keys() >= set(keys):
                if any(all(selector.get(key, value) == value for key, value in labels) for labels in selectors):
                    return True
            elif tuple((key, selector[key]) for key in keys) in selectors:
                return True
        return False

    @cached_property
    def _host_index(self) -> NameIndex[bool]:
        return NameIndex((host, True) for host in self.hosts)

    @cached_property
    def _selectors(self) -> Mapping[str, Mapping[tuple[str, ...], set[Labels]]]:
        """``workloads`` by their namespace, and by the keys of their labels."""
        index: dict[str, dict[tuple[str, ...], set[Labels]]] = {}
        for namespace, labels in self.workloads:
            index.setdefault(namespace, {}).setdefault(tuple(key for key, _ in labels), set()).add(labels)
        return index


def _changed_versions(before: Sequence[Document], after: Sequence[Document]) -> list[Document]:
    # Most documents are the same objects, and names are much faster to compare than keys.
    touched = {each.name for documents in difference(before, after) for each in documents}
    old, new = (
        {each.key: each for each in documents if each.name in touched and not _is_dry_run(each)}
        for documents in (before, after)
    )
    changed = [
        (old.get(key), new.get(key))
        for key in dict.fromkeys((*old, *new))
        if old.get(key) is not new.get(key) and _comparable_content(old.get(key)) != _comparable_content(new.get(key))
    ]
    return [each for pair in changed for each in pair if each is not None and each.kind not in IGNORED_KINDS]


def _is_dry_run(document: Document) -> bool:
    return document.kind == "AuthorizationPolicy" and document.annotations.get(DRY_RUN) in TRUE


def _selector_labels(document: Document) -> Labels:
    """The labels of the workloads to which a policy applies."""
    selector = getattr(document.resource, "selector", None)
    return tuple(selector.matchLabels.items()) if isinstance(selector, WorkloadSelector) else ()


def _comparable_content(document: Document | None) -> object:
    """What counts of a resource. Its file and its line do not."""
    return document and (document.resource, document.labels, document.annotations, document.status, document.stands_in)


def _affected_hosts(document: Document) -> tuple[str, ...]:
    """The hosts whose calls a resource can affect; ("",) if it may be any."""
    resource, namespace = document.resource, document.namespace
    if isinstance(resource, VirtualService) and resource.hosts:
        return tuple(resolve(host, namespace) for host in resource.hosts)
    if isinstance(resource, DestinationRule):
        return (resolve(resource.host, namespace),)
    if isinstance(resource, ServiceEntry):
        return resource.hosts
    if document.kind == "Service" and not document.key.group:
        return (service_host(document.name, namespace),)
    return ("",)
