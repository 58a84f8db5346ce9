"""Services and ServiceEntries: hosts and addresses that are defined twice, services with two kinds of routes or without endpoints, and ports that do not work. Pure.

For one host, callers prefer the resource of their own namespace, then a Kubernetes Service, then the older resource.
Each address and port has one listener. Source: Istio's ``pilot/pkg/serviceregistry/aggregate`` and ``core/listener.go``.

Istio has its own code for port names without a protocol. This module reports only the ports that cause failures.
Source: Istio's page on server-first protocols.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Sequence
from typing import Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of, for_each
from meshd.analysis.analyzers.fields import is_for_sidecars
from meshd.analysis.analyzers.groups import one_group
from meshd.analysis.analyzers.index import WORKLOAD_KINDS, by_written_host, destinations
from meshd.config.kinds.kubernetes import Service as KubernetesService
from meshd.config.kinds.networking.entries import ServiceEntry, WorkloadEntry
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import ANY_WORKLOAD, Level, Problem
from meshd.config.kinds.registry import GATEWAY_API
from meshd.config.model.codes import Code
from meshd.config.model.discovery.kubernetes import known_workload
from meshd.config.model.discovery.services import Protocol, Service, Source, from_kubernetes, protocol_of
from meshd.config.model.discovery.workloads import APP_PORT, backends_of_workloads, from_document, selects
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import MESH, is_visible, resolve
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.rules import gateways_of
from meshd.config.yaml.document import Document
from meshd.grouping import first_positions

SERVICE_WITHOUT_ENDPOINTS: Final = Code(
    "MD0037",
    "ServiceWithoutEndpoints",
    Level.WARNING,
    "Routes have a Service as their destination whose selector matches no known workload.",
    "Correct the selector, or the labels of the workloads.",
)
OVERLAP: Final = Code(
    "MD0038",
    "ServiceEntriesOverlap",
    Level.WARNING,
    "Two resources declare the same host differently. Where both are visible, only one of them applies.",
    "Keep one. Callers prefer the resource of their own namespace, then a Service, then the older resource. The level is "
    "Info if the two are in different namespaces.",
)
SHORT_HOST: Final = Code(
    "MD0039",
    "ServiceEntryShortHost",
    Level.WARNING,
    "A ServiceEntry has a host without a dot. Rules interpret such a name as a Service of their own namespace.",
    "Write the host with its domain.",
)
SHARED_ADDRESS: Final = Code(
    "MD0040",
    "AddressShared",
    Level.WARNING,
    "Two hosts have the same address and TCP port, so proxies cannot distinguish their connections.",
    "Give each host its own address or port.",
)
SERVER_FIRST: Final = Code(
    "MD0058",
    "ServerFirstPortSniffed",
    Level.INFO,
    "A port uses a server-first protocol. Envoy waits for data from the client to detect the protocol, so each connection "
    "is delayed. meshd's own proxy detects such a server.",
    "Declare the port as tcp, by its name or by appProtocol.",
)
PORT_MISMATCH: Final = Code(
    "MD0093",
    "ApplicationAtAnotherPort",
    Level.WARNING,
    "The sidecar of an application has joined a Service, but the Service does not have the port of the application.",
    "Run the application on the Service's targetPort (several on one machine: at 127.0.0.1, 127.0.0.2 ...), or set "
    "its port as targetPort.",
)
ROUTED_TWICE: Final = Code(
    "MD0095",
    "RoutedTwice",
    Level.WARNING,
    "A service has rules in a VirtualService and in routes of the Gateway API. Each caller uses only one of the two.",
    "Put all rules into one of them, and remove the other.",
)
SHARED_TCP_PORT: Final = Code(
    "MD0145",
    "TcpPortShared",
    Level.WARNING,
    "Two Services have the same TCP port and no address. A sidecar that captures connections needs an address to "
    "find either of them. Clients that use `--bind` are not affected. Kubernetes gives each Service "
    "an address, so the level is Info if the files may be for a cluster.",
    "Set a clusterIP, or start the sidecars with --dns, which gives each Service an address.",
)


@analyzer("meshd.ServiceEntries", "no host is declared twice or without its domain", OVERLAP, SHORT_HOST)
@for_each(ServiceEntry)
def overlapping_hosts(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds hosts that are declared twice, and hosts without a domain."""
    declared = context.by(by_written_host, ServiceEntry)
    for index, host in enumerate(document.resource.hosts):
        if "." not in host and ":" not in host and host != "*":
            full = resolve(host, document.namespace)
            yield SHORT_HOST.problem(
                ("spec", "hosts", index),
                f'the short host "{host}" is used literally, but rules with "{host}" mean {full} and do not find '
                f'it: write the host with its domain, as in "{full}"',
                at_value=True,
            )
        yield from _overlap_with_service(context, document, host, index)
        yield from _overlap_with_entry(document, host, index, declared.get(host))


