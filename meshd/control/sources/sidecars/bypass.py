"""Finds the written endpoints that lead past a sidecar of their own service. Pure.

An operator may have listed an application in Endpoints, an EndpointSlice, a WorkloadEntry or a ServiceEntry before
it got a sidecar. After the service has selected this sidecar, callers must not use that endpoint in plain text.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from meshd.config.kinds.fields import Map
from meshd.config.kinds.kubernetes import Endpoints, EndpointSlice, ObjectReference
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.networking.entries import ServiceEntry, WorkloadEntry
from meshd.config.model.cache import IncrementalCache
from meshd.config.model.discovery.endpoints import build_service_registry
from meshd.config.model.discovery.workloads import APP_PORT, CLOSED_IN, from_document, is_plain
from meshd.config.yaml.document import Document
from meshd.control.sources.instances import is_instance
from meshd.control.sources.sidecars.history import SidecarHistory, WrittenEndpoint
from meshd.control.sources.sidecars.workloads import ORIGIN
from meshd.net.address import Address, is_loopback


def machine_of(address: str, here: Collection[str]) -> str:
    """Return the address; "" for the control plane's machine, which has several."""
    return "" if is_loopback(address) or address in here else address


def written_addresses(document: Document) -> Collection[str]:
    """Return the addresses of the endpoints in a resource, without those of pods, registries and sidecars."""
    match document.resource:
        case WorkloadEntry(address=address) if document.origin != ORIGIN and not is_instance(document):
            return (address,)
        case ServiceEntry(endpoints=entries):
            return [each.address for each in entries]
        case Endpoints(subsets=subsets):
            listed = (each for subset in subsets for each in (*subset.addresses, *subset.notReadyAddresses))
            return [each.ip for each in listed if not _is_pod(each.targetRef)]
        case EndpointSlice(endpoints=endpoints):
            return [address for each in endpoints if not _is_pod(each.targetRef) for address in each.addresses]
    return ()


def _is_pod(reference: ObjectReference | None) -> bool:
    return reference is not None and reference.kind == "Pod"


def closing_entries(
    merged: tuple[Document, ...], sidecars: Collection[Document], here: Collection[str], history: SidecarHistory
) -> Iterator[Document]:
    """Yield an entry with ``CLOSED_IN`` for each such endpoint, also after its sidecar has stopped.

    ``history`` learns the endpoints, and which of them lack their sidecar now.
    """
    candidates = [(each, found) for each in merged if (found := written_addresses(each))]
    if not candidates or not (sidecars or history.written):
        return
    watched = {(each.namespace, machine_of(each.resource.address, here)) for each in sidecars}
    watched.update((each.namespace, machine_of(each.address, here)) for each in history.written)
    written = [
        each for each, found in candidates if any((each.namespace, machine_of(one, here)) in watched for one in found)
    ]
    if not written:
        return
    addresses = {(each.namespace, address) for each in written for address in written_addresses(each)}
    machines = {(namespace, machine_of(address, here)) for namespace, address in addresses}
    near = [each for each in sidecars if (each.namespace, machine_of(each.resource.address, here)) in machines]
    running = {(machine_of(each.address, here), each.app_port) for each in map(from_document, near)}
    namespaces = {namespace for namespace, _ in addresses}
    services = (each for each in merged if each.kind in ("Service", "ServiceEntry") and each.namespace in namespaces)
    relevant = {id(each): each for each in (*services, *written, *near)}
    registry = build_service_registry(MeshConfig(), "", IncrementalCache(), *relevant.values())
    stopped: dict[str, set[str]] = {}
    for (host, namespace), ports in registry.backends.items():
        backends = [each for _, listed in ports for each in listed]
        protected = {(machine_of(each.host, here), each.app_port) for each in backends if each.port != each.app_port}
        for each in filter(is_plain, backends):
            endpoint = WrittenEndpoint(host, namespace, each.host, each.port)
            place = (machine_of(each.host, here), each.port)
            if place in protected and (namespace, each.host) in addresses:
                history.learn_written(endpoint)
            elif place not in running and endpoint in history.written:
                stopped.setdefault(host, set()).add(str(Address(each.host, each.port)))
    history.closed = {**history.closed, **stopped}
    yield from (_closing_entry(each) for each in history.written if (each.namespace, each.address) in addresses)


def _closing_entry(endpoint: WrittenEndpoint) -> Document:
    return Document.of(
        WorkloadEntry(address=endpoint.address),
        f"closed.{endpoint.host}.{endpoint.address}.{endpoint.port}",
        namespace=endpoint.namespace,
        labels=Map({CLOSED_IN: endpoint.host}),
        annotations=Map({APP_PORT: str(endpoint.port)}),
        origin=ORIGIN,
    )
