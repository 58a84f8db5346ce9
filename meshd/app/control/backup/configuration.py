"""Reads and writes the whole configuration of a store, as the files of a backup."""

from __future__ import annotations

import os
import tempfile
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path

import attrs
import trio

from meshd.app.control.backup.archive import Files, differences
from meshd.app.control.backup.cluster import ClusterConfiguration
from meshd.app.control.backup.directory import read_directory, read_stable
from meshd.app.control.backup.location import Location
from meshd.app.control.backup.state import check_unused
from meshd.app.control.backup.undo import UndoLog
from meshd.app.control.kubernetes import store as kubernetes
from meshd.app.control.store_url import ETCD_MARK, SHARED_ETCD_MARK, etcd_client, etcd_of, is_etcd
from meshd.app.process.runtime import ProcessDependencies
from meshd.config.documents.files import has_suffix
from meshd.config.yaml.loader import Loader
from meshd.control.store.changes import AnnouncedChange
from meshd.control.store.directory import JOURNAL, WritableDirectory
from meshd.control.store.etcd import MAX_VALUE_SIZE, EtcdStore
from meshd.control.store.layout import Layout
from meshd.control.store.plan import digest_of
from meshd.disk import files
from meshd.errors import ConfigError

Changes = Mapping[str, bytes | None]
"""The new contents of files; None removes one."""


def _inverse(changes: Changes, present: Files) -> tuple[Changes, Files]:
    """The changes that revert these, and the files that they expect."""
    written = {name: text for name, text in changes.items() if text is not None}
    return {name: present.get(name) for name in changes}, written


def _digests(names: Iterable[str], present: Files) -> dict[str, str]:
    return {name: digest_of(present.get(name)) for name in names}


@attrs.frozen
class DirectoryConfiguration:
    """The files of the directories that a control plane reads."""

    layout: Layout
    state: Path
    deps: ProcessDependencies
    unreadable: dict[str, str] = attrs.field(factory=dict, init=False)
    """The paths that the last ``read`` has left out, with the reasons."""

    select = staticmethod(differences)

    @property
    def root(self) -> Path:
        """The directory of ``--store``."""
        return self.layout.root

    @property
    def place(self) -> str:
        """The name in messages."""
        return " and ".join(map(str, self.layout.directories))

    async def read(self) -> Files:
        """A change of several files by `meshd apply` is in the result completely, or not at all."""
        state = self.state.resolve()

        def is_wanted(path: Path) -> bool:
            return path.resolve() != state if os.path.isdir(path) else has_suffix(path)  # noqa: PTH112 - never raises

        async def read_once() -> Files | None:
            self.unreadable.clear()
            contents = {}
            for directory in self.layout.directories:
                unreadable: dict[str, str] = {}
                for path, text in read_directory(directory, is_wanted, unreadable).items():
                    contents[self._name_of(directory, path)] = text
                self.unreadable.update((self._name_of(directory, path), why) for path, why in unreadable.items())
            return None if (self.state / JOURNAL).exists() else contents

        return await read_stable(read_once, self.place)

    def _name_of(self, directory: Path, path: str) -> str:
        return self.layout.name_of(path if directory == self.root else str(directory / path))

    @property
    def is_read_only(self) -> bool:
        """Whether it is on a read-only mount, as in Compose. Its files then come from elsewhere, such as Git."""
        return self.root.exists() and bool(os.statvfs(self.root).f_flag & os.ST_RDONLY)

    async def check_writable(self, changes: Changes) -> list[str]:
        """Raises ConfigError if a directory is in use or read-only. Unlike a cluster, it postpones no file."""
        check_unused(self.root, self.root)
        for directory in sorted({self.layout.directory_of(name) for name in changes}):
            existing = next(path for path in (directory, *directory.absolute().parents) if path.exists())
            if not os.access(existing, os.W_OK, effective_ids=True):
                problem = files.permission_problem(existing)
                raise ConfigError(f"the store cannot be written: {problem}", origin=str(directory))
        return []

    def link_targets(self, changes: Changes) -> dict[str, Path]:
        """The files that are written through a link. Raises NotWritable for a deletion outside the store."""
        directory = WritableDirectory(self.layout, self.state, self.deps.work)
        real = Layout(self.root.resolve(), self.layout.separate and self.layout.separate.resolve())
        targets = {name: directory.file_of(name, text) for name, text in changes.items()}
        return {
            name: file for name, file in targets.items() if file != real.path_of(name) and changes[name] is not None
        }

    async def write(self, changes: Changes, present: Files, undo_log: UndoLog) -> None:
        """Change all files, or on a full disk none."""
        # The container of a control plane has no writable /tmp.
        parent = self.layout.separate and files.ensure_directory(self.layout.separate)
        temporary = tempfile.TemporaryDirectory(prefix=".", dir=parent, ignore_cleanup_errors=True)
        journal = undo_log.cleanup.enter_context(temporary)
        directory = WritableDirectory(self.layout, Path(journal), self.deps.work, is_revertible=True)
        # Any other file may be a link to a changed one, and must stay as it is.
        dangling = map(str, filter(has_suffix, directory.dangling_links()))
        await directory.replace(changes, _digests((*changes, *present, *dangling), present))
        undo_log.cleanup.callback(directory.confirm)
        undo_log.add(directory.revert)


