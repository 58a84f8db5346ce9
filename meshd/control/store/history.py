"""The version of the configuration in force, and the earlier versions in a private directory.

The version and the history are computed after the configuration was published, so they never delay it. If the history
cannot be written or read, this is logged, and only the history is affected. The functions that read and write it do
not use trio, because they run in threads.
"""

from __future__ import annotations

import json
import logging
import threading
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final, Protocol

import attrs
import trio

from meshd import __version__
from meshd.certs import files
from meshd.config.documents.version import marks_of
from meshd.config.model.cache import IncrementalCache
from meshd.config.yaml.document import Document
from meshd.control.sources.sidecars.workloads import ORIGIN
from meshd.control.store.changes import (
    AnnouncedChange,
    Change,
    ConfigurationHistory,
    Digests,
    Marks,
    follow,
    past_of,
    unneeded,
    without_oldest,
)
from meshd.errors import ConfigError

# The history of a configuration in a private directory: ``index.json``, and every text that it names.

log = logging.getLogger(__name__)

MIB = 1024 * 1024
MOST_BYTES: Final = 64 * MIB
"""The size of texts that only the history needs."""
MOST_INDEX: Final = 256 * MIB
"""A resource needs 100 bytes, a file 150, a change of a thousand files 300 kB."""
INDEX, TOLD, TEXTS = "index.json", "told.json", "texts"


class History:
    """The changes of a configuration, with their authors.

    Args:
        directory: A private directory. It is created if it does not exist.
        elsewhere: See ``follow``.
    """

    def __init__(self, directory: Path, elsewhere: str = "") -> None:
        self._directory = directory
        self._elsewhere = elsewhere
        self._alone = threading.Lock()
        self.authors: Callable[[Iterable[str]], str] = lambda _names: ""
        """Returns the last authors of texts by their names, if the store knows them."""
        # All mutable state: the known history, the present texts of the store, the texts that are not written yet, and
        # whether writing works.
        self.past = self._read()
        self._present: frozenset[str] = frozenset()
        self._fresh: Mapping[str, bytes] = {}
        self._works = True

    def keep_texts(self, digests: Digests, fresh: Mapping[str, bytes]) -> None:
        """Keep new texts that were read from the store, so that they can be restored later.

        They are written to disk with the next configuration, so that proxies do not wait for the disk.

        Args:
            digests: The digests of all texts by name.
            fresh: The new texts by digest.
        """
        with self._alone:
            self._present = frozenset(digests.values())
            self._fresh = {**self._fresh, **fresh}

    def tell(self, told: AnnouncedChange) -> None:
        """Record that an operator is about to change the store.

        Raises:
            OSError: the disk rejected the write.
        """
        files.ensure_directory(self._directory)
        files.write(self._directory / TOLD, json.dumps(attrs.asdict(told)).encode())

    def record(self, marks: Marks, digests: Digests, now: float) -> ConfigurationHistory:
        """Add the present configuration if it has changed. Return the history."""
        with self._alone:
            if self._fresh:
                self._try(lambda: self._add(self._fresh))
                self._fresh = {}
            told = self._told()
            past = follow(self.past, marks, digests, told, now=now, release=__version__, elsewhere=self._elsewhere)
            if past is not self.past:
                newest = past.changes[0]
                if newest.how == self._elsewhere and (who := self.authors(newest.texts)):
                    past = attrs.evolve(past, changes=(attrs.evolve(newest, how=who), *past.changes[1:]))
                self.past = past
                self._try(self._write)
                if past.changes[0].by:
                    # Otherwise a later manual change with the same content would be attributed to this operator.
                    self._try(lambda: files.remove(self._directory / TOLD))
            return self.past

    def text(self, digest: str) -> bytes | None:
        """Return a text from the history; None if it is not stored.

        Raises:
            OSError: it cannot be read.
        """
        fresh = self._fresh.get(digest)
        return files.read(self._directory / TEXTS / digest, limit=MOST_BYTES) if fresh is None else fresh

    def _add(self, fresh: Mapping[str, bytes]) -> None:
        texts = files.ensure_directory(files.ensure_directory(self._directory) / TEXTS)
        there = {path.name for path in texts.iterdir()}
        files.write_all(texts, {digest: text for digest, text in fresh.items() if digest not in there})

    def _write(self) -> None:
        texts = files.ensure_directory(files.ensure_directory(self._directory) / TEXTS)
        sizes = {path.name: path.stat().st_size for path in texts.iterdir()}
        self.past = without_oldest(self.past, sizes, MOST_BYTES)
        files.write(self._directory / INDEX, json.dumps(attrs.asdict(self.past)).encode())
        for digest in unneeded(self.past, self._present, sizes):
            files.remove(texts / digest)

    def _try(self, write: Any) -> None:
        try:
            write()
        except (OSError, ConfigError) as error:
            if self._works:
                log.warning(
                    "the history of the configuration cannot be written",
                    extra={"directory": str(self._directory), "error": str(error)},
                )
            self._works = False
        else:
            self._works = True

    def _told(self) -> AnnouncedChange:
        try:
            return AnnouncedChange(**json.loads(files.read(self._directory / TOLD, limit=MOST_INDEX) or b"{}"))
        except (OSError, ValueError, TypeError):
            return AnnouncedChange()

    def _read(self) -> ConfigurationHistory:
        path = self._directory / INDEX
        try:
            said = files.read(path, limit=MOST_INDEX)
            return ConfigurationHistory() if said is None else past_of(json.loads(said))
        except (OSError, ValueError, TypeError, KeyError, RecursionError) as error:
            log.warning(
                "the history of the configuration cannot be read, and a new history begins",
                extra={"file": str(path), "error": str(error)},
            )
            return ConfigurationHistory()


