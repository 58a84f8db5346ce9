"""Converts registered sidecars to WorkloadEntry and Service resources. Pure.

A sidecar with a service becomes a ``WorkloadEntry``, and its service becomes a ``Service`` that selects these
entries. A resource of the same namespace with the same host replaces the generated Service. A sidecar that
names a ``WorkloadGroup`` gets the group's settings. So there is only one kind of service discovery, and manually
written Services, ServiceEntries and selectors can use registered sidecars like any other workload.

The condition ``Healthy`` of an entry shows whether it may receive requests, as in Istio. A sidecar with a failing
probe may not. A sidecar whose application does not accept connections is used only if there is no other one. In that
case callers lose nothing, and reach the application as soon as it accepts connections. The same holds for an
unhealthy container, because Docker does not make it unreachable either.

A silent sidecar is the last choice. It may have crashed, but it may also have lost only the control plane.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import attrs

from meshd.config.documents.source import Entry, GeneratedEntries
from meshd.config.kinds.fields import Map
from meshd.config.kinds.kubernetes import Service, ServicePort
from meshd.config.kinds.networking.entries import WorkloadEntry
from meshd.config.kinds.problems import Level
from meshd.config.model.discovery.localities import NETWORK
from meshd.config.model.discovery.services import ADDED_PORT, ANY_HTTP, HTTP_PORT, STICKY_LABEL, is_sticky
from meshd.config.model.discovery.tunnels import REGISTRATION, TUNNEL_ROUTE, TunnelRoute
from meshd.config.model.discovery.workloads import (
    APP_PORT,
    CONTAINER_PORTS,
    HEALTH_CHECKED,
    HEALTHY,
    HOSTNAME,
    INBOUND_PORT,
    LAST_CHOICE,
    MACHINE,
    TLS_MODE,
)
from meshd.config.model.findings import Finding
from meshd.config.model.gateway_api.infrastructure import MANAGED, MANAGED_BY
from meshd.config.model.hosts import SYSTEM_NAMESPACES, service_host
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import GROUP, SERVICE_LABEL, entry_in_group, labels_in_group
from meshd.config.model.replacement import (
    with_default_labels,
)
from meshd.config.yaml.document import Document
from meshd.features import FEATURES, load_part
from meshd.grouping import grouped
from meshd.incremental.persistent import SortedMap, difference, update_groups
from meshd.net.address import is_loopback
from meshd.protocol.messages.builds import creation_time
from meshd.protocol.messages.docker import service_address
from meshd.protocol.messages.intercepts import is_intercept
from meshd.protocol.messages.long_polls import long_polls_annotation
from meshd.protocol.messages.problems import ApplicationFault
from meshd.protocol.messages.proxy import WORKLOAD_NAME, RegisteredWorkload, write
from meshd.protocol.messages.rollouts import ROLLOUT_LABEL
from meshd.protocol.snapshot.instances import is_machine_local
from meshd.protocol.snapshot.tunnels import tunnel_host

ORIGIN = REGISTRATION
HTTP_PORT_NAME = "http"
THIS_MACHINE = "local"
"""The ``Workload.machine`` of a proxy on the control plane's machine."""
FAILED_PROBE = "meshd.dev/failed-probe"
"""Annotation of a generated entry that is no endpoint. It marks the written entries of a captured machine as unhealthy."""
UNREADY = "meshd.dev/unready"
"""Annotation of a generated Service: none of its containers is ready."""


