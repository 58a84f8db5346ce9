"""AuthorizationPolicies, Sidecars and Telemetries: selectors without workloads, several resources for one workload, and unknown namespaces. Pure.

Source: Istio's ``analyzers/authz``, ``analyzers/sidecar`` and ``analyzers/telemetry``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, TypeAlias

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of, for_each
from meshd.analysis.analyzers.fields import field_values, policy_sources
from meshd.analysis.analyzers.istio.injection import in_mesh, is_ambient, is_ambient_namespace, relies_on_ambient
from meshd.analysis.analyzers.istio.virtual_services import NOT_FOUND
from meshd.config.kinds.networking.proxies import Sidecar
from meshd.config.kinds.problems import ANY_WORKLOAD, Level, MissingKind, MissingTarget, Problem
from meshd.config.kinds.security import AuthorizationPolicy
from meshd.config.kinds.telemetry import Telemetry
from meshd.config.model.codes import Code
from meshd.config.model.discovery.kubernetes import KnownWorkload, labels_text
from meshd.config.model.findings import Finding
from meshd.config.model.resource import selector_labels, target_refs
from meshd.config.yaml.document import Document, Path
from meshd.grouping import grouped

SIDECARS_FOR_ONE_WORKLOAD: Final = Code(
    "IST0110",
    "ConflictingSidecarWorkloadSelectors",
    Level.ERROR,
    "Several Sidecars select the same workload, but a workload can have only one.",
    "Change the selectors so that they select different workloads, or merge the Sidecars.",
)
SIDECARS_WITHOUT_SELECTOR: Final = Code(
    "IST0111",
    "MultipleSidecarsWithoutWorkloadSelectors",
    Level.ERROR,
    "A namespace has several Sidecars without a workloadSelector.",
    "Keep one, and add a workloadSelector to the others.",
)
NO_WORKLOADS: Final = Code(
    "IST0127",
    "NoMatchingWorkloadsFound",
    Level.WARNING,
    "An AuthorizationPolicy selects no known workload.",
    "Correct its selector or namespace, or also pass the files that contain the workloads.",
)
TELEMETRIES_FOR_ONE_WORKLOAD: Final = Code(
    "IST0159",
    "ConflictingTelemetryWorkloadSelectors",
    Level.ERROR,
    "Several Telemetries select the same workload, but a workload can have only one.",
    "Change the selectors so that they select different workloads, or merge the Telemetries.",
)
TELEMETRIES_WITHOUT_SELECTOR: Final = Code(
    "IST0160",
    "MultipleTelemetriesWithoutWorkloadSelectors",
    Level.ERROR,
    "A namespace has several Telemetries for all its workloads.",
    "Merge them, or add a selector to all but one.",
)
INEFFECTIVE: Final = Code(
    "IST0167",
    "IneffectivePolicy",
    Level.WARNING,
    "A Sidecar selects workloads that run in ambient mode, where it has no effect.",
    "Remove the Sidecar, or take the workloads out of ambient mode.",
)


@analyzer(
    "authz.AuthorizationPoliciesAnalyzer",
    "workloads and namespaces of AuthorizationPolicies exist",
    NOT_FOUND,
    NO_WORKLOADS,
    delayed=True,
)
@for_each(AuthorizationPolicy)
def check_authorization_policies(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds policies that select no workload, and namespaces that do not exist."""
    yield from _check_workloads(context, document)
    yield from _check_namespaces(context, document)


