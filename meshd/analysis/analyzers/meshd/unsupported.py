"""Reports configuration that meshd cannot carry out (``config/model/unsupported``), and workloads in ambient mode. Pure."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Mapping
from itertools import compress
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, findings_of, for_each
from meshd.analysis.analyzers.index import WORKLOAD_KINDS
from meshd.analysis.analyzers.istio.injection import (
    IGNORED_NAMESPACES,
    in_mesh,
    is_ambient_namespace,
    relies_on_ambient,
)
from meshd.analysis.analyzers.meshd.envoy import NEEDS_ENVOY, with_envoy
from meshd.config.kinds.gateway_api.routes import GRPCRoute, HTTPRoute
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import Level, Problem
from meshd.config.kinds.registry import CORE, DISCOVERY, INGRESS, NETWORKING
from meshd.config.kinds.security import AuthorizationPolicy
from meshd.config.model.ambient import SETTING
from meshd.config.model.codes import NOT_SUPPORTED, Code
from meshd.config.model.discovery.kubernetes import KnownWorkload, known_workload
from meshd.config.model.findings import Finding
from meshd.config.model.gateway_api.http_routes import unsupported_route_filters
from meshd.config.model.routing.ingress import controllers, nginx_controller, serves_ingress
from meshd.config.model.unsupported.ingress import unsupported_ingress_parts
from meshd.config.model.unsupported.parts import ACCEPT_UNENFORCED, UnsupportedPart, accepts_unenforced
from meshd.config.model.unsupported.policies import can_refuse, unsupported_pseudo_headers
from meshd.config.model.unsupported.search import unsupported_parts
from meshd.config.model.unsupported.targets import Targets, references_of
from meshd.config.yaml.document import Document, Key, Path
from meshd.protocol.messages.ambient import AMBIENT, DATAPLANE_MODE

NOT_ENFORCED: Final = Code(
    "MD0160",
    "ProtectionNotEnforced",
    Level.ERROR,
    "A resource could deny requests, but meshd cannot enforce it, such as an EnvoyFilter for authentication or an "
    "Ingress with the auth-url annotation. It fails closed: proxies deny all traffic that it selects.",
    "Replace it with a policy that meshd supports. If the traffic needs no protection, give the resource the annotation "
    '`meshd.dev/accept-unenforced: "true"`.',
    only_unsupported=True,
)
ACCEPTED: Final = Code(
    "MD0161",
    "LossAccepted",
    Level.INFO,
    "meshd cannot enforce a security setting, and the `meshd.dev/accept-unenforced` annotation lets it fail open.",
    only_unsupported=True,
)
AMBIENT_MODE: Final = Code(
    "MD0162",
    "AmbientMode",
    Level.ERROR,
    "A namespace or a pod has the label for Istio's ambient mode, but its pods have no proxy. They accept all "
    "callers, regardless of the policies.",
    "Set `ambientOnSidecars`, or give the namespace the label istio-injection=enabled. Then restart the pods. If Istio "
    'still serves them, add the annotation `meshd.dev/accept-unenforced: "true"`.',
    only_unsupported=True,
)


_ACCEPT_HINT: Final = f'add the annotation {ACCEPT_UNENFORCED}: "true"'


_SUPPORTED_KINDS: Final = frozenset(
    {
        *((CORE, kind) for kind in ("Service", "Pod", "Endpoints", "Secret")),
        *((NETWORKING, kind) for kind in ("DestinationRule", "ServiceEntry", "WorkloadEntry")),
        (DISCOVERY, "EndpointSlice"),
    }
)


@analyzer(
    "meshd.Unenforced",
    "meshd can enforce all configuration that could refuse a request",
    NOT_SUPPORTED,
    NOT_ENFORCED,
    ACCEPTED,
    NEEDS_ENVOY,
)
def unenforced(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds the unsupported parts of all resources."""
    yield from context.derived(_findings_of_other_kinds)
    converted, classes = context.mesh.nginx.unsupported, controllers(context.kind("IngressClass", INGRESS))
    for key in compress(converted, converted.values()):
        document = context.by_key[Key(INGRESS, "Ingress", *key)]
        yield from findings_of(document, (unsupported_problem(document, each) for each in converted[key]))
    config = context.mesh.config
    for document in context.by(may_be_unsupported).get(INGRESS):
        if (document.namespace, document.name) in converted or nginx_controller(document, classes, config):
            continue
        parts = unsupported_ingress_parts(document) if serves_ingress(document, classes, config) else ()
        yield from findings_of(document, (unsupported_problem(document, each) for each in parts))


def _parts_of_config_maps(context: AnalyzerContext) -> Mapping[tuple[str, str], tuple[UnsupportedPart, ...]]:
    return context.mesh.nginx.controller_unsupported


def _findings_of_other_kinds(context: AnalyzerContext) -> list[Finding]:
    """These are derived separately, so that a new Ingress does not check them again."""
    targets, findings = Targets(context.kind, context.mesh.config), list[Finding]()
    for document in context.by(may_be_unsupported).get():
        unsupported = unsupported_parts(document, targets)
        if isinstance(document.resource, ConfigMap):
            unsupported = context.derived(_parts_of_config_maps).get((document.namespace, document.name), ())
        elif isinstance(document.resource, VirtualService):
            unsupported = unsupported_pseudo_headers(document)
        elif document.kind in ("HTTPRoute", "GRPCRoute"):
            served = (document.kind, document.namespace, document.name) in targets.attachments.served_routes
            unsupported = unsupported_route_filters(document) if served else ()
        unsupported, others = with_envoy(document, unsupported, context, targets)
        findings += findings_of(document, (*(unsupported_problem(document, each) for each in unsupported), *others))
        if isinstance(document.resource, AuthorizationPolicy) and can_refuse(document):
            findings += findings_of(document, _experimental_conditions(document))
    return findings


