"""Finds the protections that select nothing in their namespace, and are meant for a workload of another one. Pure.

This needs no mesh, so a store can ask before it publishes a route (``config/documents/hold.py``).

Projects often have the same labels, and their policies arrive before their workloads. So a selector that matches
elsewhere proves nothing while its own namespace has not started. It does if it matches a gateway, which all projects
share, if the namespace is the one that a resource gets by omission, or if the name of the namespace is misspelt.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import cached_property
from typing import Final, NamedTuple

import attrs

from meshd.analysis.analyzers.meshd.protections import PROTECTS_NO_WORKLOAD, SELECTOR_CODES
from meshd.analysis.analyzers.suppression import without_suppressed_findings
from meshd.analysis.analyzers.typos import Names
from meshd.analysis.protections.coverage import Label, Policy, has_targets
from meshd.analysis.protections.gaps import ACCESS_POLICY_KINDS, restricts_traffic
from meshd.config.documents.hold import Misplaced
from meshd.config.documents.installation import SETTINGS_KEY
from meshd.config.kinds.fields import UntypedResource
from meshd.config.kinds.kubernetes import Service
from meshd.config.kinds.networking.entries import WorkloadGroup
from meshd.config.kinds.problems import Level
from meshd.config.kinds.registry import GATEWAY_API
from meshd.config.model.discovery.kubernetes import DEFAULT_GATEWAY, GATEWAY_PROXY, known_workload, labels_text
from meshd.config.model.findings import Finding
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME
from meshd.config.model.mesh import named_resource
from meshd.config.model.proxy import (
    GATEWAY,
    SERVICE_LABEL,
    ProxyAttributes,
    labels_in_group,
    with_workload_group_labels,
)
from meshd.config.model.replacement import replaced_labels, replaced_namespace, selects_labels
from meshd.config.model.resource import selector_labels, target_refs
from meshd.config.model.settings import config_of
from meshd.config.yaml.document import Document
from meshd.config.yaml.namespaces import directory_namespace
from meshd.errors import ConfigError
from meshd.grouping import grouped

DEFAULT_NAMESPACE: Final = "default"


class _Role(Enum):
    SIDECAR = auto()
    GATEWAY = auto()
    SERVICE = auto()
    """Its workloads may follow, and may have more labels."""


class _Workload(NamedTuple):
    namespace: str
    labels: tuple[Label, ...]
    role: _Role


def find_misplaced(
    protections: Iterable[Document], documents: Iterable[Document], proxies: Iterable[ProxyAttributes]
) -> list[Misplaced]:
    """The misplaced ones among some resources. ``documents`` and ``proxies``: all that is known of the mesh."""
    policies = {document.key: document for document in protections if _decides_access(document)}
    if not policies:
        return []
    placement = _Placement(policies.values(), tuple(documents), tuple(proxies))
    found = filter(None, map(placement.check, policies.values()))
    return [misplaced for misplaced in found if not _is_suppressed(misplaced)]


def _decides_access(document: Document) -> bool:
    if document.kind not in ACCESS_POLICY_KINDS and document.kind != "PeerAuthentication":
        return False
    return not isinstance(document.resource, UntypedResource) and restricts_traffic(named_resource(document, ()))


def misplaced_finding(misplaced: Misplaced) -> Finding:
    """The error of the resource."""
    document = misplaced.protection
    message = f"this policy protects no workload: {misplaced.problem}"
    return Finding(PROTECTS_NO_WORKLOAD.code, Level.ERROR, message, str(document.key), document.origin)


def _is_suppressed(misplaced: Misplaced) -> bool:
    finding = misplaced_finding(misplaced)
    forms = [finding, *(attrs.evolve(finding, code=code) for code in SELECTOR_CODES)]
    return len(without_suppressed_findings(forms, [misplaced.protection])) < len(forms)


class _Placement:
    def __init__(
        self, policies: Iterable[Document], documents: Sequence[Document], proxies: Sequence[ProxyAttributes]
    ) -> None:
        self._keys = {document.key for document in policies}
        self._documents = documents
        workloads = {workload for document in documents for workload in _workloads_of(document)}
        workloads.update(_running_workloads(proxies, documents))
        self._workloads = sorted(workloads, key=lambda workload: (workload.namespace, workload.labels))
        self._by_namespace = grouped(
            (namespace, workload)
            for workload in self._workloads
            for namespace in {workload.namespace, replaced_namespace(workload.namespace, dict(workload.labels))}
        )
        self._root = config_of(document for document in documents if document.key == SETTINGS_KEY).rootNamespace

    def check(self, document: Document) -> Misplaced | None:
        policy = named_resource(document, ())
        if has_targets(policy):
            return self._check_targets(document, policy)
        selector = tuple(selector_labels(policy.resource).items())
        if document.namespace == self._root or self._may_select(document.namespace, selector):
            return None
        for workload in self._selected_elsewhere(selector):
            if self._is_meant_for(document, workload, has_selector=bool(selector)):
                subject = "the gateway" if workload.role is _Role.GATEWAY else "the workload"
                subject += f" with {labels_text(dict(selector))}" if selector else ""
                return self._misplaced(document, subject, workload)
        return None

    def _check_targets(self, document: Document, policy: Policy) -> Misplaced | None:
        targets = target_refs(policy.resource)
        places = [self._targets.get((target.kind, target.name), []) for target in targets]
        if any(document.namespace in namespaces for namespaces in places):
            return None
        for target, namespaces in zip(targets, places, strict=True):
            role = _Role.GATEWAY if target.kind == "Gateway" else _Role.SIDECAR
            for workload in (_Workload(namespace, (), role) for namespace in sorted(namespaces)):
                if self._is_meant_for(document, workload, has_selector=True):
                    return self._misplaced(document, f"its target {target.kind} {target.name}", workload)
        return None

    def _may_select(self, namespace: str, selector: Sequence[Label]) -> bool:
        """Whether a workload of a namespace has these labels, or the missing workload of a Service may have them."""
        own = self._by_namespace.get(namespace, ())
        if any(selects_labels(selector, dict(workload.labels)) for workload in own):
            return True
        present = [set(workload.labels) for workload in own if workload.role is not _Role.SERVICE]
        for service in own:
            if service.role is not _Role.SERVICE or any(labels.issuperset(service.labels) for labels in present):
                continue
            labels = dict(service.labels)
            # A registered workload has the name of its service as its default for this label.
            if SERVICE_LABEL in labels:
                labels.setdefault("app", labels[SERVICE_LABEL])
            shared = [labels[name] == value for name, value in selector if name in labels]
            if all(shared) and not _is_gateway(selector):
                return True
        return False

    def _selected_elsewhere(self, selector: Sequence[Label]) -> Iterator[_Workload]:
        candidates = self._by_label.get(selector[0], []) if selector else self._workloads
        for workload in candidates:
            if workload.role is not _Role.SERVICE and selects_labels(selector, dict(workload.labels)):
                yield workload

    def _is_meant_for(self, document: Document, workload: _Workload, *, has_selector: bool) -> bool:
        # The same files may serve several namespaces, and `meshd apply` leaves the copy with the wrong namespace.
        if attrs.evolve(document.key, namespace=workload.namespace) in self._keys:
            return False
        namespace = document.namespace
        if workload is _USUAL_GATEWAY:
            return namespace == DEFAULT_NAMESPACE
        is_proven = workload.role is _Role.GATEWAY or namespace == DEFAULT_NAMESPACE or namespace in self._by_namespace
        return (has_selector and is_proven) or self._misspells(namespace, workload.namespace)

    def _misspells(self, written: str, known: str) -> bool:
        if written in self._declared_namespaces:
            return False
        # Compose allows characters in the name of a project that a namespace cannot have.
        return written.replace("-", "") == known.replace("-", "") or self._namespaces.misspelt_as(written) == known

    def _misplaced(self, document: Document, subject: str, workload: _Workload) -> Misplaced:
        own, meant = document.namespace, workload.namespace
        hint = f"set metadata.namespace to {meant}"
        if directory_namespace(document.origin.file) is not None:
            hint = f"its directory sets its namespace, so move it to a file for {meant}"
        problem = (
            f"it applies only in namespace {own}, but {subject} is in {meant}; {hint}, or start its workload in {own}"
        )
        if workload.role is _Role.GATEWAY:
            return Misplaced(document, problem, None)
        namespaces = frozenset({own, meant})
        if own != DEFAULT_NAMESPACE and own in self._by_namespace:
            # The workload may still follow, which must not delay the other project.
            namespaces = frozenset({own})
        return Misplaced(document, problem, namespaces)

    @cached_property
    def _by_label(self) -> dict[Label, list[_Workload]]:
        workloads = self._workloads
        if not any(workload.role is _Role.GATEWAY for workload in workloads):
            workloads = [*workloads, _USUAL_GATEWAY]
        return grouped(
            (label, workload)
            for workload in workloads
            for label in {*workload.labels, *replaced_labels(dict(workload.labels)).items()}
        )

    @cached_property
    def _targets(self) -> dict[tuple[str, str], list[str]]:
        return grouped(
            ((document.kind, document.name), document.namespace)
            for document in self._documents
            if document.key.group == GATEWAY_API or document.kind in {"Service", "ServiceEntry"}
        )

    @cached_property
    def _namespaces(self) -> Names:
        return Names(self._by_namespace)

    @cached_property
    def _declared_namespaces(self) -> set[str]:
        return {document.name for document in self._documents if document.kind == "Namespace"}


_USUAL_GATEWAY: Final = _Workload(DEFAULT_GATEWAY.namespace, tuple(DEFAULT_GATEWAY.labels.items()), _Role.GATEWAY)
"""A control plane reads its store before the first gateway starts."""


def _is_gateway(labels: Iterable[Label]) -> bool:
    return any(name in {"istio", GATEWAY_NAME} or (name, value) == GATEWAY_PROXY for name, value in labels)


def _workloads_of(document: Document) -> Iterator[_Workload]:
    resource, namespace = document.resource, document.namespace
    if isinstance(resource, Service):
        if resource.selector:
            yield _Workload(namespace, tuple(sorted(resource.selector.items())), _Role.SERVICE)
    elif isinstance(resource, WorkloadGroup):
        yield _Workload(namespace, tuple(sorted(labels_in_group(resource, {}).items())), _Role.SERVICE)
    elif (document.key.group, document.kind) == (GATEWAY_API, "Gateway"):
        yield _Workload(namespace, ((GATEWAY_NAME, document.name),), _Role.SERVICE)
    elif (workload := known_workload(document)) is not None:
        labels = tuple(sorted(workload.labels.items()))
        yield _Workload(namespace, labels, _Role.GATEWAY if _is_gateway(labels) else _Role.SIDECAR)


def _running_workloads(proxies: Iterable[ProxyAttributes], documents: Iterable[Document]) -> Iterator[_Workload]:
    groups = {
        (document.namespace, document.name): document.resource
        for document in documents
        if isinstance(document.resource, WorkloadGroup)
    }
    for scope in proxies:
        role = _Role.GATEWAY if scope.kind == GATEWAY else _Role.SIDECAR
        # A proxy without its WorkloadGroup gets no configuration.
        with suppress(ConfigError):
            yield _Workload(scope.namespace, with_workload_group_labels(scope, groups).labels, role)
