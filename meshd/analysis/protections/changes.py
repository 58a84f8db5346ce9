"""The findings about protections that a change of resources or of proxies causes. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from typing import Any

import attrs

from meshd.analysis.analyzers.index import destinations
from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.protections.coverage import CompiledProxies, Coverage, selects_proxy
from meshd.analysis.protections.findings import running_findings
from meshd.config.compiler.policies.selection import protections_of
from meshd.config.compiler.view import PolicyCandidates
from meshd.config.kinds.networking.proxies import Gateway
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import resolve
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import GATEWAY, ProxyAttributes, with_workload_group_labels
from meshd.config.yaml.document import Document
from meshd.errors import ConfigError
from meshd.incremental.persistent import difference


@attrs.frozen(eq=False)
class ProtectionReport:
    """The findings of a running mesh, with what the next analysis can reuse."""

    config: MeshConfiguration
    compiled: CompiledProxies
    findings: tuple[Finding, ...]


def next_coverage(
    earlier: ProtectionReport | None, documents: tuple[Document, ...], mesh: Mesh, proxies: tuple[ProxyAttributes, ...]
) -> Coverage:
    """The coverage of a running mesh."""
    if earlier is None:
        return Coverage(MeshConfiguration(documents, mesh, complete=True, proxies=proxies))
    config = earlier.config.changed(documents, mesh)
    config.proxies = proxies
    return Coverage(config, earlier.compiled)


def next_report(
    earlier: ProtectionReport | None, documents: tuple[Document, ...], mesh: Mesh, proxies: tuple[ProxyAttributes, ...]
) -> ProtectionReport:
    """Examines the policies that had a finding, and those that the changes since then can affect."""
    coverage = next_coverage(earlier, documents, mesh, proxies)
    policies = coverage.policies
    if earlier is not None and earlier.config.proxies:
        moved = set(earlier.config.proxies).symmetric_difference(proxies)
        namespaces = _affected_namespaces(coverage, earlier.config.documents, earlier.config.mesh)
        if namespaces is not None and not any(scope.kind == GATEWAY for scope in moved):
            namespaces.update(scope.namespace for scope in moved)
            reported = {finding.resource for finding in earlier.findings}
            policies = tuple(policy for policy in policies if policy.namespace in namespaces or str(policy) in reported)
    return ProtectionReport(coverage.config, coverage.compiled, running_findings(coverage, policies))


def _affected_namespaces(coverage: Coverage, before: tuple[Document, ...], old_mesh: Mesh) -> set[str] | None:
    """The namespaces whose policies may have other findings now; None for all."""
    mesh = coverage.mesh
    changed = [document for side in difference(before, coverage.config.documents) for document in side]
    namespaces = {document.name if document.kind == "Namespace" else document.namespace for document in changed}
    only_routing = all(isinstance(document.resource, Gateway | VirtualService) for document in changed)
    has_other_gateways = mesh.gateways != old_mesh.gateways
    if mesh.config != old_mesh.config:
        return None
    if not only_routing and (has_other_gateways or mesh.root_namespace in namespaces):
        return None
    if has_other_gateways:
        old = _coverage_before(coverage, before, old_mesh)
        if _gateway_proxies(old) != _gateway_proxies(coverage):
            return None
        published = old.published_hosts ^ coverage.published_hosts
        namespaces.update(service.namespace for host in published for service in mesh.by_host.get(host, ()))
    removed, added = difference(old_mesh.virtual_services, mesh.virtual_services)
    for routes in (*removed, *added):
        hosts = (resolve(target.host, routes.namespace) for _, target in destinations(routes.resource))
        namespaces.update(service.namespace for host in hosts for service in mesh.by_host.get(host, ()))
    namespaces.update(policy.namespace for gateway in coverage.gateways for policy in coverage.selecting(gateway))
    return namespaces | {mesh.root_namespace}


def _gateway_proxies(coverage: Coverage) -> object:
    """Which workloads are gateways. The findings of any policy may depend on that."""
    return coverage.gateway_selectors, [(proxy.scope, proxy.evidence) for proxy in coverage.gateways]


def _coverage_before(coverage: Coverage, before: tuple[Document, ...], old_mesh: Mesh) -> Coverage:
    return Coverage(coverage.config.changed(before, old_mesh), coverage.compiled)


def change_findings(coverage: Coverage, before: tuple[Document, ...], old_mesh: Mesh) -> tuple[Finding, ...]:
    """The findings that are new, or about a changed resource."""
    _, added = difference(before, coverage.config.documents)
    changed = {str(document.key) for document in added}
    namespaces = _affected_namespaces(coverage, before, old_mesh)
    affected = (policy for policy in coverage.policies if namespaces is None or policy.namespace in namespaces)
    findings = _warnings(running_findings(coverage, affected))
    others = {finding.resource for finding in findings} - changed
    if not others:
        return findings
    old = _coverage_before(coverage, before, old_mesh)
    old_findings = running_findings(old, (policy for policy in old.policies if str(policy) in others))
    existing = {(finding.code, finding.resource) for finding in old_findings if finding.resource in others}
    return tuple(finding for finding in findings if (finding.code, finding.resource) not in existing)


def admission_findings(
    document: Document, cluster: Sequence[Document], mesh: Mesh, proxies: tuple[ProxyAttributes, ...]
) -> list[Finding]:
    """The findings that one protection would have in the mesh of a cluster."""
    alone, resource = Mesh.of([document]), str(document.key)
    if not protections_of(alone):
        return []
    policies: dict[str, Any] = {
        field: (*(policy for policy in getattr(mesh, field) if str(policy) != resource), *getattr(alone, field))
        for field in attrs.fields_dict(PolicyCandidates)
    }
    config = MeshConfiguration((document, *cluster), attrs.evolve(mesh, **policies), complete=True, proxies=proxies)
    findings = running_findings(Coverage(config), protections_of(alone), with_patches=False)
    return [finding for finding in _warnings(findings) if finding.resource == resource]


def _warnings(findings: Iterable[Finding]) -> tuple[Finding, ...]:
    """The next change often settles an Info, such as that about a RequestAuthentication without a policy."""
    return tuple(finding for finding in findings if finding.level is not Level.INFO)


def without_restarting(
    findings: tuple[Finding, ...], mesh: Mesh, gone: Collection[ProxyAttributes]
) -> tuple[Finding, ...]:
    """The findings without those of the policies for proxies that have just stopped."""
    if not findings or not gone:
        return findings
    workloads = set()
    for scope in gone:
        with suppress(ConfigError):
            workloads.add((scope.namespace, with_workload_group_labels(scope, mesh.workload_groups).labels))
    resources = {finding.resource for finding in findings}
    waiting = {
        str(policy)
        for policy in protections_of(mesh)
        if str(policy) in resources
        and any(selects_proxy(policy, namespace, dict(labels), mesh.root_namespace) for namespace, labels in workloads)
    }
    return tuple(finding for finding in findings if finding.resource not in waiting)
