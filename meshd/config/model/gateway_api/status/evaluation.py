"""Computes the status of Gateway API resources: whether they are accepted, attached and served, and the reason. Pure.

As in Istio, the last of several errors in the references of a route is reported, unless one of them disables the
whole route; then that one is reported.

A BackendTLSPolicy has one entry for each Gateway whose routes lead to one of its Services (``PolicyStatus`` of the
Gateway API, and GEP-713 for conflicts).

Source: Istio's ``pilot/pkg/config/kube/gateway`` (``buildListener``, ``referenceAllowed``, ``createRouteStatus``;
``convertHTTPRoute``, ``convertGRPCRoute`` and ``buildDestination`` in ``conversion.go``; ``conditions.go`` for the
choice of the reasons) and ``gatewaycommon/conversion.go``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import filterfalse
from typing import Any, Final

import attrs

from meshd.config.kinds.gateway_api.gateway import Listener
from meshd.config.kinds.gateway_api.references import BackendObjectReference, LocalObjectReference, ParentReference
from meshd.config.kinds.registry import GATEWAY_API, NETWORKING
from meshd.config.model.gateway_api.annotations import CONFIG_MAP
from meshd.config.model.gateway_api.backend_tls import ResolvedPolicyTarget, resolve_policy_targets
from meshd.config.model.gateway_api.backends import Grants
from meshd.config.model.gateway_api.conversion import parents_of
from meshd.config.model.gateway_api.features import SUPPORTED_FEATURES
from meshd.config.model.gateway_api.http_routes import HEADER_FILTERS, UNSUPPORTED_FILTERS
from meshd.config.model.gateway_api.listeners import (
    ROUTE_KINDS_BY_PROTOCOL,
    GatewayListener,
    accepted_kinds,
    allows_listener_sets,
    gateway_of_listener_set,
    is_substitute,
    merge_listener_sets,
)
from meshd.config.model.gateway_api.own_proxies import (
    BAD_PARAMETERS,
    NO_DEPLOYMENTS,
    PARAMETERS,
    Addresses,
    GatewayDeployments,
    Proxies,
)
from meshd.config.model.gateway_api.routes import is_gateway_parent, is_service_parent, parent_key
from meshd.config.model.gateway_api.status.conditions import (
    INSECURE_MODE,
    OWN_CONTROLLER,
    Condition,
    ListenerStatus,
    ResourceStatus,
)
from meshd.config.model.gateway_api.tls import (
    BAD_AUTHORITY,
    BAD_AUTHORITY_KIND,
    NOT_PERMITTED,
    Fault,
    Secrets,
    accepts_invalid_certificates,
    backend_fault,
    listener_fault,
    missing_authority,
    missing_grant,
)
from meshd.config.model.hosts import overlaps, service_host
from meshd.config.model.mesh import Mesh
from meshd.config.model.resource import NOBODY
from meshd.config.model.secrets import secret_at
from meshd.config.yaml.document import Document, Key
from meshd.grouping import grouped

INSECURE: Final = Condition(
    INSECURE_MODE, "ConfigurationChanged", "clients without a valid certificate can connect (AllowInsecureFallback)"
)

# The conditions of a listener, and those that listeners cause for a route.

NOT_VALID: Final = "ListenersNotValid"
NO_PARENT: Final = "NoMatchingParent"
NO_HOSTNAME: Final = "NoMatchingListenerHostname"
NOT_ALLOWED: Final = "NotAllowedByListeners"
UNSUPPORTED: Final = "UnsupportedProtocol"

REASON_ORDER: Final = ("", NOT_ALLOWED, NO_HOSTNAME, NO_PARENT)
"""The reasons, from the closest to an accepted route to the farthest. If several listeners reject a route, the closest
one counts."""

MESSAGES: Final = {
    NO_PARENT: "no usable listener has this name and port",
    NO_HOSTNAME: "no listener has one of its hostnames",
    NOT_ALLOWED: "no listener for its hostnames accepts a {kind} of the namespace {namespace} (allowedRoutes)",
}


@attrs.frozen
class ListenerResult:
    """The conditions of a listener, and whether it can be served."""

    status: ListenerStatus
    valid: bool


def evaluate_listener(
    listener: Listener, *, fault: Fault | None, conflict: str, in_listener_set: bool, served: bool, routes: int
) -> ListenerResult:
    """The status of a listener.

    Args:
        listener: The listener as its author wrote it.
        fault: The error in its certificates.
        conflict: The reason why another listener has its port; "" if there is no conflict.
        in_listener_set: Whether it belongs to a ListenerSet.
        served: Whether a proxy serves its Gateway.
        routes: The number of attached routes.
    """
    kinds = accepted_kinds(listener)
    listed_kinds = listener.allowedRoutes.kinds
    conditions: tuple[Condition, ...]
    if conflict:
        message = "another listener uses its port for the same host or for another protocol"
        conditions = (*_not_served(conflict, message), Condition("Conflicted", conflict, message))
        valid = False
    else:
        lacks_tls = in_listener_set and listener.tls is None and listener.protocol in {"HTTPS", "TLS"}
        valid = fault is None and listener.protocol in ROUTE_KINDS_BY_PROTOCOL and not lacks_tls
        conditions = tuple(_conditions(listener, fault, lacks_tls=lacks_tls, served=served))
    if listed_kinds and len(kinds) != len(listed_kinds):
        invalid_kinds = Condition(
            "ResolvedRefs", "InvalidRouteKinds", "it cannot accept all kinds of routes that it lists", holds=False
        )
        conditions = (*(each for each in conditions if each.type != "ResolvedRefs"), invalid_kinds)
    return ListenerResult(ListenerStatus(listener.name, tuple(sorted(kinds)), routes, conditions), valid)


def _conditions(listener: Listener, fault: Fault | None, *, lacks_tls: bool, served: bool) -> Iterator[Condition]:
    if listener.protocol not in ROUTE_KINDS_BY_PROTOCOL:
        yield rejected_condition(UNSUPPORTED, f"meshd does not serve {listener.protocol}")
    elif lacks_tls:
        yield rejected_condition(UNSUPPORTED, f"{listener.protocol} needs a tls section")
    elif fault is not None and fault.reason in {BAD_AUTHORITY, BAD_AUTHORITY_KIND, NOT_PERMITTED}:
        yield rejected_condition(NO_AUTHORITY, fault.message)
    else:
        yield Condition("Accepted", "Accepted", "the listener is valid")
    yield Condition("Conflicted", "NoConflicts", "it has no conflict with other listeners", holds=False)
    yield resolved_refs_condition(fault)
    if fault is not None or lacks_tls:
        yield Condition("Programmed", "Invalid", "it has no usable certificate", holds=False)
    elif served:
        yield Condition("Programmed", "Programmed", "a gateway serves it")
    else:
        yield Condition("Programmed", "Pending", "no gateway of the mesh is running for it", holds=False)


def resolved_refs_condition(fault: Fault | None) -> Condition:
    """The condition ResolvedRefs: whether the referenced objects exist."""
    if fault is None:
        return Condition("ResolvedRefs", "ResolvedRefs", "all referenced objects exist")
    return Condition("ResolvedRefs", fault.reason, fault.message, holds=False)


def rejected_condition(reason: str, message: str) -> Condition:
    """The condition for a rejected object."""
    return Condition("Accepted", reason, message, holds=False)


def _not_served(reason: str, message: str) -> tuple[Condition, ...]:
    return rejected_condition(reason, message), Condition("Programmed", reason, message, holds=False)


def accepted_condition(listeners: Iterable[GatewayListener], route: Document, parent: ParentReference) -> Condition:
    """The condition of a route for one parent. It is accepted if any listener of the parent accepts it."""
    reason = min((not_attached_reason(listener, route, parent) for listener in listeners), key=REASON_ORDER.index)
    if not reason:
        return Condition("Accepted", "Accepted", "the route is active")
    return rejected_condition(reason, MESSAGES[reason].format(kind=route.kind, namespace=route.namespace))


def not_attached_reason(listener: GatewayListener, route: Document, parent: ParentReference) -> str:
    """The reason why a route is not attached to a listener; "" if it is attached."""
    if not listener.is_named(parent):
        return NO_PARENT
    hostnames = getattr(route.resource, "hostnames", ()) or ("*",)
    if not any(overlaps(listener.host, host) for host in hostnames):
        return NO_HOSTNAME
    return "" if listener.allows(route) else NOT_ALLOWED


# Checks of the references of routes: whether the target exists, and whether the reference is permitted.

BACKEND_NOT_FOUND: Final = "BackendNotFound"
BAD_KIND: Final = "InvalidKind"
BAD_DESTINATION: Final = "InvalidDestination"
BAD_FILTER: Final = "InvalidFilter"

SERVICES: Final = frozenset({("", "Service"), ("core", "Service"), ("multicluster.x-k8s.io", "ServiceImport")})


@attrs.frozen(eq=False)
class References:
    """Resolves the references of routes. ``by_host`` has the mesh's services."""

    by_host: Mapping[str, Any]
    grants: Grants

    def fault(self, route: Document, *, enforced: bool) -> Fault | None:
        """The error in the references of a route. ``enforced``: other namespaces need a ReferenceGrant."""
        return _last_fault(fault for rule in route.resource.rules for fault in self._of_rule(rule, route.key, enforced))

    def _of_rule(self, rule: Any, referrer: Key, enforced: bool) -> Iterator[Fault | None]:  # noqa: FBT001 - goes with the referrer
        """The errors of one rule; those of mirrors count only if its destinations have none."""
        mirror_fault: Fault | None = None
        for each in getattr(rule, "filters", ()):
            if each.type in UNSUPPORTED_FILTERS:
                yield Fault(BAD_FILTER, f"meshd has no filter {each.type}", fatal=True)
            elif (authorizer := getattr(each, "externalAuth", None)) is not None:
                yield self._of_reference(authorizer.backendRef, referrer, enforced)
            elif each.requestMirror is not None:
                fault = self._of_reference(each.requestMirror.backendRef, referrer, enforced)
                if fault is not None and referrer.kind == "GRPCRoute":
                    fault = attrs.evolve(fault, fatal=True)
                mirror_fault = fault or mirror_fault
        yield mirror_fault
        for each in rule.backendRefs:
            if each.weight:
                yield self._of_reference(each, referrer, enforced)
                for item in getattr(each, "filters", ()):
                    if item.type not in HEADER_FILTERS:
                        yield Fault(
                            BAD_FILTER, f"a filter {item.type} is not possible for a single destination", fatal=True
                        )

    def _of_reference(self, reference: BackendObjectReference, referrer: Key, enforced: bool) -> Fault | None:  # noqa: FBT001
        group, kind = reference.group or "", reference.kind
        namespace = reference.namespace or referrer.namespace
        target = Key("" if group == "core" else group, kind, namespace, reference.name)
        if enforced and not self.grants.permit(referrer, target):
            return missing_grant(target)
        if (group, kind) == (NETWORKING, "Hostname"):
            if reference.namespace:
                return Fault(BAD_DESTINATION, f"the host {reference.name} cannot have a namespace", fatal=True)
            host = reference.name
        elif (group, kind) in SERVICES:
            host = service_host(reference.name, namespace)
        else:
            return Fault(BAD_KIND, f"the {target} cannot be a destination of requests")
        if reference.port is None:
            return Fault(BAD_DESTINATION, f"the port of the {target} is missing", fatal=True)
        return None if host in self.by_host else Fault(BACKEND_NOT_FOUND, f"there is no {target}")


