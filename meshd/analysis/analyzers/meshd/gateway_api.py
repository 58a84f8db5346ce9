"""Routes and listeners of the Gateway API that have no effect, and backends without endpoints. Pure.

The findings contain what a controller would later write into the status of these resources.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Any, Final, cast

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of, findings_of, for_each
from meshd.analysis.analyzers.meshd.gateways import HOST_WITHOUT_ROUTES, SHADOWED_AT_GATEWAY
from meshd.analysis.analyzers.meshd.visibility import gateway_names
from meshd.config.kinds.gateway_api.gateway import Gateway, GatewayClass, ListenerSet
from meshd.config.kinds.gateway_api.references import (
    BackendObjectReference,
    DefaultScope,
    ParentReference,
    ReferenceGrant,
)
from meshd.config.kinds.gateway_api.routes import (
    GRPCRoute,
    HTTPPathMatch,
    HTTPRoute,
    HTTPRouteMatch,
    TCPRoute,
    TLSRoute,
)
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.kubernetes import Service as KubernetesService
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import ANY_RESOURCE, Level, MissingKind, MissingTarget, Problem, with_paths
from meshd.config.kinds.registry import CORE, GATEWAY_API
from meshd.config.model.ambient import SETTING
from meshd.config.model.codes import Code
from meshd.config.model.discovery.services import Service
from meshd.config.model.findings import Finding
from meshd.config.model.gateway_api import infrastructure
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME
from meshd.config.model.gateway_api.backends import (
    NOT_A_BACKEND,
    NOT_PERMITTED,
    Backends,
    Grants,
    unusable_authorizer_reason,
)
from meshd.config.model.gateway_api.conversion import listeners_of
from meshd.config.model.gateway_api.listeners import (
    ISTIO_CLASS,
    ROUTE_KINDS_BY_PROTOCOL,
    UNSERVED_CLASSES,
    WAYPOINT_CLASS,
    GatewayListener,
    allows_listener_sets,
    gateway_of_listener_set,
    has_foreign_class,
    merge_listener_sets,
    serves_gateway_class,
)
from meshd.config.model.gateway_api.routes import is_default_gateway, is_gateway_parent, is_service_parent, parent_key
from meshd.config.model.gateway_api.tls import secret_name
from meshd.config.model.hosts import is_wildcard, narrower_host
from meshd.config.yaml.document import Document, Key, Path
from meshd.grouping import grouped

NOT_ATTACHED: Final = Code(
    "MD0062",
    "RouteNotAttached",
    Level.ERROR,
    "One of the parentRefs of a Gateway API route does not match any listener, so the route has no effect there. As "
    "for a VirtualService (IST0132), the level is Warning if the listener exists, but does not accept the route.",
    "Correct the name, the sectionName or the hostnames, extend the listener's allowedRoutes, or add a listener for "
    "this kind of route.",
)
NOT_REACHABLE: Final = Code(
    "MD0063",
    "BackendNotReachable",
    Level.ERROR,
    "Requests to a backend of a route or an Ingress fail, because the backend does not exist or the route may not refer "
    "to it.",
    "Correct its name and port, or add a ReferenceGrant to its namespace.",
)
NOT_SERVED: Final = Code(
    "MD0064",
    "ListenerNotServed",
    Level.WARNING,
    "No gateway serves a listener of a Gateway: the listener has no certificate that it may use, another listener "
    "has its port, or gateways of this mesh do not support the class of the Gateway.",
    "Refer to a Secret in the Gateway's namespace, add a ReferenceGrant to the Secret's namespace, or use another port "
    "or a supported class.",
    unsupported_phrase="do not support the class",
)
FOREIGN_GATEWAY: Final = Code(
    "MD0065",
    "GatewayOfAnother",
    Level.INFO,
    "Another controller manages a Gateway, so gateways of this mesh ignore it.",
    "If this is intended, do nothing. Otherwise use a class whose controller is istio.io/gateway-controller.",
)
SELECTS_GATEWAY: Final = Code(
    "MD0250",
    "ServiceSelectsGateway",
    Level.WARNING,
    "The proxies of a Gateway of the class istio get its labels, as in Istio. The Service of an application selects these "
    "labels, so the proxies get requests for the application.",
    "List the labels for the proxies in spec.infrastructure.labels of the Gateway; {} gives them none.",
)
UNUSED_DEFAULTS: Final = Code(
    "MD0251",
    "ClassDefaultsIgnored",
    Level.WARNING,
    "A ConfigMap with the label gateway.istio.io/defaults-for-class has no effect, because it is not in istio-system.",
    "Move it to istio-system, or name it in the parametersRef of a Gateway or GatewayClass and remove the label.",
)


ROUTE_KINDS: Final[tuple[type, ...]] = (HTTPRoute, GRPCRoute, TLSRoute, TCPRoute)


def _served_listeners(context: AnalyzerContext) -> Mapping[Key, Sequence[GatewayListener]]:
    """The listeners by the object that contains them."""
    kinds = {kind.__name__: context.all(kind) for kind in (Gateway, ListenerSet, GatewayClass, ReferenceGrant)}
    listeners = listeners_of(kinds, context.kind("Namespace"), context.by(_routes_by_namespace).all_keys())
    return grouped((each.owner.key, each) for each in listeners)


def _routes_by_namespace(document: Document) -> Iterable[Hashable]:
    return (document.namespace,) if type(document.resource) in ROUTE_KINDS else ()


@analyzer("meshd.GatewayRoutes", "routes of the Gateway API have a listener and a backend", NOT_ATTACHED, NOT_REACHABLE)
@for_each(*ROUTE_KINDS)
def check_routes(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Checks each parent and each backend of a route."""
    yield from _check_parents(context, document)
    uses_defaults = document.resource.useDefaultGateways is DefaultScope.ALL
    at_gateway = uses_defaults or any(is_gateway_parent(parent) for parent in document.resource.parentRefs)
    yield from _check_backends(context, document, Backends(context.derived(_grants), enforced=at_gateway))


