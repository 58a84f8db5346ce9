"""The workloads of a service and their state, from resources, running proxies and other proxies' reports. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

import attrs

from meshd.analysis.describe.format import EndpointEjection, EndpointLine, WorkloadLine
from meshd.analysis.explain.config import Labels, MeshConfiguration, account_of, address_of, why_no_sidecar
from meshd.config.kinds.networking.entries import WorkloadEntry
from meshd.config.model.discovery.kubernetes import KnownWorkload, from_pod
from meshd.config.model.discovery.localities import locality_of
from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.workloads import INBOUND_PORT, Backend, from_document
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.protocol.messages.proxy import NodeStatus
from meshd.protocol.messages.reports import Ejected

MOST_NAMED = 3

RunningProxies = Mapping[tuple[str, str], NodeStatus]
"""The running proxies, by namespace and name."""


def by_name(nodes: Iterable[NodeStatus]) -> RunningProxies:
    """An index of the running proxies."""
    return {(each.namespace, each.name): each for each in nodes}


@attrs.frozen
class PolicySubject:
    """A workload with the data that policies need. ``called`` is the name of its endpoints."""

    name: str
    namespace: str
    labels: Labels
    called: str = ""


@attrs.frozen
class ServiceWorkload:
    """One workload of a service: its line in the description, and the data that policies need."""

    line: WorkloadLine
    whose: PolicySubject


def workloads_of_service(
    world: MeshConfiguration, service: Service, nodes: RunningProxies
) -> tuple[ServiceWorkload, ...]:
    """The workloads behind a service, or its endpoints if no workload is described."""
    found = tuple(workload(world, each, nodes) for each in world.behind(service))
    return found or tuple(_endpoint_alone(world, service, each) for each in backends(world, service))


def workload(world: MeshConfiguration, known: KnownWorkload, nodes: RunningProxies) -> ServiceWorkload:
    """One workload."""
    port = known.annotations.get(INBOUND_PORT, "")
    # The name of a registered workload consists of its proxy's name and its service account.
    name = known.name.rpartition(".")[0] if port else known.name
    node = nodes.get((known.namespace, name))
    address = address_of(known)
    document = known.document
    entry = from_document(document) if document and isinstance(document.resource, WorkloadEntry) else None
    line = WorkloadLine(
        name=name,
        namespace=known.namespace,
        address=_at(address, port) if port else address,
        labels={key: value for key, value in known.labels.items() if "/" not in key},
        service_account=account_of(known),
        locality=entry.locality if entry is not None else locality_of(known.labels),
        sidecar=not why_no_sidecar(world, known),
        trouble=entry.unwell if entry is not None else "",
        ejected=_ejected(world, address, port) if address else "",
        status=node.status if node is not None else "",
        certificate_expiry=node.certificate_expiry if node is not None else 0.0,
        cluster=_cluster(world, "" if document is None else document.cluster),
    )
    called = from_pod(document).name if document is not None and document.kind == "Pod" else known.name
    return ServiceWorkload(line, PolicySubject(name, known.namespace, tuple(known.labels.items()), called))


def gateways_running(scope: ProxyAttributes, nodes: RunningProxies) -> Iterator[WorkloadLine]:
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


def backends(world: MeshConfiguration, service: Service) -> tuple[Backend, ...]:
    """The addresses at which callers reach a service, each once."""
    listed = world.mesh.backends.get((service.host, service.namespace), ())
    return tuple({(each.host, each.port, each.cluster): each for _, some in listed for each in some}.values())


def _cluster(world: MeshConfiguration, name: str) -> str:
    """The cluster, if the mesh has several; "" is the control plane's own."""
    return (name or world.mesh.home) if world.mesh.clusters else ""


def endpoints(world: MeshConfiguration, service: Service) -> Iterator[EndpointLine]:
    """The same, with the proxies that have ejected them."""
    for backend in backends(world, service):
        at = _at(backend.host, backend.port)
        ejected = tuple(
            EndpointEjection(name, out.why, out.seconds)
            for name, out in _out(world)
            if out.host == at and out.cluster.endswith(f"|{service.host}")
        )
        version = backend.labels.get("version", "")
        address = f"{backend.host}:{backend.port}"
        place, account, cluster = backend.locality, backend.service_account, _cluster(world, backend.cluster)
        yield EndpointLine(backend.name, address, version, place, account, ejected, cluster)


def _endpoint_alone(world: MeshConfiguration, service: Service, backend: Backend) -> ServiceWorkload:
    line = WorkloadLine(
        name=backend.name or backend.host,
        namespace=backend.namespace,
        address=_at(backend.host, backend.port),
        labels=dict(backend.labels),
        service_account=backend.service_account,
        locality=backend.locality,
        sidecar=backend.mtls,
        ejected=_ejected(world, backend.host, str(backend.port)),
        cluster=_cluster(world, backend.cluster),
    )
    called = backend.name or f"{backend.host}:{backend.port}"
    namespace = backend.namespace or service.namespace
    return ServiceWorkload(line, PolicySubject(line.name, namespace, tuple(backend.labels.items()), called))


def _at(host: str, port: int | str) -> str:
    literal = f"[{host}]" if ":" in host else host
    return f"{literal}:{port}" if port else literal


def _out(world: MeshConfiguration) -> Iterator[tuple[str, Ejected]]:
    return ((witness.name, out) for witness in world.witnesses for out in witness.ejections.hosts)


def _ejected(world: MeshConfiguration, host: str, port: str) -> str:
    """The proxies that have ejected an endpoint, at any port if its port is unknown."""
    at = _at(host, port)
    said = [(name, out) for name, out in _out(world) if at == (out.host if port else out.host.rpartition(":")[0])]
    if not said:
        return ""
    more = f" and {len(said) - MOST_NAMED} others" if len(said) > MOST_NAMED else ""
    _, longest = max(said, key=lambda pair: pair[1].seconds)
    names = ", ".join(dict.fromkeys(name for name, _ in said[:MOST_NAMED]))
    return f"ejected by {names}{more} after {longest.why}, for {longest.seconds} s more"
