"""Istio's requirements for the Gateway API: policies with ``targetRefs``, and recent definitions. Pure.

Source: Istio's ``analyzers/k8sgateway`` and ``istioctl/pkg/precheck``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, for_each
from meshd.config.kinds.fields import UntypedResource, look_up
from meshd.config.kinds.problems import Level, Problem
from meshd.config.kinds.registry import EXTENSIONS, GATEWAY_API
from meshd.config.kinds.security import AuthorizationPolicy, RequestAuthentication
from meshd.config.kinds.telemetry import Telemetry
from meshd.config.model.codes import Code
from meshd.config.model.discovery.kubernetes import known_workload
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME
from meshd.config.model.resource import target_refs
from meshd.config.yaml.document import Document

UNSUPPORTED_VERSION: Final = Code(
    "IST0156",
    "UnsupportedGatewayAPIVersion",
    Level.ERROR,
    "An installed Gateway API CRD lacks the version that Istio reads. This analysis runs only on request (--analyzer).",
    "Install a newer release of the Gateway API CRDs.",
)
INEFFECTIVE_SELECTOR: Final = Code(
    "IST0166",
    "IneffectiveSelector",
    Level.WARNING,
    "A policy selects the pods of a Gateway of the Gateway API by labels. This has no effect.",
    "Use targetRefs.",
)
SOON_UNSUPPORTED: Final = Code(
    "IST0172",
    "FutureUnsupportedGatewayAPIVersion",
    Level.WARNING,
    "An installed Gateway API CRD lacks the version that later releases of Istio read. This analysis "
    "runs only on request (--analyzer).",
    "Install a newer release of the Gateway API CRDs before you upgrade Istio.",
)
OLD_DEFINITION: Final = Code(
    "IST0176",
    "GatewayAPICRDVersionBelowMinimum",
    Level.WARNING,
    "An installed Gateway API CRD belongs to a release that Istio does not read.",
    "Install a newer release of the Gateway API CRDs.",
)


BETA_KINDS: Final = frozenset({"Gateway", "GatewayClass", "HTTPRoute", "ReferenceGrant"})
STABLE_KINDS: Final = frozenset({"Gateway", "GatewayClass", "HTTPRoute", "GRPCRoute"})

BUNDLE_VERSION: Final = "gateway.networking.k8s.io/bundle-version"

MIN_CRD_VERSIONS: Final = {
    "backendtlspolicies.gateway.networking.k8s.io": (1, 4, 0),
    "grpcroutes.gateway.networking.k8s.io": (1, 1, 0),
    "tcproutes.gateway.networking.k8s.io": (1, 6, 0),
    "tlsroutes.gateway.networking.k8s.io": (1, 5, 0),
}
"""The oldest release of the Gateway API whose definitions Istio reads."""

_VERSION: Final = re.compile(r"v?(\d+)(?:\.(\d+))?(?:\.(\d+))?(?:[-+].*)?")


@analyzer(
    "k8sgateway.SelectorAnalyzer", "policies select Gateways of the Gateway API by targetRefs", INEFFECTIVE_SELECTOR
)
@for_each(AuthorizationPolicy, RequestAuthentication, Telemetry, "WasmPlugin")
def check_selectors(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds policies that select the pods of a Gateway by label. Only ``targetRefs`` has an effect for them."""
    is_wasm_plugin = (document.key.group, document.kind) == (EXTENSIONS, "WasmPlugin")
    is_foreign = isinstance(document.resource, UntypedResource) and not is_wasm_plugin
    if (
        is_foreign
        or not context.by(_gateway_pod_namespaces).has(document.namespace)
        or (selector := _selector(document)) is None
    ):
        return
    selected = (each.labels for each in context.pods.select(selector, document.namespace))
    for gateway in sorted({labels[GATEWAY_NAME] for labels in selected if GATEWAY_NAME in labels}):
        message = f"a selector has no effect on the Gateway {gateway} of the Gateway API: use targetRefs"
        yield INEFFECTIVE_SELECTOR.problem(("spec", "selector"), message)


def _gateway_pod_namespaces(document: Document) -> Iterable[str]:
    workload = known_workload(document)
    return (document.namespace,) if workload is not None and GATEWAY_NAME in workload.labels else ()


def _selector(document: Document) -> Mapping[str, str] | None:
    """The selector of a policy; None if it has none or uses ``targetRefs``."""
    resource: Any = document.resource
    if isinstance(resource, UntypedResource):
        if resource.get("spec", "targetRef") or resource.get("spec", "targetRefs"):
            return None
        labels = resource.get("spec", "selector", "matchLabels")
        return labels if isinstance(labels, Mapping) else None
    if target_refs(resource) or resource.selector is None:
        return None
    found: Mapping[str, str] = resource.selector.matchLabels
    return found


@analyzer("k8sgateway.CRDVersionAnalyzer", "the installed Gateway API CRDs are new enough", OLD_DEFINITION)
@for_each("CustomResourceDefinition")
def outdated_crds(_context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds definitions of the Gateway API that are too old for Istio."""
    minimum = MIN_CRD_VERSIONS.get(document.name)
    installed = _VERSION.fullmatch(document.annotations.get(BUNDLE_VERSION, ""))
    if minimum and installed and tuple(int(part or 0) for part in installed.groups()) < minimum:
        needed = ".".join(str(part) for part in minimum)
        message = (
            f"the installed release is {installed.group()}, but Istio needs v{needed} or later: upgrade the Gateway API"
        )
        yield OLD_DEFINITION.problem(("metadata", "annotations", BUNDLE_VERSION), message, at_value=True)


@analyzer(
    "precheck.GatewayAPIVersions",
    "Gateway API CRDs have the versions that Istio reads",
    UNSUPPORTED_VERSION,
    SOON_UNSUPPORTED,
    on_request=True,
)
@for_each("CustomResourceDefinition")
def check_crd_versions(_context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds definitions of the Gateway API that lack the versions that Istio reads."""
    definition: UntypedResource = document.resource
    if definition.get("spec", "group") != GATEWAY_API:
        return
    kind, versions = definition.get("spec", "names", "kind"), definition.get("spec", "versions")
    served = {look_up(each, "name") for each in versions or () if look_up(each, "served")}
    available = ", ".join(sorted(str(each) for each in served)) or "none"
    if kind in BETA_KINDS and "v1beta1" not in served:
        reason = (
            f"{kind} is available as {available}, but Istio reads v1beta1: install a release of the Gateway API "
            "that has it"
        )
        yield UNSUPPORTED_VERSION.problem(("spec", "versions"), reason, at_value=True)
    if kind in STABLE_KINDS and "v1" not in served:
        reason = (
            f"{kind} is available as {available}, but later releases of Istio read only v1: upgrade the Gateway API"
        )
        yield SOON_UNSUPPORTED.problem(("spec", "versions"), reason)