@attrs.frozen
class EtcdConfiguration:
    """The texts of a store in etcd."""

    store: EtcdStore
    place: str = "etcd"

    select = staticmethod(differences)

    async def read(self) -> Files:
        """The texts that the head names."""

        async def read_once() -> Files | None:
            await self.store.catch_up()
            texts = {name: self.store.read_text(name) for name in self.store.shared.digests}
            found = {name: text for name, text in texts.items() if text is not None}
            return found if len(found) == len(texts) else None

        return await read_stable(read_once, self.place)

    def is_lost(self, directory: Path, state: Files) -> bool:
        """Whether a local or shared state records a configuration here, and now there is none."""
        marks = (files.read(directory / ETCD_MARK), state.get(SHARED_ETCD_MARK))
        return not self.store.has_head and self.store.prefix.encode() in marks

    async def check_writable(self, changes: Changes) -> list[str]:
        """Raises ConfigError if a file is too large. Unlike a cluster, etcd postpones no file."""
        for name, text in changes.items():
            if len(text or b"") > MAX_VALUE_SIZE:
                raise ConfigError(f"{name} is larger than {MAX_VALUE_SIZE} bytes, the limit of etcd: use a directory")
        return []

    async def write(self, changes: Changes, present: Files, undo_log: UndoLog) -> None:
        """Make one change, which `meshd history` shows."""
        await self._replace(changes, present)
        undo_log.add(partial(self._replace, *_inverse(changes, present)))

    async def _replace(self, changes: Changes, present: Files) -> None:
        texts = {name: digest_of(text) for name, text in changes.items()}
        self.store.announce(AnnouncedChange("owner", "restore", texts, _digests(changes, present)))
        await self.store.replace(changes, _digests(changes, present))


Configuration = DirectoryConfiguration | EtcdConfiguration | ClusterConfiguration


@asynccontextmanager
async def open_configuration(
    location: Location, state: Path, deps: ProcessDependencies
) -> AsyncIterator[Configuration]:
    """The configuration of a location. ``state`` is the state directory of its control plane.

    Raises:
        ConfigError: the URL is not valid.
        ServiceError: etcd does not respond.
    """
    if location.is_directory:
        yield DirectoryConfiguration(Layout(location.store, location.applied), state, deps)
    elif is_etcd(location.store):
        etcd = etcd_of(location.store)
        loader = Loader(without_certificate=None)
        store = EtcdStore(lambda: etcd_client(etcd, deps), etcd.prefix, deps.wall_clock, loader=loader)
        # If etcd fails, the command ends.
        async with trio.open_nursery() as store_nursery:
            store_nursery.start_soon(store.run, lambda _: None)
            yield EtcdConfiguration(store)
            store_nursery.cancel_scope.cancel()
    else:
        named = str(location.store).removeprefix(kubernetes.SCHEME)
        kubernetes.read_service(named, os.environ)
        with closing(kubernetes.server_for_url(named, deps)) as server:
            yield ClusterConfiguration(server)
