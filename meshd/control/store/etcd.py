"""A writable store in etcd, which all control planes of a mesh share: resources and their history.

The value of the key ``head`` contains the names of all texts, their hashes, and the history. The texts have keys of
their own and never change. A change of any size is therefore one write of ``head``, which succeeds only if ``head``
has not changed in the meantime. A watch on this one key reports every change.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

import attrs
import trio

from meshd import __version__
from meshd.config.documents.hold import RouteHold
from meshd.config.documents.source import Entry, SourceLost, SourceSet, read_entries, uncertain_files
from meshd.config.documents.version import object_digests, object_id
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import CANNOT_BE_READ, HELD_BACK, Finding
from meshd.config.yaml.document import Document, Origin
from meshd.config.yaml.loader import Loader
from meshd.control.sources.files import FileSource, ManualWatcher, Store, inline, wait_until
from meshd.control.sources.last_valid import LastValidResourceStore
from meshd.control.sources.previous_store import is_compared
from meshd.control.store.changes import (
    AnnouncedChange,
    ConfigurationHistory,
    Digests,
    Marks,
    extend_history,
    history_to_json,
    without_oldest,
)
from meshd.control.store.plan import NotWritable, OutdatedChange, StoreContent, UncertainWrite, digest_of
from meshd.disk import files
from meshd.errors import ConfigError
from meshd.net.abc import Work
from meshd.net.batches import split_by_size
from meshd.net.clients.etcd import Compare, EtcdClient, Item
from meshd.net.clients.service import ServiceError
from meshd.protocol.snapshot.codec import read_json
from meshd.units import KIB, MIB

MAX_VALUE_SIZE: Final = 1400 * KIB
"""The largest value of a key. By default etcd accepts requests of 1.5 MiB."""
MAX_HEAD_SIZE: Final = 64 * MIB
"""The largest head after decompression."""
MAX_HISTORY_SIZE: Final = 16 * MIB
"""The size of texts that only the history needs. Every control plane keeps them in memory."""
MAX_KEYS_PER_REQUEST: Final = 100
"""Keys in one request. The limit of etcd is 128."""
CONFLICT_MESSAGE: Final = "the configuration was changed at the same time: check the latest version, then try again"

T = TypeVar("T")


@attrs.define(eq=False)
class EtcdStore:
    """A ``Source``, the ``WritableStore`` of its texts, and the memory of a ``VersionHistory``.

    ``connect`` creates a client with the present credentials. ``prefix`` is the beginning of its keys.
    """

    connect: Callable[[], EtcdClient]
    prefix: str
    wall_clock: Callable[[], float]
    with_settings: Callable[[Store], Store] = lambda store: store
    """Adds resources from outside the store, such as a MeshConfig in a file."""
    _loader: Loader = attrs.field(factory=Loader)
    mark: Path | None = None
    """A file of the state directory with the prefix. It records that this etcd had a configuration, so that a starting
    control plane does not mistake a lost configuration for an empty one, and remove all policies."""
    shared_mark: Path | None = None
    """The same in the shared state, for any store of the mesh."""
    memory: LastValidResourceStore | None = None
    """Gets the policies, for a later start with another store."""
    work: Work = inline
    name: str = attrs.field(default="etcd", init=False)
    shared: ConfigurationHistory = attrs.field(factory=ConfigurationHistory, init=False)
    recorded: ConfigurationHistory = attrs.field(factory=ConfigurationHistory, init=False)
    content: StoreContent = attrs.field(factory=StoreContent, init=False)
    route_hold: RouteHold = attrs.field(factory=RouteHold, init=False)
    """Each write gets a new one with the same ``searches``."""
    _head: Item | None = attrs.field(default=None, init=False)
    """A restored etcd uses its revisions again, so only the whole item identifies a head."""
    _texts: dict[str, bytes] = attrs.field(factory=dict, init=False)
    _entries: dict[tuple[str, str], tuple[Entry, ...]] = attrs.field(factory=dict, init=False)
    _missing: tuple[str, ...] = attrs.field(default=(), init=False)
    _uncertain: tuple[str, ...] = attrs.field(default=(), init=False)
    _announced: AnnouncedChange = attrs.field(factory=AnnouncedChange, init=False)
    _client: EtcdClient | None = attrs.field(default=None, init=False)
    _changes: ManualWatcher = attrs.field(factory=ManualWatcher, init=False)
    _files: FileSource = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._files = FileSource(
            self.with_settings(self), lambda: self._changes, run_sync=self._run_sync, after=self._save
        )

    async def _run_sync(self, function: Callable[[], T], /) -> T:
        """Read the head directly, because other tasks replace it. Only saving uses a thread."""
        is_saving = function == self._save and self.memory is not None
        return await (self.work if is_saving else inline)(function)

    def _save(self) -> bool:
        is_saved = self.memory is None or self.memory.save()
        self._mark_configuration()
        return is_saved

    @property
    def _head_key(self) -> str:
        return f"{self.prefix}head"

    @property
    def has_head(self) -> bool:
        """Whether etcd had a configuration at the last read, even an empty one."""
        return self._head is not None

    @property
    def _revision(self) -> int:
        return 0 if self._head is None else self._head.revision

    # Methods of ``Source``.

    async def run(self, publish: Callable[[SourceSet], None]) -> None:
        client = self._client = self.connect()
        try:
            revision = await self._read_head(client)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._follow, client, revision)
                await self._files.run(publish)
        finally:
            self._client = None
            client.close()

    @property
    def refreshing(self) -> bool:
        return self._files.refreshing

    def refresh(self) -> None:
        self._files.refresh()

    async def catch_up(self) -> None:
        """Read and publish the head that etcd has now."""
        await wait_until(lambda: self._client is not None)
        assert self._client is not None
        await self._read_head(self._client)
        await self._files.catch_up()

    async def accept_loss(self) -> bool:
        """Write an empty configuration in place of a lost one. All control planes then follow it."""
        if not self._had_configuration():
            return False
        with closing(self.connect()) as client:
            empty = {self._head_key: pack_head(ConfigurationHistory())}
            return await client.change([Compare(self._head_key)], empty) is not None

    def read(self) -> SourceSet:
        """Returns the resources that the head names."""
        missing = tuple(
            Finding(
                CANNOT_BE_READ,
                Level.ERROR,
                "the content of this file is missing in etcd: apply its resources again",
                origin=Origin(name),
            )
            for name in self._missing
        )
        stale = "the content of some files is missing in etcd" if missing else ""
        sources = SourceSet(self.name, self.content.entries, missing, self._uncertain, stale=stale)
        if self.memory is not None:
            self._keep_policies(self.memory, sources)
        return sources

    def _keep_policies(self, memory: LastValidResourceStore, sources: SourceSet) -> None:
        """The other resources, such as Secrets, stay off the disk."""
        entries = [entry for entry in sources.entries if entry.key is not None and is_compared(entry.key)]
        digests = {entry.file: self.shared.digests[entry.file] for entry in entries}
        texts = {name: (digest, self._texts[digest]) for name, digest in digests.items()}
        memory.keep(attrs.evolve(sources, entries=entries), texts, self._loader)

    def _check_routes(self, texts: Mapping[str, bytes | None]) -> None:
        """Refuse a route that would be held back: no record tells a starting control plane which routes have run."""
        present = self.read()
        entries = [entry for entry in present.entries if entry.file not in texts]
        for name, text in texts.items():
            entries += read_entries(self._loader, text or b"", name)
        missing = tuple(finding for finding in present.findings if finding.origin.file not in texts)
        running = [entry for entry in present.entries if entry.document is not None]
        planned = RouteHold(self.route_hold.searches).apply(
            SourceSet(self.name, entries, missing), lambda _wanted: running
        )
        for finding in (finding for entry in planned.entries for finding in entry.findings):
            if finding.code == HELD_BACK:
                raise NotWritable(f"nothing was changed: {finding.resource}: {finding.message}")

    async def _follow(self, client: EtcdClient, revision: int) -> None:
        while True:
            await client.wait_change(self._head_key, revision)
            revision = await self._read_head(client)

    async def _read_head(self, client: EtcdClient) -> int:
        """Read the head. Return the revision of etcd up to which all changes are known."""
        while True:
            before = self._head
            head, revision = await client.get(self._head_key)
            if head == self._head and head is not None and not self._missing:
                return revision
            history = ConfigurationHistory() if head is None else unpack_head(head.value)
            await self._fetch(client, history)
            await self._parse_texts(history)
            # A head that another task has taken in the meantime can be newer or older.
            if self._head is before:
                break
        if head is None and self._awaits_change:
            # A new replica has no other record of the previous store.
            self._write_mark(self.shared_mark)
        if head is None and self._had_configuration():
            raise SourceLost(self.name, f"the configuration is missing in etcd (key {self._head_key})")
        self._adopt(history, head)
        return revision

    async def _parse_texts(self, history: ConfigurationHistory) -> None:
        """Parse the texts, and let other tasks run in between."""
        for name, digest in history.digests.items():
            text = self._texts.get(digest)
            if text is not None and (name, digest) not in self._entries:
                self._entries[name, digest] = read_entries(self._loader, text, name)
                await trio.lowlevel.checkpoint()

    async def _fetch(self, client: EtcdClient, history: ConfigurationHistory) -> None:
        """Fetch the texts that are not in memory yet."""
        wanted = {*history.digests.values(), *history.named_digests()} - self._texts.keys()
        if len(wanted) > MAX_KEYS_PER_REQUEST:
            found = await client.get_all(f"{self.prefix}texts/")
            self._texts |= {digest: item.value for digest, item in found.items() if digest in wanted}
            return
        for digest in wanted:
            item, _ = await client.get(f"{self.prefix}texts/{digest}")
            if item is not None:
                self._texts[digest] = item.value

    def _adopt(self, history: ConfigurationHistory, head: Item | None) -> None:
        """Make this head the present one."""
        needed = {*history.digests.values(), *history.named_digests()}
        # Keep only texts whose hash is correct, so that no other writer can replace them.
        self._texts = {
            digest: text for digest, text in self._texts.items() if digest in needed and digest_of(text) == digest
        }
        present = {name: digest for name, digest in history.digests.items() if digest in self._texts}
        self._entries = {
            (name, digest): self._entries.get((name, digest)) or read_entries(self._loader, self._texts[digest], name)
            for name, digest in sorted(present.items())
        }
        self._missing = tuple(sorted(history.digests.keys() - present.keys()))
        self.content = StoreContent(
            tuple(entry for found in self._entries.values() for entry in found), history.digests
        )
        self._uncertain = (*self._missing, *uncertain_files(self.content.entries))
        self.shared, self._head = history, head
        if head is not None:
            self._write_mark(self.shared_mark)
        self._mark_configuration()
        self._changes.changed()

    @property
    def _awaits_change(self) -> bool:
        """Whether the previous store of the state directory is still in force."""
        return self.memory is not None and self.memory.is_frozen

    def _had_configuration(self) -> bool:
        return (
            self._head is not None
            or self._read_mark(self.mark) in (b"", self.prefix.encode())
            or self._read_mark(self.shared_mark) is not None
        )

    def _read_mark(self, mark: Path | None) -> bytes | None:
        try:
            return None if mark is None else files.read(mark)
        except OSError:
            # An unreadable mark is not a missing one. It may have any prefix.
            return b""

    def _mark_configuration(self) -> None:
        if self._head is not None and not self._awaits_change:
            self._write_mark(self.mark)

    def _write_mark(self, mark: Path | None) -> None:
        # A full disk must not prevent a change.
        with suppress(OSError, ConfigError):
            if mark is not None and files.read(mark) != self.prefix.encode():
                files.write(files.ensure_directory(mark.parent) / mark.name, self.prefix.encode())

    # Methods of ``WritableStore``.

    def read_text(self, name: str) -> bytes | None:
        return self._texts.get(self.shared.digests.get(name, ""))

    async def replace(self, texts: Mapping[str, bytes | None], expected: Mapping[str, str]) -> None:
        client = self._client
        if client is None:
            raise NotWritable(
                "etcd does not respond, or has lost its data: nothing was changed, and the current configuration stays "
                "active. See the control plane's log for the reason"
            )
        if any(self.shared.digests.get(name, "") != digest for name, digest in expected.items()):
            raise OutdatedChange(CONFLICT_MESSAGE)
        self._check_routes(texts)
        history = self._head_after(texts)
        while len(head := pack_head(history)) > MAX_VALUE_SIZE and len(history.changes) > 1:
            history = attrs.evolve(history, changes=history.changes[: len(history.changes) // 2])
        sizes = [len(head), *(len(text) for text in texts.values() if text is not None)]
        if max(sizes) > MAX_VALUE_SIZE:
            raise NotWritable(
                f"one resource file has {max(sizes)} bytes; the limit of etcd is {MAX_VALUE_SIZE}: split the file"
            )
        fresh = {digest_of(text): text for text in texts.values() if text is not None}
        # The watch can bring another head during each of the following requests.
        before, base, base_version = {*self._texts}, self._revision, self.shared.version
        try:
            await self._put(client, fresh)
        except ServiceError as error:
            # The texts have no effect without their head.
            raise NotWritable(f"nothing was changed, because {error}") from error
        try:
            write_head = partial(client.change, [Compare(self._head_key, base)], {self._head_key: head})
            try:
                revision = await write_head()
            except ServiceError:
                # The write may have taken effect, or may still do so. A second one decides it.
                revision = await write_head()
            if revision is None:
                await self._confirm(client, history, base_version)
                return
        except ServiceError as error:
            raise UncertainWrite(f"{error}. It is unknown whether the configuration was changed") from error
        if self._revision == base:
            self._texts |= fresh
            self._adopt(history, Item(head, revision))
        with suppress(ServiceError):
            await self._sweep(client, before - self._texts.keys(), revision)

    def _head_after(self, texts: Mapping[str, bytes | None]) -> ConfigurationHistory:
        """Return the head after a change."""
        digests = {name: digest for name, digest in self.shared.digests.items() if name not in texts}
        digests |= {name: digest_of(text) for name, text in texts.items() if text is not None}
        # The change of another control plane is recorded here only when it is in force.
        latest = self.recorded if self.recorded.digests == self.shared.digests else self.shared
        marks = dict(latest.marks)
        for name in texts:
            for document in self._documents(name, self.read_text(name)):
                marks.pop(object_id(document), None)
        for name, text in texts.items():
            marks |= object_digests(self._documents(name, text))
        known = attrs.evolve(latest, digests=self.shared.digests)
        history = extend_history(known, marks, digests, self._announced, now=self.wall_clock(), release=__version__)
        # Store the new digests also after a change without an effect, for example in a comment.
        history = attrs.evolve(history, digests=digests)
        return without_oldest(history, {digest: len(text) for digest, text in self._texts.items()}, MAX_HISTORY_SIZE)

    def _documents(self, name: str, text: bytes | None) -> Iterator[Document]:
        for entry in () if text is None else read_entries(self._loader, text, name):
            if entry.document is not None:
                yield entry.document

    async def _put(self, client: EtcdClient, texts: Mapping[str, bytes]) -> None:
        """Write texts, also existing ones: cleaning up deletes only texts that are older than the head."""
        for part in split_by_size(texts, lambda digest: len(texts[digest]), MAX_VALUE_SIZE, MAX_KEYS_PER_REQUEST):
            await client.change((), {f"{self.prefix}texts/{digest}": texts[digest] for digest in part})

    async def _confirm(self, client: EtcdClient, history: ConfigurationHistory, base_version: str) -> None:
        """Check that a head was written, although its response was lost. Other changes may have followed it.

        Raises:
            OutdatedChange: another control plane has written a different head.
        """
        with suppress(ConfigError):
            await self._read_head(client)
        is_listed = history.version != base_version and history.changes[0] in self.shared.changes
        if not is_listed and pack_head(self.shared) != pack_head(history):
            raise OutdatedChange(CONFLICT_MESSAGE)

    async def _sweep(self, client: EtcdClient, digests: Iterable[str], since: int) -> None:
        """Delete texts that nothing uses any more, unless another control plane is about to use them."""
        for digest in digests:
            key = f"{self.prefix}texts/{digest}"
            await client.change([Compare(self._head_key, since), Compare(key, since, "LESS")], {}, [key])

    # Methods of ``HistoryStorage``.

    def announce(self, announced: AnnouncedChange) -> None:
        """Record that an operator is about to change the store."""
        self._announced = announced

    def record(self, marks: Marks, digests: Digests, now: float) -> ConfigurationHistory:
        """Add the present configuration. Resources from outside the store are known only to this control plane."""
        known = attrs.evolve(self.shared, marks=self.recorded.marks or self.shared.marks)
        history = extend_history(known, marks, digests, AnnouncedChange(), now=now, release=__version__)
        self.recorded = attrs.evolve(history, marks=marks, digests=digests)
        return self.recorded

    def flush(self) -> None:
        """Do nothing, because the etcd has the history."""

    def text(self, digest: str) -> bytes | None:
        """Return a text from the history; None if it is not stored."""
        return self._texts.get(digest)


def pack_head(history: ConfigurationHistory) -> bytes:
    """Return the value of the head. Equal histories have equal values."""
    return zlib.compress(json.dumps(history_to_json(history), sort_keys=True, separators=(",", ":")).encode(), 9)


def unpack_head(value: bytes) -> ConfigurationHistory:
    """Parse the value of the head.

    Raises:
        ConfigError: the value is invalid, or a newer release has written it.
    """
    try:
        unpacking = zlib.decompressobj()
        text = unpacking.decompress(value, MAX_HEAD_SIZE)
        # An incomplete or too large value is rejected as invalid JSON.
        return read_json(text if unpacking.eof else b"", ConfigurationHistory)
    except (zlib.error, ConfigError) as error:
        raise ConfigError(f"the head of the store in etcd cannot be read: {error}") from error
