"""Keeps the shared state and the directory of a control plane that does not share its state equal, in both directions.

The first direction moves a mesh from a volume into the cluster, while its old control plane still runs. The second
direction keeps the volume current, so that a rollback to that control plane loses no ban and no new CA.

The directory does not become a copy (``sync.py``), because the old control plane would refuse it. A file in the
directory has the hashes of the last common state. They show which side has changed a file, also after a rollback.
"""

from __future__ import annotations

import hashlib
import json
import logging
import secrets
from collections.abc import Callable, Mapping
from contextlib import closing
from pathlib import Path
from typing import Final

import attrs

from meshd.control.audit import AuditLog, certificate_expiry, unexpired_lines
from meshd.control.replicas.changes import ChangeLog
from meshd.control.replicas.state import REPORTS_PREFIX, StateFiles, StateStore
from meshd.control.state.files import parse_object, read_state
from meshd.control.state.names import AUDIT_LOG, SIGNING_ROOT
from meshd.disk import files
from meshd.errors import ConfigError

log = logging.getLogger(__name__)


BASE_FILE: Final = "mirror.json"
REPLACED_DIRECTORY: Final = "replaced"
"""The directory for overwritten files. They may contain the only copy of a key."""
MAX_BASE_SIZE: Final = 64 * 1024 * 1024

Files = Mapping[str, bytes]


def _hash(data: bytes | None) -> str | None:
    return None if data is None else hashlib.sha256(data).hexdigest()


@attrs.frozen
class Merge:
    """The changes that make both sides equal. None removes a file."""

    to_store: Mapping[str, bytes | None]
    to_directory: Mapping[str, bytes | None]
    replaced: Files
    """The files of the directory that are overwritten, and that the store may never have had."""


def merge(base: Mapping[str, str], directory: Files, store: Files) -> Merge:
    """Compare both sides with the hashes of their last common state."""
    different = [name for name in {*directory, *store} if directory.get(name) != store.get(name)]
    in_directory = {name for name in different if _hash(directory.get(name)) != base.get(name)}
    in_store = {name for name in different if _hash(store.get(name)) != base.get(name)}
    # A key and its certificate must come from the same side.
    for prefix in ("ca/", "next-ca/"):
        if any(name.startswith(prefix) for name in in_store):
            in_store.update(name for name in different if name.startswith(prefix))
    # A damaged directory must not remove the CA of the mesh.
    in_store.update(name for name in ("ca/key.pem", "ca/root.pem") if name in different and name not in directory)
    to_store = {name: directory.get(name) for name in in_directory - in_store}
    for name in in_directory & in_store:
        if name.startswith("bans/") and name not in store:
            to_store[name] = directory[name]
    to_directory = {name: store.get(name) for name in in_store - to_store.keys()}
    # The store may have been restored from a backup that is older than the key in the directory.
    irreplaceable = (in_directory | {"ca/key.pem", "ca/root.pem"}) & directory.keys()
    replaced = {name: directory[name] for name in irreplaceable & to_directory.keys()}
    return Merge(to_store, to_directory, replaced)


def _without_reports(contents: Mapping[str, bytes | None]) -> dict[str, bytes]:
    return {name: data for name, data in contents.items() if data is not None and not name.startswith(REPORTS_PREFIX)}


def _root_files(contents: Files) -> set[str]:
    return {name for name in contents if name.startswith("roots/") and name.lower().endswith(".pem")}


