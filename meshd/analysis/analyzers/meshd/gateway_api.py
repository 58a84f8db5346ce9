"""Routes and listeners of the Gateway API that have no effect, and backends without endpoints. Pure.

The findings contain what a controller would later write into the status of these resources.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from typing import Any, Final

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of, meshd_problem
from meshd.config.kinds.gateway_api.gateway import Gateway, GatewayClass, ListenerSet
from meshd.config.kinds.gateway_api.references import (
    BackendObjectReference,
    DefaultScope,
    ParentReference,
    ReferenceGrant,
)
from meshd.config.kinds.gateway_api.routes import GRPCRoute, HTTPRoute, TCPRoute, TLSRoute
from meshd.config.kinds.problems import Problem
from meshd.config.kinds.registry import GATEWAY_API
from meshd.config.model.findings import Finding
from meshd.config.model.gateway_api import infrastructure
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME
from meshd.config.model.gateway_api.backends import NOT_A_BACKEND, NOT_PERMITTED, Backends, Grants, Referrer
from meshd.config.model.gateway_api.conversion import listeners_of
from meshd.config.model.gateway_api.listeners import (
    ROUTES,
    UNSERVED_CLASSES,
    Place,
    allows,
    gateway_of_listener_set,
    serves_gateway_class,
)
from meshd.config.model.gateway_api.routes import is_default_gateway, parent_gateway, parent_service
from meshd.config.model.gateway_api.tls import certificates_of
from meshd.config.model.hosts import service_host
from meshd.config.yaml.document import Document, Key, Path

NOT_ATTACHED: Final = "MD0062"
NOT_REACHABLE: Final = "MD0063"
NOT_SERVED: Final = "MD0064"
OF_ANOTHER: Final = "MD0065"

GatewayServices = Mapping[tuple[str, str], str]
"""Services that external controllers create for Gateways: the Gateway by the namespace and name of the Service."""

KINDS: Final[tuple[type, ...]] = (HTTPRoute, GRPCRoute, TLSRoute, TCPRoute)


def served_gateway_listeners(facts: AnalyzerContext) -> tuple[Place, ...]:
    """The listeners that gateways serve."""
    wanted = (Gateway, ListenerSet, GatewayClass, ReferenceGrant)
    kinds = {kind.__name__: facts.all(kind) for kind in (*wanted, *KINDS)}
    return listeners_of(kinds, facts.kind("Namespace"))


def routes(facts: AnalyzerContext) -> Iterable[Finding]:
    """Checks each parent and each backend of the routes."""
    documents = [document for kind in KINDS for document in facts.all(kind)]
    if not documents:
        return
    places = served_gateway_listeners(facts)
    grants = _grants(facts)
    made = {
        (each.namespace, each.name): each.resource.selector[GATEWAY_NAME]
        for each in infrastructure.services(facts.documents)
    }
    for document in documents:
        yield from findings_of(document, _attached(facts, document, places))
        anywhere = document.resource.useDefaultGateways is DefaultScope.ALL
        atop = anywhere or any(parent_gateway(parent) for parent in document.resource.parentRefs)
        yield from findings_of(
            document, _reached(facts, document, Backends(grants, facts.mesh.domain, enforced=atop), made)
        )


def _attached(facts: AnalyzerContext, document: Document, places: tuple[Place, ...]) -> Iterator[Problem]:
    for index, parent in enumerate(document.resource.parentRefs):
        namespace = parent.namespace or document.namespace
        because = ""
        if parent_gateway(parent):
            because = _why_not_at(facts, document, parent, places)
        elif parent_service(parent) and parent.kind == "Service" and _tells(facts, namespace):
            host = service_host(parent.name, namespace, facts.mesh.domain)
            if host not in facts.mesh.by_host:
                because = f"there is no Service {namespace}/{parent.name}"
        if because:
            yield meshd_problem(NOT_ATTACHED, ("spec", "parentRefs", index), f"this has no effect: {because}")
    if document.resource.useDefaultGateways is DefaultScope.ALL:
        gateways = facts.kind("Gateway", GATEWAY_API)
        # Without any Gateway here, the Gateways are kept elsewhere.
        if gateways and not any(is_default_gateway(each) for each in gateways):
            yield meshd_problem(
                NOT_ATTACHED, ("spec", "useDefaultGateways"), "this has no effect: no Gateway has defaultScope: All"
            )


def _why_not_at(facts: AnalyzerContext, document: Document, parent: ParentReference, places: tuple[Place, ...]) -> str:
    """Why a route matches no listener of a Gateway or ListenerSet; "" if it matches one, or if this is unknown."""
    key = Key(GATEWAY_API, parent.kind, parent.namespace or document.namespace, parent.name)
    if key not in facts.by_key:
        # Without any Gateway of that namespace here, they are kept elsewhere.
        told_of = any(each.namespace == key.namespace for each in facts.kind(parent.kind, GATEWAY_API))
        return f"there is no {key}" if told_of and key not in facts.unusable else ""
    mine = [place for place in places if place.owner.key == key]
    taking = [place for place in mine if place.takes(document, parent)]
    if not mine or any(any(place.hosts_of(_hosts(document))) for place in taking):
        return ""  # Another finding reports the problems of the listeners.
    if taking:
        return f"no listener of {key} has any of its hostnames"
    named = [place for place in mine if parent.sectionName in {None, "", place.listener.name}]
    if not named:
        return f'{key} has no listener "{parent.sectionName}"'
    if all(place.namespaces is not None and document.namespace not in place.namespaces for place in named):
        return f"no listener of {key} accepts routes of the namespace {document.namespace}"
    return f"no listener of {key} accepts a {document.kind}{f' at port {parent.port}' if parent.port else ''}"


def _hosts(document: Document) -> tuple[str, ...]:
    found: tuple[str, ...] = getattr(document.resource, "hostnames", ())
    return found


def _reached(
    facts: AnalyzerContext, document: Document, backends: Backends, made: GatewayServices
) -> Iterator[Problem]:
    referrer = Referrer(document.kind, document.namespace, document.name)
    for index, rule in enumerate(document.resource.rules):
        here: Path = ("spec", "rules", index)
        for path, reference in chain(_of_requests(rule, here), _of_copies(rule, here)):
            because = _why_not_there(facts, reference, referrer, backends, made)
            if because:
                yield meshd_problem(NOT_REACHABLE, path, because)


def _of_requests(rule: Any, path: Path) -> Iterator[tuple[Path, BackendObjectReference]]:
    for index, reference in enumerate(rule.backendRefs):
        yield (*path, "backendRefs", index), reference


def _of_copies(rule: Any, path: Path) -> Iterator[tuple[Path, BackendObjectReference]]:
    for index, each in enumerate(getattr(rule, "filters", ())):
        if each.requestMirror is not None:
            yield (*path, "filters", index, "requestMirror", "backendRef"), each.requestMirror.backendRef


def _why_not_there(
    facts: AnalyzerContext, reference: Any, referrer: Referrer, backends: Backends, made: GatewayServices
) -> str:
    destination = backends.destination(reference, referrer)
    if destination.host == NOT_PERMITTED:
        return (
            f"no ReferenceGrant in the namespace {reference.namespace} allows a {referrer.kind} to refer to "
            f"{reference.name}"
        )
    if destination.host == NOT_A_BACKEND:
        if reference.kind == "Service" and reference.port is None:
            # The validation of the route reports this.
            return ""
        return f"a {reference.kind} of {reference.group or 'v1'} cannot be a backend"
    services = facts.mesh.by_host.get(destination.host, ())
    namespace = reference.namespace or referrer.namespace
    if reference.kind == "Service" and _tells(facts, namespace):
        if not services:
            own = made.get((namespace, reference.name))
            told = f"there is no Service {namespace}/{reference.name}"
            return (
                f"{told}: create the Service of the Gateway {own} yourself, because no controller does it here"
                if own
                else told
            )
        if all(service.port(reference.port) is None for service in services):
            return f"{destination.host} has no port {reference.port}"
    return ""


def _tells(facts: AnalyzerContext, namespace: str) -> bool:
    """Whether the Services of a namespace are part of the analysed resources.

    If there are none, they are kept elsewhere.
    """
    return not facts.lost("Service") and any(each.namespace == namespace for each in facts.mesh.services)


def listeners(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds Gateways and listeners that no gateway serves."""
    classes = {document.name: document.resource for document in facts.all(GatewayClass)}
    there = {(place.owner.key, place.index) for place in served_gateway_listeners(facts)}
    for document in facts.all(Gateway):
        yield from findings_of(document, _unserved(document, classes, there))
    for document in facts.all(ListenerSet):
        yield from findings_of(document, _unserved_set(facts, document, classes, there))


