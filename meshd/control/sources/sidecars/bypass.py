"""Finds the written endpoints that lead past a sidecar of their own service. Pure.

An operator may have listed an application in Endpoints, an EndpointSlice, a WorkloadEntry or a ServiceEntry before
it got a sidecar. After the service has selected this sidecar, callers must not use that endpoint in plain text.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable

from meshd.config.kinds.fields import Map
from meshd.config.kinds.kubernetes import Endpoints, EndpointSlice, ObjectReference
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.networking.entries import ServiceEntry, WorkloadEntry
from meshd.config.model.discovery.endpoints import build_service_registry
from meshd.config.model.discovery.workloads import (
    APP_PORT,
    EXCLUDED_FROM,
    INBOUND_PORT,
    SERVICE_NAME,
    Backend,
    from_document,
    selects,
    uses_plaintext,
)
from meshd.config.yaml.document import Document, Key
from meshd.control.sources.instances import is_instance
from meshd.control.sources.sidecars.history import SidecarHistory, WrittenEndpoint
from meshd.control.sources.sidecars.workloads import ORIGIN, hosts_of
from meshd.incremental.dataflow import Dataflow, Index, Step
from meshd.net.address import Address, is_loopback


def machine_of(address: str, local_addresses: Collection[str]) -> str:
    """Return the address; "" for the control plane's machine, which has several."""
    return "" if is_loopback(address) or address in local_addresses else address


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


_LabelledEntry = tuple[Map[str, str], Document]
"""A WorkloadEntry with the labels of its workload."""


class BypassSearch:
    """A step that adds an entry with ``EXCLUDED_FROM`` for each such endpoint, also after its sidecar has stopped.

    Args:
        dataflow: Runs the step, after those that call ``add``.
        local_addresses: The addresses of the control plane's machine.
        history: Learns the endpoints.
        has_sidecar: Returns whether a sidecar runs for the application on a machine at a port.
        on_found: Called by the step with a host, its entries, and the addresses that lack their sidecar now.
    """

    def __init__(
        self,
        dataflow: Dataflow,
        local_addresses: Collection[str],
        history: SidecarHistory,
        has_sidecar: Callable[[str, int], bool],
        on_found: Callable[[str, list[Document], set[str]], None],
    ) -> None:
        self._local_addresses = local_addresses
        self._history = history
        self._has_sidecar = has_sidecar
        self._on_found = on_found
        step = Step(dataflow, self._search)
        # All indexes have a namespace as the first part of their keys. A host, the name of a Service, a label with
        # its value, or an address follows.
        self._declared: Index[tuple[str, str], Document] = Index(dataflow, step)
        self._listed: Index[tuple[str, str], Document] = Index(dataflow)
        self._sidecars: Index[tuple[str, str, str], _LabelledEntry] = Index(dataflow)
        self._plain_entries: Index[tuple[str, str, str], _LabelledEntry] = Index(dataflow)
        self._addresses: Index[tuple[str, str], Key] = Index(dataflow)
        self._known: dict[tuple[str, str], dict[WrittenEndpoint, None]] = {}
        for each in history.written:
            self._known.setdefault((each.namespace, each.host), {})[each] = None
            step.stale[each.namespace, each.host] = None

    def add(self, document: Document) -> None:
        """Add a resource as an output of the running step."""
        namespace, addresses = document.namespace, written_addresses(document)
        for address in set(addresses):
            self._addresses.put((namespace, address), document.key)
        for host in set(hosts_of(document)):
            self._declared.put((namespace, host), document)
        if isinstance(document.resource, WorkloadEntry) and not is_instance(document):
            labels = from_document(document).labels
            index = self._sidecars if INBOUND_PORT in document.annotations else self._plain_entries
            for pair in labels.items():
                index.put((namespace, *pair), (labels, document))
        elif addresses and isinstance(document.resource, Endpoints):
            self._listed.put((namespace, document.name), document)
        elif addresses and isinstance(document.resource, EndpointSlice):
            self._listed.put((namespace, document.labels.get(SERVICE_NAME, "")), document)

    def _search(self, key: tuple[str, str]) -> None:
        namespace, host = key
        declared = list(self._declared.get(key))
        sidecars = _selected_entries(self._sidecars, declared)
        if not sidecars and key not in self._known:
            return
        known = self._known.get(key, {})
        watched = (*(each.resource.address for each in sidecars), *(each.address for each in known))
        machines = {machine_of(address, self._local_addresses) for address in watched}
        listed = (
            one for each in declared if each.kind == "Service" for one in self._listed.get((namespace, each.name))
        )
        written = [
            each
            for each in (*declared, *_selected_entries(self._plain_entries, declared), *sidecars)
            if any(machine_of(address, self._local_addresses) in machines for address in written_addresses(each))
        ]
        written += listed
        stopped = set()
        if written:
            registry = build_service_registry(MeshConfig(), "", *declared, *written, *sidecars)
            stopped = self._learn(key, [each for _, group in registry.backends[host, namespace] for each in group])
        closed = (each for each in self._known.get(key, ()) if self._addresses.get((namespace, each.address)))
        self._on_found(host, [_closing_entry(each) for each in closed], stopped)

    def _learn(self, key: tuple[str, str], backends: list[Backend]) -> set[str]:
        """Record the endpoints that have a sidecar. Return the addresses of those whose sidecar has stopped."""
        namespace, host = key
        protected = {
            (machine_of(each.host, self._local_addresses), each.app_port)
            for each in backends
            if each.port != each.app_port
        }
        stopped = set()
        for each in filter(uses_plaintext, backends):
            endpoint = WrittenEndpoint(host, namespace, each.host, each.port)
            address = (machine_of(each.host, self._local_addresses), each.port)
            if address in protected and self._addresses.get((namespace, each.host)):
                self._history.learn_written(endpoint)
                self._known.setdefault(key, {})[endpoint] = None
            elif endpoint in self._history.written and not self._has_sidecar(*address):
                stopped.add(str(Address(each.host, each.port)))
        return stopped


def _selected_entries(
    index: Index[tuple[str, str, str], _LabelledEntry], declared: Iterable[Document]
) -> list[Document]:
    """Return the entries that the declarations of a service select."""
    selected = []
    for document in declared:
        spec = document.resource
        if isinstance(spec, ServiceEntry):
            selector = spec.workloadSelector.labels if spec.workloadSelector else Map()
        else:
            selector = spec.selector
        candidates = index.smallest([(document.namespace, *pair) for pair in selector.items()])
        selected += [entry for labels, entry in candidates if selects(selector.items(), labels)]
    return selected


def _closing_entry(endpoint: WrittenEndpoint) -> Document:
    return Document.of(
        WorkloadEntry(address=endpoint.address),
        f"closed.{endpoint.host}.{endpoint.address}.{endpoint.port}",
        namespace=endpoint.namespace,
        labels=Map({EXCLUDED_FROM: endpoint.host}),
        annotations=Map({APP_PORT: str(endpoint.port)}),
        origin=ORIGIN,
    )
