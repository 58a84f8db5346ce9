"""Saves the known services of the mesh in a file, so that they are kept over restarts until an operator removes them.

``tombstones.py`` and ``control/sources/sidecars/history.py`` describe the stored facts and the reasons.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import TypeVar

import trio

from meshd.config.documents.source import ListedClusters
from meshd.config.kinds.problems import Level
from meshd.config.model.discovery.endpoints import ServiceKey
from meshd.config.model.discovery.services import Service
from meshd.config.model.findings import LIMIT_REACHED, Finding
from meshd.config.model.hosts import namespace_of, service_aliases
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.document import Document
from meshd.control.autosave import Write, encode_json, save_on_change
from meshd.control.sources.sidecars.history import SavedHistory, SidecarHistory
from meshd.control.sources.tombstones import (
    DeclaredServices,
    KnownService,
    declared_services,
    is_protected,
    undeclared_services,
)
from meshd.control.state.files import load_state
from meshd.control.subscribers import Subscribers
from meshd.disk import files
from meshd.incremental.lists import ListMapper
from meshd.incremental.persistent import changed_keys, concatenate, difference
from meshd.protocol.snapshot.codec import cached_codec
from meshd.units import MIB

T = TypeVar("T")

SIDECARS_FILE = "sidecars.json"
"""The file of the sidecar history."""
CLUSTERS_FILE = "service-clusters.json"
"""The file with the cluster of each known Kubernetes Service."""
MAX_FILE_SIZE = 64 * MIB
MAX_SERVICES = 50_000
"""Equal to the highest number of proxies. Callers would use plain text for a forgotten service, so all services stay
beyond this number, and the sidecars of new ones are refused."""


class ServiceMemory:
    """Remembers services.

    Args:
        path: The file for the services. Its directory exists and is private.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self.on_forgotten: Subscribers[[]] = Subscribers()
        """Called when a service was removed on purpose."""
        self._known: dict[ServiceKey, KnownService] = {}
        self._learned_services: dict[ServiceKey, Service] = {}
        self._learned: tuple[DeclaredServices, Mesh] | None = None
        self._documents: Sequence[Document] = ()
        self._checked: tuple[object, ...] = ()
        self._gone: dict[KnownService, Document] = {}
        self._silent: frozenset[ServiceKey] = frozenset()
        self._clusters: dict[ServiceKey, str] = {}
        self._declared = declared_services(())
        self._json_cache = ListMapper()
        self._changed = trio.Event()
        self.removed: frozenset[str] = frozenset()
        """The hosts of the services that were removed on purpose. They stay closed, but are no problem."""
        self.sidecars = SidecarHistory(self._notify)

    @property
    def gone(self) -> tuple[KnownService, ...]:
        """The services that nothing else declares now, or only silent sidecars, except the ``removed`` ones."""
        return tuple(each for each in self._gone if each.host not in self.removed or each.key in self._silent)

    def gone_hosts(self) -> tuple[str, ...]:
        return tuple(each.host for each in self.gone)

    def set_removed(self, hosts: frozenset[str]) -> None:
        self.removed = hosts
        self.on_forgotten()

    @property
    def findings(self) -> tuple[Finding, ...]:
        """The findings about services and instances that lack their sidecars."""
        gone = (service.finding(silent=service.key in self._silent) for service in self.gone)
        full = (Finding(LIMIT_REACHED, Level.ERROR, problem),) if (problem := self._limit_problem()) else ()
        return (*full, *gone, *self.sidecars.findings)

    def has_service(self, host: str) -> bool:
        """Whether the service of sidecars with this host is remembered."""
        return (host, namespace_of(host)) in self._known

    def refusal_of(self, host: str) -> str:
        """Why no sidecar may register for this service; "" if it may."""
        return "" if self.has_service(host) else self._limit_problem()

    def _limit_problem(self) -> str:
        if max(len(self._known), len(self.sidecars.hosts), len(self.sidecars.written)) < MAX_SERVICES:
            return ""
        return (
            f"the limit of {MAX_SERVICES:,} remembered services is reached, so the sidecars of new services are refused. "
            "Remove old services with `meshd forget SERVICE`"
        )

    def load(self) -> None:
        """Restore the services of the previous process. Raises UnreadableState, and then restores nothing."""
        services = _read(self._path, tuple[KnownService, ...]) or ()
        clusters = _read(self._path.with_name(CLUSTERS_FILE), tuple[tuple[str, str], ...]) or ()
        history = _read(self._path.with_name(SIDECARS_FILE), SavedHistory) or SavedHistory()
        self._known = {service.key: service for service in services}
        self._clusters = {(host, namespace_of(host)): cluster for host, cluster in clusters}
        self.sidecars.restore(history)

    def complete(self, documents: Sequence[Document], listed: ListedClusters = ListedClusters()) -> Sequence[Document]:
        """Return the resources, and one for each known service that none of them declares."""
        removed, added = difference(self._documents, documents)
        self._documents = documents
        old, new = declared_services(removed), declared_services(added)
        if old != new and new.includes(old):
            self._declared |= new
        elif old != new:
            self._declared = declared_services(documents)
        # Each change of the known services creates a new event.
        if self._checked != (self._declared, listed, self._changed):
            self._find_gone(listed)
            self._checked = (self._declared, listed, self._changed)
        tombstones = [document for service, document in self._gone.items() if service.key not in self._silent]
        return concatenate(documents, tombstones) if tombstones else documents

    def _find_gone(self, listed: ListedClusters) -> None:
        before, declared = self._gone, self._declared
        if listed.complete:
            missing = self._clusters.keys() - declared.active
            for key in [key for key in missing if self._clusters[key] in listed.names]:
                self._drop(key)
                self._notify()
        self._gone = {each: before.get(each) or each.document for each in undeclared_services(self._known, declared)}
        self._silent = declared.silent

    def learn(self, mesh: Mesh) -> None:
        """Remember the services of this mesh that callers reach with mutual TLS."""
        before, self._learned = self._learned, (self._declared, mesh)
        keys: Iterable[ServiceKey] = (
            mesh.backends if before is None else sorted(_changed_services(before, self._learned))
        )
        changed = False
        for key in keys:
            host, namespace = key
            services = (each for each in mesh.by_host.get(host, ()) if each.namespace == namespace)
            service = next((each for each in services if is_protected(mesh, each)), None)
            if service is None or self._learned_services.get(key) is service:
                continue
            if key in self._silent:
                # An operator may just have removed it, together with its silent sidecars.
                continue
            self._learned_services[key] = service
            entry = KnownService.of(service)
            if self._known.get(key) != entry:
                self._known[key] = entry
                changed = True
            cluster = self._declared.clusters.get(key)
            # A remembered service keeps the cluster that it came from.
            if key in self._declared.active and self._clusters.get(key) != cluster:
                self._clusters.pop(key, None)
                self._clusters |= {} if cluster is None else {key: cluster}
                changed = True
        if changed:
            self._notify()

    def forget(self, name: str, namespace: str) -> str:
        """Remove a stopped service, by any name that callers in a namespace use for it.

        With the host of a registry's service, its instances need no sidecar any more.

        Returns:
            Its host; "" if the name matches no such service.
        """
        gone = (each.key for each in self._gone if name.lower() in service_aliases(each.host, namespace))
        host, owner = min(gone, key=lambda key: key[1] != namespace, default=("", ""))
        if host:
            self._drop((host, owner))
            self._notify()
        if self.sidecars.forget(host or name.lower()):
            host = host or name.lower()
        if host:
            self.on_forgotten()
        return host

    async def run(self) -> None:
        """Write the file shortly after every change, until cancelled."""
        await save_on_change(lambda: self._changed, self._prepare_save, "known services")

    def _drop(self, key: ServiceKey) -> None:
        self._known.pop(key, None)
        self._clusters.pop(key, None)
        self._learned_services.pop(key, None)
        self._learned, self._checked = None, ()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    def _prepare_save(self) -> Write:
        texts = self._json_cache.map("services", _to_json, tuple(self._known.values()))
        contents = {self._path.name: f"[{', '.join(texts)}]".encode()}
        if self._clusters or self._path.with_name(CLUSTERS_FILE).exists():
            clusters = [(host, cluster) for (host, _), cluster in self._clusters.items()]
            contents[CLUSTERS_FILE] = json.dumps(clusters).encode()
        history, path = self.sidecars.saved, self._path.with_name(SIDECARS_FILE)
        if history != SavedHistory() or path.exists():
            contents[SIDECARS_FILE] = encode_json(SavedHistory, history)
        return partial(files.write_all, self._path.parent, contents)


def _changed_services(before: tuple[DeclaredServices, Mesh], after: tuple[DeclaredServices, Mesh]) -> set[ServiceKey]:
    (old, old_mesh), (new, mesh) = before, after
    keys = set(changed_keys(old_mesh.backends, mesh.backends))
    keys.update((each.host, each.namespace) for side in difference(old_mesh.services, mesh.services) for each in side)
    if old is not new:
        keys.update(old.active ^ new.active, old.silent ^ new.silent)
        keys.update(key for key, _ in old.clusters.items() ^ new.clusters.items())
    return keys


def _to_json(service: KnownService) -> str:
    return json.dumps(cached_codec(KnownService).write(service))


def _read(path: Path, kind: type[T]) -> T | None:
    return load_state(path, kind, MAX_FILE_SIZE, lenient=False)
