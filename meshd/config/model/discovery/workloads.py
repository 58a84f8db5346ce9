"""Workloads, and the endpoints that they provide for the ports of services. Pure.

A ``Workload`` is one running application: a WorkloadEntry (written by an operator, or registered by its sidecar), a
pod, or an endpoint of a ServiceEntry. A ``Backend`` is the address of one port of a service on a workload.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import TRUE, Map
from meshd.config.kinds.networking.entries import Resolution, ServiceEntry, WorkloadEntry
from meshd.config.model.discovery.localities import NETWORK, locality_of
from meshd.config.model.discovery.services import Port, Service
from meshd.config.model.discovery.tunnels import REGISTRATION, TunnelRoute, tunnel_route
from meshd.config.yaml.document import Document

INBOUND_PORT: Final = "meshd.dev/inbound-port"
"""Annotation of a registered workload: the real port of its sidecar's inbound listener."""
CONTAINER_PORTS: Final = "meshd.dev/container-ports"
"""Annotation of the entries of a container with several ports, each of which has an entry: all of them, in order."""
APP_PORT: Final = "meshd.dev/app-port"
"""Annotation of a registered workload: the application's port."""
HOSTNAME: Final = "meshd.dev/hostname"
"""Annotation of a registered workload: the host name of its machine."""
MACHINE: Final = "meshd.dev/machine"
"""Annotation of a registered workload with a loopback or link-local address: the machine that has named it."""
LAST_CHOICE: Final = "meshd.dev/last-choice"
"""Annotation of a registered workload: it gets requests only if its service or subset has no other endpoint."""
EXCLUDED_FROM: Final = "meshd.dev/closed-in"
"""Label of a generated entry: the service with this host must not use its address and ``APP_PORT`` in plain text."""
TLS_MODE: Final = "security.istio.io/tlsMode"
SERVICE_NAME: Final = "kubernetes.io/service-name"
HEALTH_CHECKED: Final = "proxy.istio.io/health-checks-enabled"
"""Annotation of a WorkloadEntry: it gets requests only while its condition ``Healthy`` is true (Istio)."""
HEALTHY: Final = "Healthy"


@attrs.frozen(cache_hash=True)
class Workload:
    """One running application. ``inbound_port`` and ``app_port`` are 0 unless its sidecar registered it."""

    name: str
    namespace: str
    address: str
    ports: Map[str, int] = Map()
    labels: Map[str, str] = Map()
    service_account: str = ""
    mtls: bool = False
    weight: int = 1
    locality: str = ""
    inbound_port: int = 0
    app_port: int = 0
    hostname: str = ""
    """Its host name below the name of a headless service."""
    health_problem: str = ""
    """The reason why it gets no requests; "" if it gets them."""
    node: str = ""
    """The name of the node in Kubernetes."""
    pod: str = ""
    """The name of its pod (``config/model/discovery/kubernetes.py``)."""
    cluster: str = ""
    """Its cluster; "" for that of the control plane."""
    last_choice: bool = False
    """Whether it gets requests only if its service or subset has no other endpoint."""
    held: str = ""
    """``POD_HELD`` of its pod."""
    container_ports: tuple[int, ...] = ()
    tunnel: TunnelRoute | None = None
    machine: str = ""
    """Its ``MACHINE``."""

    @property
    def registered(self) -> bool:
        """Whether its sidecar registered it, and no operator wrote it."""
        return self.inbound_port > 0 and not self.pod


@attrs.frozen(cache_hash=True)
class Backend:
    """One port of a service on one workload.

    ``port`` is the port for connections, ``app_port`` the port of the application, which policies use. Without a
    sidecar of the mesh in between, both are the same.
    """

    host: str
    port: int
    app_port: int
    name: str = ""
    namespace: str = ""
    labels: Map[str, str] = Map()
    service_account: str = ""
    mtls: bool = False
    weight: int = 1
    locality: str = ""
    node: str = ""
    """The name of the node in Kubernetes."""
    hostname: str = ""
    cluster: str = ""
    """As in ``Workload``: two clusters may each have a workload with this address."""
    last_choice: bool = False
    """Whether it gets requests only if its service or subset has no other endpoint."""
    unready: bool = False
    """As in ``Endpoint``. Only a headless service has such backends."""
    registered: bool = False
    """As in ``Workload``."""
    tunnel: TunnelRoute | None = None
    machine: str = ""
    """As in ``Workload``."""


