"""Annotations of ingress-nginx without effect, and address lists that a client can pass. Pure."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Mapping
from typing import Any, Final, cast

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of, for_each
from meshd.analysis.analyzers.fields import (
    ingress_paths,
)
from meshd.analysis.analyzers.meshd.ingress import by_host_and_path, serving_controller
from meshd.analysis.analyzers.meshd.secrets import ENTRIES_MISSING, skipped_lines
from meshd.analysis.analyzers.typos import Names
from meshd.config.kinds.fields import TRUE, UntypedResource
from meshd.config.kinds.mesh.config import IngressNginxController
from meshd.config.kinds.problems import Level, Problem
from meshd.config.kinds.registry import INGRESS
from meshd.config.model.codes import Code
from meshd.config.model.findings import Finding
from meshd.config.model.secrets import PASSWORD_FILE, PASSWORD_MAP, password_file
from meshd.config.model.settings import ROOT_NAMESPACE
from meshd.config.model.unsupported.ingress import RefusalScope, annotation_scopes
from meshd.config.yaml.document import Document
from meshd.features.nginx.model.annotations import Annotations
from meshd.features.nginx.model.support import ANNOTATIONS
from meshd.features.nginx.model.unused import HOST_WIDE_ANNOTATIONS, ignored_by_canary, protects, unused_annotations
from meshd.protocol.snapshot.nginx import NginxLocation

ADDRESS_FROM_CLIENT: Final = Code(
    "MD0252",
    "AddressListTrustsClient",
    Level.WARNING,
    "An Ingress of ingress-nginx, or a policy of its gateway, checks the client's address, but the controller's "
    "settings accept `x-forwarded-for` from "
    "every sender. As with nginx, a client can pass the list by naming another address in this header.",
    "Set `proxy-real-ip-cidr` in the controller's ConfigMap to the addresses of your load balancers. Suppress the finding "
    "if they replace the header, or if the gateway has its own `numTrustedProxies`.",
)
OTHER_PREFIX: Final = Code(
    "MD0267",
    "AnnotationPrefixIgnored",
    Level.WARNING,
    "An Ingress of ingress-nginx has a protecting annotation with a prefix that its controller does not read, such as "
    "the old `ingress.kubernetes.io`. As with nginx, requests pass without this check.",
    "Use the prefix of the controller, which is `nginx.ingress.kubernetes.io` by default.",
)
UNUSED_ANNOTATION: Final = Code(
    "MD0268",
    "AnnotationWithoutEffect",
    Level.WARNING,
    "An annotation of an Ingress of ingress-nginx has no effect: its name is unknown, it needs another annotation, "
    "it is on a canary, or it only tunes nginx. The level is Info unless it is or resembles a security setting.",
    "Correct its name, add what the message names, or remove it.",
)
_NGINX_PREFIXES: Final = ("ingress.kubernetes.io", "nginx.ingress.kubernetes.io")
_KNOWN_ANNOTATIONS: Final = Names(ANNOTATIONS)


@analyzer("meshd.IngressPrefixes", "the controller of an Ingress reads its protecting annotations", OTHER_PREFIX)
@for_each("Ingress")
def ignored_annotations(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds protecting annotations that have no counterpart with the controller's prefix."""
    scopes = annotation_scopes(document.annotations) if document.key.group == INGRESS else ()
    names = [name for name, scope in scopes if scope is not RefusalScope.NOTHING and name.startswith(_NGINX_PREFIXES)]
    if not names:
        return
    controller = serving_controller(context, document)
    if controller is None:
        return
    for name in names:
        meant = f"{controller.annotationsPrefix}/{name.partition('/')[2]}"
        if meant not in document.annotations:
            message = f"the controller ignores {name}, so requests pass without this check; write {meant}"
            yield OTHER_PREFIX.problem(("metadata", "annotations", name), message)


