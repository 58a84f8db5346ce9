"""EnvoyFilters whose patches have no effect or depend on the order in which they are applied. Pure.

Source: Istio's ``analyzers/envoyfilter``, and its page about IST0178.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of, findings_of, for_each
from meshd.config.kinds.fields import look_up, look_up_list
from meshd.config.kinds.problems import Level, Problem, with_paths
from meshd.config.kinds.registry import NETWORKING
from meshd.config.kinds.security import AuthorizationPolicy
from meshd.config.model.codes import Code
from meshd.config.model.findings import Finding
from meshd.config.model.patches.patch import patches_of
from meshd.config.model.patches.versions import depends_on_release
from meshd.config.model.resource import target_refs
from meshd.config.yaml.document import Document, Path

RELATIVE_OPERATION: Final = Code(
    "IST0151",
    "EnvoyFilterUsesRelativeOperation",
    Level.WARNING,
    "An EnvoyFilter patch is relative to other patches, but their order is not defined.",
    "Set priority, or use INSERT_FIRST or ADD.",
)
INVALID_REPLACE: Final = Code(
    "IST0152",
    "EnvoyFilterUsesReplaceOperationIncorrectly",
    Level.ERROR,
    "An EnvoyFilter uses REPLACE for a part that does not support it.",
    "Use MERGE, or REMOVE and ADD.",
)
INVALID_ADD: Final = Code(
    "IST0153",
    "EnvoyFilterUsesAddOperationIncorrectly",
    Level.ERROR,
    "An EnvoyFilter uses ADD for a part that does not support it. The patch is ignored.",
    "Use MERGE.",
)
INVALID_REMOVE: Final = Code(
    "IST0154",
    "EnvoyFilterUsesRemoveOperationIncorrectly",
    Level.ERROR,
    "An EnvoyFilter uses REMOVE for a part that does not support it. The patch is ignored.",
    "Change the part with MERGE.",
)
RELATIVE_WITH_VERSION: Final = Code(
    "IST0155",
    "EnvoyFilterUsesRelativeOperationWithProxyVersion",
    Level.WARNING,
    "A relative patch without a priority changes a filter that another patch changes only for some proxy versions.",
    "Set priority, or use INSERT_FIRST or ADD.",
)
CLEARS_ROUTE: Final = Code(
    "IST0178",
    "EnvoyFilterMayClearRouteCache",
    Level.WARNING,
    "An EnvoyFilter adds a filter to gateways, and an AuthorizationPolicy applies to an HTTPRoute. The filter may "
    "move a request to another route after authorization.",
    "Use a filter that does not change the parts of a request that decide its route, or apply the policy to the "
    "Gateway.",
)
VERSION_IGNORED: Final = Code(
    "MD0168",
    "ProxyVersionIgnored",
    Level.WARNING,
    "An EnvoyFilter patch is only for some Istio releases. meshd has no Istio version, and applies the patch "
    "even if your Istio did not.",
    "Delete the patches that your release of Istio does not apply, and remove proxyVersion from the others.",
    only_unsupported=True,
)
TLS_WITHOUT_TLS: Final = Code(
    "MD0172",
    "TlsPatchForPlainText",
    Level.WARNING,
    "An EnvoyFilter patch with tls_params also matches filter chains without TLS. Istio gives them TLS without a "
    "certificate, so Envoy rejects their listener. meshd does not change them, and serves plaintext.",
    "Match only the ports with TLS, or set filterChain.transportProtocol to tls.",
)


ROUTE_TARGETS: Final = frozenset({"ROUTE_CONFIGURATION", "HTTP_ROUTE"})
REPLACEABLE_TARGETS: Final = frozenset({"HTTP_FILTER", "NETWORK_FILTER", "VIRTUAL_HOST"})

ADD_OPERATIONS: Final = frozenset({"ADD", "INSERT_FIRST", "INSERT_BEFORE", "INSERT_AFTER"})
SIDECAR_CONTEXTS: Final = frozenset({"SIDECAR_INBOUND", "SIDECAR_OUTBOUND"})


@analyzer(
    "envoyfilter.EnvoyPatchAnalyzer",
    "patches of EnvoyFilters have an effect that does not depend on their order",
    RELATIVE_OPERATION,
    INVALID_REPLACE,
    INVALID_ADD,
    INVALID_REMOVE,
    RELATIVE_WITH_VERSION,
)
def check_patches(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds operations that have no effect on their target, and relative operations without a priority."""
    versioned: set[tuple[str, str]] = set()
    # In the order in which they are written. Otherwise invalid resources would come last.
    for document in sorted(context.kind("EnvoyFilter", NETWORKING), key=lambda each: each.origin):
        yield from findings_of(document, _patch_problems(document, versioned))


def _config_patches(document: Document) -> Iterator[tuple[Path, Any]]:
    return with_paths(look_up_list(document.resource.get("spec", "configPatches")), "spec", "configPatches")


def _patch_problems(document: Document, versioned: set[tuple[str, str]]) -> Iterator[Problem]:
    """``versioned``: names of filters that an earlier patch changes for one proxy version only."""
    for path, patch in _config_patches(document):
        if look_up(patch, "patch") is None:
            return
        name = _filter_name(patch)
        yield from _check_operation(document, patch, path, versioned=name in versioned)
        if look_up(patch, "match", "proxy", "proxyVersion"):
            versioned.add(name)


