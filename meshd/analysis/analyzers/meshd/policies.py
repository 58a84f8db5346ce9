"""Policies that apply to no workload, and policies that an older one replaces. Pure.

Source: Istio's ``ComposePeerAuthentication`` (the oldest of each scope applies) and ``pilot/pkg/model`` (how each
kind uses its selector).

For files, Istio's own codes already report an AuthorizationPolicy, a Sidecar or a Telemetry that selects nothing.
``selectors`` reports the selectors of other policies, and ``unprotected`` adds namespaces without workloads. In a
control plane, where workloads come and go, only ``unprotected`` checks policies: there, a Service stands for the
workloads that it will select.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, TypeAlias

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of, meshd_problem
from meshd.analysis.analyzers.index import WORKLOAD_KINDS
from meshd.config.kinds.fields import UntypedResource
from meshd.config.kinds.kubernetes import Service
from meshd.config.kinds.meshd import AccessList, Adapter, HeaderPolicy, Quota, RateLimit
from meshd.config.kinds.networking.destination_rule import DestinationRule
from meshd.config.kinds.networking.entries import ServiceEntry
from meshd.config.kinds.networking.proxies import ProxyConfig
from meshd.config.kinds.problems import Problem
from meshd.config.kinds.security import AuthorizationPolicy, PeerAuthentication, RequestAuthentication
from meshd.config.model.discovery.kubernetes import labels_text
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document, Path

# Checks the scopes of policies: selectors without workloads, and several policies for one scope.

SELECTS_NOTHING: Final = "MD0049"
ROOT_SELECTOR: Final = "MD0050"
BEHIND_AN_OLDER: Final = "MD0051"

FIELDS: Final[Mapping[type, tuple[str, ...]]] = {
    PeerAuthentication: ("selector", "matchLabels"),
    RequestAuthentication: ("selector", "matchLabels"),
    ProxyConfig: ("selector", "matchLabels"),
    RateLimit: ("selector", "matchLabels"),
    Adapter: ("selector", "matchLabels"),
    AccessList: ("selector", "matchLabels"),
    HeaderPolicy: ("selector", "matchLabels"),
    Quota: ("selector", "matchLabels"),
    DestinationRule: ("workloadSelector", "matchLabels"),
    ServiceEntry: ("workloadSelector", "labels"),
}
"""The field of each kind with the labels of its workloads."""

FOREIGN_FIELDS: Final[Mapping[str, tuple[str, ...]]] = {
    "EnvoyFilter": ("workloadSelector", "labels"),
    "WasmPlugin": ("selector", "matchLabels"),
    "TrafficExtension": ("selector", "matchLabels"),
}

FROM_ROOT_FOR_ALL: Final = (RequestAuthentication, ProxyConfig, RateLimit, Adapter, AccessList, HeaderPolicy, Quota)
"""Kinds whose selector in the root namespace applies to workloads of all namespaces."""


def selectors(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds selectors that match no known workload, and selectors in the root namespace that limit a policy to it."""
    root = facts.mesh.root_namespace
    unsure = facts.lost(*WORKLOAD_KINDS)
    for kind, field in FIELDS.items():
        for document in facts.all(kind):
            labels = _labels(document.resource, field)
            path: Path = ("spec", field[0])
            if labels and kind is PeerAuthentication and document.namespace == root:
                yield from findings_of(document, [_in_root(path, root)])
            elif labels and not unsure:
                yield from findings_of(document, _selects_nothing(facts, document, labels, path))
    for document in facts.all(UntypedResource):
        labels = selector_of(document) or {}
        if labels and not unsure:
            path = ("spec", FOREIGN_FIELDS[document.kind][0])
            yield from findings_of(document, _selects_nothing(facts, document, labels, path))


def selector_of(document: Document) -> Mapping[str, str] | None:
    """The labels by which a resource selects workloads, {} for all of them; None for kinds without a selector."""
    resource = document.resource
    if isinstance(resource, UntypedResource):
        foreign = FOREIGN_FIELDS.get(document.kind)
        found = resource.get("spec", *foreign) if foreign is not None else None
        return found if isinstance(found, Mapping) else None if foreign is None else {}
    field = FIELDS.get(type(resource))
    return None if field is None else _labels(resource, field)


def _labels(resource: Any, field: tuple[str, ...]) -> Mapping[str, str]:
    selector = getattr(resource, field[0])
    return getattr(selector, field[1]) if selector is not None else {}


