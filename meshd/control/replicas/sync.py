"""Keeps a state directory equal to the shared state in etcd, from the first copy at the start of a control plane.

An etcd that was restored from an older backup, or that is new, has less data than the control planes. Bans, used
tokens, roots and the authority are then written back from the state directories, so that no banned identity is
accepted again. The log reports this.
"""

from __future__ import annotations

import fcntl
import json
import logging
import os
import secrets
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.certs import files as certs_files
from meshd.certs.x509.roots import split_pem
from meshd.control.audit import live_lines
from meshd.control.ca.authority import SIGNING_ROOT
from meshd.control.replicas.changes import Past, Step
from meshd.control.replicas.state import MOST_BYTES, REPORTS, EtcdState, Folder, is_used, needs_no_agreement, protects
from meshd.errors import ConfigError
from meshd.net.clients import ServiceError

# The file in a state directory that identifies the mesh whose shared state it contains.

FILE: Final = "replica.json"
LOCK: Final = "replica.lock"


@attrs.frozen
class Mark:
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
        certs_files.write_beside(state / FILE, json.dumps(attrs.asdict(self)).encode(), flush=False).replace(
            state / FILE
        )


def read_mark(state: Path) -> Mark | None:
    """Read the mark of a directory; None if it is not a copy.

    Raises:
        ConfigError: it cannot be read.
    """
    try:
        text = certs_files.read(state / FILE)
        return None if text is None else Mark(**json.loads(text))
    except (OSError, ValueError, TypeError) as error:
        raise ConfigError(
            f"the file cannot be read: {error}; remove it to get the shared state again", origin=str(state / FILE)
        ) from error


