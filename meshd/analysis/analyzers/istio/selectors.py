"""AuthorizationPolicies, Sidecars and Telemetries: selectors without workloads, several resources for one workload, and unknown namespaces. Pure.

Source: Istio's ``analyzers/authz``, ``analyzers/sidecar`` and ``analyzers/telemetry``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, TypeAlias

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of
from meshd.analysis.analyzers.istio.injection import in_mesh, is_ambient, is_ambient_namespace
from meshd.config.kinds.networking.proxies import Sidecar
from meshd.config.kinds.problems import Problem, error, warning
from meshd.config.kinds.security import AuthorizationPolicy
from meshd.config.kinds.telemetry import Telemetry
from meshd.config.model.discovery.kubernetes import KnownWorkload, labels_text
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document, Path

# Checks security policies: the workloads that they select, and the addresses from which istiod fetches keys.

NOT_FOUND = "IST0101"
NO_WORKLOADS = "IST0127"


def authorization(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds policies that select no workload, and namespaces that do not exist."""
    for document in facts.all(AuthorizationPolicy):
        yield from findings_of(document, _workloads(facts, document))
        yield from findings_of(document, _namespaces(facts, document))


def _workloads(facts: AnalyzerContext, document: Document) -> Iterator[Problem]:
    policy: AuthorizationPolicy = document.resource
    if policy.targetRef is not None or policy.targetRefs:
        return
    if all(known.document is None for known in facts.pods.everything):
        return  # The workloads are unknown.
    for_all = document.namespace == facts.mesh.root_namespace
    if policy.selector is None and for_all:
        return
    selector = policy.selector.matchLabels if policy.selector is not None else {}
    candidates = facts.pods.select(selector, None if for_all else document.namespace)
    if any(in_mesh(known, facts) or is_ambient(known) for known in candidates):
        return
    where = "the mesh" if for_all else f"namespace {document.namespace}"
    whom = f"with the labels {labels_text(selector)}" if selector else "at all"
    path = ("spec", "selector") if policy.selector is not None else ("metadata", "namespace")
    yield warning(
        path,
        f"no workload {whom} in {where} is part of the mesh, so the policy has no effect",
        code=NO_WORKLOADS,
    )


def _namespaces(facts: AnalyzerContext, document: Document) -> Iterator[Problem]:
    if not facts.namespaces:
        return  # The namespaces are unknown.
    policy: AuthorizationPolicy = document.resource
    for index, rule in enumerate(policy.rules):
        for at, each in enumerate(rule.from_):
            for field in ("namespaces", "notNamespaces") if each.source is not None else ():
                for place, name in enumerate(getattr(each.source, field)):
                    if not any(_means(name, namespace) for namespace in facts.namespaces):
                        path = ("spec", "rules", index, "from", at, "source", field, place)
                        yield error(path, f'there is no namespace "{name}", so no caller matches it', code=NOT_FOUND)


def _means(written: str, namespace: str) -> bool:
    """Whether a namespace in a policy, such as ``*-prod`` or ``team-*``, matches this one."""
    if written == "*":
        return True
    if written.startswith("*"):
        return namespace.endswith(written[1:])
    if written.endswith("*"):
        return namespace.startswith(written[:-1])
    return namespace.lower() == written.lower()


# Checks that each Sidecar and Telemetry selects a workload, and that no workload has two of them.

SIDECARS_FOR_ONE_WORKLOAD = "IST0110"
SIDECARS_WITHOUT_SELECTOR = "IST0111"

TELEMETRIES_FOR_ONE_WORKLOAD = "IST0159"
TELEMETRIES_WITHOUT_SELECTOR = "IST0160"
INEFFECTIVE = "IST0167"

Chosen: TypeAlias = tuple[Document, Mapping[str, str]]
"""A resource and the labels of the workloads that it selects."""