def _check_workloads(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    policy: AuthorizationPolicy = document.resource
    if target_refs(policy):
        return
    if not context.pods.has_any():
        return  # The workloads are unknown.
    mesh_wide = document.namespace == context.mesh.root_namespace
    if policy.selector is None and mesh_wide:
        return
    selector = selector_labels(policy)
    candidates = context.pods.select(selector, None if mesh_wide else document.namespace)
    if any(in_mesh(workload, context) or is_ambient(workload) for workload in candidates):
        return
    if context.selects_gateway(selector, None if mesh_wide else document.namespace):
        return
    scope = "any namespace" if mesh_wide else f"namespace {document.namespace}"
    condition = f" with the labels {labels_text(selector)}" if selector else ""
    path = ("spec", "selector") if policy.selector is not None else ("metadata", "namespace")
    yield NO_WORKLOADS.problem(
        path,
        f"no workload{condition} in {scope} is part of the mesh, so the policy has no effect",
        missing=ANY_WORKLOAD,
    )


def _check_namespaces(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    if not context.namespaces or not (context.in_files or context.pods.has_pods()):
        return  # The namespaces are unknown.
    for source_path, source in policy_sources(document.resource):
        for path, name in field_values(source, source_path, "namespaces", "notNamespaces"):
            if not context.in_files and context.workloads.has_any(name):
                continue  # Machines need no Namespace.
            if name not in context.namespaces and not any(
                _matches_namespace(name, each) for each in context.namespaces
            ):
                message = f'there is no namespace "{name}", so no caller matches it'
                yield NOT_FOUND.problem(
                    path, message, at_value=True, missing=MissingTarget(MissingKind.NAMESPACE, name)
                )


def _matches_namespace(pattern: str, namespace: str) -> bool:
    """Whether a namespace in a policy, such as ``*-prod`` or ``team-*``, matches this one."""
    if pattern == "*":
        return True
    if pattern.startswith("*"):
        return namespace.endswith(pattern[1:])
    if pattern.endswith("*"):
        return namespace.startswith(pattern[:-1])
    return namespace.lower() == pattern.lower()


Selection: TypeAlias = tuple[Document, Mapping[str, str]]
"""A resource and the labels of the workloads that it selects."""


@analyzer(
    "sidecar.SelectorAnalyzer",
    "each Sidecar selects a workload, no workload has two Sidecars, and a namespace has only one default",
    NOT_FOUND,
    SIDECARS_FOR_ONE_WORKLOAD,
    SIDECARS_WITHOUT_SELECTOR,
    INEFFECTIVE,
)
def check_sidecars(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds Sidecars that select no workload or the same workload, and several defaults of one namespace."""
    defaults: list[Document] = []
    selections: list[Selection] = []
    for document in context.all(Sidecar):
        selector = document.resource.workloadSelector
        if selector is not None and selector.labels:
            selections.append((document, selector.labels))
        elif is_ambient_namespace(context.namespaces.get(document.namespace)):
            message = "the Sidecar has no effect: the pods of its namespace run in ambient mode"
            yield finding_of(document, INEFFECTIVE.problem(("metadata", "name"), message))
        else:
            defaults.append(document)
    yield from _duplicate_defaults(defaults, SIDECARS_WITHOUT_SELECTOR)
    if context.in_files or context.is_delayed:
        yield from _check_sidecar_selectors(context, selections)


def _check_sidecar_selectors(context: AnalyzerContext, selections: Sequence[Selection]) -> Iterator[Finding]:
    yield from _unmatched_selectors(context, selections, ("spec", "workloadSelector"))
    ineffective: set[str] = set()
    for workload, documents in _documents_by_workload(context, selections):
        if is_ambient(workload) or (context.mesh.waypoints is not None and relies_on_ambient(workload, context)):
            for document in documents:
                if str(document.key) not in ineffective:
                    ineffective.add(str(document.key))
                    message = f"the Sidecar has no effect on {workload.name}, which runs in ambient mode"
                    yield finding_of(document, INEFFECTIVE.problem(("spec", "workloadSelector"), message))
        elif len(documents) > 1:
            yield from _conflict_findings(documents, workload, SIDECARS_FOR_ONE_WORKLOAD)


@analyzer(
    "telemetry.SelectorAnalyzer",
    "each Telemetry selects a workload, and no workload has two Telemetries",
    NOT_FOUND,
    TELEMETRIES_FOR_ONE_WORKLOAD,
    delayed=True,
)
def check_telemetries(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds Telemetries that select no workload or the same workload."""
    selections = [(each, labels) for each in context.all(Telemetry) if (labels := selector_labels(each.resource))]
    yield from _unmatched_selectors(context, selections, ("spec", "selector"))
    for workload, documents in _documents_by_workload(context, selections):
        if len(documents) > 1:
            yield from _conflict_findings(documents, workload, TELEMETRIES_FOR_ONE_WORKLOAD)


@analyzer(
    "telemetry.DefaultSelectorAnalyzer",
    "a namespace has only one Telemetry for all its workloads",
    TELEMETRIES_WITHOUT_SELECTOR,
)
def check_default_telemetries(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds several Telemetries for all workloads of one namespace."""
    defaults = [
        each for each in context.all(Telemetry) if each.resource.selector is None and not target_refs(each.resource)
    ]
    yield from _duplicate_defaults(defaults, TELEMETRIES_WITHOUT_SELECTOR)


def _unmatched_selectors(context: AnalyzerContext, selections: Iterable[Selection], path: Path) -> Iterator[Finding]:
    for document, selector in selections:
        if not context.pods.select(selector, document.namespace):
            message = f"no workload of namespace {document.namespace} has the labels {labels_text(selector)}"
            yield finding_of(document, NOT_FOUND.problem(path, message, at_value=True, missing=ANY_WORKLOAD))


def _documents_by_workload(
    context: AnalyzerContext, selections: Iterable[Selection]
) -> Iterable[tuple[KnownWorkload, list[Document]]]:
    """Every selected workload, with the resources that select it.

    A Deployment counts only if none of its pods are known.
    """
    by_workload: dict[int, tuple[KnownWorkload, list[Document]]] = {}
    for document, selector in selections:
        selected = context.pods.select(selector, document.namespace)
        pods = [workload for workload in selected if workload.is_pod]
        for workload in pods or selected:
            by_workload.setdefault(id(workload), (workload, []))[1].append(document)
    return by_workload.values()


def _conflict_findings(documents: Sequence[Document], workload: KnownWorkload, code: Code) -> Iterator[Finding]:
    names = ", ".join(sorted(document.name for document in documents))
    message = f"{names} in namespace {workload.namespace} all select the workload {workload.name}, but only one can apply: merge them, or change their selectors"
    for document in documents:
        yield finding_of(document, code.problem(("metadata", "name"), message))


def _duplicate_defaults(documents: Iterable[Document], code: Code) -> Iterator[Finding]:
    by_namespace = grouped((document.namespace, document) for document in documents)
    for namespace, defaults in sorted(by_namespace.items()):
        if len(defaults) > 1:
            names = ", ".join(sorted(document.name for document in defaults))
            message = f"{names} in namespace {namespace} have no selector, but only one can apply to all workloads: merge them"
            for document in defaults:
                yield finding_of(document, code.problem(("metadata", "name"), message))