def _filter_name(patch: Any) -> tuple[str, str]:
    """The filter that a patch changes: the name that it writes, or else the name that it matches.

    Istio treats a written name and a matched name as different.
    """
    value = look_up(patch, "patch", "value")
    written = look_up(value, "name")
    if written is not None:
        return str(written), ""
    name = look_up(patch, "match", "listener", "filterChain", "filter", "name") if value else None
    return "", str(name or "")


def _check_operation(document: Document, patch: Any, path: Path, *, versioned: bool) -> Iterator[Problem]:
    operation, target = look_up(patch, "patch", "operation"), look_up(patch, "applyTo")
    path = (*path, "patch", "operation")
    match operation:
        case "ADD":
            if target in ROUTE_TARGETS:
                yield INVALID_ADD.problem(
                    path, "ADD has no effect for ROUTE_CONFIGURATION and HTTP_ROUTE: use MERGE", at_value=True
                )
            return
        case "REMOVE":
            if target in ROUTE_TARGETS:
                yield INVALID_REMOVE.problem(
                    path, "REMOVE has no effect for ROUTE_CONFIGURATION and HTTP_ROUTE: use MERGE", at_value=True
                )
                return
        case "REPLACE":
            if target not in REPLACEABLE_TARGETS:
                message = "REPLACE has an effect only for HTTP_FILTER, NETWORK_FILTER and VIRTUAL_HOST: use MERGE"
                yield INVALID_REPLACE.problem(path, message, at_value=True)
                return
        case "INSERT_BEFORE" | "INSERT_AFTER":
            pass
        case _:
            return
    if document.resource.get("spec", "priority"):
        return
    if versioned:
        message = (
            "this relative operation has no priority, and other patches change the same filter for some proxy versions"
        )
        yield RELATIVE_WITH_VERSION.problem(path, f"{message}: it may not be applied during an upgrade")
    else:
        message = "this relative operation has no priority, so its effect depends on the order of the EnvoyFilters"
        yield RELATIVE_OPERATION.problem(path, f"{message}: set spec.priority, or use INSERT_FIRST or ADD")


@analyzer(
    "envoyfilter.ProxyVersionAnalyzer", "patches of EnvoyFilters do not depend on a release of Istio", VERSION_IGNORED
)
@for_each("EnvoyFilter")
def check_proxy_versions(_context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds the patches whose effect in Istio depends on its release."""
    if not any(map(depends_on_release, patches_of(document))):
        return
    from meshd.config.model.patches.translation import translate

    translation = translate(document)
    message = (
        "meshd has no Istio version, so it applies this patch unless a copy for a later release replaces its "
        "filter: delete the patch if your Istio does not apply it, or else remove proxyVersion"
    )
    for each in translation.patches:
        if (each.effects or translation.unsupported) and depends_on_release(each.patch):
            yield VERSION_IGNORED.problem((*each.patch.path, "match", "proxy", "proxyVersion"), message)


@analyzer("meshd.TlsPatches", "patches with TLS settings match only TLS", TLS_WITHOUT_TLS)
def check_tls_patches(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds the patches with TLS settings that match plain text."""
    servers = (server for each in context.mesh.gateways for server in each.resource.servers)
    ports = {each.port.number for each in servers if each.port.protocol.upper() not in ("HTTPS", "TLS")}
    for document in context.kind("EnvoyFilter", NETWORKING):
        for path, patch in _config_patches(document):
            listener = look_up(patch, "match", "listener")
            if look_up(patch, "applyTo") != "FILTER_CHAIN" or not look_up(patch, "patch", "value", "transport_socket"):
                continue
            if (
                look_up(listener, "filterChain", "sni")
                or look_up(listener, "filterChain", "transportProtocol") == "tls"
            ):
                continue
            port = look_up(listener, "portNumber")
            # Istio's gateways listen at 8080 for the port 80. Sidecars have filter chains for plain text at each port.
            is_plain = any(each == port or (each, port) == (80, 8080) or not port for each in ports)
            if is_plain or look_up(patch, "match", "context") != "GATEWAY":
                message = "this patch also matches plaintext filter chains: Istio breaks such a listener, but meshd serves it without TLS; match only the TLS ports"
                yield finding_of(document, TLS_WITHOUT_TLS.problem(path, message))


@analyzer(
    "envoyfilter.RouteCacheAnalyzer",
    "no filter of an EnvoyFilter can move requests past the policies of a route",
    CLEARS_ROUTE,
)
def check_route_caches(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds filters for gateways that can move a request to another route, past the policies of its route."""
    policy = next((each for each in context.all(AuthorizationPolicy) if _is_for_route(each.resource)), None)
    if policy is None:
        return
    message = (
        "this filter may change a request so that it takes a different route from the one for which "
        f"{policy.key} authorized it"
    )
    for document in context.kind("EnvoyFilter", NETWORKING):
        for path, patch in _config_patches(document):
            added = (
                look_up(patch, "applyTo") == "HTTP_FILTER" and look_up(patch, "patch", "operation") in ADD_OPERATIONS
            )
            if added and look_up(patch, "match", "context") not in SIDECAR_CONTEXTS:
                yield finding_of(document, CLEARS_ROUTE.problem(path, message))
                break


def _is_for_route(policy: AuthorizationPolicy) -> bool:
    return any(target.kind == "HTTPRoute" for target in target_refs(policy))
