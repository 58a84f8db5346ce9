"""Services, ServiceEntries and Deployments: port names and protocols, conflicting ports, addresses, reserved user IDs, and differences between clusters. Pure.

Source: Istio's ``analyzers/deployment``, ``analyzers/service/portname.go``, ``analyzers/serviceentry``, and
``meshnetworks.go`` and ``service.go`` in ``analyzers/multicluster``.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator
from typing import Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of, for_each
from meshd.analysis.analyzers.index import by_written_host, exported_to
from meshd.analysis.analyzers.istio.annotations import INJECT
from meshd.analysis.analyzers.istio.injection import in_mesh
from meshd.config.kinds.fields import Map, look_up, look_up_list
from meshd.config.kinds.kubernetes import ConfigMap, Secret, Service, ServicePort
from meshd.config.kinds.networking.entries import ServiceEntry
from meshd.config.kinds.problems import Level, MissingKind, MissingTarget, Problem
from meshd.config.model.codes import Code
from meshd.config.model.discovery.clusters import MULTI_CLUSTER_LABEL, is_local
from meshd.config.model.discovery.kubernetes import PROXY, KnownWorkload, known_workload
from meshd.config.model.discovery.services import HEADLESS, Protocol, protocol_of
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.findings import Finding
from meshd.config.model.gateway_api.infrastructure import MANAGED
from meshd.config.model.hosts import service_host
from meshd.config.yaml.document import Document, Path

SEVERAL_PROTOCOLS: Final = Code(
    "IST0116",
    "DeploymentAssociatedToMultipleServices",
    Level.WARNING,
    "Several Services of one Deployment use the same port number with different protocols.",
    "Use one protocol for the port, or different port numbers.",
)
UNCONVENTIONAL_PORT_NAME: Final = Code(
    "IST0118",
    "PortNameIsNotUnderNamingConvention",
    Level.INFO,
    "A port of a Service does not declare its protocol, so proxies must detect it on every connection.",
    "Name the port PROTOCOL or PROTOCOL-SUFFIX (http, http2, grpc, tls, tcp ...), or set appProtocol.",
)
UNKNOWN_REGISTRY: Final = Code(
    "IST0126",
    "UnknownMeshNetworksServiceRegistry",
    Level.ERROR,
    "MeshNetworks has a registry that is not a known cluster.",
    "Correct fromRegistry, or add the Secret of that cluster.",
)
ADDRESSES_REQUIRED: Final = Code(
    "IST0134",
    "ServiceEntryAddressesRequired",
    Level.WARNING,
    "A ServiceEntry has a TCP port but no addresses, so proxies cannot distinguish its traffic from other traffic on "
    "that port.",
    "Set addresses, or enable automatic address allocation.",
)
CONFLICTING_PORTS: Final = Code(
    "IST0137",
    "DeploymentConflictingPorts",
    Level.WARNING,
    "Several Services forward different port numbers to the same port of a Deployment.",
    "Use one port number in all of them.",
)
RESERVED_USER: Final = Code(
    "IST0144",
    "InvalidApplicationUID",
    Level.WARNING,
    "An application runs as user 1337, the sidecar's UID. The sidecar does not capture its traffic.",
    "Set another runAsUser.",
)
EXTERNAL_NAME: Final = Code(
    "IST0150",
    "ExternalNameServiceTypeInvalidPortName",
    Level.WARNING,
    "The name of a port of an ExternalName Service is tcp, or does not start with a protocol.",
    "Start the port name with the protocol, for example http or tls.",
)
INCONSISTENT_SERVICE: Final = Code(
    "IST0170",
    "MultiClusterInconsistentService",
    Level.WARNING,
    "A Service differs between clusters.",
    "Use the same ports and type in all clusters.",
)
CONFLICTING_PROTOCOL: Final = Code(
    "IST0177",
    "ConflictingServiceEntryProtocol",
    Level.WARNING,
    "Several ServiceEntries define different protocols for the same port of a host.",
    "Use one protocol, or separate the ServiceEntries with exportTo.",
)


PROXY_USER: Final = 1337
"""The user of the sidecar. The sidecar does not capture traffic of processes with this user ID."""

WAYPOINT_CONTROLLER: Final = "istio.io-mesh-controller"


@analyzer(
    "deployment.ServiceAssociationAnalyzer",
    "all Services of a Deployment use its ports in the same way",
    SEVERAL_PROTOCOLS,
    CONFLICTING_PORTS,
)
@for_each("Deployment")
def check_service_association(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds Services that use the ports of one Deployment in contradictory ways."""
    workload = known_workload(document)
    if workload is None or document.labels.get(MANAGED) == WAYPOINT_CONTROLLER or not in_mesh(workload, context):
        return
    selecting = selecting_services(context, workload)
    yield from _check_port_protocols(document, selecting)
    yield from _check_target_ports(document, selecting)