@attrs.frozen
class Workload(RegisteredWorkload):
    """A registration with its state in the control plane."""

    refused: str = ""
    """Why it cannot be an endpoint of the services that select it (``config/model/discovery/accounts.py``), "" if it can."""
    silent: bool = False
    """Whether its proxy has stopped renewing the registration, without unregistering."""
    route: TunnelRoute | None = None
    """The way through its tunnel: see ``tunnels.py``."""
    machine: str = ""
    """The address from which it has registered, or ``THIS_MACHINE``; "" if that is unknown. A proxy cannot choose it."""

    @property
    def address(self) -> str:
        """Its address for callers. Other machines cannot use a loopback address."""
        registration = self.registration
        if registration.tunnel:
            return tunnel_host(self.namespace, self.service_account, self.node)
        return self.home if self.home and self.at_home else registration.address

    @property
    def is_intercept(self) -> bool:
        """Whether it is the sidecar of a ``meshd intercept``, which is no instance of a service."""
        return self.registration.tunnel and is_intercept(self.node)

    @property
    def takes_tunnels(self) -> bool:
        """Whether it is a gateway for tunnels. Not every team may start one, because it attracts all tunnels."""
        registration = self.registration
        is_gateway = bool(registration.tunnel_port and registration.address) and registration.kind == "gateway"
        return is_gateway and self.namespace in SYSTEM_NAMESPACES

    @property
    def at_home(self) -> bool:
        """Whether it runs on the control plane's machine and can be reached at all of that machine's addresses."""
        return self.registration.anywhere and is_loopback(self.registration.address)

    @property
    def labels(self) -> tuple[tuple[str, str], ...]:
        """Its labels: the configured ones, ``app`` if there is none, and those that identify it."""
        registration = self.registration
        # Its group may set another value.
        labels = {"app": registration.service} if registration.service and not registration.group else {}
        if labels and registration.kind == "gateway":
            # The deployed proxies of all Gateways have the default name, which is that of Istio's shared gateway.
            own = dict(registration.labels)
            labels = own if own.get(MANAGED) == MANAGED_BY else with_default_labels(registration.service, own)
        labels |= dict(registration.labels)
        if registration.kind == "sidecar":
            labels[TLS_MODE] = "istio"
            if registration.service:
                labels[SERVICE_LABEL] = registration.service
        return tuple(sorted(labels.items()))

    @property
    def name(self) -> str:
        """Its name in telemetry, like a Deployment's in Istio: ``reviews-v1``; without a service, the node's name."""
        version = dict(self.registration.labels).get("version", "")
        service = self.registration.service or self.registration.group
        return f"{service}-{version}" if service and version else service or self.node

    @property
    def hostname(self) -> str:
        """Its machine's hostname, from the node's name: ``reviews-v1.HOST.9080``."""
        return self.node.removeprefix(f"{self.name}.").rpartition(".")[0]

    @property
    def serves(self) -> bool:
        """Whether callers can reach it."""
        registration = self.registration
        called = registration.service or registration.group
        has_port = registration.ports or (registration.inbound_port and registration.app_port)
        return registration.kind == "sidecar" and bool(called and registration.address and has_port)

    @property
    def affects_endpoints(self) -> bool:
        """Whether it ``serves``, or is a captured machine whose probe takes its written entries out of service."""
        registration = self.registration
        return self.serves or bool(registration.group and registration.address and not registration.healthy)

    @property
    def place(self) -> tuple[str, int]:
        """The address and the port of its sidecar."""
        ports = self.registration.ports
        return self.address, (ports[0].inbound_port if ports else 0) or self.registration.inbound_port

    def by_port(self) -> tuple[Workload, ...]:
        """One workload for each port of a container. Other workloads have only one port."""
        registrations = (
            attrs.evolve(
                self.registration,
                app_port=port.number,
                inbound_port=port.inbound_port or port.number,
                protocol=port.protocol,
                ports=(port,),
            )
            for port in self.registration.ports
        )
        return tuple(attrs.evolve(self, registration=each) for each in registrations) or (self,)


def documents(workloads: Iterable[Workload]) -> tuple[Document, ...]:
    """Return the resources of these workloads, ordered by name. The argument is that of ``RegisteredEntries.of``."""
    return tuple(each.document for each in RegisteredEntries().of(workloads) if each.document is not None)


class RegisteredEntries:
    """Creates the resources again only for the services whose workloads have changed."""

    def __init__(self) -> None:
        self._workloads: Sequence[Workload] = ()
        self._services: SortedMap[tuple[str, str, str], tuple[Workload, ...]] = SortedMap()
        self._entries = GeneratedEntries(_service_documents)

    def of(self, workloads: Iterable[Workload]) -> Sequence[Entry]:
        """Return the entries for all registered and silent proxies, which are given with the longest silent first."""
        before, self._workloads = self._workloads, _reachable_workloads(tuple(workloads))
        removed, added = (
            [(_service_key(each), each) for each in side if each.affects_endpoints]
            for side in difference(before, self._workloads)
        )
        self._services = update_groups(self._services, removed, added)
        return self._entries.of(self._services)


