"""Services, ServiceEntries and Deployments: port names and protocols, conflicting ports, addresses, reserved user IDs, and differences between clusters. Pure.

Source: Istio's ``analyzers/deployment``, ``analyzers/service/portname.go``, ``analyzers/serviceentry``, and
``meshnetworks.go`` and ``service.go`` in ``analyzers/multicluster``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of
from meshd.analysis.analyzers.istio.annotations import INJECT
from meshd.analysis.analyzers.istio.injection import in_mesh
from meshd.config.kinds.fields import Map, look_up
from meshd.config.kinds.kubernetes import ConfigMap, Secret, Service, ServicePort
from meshd.config.kinds.networking.entries import ServiceEntry
from meshd.config.kinds.problems import Level, Problem, error, warning
from meshd.config.model.discovery.kubernetes import PROXY, KnownWorkload
from meshd.config.model.discovery.networks import LABEL, is_local
from meshd.config.model.discovery.services import HEADLESS, Protocol, protocol_of
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document, Path

# Checks Deployments and Pods: the services that select them, and the user that runs their containers.

SEVERAL_PROTOCOLS = "IST0116"
CONFLICTING_PORTS = "IST0137"
RESERVED_USER = "IST0144"

PROXY_USER: Final = 1337
"""The user of the sidecar. The sidecar does not capture traffic of processes with this user ID."""

WAYPOINT: Final = ("gateway.istio.io/managed", "istio.io-mesh-controller")


def service_association(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds Services that use the ports of one Deployment in contradictory ways."""
    services = ServiceIndex(facts.all(Service))
    for known in facts.pods.everything:
        document = known.document
        if document is None or document.kind != "Deployment" or document.labels.get(WAYPOINT[0]) == WAYPOINT[1]:
            continue
        if not in_mesh(known, facts):
            continue
        own = services.in_front_of(known)
        yield from findings_of(document, _protocols(document, own))
        yield from findings_of(document, _target_ports(document, own))


class ServiceIndex:
    """Services by their selector, to find those that select a workload. It never changes."""

    def __init__(self, services: Iterable[Document]) -> None:
        self._by_pair: dict[tuple[str, str, str], list[Document]] = {}
        for service in services:
            # One label of the selector is enough for the index. The search compares the others.
            for key, value in service.resource.selector.items():
                self._by_pair.setdefault((service.namespace, key, value), []).append(service)
                break

    def in_front_of(self, known: KnownWorkload) -> list[Document]:
        """The services that select a workload, by name."""
        found = [
            service
            for key, value in known.labels.items()
            for service in self._by_pair.get((known.namespace, key, value), ())
            if selects(service.resource.selector.items(), known.labels)
        ]
        return sorted(found, key=lambda service: service.name)


def _protocols(document: Document, services: list[Document]) -> Iterator[Problem]:
    ports: dict[int, dict[str, list[str]]] = {}
    for service in services:
        for port in service.resource.ports:
            ports.setdefault(port.port, {}).setdefault(port.protocol or "TCP", []).append(_name(service))
    for number, protocols in sorted(ports.items()):
        if len(protocols) > 1:
            names = ", ".join(sorted({name for each in protocols.values() for name in each}))
            yield warning(
                ("metadata", "name"),
                f"the Services {names} use port {number} of {document.name} with different protocols "
                f"({', '.join(sorted(protocols))})",
                code=SEVERAL_PROTOCOLS,
            )


def _target_ports(document: Document, services: list[Document]) -> Iterator[Problem]:
    targets: dict[str, dict[int, str]] = {}
    for service in services:
        for port in service.resource.ports:
            target = str(port.targetPort or port.port)
            targets.setdefault(target, {})[port.port] = _name(service)
    for target, ports in sorted(targets.items()):
        if len(ports) > 1:
            names = ", ".join(sorted(ports.values()))
            numbers = ", ".join(str(number) for number in sorted(ports))
            yield warning(
                ("metadata", "name"),
                f"the Services {names} forward different ports ({numbers}) to target port {target} of "
                f"{document.name}: a sidecar can distinguish them only by the port number",
                code=CONFLICTING_PORTS,
            )


def _name(document: Document) -> str:
    return f"{document.namespace}/{document.name}"


