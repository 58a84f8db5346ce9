"""Istio's requirements for the Gateway API: policies with ``targetRefs``, and recent definitions. Pure.

Source: Istio's ``analyzers/k8sgateway`` and ``istioctl/pkg/precheck``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of
from meshd.config.kinds.fields import UntypedResource, look_up
from meshd.config.kinds.problems import error, warning
from meshd.config.kinds.registry import EXTENSIONS, GATEWAY_API
from meshd.config.kinds.security import AuthorizationPolicy, RequestAuthentication
from meshd.config.kinds.telemetry import Telemetry
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document

INEFFECTIVE_SELECTOR = "IST0166"
OLD_DEFINITION = "IST0176"
UNSUPPORTED_VERSION = "IST0156"
SOON_UNSUPPORTED = "IST0172"

READ_AS_BETA: Final = frozenset({"Gateway", "GatewayClass", "HTTPRoute", "ReferenceGrant"})
STABLE: Final = frozenset({"Gateway", "GatewayClass", "HTTPRoute", "GRPCRoute"})

GATEWAY_NAME: Final = "gateway.networking.k8s.io/gateway-name"
"""Label of the pods that belong to a Gateway of the Gateway API."""
BUNDLE_VERSION: Final = "gateway.networking.k8s.io/bundle-version"

MINIMUM: Final = {
    "backendtlspolicies.gateway.networking.k8s.io": (1, 4, 0),
    "grpcroutes.gateway.networking.k8s.io": (1, 1, 0),
    "tcproutes.gateway.networking.k8s.io": (1, 6, 0),
    "tlsroutes.gateway.networking.k8s.io": (1, 5, 0),
}
"""The oldest release of the Gateway API whose definitions Istio reads."""

_VERSION: Final = re.compile(r"v?(\d+)(?:\.(\d+))?(?:\.(\d+))?(?:[-+].*)?")


def selectors(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds policies that select the pods of a Gateway by label. Only ``targetRefs`` has an effect for them."""
    pods: dict[str, list[Mapping[str, str]]] = {}
    for known in facts.pods.everything:
        if GATEWAY_NAME in known.labels:
            pods.setdefault(known.namespace, []).append(known.labels)
    if not pods:
        return
    policies = [
        document for kind in (AuthorizationPolicy, RequestAuthentication, Telemetry) for document in facts.all(kind)
    ]
    for document in (*policies, *facts.kind("WasmPlugin", EXTENSIONS)):
        selector = _selector(document)
        if selector is None:
            continue
        met = {each[GATEWAY_NAME] for each in pods.get(document.namespace, ()) if selects(selector.items(), each)}
        for gateway in sorted(met):
            message = f"a selector has no effect on the Gateway {gateway} of the Gateway API: use targetRefs"
            yield from findings_of(document, (warning(("spec", "selector"), message, code=INEFFECTIVE_SELECTOR),))


def _selector(document: Document) -> Mapping[str, str] | None:
    """The selector of a policy; None if it has none or uses ``targetRefs``."""
    resource: Any = document.resource
    if isinstance(resource, UntypedResource):
        if resource.get("spec", "targetRef") or resource.get("spec", "targetRefs"):
            return None
        labels = resource.get("spec", "selector", "matchLabels")
        return labels if isinstance(labels, Mapping) else None
    if resource.targetRef is not None or resource.targetRefs or resource.selector is None:
        return None
    found: Mapping[str, str] = resource.selector.matchLabels
    return found


def definitions(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds definitions of the Gateway API that are too old for Istio."""
    for document in facts.kind("CustomResourceDefinition", "apiextensions.k8s.io"):
        minimum = MINIMUM.get(document.name)
        installed = _VERSION.fullmatch(document.annotations.get(BUNDLE_VERSION, ""))
        if minimum is None or installed is None:
            continue
        if tuple(int(part or 0) for part in installed.groups()) < minimum:
            needed = ".".join(str(part) for part in minimum)
            message = (
                f"the installed release is {installed.group()}, but Istio needs v{needed} or later: upgrade the "
                "Gateway API"
            )
            path = ("metadata", "annotations", BUNDLE_VERSION)
            yield from findings_of(document, (warning(path, message, at_value=True, code=OLD_DEFINITION),))


def versions(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds definitions of the Gateway API that lack the versions that Istio reads."""
    for document in facts.kind("CustomResourceDefinition", "apiextensions.k8s.io"):
        definition: UntypedResource = document.resource
        if definition.get("spec", "group") != GATEWAY_API:
            continue
        kind, listed = definition.get("spec", "names", "kind"), definition.get("spec", "versions")
        served = {look_up(each, "name") for each in listed or () if look_up(each, "served")}
        has = ", ".join(sorted(str(each) for each in served)) or "none"
        if kind in READ_AS_BETA and "v1beta1" not in served:
            why = (
                f"{kind} is available as {has}, but Istio reads v1beta1: install a release of the Gateway API "
                "that has it"
            )
            yield from findings_of(document, (error(("spec", "versions"), why, code=UNSUPPORTED_VERSION),))
        if kind in STABLE and "v1" not in served:
            why = f"{kind} is available as {has}, but later releases of Istio read only v1: upgrade the Gateway API"
            yield from findings_of(document, (warning(("spec", "versions"), why, code=SOON_UNSUPPORTED),))
