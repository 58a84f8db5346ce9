"""Validates ServiceEntries, WorkloadEntries and WorkloadGroups. Pure."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterator

from meshd.config.kinds.fields import LabelsSelector
from meshd.config.kinds.networking.entries import (
    Location,
    ReadinessProbe,
    Resolution,
    ServiceEntry,
    ServicePort,
    WorkloadEntry,
    WorkloadGroup,
)
from meshd.config.kinds.problems import Problem, error, no_effect, not_supported, warning, with_paths
from meshd.config.model.hosts import is_ip
from meshd.config.validation import fields, selectors
from meshd.config.yaml.document import Document, Path

UNIX = "unix://"

_MAX_LENGTHS = {"address": 256, "network": 2048, "locality": 2048, "serviceAccount": 253}
"""The limits of Istio's schema, in characters."""
_MAX_ITEMS = {"ports": 128, "labels": 256}
_PROBE_TYPES = ("httpGet", "tcpSocket", "exec", "grpc")
_HEADER = re.compile(r"[-A-Za-z0-9]+")


def validate_workload(document: Document) -> Iterator[Problem]:
    """Istio's rules for a WorkloadEntry."""
    yield from check_workload(document.resource, ("spec",))


def validate_workload_group(document: Document) -> Iterator[Problem]:
    """Istio's rules for a WorkloadGroup."""
    group: WorkloadGroup = document.resource
    path: Path = ("spec",)
    if group.metadata is not None:
        yield from fields.check_labels(group.metadata.labels, (*path, "metadata", "labels"))
        for name in ("labels", "annotations"):
            yield from fields.check_count(
                getattr(group.metadata, name), _MAX_ITEMS["labels"], (*path, "metadata", name), name
            )
    template_path = (*path, "template")
    if group.template.address.startswith(UNIX):
        yield from _check_address(group.template, (*template_path, "address"), names_allowed=True)
    yield from _check_workload_fields(group.template, template_path)
    if group.template.labels:
        reason = "the labels of the group belong under metadata.labels, which overrides these"
        yield no_effect((*template_path, "labels"), reason)
    yield from fields.check_optional(_check_probe, group.probe, (*path, "probe"))


def check_workload(entry: WorkloadEntry, path: Path, *, names_allowed: bool = True) -> Iterator[Problem]:
    """An endpoint in a WorkloadEntry or in a ServiceEntry."""
    if entry.address:
        yield from _check_address(entry, (*path, "address"), names_allowed=names_allowed)
    elif entry.network:
        yield warning(path, f'without an address, only the gateway of the network "{entry.network}" can reach it')
    else:
        yield error(path, "an address is required: an IP address, a host name or unix://", at_value=False)
    yield from fields.check_labels(entry.labels, (*path, "labels"))
    yield from _check_workload_fields(entry, path)


def _check_address(entry: WorkloadEntry, path: Path, *, names_allowed: bool) -> Iterator[Problem]:
    if entry.address.startswith(UNIX):
        yield from fields.check_socket_path(entry.address, path)
        if entry.ports:
            yield error((*path[:-1], "ports"), "a Unix socket has no ports", at_value=False)
    elif is_ip(entry.address):
        return
    elif names_allowed:
        yield from fields.check_fqdn(entry.address, path)
    else:
        yield error(path, f'"{entry.address}" is not an IP address; a name needs resolution DNS')


def _check_workload_fields(entry: WorkloadEntry, path: Path) -> Iterator[Problem]:
    """All fields except the address."""
    for name, number in entry.ports.items():
        port_path = (*path, "ports", name)
        yield from fields.check_port(number, port_path)
        if not fields.LABEL.fullmatch(name):
            yield error(port_path, f'"{name}" is not a valid port name', at_value=False)
    for name, maximum in _MAX_LENGTHS.items():
        if len(getattr(entry, name)) > maximum:
            yield error((*path, name), f"{name} is longer than {maximum}")
    for name, maximum in _MAX_ITEMS.items():
        yield from fields.check_count(getattr(entry, name), maximum, (*path, name), name)


