"""External authorizers of AuthorizationPolicies: workloads with several of them, and providers that are missing or not usable. Pure.

Source: Istio's ``pilot/pkg/security/authz`` (one external authorizer for each workload).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from meshd.analysis.analyzers.context import Analyzer, AnalyzerContext, finding_of
from meshd.config.kinds.problems import Level, Problem
from meshd.config.kinds.security import Action, AuthorizationPolicy
from meshd.config.model.codes import Code
from meshd.config.model.findings import Finding
from meshd.config.model.providers import unusable_provider_reason
from meshd.config.yaml.document import Document

SEVERAL_AUTHORIZERS: Final = Code(
    "MD0060",
    "SeveralAuthorizers",
    Level.WARNING,
    "Two policies set different external authorizers for the same workloads. These workloads deny every request that "
    "the policies match.",
    "Use one provider.",
)
NO_AUTHORIZER: Final = Code(
    "MD0097",
    "NobodyToAsk",
    Level.WARNING,
    "A policy with action CUSTOM denies every request that it matches, because its provider is not usable.",
    "Define the provider in the extensionProviders of MeshConfig, with an existing service.",
)


def authorizers(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds workloads with two external authorizers. Istio then denies all their requests."""
    custom = [each for each in context.all(AuthorizationPolicy) if _provider(each)]
    by_scope: dict[tuple[str, tuple[tuple[str, str], ...]], list[Document]] = {}
    for document in custom:
        by_scope.setdefault((document.namespace, _scope(document)), []).append(document)
    root = context.mesh.root_namespace
    for document in custom:
        space, labels = document.namespace, _scope(document)
        overlapping = [
            *by_scope.get((space, labels), ()),
            *(by_scope.get((space, ()), ()) if labels else ()),
            *(by_scope.get((root, ()), ()) if space != root else ()),
        ]
        others = sorted({f"{e.namespace}/{e.name}" for e in overlapping if _provider(e) != _provider(document)})
        if others:
            yield finding_of(document, _several(document, others))


def missing_authorizers(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds policies whose provider is not defined or not usable."""
    for document in context.all(AuthorizationPolicy):
        name = _provider(document)
        why = unusable_provider_reason(context.mesh, frozenset((name,))) if name else ""
        if why:
            message = f"every request that this policy matches is denied, because its provider is not usable: {why}"
            yield finding_of(document, NO_AUTHORIZER.problem(("spec", "provider"), message))


def _several(document: Document, others: list[str]) -> Problem:
    return SEVERAL_AUTHORIZERS.problem(
        ("spec", "provider"),
        f"its workloads deny every request that a CUSTOM policy matches: AuthorizationPolicy {', '.join(others)} uses "
        f'another provider than "{_provider(document)}" for them, but a workload can have only one; use the same',
    )


def _provider(document: Document) -> str:
    policy: AuthorizationPolicy = document.resource
    named = policy.provider.name if policy.provider is not None else ""
    return named if policy.action is Action.CUSTOM else ""


def _scope(document: Document) -> tuple[tuple[str, str], ...]:
    policy: AuthorizationPolicy = document.resource
    labels = policy.selector.matchLabels if policy.selector is not None else {}
    return tuple(sorted(labels.items()))


ANALYZERS: Final = (
    Analyzer("meshd.Authorizers", "each workload has one external authorizer", (SEVERAL_AUTHORIZERS,), authorizers),
    Analyzer("meshd.Providers", "external authorizers exist", (NO_AUTHORIZER,), missing_authorizers),
)