def _service_key(workload: Workload) -> tuple[str, str, str]:
    # A workload with only a group belongs to the services that select the group.
    registration = workload.registration
    if not workload.serves:
        return workload.namespace, "", ""
    return workload.namespace, registration.service, "" if registration.service else registration.group


def _network_place(workload: Workload) -> tuple[str, str, int]:
    """Networks may have the same addresses."""
    return dict(workload.registration.labels).get(NETWORK, ""), *workload.place


def _reachable_workloads(workloads: Sequence[Workload]) -> Sequence[Workload]:
    """Leave out the silent workloads whose address and port another sidecar has got since then."""
    silent = {_network_place(each): each for each in workloads if each.silent}
    if not silent:
        return workloads
    connected = [each for each in workloads if not each.silent]
    taken = {_network_place(each) for each in connected}
    return (*connected, *(each for place, each in silent.items() if place not in taken))


def _service_documents(workloads: tuple[Workload, ...]) -> tuple[Document, ...]:
    if not workloads[0].serves:
        return tuple(map(_failed_probe_entry, workloads))
    parts = (part for each in workloads for part in each.by_port())
    members = sorted(parts, key=lambda each: (each.node, each.service_account, each.silent))
    service = members[0].registration.service
    # Rejected workloads must not affect the service's ports or the choice of the others.
    serving = [member for member in members if not member.refused] or members
    connected = [member for member in serving if not member.silent]
    silent = [member for member in serving if member.silent]
    # The protocol of a silent workload may be outdated, and must not remove port 80 from the others.
    protocols = {member.registration.protocol for member in connected or silent}
    described = (*connected, *(member for member in silent if member.registration.protocol in {"", *protocols}))
    ports = _service_ports(described) if service else ()
    called = (
        *_preferred_members(connected),
        *_preferred_members(silent),
        *(member for member in members if member.refused),
    )
    moved, container_ports = _moved_site_ports(workloads), _container_ports(workloads)

    def entry(member: Workload) -> Document:
        # A sidecar without a listening application must not keep the requests from a silent one.
        last_choice = member.silent or bool(silent and member.registration.problem)
        others = moved.get((member.node, member.registration.app_port), ())
        document = _workload_entry(member, ports, others, called=member in called, last_choice=last_choice)
        if numbers := container_ports.get(member.node):
            return attrs.evolve(document, annotations=Map({**document.annotations, CONTAINER_PORTS: numbers}))
        return document

    entries = tuple(map(entry, members))
    if not service:
        return entries
    namespace = members[0].namespace
    address = service_address(service_host(service, namespace)) if _has_container(described) else ""
    annotations = {} if connected else {LAST_CHOICE: "true"}
    registrations = (member.registration for member in connected)
    if connected and all(
        each.ports and each.fault not in {None, ApplicationFault.HEALTH_PENDING} for each in registrations
    ):
        annotations[UNREADY] = "true"
    if not _has_container(described) and all(map(_speaks_http, described)):
        annotations[ADDED_PORT] = "true"
    annotations |= long_polls_annotation(member.registration.long_polls for member in serving)
    generated = _generated_service(namespace, service, ports, address, Map(annotations))
    # The release that adds the label needs it too, and so does the one that removes it.
    if any(is_sticky(dict(member.registration.labels)) for member in serving):
        generated = attrs.evolve(generated, labels=Map({STICKY_LABEL: "true"}))
    return (*entries, generated, *_labelled_rollout(namespace, service, serving))


def _container_ports(workloads: Sequence[Workload]) -> dict[str, str]:
    """Return the values of ``CONTAINER_PORTS`` by node."""
    return {
        workload.node: " ".join(str(port.number) for port in workload.registration.ports)
        for workload in workloads
        if len(workload.registration.ports) > 1
    }


def _moved_site_ports(workloads: Sequence[Workload]) -> dict[tuple[str, int], set[int]]:
    """Return the ports at which other containers serve the hosts of a container, by its node and its own such port.

    The route of a host has one port, and must reach each version, also one that listens at another port.
    """
    published = [each for each in workloads if each.registration.sites and each.registration.ports]
    by_site = grouped(
        (site, each.registration.ports[0].number) for each in published for site in each.registration.sites
    )
    moved = {}
    for workload in published:
        own = [port.number for port in workload.registration.ports]
        numbers = {number for site in workload.registration.sites for number in by_site[site]}
        moved[workload.node, own[0]] = numbers.difference(own)
    return moved