Backends = tuple[tuple[int, tuple[Backend, ...]], ...]
"""The backends for each port number of a service."""


def from_document(document: Document) -> Workload:
    """The workload of a WorkloadEntry. The labels of its metadata have priority over those of its spec (Istio)."""
    annotations = document.annotations
    return _workload(
        document.resource,
        document.labels,
        name=document.name,
        namespace=document.namespace,
        inbound_port=_port(annotations.get(INBOUND_PORT, "")),
        app_port=_port(annotations.get(APP_PORT, "")),
        container_ports=tuple(map(_port, annotations.get(CONTAINER_PORTS, "").split())),
        hostname=annotations.get(HOSTNAME, document.name).partition(".")[0],
        cluster=document.cluster,
        tunnel=tunnel_route(document),
        machine=annotations.get(MACHINE, "") if document.origin == REGISTRATION else "",
        last_choice=annotations.get(LAST_CHOICE, "") in TRUE,
        health_problem=_unhealthy_reason(document) if annotations.get(HEALTH_CHECKED, "") in TRUE else "",
    )


def _unhealthy_reason(document: Document) -> str:
    for condition in document.status.get("conditions") or ():
        if isinstance(condition, Map) and condition.get("type") == HEALTHY:
            return "" if condition.get("status") == "True" else str(condition.get("message") or "its probe fails")
    return "it has not been probed yet"


def from_endpoint(entry: WorkloadEntry, document: Document) -> Workload:
    """An endpoint inside a ServiceEntry; it has no name of its own."""
    return _workload(entry, Map(), name="", namespace=document.namespace)


def _workload(entry: WorkloadEntry, labels: Map[str, str], **others: Any) -> Workload:
    merged = Map({**entry.labels, **labels, **({NETWORK: entry.network} if entry.network else {})})
    tls_mode = merged.get(TLS_MODE)
    return Workload(
        address=entry.address,
        ports=entry.ports,
        labels=merged,
        service_account=entry.serviceAccount,
        # A workload with an identity is in the mesh, unless its label excludes it.
        mtls=tls_mode == "istio" if tls_mode is not None else bool(entry.serviceAccount),
        weight=entry.weight or 1,
        locality=entry.locality or locality_of(merged),
        **others,
    )


def _port(text: str) -> int:
    return int(text) if text.isascii() and text.isdigit() and 0 < len(text) <= 5 and int(text) < 65536 else 0


def selects(selector: Iterable[tuple[str, str]], labels: Mapping[str, str]) -> bool:
    """Whether ``labels`` contain every pair of ``selector``."""
    return all(labels.get(key) == value for key, value in selector)


def app_port(service: Service, port: Port, named: Mapping[str, int], app_ports: tuple[int, ...]) -> int | None:
    """The port of a workload that serves a service's port.

    Args:
        service: The service.
        port: One of its ports.
        named: The workload's ports by name (WorkloadEntry's ``ports``).
        app_ports: The application's ports if they are known, else ().

    Returns:
        Istio's order: the port with this name, else ``targetPort``, else the same
        number. If the application's ports are known, it must be one of them. A
        workload with one port serves a service with one port, whatever the
        number. None: this workload does not serve it.
    """
    number = named.get(port.name) if port.name else None
    if number is None:
        number = port.target if isinstance(port.target, int) else named.get(port.target, port.number)
    if not app_ports or number in app_ports:
        return number
    return app_ports[0] if len(app_ports) == 1 and len(service.ports) == 1 else None


def backends_of_workloads(service: Service, workloads: Iterable[Workload]) -> Backends:
    """The addresses of each port of a service on these workloads."""
    by_port: list[tuple[int, tuple[Backend, ...]]] = []
    reachable = (each for each in workloads if each.address and not each.address.startswith("unix:"))
    listed = [each for each in reachable if service.headless or not each.health_problem]
    for port in service.ports:
        backends = []
        for workload in listed:
            app_ports = (workload.app_port,) if workload.app_port else ()
            served = app_port(service, port, workload.ports, app_ports)
            if served is not None and _is_meant(service, port, workload):
                backends.append(_backend(workload, workload.inbound_port or served, served))
        by_port.append((port.number, sort_backends(backends)))
    return tuple(by_port)