def _check_parents(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    for path, parent in with_paths(document.resource.parentRefs, "spec", "parentRefs"):
        namespace = parent.namespace or document.namespace
        if is_gateway_parent(parent):
            yield from _check_gateway_parent(context, document, parent, path)
        elif is_service_parent(parent) and parent.kind == "Service":
            if missing := context.missing_service(namespace, parent.name):
                message = f"this has no effect: there is no Service {namespace}/{parent.name}"
                yield NOT_ATTACHED.problem(path, message, missing=missing)
    if document.resource.useDefaultGateways is DefaultScope.ALL:
        gateways = context.kind("Gateway", GATEWAY_API)
        # Without any Gateway here, the Gateways are kept elsewhere.
        if gateways and not any(is_default_gateway(each) for each in gateways):
            yield NOT_ATTACHED.problem(
                ("spec", "useDefaultGateways"),
                "this has no effect: no Gateway has defaultScope: All",
                missing=ANY_RESOURCE,
            )


def _check_gateway_parent(
    context: AnalyzerContext, document: Document, parent: ParentReference, path: Path
) -> Iterator[Problem]:
    key = parent_key(document, parent)
    if key in context.unreadable_keys:
        return
    if key not in context.by_key:
        missing = MissingTarget(MissingKind.GATEWAY, f"{key.namespace}/{key.name}")
        yield NOT_ATTACHED.problem(path, f"this has no effect: there is no {key}", missing=missing)
        return
    listeners = context.by_key[key].resource.listeners
    if parent.sectionName and all(listener.name != parent.sectionName for listener in listeners):
        yield NOT_ATTACHED.problem(path, f'this has no effect: {key} has no listener "{parent.sectionName}"')
    elif parent.port and all(listener.port != parent.port for listener in listeners):
        yield NOT_ATTACHED.problem(path, f"this has no effect: {key} has no listener at port {parent.port}")
    elif reason := _unattached_reason(context, document, parent, key):
        yield NOT_ATTACHED.problem(path, f"this has no effect: {reason}", level=Level.WARNING)


def _unattached_reason(context: AnalyzerContext, document: Document, parent: ParentReference, key: Key) -> str:
    """Why no listener of a Gateway or ListenerSet accepts a route; "" if one does, or if this is unknown."""
    if parent.kind == "Gateway" and context.by_key[key].resource.gatewayClassName == WAYPOINT_CLASS:
        return (
            f"{key} is a waypoint, which accepts only routes whose parent is a Service or a ServiceEntry, as in Istio"
        )
    listeners_of_parent = context.derived(_served_listeners).get(key, ())
    accepting = [listener for listener in listeners_of_parent if listener.takes(document, parent)]
    hostnames = getattr(document.resource, "hostnames", ())
    if not listeners_of_parent or any(any(listener.hosts_of(hostnames)) for listener in accepting):
        return ""  # Another finding reports the problems of the listeners.
    if accepting:
        return f"no listener of {key} has any of its hostnames"
    named = [listener for listener in listeners_of_parent if parent.sectionName in {None, "", listener.listener.name}]
    if not named:
        return f'no gateway serves the listener "{parent.sectionName}" of {key}'
    if all(listener.namespaces is not None and document.namespace not in listener.namespaces for listener in named):
        return f"no listener of {key} accepts routes of the namespace {document.namespace}"
    return f"no listener of {key} accepts a {document.kind}{f' at port {parent.port}' if parent.port else ''}"


def _routes_by_host(document: Document) -> Iterable[Hashable]:
    """All wildcards have the key ``*``, because a listener can narrow different ones to the same host."""
    if type(document.resource) not in ROUTE_KINDS or not any(map(is_gateway_parent, document.resource.parentRefs)):
        return ()
    hostnames = getattr(document.resource, "hostnames", ()) or ("*",)
    return ["*" if is_wildcard(host) else host for host in hostnames]


def _rules_by_gateway(document: Document) -> Iterable[Hashable]:
    return ["/".join(name) for name in gateway_names(document)]


def _attachments(context: AnalyzerContext, route: Document) -> list[tuple[GatewayListener, str]]:
    """The listeners and hosts that a route is attached to."""
    if route.key in context.invalid:
        return []
    listeners = context.derived(_served_listeners)
    hostnames = getattr(route.resource, "hostnames", ())
    return [
        (listener, host)
        for parent in filter(is_gateway_parent, route.resource.parentRefs)
        for listener in listeners.get(
            Key(GATEWAY_API, parent.kind, parent.namespace or route.namespace, parent.name), ()
        )
        if listener.takes(route, parent)
        for host in listener.hosts_of(hostnames)
    ]


def _competing_routes(context: AnalyzerContext, listeners: Iterable[GatewayListener]) -> list[Document]:
    """The routes that may have a host in common with another one, the oldest first."""
    by_host = context.by(_routes_by_host)
    routes = list(by_host.shared())
    if by_host.has("*"):
        for host in sorted({"*", *(listener.host for listener in listeners)}):
            routes += by_host.get(host)
    unique = {id(route): route for route in routes}
    return sorted(unique.values(), key=lambda route: route.age_key)


def _unused_listeners(context: AnalyzerContext, listeners: Sequence[GatewayListener]) -> list[GatewayListener]:
    rules = context.by(_rules_by_gateway, VirtualService)
    unused = set()
    for listener in listeners:
        has_rule = rules.has(listener.bound) or rules.has(listener.owner.qualified_name)
        if not has_rule and not is_default_gateway(listener.gateway):
            unused.add(listener.bound)
    # One route for each listener is enough, so the likely ones come first.
    by_host = context.by(_routes_by_host)
    likely_hosts = dict.fromkeys(["*", *(listener.host for listener in listeners)])
    checked = set()
    for route in chain.from_iterable(map(by_host.get, chain(likely_hosts, by_host.all_keys()))):
        if id(route) in checked:
            continue
        checked.add(id(route))
        unused.difference_update(listener.bound for listener, _ in _attachments(context, route))
        if not unused:
            break
    return [listener for listener in listeners if listener.bound in unused]


@analyzer(
    "meshd.GatewayAttachments",
    "each listener of the Gateway API has a route, and no route has the matches of an older one",
    HOST_WITHOUT_ROUTES,
    SHADOWED_AT_GATEWAY,
)
def check_attachments(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds listeners without routes, and rules whose requests all go to an older route."""
    listeners = list(chain.from_iterable(context.derived(_served_listeners).values()))
    owners: dict[Hashable, Document] = {}
    for route in _competing_routes(context, listeners):
        places = _attachments(context, route)
        # Sidecars may use the rules, too.
        is_for_gateways = all(map(is_gateway_parent, route.resource.parentRefs))
        for path, rule in with_paths(route.resource.rules, "spec", "rules"):
            keys = [
                (listener.bound, route.kind, narrower_host(listener.host, host), _spelled_out(match))
                for listener, host in places
                for match in getattr(rule, "matches", ()) or (None,)
            ]
            older = {str(owners.setdefault(key, route).key) for key in keys}
            if older and is_for_gateways and str(route.key) not in older:
                message = (
                    f"this rule is never used: {' and '.join(sorted(older))} has the same listener, hosts and matches, "
                    "and is older (or first by name); use another match or listener, or merge the routes"
                )
                yield finding_of(route, SHADOWED_AT_GATEWAY.problem(path, message))
    if not context.has_unreadable(*(kind.__name__ for kind in (*ROUTE_KINDS, VirtualService))):
        for listener in _unused_listeners(context, listeners):
            message = f"no route is attached to this listener, so port {listener.listener.port} does not serve {listener.host}; attach one, or remove the listener"
            yield finding_of(
                listener.owner, HOST_WITHOUT_ROUTES.problem(("spec", "listeners", listener.index), message)
            )


def _spelled_out(match: Any) -> Hashable:
    """A match that has the default path, or None if it matches everything."""
    if isinstance(match, HTTPRouteMatch):
        match = attrs.evolve(match, path=match.path or HTTPPathMatch())
    return None if match == HTTPRouteMatch(HTTPPathMatch()) else cast("Hashable", match)


def _check_backends(context: AnalyzerContext, document: Document, backends: Backends) -> Iterator[Problem]:
    for base, rule in with_paths(document.resource.rules, "spec", "rules"):
        for path, reference in chain(with_paths(rule.backendRefs, *base, "backendRefs"), _mirror_backends(rule, base)):
            reason = _unreachable_reason(context, reference, document.key, backends)
            if reason:
                yield NOT_REACHABLE.problem(
                    path, reason, missing=_missing_backend(context, reference, document, backends)
                )
        for path, reference in _authorizer_backends(rule, base):
            if reason := _authorizer_problem(context, reference, document.key, backends):
                message = f"all requests of this rule get 500, because its authorizer cannot be called: {reason}"
                missing = _missing_backend(context, reference, document, backends)
                yield NOT_REACHABLE.problem(path, message, missing=missing)


def route_backends(route: Document) -> Iterator[tuple[Path, BackendObjectReference]]:
    """All backends of a route, also those of its mirrors and authorizers."""
    for base, rule in with_paths(route.resource.rules, "spec", "rules"):
        yield from with_paths(rule.backendRefs, *base, "backendRefs")
        yield from _mirror_backends(rule, base)
        yield from _authorizer_backends(rule, base)


def _authorizer_backends(rule: Any, base: Path) -> Iterator[tuple[Path, BackendObjectReference]]:
    for path, route_filter in with_paths(getattr(rule, "filters", ()), *base, "filters"):
        if authorizer := getattr(route_filter, "externalAuth", None):
            yield (*path, "externalAuth", "backendRef"), authorizer.backendRef


def _missing_backend(
    context: AnalyzerContext, reference: Any, route: Document, backends: Backends
) -> MissingTarget | None:
    host = backends.destination(reference, route.key).host
    if host == NOT_PERMITTED:
        return ANY_RESOURCE
    return None if host == NOT_A_BACKEND else context.missing_host(host)


def _authorizer_problem(
    context: AnalyzerContext, reference: BackendObjectReference, referrer: Key, backends: Backends
) -> str:
    if reason := _unreachable_reason(context, reference, referrer, backends):
        return reason
    host = backends.destination(reference, referrer).host
    services = context.mesh.by_host.get(host, ())
    if not services:
        # Another finding reports a Service that is invalid.
        return "" if reference.kind == "Service" else unusable_authorizer_reason(host, None)
    if reference.port is not None and all(each.port(reference.port) is None for each in services):
        return f"{host} has no port {reference.port}"
    return unusable_authorizer_reason(host, services[0])


def _mirror_backends(rule: Any, path: Path) -> Iterator[tuple[Path, BackendObjectReference]]:
    for index, each in enumerate(getattr(rule, "filters", ())):
        if each.requestMirror is not None:
            yield (*path, "filters", index, "requestMirror", "backendRef"), each.requestMirror.backendRef


def _unreachable_reason(context: AnalyzerContext, reference: Any, referrer: Key, backends: Backends) -> str:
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
    services = context.mesh.by_host.get(destination.host, ())
    namespace = reference.namespace or referrer.namespace
    if reference.kind == "Service":
        if context.missing_service(namespace, reference.name):
            target_gateway = _gateway_of_service(context, namespace, reference.name)
            reason = f"there is no Service {namespace}/{reference.name}"
            return (
                f"{reason}: create the Service of the Gateway {target_gateway} yourself, because no controller does it here"
                if target_gateway
                else reason
            )
        if has_other_ports(services, reference.port):
            return f"{destination.host} has no port {reference.port}"
    return ""


def _gateway_of_service(context: AnalyzerContext, namespace: str, name: str) -> str:
    """The Gateway for which an external controller would create a missing Service; "" if there is none."""
    if Key(CORE, "Service", namespace, name) in context.by_key:
        return ""
    generated = infrastructure.services((*context.all(GatewayClass), *context.all(Gateway)))
    found = {(each.namespace, each.name): each.resource.selector[GATEWAY_NAME] for each in generated}
    return str(found.get((namespace, name), ""))


def has_other_ports(services: Sequence[Service], wanted: int | str) -> bool:
    """Whether the services of a host exist, but have no port with this number or name. An ExternalName has all."""
    if not services or any(service.alias for service in services):
        return False
    return all(wanted not in (port.number, port.name) for service in services for port in service.ports)


@analyzer("meshd.GatewayListeners", "gateways serve the listeners of the Gateway API", NOT_SERVED, FOREIGN_GATEWAY)
def check_listeners(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds Gateways and listeners that no gateway serves."""
    classes = {document.name: document.resource for document in context.all(GatewayClass)}
    served = {(key, each.index) for key, listeners in context.derived(_served_listeners).items() for each in listeners}
    for document in context.all(Gateway):
        yield from findings_of(document, _check_gateway(context, document, classes, served))
    for document in context.all(ListenerSet):
        yield from findings_of(document, _check_listener_set(context, document, classes, served))
    for listeners in context.derived(_served_listeners).values():
        yield from _tls_after_plaintext(listeners)


def _tls_after_plaintext(listeners: Sequence[GatewayListener]) -> Iterator[Finding]:
    """After a listener for plain HTTP, a port accepts only more of this kind (``config/compiler/servers.py``)."""
    plaintext: dict[int, str] = {}
    for each in listeners:
        port = each.listener.port
        if each.listener.protocol == "HTTP":
            plaintext.setdefault(port, each.listener.name)
        elif port in plaintext:
            message = f'no gateway listens here: the listener "{plaintext[port]}" has port {port} for plain HTTP; use another port'
            yield finding_of(each.owner, NOT_SERVED.problem(("spec", "listeners", each.index), message))


def _check_listener_set(
    context: AnalyzerContext, document: Document, classes: dict[str, GatewayClass], served: set[tuple[Key, int]]
) -> Iterator[Problem]:
    """Finds ListenerSets that their Gateway rejects completely or in part."""
    parent = gateway_of_listener_set(document)
    if parent is None:
        return
    key = Key(GATEWAY_API, "Gateway", *parent)
    gateway = context.by_key.get(key)
    path: Path = ("spec", "parentRef")
    if gateway is None:
        if key not in context.unreadable_keys:
            yield NOT_SERVED.problem(path, f"no gateway listens here: there is no {key}", missing=ANY_RESOURCE)
        return
    if not serves_gateway_class(gateway.resource, classes):
        return  # The finding of the Gateway reports this.
    labels = {name: each.labels for name, each in context.namespaces.items()}
    if not allows_listener_sets(gateway, document.namespace, labels):
        message = (
            f"no gateway listens here: {key} accepts no listeners of the namespace {document.namespace} "
            "(allowedListeners)"
        )
        yield NOT_SERVED.problem(path, message)
        return
    for index, listener in enumerate(document.resource.listeners):
        if listener.protocol in ROUTE_KINDS_BY_PROTOCOL and (document.key, index) not in served:
            reason = "it may not use any of its certificates"
            tls, grants = listener.tls, _grants(context)
            if tls is None or any(secret_name(each, document, grants) for each in tls.certificateRefs):
                reason = f"another listener of {key} has port {listener.port}, for the same host or another protocol"
            yield NOT_SERVED.problem(("spec", "listeners", index), f"no gateway listens here: {reason}")


def _grants(context: AnalyzerContext) -> Grants:
    return Grants(context.all(ReferenceGrant))


def _check_foreign_class(context: AnalyzerContext, name: str, *, exists: bool) -> Iterator[Problem]:
    path: Path = ("spec", "gatewayClassName")
    if (exists or name == ISTIO_CLASS) and context.pods.select({"app": "istiod"}):
        yield FOREIGN_GATEWAY.problem(path, f"the class {name} belongs to Istio", at_value=True)
    elif exists or name != ISTIO_CLASS:
        reason = "belongs to Istio, which does not run here" if exists else "does not exist"
        hint = "delete that class" if name == ISTIO_CLASS else "use the class meshd"
        message = f"meshd starts no proxy, because the GatewayClass {name} {reason}: {hint}"
        yield NOT_SERVED.problem(path, message, at_value=True, missing=None if exists else ANY_RESOURCE)


def _check_gateway(
    context: AnalyzerContext, document: Document, classes: dict[str, GatewayClass], served: set[tuple[Key, int]]
) -> Iterator[Problem]:
    name = document.resource.gatewayClassName
    path: Path = ("spec", "gatewayClassName")
    if name == WAYPOINT_CLASS:
        if not context.mesh.config.ambientOnSidecars:
            message = f"gateways of this mesh do not support the class {name}: set {SETTING}"
            yield NOT_SERVED.problem(path, message, at_value=True)
    elif name in UNSERVED_CLASSES:
        yield NOT_SERVED.problem(path, f"gateways of this mesh do not support the class {name}", at_value=True)
    elif not serves_gateway_class(document.resource, classes):
        controller = classes[name].controllerName
        yield FOREIGN_GATEWAY.problem(path, f"the class {name} belongs to the controller {controller}", at_value=True)
    else:
        if has_foreign_class(document, classes) and infrastructure.is_deployed(document):
            yield from _check_foreign_class(context, name, exists=name in classes)
        conflicts = merge_listener_sets(document, (), {}).conflicts
        for index, listener in enumerate(document.resource.listeners):
            if (document.key, index) in conflicts:
                reason = f"an earlier listener has port {listener.port}, for the same host or another protocol"
                yield NOT_SERVED.problem(
                    ("spec", "listeners", index), f"no gateway listens here: {reason}; use another port"
                )
            elif (
                listener.protocol in ROUTE_KINDS_BY_PROTOCOL
                and listener.tls is not None
                and (document.key, index) not in served
            ):
                tls_path: Path = ("spec", "listeners", index, "tls")
                reason = "it may not use any of its certificates or CA certificates"
                yield NOT_SERVED.problem(tls_path, f"no gateway listens here: {reason}", missing=ANY_RESOURCE)


@analyzer("meshd.GatewayLabels", "Services of applications do not select the proxies of a Gateway", SELECTS_GATEWAY)
@for_each(Gateway)
def check_copied_labels(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds Services that select both an application and, by the labels of a Gateway itself, its proxies."""
    copied = infrastructure.proxy_labels(document).items() & document.labels.items()
    if not (copied and infrastructure.has_istio_class(document) and infrastructure.is_deployed(document)):
        return
    for service in context.all(KubernetesService):
        selector = service.resource.selector
        if service.namespace != document.namespace or not selector or not selector.items() <= copied:
            continue
        if any(GATEWAY_NAME not in each.labels for each in context.pods.select(selector, service.namespace)):
            message = (
                f"its proxies get these labels, so the Service {service.name} sends them requests for its application: "
                "set spec.infrastructure.labels"
            )
            yield SELECTS_GATEWAY.problem(("metadata", "labels"), message)


@analyzer("meshd.GatewayClassDefaults", "the defaults of a GatewayClass have an effect", UNUSED_DEFAULTS)
@for_each(ConfigMap)
def check_class_defaults(_context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds defaults in another namespace, such as that of an Istio outside ``istio-system``."""
    label, namespace = infrastructure.CLASS_DEFAULTS, infrastructure.CLASS_DEFAULTS_NAMESPACE
    if label in document.labels and document.namespace != namespace:
        message = f"Gateways of the class {document.labels[label]} do not get these defaults: move the ConfigMap to {namespace}"
        yield UNUSED_DEFAULTS.problem(("metadata", "labels", label), message)
