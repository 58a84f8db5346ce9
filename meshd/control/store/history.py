"""The version of the configuration in force, and the earlier versions in a private directory.

The version and the history are computed after the configuration was published, so they never delay it. If the history
cannot be written or read, this is logged, and only the history is affected. The functions that read and write it do
not use trio, because they run in threads.

The index of a large configuration is large. So it is written at intervals, unless an operator has made the change. After
a crash, the changes that it lacks appear as one.
"""

from __future__ import annotations

import json
import logging
import math
import os
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, Protocol

import attrs
import trio

from meshd import __version__
from meshd.config.documents.version import VersionHasher, object_digests, pause_after_move
from meshd.config.yaml.document import Document
from meshd.control.sources.sidecars.workloads import ORIGIN
from meshd.control.state.files import UnreadableState, load_or_set_aside, load_state
from meshd.control.store.changes import (
    AnnouncedChange,
    Change,
    ConfigurationHistory,
    Digests,
    Marks,
    extend_history,
    history_to_json,
    unused_digests,
    without_oldest,
)
from meshd.disk import files
from meshd.errors import ConfigError
from meshd.incremental.persistent import SortedMap, difference
from meshd.net.abc import Work
from meshd.units import MIB

log = logging.getLogger(__name__)


MAX_HISTORY_SIZE: Final = 64 * MIB
"""The size of texts that only the history needs."""
MAX_INDEX_SIZE: Final = 256 * MIB
"""A resource needs 100 bytes, a file 150, a change of a thousand files 300 kB."""
INDEX, ANNOUNCED, TEXTS = "index.json", "told.json", "texts"


class History:
    """A ``HistoryStorage`` in a directory.

    Args:
        directory: A private directory for ``index.json`` and every text that it names. It is created if it does not exist.
        default_author: See ``extend_history``.
        migrate: Converts a history that an earlier release has saved.
    """

    def __init__(
        self,
        directory: Path,
        default_author: str = "",
        migrate: Callable[[ConfigurationHistory], ConfigurationHistory] = lambda saved: saved,
    ) -> None:
        self._directory = directory
        self._default_author = default_author
        self._migrate = migrate
        self._lock = threading.Lock()
        self.authors: Callable[[Iterable[str]], str] = lambda _names: ""
        """Returns the last authors of texts by their names, if the store knows them."""
        self.recorded = ConfigurationHistory()
        self._hasher = VersionHasher()
        self._is_loaded = False
        self._present: Digests = {}
        self._fresh: Mapping[str, bytes] = {}
        self._is_writable = True
        self._written = self.recorded
        self._written_at = -math.inf
        self._added_size = 0
        try:
            self._load()
        except UnreadableState as error:
            log.warning("%s; new versions of the configuration are recorded only in memory", error)

    def _load(self) -> None:
        """Continue the saved history, unless that has happened. Raises UnreadableState."""
        if self._is_loaded:
            return
        saved = load_state(self._directory / INDEX, ConfigurationHistory, MAX_INDEX_SIZE)
        if saved is not None:
            self.recorded, self._written = self._migrate(saved), saved
        self._is_loaded = True

    def keep_texts(self, digests: Digests, fresh: Mapping[str, bytes]) -> None:
        """Keep new texts that were read from the store, so that they can be restored later.

        They are written to disk with the next configuration, so that proxies do not wait for the disk.

        Args:
            digests: The digests of all texts by name.
            fresh: The new texts by digest.
        """
        with self._lock:
            self._present = digests
            self._fresh = {**self._fresh, **fresh}

    def announce(self, announced: AnnouncedChange) -> None:
        files.ensure_directory(self._directory)
        with self._lock:
            # The change may replace the only other copy of these texts.
            if self._fresh:
                self._add(self._fresh)
                self._fresh = {}
        files.write(self._directory / ANNOUNCED, json.dumps(attrs.asdict(announced)).encode())

    def record(self, marks: Marks, digests: Digests, now: float) -> ConfigurationHistory:
        with self._lock:
            if self._fresh:
                self._try_write(lambda: self._add(self._fresh))
                unwritten = () if self._is_writable else self._present.values()
                self._fresh = {digest: self._fresh[digest] for digest in unwritten if digest in self._fresh}
            with suppress(UnreadableState):
                self._load()
            if marks is self.recorded.marks and digests is self.recorded.digests:
                return self.recorded
            announced = (
                load_or_set_aside(self._directory / ANNOUNCED, AnnouncedChange, MAX_INDEX_SIZE) or AnnouncedChange()
            )
            history = extend_history(
                self.recorded,
                marks,
                digests,
                announced,
                now=now,
                release=__version__,
                default_author=self._default_author,
                hash_marks=self._hasher.version_of,
            )
            if history is not self.recorded:
                newest = history.changes[0]
                if newest.how == self._default_author and (author := self.authors(newest.texts)):
                    history = attrs.evolve(history, changes=(attrs.evolve(newest, how=author), *history.changes[1:]))
                self.recorded = history
                is_recent = 0 <= now - self._written_at < pause_after_move(len(marks))
                if history.changes[0].by or not is_recent or self._added_size > MAX_HISTORY_SIZE:
                    self._written_at = now
                    self._try_write(self._write)
                if history.changes[0].by:
                    # Otherwise a later manual change with the same content would be attributed to this operator.
                    self._try_write(lambda: files.remove(self._directory / ANNOUNCED))
            return self.recorded

    def flush(self) -> None:
        with self._lock:
            if self.recorded is not self._written:
                self._try_write(self._write)

    def text(self, digest: str) -> bytes | None:
        fresh = self._fresh.get(digest)
        return files.read(self._directory / TEXTS / digest, limit=MAX_HISTORY_SIZE) if fresh is None else fresh

    def _add(self, fresh: Mapping[str, bytes]) -> None:
        texts = self._directory / TEXTS
        # The check of the directory reads all its names. ``_write`` repeats it.
        if not (self._added_size and self._is_writable and texts.is_dir()):
            files.ensure_directory(files.ensure_directory(self._directory) / TEXTS)
        files.write_all(texts, {digest: text for digest, text in fresh.items() if not (texts / digest).exists()})
        self._added_size += sum(map(len, fresh.values()))

    def _write(self) -> None:
        if not self._is_loaded:
            # The unreadable index stays, with all texts that it may name.
            return
        texts = files.ensure_directory(files.ensure_directory(self._directory) / TEXTS)
        stored = os.listdir(texts)  # noqa: PTH208 - a path for each of thousands of files takes too long
        sizes = {
            name: (texts / name).stat().st_size for name in set(self.recorded.named_digests()).intersection(stored)
        }
        self.recorded = without_oldest(self.recorded, sizes, MAX_HISTORY_SIZE)
        files.write(self._directory / INDEX, json.dumps(history_to_json(self.recorded)).encode())
        self._written, self._added_size = self.recorded, 0
        for digest in unused_digests(self.recorded, self._present.values(), stored):
            files.remove(texts / digest)

    def _try_write(self, write: Callable[[], object]) -> None:
        try:
            write()
        except (OSError, ConfigError) as error:
            if self._is_writable:
                log.warning(
                    "the history of the configuration cannot be written",
                    extra={"directory": str(self._directory), "error": str(error)},
                )
            self._is_writable = False
        else:
            self._is_writable = True


