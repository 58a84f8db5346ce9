"""Validates Services, Endpoints and EndpointSlices, with only the rules that a mesh needs. Pure.

Values that Kubernetes rejects but Istio accepts cause a warning. A cluster never has such objects, but files can.
"""

from __future__ import annotations

from collections.abc import Iterator

from meshd.config.kinds.kubernetes import Endpoints, EndpointSlice, Service, ServicePort
from meshd.config.kinds.problems import Problem, error, no_effect, with_paths
from meshd.config.model.discovery.workloads import SERVICE_NAME
from meshd.config.model.hosts import is_ip
from meshd.config.validation import fields
from meshd.config.yaml.document import Document, Path

DISTRIBUTIONS = ("PreferClose", "PreferSameZone", "PreferSameNode")


def validate_service(document: Document) -> Iterator[Problem]:
    """Ports, addresses, the external name."""
    service: Service = document.resource
    path: Path = ("spec",)
    if service.type == "ExternalName":
        if service.externalName:
            yield from fields.check_host_or_address(service.externalName, (*path, "externalName"))
        else:
            yield error(path, "ExternalName needs externalName", at_value=False)
    elif not service.ports and service.clusterIP != "None":
        yield _rejected_by_kubernetes(path, "there are no ports: clients cannot connect to it")
    yield from _check_kubernetes_ports(service.ports, (*path, "ports"))
    yield from fields.check_labels(service.selector, (*path, "selector"))
    for name, addresses in (("clusterIP", (service.clusterIP,)), ("clusterIPs", service.clusterIPs)):
        for index, address in enumerate(addresses):
            if address not in ("", "None") and not is_ip(address):
                address_path: Path = (*path, name) if name == "clusterIP" else (*path, name, index)
                yield error(address_path, f'"{address}" is not an IP address')
    distribution = service.trafficDistribution
    if distribution and distribution not in DISTRIBUTIONS:
        names = ", ".join(DISTRIBUTIONS)
        yield _rejected_by_kubernetes((*path, "trafficDistribution"), f'"{distribution}" is not one of {names}')
    policy = service.internalTrafficPolicy
    if policy not in ("", "Cluster", "Local"):
        yield _rejected_by_kubernetes((*path, "internalTrafficPolicy"), f'"{policy}" is not one of Cluster, Local')
    affinity = service.sessionAffinity
    if affinity not in ("", "None", "ClientIP"):
        yield _rejected_by_kubernetes((*path, "sessionAffinity"), f'"{affinity}" is not one of None, ClientIP')


def _rejected_by_kubernetes(path: Path, message: str) -> Problem:
    return no_effect(path, f"{message}; Kubernetes rejects it")


def _check_kubernetes_ports(ports: tuple[ServicePort, ...], path: Path) -> Iterator[Problem]:
    names: set[str] = set()
    numbers: set[tuple[int, str]] = set()
    for port_path, port in with_paths(ports, *path):
        yield from fields.check_port(port.port, (*port_path, "port"))
        if isinstance(port.targetPort, int) and port.targetPort:
            yield from fields.check_port(port.targetPort, (*port_path, "targetPort"))
        if len(ports) > 1 and not port.name:
            yield _rejected_by_kubernetes(port_path, "if there are several ports, each needs a name")
        if port.name and port.name in names:
            yield _rejected_by_kubernetes((*port_path, "name"), f'the port name "{port.name}" appears twice')
        if (port.port, port.protocol) in numbers:
            yield error((*port_path, "port"), f"port {port.port} appears twice")
        names.add(port.name)
        numbers.add((port.port, port.protocol))


def validate_endpoints(document: Document) -> Iterator[Problem]:
    """Addresses and ports."""
    endpoints: Endpoints = document.resource
    for subset_path, subset in with_paths(endpoints.subsets, "subsets"):
        for name in ("addresses", "notReadyAddresses"):
            for position, address in enumerate(getattr(subset, name)):
                if not is_ip(address.ip):
                    yield error((*subset_path, name, position, "ip"), f'"{address.ip}" is not an IP address')
        for position, port in enumerate(subset.ports):
            yield from fields.check_port(port.port, (*subset_path, "ports", position, "port"))


def validate_endpoint_slice(document: Document) -> Iterator[Problem]:
    """Addresses, ports and the label that names the Service."""
    endpoints: EndpointSlice = document.resource
    if SERVICE_NAME not in document.labels:
        reason = f"without the label {SERVICE_NAME} it belongs to no Service"
        yield no_effect(("metadata",), reason)
    if not endpoints.addressType:
        yield _rejected_by_kubernetes((), "the addressType is missing: for example IPv4")
    elif endpoints.addressType not in ("IPv4", "IPv6", "FQDN"):
        yield error(("addressType",), f'"{endpoints.addressType}" is not IPv4, IPv6 or FQDN', at_value=False)
    for index, endpoint in enumerate(endpoints.endpoints):
        for position, address in enumerate(endpoint.addresses):
            address_path: Path = ("endpoints", index, "addresses", position)
            if endpoints.addressType == "FQDN":
                yield from fields.check_fqdn(address, address_path)
            elif not is_ip(address):
                yield error(address_path, f'"{address}" is not an IP address')
    for index, port in enumerate(endpoints.ports):
        if port.port:
            yield from fields.check_port(port.port, ("ports", index, "port"))
