"""Ingresses without a class, backend or Secret, or with the path of an older one. Pure."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator
from typing import Any, Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of, for_each
from meshd.analysis.analyzers.fields import (
    IngressBackend,
    has_variable,
    ingress_backends,
    ingress_paths,
    ingress_secrets,
)
from meshd.analysis.analyzers.istio.virtual_services import NOT_FOUND
from meshd.analysis.analyzers.meshd.certificates import has_secret
from meshd.analysis.analyzers.meshd.gateway_api import NOT_REACHABLE, has_other_ports
from meshd.analysis.analyzers.meshd.gateways import SHADOWED_AT_GATEWAY
from meshd.config.kinds.fields import UntypedResource, look_up
from meshd.config.kinds.mesh.config import IngressNginxController
from meshd.config.kinds.problems import Level, MissingKind, MissingTarget, Problem
from meshd.config.kinds.registry import INGRESS
from meshd.config.model.codes import Code
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import service_host
from meshd.config.model.routing.ingress import (
    CLASS,
    CONTROLLER,
    controllers,
    gateway_selector,
    nginx_controller,
    serves_ingress,
)
from meshd.config.yaml.document import Document

NO_CLASS: Final = Code(
    "MD0071",
    "IngressClassNotFound",
    Level.WARNING,
    "The IngressClass of an Ingress does not exist, so no gateway serves the Ingress.",
    "Correct ingressClassName, or create the IngressClass with the controller istio.io/ingress-controller.",
)


def serving_controller(context: AnalyzerContext, document: Document) -> IngressNginxController | None:
    """The controller of ingress-nginx as which the mesh serves an Ingress."""
    if document.key.group != INGRESS:
        return None
    return nginx_controller(document, controllers(context.kind("IngressClass", INGRESS)), context.mesh.config)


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
    missing = MissingTarget(MissingKind.INGRESS_CLASS, name)
    yield NO_CLASS.problem(("spec", "ingressClassName"), message, at_value=True, missing=missing)


def _follows_istio(context: AnalyzerContext, document: Document) -> bool:
    """Whether the gateways serve an Ingress as Istio does. ingress-nginx has canaries, default backends and other rules."""
    if document.key.group != INGRESS or document.key in context.invalid:
        return False
    classes, config = controllers(context.kind("IngressClass", INGRESS)), context.mesh.config
    return serves_ingress(document, classes, config) and nginx_controller(document, classes, config) is None


@analyzer("meshd.IngressBackends", "the backends of Ingresses of any class exist", NOT_REACHABLE)
@for_each("Ingress")
def missing_backends(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds backends whose Service or port does not exist."""
    if document.key.group != INGRESS:
        return
    for backend in ingress_backends(document):
        if missing := context.missing_service(document.namespace, backend.service):
            message = f"there is no Service {document.namespace}/{backend.service}"
            yield NOT_REACHABLE.problem(backend.path, message, missing=missing)
        else:
            yield from _check_port(context, document, backend)


def _check_port(context: AnalyzerContext, document: Document, backend: IngressBackend) -> Iterator[Problem]:
    services = context.mesh.by_host.get(service_host(backend.service, document.namespace), ())
    if backend.port is None or has_variable(str(backend.port)) or not has_other_ports(services, backend.port):
        return
    ports = [port for service in services for port in service.ports]
    message = f"the Service {backend.service} has no port {backend.port}"
    if ports:
        message += f", only {', '.join(str(port.number) for port in ports)}"
    if _follows_istio(context, document) or all(port.target != backend.port for port in ports):
        yield NOT_REACHABLE.problem(backend.path, message)
    elif not is_for_nginx(context, document):
        message += "; that is its targetPort, which only some controllers accept"
        yield NOT_REACHABLE.problem(backend.path, message, level=Level.INFO)


def is_for_nginx(context: AnalyzerContext, document: Document) -> bool:
    """Whether ingress-nginx, or the mesh in its place, serves an Ingress. It also accepts a Service's targetPort."""
    if serving_controller(context, document) is not None:
        return True
    name = str(document.annotations.get(CLASS) or document.resource.get("spec", "ingressClassName"))
    classes = controllers(context.kind("IngressClass", INGRESS))
    return "nginx" in f"{name} {classes.controllers.get(name)}"


@analyzer(
    "meshd.IngressSecrets",
    "the certificates of Ingresses of any class exist",
    NOT_FOUND,
    files_only="`meshd check` examines the certificates that the running gateways have, also automatic ones",
)
@for_each("Ingress")
def missing_secrets(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds Secrets that do not exist."""
    if document.key.group != INGRESS:
        return
    namespaces = [document.namespace]
    if _follows_istio(context, document):
        gateways = context.pods.select(gateway_selector(context.mesh.config))
        namespaces = sorted({gateway.namespace for gateway in gateways})
    for path, name in ingress_secrets(document):
        for namespace in namespaces:
            if not has_secret(context, namespace, name):
                message = f'there is no Secret "{name}" in namespace {namespace}, where the gateway reads it'
                yield NOT_FOUND.problem(path, message, at_value=True, missing=MissingTarget(MissingKind.SECRET, name))


def _path_key(host: str, entry: Any) -> Hashable:
    return host, str(look_up(entry, "path")), str(look_up(entry, "pathType"))


def by_host_and_path(document: Document) -> Iterable[Hashable]:
    """The keys of an Ingress in an index."""
    is_ingress = (document.key.group, document.kind) == (INGRESS, "Ingress")
    return [_path_key(host, entry) for _, host, entry in ingress_paths(document)] if is_ingress else ()


@analyzer("meshd.IngressPaths", "Ingresses do not have the same host and path", SHADOWED_AT_GATEWAY)
def shadowed_paths(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds paths that an older Ingress also has for the same host."""
    owners: dict[Hashable, Document] = {}
    sharing = (each for each in context.by(by_host_and_path, UntypedResource).shared() if _follows_istio(context, each))
    for document in sorted(sharing, key=lambda each: each.age_key):
        for path, host, entry in ingress_paths(document):
            owner = owners.setdefault(_path_key(host, entry), document)
            if owner is not document:
                message = (
                    f"this path is never used: {owner.key} has the same host and path, and is older (or first by name); "
                    "use another path, or remove one of them"
                )
                yield finding_of(document, SHADOWED_AT_GATEWAY.problem(path, message))