class HistoryStorage(Protocol):
    """Stores the history. Its functions may be slow and run in threads."""

    @property
    def recorded(self) -> ConfigurationHistory:
        """The known history."""
        ...

    def announce(self, announced: AnnouncedChange) -> None:
        """Record that an operator is about to change the store.

        Raises:
            OSError: this cannot be written.
        """
        ...

    def record(self, marks: Marks, digests: Digests, now: float) -> ConfigurationHistory:
        """Add the present configuration if it has changed. Return the history."""
        ...

    def flush(self) -> None:
        """Store the changes whose storage ``record`` has postponed."""
        ...

    def text(self, digest: str) -> bytes | None:
        """Read a text from the history. Return None if it is not stored.

        Raises:
            OSError: it cannot be read.
        """
        ...


@attrs.define(eq=False)
class VersionHistory:
    """Adds every published configuration to the history, and knows the version in force."""

    storage: HistoryStorage
    work: Work
    """Runs slow functions in a thread, so that they do not block the event loop."""
    wall_clock: Callable[[], float]
    on_version: Callable[[str, Change | None], None]
    """Called with the version in force, and with the change that created it if it is new."""
    recorded: ConfigurationHistory = attrs.field(factory=ConfigurationHistory, init=False)
    changed: trio.Event = attrs.field(factory=trio.Event, init=False)
    """Set when ``recorded`` has another version, and then replaced."""
    _next: tuple[Sequence[Document], Digests] | None = attrs.field(default=None, init=False)
    _fresh: trio.Event = attrs.field(factory=trio.Event, init=False)
    _busy: bool = attrs.field(default=False, init=False)
    _documents: Sequence[Document] = attrs.field(default=(), init=False)
    _marks: SortedMap[str, str] = attrs.field(factory=SortedMap, init=False)

    @property
    def version(self) -> str:
        """The version in force; "" before it is known."""
        return self.recorded.version

    @property
    def settled(self) -> bool:
        """Whether the history contains everything that was published."""
        return self._next is None and not self._busy

    def update(self, documents: Sequence[Document], digests: Digests) -> None:
        """Record that these resources are in force from now on.

        Args:
            documents: All resources, without those that come from the registrations of proxies.
            digests: The digests of the texts that contain them, by name.
        """
        self._next = (documents, digests)
        self._fresh.set()

    async def run(self, delay: Callable[[], float]) -> None:
        """Write the history of published configurations, until cancelled.

        ``delay`` returns the seconds to wait first. A busy thread would slow down the responses to proxies.
        """
        flush_at = math.inf
        try:
            while True:
                with trio.move_on_at(flush_at):
                    await self._fresh.wait()
                if self._fresh.is_set():
                    await trio.sleep(delay())
                    await self._record_next()
                    if pause := pause_after_move(len(self._marks)):
                        flush_at = min(flush_at, trio.current_time() + pause)
                else:
                    flush_at = math.inf
                    await self.work(self.storage.flush)
        finally:
            if flush_at < math.inf:
                self.storage.flush()

    async def _record_next(self) -> None:
        self._fresh = trio.Event()
        if self._next is None:
            return
        (documents, digests), self._next = self._next, None
        before, known = self.storage.recorded, self.version
        self._busy = True
        try:
            self.recorded = await self.work(partial(self._record, documents, digests))
        finally:
            self._busy = False
        is_new = before.changes and before.version != self.version
        self.on_version(self.version, self.recorded.changes[0] if is_new else None)
        if self.version != known:
            self.changed.set()
            self.changed = trio.Event()

    def _record(self, documents: Sequence[Document], digests: Digests) -> ConfigurationHistory:
        old, new = (
            object_digests(each for each in side if each.origin != ORIGIN)
            for side in difference(self._documents, documents)
        )
        self._documents = documents
        if old != new:
            self._marks = self._marks.updated({**dict.fromkeys(old), **new})
        return self.storage.record(self._marks, digests, self.wall_clock())