def _last_fault(faults: Iterable[Fault | None]) -> Fault | None:
    last: Fault | None = None
    for fault in faults:
        if fault is not None:
            last = fault
            if fault.fatal:
                break
    return last


# The status of objects of the Gateway API: whether they are served or attached, and the reason.

ROUTE_KINDS: Final = ("HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute")


def resource_statuses(
    documents: Iterable[Document], mesh: Mesh, serving: Addresses, deployments: GatewayDeployments = NO_DEPLOYMENTS
) -> tuple[ResourceStatus, ...]:
    """The status of all objects that belong to a GatewayClass of meshd; empty if there is no such class.

    Args:
        documents: All documents.
        mesh: The mesh that they describe.
        serving: The Gateways that a running proxy serves.
        deployments: The proxies that the control plane has started for single Gateways.
    """
    kinds: dict[str, list[Document]] = {}
    others: dict[str, list[Document]] = {}
    for document in filterfalse(is_substitute, documents):
        (kinds if document.key.group == GATEWAY_API else others).setdefault(document.kind, []).append(document)
    classes = [each for each in kinds.get("GatewayClass", ()) if each.resource.controllerName == OWN_CONTROLLER]
    if not classes:
        return ()
    for each in kinds.values():
        each.sort(key=lambda document: document.age_key)
    class_names = {each.name for each in classes}
    gateways = {
        (each.namespace, each.name): each
        for each in kinds.get("Gateway", ())
        if each.resource.gatewayClassName in class_names
    }
    evaluator = _Evaluator(kinds, others, mesh, gateways, Proxies(serving, deployments, others | kinds, mesh))
    accepted = Condition("Accepted", "Accepted", "meshd serves this class")
    return (
        *(ResourceStatus(each, (accepted,), features=SUPPORTED_FEATURES) for each in classes if not each.derived),
        *(evaluator.gateway(each) for each in gateways.values()),
        *filter(None, map(evaluator.listener_set, kinds.get("ListenerSet", ()))),
        *filter(None, (evaluator.route(each) for kind in ROUTE_KINDS for each in kinds.get(kind, ()))),
        *evaluator.backend_policies(kinds.get("BackendTLSPolicy", ())),
    )


