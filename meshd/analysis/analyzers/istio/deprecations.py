"""Fields and providers that Istio has deprecated or removed. Pure.

Source: Istio's ``analyzers/deprecation`` and ``analyzers/telemetry/lightstep.go``.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, for_each
from meshd.config.kinds.networking.proxies import Sidecar
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import Level, Problem, with_paths
from meshd.config.kinds.telemetry import Telemetry
from meshd.config.model.codes import Code
from meshd.config.yaml.document import Document

DEPRECATED: Final = Code(
    "IST0002",
    "Deprecated",
    Level.WARNING,
    "A resource uses a field or kind that Istio has deprecated or removed.",
    "Use the replacement that the message names.",
)


REMOVED_KINDS = frozenset({"ClusterRbacConfig", "RbacConfig", "ServiceRole", "ServiceRoleBinding"})
"""Kinds of ``rbac.istio.io``."""


@analyzer("deprecation.FieldAnalyzer", "no resource uses features that Istio has removed or deprecated", DEPRECATED)
@for_each(VirtualService, Sidecar, "CustomResourceDefinition")
def deprecated_fields(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds fields that have a replacement or no effect, and definitions of removed kinds."""
    if isinstance(document.resource, VirtualService):
        for index, route in enumerate(document.resource.http):
            if route.fault is not None and route.fault.delay is not None and route.fault.delay.percent:
                path = ("spec", "http", index, "fault", "delay", "percent")
                yield DEPRECATED.problem(path, "percent is deprecated: use percentage.value")
    elif isinstance(document.resource, Sidecar):
        policy = document.resource.outboundTrafficPolicy
        if policy is not None and policy.egressProxy is not None:
            yield DEPRECATED.problem(
                ("spec", "outboundTrafficPolicy", "egressProxy"), "egressProxy is deprecated and ignored"
            )
    # Istio checks these definitions only in a cluster.
    elif not context.in_files and document.key.group == "apiextensions.k8s.io":
        spec = document.resource
        kind = spec.get("spec", "names", "kind")
        if spec.get("spec", "group") == "rbac.istio.io" and kind in REMOVED_KINDS:
            message = f"the kind {kind} of rbac.istio.io no longer exists: use AuthorizationPolicy"
            yield DEPRECATED.problem(("spec", "names", "kind"), message)


@analyzer("telemetry.LightstepAnalyzer", "no Telemetry uses Lightstep's own tracing protocol", DEPRECATED)
@for_each(Telemetry)
def check_lightstep(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds tracing with Lightstep's own protocol."""
    providers = {each.name for each in context.mesh.config.extensionProviders if each.lightstep is not None}
    for index, tracing in enumerate(document.resource.tracing):
        for path, provider in with_paths(tracing.providers, "spec", "tracing", index, "providers"):
            if provider.name in providers:
                message = f'the provider "{provider.name}" uses lightstep, which no longer exists: use opentelemetry'
                yield DEPRECATED.problem(path, message)