@analyzer("meshd.IngressAnnotations", "the annotations of ingress-nginx have an effect", UNUSED_ANNOTATION)
@for_each("Ingress")
def annotations_without_effect(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds annotations with the controller's prefix that change nothing. For other classes, all are unsupported."""
    controller = serving_controller(context, document) if document.annotations else None
    if controller is None:
        return
    prefix = f"{controller.annotationsPrefix}/"
    declared = _declared(document, prefix)
    reasons = _lost_to_older_ingresses(context, document, controller)
    reasons |= unused_annotations(declared, controller, has_rules=bool(document.resource.get("spec", "rules")))
    for name, reason in sorted(reasons.items()):
        message = f"{prefix}{name} has no effect: {reason}"
        similar = _KNOWN_ANNOTATIONS.misspelt_as(name)
        if similar:
            message += f"; it knows {similar}"
        is_protection = protects(name, declared[name]) or protects(similar, declared[name])
        if is_protection and ignored_by_canary(name, declared):
            # Tools for canary releases copy all annotations, and those of the main Ingress apply to the canary too.
            is_protection = not _main_ingresses_have(context, document, prefix, name)
        level = Level.WARNING if is_protection else Level.INFO
        yield UNUSED_ANNOTATION.problem(("metadata", "annotations", prefix + name), message, level=level)


@analyzer("meshd.IngressPasswords", "the users in the auth-secret of an Ingress can log in", ENTRIES_MISSING)
@for_each("Ingress")
def unusable_passwords(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds the lines that gateways skip, in a Secret of the same namespace."""
    controller = serving_controller(context, document) if document.annotations else None
    if controller is None:
        return
    prefix = f"{controller.annotationsPrefix}/"
    declared = _declared(document, prefix)
    name = declared.get("auth-secret", "").removeprefix(f"{document.namespace}/")
    secret = context.secret(document.namespace, name) if declared.get("auth-type") == "basic" else None
    form = PASSWORD_MAP if declared.get("auth-secret-type") == "auth-map" else PASSWORD_FILE
    if secret is not None and (problem := skipped_lines(f"Secret {name}", password_file(secret, form))):
        yield ENTRIES_MISSING.problem(("metadata", "annotations", f"{prefix}auth-secret"), problem)


def _declared(document: Document, prefix: str) -> Mapping[str, str]:
    return Annotations(document, document.annotations, prefix, {}).declared


def _main_ingresses_have(context: AnalyzerContext, canary: Document, prefix: str, name: str) -> bool:
    """Whether the Ingresses with the paths of a canary have the same value for an annotation."""
    by_path = context.by(by_host_and_path, UntypedResource)
    others = [_declared(ingress, prefix) for key in by_host_and_path(canary) for ingress in by_path.get(key)]
    values = {declared.get(name) for declared in others if declared.get("canary") not in TRUE}
    return values == {_declared(canary, prefix)[name]}


def _by_host_wide_annotation(document: Document) -> Iterable[Hashable]:
    if (document.key.group, document.kind) != (INGRESS, "Ingress"):
        return ()
    names = [name for name in document.annotations if name.partition("/")[2] in HOST_WIDE_ANNOTATIONS]
    return dict.fromkeys((host, name) for name in names for _, host, _ in ingress_paths(document))


def _lost_to_older_ingresses(
    context: AnalyzerContext, document: Document, controller: IngressNginxController
) -> dict[str, str]:
    """The annotations that apply to a whole host, for which an older Ingress has another value."""
    reasons: dict[str, str] = {}
    for key in _by_host_wide_annotation(document):
        host, name = cast("tuple[str, str]", key)
        prefix, _, short_name = name.partition("/")
        competing = [document]
        for other in context.by(_by_host_wide_annotation, UntypedResource).get(key):
            if other.annotations[name] and serving_controller(context, other) == controller:
                competing.append(other)
        oldest = min(competing, key=lambda ingress: ingress.age_key)
        if prefix == controller.annotationsPrefix and oldest.annotations[name] != document.annotations[name]:
            reasons[short_name] = f"{oldest.key} has another value for {host}, and is older (or first by name)"
    return reasons


def _trusts_clients(location: NginxLocation) -> bool:
    """Load balancers append to ``x-forwarded-for``, so its first entry is the client's. They replace other headers."""
    forwarding = location.forwarding
    return (
        "x-forwarded-for" in forwarding.address_headers and "0.0.0.0/0" in forwarding.trusted and forwarding.recursive
    )


def _has_address_list(location: NginxLocation) -> bool:
    blocks = {*location.allowed, *location.denied, *(block for _, block in location.address_rules)}
    return not blocks <= {"all", "0.0.0.0/0", "::/0"}


def _reads_client_address(value: Any) -> bool:
    """Whether any field of a policy names ``remote.ip`` or has ``remoteIpBlocks``."""
    if isinstance(value, tuple):
        return any(map(_reads_client_address, value))
    if not attrs.has(type(value)):
        return bool(value == "remote.ip")
    fields = attrs.asdict(value, recurse=False)
    has_blocks = fields.get("remoteIpBlocks") or fields.get("notRemoteIpBlocks")
    return bool(has_blocks) or _reads_client_address(tuple(fields.values()))


def _is_gateway_policy(document: Document) -> bool:
    if document.kind not in {"AuthorizationPolicy", "AccessList", "Password", "RateLimit", "Quota", "Adapter"}:
        return False
    labels = getattr(getattr(document.resource, "selector", None), "matchLabels", ())
    return document.namespace == ROOT_NAMESPACE or "istio" in labels


@analyzer("meshd.IngressAddressLists", "clients cannot choose the address that an Ingress checks", ADDRESS_FROM_CLIENT)
def lists_that_trust_clients(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds address lists behind ``use-forwarded-headers`` or ``enable-real-ip`` without ``proxy-real-ip-cidr``."""
    config = context.mesh.config
    topology = config.defaultConfig.gatewayTopology
    if config.ingressNginx is None or (topology is not None and topology.numTrustedProxies):
        return
    locations = (each.location for route in context.mesh.virtual_services for each in route.http_additions)
    trusting = list(filter(_trusts_clients, filter(None, locations)))
    if not trusting:
        return
    affected = {location.resource for location in trusting if _has_address_list(location)}
    message = (
        "a client can pass the address list of this {} with its own x-forwarded-for header: set "
        "proxy-real-ip-cidr in the controller's ConfigMap to the addresses of your load balancers"
    )
    for document in context.documents:
        is_policy = _is_gateway_policy(document) and _reads_client_address(document.resource)
        if is_policy or str(document.key) in affected:
            yield finding_of(document, ADDRESS_FROM_CLIENT.problem(("metadata",), message.format(document.kind)))
