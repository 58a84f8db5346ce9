"""External authorizers of AuthorizationPolicies: workloads with several of them, and providers that are missing or not usable. Pure.

Source: Istio's ``pilot/pkg/security/authz`` (one external authorizer for each workload).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of, meshd_problem
from meshd.config.kinds.problems import Problem
from meshd.config.kinds.security import Action, AuthorizationPolicy
from meshd.config.model.findings import Finding
from meshd.config.model.providers import unusable_provider_reason
from meshd.config.yaml.document import Document

SEVERAL_AUTHORIZERS: Final = "MD0060"
NO_AUTHORIZER: Final = "MD0097"


def authorizers(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds workloads with two external authorizers. Istio then denies all their requests."""
    custom = [each for each in facts.all(AuthorizationPolicy) if _provider(each)]
    by_scope: dict[tuple[str, tuple[tuple[str, str], ...]], list[Document]] = {}
    for document in custom:
        by_scope.setdefault((document.namespace, _scope(document)), []).append(document)
    root = facts.mesh.root_namespace
    for document in custom:
        space, labels = document.namespace, _scope(document)
        rivals = [
            *by_scope.get((space, labels), ()),
            *(by_scope.get((space, ()), ()) if labels else ()),
            *(by_scope.get((root, ()), ()) if space != root else ()),
        ]
        others = sorted({f"{e.namespace}/{e.name}" for e in rivals if _provider(e) != _provider(document)})
        if others:
            yield from findings_of(document, [_several(document, others)])


def missing_authorizers(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds policies whose provider is not defined or not usable."""
    for document in facts.all(AuthorizationPolicy):
        name = _provider(document)
        why = unusable_provider_reason(facts.mesh, frozenset((name,))) if name else ""
        if why:
            message = f"every request that this policy matches is denied, because its provider is not usable: {why}"
            yield from findings_of(document, [meshd_problem(NO_AUTHORIZER, ("spec", "provider"), message)])


def _several(document: Document, others: list[str]) -> Problem:
    return meshd_problem(
        SEVERAL_AUTHORIZERS,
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
