"""The workloads of a service and their state, from resources, running proxies and other proxies' reports. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

import attrs

from meshd.analysis.describe.format import EndpointEjection, EndpointLine, WorkloadLine
from meshd.analysis.explain.config import Labels, MeshConfiguration, account_of, address_of, no_sidecar_reason
from meshd.config.kinds.networking.entries import WorkloadEntry
from meshd.config.model.discovery.kubernetes import KnownWorkload, from_pod
from meshd.config.model.discovery.localities import locality_of
from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.workloads import INBOUND_PORT, Backend, from_document
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.protocol.messages.proxy import NodeStatus
from meshd.protocol.messages.reports import EjectedHost
from meshd.protocol.snapshot.tunnels import TUNNEL_NETWORK

MAX_LISTED_PROXIES = 3

RunningProxies = Mapping[tuple[str, str], NodeStatus]
"""The running proxies, by namespace and name."""


def index_proxies(nodes: Iterable[NodeStatus]) -> RunningProxies:
    """An index of the running proxies."""
    return {(each.namespace, each.name): each for each in nodes}


@attrs.frozen
class PolicySubject:
    """A workload with the data that policies need. ``endpoint_name`` is the name of its endpoints."""

    name: str
    namespace: str
    labels: Labels
    endpoint_name: str = ""


@attrs.frozen
class ServiceWorkload:
    """One workload of a service: its line in the description, and the data that policies need."""

    line: WorkloadLine
    subject: PolicySubject


def workloads_of_service(
    config: MeshConfiguration, service: Service, nodes: RunningProxies
) -> tuple[ServiceWorkload, ...]:
    """The workloads behind a service, or its endpoints if no workload is described."""
    workloads = tuple(service_workload(config, each, nodes) for each in config.workloads_of(service))
    return workloads or tuple(_bare_endpoint(config, service, each) for each in backends(config, service))


def service_workload(config: MeshConfiguration, workload: KnownWorkload, nodes: RunningProxies) -> ServiceWorkload:
    """The line of one workload, and the data that policies need."""
    port = workload.annotations.get(INBOUND_PORT, "")
    # The name of a registered workload consists of its proxy's name and its service account.
    name = workload.name.rpartition(".")[0] if port else workload.name
    node = nodes.get((workload.namespace, name))
    address = address_of(workload)
    document = workload.document
    entry = from_document(document) if document and isinstance(document.resource, WorkloadEntry) else None
    line = WorkloadLine(
        name=name,
        namespace=workload.namespace,
        address=_format_address(address, port) if port else address,
        labels={key: value for key, value in workload.labels.items() if "/" not in key},
        service_account=account_of(workload),
        locality=entry.locality if entry is not None else locality_of(workload.labels),
        sidecar=not no_sidecar_reason(config, workload),
        trouble=entry.health_problem if entry is not None else "",
        ejected=_ejection_text(config, address, port) if address else "",
        status=node.status if node is not None else "",
        certificate_expiry=node.certificate_expiry if node is not None else 0.0,
        cluster=_cluster_label(config, "" if document is None else document.cluster),
    )
    endpoint_name = from_pod(document).name if document is not None and document.kind == "Pod" else workload.name
    return ServiceWorkload(line, PolicySubject(name, workload.namespace, tuple(workload.labels.items()), endpoint_name))


def running_gateways(scope: ProxyAttributes, nodes: RunningProxies) -> Iterator[WorkloadLine]:
    """The processes of a gateway."""
    for node in nodes.values():
        if (node.kind, node.namespace, node.service) == (GATEWAY, scope.namespace, scope.name):
            yield WorkloadLine(
                name=node.name,
                namespace=node.namespace,
                address=node.address,
                labels=dict(scope.labels),
                service_account=node.service_account,
                status=node.status,
                certificate_expiry=node.certificate_expiry,
            )


def backends(config: MeshConfiguration, service: Service) -> tuple[Backend, ...]:
    """The addresses at which callers reach a service, each once."""
    ready = (each for each in config.mesh.backends_at(service) if not each.unready)
    return tuple({(each.host, each.port, each.cluster): each for each in ready}.values())


def _cluster_label(config: MeshConfiguration, name: str) -> str:
    """The cluster, if the mesh has several; "" is the control plane's own."""
    return (name or config.mesh.home) if config.mesh.clusters else ""


def endpoint_lines(config: MeshConfiguration, service: Service) -> Iterator[EndpointLine]:
    """The endpoints of a service, with the proxies that have ejected them."""
    for backend in backends(config, service):
        endpoint = _format_address(backend.host, backend.port)
        ejected = tuple(
            EndpointEjection(name, ejected_host.reason, ejected_host.seconds)
            for name, ejected_host in _ejections(config)
            if ejected_host.host == endpoint and ejected_host.cluster.endswith(f"|{service.host}")
        )
        version = backend.labels.get("version", "")
        address = f"{backend.host}:{backend.port}"
        cluster = _cluster_label(config, backend.cluster)
        yield EndpointLine(backend.name, address, version, backend.locality, backend.service_account, ejected, cluster)


def _bare_endpoint(config: MeshConfiguration, service: Service, backend: Backend) -> ServiceWorkload:
    line = WorkloadLine(
        name=backend.name or backend.host,
        namespace=backend.namespace,
        address=_format_address(backend.host, backend.port),
        labels=dict(backend.labels),
        service_account=backend.service_account,
        locality=backend.locality,
        sidecar=backend.mtls,
        ejected=_ejection_text(config, backend.host, str(backend.port)),
        cluster=_cluster_label(config, backend.cluster),
    )
    endpoint_name = backend.name or f"{backend.host}:{backend.port}"
    namespace = backend.namespace or service.namespace
    return ServiceWorkload(line, PolicySubject(line.name, namespace, tuple(backend.labels.items()), endpoint_name))


def _format_address(host: str, port: int | str) -> str:
    literal = f"[{host}]" if ":" in host else host
    return f"{literal}:{port}" if port else literal


def _ejections(config: MeshConfiguration) -> Iterator[tuple[str, EjectedHost]]:
    for proxy in config.ejecting_proxies:
        for ejected in proxy.ejections.hosts:
            # The address of a tunnel is unique without its scope.
            yield proxy.name, attrs.evolve(ejected, host=ejected.host.replace(f"%{TUNNEL_NETWORK}]", "]"))


def _ejection_text(config: MeshConfiguration, host: str, port: str) -> str:
    """The proxies that have ejected an endpoint, at any port if its port is unknown."""
    endpoint = _format_address(host, port)
    ejections = [
        (name, ejected_host)
        for name, ejected_host in _ejections(config)
        if endpoint == (ejected_host.host if port else ejected_host.host.rpartition(":")[0])
    ]
    if not ejections:
        return ""
    more = f" and {len(ejections) - MAX_LISTED_PROXIES} more" if len(ejections) > MAX_LISTED_PROXIES else ""
    _, longest = max(ejections, key=lambda pair: pair[1].seconds)
    names = ", ".join(dict.fromkeys(name for name, _ in ejections[:MAX_LISTED_PROXIES]))
    return f"ejected by {names}{more} after {longest.reason}, for {longest.seconds} s more"