def _by_first_label(service: Document) -> Iterable[Hashable]:
    """One label of the selector is enough for the index. The search compares the others."""
    return [(service.namespace, *pair) for pair in service.resource.selector.items()][:1]


def selecting_services(context: AnalyzerContext, workload: KnownWorkload) -> list[Document]:
    """The services that select a workload, by name."""
    index = context.by(_by_first_label, Service)
    candidates = (each for pair in workload.labels.items() for each in index.get((workload.namespace, *pair)))
    matching = (each for each in candidates if selects(each.resource.selector.items(), workload.labels))
    return sorted(matching, key=lambda service: service.name)


def _check_port_protocols(document: Document, services: list[Document]) -> Iterator[Problem]:
    ports: dict[int, dict[str, list[str]]] = {}
    for service in services:
        for port in service.resource.ports:
            ports.setdefault(port.port, {}).setdefault(port.protocol or "TCP", []).append(service.qualified_name)
    for number, protocols in sorted(ports.items()):
        if len(protocols) > 1:
            names = ", ".join(sorted({name for each in protocols.values() for name in each}))
            yield SEVERAL_PROTOCOLS.problem(
                ("metadata", "name"),
                f"the Services {names} use port {number} of {document.name} with different protocols "
                f"({', '.join(sorted(protocols))})",
            )


def _check_target_ports(document: Document, services: list[Document]) -> Iterator[Problem]:
    targets: dict[str, dict[int, str]] = {}
    for service in services:
        for port in service.resource.ports:
            target = str(port.targetPort or port.port)
            targets.setdefault(target, {})[port.port] = service.qualified_name
    for target, ports in sorted(targets.items()):
        if len(ports) > 1:
            names = ", ".join(sorted(ports.values()))
            numbers = ", ".join(str(number) for number in sorted(ports))
            yield CONFLICTING_PORTS.problem(
                ("metadata", "name"),
                f"the Services {names} forward different ports ({numbers}) to target port {target} of "
                f"{document.name}: a sidecar can distinguish them only by the port number",
            )