def _selects_nothing(
    facts: AnalyzerContext, document: Document, labels: Mapping[str, str], path: Path
) -> Iterator[Problem]:
    far = isinstance(document.resource, (*FROM_ROOT_FOR_ALL, UntypedResource))
    known = facts.workloads
    space = document.namespace
    if far:
        there, found = known.knows(space), known.selected(space, labels)
    else:
        there, found = bool(known.by_namespace.get(space)), known.within(space, labels)
    if there and not found and not any(each.namespace == space or far for each in facts.pods.select(labels)):
        pairs = ", ".join(f"{key}={value}" for key, value in sorted(labels.items()))
        where = "any namespace" if far and space == facts.mesh.root_namespace else f"namespace {space}"
        yield meshd_problem(
            SELECTS_NOTHING,
            path,
            f"this has no effect: no known workload in {where} has the labels {pairs}; correct the labels, "
            "or remove the resource",
        )


def _in_root(path: Path, root: str) -> Problem:
    return meshd_problem(
        ROOT_SELECTOR,
        path,
        f"with a selector, this applies at most to workloads of {root}, not to the whole mesh: remove "
        "the selector for a mesh-wide rule, or move the resource to the workloads' namespace",
    )


def duplicate_peer_authentications(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds several PeerAuthentications of one scope. Only the oldest applies."""
    scopes: dict[tuple[str, tuple[tuple[str, str], ...]], list[Document]] = {}
    for document in facts.all(PeerAuthentication):
        labels = tuple(sorted(_labels(document.resource, FIELDS[PeerAuthentication]).items()))
        scopes.setdefault((document.namespace, labels), []).append(document)
    for documents in scopes.values():
        first, *others = sorted(documents, key=lambda each: each.seniority)
        for document in others:
            yield from findings_of(document, [_behind(first)])


def _behind(first: Document) -> Problem:
    return meshd_problem(
        BEHIND_AN_OLDER,
        ("metadata", "name"),
        f"this has no effect: PeerAuthentication {first.namespace}/{first.name} ({first.origin}) selects "
        "the same workloads and is older (or first by name), and only that one applies; merge the two",
        at_value=True,
    )


# Finds security policies that apply to no workload.

PROTECTS_NO_WORKLOAD: Final = "MD0068"

Expected: TypeAlias = dict[str, dict[tuple[str, ...], set[tuple[str, ...]]]]
"""Selectors of Services by namespace: the names of the labels, and all their values."""


def unprotected(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds policies for workloads that do not exist."""
    if not facts.workloads.by_namespace or facts.lost(*WORKLOAD_KINDS):
        return  # The workloads are unknown.
    expected: Expected = {} if facts.complete else _expected(facts)
    kinds = (PeerAuthentication, RequestAuthentication)
    for kind in kinds if facts.complete else (*kinds, AuthorizationPolicy):
        for document in facts.all(kind):
            yield from findings_of(document, _unprotected(facts, document, expected))


def _unprotected(facts: AnalyzerContext, document: Document, expected: Expected) -> Iterator[Problem]:
    policy: Any = document.resource
    if not isinstance(policy, PeerAuthentication) and (policy.targetRef is not None or policy.targetRefs):
        return
    labels = policy.selector.matchLabels if policy.selector is not None else {}
    space = document.namespace
    everywhere = space == facts.mesh.root_namespace
    if everywhere and (not labels or isinstance(policy, PeerAuthentication)):
        return
    if facts.complete and facts.workloads.knows(space):
        return
    if facts.workloads.selected(space, labels) or facts.pods.select(labels, None if everywhere else space):
        return
    if _awaited(expected, space, labels):
        return
    whom = f"no workload with {labels_text(labels)}" if labels else "no workload"
    where = "in any namespace" if everywhere else f"in namespace {space}"
    path = ("spec", "selector") if labels else ("metadata", "namespace")
    yield meshd_problem(
        PROTECTS_NO_WORKLOAD,
        path,
        f"this policy protects no workload: {whom} is known {where}; correct the policy, or move it to "
        "the namespace of its workloads",
    )


def _expected(facts: AnalyzerContext) -> Expected:
    found: Expected = {}
    for document in facts.all(Service):
        selector = sorted(document.resource.selector.items())
        if selector:
            names, values = zip(*selector, strict=True)
            found.setdefault(document.namespace, {}).setdefault(names, set()).add(values)
    return found


def _awaited(expected: Expected, namespace: str, labels: Mapping[str, str]) -> bool:
    """Whether some Service expects workloads to which a policy may apply: its selector does not contradict the policy's."""
    return any(
        not names <= labels.keys() or tuple(labels[name] for name in ordered) in values
        for ordered, values in expected.get(namespace, {}).items()
        for names in (set(ordered),)
    )
