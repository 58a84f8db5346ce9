"""Finds out whether a change may refuse the calls to services about which a record says nothing. Pure.

Invented calls take the place of recorded ones: one for each port, and for each caller and method that the change names.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property
from itertools import chain, islice, product
from typing import Final

import attrs

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.traffic.changes import ChangedResources
from meshd.analysis.traffic.comparison import compare
from meshd.analysis.traffic.fields import walk_objects
from meshd.analysis.traffic.names import short_service
from meshd.analysis.traffic.values import ANY_TEXT
from meshd.config.kinds.gateway_api.routes import HTTPRoute
from meshd.config.kinds.networking.virtual_service import HTTPMatchRequest, VirtualService
from meshd.config.kinds.security import Operation
from meshd.config.model.callers import Identity, named_callers
from meshd.config.model.discovery.services import Service
from meshd.config.model.hosts import MESH
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.routing.rules import gateways_of
from meshd.config.yaml.document import Document
from meshd.protocol.messages.calls import ANY_PATH, CallKind, RecordedCalls
from meshd.unknown import Unknown

NO_CALLS_HINT: Final = "send some typical requests, and try again when the proxies have reported them"
_OTHER_METHOD: Final = "OTHER"
_BATCH_SIZE: Final = 500
"""One endangered service is enough, so the search of a large mesh can end early."""


@attrs.frozen(eq=False)
class GapSearch:
    """The two configurations of a change."""

    before: MeshConfiguration
    after: MeshConfiguration
    is_expired: Callable[[], bool] = lambda: False

    @cached_property
    def changed(self) -> ChangedResources:
        """The resources that differ."""
        return ChangedResources.between(self.before.documents, self.after.documents, self.before.mesh.root_namespace)

    def endangered(self, hosts: Iterable[str], gateways: Iterable[ProxyAttributes] = ()) -> str:
        """The first of some services and gateways' sites at which the change may refuse a served call; "" if none."""
        mesh = self.before.mesh
        nodes = [node for each in self.changed.resources for node in walk_objects(each.resource)]
        methods, callers = _named_methods(nodes), _named_callers(self.changed.resources, self.before.trust_domain)
        affected = (host for host in hosts if self.changed.may_affect(CallKind(host, 0), mesh))
        services = (service for host in affected for service in mesh.by_host.get(host, ()))
        groups = chain(
            (_service_calls(each, methods, callers, self.before.trust_domain) for each in services),
            (_gateway_calls(each, methods, mesh) for each in dict.fromkeys(map(_gateway_name, gateways))),
        )
        kinds = (RecordedCalls(kind, 1) for group in groups for kind in group)
        while calls := list(islice(kinds, _BATCH_SIZE)):
            if found := compare(self.before, self.after, calls, self.is_expired, are_invented=True).endangered:
                return short_service(min(found))
        return ""

    def without_calls(self, calls: Sequence[RecordedCalls]) -> Iterator[Unknown]:
        """The reason if the change may refuse calls, and there are none at all to the services that it is for."""
        mesh = self.before.mesh
        called = {attrs.evolve(each.kind, path="", headers=(), claims=(), status=0) for each in calls}
        if any(self.changed.targets(each, mesh) for each in called):
            return
        hosts = (host for host in mesh.by_host if self.changed.targets(CallKind(host, 0), mesh))
        has_gateway_calls = any(each.gateway for each in called)
        gateways = (each for each in self.before.proxies if each.kind == "gateway" and not has_gateway_calls)
        if name := self.endangered(hosts, gateways):
            yield Unknown(f"the change may refuse calls to {name}, and none are recorded", NO_CALLS_HINT)

    def without_own_responses(self) -> Iterator[Unknown]:
        """The reason if a rule ends with which the sidecars of callers serve requests. No record has these requests."""
        rules = {id(each): found for each in self.changed.resources if (found := _responding_rules(each))}
        if not rules:
            return
        new = [rule for each in self.after.documents for rule in rules.get(id(each), ())]
        for document in self.before.documents:
            if any(rule not in new for rule in rules.get(id(document), ())):
                yield Unknown(
                    f"{document.key} changes a redirect or a direct response of sidecars, which do not report these",
                    "look for such requests with `meshd tap --mesh --since 1h`",
                )


def _responding_rules(document: Document) -> list[object]:
    """The rules with which a sidecar responds itself, and without an error."""
    resource = document.resource
    if isinstance(resource, VirtualService) and MESH in (resource.gateways or (MESH,)):
        served = (rule for rule in resource.http if rule.directResponse is None or rule.directResponse.status < 400)
        return [rule for rule in served if rule.redirect or rule.directResponse]
    if isinstance(resource, HTTPRoute) and any(parent.kind == "Service" for parent in resource.parentRefs):
        return [rule for rule in resource.rules if any(each.requestRedirect for each in rule.filters)]
    return []


def _gateway_name(proxy: ProxyAttributes) -> str:
    return f"{proxy.namespace}/{proxy.name}"


def _service_calls(
    service: Service, methods: Sequence[str], callers: Sequence[str], trust_domain: str
) -> Iterator[CallKind]:
    neighbour = f"{trust_domain}/ns/{service.namespace}/sa/{ANY_TEXT}"
    for port, caller in product(service.ports, (neighbour, "", *callers)):
        if not port.protocol.http:
            yield CallKind(service.host, port.number, caller)
        for method in methods if port.protocol.may_be_http else ():
            yield CallKind(service.host, port.number, caller, method, ANY_PATH, status=200)


def _gateway_calls(gateway: str, methods: Sequence[str], mesh: Mesh) -> Iterator[CallKind]:
    rules = (rule for rule in mesh.virtual_services if set(gateways_of(rule)) - {MESH})
    hosts = dict.fromkeys(host.replace("*", ANY_TEXT) for rule in rules for host in rule.resource.hosts)
    ports = {server.port.number for each in mesh.gateways for server in each.resource.servers}
    for host, port, method in product(hosts, ports, methods):
        yield CallKind(host, port, "", method, ANY_PATH, gateway=gateway, status=200)


def _named_methods(nodes: Iterable[object]) -> list[str]:
    methods = ["GET"]
    for node in nodes:
        if isinstance(node, Operation) and (node.methods or node.notMethods):
            methods += (*(each.strip("*") or "GET" for each in (*node.methods, *node.notMethods)), _OTHER_METHOD)
        elif isinstance(node, HTTPMatchRequest) and node.method is not None:
            methods += (node.method.exact or "POST", _OTHER_METHOD)
    return list(dict.fromkeys(methods))


def _named_callers(resources: Iterable[Document], trust_domain: str) -> list[str]:
    """A principal for each caller that they name, and one for all others."""
    named = [caller.identity(each.namespace) for each in resources for caller in named_callers(each.resource)]
    principals = (
        f"{each.trust_domain or trust_domain}/ns/{each.namespace or '*'}/sa/{each.account or '*'}".replace(
            "*", ANY_TEXT
        )
        for identity in (Identity(), *named)
        for each in (identity._replace(trust_domain=""), identity)
    )
    return list(dict.fromkeys(principals))
