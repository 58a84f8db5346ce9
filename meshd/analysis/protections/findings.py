"""The findings about protections, for files, control planes and standalone proxies. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, finding_of
from meshd.analysis.analyzers.meshd.protections import (
    PROTECTS_NO_WORKLOAD,
    SELECTOR_CODES,
    without_explained,
)
from meshd.analysis.analyzers.suppression import without_suppressed_findings
from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.protections.callers import caller_problems
from meshd.analysis.protections.coverage import Coverage, Evidence, KnownProxy, Policy
from meshd.analysis.protections.gaps import ACCESS_POLICY_KINDS, GapCheck, restricts_traffic
from meshd.analysis.protections.placement import find_misplaced, misplaced_finding
from meshd.analysis.protections.rewrites import rewrite_problems
from meshd.analysis.protections.routes import RouteCheck
from meshd.analysis.protections.rules import OpenRuleGroups, RuleCheck
from meshd.analysis.protections.selectors import SelectorCheck
from meshd.config.compiler.policies.selection import protections_of
from meshd.config.kinds.problems import Level, Problem
from meshd.config.kinds.security import PeerAuthentication
from meshd.config.model.findings import BYPASS_CODES, Finding
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.resource import selector_labels
from meshd.config.yaml.document import Document
from meshd.errors import ConfigError


def file_findings(context: AnalyzerContext) -> Iterator[Finding]:
    """The findings of files."""
    config = MeshConfiguration(context.documents, context.mesh, proxies=context.registered_proxies)
    return _findings(Coverage(config), protections_of(context.mesh))


def running_findings(
    coverage: Coverage, policies: Iterable[Policy] | None = None, *, with_patches: bool = True
) -> tuple[Finding, ...]:
    """The findings of a running mesh that no annotation suppresses, for all policies or for some."""
    findings = []
    for finding in _findings(coverage, coverage.policies if policies is None else policies, with_patches=with_patches):
        document = coverage.config.places.document(finding.resource)
        assert document is not None
        synonyms = SELECTOR_CODES if finding.code == PROTECTS_NO_WORKLOAD.code else ()
        forms = [finding, *(attrs.evolve(finding, code=code) for code in synonyms)]
        if len(without_suppressed_findings(forms, [document])) == len(forms):
            findings.append(finding)
    return tuple(findings)


def with_bypass_errors(findings: Iterable[Finding]) -> tuple[Finding, ...]:
    """The findings of what is in force. For files and plans, a bypass is a warning, because the rest may follow."""
    result = []
    for finding in findings:
        is_bypass = finding.code in BYPASS_CODES and finding.resource.partition(" ")[0] in ACCESS_POLICY_KINDS
        result.append(attrs.evolve(finding, level=Level.ERROR) if is_bypass else finding)
    return tuple(result)


def standalone_findings(
    documents: Iterable[Document], mesh: Mesh, scope: ProxyAttributes, *, has_identity: bool
) -> tuple[tuple[Finding, ...], tuple[str, ...]]:
    """The findings of a proxy that reads files, and the resources that select it.

    A policy for another workload of these files is left to that proxy.
    """
    coverage = Coverage(MeshConfiguration(tuple(documents), mesh, proxies=(scope,)), has_identities=has_identity)
    own, unused = [], []
    for policy in coverage.policies:
        selected = coverage.selected(policy)
        if any(proxy.evidence is Evidence.RUNNING for proxy in selected):
            own.append(policy)
        elif not selected:
            unused.append(policy)
    documents = coverage.config.documents
    misplaced = tuple(map(misplaced_finding, find_misplaced(documents, documents, (scope,))))
    others = without_explained(with_bypass_errors(running_findings(coverage, own + unused)), misplaced)
    return (*misplaced, *others), tuple(map(str, own))


def _findings(coverage: Coverage, policies: Iterable[Policy], *, with_patches: bool = True) -> Iterator[Finding]:
    for resource, problem in _problems(coverage, policies, with_patches=with_patches):
        document = coverage.config.places.document(resource)
        if document is not None and not document.stands_in:
            yield finding_of(document, problem)


def _problems(coverage: Coverage, policies: Iterable[Policy], *, with_patches: bool) -> Iterator[tuple[str, Problem]]:
    selectors = SelectorCheck(coverage)
    routes = RouteCheck(coverage)
    open_rules = OpenRuleGroups(coverage)
    for policy in policies:
        if policy.namespace == coverage.mesh.root_namespace and _is_default(policy):
            continue
        proxies = coverage.selected(policy)
        problems = (
            _problems_at(coverage, policy, proxies, routes, open_rules)
            if proxies
            else filter(None, [selectors.problem(policy)])
        )
        yield from ((str(policy), problem) for problem in (*problems, *caller_problems(coverage, policy)))
    for policy in coverage.mesh.egress_policies:
        yield from ((str(policy), problem) for problem in caller_problems(coverage, policy))
    with suppress(ConfigError):
        yield from rewrite_problems(coverage)
    if with_patches and coverage.mesh.envoy_filters:
        from meshd.analysis.protections.patches import patch_problems

        yield from patch_problems(coverage)


def _problems_at(
    coverage: Coverage, policy: Policy, proxies: Sequence[KnownProxy], routes: RouteCheck, open_rules: OpenRuleGroups
) -> list[Problem]:
    # The proxies report a rule that they cannot compile.
    with suppress(ConfigError):
        if restricts_traffic(policy):
            gap = GapCheck(coverage, policy, proxies, routes).problem()
            return [gap] if gap else [*RuleCheck(coverage, policy, proxies, open_rules).problems()]
    return []


def _is_default(policy: Policy) -> bool:
    """Whether it sets the usual mode of mutual TLS, which other policies may replace everywhere."""
    return isinstance(policy.resource, PeerAuthentication) and not selector_labels(policy.resource)
