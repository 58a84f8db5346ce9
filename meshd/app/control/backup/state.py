"""Reads and writes the whole state of a control plane: in a directory, in etcd, or in Secrets."""

from __future__ import annotations

import os
import secrets
import shutil
import tempfile
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path
from types import MappingProxyType
from typing import Final, NamedTuple

import attrs
import trio

from meshd.app.control.backup.archive import Backup, Files, differences
from meshd.app.control.backup.cluster import create_namespace, running_control_planes
from meshd.app.control.backup.directory import read_directory, read_stable
from meshd.app.control.backup.location import Location, write_location
from meshd.app.control.backup.undo import UndoLog
from meshd.app.control.preflight import LOCK_FILE, is_locked
from meshd.app.control.replication import open_shared_state
from meshd.app.process.runtime import ProcessDependencies
from meshd.control import discovery
from meshd.control.audit import unexpired_lines
from meshd.control.kubernetes.admission.service_name import ServiceAddress
from meshd.control.quotas.counters import QUOTAS_FILE
from meshd.control.replicas import sync
from meshd.control.replicas.changes import ChangeLog
from meshd.control.replicas.checkpoint import Checkpoint
from meshd.control.replicas.kubernetes.client import SecretClient
from meshd.control.replicas.state import REPORTS_PREFIX, is_shared_name
from meshd.control.state.check import StateCheck, repair_hint
from meshd.control.state.names import AUDIT_LOG, SIGNING_ROOT
from meshd.control.state.table import KEPT_FILES, InBackup, find_state_file, names_with
from meshd.disk import files
from meshd.errors import ConfigError, MeshdError

IN_USE: Final = "a control plane uses this directory: stop it first"
RECORD_PREFIXES: Final = ("log/", "used/", "checkpoint/")
"""The keys of a shared state beside its files."""
APPENDED_FILES: Final = (AUDIT_LOG, QUOTAS_FILE)
"""All other files are replaced atomically."""


class StateContent(NamedTuple):
    """The files of a state, and its ID if control planes share it."""

    files: Files
    mesh: str = ""
    problems: Mapping[str, str] = MappingProxyType({})
    """The files and directories that cannot be read or parsed, each with the reason and the fix."""


def _read_state(directory: Path, problems: dict[str, str]) -> Files:
    left_out = names_with(InBackup.LEFT_OUT)
    unreadable: dict[str, str] = {}
    contents = read_directory(directory, lambda path: path.parent != directory or path.name not in left_out, unreadable)
    if reason := unreadable.get("."):
        raise ConfigError(f"the state cannot be read: {reason}", origin=str(directory))
    problems.clear()
    for name, reason in unreadable.items():
        problems[name] = f"{directory / name} is unreadable: {reason}; {repair_hint(find_state_file(name))}"
    return {name: _complete_lines(data) if name in APPENDED_FILES else data for name, data in contents.items()}


def _find_problems(directory: Path) -> dict[str, str]:
    kept = (each for each in KEPT_FILES if each.backup is InBackup.RESTORED)
    return {
        str(error.path.relative_to(directory)): f"{error}; {repair_hint(state_file)}"
        for state_file, error in StateCheck(directory).find_unreadable(kept)
    }


def _complete_lines(data: bytes) -> bytes:
    """A process may be in the middle of the last line."""
    return data[: data.rfind(b"\n") + 1]


def _is_compared(name: str) -> bool:
    """Whether a file must fit the others. Each new certificate changes ``in-use``."""
    return name == SIGNING_ROOT or (is_shared_name(name) and not name.startswith("in-use/"))


@attrs.frozen
class DirectoryState:
    """The state in a directory."""

    directory: Path
    location: Location

    @property
    def place(self) -> str:
        """The name in messages."""
        return str(self.directory)

    async def read(self) -> StateContent:
        """There are no files if no control plane has got a CA here."""
        problems: dict[str, str] = {}

        async def read_once() -> Files:
            return _read_state(self.directory, problems)

        state = await read_stable(read_once, self.place, _is_compared)
        problems |= _find_problems(self.directory)
        return StateContent(state if any(map(_is_compared, state)) else {}, problems=problems)

    async def check_writable(self) -> None:
        """Raises ConfigError if a control plane uses the directory, or if it cannot be replaced."""
        check_unused(self.directory, self.directory / LOCK_FILE)
        if self._is_used_without_lock():
            raise ConfigError(IN_USE, origin=self.place)
        if await trio.Path(self.directory).is_mount():
            raise ConfigError("is a mount point: restore into a directory below it, with --state", origin=self.place)

    def _is_used_without_lock(self) -> bool:
        """Whether a control plane runs whose lock file was deleted with the directory."""
        running = discovery.find_running(os.environ)
        if running is not None and running.state:
            return Path(running.state).resolve() == self.directory.resolve()
        store = self.location.store
        return (
            self.location.is_directory
            and not (self.directory / LOCK_FILE).exists()
            and store.exists()
            and is_locked(store)
        )

    async def write(self, backup: Backup, suffix: str, _undo_log: UndoLog) -> str:
        """Replace the directory in one step. Return the new name of the old one; "" if there was none."""
        return self._replace(backup, suffix)

    def _replace(self, backup: Backup, suffix: str) -> str:
        directory = self.directory.resolve()
        directory.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        staged, old = Path(tempfile.mkdtemp(prefix=".restore-", dir=directory.parent)), ""
        try:
            files.write_tree(staged, backup.state)
            write_location(staged, self.location)
            if directory.exists() and any(directory.iterdir()):
                old = str(directory.rename(directory.with_name(f"{directory.name}.{suffix}")))
            staged.rename(directory)
        except OSError:
            if old:
                Path(old).rename(directory)
            raise
        finally:
            shutil.rmtree(staged, ignore_errors=True)
        files.flush_directory(directory.parent)
        return old