def check_labels_selector(
    selector: LabelsSelector | None, path: Path, *, empty_selects: str = "every workload of the namespace"
) -> Iterator[Problem]:
    """``workloadSelector: {labels: ...}``."""
    if selector is None:
        return
    yield from fields.check_count(selector.labels, _MAX_ITEMS["labels"], (*path, "labels"), "labels")
    yield from selectors.check_match_labels(selector.labels, (*path, "labels"))
    if not selector.labels:
        yield warning(path, f"a workloadSelector without labels selects {empty_selects}: add labels")


def _check_probe(probe: ReadinessProbe, path: Path) -> Iterator[Problem]:
    types = fields.given_fields(probe, _PROBE_TYPES)
    if not types:
        yield error(path, f"the probe type is missing: set one of {', '.join(_PROBE_TYPES)}", at_value=False)
    yield from fields.check_at_most_one(types, path)
    if probe.httpGet is not None:
        http_path = (*path, "httpGet")
        yield from fields.check_port(probe.httpGet.port, (*http_path, "port"))
        if probe.httpGet.scheme not in ("", "HTTP", "HTTPS"):
            yield error((*http_path, "scheme"), f'"{probe.httpGet.scheme}" is not a scheme: use HTTP or HTTPS')
        for index, header in enumerate(probe.httpGet.httpHeaders):
            if not _HEADER.fullmatch(header.name):
                yield error((*http_path, "httpHeaders", index, "name"), f'"{header.name}" is not a valid header name')
    if probe.tcpSocket is not None:
        yield from fields.check_port(probe.tcpSocket.port, (*path, "tcpSocket", "port"))
    if probe.grpc is not None:
        yield from fields.check_port(probe.grpc.port, (*path, "grpc", "port"))
    if probe.exec is not None and not (probe.exec.command and all(probe.exec.command)):
        yield error((*path, "exec", "command"), "the command is empty", at_value=False)


# Validation of a single ServiceEntry.

_DNS_RESOLUTIONS = (Resolution.DNS, Resolution.DNS_ROUND_ROBIN)
_PROTOCOLS_WITH_HOST = fields.HTTP | fields.TLS
"""Protocols whose requests contain the host."""

_DYNAMIC_DNS_PROTOCOLS = ("HTTP", "HTTP2", "GRPC", "TLS")
"""Protocols with which DYNAMIC_DNS can find the host."""

AUTO_ALLOCATE_LABEL = "networking.istio.io/enable-autoallocate-ip"
"""The label with which an entry turns automatic addresses off."""

MAX_HOSTS = MAX_ADDRESSES = MAX_PORTS = 256
MAX_ENDPOINTS = 4096
MIN_PREFIX_LENGTH = 8


def validate_service_entry(document: Document) -> Iterator[Problem]:
    """Istio's rules for a ServiceEntry."""
    entry: ServiceEntry = document.resource
    path: Path = ("spec",)
    yield from _check_hosts(entry, (*path, "hosts"))
    yield from _check_addresses(entry, (*path, "addresses"))
    yield from _check_ports(entry, (*path, "ports"))
    yield from _check_allocation(document, entry)
    yield from _check_resolution(document, entry, path)
    yield from _check_endpoints(entry, (*path, "endpoints"))
    yield from check_labels_selector(entry.workloadSelector, (*path, "workloadSelector"), empty_selects="no workload")
    yield from selectors.check_export_to(entry.exportTo, (*path, "exportTo"), document.namespace, none_allowed=True)
    yield from fields.check_not_empty(entry.subjectAltNames, (*path, "subjectAltNames"), "name")


def _check_hosts(entry: ServiceEntry, path: Path) -> Iterator[Problem]:
    if not entry.hosts:
        yield error(path, "there are no hosts: add at least one")
    yield from fields.check_count(entry.hosts, MAX_HOSTS, path, "hosts")
    for host_path, host in with_paths(entry.hosts, *path):
        if host == "*":
            yield error(host_path, '"*" is not a service: a host cannot be the full wildcard; write host names')
            continue
        yield from fields.check_wildcard_host(host, host_path)
        if fields.is_partial_wildcard(host) and entry.resolution is not Resolution.DYNAMIC_DNS:
            yield warning(
                host_path, f'not all clients understand the partial wildcard "{host}": write "*." and a domain'
            )


