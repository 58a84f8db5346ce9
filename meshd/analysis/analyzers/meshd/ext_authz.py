"""External authorizers: workloads with several of them, and missing services of providers and EnvoyFilters. Pure.

Source: Istio's ``pilot/pkg/security/authz`` (one external authorizer for each workload).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of, for_each
from meshd.config.extensions.abc import ServiceCluster
from meshd.config.kinds.problems import Level, MissingKind, MissingTarget, Problem
from meshd.config.kinds.registry import NETWORKING
from meshd.config.kinds.security import Action, AuthorizationPolicy
from meshd.config.model.codes import Code
from meshd.config.model.findings import Finding
from meshd.config.model.patches.effects import AddedCluster, Insertion, Site
from meshd.config.model.patches.filters import lua
from meshd.config.model.providers import authorizer_errors, authorizer_of, find_service, unusable_provider_reason
from meshd.config.model.resource import selector_labels
from meshd.config.yaml.document import Document
from meshd.errors import ConfigError
from meshd.grouping import grouped
from meshd.protocol.snapshot.names import parse_cluster_name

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
NO_CLUSTER: Final = Code(
    "MD0170",
    "FilterClusterNotFound",
    Level.WARNING,
    "A filter of an EnvoyFilter calls a cluster that does not exist. The proxies refuse its requests; for a rate limit "
    "service, failure_mode_deny decides.",
    "Use the name `outbound|PORT||HOST` of an existing service, or add the cluster with a patch.",
)


@analyzer("meshd.Authorizers", "each workload has one external authorizer", SEVERAL_AUTHORIZERS)
def conflicting_authorizers(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds workloads with two external authorizers. Istio then denies all their requests."""
    custom = [each for each in context.all(AuthorizationPolicy) if _provider_name(each)]
    by_scope = grouped(((document.namespace, _selector_labels(document)), document) for document in custom)
    providers = {scope: grouped((_provider_name(each), each) for each in listed) for scope, listed in by_scope.items()}
    root = context.mesh.root_namespace
    for document in custom:
        namespace, labels, provider = document.namespace, _selector_labels(document), _provider_name(document)
        scopes = {(namespace, labels), (namespace, ()), (root, ())}
        rivals = (listed for scope in scopes for name, listed in providers.get(scope, {}).items() if name != provider)
        others = sorted({each.qualified_name for listed in rivals for each in listed})
        if others:
            message = (
                f"its workloads deny every request that a CUSTOM policy matches: AuthorizationPolicy {', '.join(others)} uses "
                f'a provider other than "{provider}" for them, but a workload can have only one; use the same provider'
            )
            yield finding_of(document, SEVERAL_AUTHORIZERS.problem(("spec", "provider"), message))


@analyzer("meshd.Providers", "external authorizers exist", NO_AUTHORIZER)
@for_each(AuthorizationPolicy)
def missing_authorizers(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds policies whose provider is not defined or not usable."""
    name = _provider_name(document)
    reason = unusable_provider_reason(context.mesh, frozenset((name,)), document.namespace) if name else ""
    if reason:
        summary = f"its provider is not usable: {reason}"
        message = f"every request that this policy matches is denied, because {summary}"
        yield NO_AUTHORIZER.problem(
            ("spec", "provider"), message, missing=_missing_part(context, name), summary=summary
        )


def _missing_part(context: AnalyzerContext, provider: str) -> MissingTarget | None:
    """The provider if it is not defined, or its host if no service has it."""
    match [authorizer_of(each) for each in context.mesh.config.extensionProviders if each.name == provider]:
        case []:
            return MissingTarget(MissingKind.PROVIDER, provider)
        case [authorizer] if authorizer is not None and not any(authorizer_errors(authorizer)):
            return context.missing_host(authorizer.service.rpartition("/")[2])
    return None


@analyzer("meshd.FilterClusters", "the clusters of filters in EnvoyFilters exist", NO_CLUSTER)
def missing_clusters(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds filters of EnvoyFilters whose authorizer, key server or rate limit service is not known."""
    envoy_filters = {each.resource: each for each in context.mesh.envoy_filters}
    effects = (effect for each in envoy_filters.values() for patch in each.patches for effect in patch.effects)
    added = {each.cluster.name for each in effects if isinstance(each, AddedCluster)}
    for document in context.kind("EnvoyFilter", NETWORKING):
        envoy_filter = envoy_filters.get(str(document.key))
        for each in () if envoy_filter is None else envoy_filter.patches:
            names = (name for effect in each.effects if isinstance(effect, Insertion) for name in _clusters_of(effect))
            for name in names:
                if name not in added and (reason := _missing_service(context, name, document.namespace)):
                    message = f"this filter cannot call the cluster {name}, because {reason}"
                    parts = parse_cluster_name(name)
                    missing = context.missing_host(parts.host) if parts else None
                    path = (*each.patch.path, "patch", "value")
                    yield finding_of(document, NO_CLUSTER.problem(path, message, missing=missing))


def _clusters_of(insertion: Insertion) -> Iterator[str]:
    """The clusters that a translator requests when it creates its filter."""
    names: dict[str, None] = {}

    def record(cluster: str | AddedCluster) -> ServiceCluster:
        if isinstance(cluster, str):
            names[cluster] = None
        return ServiceCluster("", "", (), (), ())

    # A script requests a cluster for each of its texts, because any of them could be a name.
    if insertion.translator is not None and insertion.translator is not lua.TRANSLATOR:
        site = Site("", 0, insertion.name, "", record)
        tuple(insertion.translator.build(insertion.settings, site))
    yield from names


def _missing_service(context: AnalyzerContext, cluster: str, namespace: str) -> str:
    parts = parse_cluster_name(cluster)
    if parts is None or parts.direction != "outbound" or not (parts.port.isascii() and parts.port.isdecimal()):
        return "no patch adds it, and its name does not have the form outbound|PORT||HOST"
    try:
        find_service(context.mesh, parts.host, int(parts.port[:6]), namespace)
    except ConfigError as error:
        return error.message
    return ""


def _provider_name(document: Document) -> str:
    policy: AuthorizationPolicy = document.resource
    name = policy.provider.name if policy.provider is not None else ""
    return name if policy.action is Action.CUSTOM else ""


def _selector_labels(document: Document) -> tuple[tuple[str, str], ...]:
    return tuple(sorted(selector_labels(document.resource).items()))