@attrs.define(eq=False)
class Mirror:
    """One directory and one store."""

    state: Path
    store: StateStore
    wall_clock: Callable[[], float]
    _lines: set[bytes] = attrs.field(factory=set, init=False)
    """The certificates that both audit logs have."""
    _log_size: int = attrs.field(default=-1, init=False)
    _revision: int = attrs.field(default=0, init=False)
    _folder: StateFiles | None = attrs.field(default=None, init=False)
    """The directory at the last complete round."""

    async def synchronize(self) -> bool:
        """Make both sides equal. Return False if a control plane has changed the store in the meantime.

        Raises:
            ServiceError: the store does not respond.
            ConfigError: both sides belong to different meshes, or neither has a CA.
            OSError, AuditWriteError: the directory cannot be used.
        """
        change_log, revision = await self.store.read_change_log()
        is_quiet = self._folder is not None and not self._folder.may_have_changed()
        if (
            is_quiet
            and change_log is self.store.change_log
            and revision == self._revision
            and self._size_of_log() == self._log_size
        ):
            return True
        folder, self._folder = StateFiles(self.state, flush=True), None
        if change_log is None:
            await self._initialize(folder.contents())
            return False
        self.store.change_log = change_log
        stored = _without_reports(await self.store.read_all(change_log))
        local = _without_reports(folder.differences())
        base = self._read_base(change_log, local, stored)
        # An unreadable file is not a deleted one. Both sides keep their version until it can be compared.
        postponed = {name: base[name] for name in folder.skipped if name in base}
        stored = {name: data for name, data in stored.items() if name not in folder.skipped}
        changes = merge(base, local, stored)
        self._save_replaced(changes.replaced)
        folder.take(changes.to_directory)
        if changes.to_store and not await self.store.write(changes.to_store, b"", 0.0):
            return False
        common = {name: _hash(data) for name, data in _without_reports({**stored, **changes.to_store}).items()}
        common |= postponed
        if common != base:
            files.write(self.state / BASE_FILE, json.dumps({"mesh": change_log.mesh, "files": common}).encode())
        if not await self._exchange_certificates(revision):
            return False
        if not folder.skipped:
            self._folder = folder
        return True

    def _size_of_log(self) -> int:
        path = self.state / AUDIT_LOG
        return path.stat().st_size if path.exists() else 0

    async def _initialize(self, local: Files) -> None:
        if not (self.state / SIGNING_ROOT).exists() and "ca/key.pem" not in local:
            raise ConfigError("the directory has no state of a control plane", origin=str(self.state))
        mesh = self._read_file().get("mesh") or secrets.token_hex(8)
        if await self.store.initialize(local, str(mesh), 1):
            log.info("the state of the directory is now in %s", self.store.place, extra={"files": len(local)})
        self._lines, self._log_size, self._revision = set(), -1, 0

    def _read_file(self) -> dict[str, object]:
        return read_state(self.state / BASE_FILE, parse_object, MAX_BASE_SIZE) or {}

    def _read_base(self, change_log: ChangeLog, local: Files, stored: Files) -> dict[str, str]:
        found = self._read_file()
        if found.get("mesh") == change_log.mesh and isinstance(base := found.get("files"), dict) and _root_files(local):
            return base
        if _root_files(local) and _root_files(local).isdisjoint(_root_files(stored)):
            raise ConfigError(
                f"the directory and {self.store.place} have the CAs of different meshes, so both stay unchanged: "
                "delete the one that your proxies do not use",
                origin=str(self.state),
            )
        return {}

    def _save_replaced(self, replaced: Files) -> None:
        for name, data in replaced.items():
            if not name.startswith("in-use/"):
                path = (
                    files.ensure_directory(self.state / REPLACED_DIRECTORY)
                    / f"{name.replace('/', '-')}.{_hash(data):.8}"
                )
                files.write(path, data)
                log.warning("a file is replaced by its shared version", extra={"old_version": str(path)})

    async def _exchange_certificates(self, revision: int) -> bool:
        """Give both audit logs all valid certificates, because a ban finds the certificates of a machine there."""
        path, now = self.state / AUDIT_LOG, self.wall_clock()
        size = self._size_of_log()
        local = dict(unexpired_lines(path, now)) if size != self._log_size else {}
        chunks = await self.store.read_log(self._revision if self._revision <= revision else 0)
        stored = {line: certificate_expiry(line) for _, text in chunks for line in text.splitlines(keepends=True)}
        if not await self.store.write_lines(
            (line, end) for line, end in local.items() if line not in stored and line not in self._lines
        ):
            return False
        missing = b"".join(
            line for line, end in stored.items() if end > now and line not in local and line not in self._lines
        )
        if missing:
            with closing(AuditLog(path, self.wall_clock)) as audit:
                audit.append(missing)
        if local or stored:
            self._lines = {line for line in (*self._lines, *local, *stored) if certificate_expiry(line) > now}
        self._log_size, self._revision = size + len(missing), revision
        return True
