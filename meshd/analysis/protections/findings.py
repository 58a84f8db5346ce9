"""The findings about protections, for files, control planes and standalone proxies. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of
from meshd.analysis.analyzers.index import WORKLOAD_KINDS
from meshd.analysis.analyzers.meshd.authz import SERVICE_PORT
from meshd.analysis.analyzers.meshd.protections import PROTECTION_CODES, PROTECTS_NO_WORKLOAD, SELECTOR_CODES
from meshd.analysis.analyzers.suppression import without_suppressed_findings
from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.protections.coverage import Coverage, Evidence, Policy
from meshd.analysis.protections.gaps import GapCheck, restricts_traffic
from meshd.analysis.protections.rewrites import rewrite_problems
from meshd.analysis.protections.selectors import SelectorCheck
from meshd.config.compiler.policies.selection import protections_of
from meshd.config.kinds.problems import Problem
from meshd.config.kinds.security import PeerAuthentication
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.resource import selector_labels
from meshd.config.yaml.document import Document
from meshd.errors import ConfigError


@analyzer(
    "meshd.Protection", "each protection is in force, and no way leads around it", *PROTECTION_CODES, SERVICE_PORT
)
def check_protections(context: AnalyzerContext) -> Iterable[Finding]:
    """The findings of files. A resource with errors may be the missing workload or route."""
    unusable = {key.kind for key in (*context.unreadable_keys, *context.invalid)}
    if not protections_of(context.mesh) or not unusable.isdisjoint({*WORKLOAD_KINDS, "Gateway", "VirtualService"}):
        return ()
    config = MeshConfiguration(context.documents, context.mesh, proxies=context.registered_proxies)
    return _findings(Coverage(config), protections_of(context.mesh))


def running_findings(coverage: Coverage, policies: Iterable[Policy] | None = None) -> tuple[Finding, ...]:
    """The findings of a running mesh that no annotation suppresses, for all policies or for some."""
    findings = []
    for finding in _findings(coverage, coverage.policies if policies is None else policies):
        document = coverage.config.places.document(finding.resource)
        assert document is not None
        synonyms = SELECTOR_CODES if finding.code == PROTECTS_NO_WORKLOAD.code else ()
        forms = [finding, *(attrs.evolve(finding, code=code) for code in synonyms)]
        if len(without_suppressed_findings(forms, [document])) == len(forms):
            findings.append(finding)
    return tuple(findings)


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
    return running_findings(coverage, own + unused), tuple(map(str, own))


def _findings(coverage: Coverage, policies: Iterable[Policy]) -> Iterator[Finding]:
    for resource, problem in _problems(coverage, policies):
        document = coverage.config.places.document(resource)
        if document is not None and not document.stands_in:
            yield finding_of(document, problem)


def _problems(coverage: Coverage, policies: Iterable[Policy]) -> Iterator[tuple[str, Problem]]:
    selectors = SelectorCheck(coverage)
    for policy in policies:
        if policy.namespace == coverage.mesh.root_namespace and _is_default(policy):
            continue
        proxies, problem = coverage.selected(policy), None
        if not proxies:
            problem = selectors.problem(policy)
        elif restricts_traffic(policy):
            # The proxies report a rule that they cannot compile.
            with suppress(ConfigError):
                problem = GapCheck(coverage, policy, proxies).problem()
        if problem is not None:
            yield str(policy), problem
    with suppress(ConfigError):
        yield from rewrite_problems(coverage)


def _is_default(policy: Policy) -> bool:
    """Whether it sets the usual mode of mutual TLS, which other policies may replace everywhere."""
    return isinstance(policy.resource, PeerAuthentication) and not selector_labels(policy.resource)