def _check_addresses(entry: ServiceEntry, path: Path) -> Iterator[Problem]:
    yield from fields.check_count(entry.addresses, MAX_ADDRESSES, path, "addresses")
    for address_path, address in with_paths(entry.addresses, *path):
        yield from fields.check_subnet(address, address_path)
        if "/" in address and entry.resolution not in (Resolution.NONE, Resolution.STATIC):
            yield error(
                address_path,
                f"CIDR addresses are allowed with resolution NONE and STATIC only, not with {entry.resolution}",
            )
        elif _is_catch_all(address):
            yield warning(
                address_path,
                f"with {address}, the entry can match unrelated destinations on its ports, even if "
                "outboundTrafficPolicy is REGISTRY_ONLY: list the addresses of the service",
            )


def _is_catch_all(address: str) -> bool:
    """Whether an address is unspecified, or a block larger than any one network (Istio)."""
    try:
        network = ipaddress.ip_network(address, strict=False)
    except ValueError:
        return False
    return network.network_address.is_unspecified or network.prefixlen < MIN_PREFIX_LENGTH


def _check_allocation(document: Document, entry: ServiceEntry) -> Iterator[Problem]:
    gets_addresses = entry.resolution is not Resolution.NONE and not entry.addresses
    if gets_addresses and document.labels.get(AUTO_ALLOCATE_LABEL, "").lower() == "false":
        message = "meshd ignores this label, so the hosts still get virtual addresses: set addresses to choose others"
        yield not_supported(("metadata", "labels", AUTO_ALLOCATE_LABEL), message)


def _check_ports(entry: ServiceEntry, path: Path) -> Iterator[Problem]:
    yield from fields.check_count(entry.ports, MAX_PORTS, path, "ports")
    numbers: set[int] = set()
    names: set[str] = set()
    for port_path, port in with_paths(entry.ports, *path):
        yield from _check_port(port, port_path)
        if port.targetPort and entry.resolution is Resolution.NONE:
            reason = "it has no effect with resolution NONE: the proxy uses the port of the client's connection"
            yield no_effect((*port_path, "targetPort"), reason)
        if port.number in numbers:
            yield error((*port_path, "number"), f"port {port.number} appears twice")
        if port.name in names:
            yield error((*port_path, "name"), f'the port name "{port.name}" appears twice')
        if entry.resolution is Resolution.NONE and not entry.addresses and port.protocol in ("", "TCP"):
            yield warning(
                port_path,
                f"port {port.number} is TCP and the entry has no addresses and gets none, so it matches every address",
            )
        numbers.add(port.number)
        names.add(port.name)


def _check_port(port: ServicePort, path: Path) -> Iterator[Problem]:
    yield from fields.check_port(port.number, (*path, "number"))
    if port.targetPort:
        yield from fields.check_port(port.targetPort, (*path, "targetPort"))
    if not fields.LABEL.fullmatch(port.name):
        yield error((*path, "name"), f'"{port.name}" is not a valid port name')
    yield from fields.check_protocol(port.protocol, (*path, "protocol"))


def _uses_waypoint(document: Document) -> bool:
    return document.labels.get("istio.io/use-waypoint", "").lower() not in ("", "none")


def _check_resolution(document: Document, entry: ServiceEntry, path: Path) -> Iterator[Problem]:
    """The fields that each type of resolution needs."""
    has_selector = entry.workloadSelector is not None and "" not in entry.workloadSelector.labels
    selector_path = (*path, "workloadSelector")
    match entry.resolution:
        case Resolution.NONE if has_selector:
            yield warning(selector_path, "it has no effect with resolution NONE; write STATIC")
        case Resolution.STATIC if not entry.endpoints and not has_selector:
            yield no_effect(
                (*path, "resolution"),
                "resolution STATIC needs endpoints or a workloadSelector: without them there are no endpoints",
            )
        case Resolution.DYNAMIC_DNS:
            yield from _check_dynamic_dns(entry, path, waypoint=_uses_waypoint(document))
        case Resolution.DNS | Resolution.DNS_ROUND_ROBIN:
            yield from _check_dns_resolution(entry, path)
            if has_selector:
                reason = f"a workloadSelector is unusual with resolution {entry.resolution}; write STATIC"
                yield no_effect(selector_path, reason)
    yield from _check_many_hosts(entry, path)


