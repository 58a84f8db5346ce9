"""Combines registered sidecars with the resources of other sources: WorkloadGroups, Services, instances and pods. Pure.

A registry (Consul, Nomad) knows the address of an instance. If a sidecar has registered this address, as that of its
application or as its own, callers of the registry's service use the sidecar with mutual TLS. Otherwise they reach the
application directly, in plain text, but only as long as ``history.py`` allows this.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Final

import attrs

from meshd.config.documents.merge import SORT_KEY
from meshd.config.kinds.fields import Map
from meshd.config.kinds.networking.entries import WorkloadEntry
from meshd.config.model.discovery.kubernetes import service_account_of
from meshd.config.model.discovery.workloads import APP_PORT, HEALTH_CHECKED, INBOUND_PORT, LAST_CHOICE, TLS_MODE
from meshd.config.model.proxy import GROUP, entry_in_group
from meshd.config.yaml.document import Document, Key
from meshd.control.sources.instances import host_of, is_instance
from meshd.control.sources.sidecars.bypass import BypassSearch, machine_of
from meshd.control.sources.sidecars.history import Pod, SidecarHistory, SidecarPorts
from meshd.control.sources.sidecars.site_ports import described_host, is_label_route, with_service_ports
from meshd.control.sources.sidecars.workloads import (
    FAILED_PROBE,
    ORIGIN,
    hosts_of,
    unhealthy_status,
)
from meshd.incremental.dataflow import Dataflow, Index, Step
from meshd.incremental.persistent import SortedMap, difference
from meshd.net.address import Address

_SIDECAR_ANNOTATIONS: Final = (INBOUND_PORT, APP_PORT, LAST_CHOICE)
NO_SIDECAR: Final = "its sidecar is not running, and callers do not use plaintext for this service"


_MERGED_KINDS: Final = frozenset(
    {"Service", "ServiceEntry", "WorkloadEntry", "WorkloadGroup", "Endpoints", "EndpointSlice", "Pod"}
)
"""The kinds that sidecars affect, or that affect sidecars."""

_Position = tuple[str, ...]
"""The sort key of a resource. That of an added resource has one more member."""


def _is_sidecar(document: Document) -> bool:
    return document.kind == "WorkloadEntry" and document.origin == ORIGIN


def _host_and_port(document: Document, local_addresses: Collection[str], port: str) -> tuple[str, str]:
    """Return the host, and the port in this annotation. The host "" is the control plane's machine."""
    return machine_of(document.resource.address, local_addresses), document.annotations.get(port, "")


def _attach_sidecar(instance: Document, sidecar: Document) -> Document:
    instance_entry, sidecar_entry = instance.resource, sidecar.resource
    copied = {name: value for name, value in sidecar.annotations.items() if name in _SIDECAR_ANNOTATIONS}
    annotations = {**instance.annotations, **copied}
    status = instance.status
    if HEALTH_CHECKED in sidecar.annotations and not status:
        # The sidecar's health check also counts, because it is more precise.
        annotations[HEALTH_CHECKED], status = "true", sidecar.status
    return attrs.evolve(
        instance,
        resource=attrs.evolve(
            instance_entry,
            address=sidecar_entry.address,
            ports=Map(dict.fromkeys(instance_entry.ports, int(annotations[APP_PORT]))),
            labels=Map({**instance_entry.labels, TLS_MODE: "istio"}),
            # A service account is only valid within its namespace.
            serviceAccount=sidecar_entry.serviceAccount if sidecar.namespace == instance.namespace else "",
        ),
        annotations=Map(annotations),
        status=status,
    )


def _mark_unhealthy(instance: Document) -> Document:
    annotations = Map({**instance.annotations, HEALTH_CHECKED: "true"})
    return attrs.evolve(instance, annotations=annotations, status=unhealthy_status(NO_SIDECAR))


def _identity_and_address(entry: Document) -> tuple[str, str, str]:
    """A sidecar declares its own address, so it may affect only the entries with its identity."""
    return entry.namespace, entry.resource.serviceAccount or "default", entry.resource.address


def _is_plain_pod(document: Document) -> bool:
    return document.kind == "Pod" and document.labels.get(TLS_MODE) != "istio"


def _stopped_sidecars(pod: Pod, service_account: str, missing: Collection[SidecarPorts]) -> Iterator[Document]:
    for ports in missing:
        yield Document.of(
            WorkloadEntry(address=pod.address, serviceAccount=service_account),
            ".".join(filter(None, ("stopped", pod.cluster, pod.name, str(ports.application)))),
            namespace=pod.namespace,
            annotations=Map({INBOUND_PORT: str(ports.inbound), APP_PORT: str(ports.application)}),
            origin=ORIGIN,
        )