def _is_meant(service: Service, port: Port, workload: Workload) -> bool:
    """Of several ports of a container, a service reaches the one that it names, or else the first."""
    if not workload.container_ports:
        return True
    named = app_port(service, port, workload.ports, workload.container_ports)
    return workload.app_port == (named or workload.container_ports[0])


def _backend(workload: Workload, port: int, served: int) -> Backend:
    return Backend(
        host=workload.address,
        port=port,
        app_port=served,
        name=workload.name,
        namespace=workload.namespace,
        labels=workload.labels,
        service_account=workload.service_account,
        # The sidecar of a pod registered its inbound port.
        mtls=workload.mtls or bool(workload.pod and workload.inbound_port),
        weight=workload.weight,
        locality=workload.locality,
        node=workload.node,
        hostname=workload.hostname,
        cluster=workload.cluster,
        last_choice=workload.last_choice,
        unready=bool(workload.health_problem),
        registered=workload.registered,
        tunnel=workload.tunnel,
        machine=workload.machine,
    )


def sort_backends(backends: Iterable[Backend]) -> tuple[Backend, ...]:
    """The backends sorted, one for each address of a cluster and network."""
    unique: dict[tuple[str, int, str, str], Backend] = {}
    for backend in sorted(
        backends, key=lambda each: (each.host, each.port, each.cluster, each.unready, each.namespace, each.name)
    ):
        first = unique.setdefault((backend.host, backend.port, backend.cluster, ""), backend)
        if first is not backend:
            # An entry without a network may describe the same workload as one with it.
            network = backend.labels.get(NETWORK, "")
            if network and first.labels.get(NETWORK, network) != network:
                unique.setdefault((backend.host, backend.port, backend.cluster, network), backend)
    return tuple(unique.values())


def backends_of_names(service: Service, hosts: Iterable[str]) -> Backends:
    """For a DNS service without endpoints, the names themselves."""
    names = tuple(host for host in hosts if not host.startswith("*"))
    return tuple(
        (
            port.number,
            tuple(Backend(name, port.target_number, port.target_number, namespace=service.namespace) for name in names),
        )
        for port in service.ports
    )


def merge_backends(parts: Iterable[Backends]) -> Backends:
    """The backends of several declarations of one service."""
    numbers: dict[int, list[Backend]] = {}
    for part in parts:
        for number, backends in part:
            numbers.setdefault(number, []).extend(backends)
    return tuple((number, sort_backends(backends)) for number, backends in sorted(numbers.items()))


def uses_plaintext(backend: Backend) -> bool:
    """Whether callers in its own cluster use plain text, although its label does not ask for this."""
    return not backend.mtls and not backend.cluster and backend.labels.get(TLS_MODE) != "disabled"


def without_excluded(backends: Backends, excluded: Iterable[Workload]) -> Backends:
    """The backends without those that these entries close (``EXCLUDED_FROM``)."""
    addresses = {(each.address, each.app_port) for each in excluded}
    return tuple(
        (number, tuple(each for each in listed if not (uses_plaintext(each) and (each.host, each.port) in addresses)))
        for number, listed in backends
    )


def backends_of_entry(
    service: Service, spec: ServiceEntry, document: Document, selected: Iterable[Workload]
) -> Backends:
    """The backends of a ServiceEntry: its endpoints, the workloads that it selects, or its names."""
    if spec.endpoints:
        return backends_of_workloads(service, (from_endpoint(entry, document) for entry in spec.endpoints))
    if service.selector:
        return backends_of_workloads(service, selected)
    if document.stands_in and spec.resolution is Resolution.STATIC:
        # The substitute for an invalid entry must not lead to its host.
        return backends_of_workloads(service, ())
    return backends_of_names(service, (service.host,))


def ready_versions(backends: Backends, version_of: Callable[[Backend], str | None]) -> dict[str, int]:
    """The versions of the instances that callers would use without a split, each with the sum of their weights."""
    ready = [(port, each) for port, listed in backends for each in listed if not each.unready]
    preferred = [(port, each) for port, each in ready if not each.last_choice] or ready
    by_port: Counter[tuple[int, str]] = Counter()
    for port, backend in preferred:
        if (version := version_of(backend)) is not None:
            by_port[port, version] += max(backend.weight, 1)
    weights: dict[str, int] = {}
    for (_, version), weight in by_port.items():
        weights[version] = max(weight, weights.get(version, 0))
    return weights
