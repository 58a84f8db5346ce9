"""Fields and providers that Istio has deprecated or removed. Pure.

Source: Istio's ``analyzers/deprecation`` and ``analyzers/telemetry/lightstep.go``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of
from meshd.config.kinds.networking.proxies import Sidecar
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import Problem, warning
from meshd.config.kinds.telemetry import Telemetry
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document

DEPRECATED = "IST0002"

GONE = frozenset({"ClusterRbacConfig", "RbacConfig", "ServiceRole", "ServiceRoleBinding"})
"""Kinds of ``rbac.istio.io``."""


def deprecated_fields(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds fields that have a replacement or no effect, and definitions of removed kinds."""
    for document in facts.all(VirtualService):
        yield from findings_of(document, _percent(document))
    for document in facts.all(Sidecar):
        policy = document.resource.outboundTrafficPolicy
        if policy is not None and policy.egressProxy is not None:
            path = ("spec", "outboundTrafficPolicy", "egressProxy")
            yield from findings_of(document, (warning(path, "egressProxy is deprecated and ignored", code=DEPRECATED),))
    # Istio checks these definitions only in a cluster.
    for document in () if facts.complete else facts.kind("CustomResourceDefinition", "apiextensions.k8s.io"):
        spec = document.resource
        kind = spec.get("spec", "names", "kind")
        if spec.get("spec", "group") == "rbac.istio.io" and kind in GONE:
            message = f"the kind {kind} of rbac.istio.io no longer exists: use AuthorizationPolicy"
            yield from findings_of(document, (warning(("spec", "names", "kind"), message, code=DEPRECATED),))


def _percent(document: Document) -> Iterator[Problem]:
    for index, route in enumerate(document.resource.http):
        if route.fault is not None and route.fault.delay is not None and route.fault.delay.percent:
            path = ("spec", "http", index, "fault", "delay", "percent")
            yield warning(path, "percent is deprecated: use percentage.value", code=DEPRECATED)


def lightstep(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds tracing with Lightstep's own protocol."""
    providers = {each.name for each in facts.mesh.config.extensionProviders if each.lightstep is not None}
    for document in facts.all(Telemetry) if providers else ():
        for index, tracing in enumerate(document.resource.tracing):
            for at, provider in enumerate(tracing.providers):
                if provider.name in providers:
                    path = ("spec", "tracing", index, "providers", at)
                    message = (
                        f'the provider "{provider.name}" uses lightstep, which no longer exists: use opentelemetry'
                    )
                    yield from findings_of(document, (warning(path, message, code=DEPRECATED),))
