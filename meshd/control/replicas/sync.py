"""Keeps a state directory equal to the shared state in etcd, from the first copy at the start of a control plane.

An etcd that was restored from an older backup, or that is new, has less data than the control planes. Bans, used
tokens, roots and the authority are then written back from the state directories, so that no banned identity is
accepted again. The log reports this.
"""

from __future__ import annotations

import json
import logging
import secrets
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.certs.x509.roots import split_pem
from meshd.control.audit import unexpired_lines
from meshd.control.ca.bans import Ban
from meshd.control.replicas.changes import ChangeLog, Step
from meshd.control.replicas.lock import FILE
from meshd.control.replicas.state import (
    REPORTS_PREFIX,
    StateFiles,
    StateStore,
    is_protective_file,
    is_used_token_marker,
    needs_no_agreement,
)
from meshd.control.state.files import UnreadableState, load_state
from meshd.control.state.names import SIGNING_ROOT
from meshd.control.subscribers import Subscribers
from meshd.disk import files
from meshd.errors import ConfigError
from meshd.net.clients.service import ServiceError
from meshd.protocol.snapshot.codec import read_json
from meshd.units import SECONDS

log = logging.getLogger(__name__)


RETRY_DELAY: Final = 2 * SECONDS


@attrs.frozen
class SyncMark:
    """The last change that the directory has."""

    mesh: str
    number: int
    id: str
    heard: int = 0
    """The revision of etcd up to which the audit log has all lines."""

    @property
    def step(self) -> Step:
        """The change as a step of the history."""
        return Step(self.number, self.id)

    def write(self, state: Path) -> None:
        """Write the mark into a directory. Raises OSError."""
        files.write(state / FILE, json.dumps(attrs.asdict(self)).encode(), flush=False)


def read_mark(state: Path) -> SyncMark | None:
    """Read the mark of a directory; None if it is not a copy.

    Raises:
        ConfigError: it cannot be read.
    """
    try:
        text = files.read(state / FILE)
        return None if text is None else read_json(text, SyncMark)
    except (OSError, ConfigError) as error:
        raise ConfigError(
            f"the file cannot be read: {error}; remove it to get the shared state again", origin=str(state / FILE)
        ) from error


@attrs.define(eq=False)
class StateCopy:
    """A state directory as a copy of the state in etcd. The replica prevents parallel use.

    All asynchronous methods raise ``ServiceError`` if etcd does not respond, ``ConfigError`` for unusable data, and
    ``OSError``.
    """

    folder: StateFiles
    store: StateStore
    log_path: Path
    wall_clock: Callable[[], float]
    mark: SyncMark | None
    on_change: Subscribers[[frozenset[str]]] = attrs.field(factory=Subscribers, init=False)
    """Called with the files that other control planes have changed."""

    async def catch_up(self) -> int:
        """Read all changes from etcd. Return the revision that they belong to."""
        change_log, revision = await self.store.read_change_log()
        if change_log is None:
            if self.mark is None:
                raise ConfigError(f"there is no state in {self.store.place}")
            log.warning(
                "the state of the mesh is missing in %s; the control plane writes it back from the state directory",
                self.store.place,
            )
            if not await self.initialize():
                # Another control plane was faster, and may not have had all changes.
                change_log, revision = await self.store.read_change_log()
                if change_log is not None:
                    await self._follow(change_log, older=True)
        elif change_log is not self.store.change_log:
            await self._follow(change_log)
        return revision

    async def _follow(self, change_log: ChangeLog, *, older: bool = False) -> None:
        if self.mark is not None and self.mark.mesh not in ("", change_log.mesh):
            raise ConfigError(
                f"{self.store.place} contains the state of another mesh: check the URL in --store, or start with an empty "
                "state directory to use that state"
            )
        known, before = self.mark.step if self.mark is not None else Step(), self.store.change_log
        names = change_log.since(known)
        if older or not change_log.has(known):
            names = None
            await self._restore_protections(change_log)
        elif names is not None and before is not None and before.folder == change_log.folder:
            self.folder.take(await self.store.read(names, change_log))
        else:
            names = None
            await self._take_all(change_log)
        self.store.change_log = change_log
        self.remember()
        self.on_change(frozenset(self.folder.known) if names is None else names)

    async def refresh(self) -> None:
        """Read everything again, because the history does not contain the files that need no agreement.

        No other file can have changed since the last read. If one has, it was changed outside the control planes, and
        is restored.
        """
        change_log = self.store.change_log
        if change_log is not None:
            contents = await self.store.read_all(change_log)
            changed = self.folder.differences()
            self.folder.take_all(
                contents, lambda name, _: name in changed or name not in contents or not needs_no_agreement(name)
            )

    async def _take_all(self, change_log: ChangeLog) -> None:
        contents = await self.store.read_all(change_log)
        self.folder.retry_writes(contents)
        known = dict(self.folder.known)
        # A command has changed these files here, and the change is not in etcd yet. A process that has just started
        # knows no such changes.
        changed = self.folder.differences().keys() if known else frozenset()

        def keep(name: str, _: bytes | None) -> bool:
            return (name in changed and contents.get(name) == known.get(name)) or (
                name not in contents and is_used_token_marker(name, contents)
            )

        self.folder.take_all(contents, keep)

    async def _restore_protections(self, change_log: ChangeLog) -> None:
        """Write back the protecting files after etcd was restored from a backup."""
        contents = await self.store.read_all(change_log)
        credentials = (name for name in contents if name.startswith(("operators/", "tokens/")))
        valid_again = sorted(name for name in credentials if not (self.folder.state / name).exists())
        kept = self.folder.take_all(contents, lambda name, data: data is not None and is_protective_file(name))
        log.warning(
            "%s was restored to an older state; the control plane writes bans, used tokens and roots back from "
            "the state directory",
            self.store.place,
            extra={
                "banned_again": ", ".join(self._banned(kept)) or "nobody",
                "valid_again": ", ".join(valid_again[:20]) or "nothing",
            },
        )

    def _banned(self, names: Iterable[str]) -> list[str]:
        banned = []
        for name in names:
            if name.startswith("bans/"):
                try:
                    ban = load_state(self.folder.state / name, Ban)
                except UnreadableState:
                    ban = None
                banned.append(name if ban is None else ban.name)
        return banned

    async def initialize(self) -> bool:
        """Write the state of the directory to etcd. Return False if etcd already has a state."""
        contents = self.folder.contents()
        mesh = (self.mark.mesh if self.mark is not None else "") or secrets.token_hex(8)
        number = self.mark.number + 1 if self.mark is not None else 1
        if not await self.store.initialize(contents, mesh, number):
            return False
        change_log, _ = await self.store.read_change_log()
        if change_log is None or change_log.mesh != mesh:
            return False
        await self._take_all(change_log)
        self.store.change_log = change_log
        # For the ban of a machine, every control plane must know its valid certificates.
        await self.store.write_lines(unexpired_lines(self.log_path, self.wall_clock()))
        self.remember(self.store.written)
        return True

    async def save(self) -> int:
        """Copy the state from etcd into a directory of its own. Return the number of files."""
        change_log, _ = await self.store.read_change_log()
        if change_log is None:
            raise ConfigError(
                f"there is no state in {self.store.place}: check that --store is the same as for the control planes"
            )
        contents = await self.store.read_all(change_log)
        # No control plane uses this directory.
        self.folder.take_all(
            {name: data for name, data in contents.items() if not name.startswith(REPORTS_PREFIX)}, lambda *_: False
        )
        files.write(self.log_path, b"".join(text for _, text in await self.store.read_log(0)))
        root = self.folder.known.get("ca/root.pem")
        if root is not None:
            files.write(self.folder.state / SIGNING_ROOT, split_pem(root.decode("ascii"))[0].encode("ascii"))
        return len(self.folder.known)

    def remember(self, audit_revision: int | None = None) -> None:
        """Store which changes the directory has. ``audit_revision``: as in ``SyncMark``; None keeps it."""
        change_log = self.store.change_log
        if change_log is not None:
            before = self.mark.heard if self.mark is not None else 0
            mark = SyncMark(
                change_log.mesh,
                change_log.newest.number,
                change_log.newest.id,
                before if audit_revision is None else audit_revision,
            )
            if mark != self.mark:
                mark.write(self.folder.state)
                self.mark = mark