# The version of the configuration in force, and its history.

Work = Callable[[Callable[[], ConfigurationHistory]], Awaitable[ConfigurationHistory]]


class Memory(Protocol):
    """Stores the history. Its functions may be slow and run in threads."""

    @property
    def past(self) -> ConfigurationHistory:
        """The known history."""
        ...

    def tell(self, told: AnnouncedChange) -> None:
        """Record that an operator is about to change the store.

        Raises:
            OSError: this cannot be written.
        """
        ...

    def record(self, marks: Marks, digests: Digests, now: float) -> ConfigurationHistory:
        """Add the present configuration if it has changed. Return the history."""
        ...

    def text(self, digest: str) -> bytes | None:
        """Read a text from the history. Return None if it is not stored.

        Raises:
            OSError: it cannot be read.
        """
        ...


@attrs.define(eq=False)
class VersionHistory:
    """Created by the control plane's mode, which reports every published configuration to it."""

    history: Memory
    work: Work
    """Runs slow functions in a thread, so that they do not block the event loop."""
    wall_clock: Callable[[], float]
    on_version: Callable[[str, Change | None], None] = lambda _version, _change: None
    """Called with the version in force, and with the change that created it if it is new."""
    pause: Callable[[], float] = lambda: 0.0
    """Returns a delay in seconds before the history is written. A busy thread would slow down the responses to
    proxies."""
    # The other mutable state: the known history, and the latest published configuration that is not in it yet.
    past: ConfigurationHistory = attrs.field(factory=ConfigurationHistory, init=False)
    _next: tuple[tuple[Document, ...], Digests] | None = attrs.field(default=None, init=False)
    _fresh: trio.Event = attrs.field(factory=trio.Event, init=False)
    _busy: bool = attrs.field(default=False, init=False)
    _kept: IncrementalCache = attrs.field(factory=IncrementalCache, init=False)

    @property
    def version(self) -> str:
        """The version in force; "" before it is known."""
        return self.past.version

    @property
    def settled(self) -> bool:
        """Whether the history contains everything that was published."""
        return self._next is None and not self._busy

    def hear(self, documents: tuple[Document, ...], digests: Digests) -> None:
        """Record that these resources are in force from now on.

        Args:
            documents: All resources, without those that come from the registrations of proxies.
            digests: The digests of the texts that contain them, by name.
        """
        self._next = (documents, digests)
        self._fresh.set()

    async def run(self) -> None:
        """Write the history of published configurations, until cancelled."""
        while True:
            await self._fresh.wait()
            await trio.sleep(self.pause())
            self._fresh = trio.Event()
            if self._next is None:
                continue
            (documents, digests), self._next = self._next, None
            before = self.history.past
            self._busy = True
            try:
                self.past = await self.work(partial(self._record, documents, digests))
            finally:
                self._busy = False
            news = before.changes and before.version != self.version
            self.on_version(self.version, self.past.changes[0] if news else None)

    def _record(self, documents: tuple[Document, ...], digests: Digests) -> ConfigurationHistory:
        written = (each for each in documents if each.origin != ORIGIN)
        return self.history.record(marks_of(written, self._kept), digests, self.wall_clock())