class _Evaluator:
    """The data for one evaluation; immutable."""

    def __init__(
        self,
        kinds: Mapping[str, Sequence[Document]],
        others: Mapping[str, Sequence[Document]],
        mesh: Mesh,
        gateways: Mapping[tuple[str, str], Document],
        proxies: Proxies,
    ) -> None:
        self._mesh = mesh
        self._proxies = proxies
        self._gateways = gateways
        self._others = others
        self._labels = {each.name: each.labels for each in others.get("Namespace", ())}
        self._sets = grouped((gateway_of_listener_set(each), each) for each in kinds.get("ListenerSet", ()))
        self._conflicts = {
            name: merge_listener_sets(each, self._sets.get(name, ()), self._labels).conflicts
            for name, each in gateways.items()
        }
        self._other_keys = {
            (each.kind, each.namespace, each.name)
            for kind in ("ConfigMap", "ServiceEntry")
            for each in others.get(kind, ())
        }
        self._grants = Grants(kinds.get("ReferenceGrant", ()))
        self._listeners_by_parent: dict[Key, list[GatewayListener]] = {}
        for listener in parents_of(kinds, others.get("Namespace", ())):
            owner = listener.owner
            # Istio does not report listeners of a ListenerSet that cannot be served.
            fault = listener_fault(listener.listener, owner, listener.gateway, self._grants, mesh.secrets)
            if owner.kind != "ListenerSet" or (listener.usable and fault is None):
                self._listeners_by_parent.setdefault(owner.key, []).append(listener)
        self._routes = [each for kind in ROUTE_KINDS for each in kinds.get(kind, ())]
        self._routes_by_parent = grouped(
            (key, (route, references))
            for route in self._routes
            for key, references in grouped(
                (parent_key(route, each), each) for each in route.resource.parentRefs
            ).items()
        )
        self._references = References(mesh.by_host, self._grants)

    def gateway(self, document: Document) -> ResourceStatus:
        """The status of a Gateway, with its own listeners."""
        listeners = self._listeners(document, document)
        fault = backend_fault(document, self._grants, self._mesh.secrets)
        proxies = self._proxies.of(document)
        return ResourceStatus(
            document,
            (
                self._accepted(document, [each.valid for each in listeners]),
                proxies.programmed,
                resolved_refs_condition(fault),
                *((INSECURE,) if accepts_invalid_certificates(document.resource.tls) else ()),
                *proxies.decisions,
            ),
            proxies.addresses,
            tuple(each.status for each in listeners),
            listener_sets=sum(map(self._is_accepted_set, self._sets.get((document.namespace, document.name), ()))),
        )

    def _is_accepted_set(self, listener_set: Document) -> bool:
        status = self.listener_set(listener_set)
        return status is not None and any(each.type == "Accepted" and each.holds for each in status.conditions)

    def listener_set(self, document: Document) -> ResourceStatus | None:
        """The status of a ListenerSet."""
        parent = gateway_of_listener_set(document)
        gateway = self._gateways.get(parent) if parent is not None else None
        if gateway is None:
            return None
        if not allows_listener_sets(gateway, document.namespace, self._labels):
            message = f"{gateway.key} accepts no listeners of the namespace {document.namespace} (allowedListeners)"
            return ResourceStatus(document, _not_served("NotAllowed", message), listeners=())
        listeners = self._listeners(document, gateway)
        statuses = tuple(each.status for each in listeners)
        if not any(each.valid for each in listeners):
            rejected = _not_served(NOT_VALID, "none of its listeners can be served")
            return ResourceStatus(document, rejected, listeners=statuses)
        accepted = Condition("Accepted", "Accepted", "its Gateway has accepted the listeners")
        return ResourceStatus(document, (accepted, self._proxies.of(gateway).programmed), listeners=statuses)

    def _accepted(self, gateway: Document, valid: Sequence[bool]) -> Condition:
        """A Gateway is accepted if at least one of its listeners can be served (Istio)."""
        infrastructure = gateway.resource.infrastructure
        parameters = infrastructure.parametersRef if infrastructure is not None else None
        if parameters is not None and not self._is_config_map(parameters, gateway.namespace):
            message = (
                f"the ConfigMap {gateway.namespace}/{parameters.name} of its parametersRef does not exist, or has none of the keys "
                f"{', '.join(PARAMETERS)}"
            )
            return rejected_condition(BAD_PARAMETERS, message)
        if (unsupported := self._proxies.unsupported_address(gateway)) is not None:
            return rejected_condition("UnsupportedAddress", unsupported)
        if (invalid := self._proxies.invalid_parameters(gateway)) is not None:
            return rejected_condition(BAD_PARAMETERS, invalid)
        if all(valid):
            return Condition("Accepted", "Accepted", "all of its listeners can be served")
        if any(valid):
            return Condition("Accepted", NOT_VALID, "some of its listeners cannot be served")
        return rejected_condition(NOT_VALID, "none of its listeners can be served")

    def _is_config_map(self, reference: LocalObjectReference, namespace: str) -> bool:
        return (reference.group, reference.kind) == ("", "ConfigMap") and (
            "ConfigMap",
            namespace,
            reference.name,
        ) in self._other_keys

    def _listeners(self, owner: Document, gateway: Document) -> list[ListenerResult]:
        listeners = {each.index: each for each in self._listeners_by_parent.get(owner.key, ())}
        conflicts, routes = self._conflicts[gateway.namespace, gateway.name], self._routes_by_parent.get(owner.key, ())
        served = self._proxies.of(gateway).running
        return [
            evaluate_listener(
                listener,
                fault=listener_fault(listener, owner, gateway, self._grants, self._mesh.secrets),
                conflict=conflicts.get((owner.key, index), ""),
                in_listener_set=owner is not gateway,
                served=served,
                routes=sum(self._is_attached(route, parents, listeners.get(index)) for route, parents in routes),
            )
            for index, listener in enumerate(owner.resource.listeners)
        ]

    @staticmethod
    def _is_attached(route: Document, parents: Iterable[ParentReference], listener: GatewayListener | None) -> bool:
        return listener is not None and not all(not_attached_reason(listener, route, parent) for parent in parents)

    def route(self, document: Document) -> ResourceStatus | None:
        """The status of a route for each parent that belongs to meshd; None if it has none and never had one."""
        fault = partial(self._references.fault, document)
        parents = tuple(
            (parent, (accepted, resolved_refs_condition(fault(enforced=is_gateway_parent(parent)))))
            for parent in dict.fromkeys(document.resource.parentRefs)
            if (accepted := self._accepts(document, parent)) is not None
        )
        return ResourceStatus(document, parents=parents) if parents or _has_own_entry(document, "parents") else None

    def backend_policies(self, policies: Sequence[Document]) -> Iterator[ResourceStatus]:
        """The status of each BackendTLSPolicy that applies to a Gateway of meshd, or did so before."""
        # The Gateways whose routes lead to a Service, both by namespace and name.
        callers: dict[tuple[str, str], set[tuple[str, str]]] = {}
        for route in self._routes if policies else ():
            gateways = set(self._accepting_gateways(route))
            for reference in (each for rule in route.resource.rules for each in rule.backendRefs):
                if gateways and (reference.group or "", reference.kind) in SERVICES:
                    service = (reference.namespace or route.namespace, reference.name)
                    callers.setdefault(service, set()).update(gateways)
        targets = grouped((each.policy.key, each) for each in resolve_policy_targets(policies, self._others))
        for policy in policies:
            conditions = tuple(_policy_conditions(policy, targets.get(policy.key, []), self._mesh.secrets))
            services = (each for each in policy.resource.targetRefs if each.kind == "Service")
            gateways = {gateway for each in services for gateway in callers.get((policy.namespace, each.name), ())}
            ancestors = tuple((ParentReference(name, namespace=ns), conditions) for ns, name in sorted(gateways))
            if ancestors or _has_own_entry(policy, "ancestors"):
                yield ResourceStatus(policy, ancestors=ancestors)

    def _accepting_gateways(self, route: Document) -> Iterator[tuple[str, str]]:
        """Namespace and name of the Gateways that have accepted a route."""
        for parent in route.resource.parentRefs:
            accepted = self._accepts(route, parent) if is_gateway_parent(parent) else None
            if accepted is not None and accepted.holds:
                listener = self._listeners_by_parent[parent_key(route, parent)][0]
                yield listener.gateway.namespace, listener.gateway.name

    def _accepts(self, route: Document, parent: ParentReference) -> Condition | None:
        """The status for one parent; None if the parent does not belong to meshd."""
        namespace = parent.namespace or route.namespace
        if is_service_parent(parent):
            host = service_host(parent.name, namespace)
            is_entry = (parent.kind, namespace, parent.name) in self._other_keys
            if is_entry if parent.kind == "ServiceEntry" else host in self._mesh.by_host:
                return Condition("Accepted", "Accepted", "the sidecars of callers apply it")
            return rejected_condition(NO_PARENT, f"there is no {parent.kind} {namespace}/{parent.name}")
        listeners = self._listeners_by_parent.get(parent_key(route, parent), ())
        if not listeners or (listeners[0].gateway.namespace, listeners[0].gateway.name) not in self._gateways:
            return None
        return accepted_condition(listeners, route, parent)