class SidecarMergeCache:
    """The cache for one control plane. ``history``: the services that need sidecars; it learns the present ones."""

    def __init__(self, history: SidecarHistory | None = None) -> None:
        self._history = history or SidecarHistory()
        self._steps: _Steps | None = None
        self._inputs: tuple[Collection[str], int] | None = None

    def of(self, merged: Sequence[Document], local_addresses: Collection[str]) -> Sequence[Document]:
        """Return the resources of a mesh, sorted by key. Instances are reached through their sidecars, or not at all.

        Args:
            merged: The resources of all sources, without duplicates.
            local_addresses: The addresses of the control plane's machine. Sidecars on this machine have registered from loopback,
                and a development agent of a registry also reports only a loopback address.
        """
        if self._steps is None or self._inputs != (local_addresses, self._history.forgotten):
            self._steps, self._inputs = (
                _Steps(local_addresses, self._history),
                (local_addresses, self._history.forgotten),
            )
        return self._steps.update(merged)


class _Steps:
    """The steps of a ``Dataflow``, in the order in which they run."""

    def __init__(self, local_addresses: Collection[str], history: SidecarHistory) -> None:
        self._local_addresses, self._history = local_addresses, history
        history.closed = {}
        self._merged: Sequence[Document] = ()
        self._documents: dict[_Position, Document] = {}
        self._changed: set[_Position] = set()
        self._result: SortedMap[_Position, Document] = SortedMap()
        self._dataflow = flow = Dataflow()
        self._others, self._generated = Step(flow, self._add_other), Step(flow, self._add_generated)
        instances, pods = Step(flow, self._join_instances), Step(flow, self._keep_sidecars)
        pods.stale = dict.fromkeys(history.pods)
        self._bypass = BypassSearch(flow, local_addresses, history, self._has_sidecar, self._close_written)
        self._hosts: Index[tuple[str, str], Key] = Index(flow)
        """The resources that declare a service, by its namespace and host."""
        self._label_routes = Step(flow, self._follow_service)
        self._describing: Index[str, Document] = Index(flow)
        """The resources by ``described_host``."""
        self._groups: Index[tuple[str, str], Document] = Index(flow)
        self._instances: Index[str, Document] = Index(flow, instances)
        self._plain_pods: Index[Pod, str] = Index(flow, pods)
        """The service account of each pod that was not injected."""
        self._pods_of_cluster: Index[str, Key] = Index(flow)
        self._by_port: Index[tuple[str, str, str], Document] = Index(flow)
        """The sidecars by the annotation of a port, their machine, and that port."""
        self._by_address: Index[tuple[str, str, str], SidecarPorts] = Index(flow)
        """The sidecars by namespace, address and service account."""
        self._written_entries: Index[tuple[str, str, str], Document] = Index(flow)
        self._failed_probes: Index[tuple[str, str, str], Document] = Index(flow, Step(flow, self._apply_probe))
        self._without_sidecar: Index[str, tuple[str, ...]] = Index(flow, Step(flow, self._report))
        """The addresses without their sidecar, by host."""
        self._replaced: Index[_Position, Document | None] = Index(flow, Step(flow, self._changed.add))

    def update(self, merged: Sequence[Document]) -> Sequence[Document]:
        removed, added = difference(self._merged, merged)
        self._merged = merged
        for documents, exist in ((removed, False), (added, True)):
            for document in documents:
                at = SORT_KEY(document.key)
                self._changed.add(at)
                if exist:
                    self._documents[at] = document
                else:
                    del self._documents[at]
                if document.kind in _MERGED_KINDS:
                    (self._generated if document.origin == ORIGIN else self._others).stale[at] = None
                elif is_label_route(document):
                    self._label_routes.stale[at] = None
        self._dataflow.run()
        changes = {at: next(iter(self._replaced.get(at)), self._documents.get(at)) for at in self._changed}
        self._changed.clear()
        self._result = self._result.updated(changes)
        return self._result.values()

    def _add_other(self, position: _Position) -> None:
        document = self._documents.get(position)
        if document is None or document.origin == ORIGIN:
            return
        self._bypass.add(document)
        if described := described_host(document):
            self._describing.put(described, document)
        for host in set(hosts_of(document)):
            self._hosts.put((document.namespace, host), document.key)
        if document.kind == "WorkloadGroup":
            self._groups.put((document.namespace, document.name), document)
        elif is_instance(document):
            self._instances.put(host_of(document), document)
        elif document.kind == "WorkloadEntry":
            self._written_entries.put(_identity_and_address(document), document)
        elif document.kind == "Pod":
            self._pods_of_cluster.put(document.cluster, document.key)
            if _is_plain_pod(document) and (address := document.status.get("podIP")):
                pod = Pod(document.cluster, document.namespace, document.name, str(address))
                self._plain_pods.put(pod, service_account_of(document.resource.get("spec")))

    def _add_generated(self, position: _Position) -> None:
        document = self._documents.get(position)
        if document is None or document.origin != ORIGIN:
            return
        if any(self._hosts.get((document.namespace, host)) for host in hosts_of(document)):
            self._replaced.put(position, None)
            return
        if FAILED_PROBE in document.annotations:
            self._failed_probes.put(_identity_and_address(document), document)
            self._replaced.put(position, None)
            return
        if _is_sidecar(document):
            self._describing.put(described_host(document), document)
            if (group := self._groups.one((document.namespace, document.annotations.get(GROUP, "")))) is not None:
                document = entry_in_group(document, group.resource)
                self._replaced.put(position, document)
            for port in (INBOUND_PORT, APP_PORT):
                self._by_port.put((port, *_host_and_port(document, self._local_addresses, port)), document)
            ports = SidecarPorts(int(document.annotations[INBOUND_PORT]), int(document.annotations[APP_PORT]))
            self._by_address.put(
                (document.namespace, document.resource.address, document.resource.serviceAccount), ports
            )
        self._bypass.add(document)

    def _follow_service(self, position: _Position) -> None:
        document = self._documents.get(position)
        if document is not None and is_label_route(document):
            self._replaced.put(position, with_service_ports(document, self._describing.get))

    def _apply_probe(self, key: tuple[str, str, str]) -> None:
        failed = min(self._failed_probes.get(key), key=lambda each: each.name, default=None)
        if failed is None:
            return
        for entry in self._written_entries.get(key):
            self._replaced.put(SORT_KEY(entry.key), attrs.evolve(_mark_unhealthy(entry), status=failed.status))

    def _sidecar_of(self, instance: Document) -> Document | None:
        address = _host_and_port(instance, self._local_addresses, APP_PORT)
        sidecar = self._by_port.get((APP_PORT, *address)) or self._by_port.get((INBOUND_PORT, *address))
        # The application may have got a new sidecar after a crash.
        return max(sidecar, key=lambda each: (LAST_CHOICE not in each.annotations, SORT_KEY(each.key)), default=None)

    def _join_instances(self, host: str) -> None:
        pairs = [(each, self._sidecar_of(each)) for each in self._instances.get(host)]
        without = {each.name for each, sidecar in pairs if sidecar is None}
        self._history.learn(host, {each.name for each, _ in pairs} - without, without)
        closed = []
        for instance, sidecar in pairs:
            if sidecar is not None:
                self._replaced.put(SORT_KEY(instance.key), _attach_sidecar(instance, sidecar))
            elif (
                self._history.needs_sidecar(host, instance.name)
                and instance.resource.labels.get(TLS_MODE) != "disabled"
            ):
                self._replaced.put(SORT_KEY(instance.key), _mark_unhealthy(instance))
                if not instance.status:
                    # An instance that is still starting fails its checks, and is no reason for a finding.
                    closed.append(str(Address(instance.resource.address, int(instance.annotations[APP_PORT]))))
        if closed:
            self._without_sidecar.put(host, tuple(sorted(closed)))

    def _keep_sidecars(self, pod: Pod) -> None:
        """Add the last registration of a pod whose sidecar has stopped.

        The cluster decides whether such a pod gets requests. Callers then try the port of the sidecar, and another pod.
        Injected pods need no such record, because their label requires mutual TLS.
        """
        account = self._plain_pods.one(pod)
        if account is None:
            # A cluster without pods may not have responded yet.
            if pod in self._history.pods and self._pods_of_cluster.get(pod.cluster):
                self._history.learn_pod(pod, ())
            return
        present = set(self._by_address.get((pod.namespace, pod.address, account)))
        served = {each.application for each in present}
        missing = [each for each in self._history.pods.get(pod, ()) if each.application not in served]
        self._history.learn_pod(pod, tuple(sorted((*present, *missing), key=attrs.astuple)))
        for document in _stopped_sidecars(pod, account, missing):
            self._add(document)

    def _has_sidecar(self, machine: str, port: int) -> bool:
        return bool(self._by_port.get((APP_PORT, machine, str(port))))

    def _close_written(self, host: str, entries: list[Document], stopped: set[str]) -> None:
        for document in entries:
            self._add(document)
        if stopped:
            self._without_sidecar.put(host, tuple(sorted(stopped)))

    def _add(self, document: Document) -> None:
        # Other resources may have the same name.
        self._replaced.put((*SORT_KEY(document.key), repr((document.labels, document.annotations))), document)

    def _report(self, host: str) -> None:
        if addresses := {address for group in self._without_sidecar.get(host) for address in group}:
            self._history.closed[host] = addresses
        else:
            self._history.closed.pop(host, None)
