"""Combines registered sidecars with the resources of other sources: WorkloadGroups, Services, instances and pods. Pure.

A registry (Consul, Nomad) knows the address of an instance. If a sidecar has registered this address, as that of its
application or as its own, callers of the registry's service use the sidecar with mutual TLS. Otherwise they reach the
application directly, in plain text, but only as long as ``history.py`` allows this.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import chain
from typing import Final

import attrs

from meshd.config.kinds.fields import Map
from meshd.config.kinds.networking.entries import WorkloadEntry
from meshd.config.model.cache import IncrementalCache, IncrementalResults, replace_objects
from meshd.config.model.discovery.kubernetes import from_pod
from meshd.config.model.discovery.workloads import APP_PORT, HEALTH_CHECKED, INBOUND_PORT, LAST_CHOICE, TLS_MODE
from meshd.config.yaml.document import Document
from meshd.control.sources.instances import host_of, is_instance
from meshd.control.sources.sidecars.bypass import closing_entries, machine_of, written_addresses
from meshd.control.sources.sidecars.history import Pod, SidecarHistory, SidecarPorts
from meshd.control.sources.sidecars.workloads import ORIGIN, drop_redeclared_services, join_groups, unhealthy_status
from meshd.net.address import Address
from meshd.protocol.snapshot.diff import Replaced

# Connects the instances of registries with their sidecars.

_OF_SIDECAR: Final = (INBOUND_PORT, APP_PORT, LAST_CHOICE)
NO_SIDECAR: Final = "its sidecar is not running, and callers do not use plain text for this service"


def join_sidecars(
    merged: tuple[Document, ...], here: Collection[str], kept: IncrementalCache, history: SidecarHistory | None = None
) -> tuple[Document, ...]:
    """Return the resources, with instances that are reached through their sidecars, or not at all.

    Args:
        merged: All resources.
        here: The addresses of the control plane's machine. Sidecars on this machine have registered from loopback,
            and a development agent of a registry also reports only a loopback address.
        kept: The cache of earlier results. Pass the same one every time.
        history: The services that need sidecars. It learns the present ones.
    """
    history = history or SidecarHistory()
    history.closed = {}
    services: dict[str, list[Document]] = {}
    for instance in filter(is_instance, merged):
        services.setdefault(host_of(instance), []).append(instance)
    if not services:
        return merged
    # A later entry replaces an earlier one: the application may have got a new sidecar after a crash.
    registered = sorted(filter(_is_sidecar, merged), key=lambda each: LAST_CHOICE not in each.annotations)
    sidecars = {_place(each, here, port): each for port in (INBOUND_PORT, APP_PORT) for each in registered}
    kept.turn()
    joined: dict[int, Document] = {}
    closed: dict[str, list[str]] = {}
    for host, instances in services.items():
        found = {each.name: sidecars.get(_place(each, here, APP_PORT)) for each in instances}
        without = {name for name, sidecar in found.items() if sidecar is None}
        history.learn(host, found.keys() - without, without)
        for instance in instances:
            if (sidecar := found[instance.name]) is not None:
                joined[id(instance)] = kept.call(_behind, instance, sidecar)
            elif history.needs_sidecar(host, instance.name) and instance.resource.labels.get(TLS_MODE) != "disabled":
                joined[id(instance)] = kept.call(_closed, instance)
                if not instance.status:
                    # An instance that is still starting fails its checks, and is no reason for a finding.
                    address = Address(instance.resource.address, int(instance.annotations[APP_PORT]))
                    closed.setdefault(host, []).append(str(address))
    history.closed = closed
    return tuple(joined.get(id(each), each) for each in merged)


def _is_sidecar(document: Document) -> bool:
    return document.kind == "WorkloadEntry" and document.origin == ORIGIN


def _place(document: Document, here: Collection[str], port: str) -> tuple[str, str]:
    """Return the host, and the port in this annotation. The host "" is the control plane's machine."""
    return machine_of(document.resource.address, here), document.annotations.get(port, "")


def _behind(instance: Document, sidecar: Document) -> Document:
    own, its = instance.resource, sidecar.resource
    copied = {name: value for name, value in sidecar.annotations.items() if name in _OF_SIDECAR}
    annotations = {**instance.annotations, **copied}
    status = instance.status
    if HEALTH_CHECKED in sidecar.annotations and not status:
        # The sidecar's health check also counts, because it is more precise.
        annotations[HEALTH_CHECKED], status = "true", sidecar.status
    return attrs.evolve(
        instance,
        resource=attrs.evolve(
            own,
            address=its.address,
            ports=Map(dict.fromkeys(own.ports, int(annotations[APP_PORT]))),
            labels=Map({**own.labels, TLS_MODE: "istio"}),
            # A service account is only valid within its namespace.
            serviceAccount=its.serviceAccount if sidecar.namespace == instance.namespace else "",
        ),
        annotations=Map(annotations),
        status=status,
    )