def _has_own_entry(document: Document, field: str) -> bool:
    return any(each.get("controllerName") == OWN_CONTROLLER for each in document.status.get(field) or ())


# The status of BackendTLSPolicies.

NO_AUTHORITY: Final = "NoValidCACertificate"


def _policy_conditions(
    policy: Document, targets: Sequence[ResolvedPolicyTarget], secrets: Secrets
) -> Iterator[Condition]:
    references = policy.resource.validation.caCertificateRefs
    faults = [_authority_fault(each, policy.namespace, secrets) for each in references]
    fault = next(filter(None, faults), None)
    rejected = next((each for each in targets if each.fault), None)
    if policy.resource.validation.hostname == NOBODY:
        yield rejected_condition("Invalid", "the policy is invalid, so proxies refuse the calls of its targets")
    elif rejected is not None and all(each.fault for each in targets):
        yield rejected_condition(rejected.reason, rejected.fault)
    elif fault is not None and all(faults):
        yield rejected_condition(NO_AUTHORITY, fault.message)
    else:
        yield Condition("Accepted", "Accepted", "the gateway uses TLS for the Service")
    yield resolved_refs_condition(fault)


def _authority_fault(reference: LocalObjectReference, namespace: str, secrets: Secrets) -> Fault | None:
    """The error in a reference to the CA certificates for a backend."""
    if reference.group not in {"", "core"} or reference.kind != "ConfigMap":
        return Fault(BAD_KIND, f"CA certificates for backends must be in a ConfigMap, not in a {reference.kind}")
    name = f"{namespace}/{reference.name}"
    return missing_authority(secret_at(secrets, CONFIG_MAP + name, namespace), f"ConfigMap {name}")