def lock(state: Path) -> int | None:
    """Lock a directory's copy until the descriptor is closed. Return None if another process has locked it."""
    descriptor = os.open(state / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(descriptor)
        return None
    return descriptor


def is_kept(state: Path) -> bool:
    """Whether a control plane uses the directory's copy."""
    descriptor = lock(state)
    if descriptor is not None:
        os.close(descriptor)
    return descriptor is None


# Keeps a state directory equal to the state in etcd. It also restores data that etcd has lost.

log = logging.getLogger(__name__)


@attrs.define(eq=False)
class Copy:
    """Created by the replica, which prevents parallel use.

    All asynchronous methods raise ``ServiceError`` if etcd does not respond, ``ConfigError`` for unusable data, and
    ``OSError``.
    """

    folder: Folder
    ledger: EtcdState
    log_path: Path
    wall_clock: Callable[[], float]
    mark: Mark | None
    taken: Callable[[frozenset[str]], None] = lambda _: None
    """Called with the files that other control planes have changed."""

    async def catch_up(self) -> int:
        """Read all changes from etcd. Return the revision that they belong to."""
        past, revision = await self.ledger.read_past()
        if past is None:
            if self.mark is None:
                raise ConfigError("there is no state in etcd")
            log.warning(
                "the state of the mesh is missing in etcd; the control plane writes it back from the state directory"
            )
            if not await self.bring():
                # Another control plane was faster, and may not have had all changes.
                past, revision = await self.ledger.read_past()
                if past is not None:
                    await self._follow(past, older=True)
        elif past is not self.ledger.past:
            await self._follow(past)
        return revision

    async def _follow(self, past: Past, *, older: bool = False) -> None:
        if self.mark is not None and self.mark.mesh not in ("", past.mesh):
            raise ConfigError("etcd contains the state of another mesh: check the URL in --store")
        known, before = self.mark.step if self.mark is not None else Step(), self.ledger.past
        names = past.since(known)
        if older or not past.has(known):
            names = None
            await self._return(past)
        elif names is not None and before is not None and before.folder == past.folder:
            self.folder.take(await self.ledger.read(names, past))
        else:
            names = None
            await self._take_all(past)
        self.ledger.past = past
        self.remember()
        self.taken(frozenset(self.folder.known) if names is None else names)

    async def refresh(self) -> None:
        """Read everything again, because the history does not contain changes of quiet files.

        No other file can have changed since the last read. If one has, it was changed outside the control planes, and
        is restored.
        """
        past = self.ledger.past
        if past is not None:
            files = await self.ledger.read_all(past)
            changed = self.folder.differences()
            self.folder.take_all(
                files, lambda name, _: name in changed or name not in files or not needs_no_agreement(name)
            )

    async def _take_all(self, past: Past) -> None:
        files = await self.ledger.read_all(past)
        known = dict(self.folder.known)
        # A command has changed these files here, and the change is not in etcd yet. A process that has just started
        # knows no such changes.
        changed = self.folder.differences().keys() if known else frozenset()

        def keep(name: str, _: bytes | None) -> bool:
            return (name in changed and files.get(name) == known.get(name)) or (
                name not in files and is_used(name, files)
            )

        self.folder.take_all(files, keep)

    async def _return(self, past: Past) -> None:
        """Write back the protecting files after etcd was restored from a backup."""
        files = await self.ledger.read_all(past)
        back = [name for name in files if name.startswith(("operators/", "tokens/")) and not self._has(name)]
        kept = self.folder.take_all(files, lambda name, data: data is not None and protects(name))
        log.warning(
            "etcd was restored to an older state; the control plane writes bans, used tokens and roots back from "
            "the state directory",
            extra={
                "banned_again": ", ".join(self._banned(kept)) or "nobody",
                "valid_again": ", ".join(sorted(back)[:20]) or "nothing",
            },
        )

    def _has(self, name: str) -> bool:
        return (self.folder.state / name).exists()

    def _banned(self, names: Iterable[str]) -> list[str]:
        found = []
        for name in names:
            if name.startswith("bans/"):
                try:
                    found.append(str(json.loads((self.folder.state / name).read_bytes())["name"]))
                except (OSError, ValueError, TypeError, KeyError):
                    found.append(name)
        return found

    async def bring(self) -> bool:
        """Write the state of the directory to etcd. Return False if etcd already has a state."""
        self.folder.assume_empty()
        files = {name: data for name, data in self.folder.differences().items() if data is not None}
        mesh = (self.mark.mesh if self.mark is not None else "") or secrets.token_hex(8)
        number = self.mark.number + 1 if self.mark is not None else 1
        if not await self.ledger.bring(files, mesh, number):
            return False
        past, _ = await self.ledger.read_past()
        if past is None or past.mesh != mesh:
            return False
        await self._take_all(past)
        self.ledger.past = past
        await self._bring_log()
        self.remember(self.ledger.written)
        return True

    async def save(self) -> int:
        """Copy the state from etcd into a directory of its own. Return the number of files."""
        past, _ = await self.ledger.read_past()
        if past is None:
            raise ConfigError("there is no state in etcd: check that --store is the same as for the control planes")
        files = await self.ledger.read_all(past)
        # No control plane uses this directory.
        self.folder.take_all(
            {name: data for name, data in files.items() if not name.startswith(REPORTS)}, lambda *_: False
        )
        certs_files.write(self.log_path, b"".join(text for _, text in await self.ledger.read_log(0)))
        root = self.folder.known.get("ca/root.pem")
        if root is not None:
            certs_files.write(self.folder.state / SIGNING_ROOT, split_pem(root.decode("ascii"))[0].encode("ascii"))
        return len(self.folder.known)

    async def _bring_log(self) -> None:
        """Write the audit log to etcd.

        For the ban of a machine, every control plane must know its valid certificates.
        """
        lines: list[bytes] = []
        size, last = 0, 0.0
        for line, end in live_lines(self.log_path, self.wall_clock()):
            if size + len(line) > MOST_BYTES:
                await self.ledger.write({}, b"".join(lines), last)
                lines, size, last = [], 0, 0.0
            lines.append(line)
            size, last = size + len(line), max(last, end)
        if lines:
            await self.ledger.write({}, b"".join(lines), last)

    def remember(self, heard: int | None = None) -> None:
        """Store which changes the directory has."""
        past = self.ledger.past
        if past is not None:
            before = self.mark.heard if self.mark is not None else 0
            mark = Mark(past.mesh, past.newest.number, past.newest.id, before if heard is None else heard)
            if mark != self.mark:
                mark.write(self.folder.state)
                self.mark = mark


# Prepares the local copy of the shared state before the control plane opens anything else.

SECONDS: Final = 1.0
PAUSE: Final = 2 * SECONDS
BEGUN: Final = Mark("", 0, "")
"""The mark of a directory whose own authority must not become the authority of the mesh."""


async def begin(copy: Copy, prepare: Callable[[], None]) -> None:
    """Write the directory's state to an empty etcd, or read the state from etcd.

    If etcd does not respond, an existing copy is used as it is. For the first copy this function waits.

    Args:
        copy: The copy, whose directory no other process uses.
        prepare: Creates the first state of a mesh. It is called when there is no state at all.

    Raises:
        ConfigError: there are two different states, and only an operator can choose one.
    """
    told = False
    while True:
        try:
            await _begin(copy, prepare)
        except ServiceError as error:
            if copy.mark not in (None, BEGUN):
                log.warning(
                    "etcd does not respond; the control plane starts with its copy of the shared state",
                    extra={"error": str(error)},
                )
                copy.folder.believe()
                return
            if not told:
                log.warning("the control plane waits for the shared state in etcd", extra={"error": str(error)})
            told = True
            await trio.sleep(PAUSE)
        else:
            return


async def _begin(copy: Copy, prepare: Callable[[], None]) -> None:
    state = copy.folder.state
    past, _ = await copy.ledger.read_past()
    if copy.mark is None and not (state / SIGNING_ROOT).exists():
        copy.mark = BEGUN
        BEGUN.write(state)
    if past is None:
        if copy.mark == BEGUN:
            prepare()
        if await copy.bring():
            log.info("the state of this directory is now the shared state of the mesh", extra={"directory": str(state)})
            return
    if copy.mark is None:
        raise ConfigError(
            "this directory and etcd both have the state of a mesh: use an empty directory to get the state from etcd",
            origin=str(state),
        )
    await copy.catch_up()
