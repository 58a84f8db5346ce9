"""Keeps the resources of a namespace directory (``config/yaml/namespaces.py``) from affecting other namespaces. Pure.

Policies select only the workloads of their namespace. Routing rules are visible to all callers, which is right for the
namespace's own services. A rule that names any other host is private, and none may configure a gateway.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import attrs

from meshd.config.kinds.kubernetes import Service
from meshd.config.kinds.networking.destination_rule import DestinationRule
from meshd.config.kinds.networking.entries import ServiceEntry
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import Problem, error
from meshd.config.model.hosts import MESH, covers, resolve, service_host
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.rules import destination_hosts
from meshd.config.yaml.document import Document, Path
from meshd.config.yaml.namespaces import PREFIX

PRIVATE: Final = (".",)
"""The ``exportTo`` for the resource's own namespace."""


def confinement_problems(document: Document) -> Iterator[Problem]:
    """The errors for what is written to affect other namespaces."""
    move = f"move this resource out of {PREFIX}{document.namespace}"
    for path in _gateway_fields(document):
        yield error(path, f"a gateway also serves other namespaces: {move}")
    for path in _address_fields(document):
        yield error(path, f"this address would take connections of other namespaces: remove it, or {move}")
    if _exports_foreign_hosts(document) and document.resource.exportTo:
        reason = "only rules for the namespace's own services can be exported"
        yield error(("spec", "exportTo"), f"{reason}: remove exportTo, or {move}")


def confined(document: Document) -> Document | None:
    """The resource without its effect on other namespaces; None if nothing would remain."""
    if any(_gateway_fields(document)) or any(_address_fields(document)):
        return None
    if _exports_foreign_hosts(document):
        return attrs.evolve(document, resource=attrs.evolve(document.resource, exportTo=PRIVATE))
    return document


def _gateway_fields(document: Document) -> Iterator[Path]:
    spec = document.resource
    if not isinstance(spec, VirtualService):
        return
    if set(spec.gateways) - {MESH}:
        yield ("spec", "gateways")
    for field in ("http", "tls", "tcp"):
        for index, route in enumerate(getattr(spec, field)):
            if any(set(match.gateways) - {MESH} for match in route.match):
                yield ("spec", field, index, "match")


def _address_fields(document: Document) -> Iterator[Path]:
    spec = document.resource
    if isinstance(spec, Service):
        fields = {"clusterIP": (spec.clusterIP,), "clusterIPs": spec.clusterIPs, "externalIPs": spec.externalIPs}
        yield from (("spec", name) for name, addresses in fields.items() if set(addresses) - {"", "None"})


def _exports_foreign_hosts(document: Document) -> bool:
    spec, namespace = document.resource, document.namespace
    if isinstance(spec, VirtualService):
        delegates = (route.delegate for route in spec.http if route.delegate is not None)
        hosts = [*spec.hosts, *destination_hosts(NamedResource(document.kind, namespace, document.name, spec))]
        hosts += (service_host(each.name, each.namespace or namespace) for each in delegates)
    elif isinstance(spec, DestinationRule):
        hosts = [spec.host]
    elif isinstance(spec, ServiceEntry):
        # Its addresses and ports can take connections for any host.
        hosts = ["*"]
    else:
        return False
    own_hosts = service_host("*", namespace)
    is_private = bool(spec.exportTo) and set(spec.exportTo) <= {*PRIVATE, namespace, "~"}
    return not is_private and not all(covers(own_hosts, resolve(host, namespace)) for host in hosts)