def _overlap_with_service(context: AnalyzerContext, document: Document, host: str, index: int) -> Iterator[Problem]:
    """A Kubernetes Service with the same host, which has priority unless only the entry is in the caller's namespace."""
    services = [each for each in context.mesh.by_host.get(host, ()) if each.registry]
    for service in sorted(services, key=lambda each: each.namespace != document.namespace):
        if not _are_both_visible(document, service.export_to, service.namespace):
            continue
        if _is_preferred_at_home(document, service.namespace):
            yield from _overlap_elsewhere(document, index, f"Service {service.namespace}/{service.name}")
        else:
            yield OVERLAP.problem(
                ("spec", "hosts", index),
                f"Service {service.namespace}/{service.name} has the same host {host} and has priority: where "
                "both are visible, its endpoints and settings apply, not these; remove one of them, or use a "
                "WorkloadEntry that the Service selects",
                at_value=True,
            )
        return


def _is_preferred_at_home(document: Document, other_namespace: str) -> bool:
    """Whether callers in the namespace of a ServiceEntry prefer it to a resource of the same host."""
    own = document.namespace
    return own != other_namespace and is_visible(document.resource.exportTo, own, own)


def _overlap_elsewhere(document: Document, index: int, other: str) -> Iterator[Problem]:
    if not document.resource.exportTo or {*document.resource.exportTo} - {".", document.namespace}:
        message = (
            f"only callers in namespace {document.namespace} use this entry: elsewhere, {other} has priority where it is "
            'visible; if this is intended, set exportTo: ["."]'
        )
        yield OVERLAP.problem(("spec", "hosts", index), message, at_value=True, level=Level.INFO)


def _are_both_visible(document: Document, export_to: tuple[str, ...], owner: str) -> bool:
    """Whether some namespace sees both."""
    entry: ServiceEntry = document.resource
    namespaces = {document.namespace, owner, *entry.exportTo, *export_to} - {".", "~", "*"}
    everywhere = all(not each or "*" in each for each in (entry.exportTo, export_to))
    own, other = set(entry.exportTo), set(export_to)
    return everywhere or any(
        is_visible(own, document.namespace, namespace) and is_visible(other, owner, namespace)
        for namespace in namespaces
    )


def _overlap_with_entry(document: Document, host: str, index: int, declared: Sequence[Document]) -> Iterator[Problem]:
    """An older ServiceEntry of the same host with different settings."""
    if len(declared) < 2:
        return
    first = min(declared, key=lambda each: (each.namespace != document.namespace, each.age_key))
    if first is document:
        first = min(declared, key=lambda each: each.age_key)
    if first is document or not _are_both_visible(document, first.resource.exportTo, first.namespace):
        return
    differing = _differing_settings(document.resource, first.resource)
    if differing and _is_preferred_at_home(document, first.namespace):
        yield from _overlap_elsewhere(document, index, f"the older ServiceEntry {first.qualified_name}")
    elif differing:
        verb = "applies" if len(differing) == 1 else "apply"
        yield OVERLAP.problem(
            ("spec", "hosts", index),
            f"ServiceEntry {first.namespace}/{first.name} ({first.origin}) has the same host {host} and is "
            f"older (or first by name): where both are visible, its {' and '.join(differing)} {verb}, not "
            "those written here; merge the two",
            at_value=True,
        )


def _differing_settings(entry: ServiceEntry, other: ServiceEntry) -> list[str]:
    """Settings of which a host has only one.

    Ports and addresses are merged; Istio has its own code for different protocols.
    """
    return [name for name in ("resolution", "location") if getattr(entry, name) != getattr(other, name)]


