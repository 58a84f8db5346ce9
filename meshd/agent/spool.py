"""Holds the packs of a process in a temporary file, so that services which it never calls need no memory.

The file has no name. So no other process can change or remove it, also during a hot restart, and the system frees it
when this process ends. A pack stays readable as long as any configuration uses it. If the file cannot be written, packs
stay in memory. The copies for the next start are separate files (``poller.py``).
"""

from __future__ import annotations

import logging
import os
import weakref
from collections.abc import Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Final

from meshd.disk.deadlines import DISKS
from meshd.errors import ConfigError
from meshd.net.writes import release_file
from meshd.protocol.snapshot.catalog import Catalog, PackedSnapshot
from meshd.protocol.snapshot.codec import Codecs
from meshd.protocol.snapshot.merkle import Limits
from meshd.protocol.snapshot.packs import Pack, digest_of, digests_of
from meshd.protocol.snapshot.root import Snapshot
from meshd.units import MIB

log = logging.getLogger(__name__)

MAX_UNUSED_SIZE: Final = 1 * MIB
"""A file is replaced when it is this much larger than twice the packs in use."""
MAX_TOTAL_SIZE: Final = Limits().total_size
"""Maximum bytes of the compressed packs of one process. Those of 10,000 services have about 5 MiB."""


class _File:
    """A file that only grows. It is closed when no pack refers to it."""

    def __init__(self, directory: Path) -> None:
        path = directory / f".spool-{os.urandom(8).hex()}"
        self.descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        weakref.finalize(self, release_file, partial(os.close, self.descriptor)).atexit = False
        path.unlink()
        self.size = 0
        self._directory = directory

    def append(self, data: bytes) -> int:
        """Returns the position of the data."""
        if DISKS.change_quickly(self._directory, lambda: os.pwrite(self.descriptor, data, self.size)) != len(data):
            raise OSError(0, "No space left on device")
        self.size += len(data)
        return self.size - len(data)


class SpooledPack(Pack):
    """A pack in the file of a spool, or in memory."""

    __slots__ = ("_file", "_position", "lost", "size")

    def __init__(self, digest: str) -> None:
        super().__init__(digest, b"")
        self._file: _File | None = None
        self._position = self.size = 0
        self.lost = True
        """Whether the data must be received again."""

    def store(self, compressed: bytes, file: _File | None) -> None:
        """Write the data to a file, or keep it in memory.

        Raises:
            OSError: nothing has changed.
        """
        self._position = 0 if file is None else file.append(compressed)
        self._file, self.size, self.lost = file, len(compressed), False
        self._compressed = compressed if file is None else b""

    def compressed(self) -> bytes:
        if self._file is None:
            return self._compressed
        try:
            return os.pread(self._file.descriptor, self.size, self._position)
        except OSError as error:
            self.lost = True
            raise ConfigError(str(error.strerror)) from error

    def read(self) -> bytes:
        try:
            # zlib's checksum detects damage by the disk. The digest was checked when the pack arrived.
            return super().read()
        except ConfigError as error:
            self.lost = True
            raise ConfigError(f"the pack {self.digest[:12]} cannot be read from the disk: {error}") from error


class Spool:
    """The packs of one process. Created with the first snapshot that has packs."""

    def __init__(self, directory: Path | None, codecs: Codecs | None = None) -> None:
        """``directory``: the place of the file; None to keep all packs in memory."""
        self.directory = directory
        self._codecs = codecs or Codecs()
        self.packs: dict[str, SpooledPack] = {}
        self._size = 0
        self._file: _File | None = None
        self._warned = False

    def add(self, compressed: bytes) -> str:
        """Check and store a pack. Returns its digest.

        Raises:
            ConfigError: it is not a valid pack, or the spool is full.
        """
        digest = digest_of(compressed)
        pack = self.packs.get(digest) or SpooledPack(digest)
        if pack.lost:
            if self._size + len(compressed) > MAX_TOTAL_SIZE:
                raise ConfigError(f"the packs of the snapshot have more than {MAX_TOTAL_SIZE} bytes")
            self._size += len(compressed) - pack.size
            self._store(pack, compressed)
            self.packs[digest] = pack
        return digest

    def borrow(self, digests: Iterable[str], packs: Mapping[str, SpooledPack]) -> None:
        """Take the missing ones from the packs of other spools."""
        for digest in self.missing(digests):
            if (pack := packs.get(digest)) is not None:
                self.packs[digest] = pack
                self._size += pack.size

    def _store(self, pack: SpooledPack, compressed: bytes) -> None:
        try:
            if self._file is None and self.directory is not None:
                self._file = DISKS.change_quickly(self.directory, partial(_File, self.directory))
            pack.store(compressed, self._file)
        except OSError as error:
            if not self._warned:
                fields = {"directory": str(self.directory), "error": error.strerror}
                log.warning("the state directory cannot be written: unused services stay in memory", extra=fields)
            self._warned = True
            pack.store(compressed, None)

    def missing(self, digests: Iterable[str]) -> list[str]:
        """The packs that have not arrived, or that could not be read. "" is ignored."""
        packs = self.packs
        return [digest for digest in digests if digest and (digest not in packs or packs[digest].lost)]

    def attach(self, snapshot: Snapshot) -> PackedSnapshot:
        """A snapshot with its packs. A missing pack cannot be read until it is added.

        Raises:
            ConfigError: the lists of the snapshot are not valid.
        """
        digests = digests_of(snapshot)
        for digest in set(digests) - self.packs.keys() - {""}:
            self.packs[digest] = SpooledPack(digest)
        packs = list(map(self.packs.get, digests))
        return PackedSnapshot.of(snapshot, Catalog(packs, self._codecs, str(self.directory or "")))

    def keep(self, digests: Iterable[str]) -> None:
        """Forget all other packs. Configurations that still use them can read them."""
        for digest in self.packs.keys() - digests:
            self._size -= self.packs.pop(digest).size
        if self._file is None or self._file.size <= 2 * self._size + MAX_UNUSED_SIZE:
            return
        assert self.directory is not None
        try:
            self._file = DISKS.change_quickly(self.directory, partial(_File, self.directory))
            for pack in self.packs.values():
                if not pack.lost:
                    pack.store(pack.compressed(), self._file)
        except (OSError, ConfigError) as error:
            # The other packs remain where they are.
            log.debug("the packs cannot be copied to a new file", extra={"error": str(error)})