INITIAL_MARK: Final = SyncMark("", 0, "")
"""The mark of a directory whose own authority must not become the authority of the mesh."""
Guard = Callable[[], Awaitable[None]]


async def initialize_copy(
    copy: StateCopy, prepare: Callable[[], None], guard: Guard = trio.lowlevel.checkpoint
) -> None:
    """Write the directory's state to an empty etcd, or read the state from etcd.

    If etcd does not respond or the disk is full, an existing copy is used as it is. The first copy waits for etcd.

    Args:
        copy: The copy, whose directory no other process uses.
        prepare: Creates the first state of a mesh. It is called when there is no state at all.
        guard: Called before ``prepare``. It raises ConfigError if a mesh exists whose state is lost.

    Raises:
        ConfigError: there are two different states, and only an operator can choose one.
    """
    warned = False
    while True:
        try:
            await _try_initialize(copy, prepare, guard)
        except ServiceError as error:
            if copy.mark not in (None, INITIAL_MARK):
                log.warning(
                    "%s does not respond; the control plane starts with its copy of the shared state",
                    copy.store.place,
                    extra={"error": str(error)},
                )
                copy.folder.assume_equal()
                return
            if not warned:
                log.warning(
                    "the control plane waits for the shared state in %s", copy.store.place, extra={"error": str(error)}
                )
            warned = True
            await trio.sleep(RETRY_DELAY)
        except OSError as error:
            if not files.is_disk_full(error) or copy.mark in (None, INITIAL_MARK):
                raise
            log.warning("the copy of the shared state cannot be updated", extra={"error": error.strerror})
            return
        else:
            return


async def _try_initialize(copy: StateCopy, prepare: Callable[[], None], guard: Guard) -> None:
    state = copy.folder.state
    has_state = await copy.store.has_state()
    if copy.mark is None and not (state / SIGNING_ROOT).exists():
        copy.mark = INITIAL_MARK
        INITIAL_MARK.write(state)
    if not has_state and copy.mark == INITIAL_MARK:
        try:
            await guard()
        except ConfigError:
            # Another control plane may have created the mesh a moment ago.
            if not (has_state := await copy.store.has_state()):
                raise
    if not has_state:
        if copy.mark == INITIAL_MARK:
            prepare()
        if await copy.initialize():
            log.info("the state of this directory is now the shared state of the mesh", extra={"directory": str(state)})
            return
    if copy.mark is None:
        raise ConfigError(
            f"this directory and {copy.store.place} both have the state of a mesh: use an empty directory to get the "
            f"state from {copy.store.place}",
            origin=str(state),
        )
    await copy.catch_up()