def may_be_unsupported(document: Document) -> Iterable[Hashable]:
    """Leaves out the frequent documents that have nothing to report. Ingresses have a key of their own."""
    resource = document.resource
    if (document.key.group, document.kind) == (INGRESS, "Ingress"):
        return (INGRESS,) if any(unsupported_ingress_parts(document)) else ()
    if isinstance(resource, VirtualService):
        is_possible = any(unsupported_pseudo_headers(document))
    elif isinstance(resource, HTTPRoute | GRPCRoute):
        is_possible = any(unsupported_route_filters(document))
    elif isinstance(resource, AuthorizationPolicy):
        is_possible = bool(references_of(document)) or any(_experimental_conditions(document))
    else:
        is_possible = (document.key.group, document.kind) not in _SUPPORTED_KINDS
    return (None,) if is_possible else ()


def unsupported_problem(document: Document, part: UnsupportedPart) -> Problem:
    """The finding for an unsupported part."""
    if part.protects and not accepts_unenforced(document):
        hint = f"use {part.alternative} instead" if part.alternative else "remove it"
        message = (
            f"meshd cannot enforce {part.what}, which could deny requests, so proxies fail closed and refuse all traffic that it "
            f"selects: {hint}, or {_ACCEPT_HINT} to serve this traffic without it"
        )
        return NOT_ENFORCED.problem(part.path, message, summary=f"{part.what}: {hint}")
    if part.protects:
        code, summary = ACCEPTED, f"{part.what}, and serves the traffic without it, as {ACCEPT_UNENFORCED} allows"
    else:
        replacement = f"; use {part.alternative} instead" if part.alternative else ""
        code, summary = NOT_SUPPORTED, f"{part.what}: it has no effect{replacement}"
    return code.problem(
        part.path, f"meshd {'cannot enforce' if part.protects else 'does not support'} {summary}", summary=summary
    )


def _experimental_conditions(document: Document) -> Iterator[Problem]:
    """The compiler already makes the rules with such conditions refuse more."""
    for index, rule in enumerate(document.resource.rules):
        for position, condition in enumerate(rule.when):
            if condition.key.startswith("experimental."):
                yield (ACCEPTED if accepts_unenforced(document) else NOT_ENFORCED).problem(
                    ("spec", "rules", index, "when", position, "key"),
                    f"meshd cannot evaluate {condition.key}, so this rule fails closed for every request that the condition could affect",
                )


@analyzer("meshd.Ambient", "no workload relies on ambient mode", ACCEPTED, AMBIENT_MODE)
@for_each("Namespace", *WORKLOAD_KINDS)
def check_ambient_mode(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds namespaces and pods that rely on ambient mode, and therefore have no proxy."""
    workload = known_workload(document)
    if context.mesh.config.ambientOnSidecars:
        yield from () if workload is None else _missing_sidecar(context, document, workload)
    elif document.kind == "Namespace":
        if not document.key.group and is_ambient_namespace(document):
            yield _no_proxy_problem(document, ("metadata",), "the pods of this namespace")
    elif workload is not None and workload.labels.get(DATAPLANE_MODE) == AMBIENT and not workload.has_proxy:
        namespace = context.namespaces.get(workload.namespace)
        if not is_ambient_namespace(namespace) and (namespace is None or not in_mesh(workload, context)):
            yield _no_proxy_problem(document, (*workload.path[:-1], "metadata"), "these pods")


def _missing_sidecar(context: AnalyzerContext, document: Document, workload: KnownWorkload) -> Iterator[Problem]:
    """Finds pods that have no sidecar despite the setting."""
    if not relies_on_ambient(workload, context) or in_mesh(workload, context):
        return
    if workload.spec.get("hostNetwork") is True or workload.namespace in IGNORED_NAMESPACES:
        return  # Istio leaves these out of ambient mode too.
    path = (*workload.path[:-1], "metadata")
    cause = "these pods rely on ambient mode but have no sidecar, so no policy protects them"
    if accepts_unenforced(document) or accepts_unenforced(context.namespaces.get(workload.namespace, document)):
        yield ACCEPTED.problem(path, f"{cause}, as {ACCEPT_UNENFORCED} allows")
    else:
        hint = "install the chart with ambientOnSidecars=true, and restart them"
        yield AMBIENT_MODE.problem(path, f"{cause}: {hint}")


def _no_proxy_problem(document: Document, metadata: Path, pods: str) -> Problem:
    path = (*metadata, "labels", DATAPLANE_MODE)
    cause = f"meshd has no ambient mode, so {pods} have no proxy, and no policy protects them"
    if accepts_unenforced(document):
        return ACCEPTED.problem(path, f"{cause}, as {ACCEPT_UNENFORCED} allows")
    summary = f"{cause}: set {SETTING} or give the namespace the label istio-injection=enabled, and restart them"
    return AMBIENT_MODE.problem(path, f"{summary}; or {_ACCEPT_HINT}", summary=summary)
