"""Finds the VirtualServices and DestinationRules that apply to a host. Pure.

Source: Istio's ``pilot/pkg/model/{push_context,destination_rule,virtualservice}.go``.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Generic, TypeVar

import attrs

from meshd.config.kinds.networking.destination_rule import DestinationRule
from meshd.config.kinds.networking.virtual_service import Destination, VirtualService
from meshd.config.model.discovery.services import Service
from meshd.config.model.hosts import MESH, NameIndex, gateway_name, is_visible, is_wildcard, resolve, specificity
from meshd.config.model.mesh import Mesh
from meshd.config.model.replacement import (
    replaced_namespace,
    selects_labels,
)
from meshd.config.model.resource import NamedResource
from meshd.grouping import grouped

Rule = TypeVar("Rule")


class HostIndex(Generic[Rule]):
    """Rules by host. The rules of the most specific pattern apply to a host. Immutable after creation."""

    def __init__(self, pairs: Iterable[tuple[str, Rule]]) -> None:
        self.exact: dict[str, list[Rule]] = {}
        wildcards: dict[str, list[Rule]] = {}
        for host, rule in pairs:
            (wildcards if is_wildcard(host) else self.exact).setdefault(host, []).append(rule)
        self._wildcards = NameIndex(wildcards.items()) if wildcards else None

    def first(self, host: str) -> tuple[Rule, ...]:
        """The rules of the most specific pattern that covers ``host``."""
        if host in self.exact or self._wildcards is None:
            return tuple(self.exact.get(host, ()))
        _, rules = min(self._wildcards.covering_names(host), key=lambda each: specificity(each[0]), default=("", []))
        return tuple(rules)


class DestinationRules:
    """The DestinationRules of a mesh, with Istio's order of search. Immutable.

    Args:
        mesh: The mesh.
        rules: Only some of its DestinationRules, the oldest first.
    """

    def __init__(self, mesh: Mesh, rules: Iterable[NamedResource[DestinationRule]] | None = None) -> None:
        self._root = mesh.root_namespace
        by_namespace: dict[str, list[tuple[str, NamedResource[DestinationRule]]]] = {}
        exported: dict[str, list[tuple[str, NamedResource[DestinationRule]]]] = {}
        for rule in mesh.destination_rules if rules is None else rules:
            host = resolve(rule.resource.host, rule.namespace)
            private = _is_private(rule)
            # All namespaces use the rules of the root namespace last; only its private rules are for itself alone.
            if private or rule.namespace != self._root:
                by_namespace.setdefault(rule.namespace, []).append((host, rule))
            if not private:
                exported.setdefault(rule.namespace, []).append((host, rule))
        self._backend_tls = grouped(((rule.namespace, rule.resource.host), rule) for rule in mesh.backend_tls)
        self._by_namespace = {namespace: HostIndex(each) for namespace, each in by_namespace.items()}
        self._exported = {namespace: HostIndex(each) for namespace, each in exported.items()}

    def find(
        self, service: Service, viewer: str, labels: tuple[tuple[str, str], ...]
    ) -> tuple[NamedResource[DestinationRule], ...]:
        """The rules for a service, for a client of the namespace ``viewer`` with these labels.

        The search order is the namespace of the client, that of the service, and the root namespace. The first
        namespace with rules for the host ends the search, even if none of these rules applies to this client. Within
        a namespace, the most specific host counts. If it has several rules, the result contains all of them, first
        the one whose policy counts, and then the BackendTLSPolicies of the service (``gateway_api``).
        """
        index = self._by_namespace.get(viewer)
        rules = index.first(service.host) if index is not None else ()
        by_name = dict(labels)
        replaced = replaced_namespace(viewer, by_name)
        if not rules and replaced != viewer and (index := self._by_namespace.get(replaced)) is not None:
            rules = index.first(service.host)
            viewer, rules = (replaced, rules) if _effective_rules(rules, replaced, by_name) else (viewer, ())
        for namespace in dict.fromkeys((service.namespace, self._root)):
            if rules:
                break
            index = self._exported.get(namespace)
            listed = index.first(service.host) if index is not None else ()
            rules = tuple(rule for rule in listed if is_visible(rule.exported, rule.namespace, viewer))
        merged = _effective_rules(rules, viewer, by_name) if rules else ()
        policies = self._backend_tls.get((service.namespace, service.host))
        return merged if policies is None else (*merged, *policies)


def _is_private(rule: NamedResource[DestinationRule]) -> bool:
    """Whether only its own namespace sees it; this is always so for a rule with a workload selector."""
    return rule.resource.workloadSelector is not None or all(
        each in {".", rule.namespace} for each in rule.export_to or ("*",)
    )


def _effective_rules(
    rules: tuple[NamedResource[DestinationRule], ...], viewer: str, labels: dict[str, str]
) -> tuple[NamedResource[DestinationRule], ...]:
    """The rule that counts for a client, and the rules of equal visibility that are merged with it.

    The oldest rule that selects the client's workload counts, else the last group of rules for all workloads. (Rules
    of different visibility are not merged, and the younger group replaces the older one.)
    """
    chosen: NamedResource[DestinationRule] | None = None
    for rule in rules:
        selector = rule.resource.workloadSelector
        if selector is None:
            same = chosen is not None and _export_set(chosen) == _export_set(rule)
            chosen = chosen if same else rule
        elif rule.namespace == viewer and selects_labels(selector.matchLabels.items(), labels):
            chosen = rule
            break
    if chosen is None:
        return ()
    return (chosen, *(rule for rule in rules if rule is not chosen and _merges_with(rule, chosen)))


def _merges_with(rule: NamedResource[DestinationRule], chosen: NamedResource[DestinationRule]) -> bool:
    selector, wanted = rule.resource.workloadSelector, chosen.resource.workloadSelector
    if selector is not None:
        return selector == wanted
    return wanted is not None or _export_set(rule) == _export_set(chosen)


def _export_set(rule: NamedResource[DestinationRule]) -> frozenset[str]:
    return rule.exported or frozenset({"*"})


def gateways_of(rule: NamedResource[VirtualService]) -> tuple[str, ...]:
    """The gateways of a VirtualService; an empty list means the sidecars."""
    names = tuple(gateway_name(name, rule.namespace) for name in rule.resource.gateways)
    return names or (MESH,)


@attrs.frozen
class VisibleVirtualService:
    """A VirtualService that a proxy sees, with its full host names."""

    rule: NamedResource[VirtualService]
    hosts: tuple[str, ...]

    def applies_to(self, service: Service, viewer: str) -> bool:
        """Whether it routes the calls from the namespace ``viewer`` to a service that one of its hosts covers.

        A route of the Gateway API, of any protocol, applies to the callers and to the services of its own namespace.
        The parent that it names does not decide this, because a ServiceEntry can have the host of any service.
        """
        return not self.rule.gateway_api or self.rule.namespace in (viewer, service.namespace)


def virtual_services(
    mesh: Mesh, viewer: str, gateway: str = MESH, among: Iterable[NamedResource[VirtualService]] | None = None
) -> tuple[VisibleVirtualService, ...]:
    """The VirtualServices that one gateway (or the sidecars) of a namespace sees. ``among`` limits the search.

    The order is: those for this namespace only, those exported to it by name, and those for all namespaces. Among the
    last, routes of the Gateway API in the same namespace come first. Within each group, the oldest comes first
    (Istio).
    """
    visible = [
        VisibleVirtualService(rule, full_hosts(rule, for_gateway=gateway != MESH))
        for rule in (mesh.virtual_services if among is None else among)
        if gateway in gateways_of(rule) and is_visible(rule.export_to, rule.namespace, viewer)
    ]
    return tuple(sorted(visible, key=lambda bound: _visibility_rank(bound.rule, viewer)))


def _visibility_rank(rule: NamedResource[VirtualService], viewer: str) -> int:
    if not rule.export_to or "*" in rule.export_to:
        return 2 if rule.gateway_api and rule.namespace == viewer else 3
    return 0 if rule.namespace == viewer else 1


def full_hosts(rule: NamedResource[VirtualService], *, for_gateway: bool) -> tuple[str, ...]:
    """The full host names.

    ``*`` is only for gateways: in sidecars it would match every service (Istio rejects it there).
    """
    hosts: Iterable[str] = rule.resource.hosts
    if not rule.gateway_api:
        hosts = (resolve(host, rule.namespace) for host in hosts)
    return tuple(host for host in hosts if for_gateway or host != "*")


def destinations_by_host(rule: NamedResource[VirtualService]) -> tuple[tuple[str, tuple[Destination, ...]], ...]:
    """All destinations of a VirtualService, by their full host names, sorted."""
    spec = rule.resource
    destinations = [each.destination for route in spec.http for each in route.route]
    destinations += [route.mirror for route in spec.http if route.mirror is not None]
    destinations += [each.destination for route in spec.http for each in route.mirrors]
    destinations += [route.authorizer.destination for route in spec.http if route.authorizer is not None]
    destinations += [each.destination for routes in (spec.tls, spec.tcp) for route in routes for each in route.route]
    routed = grouped((resolve(each.host, rule.namespace), each) for each in dict.fromkeys(destinations))
    return tuple((host, tuple(routed[host])) for host in sorted(routed))


def destination_hosts(rule: NamedResource[VirtualService]) -> tuple[str, ...]:
    """The full names of all hosts to which a VirtualService sends requests, sorted."""
    return tuple(host for host, _ in destinations_by_host(rule))


def routed_hosts(rule: NamedResource[VirtualService]) -> set[str]:
    """The same without the hosts of mirrors and authorizers."""
    spec = rule.resource
    routes = (each for some in (spec.http, spec.tls, spec.tcp) for route in some for each in route.route)
    return {resolve(each.destination.host, rule.namespace) for each in routes}
