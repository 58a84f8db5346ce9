"""Ingresses without a class or backend, with the path of an older one, or with an address list without effect. Pure."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator
from typing import Any, Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of, for_each
from meshd.analysis.analyzers.meshd.gateway_api import NOT_REACHABLE, knows_services
from meshd.analysis.analyzers.meshd.gateways import SHADOWED_AT_GATEWAY
from meshd.config.kinds.fields import UntypedResource, look_up, look_up_list
from meshd.config.kinds.problems import ANY_RESOURCE, Level, Problem
from meshd.config.kinds.registry import INGRESS
from meshd.config.model.codes import Code
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import service_host
from meshd.config.model.routing.ingress import CLASS, CONTROLLER, controllers, nginx_controller, serves_ingress
from meshd.config.model.settings import ROOT_NAMESPACE
from meshd.config.model.unsupported.ingress import RefusalScope, annotation_scopes
from meshd.config.yaml.document import Document, Path
from meshd.protocol.snapshot.nginx import NginxLocation

NO_CLASS: Final = Code(
    "MD0071",
    "IngressClassNotFound",
    Level.WARNING,
    "The IngressClass of an Ingress does not exist, so no gateway serves the Ingress. The level is Info if the files "
    "contain no IngressClass, because it may be in the cluster.",
    "Correct ingressClassName, or create the IngressClass with the controller istio.io/ingress-controller.",
)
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
_NGINX_PREFIXES: Final = ("ingress.kubernetes.io", "nginx.ingress.kubernetes.io")


@analyzer("meshd.IngressPrefixes", "the controller of an Ingress reads its protecting annotations", OTHER_PREFIX)
@for_each("Ingress")
def ignored_annotations(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds protecting annotations that have no counterpart with the controller's prefix."""
    scopes = annotation_scopes(document.annotations) if document.key.group == INGRESS else ()
    names = [name for name, scope in scopes if scope is not RefusalScope.NOTHING and name.startswith(_NGINX_PREFIXES)]
    if not names:
        return
    controller = nginx_controller(document, controllers(context.kind("IngressClass", INGRESS)), context.mesh.config)
    if controller is None:
        return
    for name in names:
        meant = f"{controller.annotationsPrefix}/{name.partition('/')[2]}"
        if meant not in document.annotations:
            message = f"the controller ignores {name}, so requests pass without this check; write {meant}"
            yield OTHER_PREFIX.problem(("metadata", "annotations", name), message)


@analyzer("meshd.IngressClasses", "the classes of Ingresses exist", NO_CLASS)
@for_each("Ingress")
def missing_classes(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds Ingresses that no gateway serves, because their class does not exist."""
    if document.key.group != INGRESS or context.has_unreadable("IngressClass") or CLASS in document.annotations:
        return
    classes = controllers(context.kind("IngressClass", INGRESS))
    name = str(document.resource.get("spec", "ingressClassName") or "")
    if not name or name in classes.controllers or serves_ingress(document, classes, context.mesh.config):
        return
    meshd_classes = sorted(each for each, controller in classes.controllers.items() if controller == CONTROLLER)
    hint = f"use {' or '.join(meshd_classes)}" if meshd_classes else f"create it with the controller {CONTROLLER}"
    if name == "nginx":
        hint = "set ingressNginx: {className: nginx} in MeshConfig"
    message = (
        f"the IngressClass {name} does not exist, so the gateways of this mesh do not serve this Ingress: if they "
        f"should, {hint}"
    )
    # Without any class in the files, the classes of other controllers are probably in the cluster.
    level = None if classes.controllers else Level.INFO
    yield NO_CLASS.problem(("spec", "ingressClassName"), message, at_value=True, level=level, missing=ANY_RESOURCE)


def _follows_istio(context: AnalyzerContext, document: Document) -> bool:
    """Whether the gateways serve an Ingress as Istio does. ingress-nginx has canaries, default backends and other rules."""
    if document.key.group != INGRESS or document.key in context.invalid:
        return False
    classes, config = controllers(context.kind("IngressClass", INGRESS)), context.mesh.config
    return serves_ingress(document, classes, config) and nginx_controller(document, classes, config) is None


def _paths(document: Document) -> Iterator[tuple[Path, str, Any]]:
    """Each entry of ``paths``, after its position and its host."""
    for index, rule in enumerate(look_up_list(document.resource.get("spec", "rules"))):
        for position, entry in enumerate(look_up_list(rule, "http", "paths")):
            yield ("spec", "rules", index, "http", "paths", position), str(look_up(rule, "host") or "*"), entry


@analyzer("meshd.IngressBackends", "the backends of Ingresses exist", NOT_REACHABLE)
@for_each("Ingress")
def missing_backends(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds paths whose Service or port does not exist."""
    if not (_follows_istio(context, document) and knows_services(context, document.namespace)):
        return
    for path, _, entry in _paths(document):
        name, port = (look_up(entry, "backend", "service", each) for each in ("name", "port"))
        if name is None:
            continue
        host = service_host(str(name), document.namespace)
        services = context.mesh.by_host.get(host, ())
        ports = [each for service in services for each in service.ports]
        wanted = look_up(port, "number") or look_up(port, "name")
        if not services:
            yield NOT_REACHABLE.problem(
                (*path, "backend"),
                f"there is no Service {document.namespace}/{name}",
                missing=context.missing_host(host),
            )
        elif ports and not any(wanted in (each.number, each.name) for each in ports):
            listed = ", ".join(str(each.number) for each in ports)
            yield NOT_REACHABLE.problem((*path, "backend"), f"the Service {name} has no port {wanted}, only {listed}")


def _path_key(host: str, entry: Any) -> Hashable:
    return host, str(look_up(entry, "path")), str(look_up(entry, "pathType"))


def _by_path(document: Document) -> Iterable[Hashable]:
    is_ingress = (document.key.group, document.kind) == (INGRESS, "Ingress")
    return [_path_key(host, entry) for _, host, entry in _paths(document)] if is_ingress else ()


@analyzer("meshd.IngressPaths", "Ingresses do not have the same host and path", SHADOWED_AT_GATEWAY)
def shadowed_paths(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds paths that an older Ingress also has for the same host."""
    owners: dict[Hashable, Document] = {}
    sharing = (each for each in context.by(_by_path, UntypedResource).shared() if _follows_istio(context, each))
    for document in sorted(sharing, key=lambda each: each.age_key):
        for path, host, entry in _paths(document):
            owner = owners.setdefault(_path_key(host, entry), document)
            if owner is not document:
                message = (
                    f"this path is never used: {owner.key} has the same host and path, and is older (or first by name); "
                    "use another path, or remove one of them"
                )
                yield finding_of(document, SHADOWED_AT_GATEWAY.problem(path, message))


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
