"""Notices a cluster that was created again, so that its missing objects are not taken for deleted ones.

A cluster has no ID of its own. The UID of the Namespace ``kube-system`` stands for it, because nobody can delete that
namespace. A cluster that is restored from a backup of its etcd keeps the UID, and its content applies at once.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from functools import partial
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.config.documents.source import SourceLost
from meshd.config.kinds.mesh.reader import holds_settings
from meshd.config.kinds.registry import CORE
from meshd.control.autosave import Write, save_json, save_on_change
from meshd.control.sources.kubernetes.cache import Objects, address
from meshd.control.sources.kubernetes.client import FORBIDDEN, MISSING, ApiServer, list_objects
from meshd.control.sources.kubernetes.conversion import is_of_mesh
from meshd.control.sources.kubernetes.kinds import Family, Resource
from meshd.control.state.files import load_state
from meshd.disk import files
from meshd.errors import ConfigError
from meshd.net.clients.service import ServiceError
from meshd.text import first_names
from meshd.units import MIB

SYSTEM_NAMESPACE: Final = Resource(CORE, "v1", "namespaces", "Namespace", fields="metadata.name=kube-system")
"""A list needs no other permission than the watch of all namespaces."""
CONFIG_MAPS: Final = (CORE, "ConfigMap")
MAX_FILE_SIZE: Final = 64 * MIB


@attrs.frozen
class _KnownCluster:
    uid: str
    addresses: tuple[str, ...]
    """The objects that a new cluster must have before it replaces this one."""


async def _fetch_uid(server: ApiServer) -> str:
    """Return "" if the server does not show it. Raises ServiceError."""
    try:
        # With `server.page`, this would count as proof that the server sends the watched types.
        page = await server.exchange("GET", SYSTEM_NAMESPACE.list_path("", 1))
    except ServiceError as error:
        if error.status in (FORBIDDEN, MISSING):
            return ""
        raise
    match page.get("items"):
        case [{"metadata": {"name": "kube-system", "uid": str(uid)}}]:
            return uid
        case _:
            return ""


def _is_expected(family: Family) -> bool:
    """Whether objects of this type return with the same names, unlike pods and their endpoints."""
    group, kind = family
    return family in ((CORE, "Service"), CONFIG_MAPS) or (is_of_mesh(group) and kind != "WorkloadEntry")


async def _find_missing(server: ApiServer, resources: Iterable[Resource], addresses: Collection[str]) -> list[str]:
    present: set[str] = set()
    for resource in resources:
        # An address has the group after a kind that several groups have, such as Gateway.
        if any(f"/{resource.kind}/" in each or f"/{resource.kind}." in each for each in addresses):
            present.update([address(resource, each["metadata"]) async for each in list_objects(server, resource)])
    return sorted(set(addresses) - present)


@attrs.define(eq=False)
class ClusterIdentity:
    """The cluster that the objects of one source come from."""

    objects: Objects
    file: Path | None
    """None: a restart forgets the cluster."""
    _known: _KnownCluster = attrs.field(default=_KnownCluster("", ()), init=False)
    _saved: _KnownCluster | None = attrs.field(default=None, init=False)
    _is_lost: bool = attrs.field(default=False, init=False)
    _changed: trio.Event = attrs.field(factory=trio.Event, init=False)

    async def admit(self, server: ApiServer, resources: Collection[Resource]) -> None:
        """Check a server with these types before its objects are read.

        Raises:
            SourceLost: it is another cluster, and does not have all known objects yet.
            ServiceError, UnreadableState: this cannot be decided.
        """
        if self._saved is None and self.file is not None:
            self._known = self._saved = load_state(self.file, _KnownCluster, MAX_FILE_SIZE) or self._known
        uid = await _fetch_uid(server)
        if self._known.uid not in ("", uid):
            self._is_lost = True
            if missing := await _find_missing(server, resources, self._known.addresses):
                raise SourceLost(self.objects.name, f"the cluster was created again, and lacks {first_names(missing)}")
        self._known, self._is_lost = attrs.evolve(self._known, uid=uid), False

    async def confirm(self, server: ApiServer, *, before_removal: bool = True) -> None:
        """Check that the server still belongs to the admitted cluster.

        Raises:
            ConfigError: it may not. The source must begin again.
            ServiceError: it does not respond.
        """
        uid = await _fetch_uid(server)
        # A server that has just started refuses all requests for some seconds.
        if uid == self._known.uid or not (uid or before_removal):
            return
        if self._known.uid:
            raise ConfigError("the API server may belong to a new cluster")
        self._known = attrs.evolve(self._known, uid=uid)

    def accept_loss(self) -> bool:
        """Admit the new cluster as it is. Return False if there is none."""
        if self._is_lost:
            self._known = _KnownCluster("", ())
        return self._is_lost

    def note_published(self) -> None:
        """Record that the present objects are in force."""
        self._changed.set()

    async def keep(self) -> None:
        """Remember the published objects, until cancelled."""
        await save_on_change(lambda: self._changed, self._prepare_save, "names of a cluster's objects")

    def _prepare_save(self) -> Write:
        self._changed = trio.Event()
        addresses = []
        for family in filter(_is_expected, self.objects.families):
            found = self.objects.addresses(family)
            if family == CONFIG_MAPS:
                found = [each for each in found if holds_settings(each.rpartition("/")[2])]
            addresses += found
        self._known = _KnownCluster(self._known.uid, tuple(sorted(addresses)))
        return partial(self._write, self._known)

    def _write(self, known: _KnownCluster) -> None:
        if self.file is not None and known != self._saved:
            files.make_directory(self.file.parent)
            save_json(self.file, _KnownCluster, known)
            self._saved = known