@analyzer("meshd.SharedAddresses", "no two hosts share an address and a TCP port", SHARED_ADDRESS)
@for_each(ServiceEntry)
def shared_addresses(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds an address and TCP port that belong to two hosts. Only one of them gets the connections."""
    claims = context.resources.services.by(_by_tcp_address)
    entry: ServiceEntry = document.resource
    for index, address in enumerate(entry.addresses):
        for port in entry.ports:
            if protocol_of(port.number, "", port.protocol) is not Protocol.TCP:
                continue
            others = claims.get((address, port.number))
            first = others[0] if len(others) > 1 else None
            if (
                first is None
                or first.host in entry.hosts
                or not _are_both_visible(document, first.export_to, first.namespace)
            ):
                continue
            yield SHARED_ADDRESS.problem(
                ("spec", "addresses", index),
                f"connections to {address} port {port.number} go to {first.host} (namespace {first.namespace}), "
                "which is older, because a proxy cannot distinguish the two hosts on a TCP port; give each host "
                "its own address or port",
                at_value=True,
            )
            break


def _by_tcp_address(service: Service) -> Iterable[Hashable]:
    numbers = (port.number for port in service.ports if port.protocol is Protocol.TCP)
    return ((address, number) for number in numbers for address in service.addresses_at(number) if address)


VM_KINDS: Final = frozenset({"WorkloadEntry", "WorkloadGroup", "ServiceEntry"})
"""Kinds that describe workloads on machines."""


@analyzer("meshd.SharedTcpPorts", "sidecars can distinguish the TCP connections of all Services", SHARED_TCP_PORT)
@for_each(KubernetesService)
def shared_tcp_ports(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds Services without an address that have the same TCP port as another one.

    In a Kubernetes cluster every Service gets its own address, so files with pods or namespaces are not checked. Files
    with only Services may be for a cluster, too. The sidecars of ``meshd up`` capture no connections.
    """
    if context.namespaces or context.by(_by_cluster_workload).has() or context.by(_by_project_default).has():
        return
    certain = not context.in_files or context.by(one_group, WorkloadEntry).has()
    # A registered Service is often called by `--bind`, which does not need an address.
    level = Level.WARNING if certain and document.marks is not None else Level.INFO
    for index, port in enumerate(document.resource.ports):
        services = context.derived(_services_on_tcp_port, port.port)
        service = services.get((document.namespace, document.name))
        if service is None:
            continue
        candidates = (
            each for each in services.values() if is_visible(each.export_to, each.namespace, service.namespace)
        )
        first = next(candidates, service)
        if first is service:
            continue
        yield SHARED_TCP_PORT.problem(
            ("spec", "ports", index),
            f"{first.name} (namespace {first.namespace}) has the same TCP port {port.port}, and neither Service has an "
            "address: outside Kubernetes, a sidecar that captures connections treats those for "
            f"{service.name} and {first.name} as calls to unknown hosts; set clusterIP, or start the sidecars with --dns",
            level=level,
        )


def _by_cluster_workload(document: Document) -> Iterable[Hashable]:
    return () if document.kind in VM_KINDS or known_workload(document) is None else (None,)


def _by_project_default(document: Document) -> Iterable[Hashable]:
    return (None,) if document.is_project_default else ()


def _by_tcp_port_without_address(service: Service) -> Iterable[Hashable]:
    if not service.registry or service.source is not Source.WORKLOADS or service.headless or service.addresses:
        return ()
    return [port.number for port in service.ports if port.protocol is Protocol.TCP]


def _services_on_tcp_port(context: AnalyzerContext, number: int) -> dict[tuple[str, str], Service]:
    services = context.resources.services.by(_by_tcp_port_without_address).get(number)
    return {(each.namespace, each.name): each for each in sorted(services, key=lambda each: each.host)}


SERVER_FIRST_PORTS: Final = {
    21: "FTP",
    22: "SSH",
    23: "Telnet",
    110: "POP3",
    119: "NNTP",
    143: "IMAP",
    587: "SMTP",
    2525: "SMTP",
    3307: "MySQL",
    5900: "VNC",
    33060: "MySQL",
}
"""Ports of protocols in which the server sends first, except those without protocol detection (25, 53, 3306, 27017)."""

SERVER_FIRST_NAMES: Final = (
    "ftp",
    "ssh",
    "sftp",
    "telnet",
    "smtp",
    "pop3",
    "imap",
    "nntp",
    "vnc",
    "mysql",
    "mariadb",
    "percona",
)
"""Usual names of such ports, if the name is not a known protocol."""


@analyzer(
    "meshd.ServerFirst", "the proxy need not detect the protocol of ports where the server sends first", SERVER_FIRST
)
@for_each(KubernetesService, ServiceEntry)
def server_first_ports(_context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds ports with protocol detection whose server sends first."""
    if isinstance(document.resource, KubernetesService):
        ports = from_kubernetes(document).ports
        positions = first_positions(port.port for port in document.resource.ports)
        detected = [
            (positions[port.number], port.number, port.name) for port in ports if port.protocol is Protocol.AUTO
        ]
    else:
        detected = [
            (index, port.number, port.name)
            for index, port in enumerate(document.resource.ports)
            if protocol_of(port.number, "", port.protocol) is Protocol.AUTO
        ]
    for index, number, name in detected:
        protocol = SERVER_FIRST_PORTS.get(number) or next(
            (each for each in SERVER_FIRST_NAMES if each in name.lower().split("-")), ""
        )
        if protocol:
            yield SERVER_FIRST.problem(
                ("spec", "ports", index),
                f"with Envoy, connections to port {number} are delayed: in {protocol} the server sends first, but Envoy waits for data from the client to detect the protocol; "
                f'name the port "tcp-{name or protocol.lower()}" or set '
                f"{'appProtocol: tcp' if document.kind == 'Service' else 'protocol: TCP'}",
            )


@analyzer(
    "meshd.ApplicationPorts",
    "services have the ports of the applications whose sidecars have registered",
    PORT_MISMATCH,
)
@for_each(KubernetesService)
def workload_port_mismatches(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds Services that do not have the port at which the application of a registered workload listens."""
    index = context.by(_registered_by_label, WorkloadEntry)
    if not document.resource.selector or not index.has():
        return
    service = from_kubernetes(document)
    candidates = index.smallest((service.namespace, *pair) for pair in document.resource.selector.items())
    # The health of the workload does not matter for its port.
    registered = (attrs.evolve(from_document(each), health_problem="") for each in candidates)
    mismatched = [
        workload
        for workload in registered
        if selects(service.selector, workload.labels)
        and not any(backends for _, backends in backends_of_workloads(service, (workload,)))
    ]
    if mismatched and service.ports:
        targets = [port.target for port in service.ports]
        first = min(mismatched, key=lambda each: each.name)
        more = f" (and {len(mismatched) - 1} more)" if len(mismatched) > 1 else ""
        yield PORT_MISMATCH.problem(
            ("spec", "ports"),
            f"this Service sends no requests to {first.name}{more}: that application listens on port "
            f"{first.app_port}, but the Service has the target port{'s' if len(targets) > 1 else ''} {' and '.join(map(str, targets))}; start "
            "the application there (several on one machine: at 127.0.0.1, 127.0.0.2 ...), or set its port "
            "as targetPort",
        )


def _registered_by_label(document: Document) -> Iterable[Hashable]:
    if APP_PORT not in document.annotations:
        return ()
    return [None, *((document.namespace, *pair) for pair in from_document(document).labels.items())]


@analyzer("meshd.RoutedTwice", "no service has both a VirtualService and routes of the Gateway API", ROUTED_TWICE)
@for_each(VirtualService)
def conflicting_route_kinds(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds hosts of VirtualServices for sidecars that an HTTPRoute or GRPCRoute also has."""
    service: VirtualService = document.resource
    if not service.http or not is_for_sidecars(service):
        return
    routes = context.derived(_mesh_routes)
    for index, written in enumerate(document.resource.hosts):
        host = resolve(written, document.namespace)
        route = routes.get(host)
        if route is not None:
            yield ROUTED_TWICE.problem(
                ("spec", "hosts", index),
                f"{route} is also for {host}, and each caller uses only one of the two: in namespace "
                f"{route.namespace} the {route.kind}, elsewhere the older one; put all rules into one of them",
                at_value=True,
            )


def _mesh_routes(context: AnalyzerContext) -> dict[str, NamedResource[VirtualService]]:
    """The oldest route of the Gateway API for each host."""
    if not (context.kind("HTTPRoute", GATEWAY_API) or context.kind("GRPCRoute", GATEWAY_API)):
        return {}
    return {
        host: rule
        for rule in reversed(context.mesh.virtual_services)
        if rule.gateway_api and rule.resource.http and MESH in gateways_of(rule)
        for host in rule.resource.hosts
    }


@analyzer("meshd.Endpoints", "services with routes have workloads", SERVICE_WITHOUT_ENDPOINTS, delayed=True)
def services_without_endpoints(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds services with routes that select no known workload."""
    routed_hosts = {
        resolve(target.host, document.namespace)
        for document in context.all(VirtualService)
        for _, target in destinations(document.resource)
    }
    without_workloads = {
        (service.namespace, service.name)
        for host in routed_hosts
        for service in context.mesh.by_host.get(host, ())
        if service.registry and service.source is Source.WORKLOADS and _selects_nothing(context, service)
    }
    for document in context.kind("Service"):
        if (document.namespace, document.name) in without_workloads:
            labels = ", ".join(f"{key}={value}" for key, value in sorted(document.resource.selector.items()))
            message = (
                f"requests to this Service get 503: no known workload in namespace {document.namespace} has the "
                f"labels {labels}; correct the selector or the labels"
            )
            yield finding_of(
                document, SERVICE_WITHOUT_ENDPOINTS.problem(("spec", "selector"), message, missing=ANY_WORKLOAD)
            )


def _selects_nothing(context: AnalyzerContext, service: Service) -> bool:
    if not service.selector or not context.workloads.knows(service.namespace):
        return False
    if context.workloads.of_service(service) or context.mesh.backends_at(service):
        return False
    return not context.has_unreadable(*WORKLOAD_KINDS, namespace=service.namespace)