def _closed(instance: Document) -> Document:
    annotations = Map({**instance.annotations, HEALTH_CHECKED: "true"})
    return attrs.evolve(instance, annotations=annotations, status=unhealthy_status(NO_SIDECAR))


# Keeps the sidecars of pods that were not injected. An injected pod has a label that requires mutual TLS.


def keep_pod_sidecars(merged: tuple[Document, ...], history: SidecarHistory) -> tuple[Document, ...]:
    """Return the resources, and the last registration of each pod whose sidecar has stopped.

    The cluster decides whether such a pod gets requests. Callers then try the port of the sidecar, and another pod.
    """
    pods = [each for each in merged if each.kind == "Pod"]
    if not pods:
        return merged
    running: dict[tuple[str, str, str], set[SidecarPorts]] = {}
    for each in filter(_is_sidecar, merged):
        ports = SidecarPorts(int(each.annotations[INBOUND_PORT]), int(each.annotations[APP_PORT]))
        running.setdefault((each.namespace, each.resource.address, each.resource.serviceAccount), set()).add(ports)
    addresses = {address for _, address, _ in running} | {pod.address for pod in history.pods}
    # A cluster without pods may not have responded yet.
    clusters = {each.cluster for each in pods}
    known = {pod: ports for pod, ports in history.pods.items() if pod.cluster not in clusters}
    stopped: list[Document] = []
    for document in pods:
        if _is_plain_pod(document) and str(document.status.get("podIP")) in addresses:
            workload = from_pod(document)
            pod = Pod(document.cluster, document.namespace, document.name, workload.address)
            present = running.get((pod.namespace, pod.address, workload.service_account), set())
            served = {each.application for each in present}
            missing = [each for each in history.pods.get(pod, ()) if each.application not in served]
            if present or missing:
                known[pod] = tuple(sorted((*present, *missing), key=attrs.astuple))
                stopped += _stopped_sidecars(pod, workload.service_account, missing)
    history.learn_pods(known)
    return (*merged, *stopped) if stopped else merged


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


# Connects the resources of all sources: sidecars with their services, groups, instances and pods.


class SidecarMergeCache:
    """The cache for one control plane."""

    def __init__(self, history: SidecarHistory | None = None) -> None:
        self._history = history or SidecarHistory()
        # All mutable state: the earlier results, the other inputs of the last one, and the addresses of its sidecars.
        self._in_groups = IncrementalCache()
        self._behind_sidecars = IncrementalCache()
        self._here: Collection[str] = ()
        self._forgotten = 0
        self._addresses: Collection[str] = ()
        self._machines: Collection[str] = ()
        self._followed = IncrementalResults(self._join, self._mended)

    def of(self, merged: tuple[Document, ...], here: Collection[str]) -> tuple[Document, ...]:
        """Return the resources of a mesh.

        Args:
            merged: The resources of all sources, without duplicates.
            here: See ``join_sidecars``.
        """
        if (self._here, self._forgotten) != (here, self._history.forgotten):
            self._here, self._forgotten = here, self._history.forgotten
            self._followed = IncrementalResults(self._join, self._mended)
        return self._followed.of(merged)

    def _join(self, merged: tuple[Document, ...]) -> tuple[Document, ...]:
        known = join_groups(drop_redeclared_services(merged), self._in_groups)
        joined = keep_pod_sidecars(
            join_sidecars(known, self._here, self._behind_sidecars, self._history), self._history
        )
        self._addresses = {each.resource.address for each in filter(_is_sidecar, joined)}
        closing = tuple(closing_entries(known, list(filter(_is_sidecar, known)), self._here, self._history))
        watched = chain(self._addresses, (each.address for each in self._history.written))
        self._machines = {machine_of(address, self._here) for address in watched}
        return (*joined, *closing) if closing else joined

    def _mended(self, documents: tuple[Document, ...], news: Replaced[Document]) -> tuple[Document, ...] | None:
        """Most resources do not affect others, and are simply replaced."""
        written = (address for each in chain.from_iterable(news) for address in written_addresses(each))
        if any(machine_of(address, self._here) in self._machines for address in written):
            return None
        alone = all(_stands_alone(each, self._addresses) for each in chain.from_iterable(news))
        return replace_objects(documents, news) if alone else None


def _stands_alone(document: Document, sidecar_addresses: Collection[str]) -> bool:
    if _is_plain_pod(document):
        return str(document.status.get("podIP")) not in sidecar_addresses
    if document.kind == "WorkloadEntry":
        return document.origin != ORIGIN and not is_instance(document)
    return document.kind not in ("Service", "ServiceEntry", "WorkloadGroup")