def application_user(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds applications that run as the user of the sidecar."""
    for known in facts.pods.everything:
        document = known.document
        if document is None or document.kind not in {"Pod", "Deployment"} or is_control_plane(document):
            continue
        # Without a sidecar, the user ID has no special meaning. The control plane of meshd runs that way.
        if known.labels.get(INJECT) == "false":
            continue
        paths = list(_reserved(known))
        if paths:
            # All containers need the same correction, so they share one finding.
            place, _ = paths[0]
            names = ", ".join(name for _, name in paths)
            problem = warning(
                place,
                f"{names} runs as user {PROXY_USER}, the user of the sidecar, so its traffic would bypass the mesh",
                at_value=True,
                code=RESERVED_USER,
            )
            yield from findings_of(document, (problem,))


def _reserved(known: KnownWorkload) -> Iterator[tuple[Path, str]]:
    if look_up(known.spec, "securityContext", "runAsUser") == PROXY_USER:
        yield (*known.path, "securityContext", "runAsUser"), "the pod"
    containers: Any = known.spec.get("containers")
    for index, container in enumerate(containers if isinstance(containers, tuple) else ()):
        if not isinstance(container, Map) or container.get("name") in {PROXY, "istio-operator"}:
            continue
        if look_up(container, "securityContext", "runAsUser") == PROXY_USER:
            place = (*known.path, "containers", index, "securityContext", "runAsUser")
            yield place, f'the container "{container.get("name")}"'


def is_control_plane(document: Document) -> bool:
    """Whether a resource is part of Istio's own installation."""
    return "istio" in document.labels or document.labels.get("release") == "istio"


# Checks the names of Services' ports, from which Istio derives the protocol.

MANAGED: Final = "gateway.istio.io/managed"
CONTROLLERS: Final = frozenset({f"istio.io-{kind}-controller" for kind in ("gateway", "mesh", "eastwest")})
"""Controllers that create the Services of Gateways of the Gateway API. Users do not name these ports."""

NOT_BY_CONVENTION = "IST0118"
EXTERNAL_NAME = "IST0150"

ALSO_KNOWN: Final = frozenset({"http_proxy", "udp"})
"""Protocols that a port name may have, but that are no separate protocol here."""


def port_names(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds ports whose protocol the proxy must detect."""
    for document in facts.all(Service):
        if not is_control_plane(document) and document.labels.get(MANAGED) not in CONTROLLERS:
            yield from findings_of(document, _names(document))


def _names(document: Document) -> Iterator[Problem]:
    service: Service = document.resource
    alias = service.type == "ExternalName"
    for index, port in enumerate(service.ports):
        unsaid = _is_unsaid(port)
        path = ("spec", "ports", index)
        if alias and (unsaid or port.name == "tcp"):
            message = (
                "the name of a port of an ExternalName Service must start with its protocol, and that must not be tcp: "
            )
            yield warning(path, f"{message}otherwise the port also gets traffic for other services", code=EXTERNAL_NAME)
        elif unsaid:
            target = port.targetPort if port.targetPort is not None else port.port
            named = f'the name "{port.name}"' if port.name else "no name"
            message = (
                f"port {port.port} (targetPort {target}) has {named}, which does not declare a protocol, so "
                "proxies must detect it; "
            )
            yield Problem(NOT_BY_CONVENTION, Level.INFO, path, f"{message}name it PROTOCOL[-SUFFIX] or set appProtocol")


def _is_unsaid(port: ServicePort) -> bool:
    if port.protocol.upper() == "UDP":
        return False
    said = port.appProtocol or port.name
    if said.lower().partition("-")[0] in ALSO_KNOWN:
        return False
    return protocol_of(port.port, port.name, port.appProtocol) is Protocol.AUTO


# Checks ServiceEntries: necessary addresses, and one protocol for each port.

ADDRESSES_REQUIRED = "IST0134"
CONFLICTING_PROTOCOL = "IST0177"

CAPTURE: Final = "ISTIO_META_DNS_CAPTURE"
ALLOCATE: Final = ("ISTIO_META_DNS_AUTO_ALLOCATE", "PILOT_ENABLE_IP_AUTOALLOCATE")
"""Either of them, together with ``CAPTURE``, gives every host its own address."""


def addresses(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds TCP ports of hosts without an address: a proxy cannot distinguish their traffic from other traffic."""
    metadata = facts.mesh.config.defaultConfig.proxyMetadata
    if metadata.get(CAPTURE) == "true" and any(metadata.get(name) == "true" for name in ALLOCATE):
        return
    for document in facts.all(ServiceEntry):
        # The status has the addresses that a control plane has allocated.
        if not document.resource.addresses and not document.status.get("addresses"):
            yield from findings_of(document, _addresses(document))


def _addresses(document: Document) -> Iterator[Problem]:
    for index, port in enumerate(document.resource.ports):
        if port.protocol.upper() in {"", "TCP"}:
            yield warning(
                ("spec", "ports", index),
                "a port with the protocol TCP, or without a protocol, needs addresses in its ServiceEntry: "
                "without them, proxies treat all traffic on that port as traffic for this host",
                code=ADDRESSES_REQUIRED,
            )


@attrs.frozen
class _Claim:
    protocol: str
    document: Document


def protocols(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds the same host and port with different protocols, as seen from one namespace."""
    claims: dict[tuple[str, int], dict[str, list[_Claim]]] = {}
    for document in facts.all(ServiceEntry):
        entry: ServiceEntry = document.resource
        for scope in _scopes(entry.exportTo, document.namespace):
            for host in entry.hosts:
                for port in entry.ports:
                    claim = _Claim(port.protocol.upper(), document)
                    claims.setdefault((host, port.number), {}).setdefault(scope, []).append(claim)
    reported: set[str] = set()
    for (host, number), scopes in sorted(claims.items()):
        for scope in scopes:
            together = [*scopes[scope], *(scopes.get("*", ()) if scope != "*" else ())]
            if len({claim.protocol for claim in together}) < 2:
                continue
            for claim in together:
                name = str(claim.document.key)
                if name not in reported:
                    reported.add(name)
                    yield from findings_of(claim.document, (_conflict(together, host, number),))


def _conflict(claims: list[_Claim], host: str, number: int) -> Problem:
    names = ", ".join(sorted({f"{claim.document.namespace}/{claim.document.name}" for claim in claims}))
    spoken = ", ".join(sorted({claim.protocol or "none" for claim in claims}))
    return warning(
        ("metadata", "name"),
        f"{names} define different protocols ({spoken}) for port {number} of {host}: proxies use one of them for all",
        code=CONFLICTING_PROTOCOL,
    )


def _scopes(export_to: tuple[str, ...], own: str) -> set[str]:
    """The namespaces that see the ServiceEntry; ``*`` means all."""
    if not export_to or "*" in export_to:
        return {"*"}
    return {own if each == "." else each for each in export_to}


# Checks the networks of several clusters, and the services that several clusters have.

UNKNOWN_REGISTRY = "IST0126"
INCONSISTENT = "IST0170"

BUILT_IN: Final = frozenset({"Mock", "Kubernetes", "External"})
NAME: Final = "meshnetworks"
"""Istio's name for the resource with the network settings."""


def mesh_networks(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds registries in MeshNetworks that are not known clusters."""
    known = set(BUILT_IN)
    for document in facts.all(Secret):
        if document.labels.get(LABEL) == "true":
            known |= {*document.resource.data, *document.resource.stringData}
    for document in facts.all(ConfigMap):
        networks = document.resource.meshNetworks
        for name, network in networks.networks.items() if networks is not None else ():
            for index, endpoints in enumerate(network.endpoints):
                registry = endpoints.fromRegistry
                if registry is not None and registry not in known:
                    path = ("data", "meshNetworks", "networks", name, "endpoints", index, "fromRegistry")
                    message = f'"{registry}" in network {name} is not a known cluster: no Secret gives access to it'
                    for finding in findings_of(document, (error(path, message, code=UNKNOWN_REGISTRY),)):
                        yield attrs.evolve(finding, resource=f"MeshNetworks {document.namespace}/{NAME}")


def services(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds services that differ between clusters, so that the result of a call depends on the cluster of the caller."""
    config = facts.mesh.config
    for document in facts.all(Service):
        if is_local(f"{document.name}.{document.namespace}.svc.{facts.mesh.domain}", config.serviceSettings):
            continue  # Callers always use the service of their own cluster.
        others = {each.cluster: _differences(document.resource, each.resource) for each in document.elsewhere}
        differing = {name: found for name, found in others.items() if found}
        if differing:
            reasons = "; ".join(sorted({reason for found in differing.values() for reason in found}))
            message = f"this service differs in {', '.join(sorted(differing))}: {reasons}"
            yield from findings_of(document, (warning(("spec",), message, code=INCONSISTENT),))


def _differences(one: Service, other: Service) -> tuple[str, ...]:
    """Node ports and the ports of pods may differ, because each cluster has its own."""
    compared = (
        ("one is headless", one.clusterIP == HEADLESS, other.clusterIP == HEADLESS),
        ("the types differ", one.type or "ClusterIP", other.type or "ClusterIP"),
        ("the ports differ", _ports(one), _ports(other)),
    )
    return tuple(reason for reason, mine, theirs in compared if mine != theirs)


def _ports(service: Service) -> frozenset[tuple[str, int, str, str]]:
    return frozenset((each.name, each.port, each.protocol or "TCP", each.appProtocol) for each in service.ports)