def _check_many_hosts(entry: ServiceEntry, path: Path) -> Iterator[Problem]:
    """Several hosts on one port need a protocol whose requests contain the host."""
    if len(entry.hosts) < 2:
        return
    protocols = [fields.parse_protocol_name(port.protocol) for port in entry.ports]
    if entry.resolution is not Resolution.NONE:
        for index, protocol in enumerate(protocols):
            if protocol not in _PROTOCOLS_WITH_HOST:
                yield error(
                    (*path, "ports", index),
                    "several hosts need HTTP or TLS ports, because plain TCP does not contain the host; "
                    "write one entry for each host",
                    at_value=False,
                )
                break
    if entry.resolution in _DNS_RESOLUTIONS and entry.addresses and not fields.STREAM_PROTOCOLS.isdisjoint(protocols):
        yield warning(
            (*path, "hosts"),
            "several hosts share these addresses on a TCP or TLS port, so that they cannot be distinguished; "
            "write one entry for each host",
        )


def _check_dynamic_dns(entry: ServiceEntry, path: Path, *, waypoint: bool) -> Iterator[Problem]:
    if entry.location is Location.MESH_INTERNAL and waypoint:
        yield error((*path, "location"), "DYNAMIC_DNS with a waypoint is for MESH_EXTERNAL only")
    for name in ("addresses", "endpoints", "workloadSelector"):
        if getattr(entry, name):
            yield error((*path, name), f"DYNAMIC_DNS resolves the host of each request: remove {name}", at_value=False)
    for index, host in enumerate(entry.hosts):
        if not host.startswith("*"):
            yield error((*path, "hosts", index), "DYNAMIC_DNS is for wildcard hosts only; use DNS for names")
    for index, port in enumerate(entry.ports):
        if fields.parse_protocol_name(port.protocol) not in _DYNAMIC_DNS_PROTOCOLS:
            reason = f"DYNAMIC_DNS is for {', '.join(_DYNAMIC_DNS_PROTOCOLS)} only"
            yield error((*path, "ports", index, "protocol"), reason, at_value=False)


def _check_dns_resolution(entry: ServiceEntry, path: Path) -> Iterator[Problem]:
    if entry.resolution is Resolution.DNS_ROUND_ROBIN and len(entry.endpoints) > 1:
        yield error((*path, "endpoints"), "DNS_ROUND_ROBIN allows at most one endpoint", at_value=False)
    if entry.endpoints:
        return
    for index, host in enumerate(entry.hosts):
        if host.startswith("*"):
            yield error(
                (*path, "hosts", index), f"resolution {entry.resolution} cannot resolve a wildcard; add endpoints"
            )


def _check_endpoints(entry: ServiceEntry, path: Path) -> Iterator[Problem]:
    if entry.workloadSelector is not None and entry.endpoints:
        yield error(path, "endpoints and workloadSelector cannot both be given: choose one", at_value=False)
    if entry.resolution is Resolution.NONE and entry.endpoints:
        yield error(path, "endpoints need resolution STATIC or DNS", at_value=False)
    yield from fields.check_count(entry.endpoints, MAX_ENDPOINTS, path, "endpoints")
    by_name = entry.resolution in _DNS_RESOLUTIONS
    names = {port.name for port in entry.ports}
    for endpoint_path, endpoint in with_paths(entry.endpoints, *path):
        yield from check_workload(endpoint, endpoint_path, names_allowed=by_name)
        if endpoint.address.startswith(UNIX) and by_name:
            yield error((*endpoint_path, "address"), "a Unix socket needs resolution STATIC")
        elif endpoint.address.startswith(UNIX) and len(entry.ports) != 1:
            yield error((*endpoint_path, "address"), "a Unix socket needs exactly one port in the entry")
        elif by_name and not endpoint.address:
            yield error(endpoint_path, f"resolution {entry.resolution} needs an address to resolve", at_value=False)
        for name in endpoint.ports:
            if name not in names:
                yield error((*endpoint_path, "ports", name), f'the entry has no port "{name}"', at_value=False)