def _labelled_rollout(namespace: str, service: str, members: Sequence[Workload]) -> Iterable[Document]:
    """Return the Rollout that a label asks for."""
    labels = (dict(member.registration.labels) for member in members)
    # The newest container has the value that the user has written last.
    values = {(-creation_time(each), each[ROLLOUT_LABEL]) for each in labels if ROLLOUT_LABEL in each}
    if not values or "rollouts" not in FEATURES:
        return ()
    newest_first = [value for _, value in sorted(values)]
    document = load_part("rollouts", "labelled_rollout")(newest_first, namespace, service, ORIGIN)
    return () if document is None else (document,)


def _has_container(members: Sequence[Workload]) -> bool:
    return any(member.registration.ports for member in members)


def _preferred_members(members: Sequence[Workload]) -> Sequence[Workload]:
    healthy = [member for member in members if member.registration.healthy]
    # The health check of a container may call its own service, or a service that depends on it.
    containers = [member for member in members if member.registration.ports]
    return [member for member in healthy if not member.registration.problem] or healthy or containers


def is_silent_service(document: Document) -> bool:
    """Whether this is a generated Service whose sidecars are all silent."""
    return document.kind == "Service" and LAST_CHOICE in document.annotations and document.origin == ORIGIN


def refusal_of(mesh: Mesh, workload: Workload) -> str:
    """Return the value for ``Workload.refused`` under the present resources."""
    if not workload.serves:
        return ""
    group = mesh.workload_groups.get((workload.namespace, workload.registration.group))
    labels = dict(workload.labels)
    if ROLLOUT_LABEL in labels and "rollouts" not in FEATURES:
        return f"this build of meshd has no Rollouts: remove the label {ROLLOUT_LABEL}"
    if group is not None:
        labels = labels_in_group(group, labels)
    return mesh.restrictions.refusal(workload.namespace, workload.service_account, labels)


def is_user_actionable(finding: Finding) -> bool:
    """Whether a hint is about a resource that a user wrote. Users cannot change the generated ones."""
    return finding.level is not Level.INFO or finding.origin != ORIGIN


def drop_redeclared_services(merged: tuple[Document, ...]) -> tuple[Document, ...]:
    """Remove the generated Services whose host another resource of their namespace declares.

    This is decided on the merged set, so that the order of the sources does not matter.
    """
    declared = {(each.namespace, host) for each in merged if each.origin != ORIGIN for host in hosts_of(each)}

    def needless(document: Document) -> bool:
        return (
            document.origin == ORIGIN
            and document.kind == "Service"
            and (document.namespace, service_host(document.name, document.namespace)) in declared
        )

    return tuple(document for document in merged if not needless(document))


def restore_generated_services(merged: tuple[Document, ...], registered: Iterable[Document]) -> tuple[Document, ...]:
    """Add the generated Services that no resource replaces any more.

    Args:
        merged: All resources after a change.
        registered: The generated resources of all registered workloads.
    """
    present = {document.key for document in merged}
    missing = (each for each in registered if each.kind == "Service" and each.key not in present)
    return drop_redeclared_services((*merged, *missing))


def join_groups(merged: tuple[Document, ...]) -> tuple[Document, ...]:
    """Return the resources, with the settings of their WorkloadGroups in the registered workloads."""
    groups = {(each.namespace, each.name): each for each in merged if each.kind == "WorkloadGroup"}
    if not groups:
        return merged

    def joined(document: Document) -> Document:
        if document.origin != ORIGIN or document.kind != "WorkloadEntry":
            return document
        group = groups.get((document.namespace, document.annotations.get(GROUP, "")))
        return document if group is None else entry_in_group(document, group.resource)

    return tuple(joined(document) for document in merged)


def hosts_of(document: Document) -> tuple[str, ...]:
    """Return the hosts that a resource declares."""
    if document.kind == "Service":
        return (service_host(document.name, document.namespace),)
    return document.resource.hosts if document.kind == "ServiceEntry" else ()


@attrs.frozen
class _Port:
    number: int
    name: str
    target: int
    app_protocol: str = ""