def sidecars(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds Sidecars that select no workload or the same workload, and several defaults of one namespace."""
    for_all: list[Document] = []
    chosen: list[Chosen] = []
    for document in facts.all(Sidecar):
        selector = document.resource.workloadSelector
        if selector is not None and selector.labels:
            chosen.append((document, selector.labels))
        elif is_ambient_namespace(facts.namespaces.get(document.namespace)):
            message = "the Sidecar has no effect: the pods of its namespace run in ambient mode, without sidecars"
            yield from findings_of(document, (warning(("metadata", "name"), message, code=INEFFECTIVE),))
        else:
            for_all.append(document)
    yield from _several(for_all, SIDECARS_WITHOUT_SELECTOR)
    if facts.complete:
        yield from _chosen_sidecars(facts, chosen)


def _chosen_sidecars(facts: AnalyzerContext, chosen: Sequence[Chosen]) -> Iterator[Finding]:
    yield from _missing(facts, chosen, ("spec", "workloadSelector"))
    ineffective: set[str] = set()
    for known, documents in _shared(facts, chosen):
        if is_ambient(known):
            for document in documents:
                if str(document.key) not in ineffective:
                    ineffective.add(str(document.key))
                    message = (
                        f"the Sidecar has no effect on {known.name}, which runs in ambient mode, without a sidecar"
                    )
                    yield from findings_of(
                        document, (warning(("spec", "workloadSelector"), message, code=INEFFECTIVE),)
                    )
        elif len(documents) > 1:
            yield from _conflict(documents, known, SIDECARS_FOR_ONE_WORKLOAD)


def telemetries(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds Telemetries that select no workload or the same workload."""
    chosen = [
        (document, document.resource.selector.matchLabels)
        for document in facts.all(Telemetry)
        if document.resource.selector is not None and document.resource.selector.matchLabels
    ]
    yield from _missing(facts, chosen, ("spec", "selector"))
    for known, documents in _shared(facts, chosen):
        if len(documents) > 1:
            yield from _conflict(documents, known, TELEMETRIES_FOR_ONE_WORKLOAD)


def default_telemetries(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds several Telemetries for all workloads of one namespace."""
    without = [
        each for each in facts.all(Telemetry) if each.resource.selector is None and not _has_target(each.resource)
    ]
    yield from _several(without, TELEMETRIES_WITHOUT_SELECTOR)


def _has_target(telemetry: Telemetry) -> bool:
    return telemetry.targetRef is not None or bool(telemetry.targetRefs)


def _missing(facts: AnalyzerContext, chosen: Iterable[Chosen], path: Path) -> Iterator[Finding]:
    for document, selector in chosen:
        if not facts.pods.select(selector, document.namespace):
            message = f"no workload of namespace {document.namespace} has the labels {labels_text(selector)}"
            yield from findings_of(document, (error(path, message, code=NOT_FOUND),))


def _shared(facts: AnalyzerContext, chosen: Iterable[Chosen]) -> Iterator[tuple[KnownWorkload, tuple[Document, ...]]]:
    """Every selected workload, with the resources that select it.

    A Deployment counts only if none of its pods are known.
    """
    found: dict[int, tuple[KnownWorkload, list[Document]]] = {}
    for document, selector in chosen:
        selected = facts.pods.select(selector, document.namespace)
        pods = [known for known in selected if known.is_pod]
        for known in pods or selected:
            found.setdefault(id(known), (known, []))[1].append(document)
    for known, documents in found.values():
        yield known, tuple(documents)


def _conflict(documents: Sequence[Document], known: KnownWorkload, code: str) -> Iterator[Finding]:
    names = ", ".join(sorted(document.name for document in documents))
    message = (
        f"{names} in namespace {known.namespace} all select the workload {known.name}, but only one of them can apply"
    )
    for document in documents:
        yield from findings_of(document, (error(("metadata", "name"), message, at_value=False, code=code),))


def _several(documents: Iterable[Document], code: str) -> Iterator[Finding]:
    by_namespace: dict[str, list[Any]] = {}
    for document in documents:
        by_namespace.setdefault(document.namespace, []).append(document)
    for namespace, found in sorted(by_namespace.items()):
        if len(found) > 1:
            names = ", ".join(sorted(document.name for document in found))
            message = (
                f"{names} in namespace {namespace} have no selector, but only one of them can apply to all workloads"
            )
            for document in found:
                yield from findings_of(document, (error(("metadata", "name"), message, at_value=False, code=code),))
