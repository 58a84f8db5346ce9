"""Saves the known services of the mesh in a file, so that they are kept over restarts until an operator removes them.

``tombstones.py`` and ``control/sources/sidecars/history.py`` describe the stored facts and the reasons.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import TypeVar

import trio

from meshd.certs import files
from meshd.config.documents.source import ListedClusters
from meshd.config.kinds.problems import Level
from meshd.config.model.discovery.services import Service
from meshd.config.model.findings import LIMIT_REACHED, Finding
from meshd.config.model.hosts import service_aliases
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.document import Document
from meshd.control.autosave import load_json, save_json, save_on_change
from meshd.control.sources.sidecars.history import SavedHistory, SidecarHistory
from meshd.control.sources.tombstones import (
    DeclaredHosts,
    KnownService,
    declared_hosts,
    is_protected,
    undeclared_services,
)
from meshd.incremental.lists import ListMapper
from meshd.incremental.persistent import changed_keys, concatenate, difference
from meshd.protocol.snapshot.codec import cached_codec
from meshd.units import MIB

T = TypeVar("T")

SIDECARS_FILE = "sidecars.json"
"""The file of the sidecar history. It is a separate file, because older releases reject unknown fields."""
CLUSTERS_FILE = "service-clusters.json"
"""The file with the cluster of each known Kubernetes Service. It is separate for the same reason."""
MAX_FILE_SIZE = 64 * MIB
MAX_SERVICES = 50_000
"""Equal to the highest number of proxies. Callers would use plain text for a forgotten service, so all services stay
beyond this number, and the sidecars of new ones are refused."""


class ServiceMemory:
    """Remembers services.

    Args:
        path: The file for the services. Its directory exists and is private.
        on_forgotten: Called when an operator has removed a service.
    """

    def __init__(self, path: Path, on_forgotten: Callable[[], None] = lambda: None) -> None:
        self._path = path
        self._on_forgotten = on_forgotten
        self._known: dict[str, KnownService] = {}
        self._learned_services: dict[str, Service] = {}
        self._learned: tuple[DeclaredHosts, Mesh] | None = None
        self._documents: Sequence[Document] = ()
        self._checked: tuple[object, ...] = ()
        self._gone: dict[KnownService, Document] = {}
        self._silent: frozenset[str] = frozenset()
        self._clusters: dict[str, str] = {}
        self._hosts = DeclaredHosts()
        self._json_cache = ListMapper()
        self._changed = trio.Event()
        self.sidecars = SidecarHistory(self._notify)

    @property
    def gone(self) -> tuple[KnownService, ...]:
        """The services that nothing else declares now, or only silent sidecars."""
        return tuple(self._gone)

    @property
    def findings(self) -> tuple[Finding, ...]:
        """The findings about services and instances that lack their sidecars."""
        gone = (service.finding(silent=service.host in self._silent) for service in self._gone)
        full = (Finding(LIMIT_REACHED, Level.ERROR, problem),) if (problem := self._limit_problem()) else ()
        return (*full, *gone, *self.sidecars.findings)

    def refusal_of(self, host: str) -> str:
        """Why no sidecar may register for this service; "" if it may."""
        return "" if host in self._known else self._limit_problem()

    def _limit_problem(self) -> str:
        if max(len(self._known), len(self.sidecars.hosts), len(self.sidecars.written)) < MAX_SERVICES:
            return ""
        return (
            f"the limit of {MAX_SERVICES:,} remembered services is reached, so the sidecars of new services are refused. "
            "Remove old services with `meshd forget SERVICE`"
        )

    def load(self) -> None:
        """Restore the services of the previous process."""
        self._known = {service.host: service for service in _read(self._path, tuple[KnownService, ...]) or ()}
        self._clusters = dict(_read(self._path.with_name(CLUSTERS_FILE), tuple[tuple[str, str], ...]) or ())
        self.sidecars.restore(_read(self._path.with_name(SIDECARS_FILE), SavedHistory) or SavedHistory())

    def complete(self, documents: Sequence[Document], listed: ListedClusters = ListedClusters()) -> Sequence[Document]:
        """Return the resources, and one for each known service that none of them declares."""
        removed, added = difference(self._documents, documents)
        self._documents = documents
        old, new, hosts = declared_hosts(removed), declared_hosts(added), self._hosts
        if old != new and old == DeclaredHosts():
            self._hosts = DeclaredHosts(
                hosts.active | new.active, hosts.silent | new.silent, {**hosts.clusters, **new.clusters}
            )
        elif old != new:
            self._hosts = declared_hosts(documents)
        # Each change of the known services creates a new event.
        if self._checked != (self._hosts, listed, self._changed):
            self._find_gone(listed)
            self._checked = (self._hosts, listed, self._changed)
        tombstones = [document for service, document in self._gone.items() if service.host not in self._silent]
        return concatenate(documents, tombstones) if tombstones else documents

    def _find_gone(self, listed: ListedClusters) -> None:
        before, declared = self._gone, self._hosts
        if listed.complete:
            missing = self._clusters.keys() - declared.active
            for host in [host for host in missing if self._clusters[host] in listed.names]:
                self._drop(host)
                self._notify()
        self._gone = {
            each: before.get(each) or each.document for each in undeclared_services(self._known, declared.active)
        }
        self._silent = declared.silent

    def learn(self, mesh: Mesh) -> None:
        """Remember the services of this mesh that callers reach with mutual TLS."""
        before, self._learned = self._learned, (self._hosts, mesh)
        hosts: Iterable[str] = mesh.by_host
        if before is not None:
            hosts = sorted(filter(mesh.by_host.__contains__, _changed_hosts(before, self._learned)))
        changed = False
        for services in map(mesh.by_host.__getitem__, hosts):
            # If several services have the same host, always remember the same one.
            is_shared = len(services) > 1
            service = (
                next((each for each in services if is_protected(mesh, each)), services[0]) if is_shared else services[0]
            )
            if self._learned_services.get(service.host) is service or not is_protected(mesh, service):
                continue
            if service.host in self._silent:
                # An operator may just have removed it, together with its silent sidecars.
                continue
            self._learned_services[service.host] = service
            entry = KnownService.of(service)
            if self._known.get(service.host) != entry:
                self._known[service.host] = entry
                changed = True
            cluster = self._hosts.clusters.get(service.host)
            # A remembered service keeps the cluster that it came from.
            if service.host in self._hosts.active and self._clusters.get(service.host) != cluster:
                self._clusters.pop(service.host, None)
                self._clusters |= {} if cluster is None else {service.host: cluster}
                changed = True
        if changed:
            self._notify()

    def forget(self, name: str, namespace: str) -> str:
        """Remove a stopped service, by any name that callers in a namespace use for it.

        With the host of a registry's service, its instances need no sidecar any more.

        Returns:
            Its host; "" if the name matches no such service.
        """
        gone = (each.host for each in self._gone if name.lower() in service_aliases(each.host, namespace))
        host = next(gone, "")
        if host:
            self._drop(host)
            self._notify()
        if self.sidecars.forget(host or name.lower()):
            host = host or name.lower()
        if host:
            self._on_forgotten()
        return host

    async def run(self) -> None:
        """Write the file shortly after every change, until cancelled."""
        await save_on_change(lambda: self._changed, self._save, "known services")

    def _drop(self, host: str) -> None:
        self._known.pop(host, None)
        self._clusters.pop(host, None)
        self._learned_services.pop(host, None)
        self._learned, self._checked = None, ()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    def _save(self) -> None:
        texts = self._json_cache.map("services", _to_json, tuple(self._known.values()))
        files.write(self._path, f"[{', '.join(texts)}]".encode())
        if self._clusters or self._path.with_name(CLUSTERS_FILE).exists():
            files.write(self._path.with_name(CLUSTERS_FILE), json.dumps(list(self._clusters.items())).encode())
        history, path = self.sidecars.saved, self._path.with_name(SIDECARS_FILE)
        if history != SavedHistory() or path.exists():
            save_json(path, SavedHistory, history)


def _changed_hosts(before: tuple[DeclaredHosts, Mesh], after: tuple[DeclaredHosts, Mesh]) -> set[str]:
    (old, old_mesh), (new, mesh) = before, after
    hosts = {host for host, _ in changed_keys(old_mesh.backends, mesh.backends)}
    hosts.update(each.host for side in difference(old_mesh.services, mesh.services) for each in side)
    if old is not new:
        hosts.update(old.active ^ new.active, old.silent ^ new.silent)
        hosts.update(host for host, _ in old.clusters.items() ^ new.clusters.items())
    return hosts


def _to_json(service: KnownService) -> str:
    return json.dumps(cached_codec(KnownService).write(service))


def _read(path: Path, kind: type[T]) -> T | None:
    warning = (
        "the stored services cannot be read: calls to services that were removed since then may be sent in plain text"
    )
    return load_json(path, kind, MAX_FILE_SIZE, warning, lenient=False)