@analyzer("deployment.ApplicationUIDAnalyzer", "no application runs with the sidecar's UID", RESERVED_USER)
@for_each("Pod", "Deployment")
def check_application_user(_context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds applications that run as the user of the sidecar."""
    workload = known_workload(document)
    if workload is None or is_control_plane(document):
        return
    # Without a sidecar, the user ID has no special meaning. The control plane of meshd runs that way.
    if workload.labels.get(INJECT) == "false":
        return
    paths = list(_reserved_uid_uses(workload))
    if paths:
        # All containers need the same correction, so they share one finding.
        path, _ = paths[0]
        names = " and ".join(name for _, name in paths)
        yield RESERVED_USER.problem(
            path,
            f"{names} {'runs' if len(paths) == 1 else 'run'} as user {PROXY_USER}, the sidecar's UID, whose traffic bypasses the mesh: set another runAsUser",
            at_value=True,
        )


def _reserved_uid_uses(workload: KnownWorkload) -> Iterator[tuple[Path, str]]:
    if look_up(workload.spec, "securityContext", "runAsUser") == PROXY_USER:
        yield (*workload.path, "securityContext", "runAsUser"), "the pod"
    for index, container in enumerate(look_up_list(workload.spec, "containers")):
        if not isinstance(container, Map) or container.get("name") in {PROXY, "istio-operator"}:
            continue
        if look_up(container, "securityContext", "runAsUser") == PROXY_USER:
            path = (*workload.path, "containers", index, "securityContext", "runAsUser")
            yield path, f'the container "{container.get("name")}"'


def is_control_plane(document: Document) -> bool:
    """Whether a resource is part of Istio's own installation."""
    return "istio" in document.labels or document.labels.get("release") == "istio"


CONTROLLERS: Final = frozenset({f"istio.io-{kind}-controller" for kind in ("gateway", "mesh", "eastwest")})
"""Controllers that create the Services of Gateways of the Gateway API. Users do not name these ports."""


OTHER_PROTOCOLS: Final = frozenset({"http_proxy", "udp"})
"""Protocols that a port name may declare, although ``protocol_of`` does not know them."""


@analyzer(
    "service.PortNameAnalyzer", "ports of Services declare their protocol", UNCONVENTIONAL_PORT_NAME, EXTERNAL_NAME
)
@for_each(Service)
def check_port_names(_context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds ports whose protocol the proxy must detect."""
    if is_control_plane(document) or document.labels.get(MANAGED) in CONTROLLERS:
        return
    service: Service = document.resource
    alias = service.type == "ExternalName"
    for index, port in enumerate(service.ports):
        undeclared = _lacks_protocol(port)
        path = ("spec", "ports", index)
        if alias and (undeclared or port.name == "tcp"):
            message = (
                "the name of a port of an ExternalName Service must start with its protocol, and that must not be tcp: "
            )
            yield EXTERNAL_NAME.problem(path, f"{message}otherwise the port also gets traffic for other services")
        elif undeclared:
            target = port.targetPort if port.targetPort is not None else port.port
            name_text = f'the name "{port.name}"' if port.name else "no name"
            message = (
                f"port {port.port} (targetPort {target}) has {name_text}, which does not declare a protocol, so "
                "proxies must detect it; "
            )
            yield UNCONVENTIONAL_PORT_NAME.problem(path, f"{message}name it PROTOCOL[-SUFFIX] or set appProtocol")


def _lacks_protocol(port: ServicePort) -> bool:
    if port.protocol.upper() == "UDP":
        return False
    name = port.appProtocol or port.name
    if name.lower().partition("-")[0] in OTHER_PROTOCOLS:
        return False
    return protocol_of(port.port, port.name, port.appProtocol) is Protocol.AUTO


DNS_CAPTURE: Final = "ISTIO_META_DNS_CAPTURE"
DNS_AUTO_ALLOCATE: Final = ("ISTIO_META_DNS_AUTO_ALLOCATE", "PILOT_ENABLE_IP_AUTOALLOCATE")
"""Either of them, together with ``DNS_CAPTURE``, gives every host its own address."""


@analyzer(
    "serviceentry.ProtocolAddressesAnalyzer",
    "ServiceEntries have addresses if the proxy needs them",
    ADDRESSES_REQUIRED,
)
@for_each(ServiceEntry)
def missing_addresses(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds TCP ports of hosts without an address: a proxy cannot distinguish their traffic from other traffic."""
    metadata = context.mesh.config.defaultConfig.proxyMetadata
    if metadata.get(DNS_CAPTURE) == "true" and any(metadata.get(name) == "true" for name in DNS_AUTO_ALLOCATE):
        return
    # The status has the addresses that a control plane has allocated.
    if document.resource.addresses or document.status.get("addresses"):
        return
    for index, port in enumerate(document.resource.ports):
        if port.protocol.upper() in {"", "TCP"}:
            yield ADDRESSES_REQUIRED.problem(
                ("spec", "ports", index),
                "a port with the protocol TCP, or without a protocol, needs addresses in its ServiceEntry: "
                "without them, proxies treat all traffic on that port as traffic for this host",
            )


@attrs.frozen
class _Claim:
    protocol: str
    document: Document


@analyzer(
    "serviceentry.ConflictingServiceEntryProtocolAnalyzer",
    "ServiceEntries agree on the protocol of each port of a host",
    CONFLICTING_PROTOCOL,
)
def conflicting_protocols(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds the same host and port with different protocols, as seen from one namespace."""
    claims: dict[tuple[str, int], dict[str, list[_Claim]]] = {}
    for document in context.by(by_written_host, ServiceEntry).shared():
        entry: ServiceEntry = document.resource
        for scope in exported_to(entry.exportTo, document.namespace):
            for host in entry.hosts:
                for port in entry.ports:
                    claim = _Claim(port.protocol.upper(), document)
                    claims.setdefault((host, port.number), {}).setdefault(scope, []).append(claim)
    reported: set[str] = set()
    for (host, number), scopes in sorted(claims.items()):
        for scope in scopes:
            visible = [*scopes[scope], *(scopes.get("*", ()) if scope != "*" else ())]
            if len({claim.protocol for claim in visible}) < 2:
                continue
            for claim in visible:
                name = str(claim.document.key)
                if name not in reported:
                    reported.add(name)
                    yield finding_of(claim.document, _conflict_problem(visible, host, number))


def _conflict_problem(claims: list[_Claim], host: str, number: int) -> Problem:
    names = ", ".join(sorted({claim.document.qualified_name for claim in claims}))
    protocol_names = ", ".join(sorted({claim.protocol or "none" for claim in claims}))
    return CONFLICTING_PROTOCOL.problem(
        ("metadata", "name"),
        f"{names} define different protocols ({protocol_names}) for port {number} of {host}: proxies use one of them for all",
    )


BUILT_IN_REGISTRIES: Final = frozenset({"Mock", "Kubernetes", "External"})
MESH_NETWORKS_NAME: Final = "meshnetworks"
"""Istio's name for the resource with the network settings."""


def _is_remote_secret(document: Document) -> tuple[None, ...]:
    return (None,) if document.labels.get(MULTI_CLUSTER_LABEL) == "true" else ()


@analyzer("multicluster.MeshNetworksAnalyzer", "registries in MeshNetworks are known clusters", UNKNOWN_REGISTRY)
def check_mesh_networks(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds registries in MeshNetworks that are not known clusters."""
    registries = set(BUILT_IN_REGISTRIES)
    for document in context.by(_is_remote_secret, Secret).get():
        registries |= {*document.resource.data, *document.resource.stringData}
    for document in context.all(ConfigMap):
        networks = document.resource.meshNetworks
        for name, network in networks.networks.items() if networks is not None else ():
            for index, endpoints in enumerate(network.endpoints):
                registry = endpoints.fromRegistry
                if registry is not None and registry not in registries:
                    path = ("data", "meshNetworks", "networks", name, "endpoints", index, "fromRegistry")
                    message = f'"{registry}" in network {name} is not a known cluster: no Secret gives access to it'
                    finding = finding_of(document, UNKNOWN_REGISTRY.problem(path, message, at_value=True))
                    resource = f"MeshNetworks {document.namespace}/{MESH_NETWORKS_NAME}"
                    yield attrs.evolve(finding, resource=resource, missing=MissingTarget(MissingKind.CLUSTER, registry))


@analyzer("services.MultiClusterServiceAnalyzer", "a service is the same in all its clusters", INCONSISTENT_SERVICE)
@for_each(Service)
def inconsistent_services(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds services that differ between clusters, so that the result of a call depends on the cluster of the caller."""
    config = context.mesh.config
    if is_local(service_host(document.name, document.namespace), config.serviceSettings):
        return  # Callers always use the service of their own cluster.
    others = {each.cluster: _service_differences(document.resource, each.resource) for each in document.elsewhere}
    differing = {name: differences for name, differences in others.items() if differences}
    if differing:
        reasons = "; ".join(sorted({reason for differences in differing.values() for reason in differences}))
        message = f"this service differs in {', '.join(sorted(differing))}: {reasons}"
        yield INCONSISTENT_SERVICE.problem(("spec",), message)


def _service_differences(first: Service, other: Service) -> tuple[str, ...]:
    """Node ports and the ports of pods may differ, because each cluster has its own."""
    compared = (
        ("one is headless", first.clusterIP == HEADLESS, other.clusterIP == HEADLESS),
        ("the types differ", first.type or "ClusterIP", other.type or "ClusterIP"),
        ("the ports differ", _ports(first), _ports(other)),
    )
    return tuple(reason for reason, value, other_value in compared if value != other_value)


def _ports(service: Service) -> frozenset[tuple[str, int, str, str]]:
    return frozenset((each.name, each.port, each.protocol or "TCP", each.appProtocol) for each in service.ports)
