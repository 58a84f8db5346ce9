"""Gives the route of a label the port at which a written Service reaches the published port of a container. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final

import attrs

from meshd.config.kinds.fields import Map
from meshd.config.model.discovery.workloads import APP_PORT
from meshd.config.model.hosts import service_host
from meshd.config.model.proxy import SERVICE_LABEL
from meshd.config.yaml.document import HOST_LABEL_FILE, Document
from meshd.control.sources.sidecars import workloads
from meshd.grouping import grouped

PUBLISHED_PORT: Final = "meshd.dev/published-port-{}"
"""Annotation with the container's port for a rule, so that the rule can follow the next change of the Service, too."""


def is_label_route(document: Document) -> bool:
    """Whether this is a VirtualService that the label ``meshd.dev/host`` has generated."""
    return document.kind == "VirtualService" and document.origin.file == HOST_LABEL_FILE


def described_host(document: Document) -> str:
    """The service whose ports a Service or a registered container describes; "" for other resources."""
    if document.kind == "Service" and document.origin != workloads.ORIGIN:
        return service_host(document.name, document.namespace)
    if document.kind == "WorkloadEntry" and document.origin == workloads.ORIGIN and SERVICE_LABEL in document.labels:
        return service_host(document.labels[SERVICE_LABEL], document.namespace)
    return ""


def with_service_ports(document: Document, describing: Callable[[str], Collection[Document]]) -> Document:
    """The VirtualService of a label with the ports of Services. ``describing``: the resources by ``described_host``."""
    rules, annotations = list(document.resource.http), {}
    for index, rule in enumerate(rules):
        if not rule.route:
            continue
        (route,) = rule.route
        destination, annotation = route.destination, PUBLISHED_PORT.format(index)
        published = int(document.annotations.get(annotation, destination.port.number))
        number = next(_service_ports(published, describing(destination.host)), published)
        if number != published:
            annotations[annotation] = str(published)
        destination = attrs.evolve(destination, port=attrs.evolve(destination.port, number=number))
        rules[index] = attrs.evolve(rule, route=(attrs.evolve(route, destination=destination),))
    if tuple(rules) == document.resource.http:
        return document
    resource = attrs.evolve(document.resource, http=tuple(rules))
    return attrs.evolve(document, resource=resource, annotations=Map(annotations))


def _service_ports(published: int, described: Collection[Document]) -> Iterator[int]:
    """The ports that lead to the published one. No other port of the container may become public."""
    container_ports = {int(entry.annotations[APP_PORT]) for entry in described if entry.kind == "WorkloadEntry"}
    for service in described:
        ports = service.resource.ports if service.kind == "Service" else ()
        for port in ports:
            target = port.port
            if port.targetPort and isinstance(port.targetPort, int):
                target = port.targetPort
            if target == published or (len(ports) == 1 and target not in container_ports):
                yield port.port


def follow_services(documents: Iterable[Document]) -> tuple[Document, ...]:
    """All resources after a change of some Services."""
    result = list(documents)
    routes = [index for index, document in enumerate(result) if is_label_route(document)]
    if routes:
        by_host = grouped((described_host(document), document) for document in result)
        for index in routes:
            result[index] = with_service_ports(result[index], lambda host: by_host.get(host, ()))
    return tuple(result)