def _unserved_set(
    facts: AnalyzerContext, document: Document, classes: dict[str, GatewayClass], there: set[tuple[Key, int]]
) -> Iterator[Problem]:
    """Finds ListenerSets that their Gateway rejects completely or in part."""
    parent = gateway_of_listener_set(document)
    if parent is None:
        return
    key = Key(GATEWAY_API, "Gateway", *parent)
    gateway = facts.by_key.get(key)
    path: Path = ("spec", "parentRef")
    if gateway is None:
        if key not in facts.unusable and any(each.namespace == key.namespace for each in facts.all(Gateway)):
            yield meshd_problem(NOT_SERVED, path, f"no gateway listens here: there is no {key}")
        return
    if not serves_gateway_class(gateway.resource, classes):
        return  # The finding of the Gateway reports this.
    labels = {name: each.labels for name, each in facts.namespaces.items()}
    if not allows(gateway, document.namespace, labels):
        message = (
            f"no gateway listens here: {key} accepts no listeners of the namespace {document.namespace} "
            "(allowedListeners)"
        )
        yield meshd_problem(NOT_SERVED, path, message)
        return
    for index, listener in enumerate(document.resource.listeners):
        if listener.protocol in ROUTES and (document.key, index) not in there:
            because = "it may not use any of its certificates"
            if listener.tls is None or any(True for _ in certificates_of(listener, document, _grants(facts))):
                because = f"another listener of {key} has port {listener.port}, for the same host or another protocol"
            yield meshd_problem(NOT_SERVED, ("spec", "listeners", index), f"no gateway listens here: {because}")


def _grants(facts: AnalyzerContext) -> Grants:
    return Grants(facts.all(ReferenceGrant))


def _unserved(document: Document, classes: dict[str, GatewayClass], there: set[tuple[Key, int]]) -> Iterator[Problem]:
    name = document.resource.gatewayClassName
    path: Path = ("spec", "gatewayClassName")
    if name in UNSERVED_CLASSES:
        yield meshd_problem(NOT_SERVED, path, f"gateways of this mesh do not support the class {name}", at_value=True)
    elif not serves_gateway_class(document.resource, classes):
        who = classes[name].controllerName
        yield meshd_problem(OF_ANOTHER, path, f"the class {name} belongs to the controller {who}", at_value=True)
    else:
        for index, listener in enumerate(document.resource.listeners):
            if listener.protocol in ROUTES and listener.tls is not None and (document.key, index) not in there:
                at: Path = ("spec", "listeners", index, "tls")
                because = "it may not use any of its certificates or CA certificates"
                yield meshd_problem(NOT_SERVED, at, f"no gateway listens here: {because}")