def _service_ports(members: Sequence[Workload]) -> tuple[_Port, ...]:
    """Return the ports of a generated service: those of its members, and 80 for HTTP.

    ``http://reviews/`` then reaches every version, although on one machine each version needs its own port. Port 80
    comes last, because the first port with the same target determines the protocol.
    """
    ports: dict[int, _Port] = {}
    # An instance whose application does not run must not change the protocol for those that serve.
    serving = {member.registration.protocol for member in _preferred_members(members)}
    members = sorted(members, key=lambda member: member.registration.protocol not in serving)
    for member in members:
        number = _port_number(member)
        protocol = member.registration.protocol or "app"
        ports.setdefault(number, _Port(number, f"{protocol}-{number}", member.registration.app_port))
    if _has_container(members):
        # Each container has an address of its own, so all versions can use the same port.
        return tuple(port for _, port in sorted(ports.items()))
    first = next((member for member in members if _speaks_http(member) or _port_number(member) == HTTP_PORT), None)
    if first is None or not _speaks_http(first):
        return tuple(port for _, port in sorted(ports.items()))
    ordered = (port for number, port in sorted(ports.items()) if number != HTTP_PORT)
    app_protocol = "" if any(member.registration.protocol == "http" for member in members) else ANY_HTTP
    return (*ordered, _Port(HTTP_PORT, HTTP_PORT_NAME, first.registration.app_port, app_protocol))


def _speaks_http(member: Workload) -> bool:
    return member.registration.protocol in {"", "http"}


def _port_number(member: Workload) -> int:
    return member.registration.service_port or member.registration.app_port


def unhealthy_status(reason: str) -> Map[str, Any]:
    """Return the status of a WorkloadEntry that gets no requests. The entry also needs ``HEALTH_CHECKED``."""
    return Map({"conditions": (Map({"type": HEALTHY, "status": "False", "message": reason}),)})


def _failed_probe_entry(workload: Workload) -> Document:
    return Document.of(
        WorkloadEntry(address=workload.address, serviceAccount=workload.service_account),
        f"{workload.node}.{workload.service_account}",
        namespace=workload.namespace,
        annotations=Map({FAILED_PROBE: "true", HEALTH_CHECKED: "true"}),
        status=unhealthy_status(workload.registration.problem),
        origin=ORIGIN,
    )


def _workload_entry(
    workload: Workload, ports: tuple[_Port, ...], other_numbers: Iterable[int], *, called: bool, last_choice: bool
) -> Document:
    registration = workload.registration
    labels = Map({WORKLOAD_NAME: workload.name} | dict(workload.labels))
    numbers = (registration.app_port, *other_numbers) if registration.ports else (HTTP_PORT, _port_number(workload))
    member_ports = [
        port for port in ports if port.number in numbers and (port.name != HTTP_PORT_NAME or _speaks_http(workload))
    ]
    # A container has one entry for each port.
    suffix = f".{registration.app_port}" if registration.ports else ""
    annotations = {INBOUND_PORT: str(registration.inbound_port), APP_PORT: str(registration.app_port)}
    if last_choice:
        annotations[LAST_CHOICE] = "true"
    if workload.hostname:
        annotations[HOSTNAME] = workload.hostname
    if is_machine_local(workload.address):
        annotations[MACHINE] = workload.machine
    if workload.route is not None:
        annotations[TUNNEL_ROUTE] = write(workload.route).decode()
    if registration.group:
        annotations[GROUP] = registration.group
    status: Map[str, Any] = Map()
    if not called:
        annotations[HEALTH_CHECKED] = "true"
        status = unhealthy_status(registration.problem)
    return Document.of(
        WorkloadEntry(
            address=workload.address,
            ports=Map({port.name: registration.app_port for port in member_ports}),
            labels=labels,
            serviceAccount=workload.service_account,
        ),
        f"{workload.node}.{workload.service_account}{suffix}",
        namespace=workload.namespace,
        labels=labels,
        annotations=Map(annotations),
        status=status,
        origin=ORIGIN,
    )


def _generated_service(
    namespace: str, name: str, ports: tuple[_Port, ...], address: str, annotations: Map[str, str]
) -> Document:
    return Document.of(
        Service(
            ports=tuple(
                ServicePort(port.number, port.name, appProtocol=port.app_protocol, targetPort=port.target)
                for port in ports
            ),
            selector=Map({SERVICE_LABEL: name}),
            clusterIP=address,
        ),
        name,
        namespace=namespace,
        annotations=annotations,
        origin=ORIGIN,
    )