def check_unused(directory: Path, lock: Path) -> None:
    """Raises ConfigError if a control plane has the lock of a directory."""
    if lock.exists() and is_locked(lock):
        raise ConfigError(IN_USE, origin=str(directory))


@attrs.frozen
class RemoteState:
    """The state in etcd or in Secrets. All methods raise ServiceError if the server does not respond."""

    store: Path
    key: Path | ServiceAddress
    deps: ProcessDependencies

    @property
    def place(self) -> str:
        """The name in messages."""
        return f"the Secret {self.key.namespace}/{self.key.name}" if isinstance(self.key, ServiceAddress) else "etcd"

    @asynccontextmanager
    async def _open(self) -> AsyncIterator[sync.StateCopy]:
        with (
            tempfile.TemporaryDirectory(prefix="meshd-state-") as directory,
            closing(await open_shared_state(self.store, self.key, Path(directory), self.deps)) as shared,
        ):
            yield shared.copy

    async def read(self) -> StateContent:
        """The files and the ID are empty if there is no state."""
        mesh = ""
        problems: dict[str, str] = {}

        async def read_once() -> Files:
            nonlocal mesh
            async with self._open() as copy:
                change_log, _ = await copy.store.read_change_log()
                if change_log is None:
                    return {}
                mesh = change_log.mesh
                await copy.save()
                await Checkpoint.of(copy.folder.state, copy.store, self.deps.work).restore()
                state = _read_state(copy.folder.state, problems)
                problems.update(_find_problems(copy.folder.state))
                return state

        return StateContent(await read_stable(read_once, self.place, _is_compared), mesh, problems)

    async def check_writable(self) -> None:
        """Raises ConfigError if control planes use the state, because they would write their own one back."""
        async with self._open() as copy:
            change_log, _ = await copy.store.read_change_log()
            if change_log is None:
                return
            if isinstance(client := copy.store.client, SecretClient):
                # Without a running control plane, nothing removes the reports of stopped ones.
                names = await running_control_planes(client.server, client.namespace)
            else:
                names = [name for name in await copy.store.read_all(change_log) if name.startswith(REPORTS_PREFIX)]
        if names:
            raise ConfigError(f"control planes use the state in {self.place}: stop all of them, and wait a minute")

    async def write(self, backup: Backup, _suffix: str, undo_log: UndoLog) -> str:
        """Replace the state. Return "", because the old one has no new name.

        The files with the CA come last, and in one step, because a waiting control plane uses them at once.
        """
        async with self._open() as copy:
            store, mesh = copy.store, backup.mesh or secrets.token_hex(8)
            files.write_tree(copy.folder.state, backup.state)
            if isinstance(store.client, SecretClient):
                await create_namespace(store.client.server, {"metadata": {"name": store.client.namespace}})
            (replaced, _), before = await store.read_change_log(), await store.read_keys()
            undo_log.add(partial(self._put_back, replaced, before))
            await store.write_keys({name: None for name in before if name.startswith(RECORD_PREFIXES)})
            await store.put_lines(unexpired_lines(copy.log_path, self.deps.wall_clock()))
            await Checkpoint.of(copy.folder.state, store, self.deps.work).save()
            # With a lower number, control planes would assume a loss, and write their own CA and bans back.
            number = replaced.newest.number + 1 if replaced is not None and replaced.mesh == mesh else 1
            try:
                is_written = await store.initialize(copy.folder.contents(), mesh, number, replaced)
            except MeshdError:
                # Perhaps only the response is lost, or the removal of the old files has failed.
                change_log, _ = await store.read_change_log()
                if change_log is None or change_log == replaced:
                    raise
                is_written = change_log.mesh == mesh
            if not is_written:
                raise ConfigError(f"a control plane wrote its own state to {self.place} at the same time")
        return ""

    async def _put_back(self, change_log: ChangeLog | None, keys: Files) -> None:
        async with self._open() as copy:
            if (await copy.store.read_change_log())[0] != change_log:
                raise ConfigError(f"{self.place} has a new state, which needs its policies")
            await copy.store.write_keys(differences(keys, await copy.store.read_keys()))


def open_state(location: Location, directory: Path, deps: ProcessDependencies) -> DirectoryState | RemoteState:
    """The state of a location. ``directory`` has it if it is not shared."""
    if location.key is None:
        return DirectoryState(directory, location)
    return RemoteState(location.store, location.key, deps)
