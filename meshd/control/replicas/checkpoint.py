"""A copy of the files that each control plane keeps for itself, for control planes that start with an empty disk.

Every control plane derives these files from what it sees, so they need no agreement. One control plane stores its files
at intervals, and a new one begins with them. Each file or directory is one compressed archive, in the keys
``checkpoint/NAME/NUMBER``.
"""

from __future__ import annotations

import contextlib
import io
import logging
import tarfile
import zlib
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path, PurePosixPath
from typing import Final

import attrs
import trio

from meshd.control.replicas.client import KeyValueClient
from meshd.control.replicas.state import Encryption, NoEncryption, StateStore
from meshd.control.state.check import StateCheck
from meshd.control.state.files import list_state
from meshd.control.state.table import KEPT_FILES, Sharing, names_with
from meshd.disk import files
from meshd.errors import ConfigError, MeshdError
from meshd.net.abc import Work
from meshd.units import KIB, SECONDS

log = logging.getLogger(__name__)


PREFIX: Final = "checkpoint/"
ETCD_NAMES: Final = names_with(Sharing.COPIED)
"""What a control plane cannot learn from the running proxies and from etcd. The other files stay on its own disk."""
NAMES: Final = names_with(Sharing.COPIED, Sharing.COPIED_IN_KUBERNETES)
"""The files and directories of the copy in Secrets."""
CHUNK_SIZE: Final = 500 * KIB
MAX_ARCHIVE_SIZE: Final = 6 * CHUNK_SIZE
"""The compressed size of one file or directory. All archives together then fit into the parts of their group."""
SAVE_INTERVAL: Final = 60 * SECONDS
SAVE_RATE: Final = 4 * KIB
"""Bytes per second on average. The next save waits longer after a large one, to spare the cluster's etcd."""
STOP_TIMEOUT: Final = 3 * SECONDS

Stamp = frozenset[tuple[Path, int, int]]


def _stamp(path: Path) -> Stamp:
    found = set()
    for file in _files(path):
        with contextlib.suppress(FileNotFoundError):
            status = file.stat()
            found.add((file, status.st_mtime_ns, status.st_size))
    return frozenset(found)


def _files(path: Path) -> Iterator[Path]:
    if path.is_file():
        yield path
        return
    for child in list_state(path):
        yield from _files(child)


def _pack(state: Path, name: str) -> bytes | None:
    """Return the archive of a file or directory; None if it is too large. Raises OSError if it is unreadable."""
    for _, error in StateCheck(state).find_unreadable(each for each in KEPT_FILES if each.name == name):
        raise error
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w:gz", compresslevel=6, format=tarfile.GNU_FORMAT) as archive:
        for path in _files(state / name):
            with contextlib.suppress(FileNotFoundError):
                data = path.read_bytes()
                member = tarfile.TarInfo(str(path.relative_to(state)))
                member.size = len(data)
                archive.addfile(member, io.BytesIO(data))
            if output.tell() > MAX_ARCHIVE_SIZE:
                return None
    return output.getvalue()


def _unpack(state: Path, name: str, data: bytes) -> None:
    with tarfile.open(fileobj=io.BytesIO(data), mode="r:gz") as archive:
        for member in archive:
            steps, content = PurePosixPath(member.name).parts, archive.extractfile(member) if member.isfile() else None
            if content is not None and steps[:1] == (name,) and ".." not in steps:
                path = state.joinpath(*steps)
                if not path.parent.exists():
                    files.ensure_directory(path.parent)
                files.write_temporary(path, content.read(), flush=False).replace(path)


@attrs.define(eq=False)
class Checkpoint:
    """The copy of one state directory. ``restore`` and ``save`` raise the errors of the client, and OSError."""

    state: Path
    client: KeyValueClient
    work: Work
    names: tuple[str, ...] = NAMES
    prefix: str = PREFIX
    encryption: Encryption | NoEncryption = attrs.field(factory=NoEncryption)
    _saved: dict[str, Stamp] = attrs.field(factory=dict, init=False)
    _too_large: set[str] = attrs.field(factory=set, init=False)

    @classmethod
    def of(cls, state: Path, store: StateStore, work: Work) -> Checkpoint:
        """The copy beside a shared state. Only the state in etcd is encrypted."""
        names = ETCD_NAMES if isinstance(store.encryption, Encryption) else NAMES
        return cls(state, store.client, work, names, store.prefix + PREFIX, store.encryption)

    async def restore(self) -> None:
        """Write the files and directories that the state directory lacks."""
        chunks = sorted((await self.client.get_all(self.prefix)).items())
        for name in self.names:
            data = b"".join(item.value for key, item in chunks if key.startswith(f"{name}/"))
            if data and not (self.state / name).exists():
                try:
                    data = self.encryption.decrypt(PREFIX + name, data)
                    await self.work(partial(_unpack, self.state, name, data))
                except (tarfile.TarError, EOFError, zlib.error, ConfigError) as error:
                    log.warning("a stored file is damaged and is ignored", extra={"file": name, "error": str(error)})
                self._saved[name] = _stamp(self.state / name)

    async def save(self) -> int:
        """Store what has changed. Return the number of bytes."""
        size = 0
        unreadable: OSError | None = None
        for name in self.names:
            try:
                stamp = await self.work(partial(_stamp, self.state / name))
                if stamp == self._saved.get(name, frozenset()):
                    continue
                data = await self.work(partial(_pack, self.state, name))
            except OSError as error:
                # The previous copy of this file stays, and the other files are still stored.
                unreadable = error
                continue
            if data is not None:
                data = self.encryption.encrypt(PREFIX + name, data)
                data = data if len(data) <= MAX_ARCHIVE_SIZE else None
            self._note_size(name, fits=data is not None)
            # An outdated copy is removed, because it could put an old version of a policy into force again.
            keys = [f"{self.prefix}{name}/{number}" for number in range(MAX_ARCHIVE_SIZE // CHUNK_SIZE)]
            chunks = [data[at : at + CHUNK_SIZE] for at in range(0, len(data), CHUNK_SIZE)] if data else []
            await self.client.change((), dict(zip(keys, chunks, strict=False)), keys[len(chunks) :])
            self._saved[name] = stamp
            size += MAX_ARCHIVE_SIZE if data is None else len(data)
        if unreadable is not None:
            raise unreadable
        return size

    def _note_size(self, name: str, *, fits: bool) -> None:
        if fits:
            self._too_large.discard(name)
        elif name not in self._too_large:
            self._too_large.add(name)
            log.warning(
                "a file is too large for the shared state; new control planes start without it",
                extra={"file": str(self.state / name), "compressed_limit": MAX_ARCHIVE_SIZE},
            )

    async def run(self, is_writer: Callable[[], bool], *, at_once: bool = False) -> None:
        """Save at intervals and at the end, while this control plane is the one that does so. Runs until cancelled."""
        try:
            size = await self._try_save() if at_once else 0
            while True:
                await trio.sleep(max(SAVE_INTERVAL, size / SAVE_RATE))
                size = await self._try_save() if is_writer() else 0
        finally:
            if is_writer():
                with trio.move_on_after(STOP_TIMEOUT, shield=True):
                    await self._try_save()

    async def _try_save(self) -> int:
        try:
            return await self.save()
        except (MeshdError, OSError) as error:
            log.warning(
                "the files for new control planes cannot be stored; the control plane retries",
                extra={"error": str(error)},
            )
            return 0
