"""Opens the store of the configuration: a directory, a Kubernetes cluster or etcd (``--store``)."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Protocol

import attrs
import trio

from meshd.app.control.changes import log_version
from meshd.app.control.kubernetes.store import create_store_source, is_kubernetes
from meshd.app.control.settings import ControlSettings
from meshd.app.control.store_change import StoreChange
from meshd.app.control.store_url import (
    ETCD_MARK,
    SHARED_ETCD_MARK,
    etcd_client,
    etcd_of,
    is_etcd,
    services_of,
)
from meshd.app.mesh_config import with_settings_of
from meshd.app.process.runtime import ProcessDependencies
from meshd.config.documents.directory import DirectoryStore
from meshd.config.documents.hold import RouteHold
from meshd.config.documents.source import Pending, Source
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import CLUSTER_PREFIX
from meshd.config.yaml.loader import Loader
from meshd.config.yaml.namespaces import PREFIX, namespace_below
from meshd.control.sources.files import FileSource, make_watcher
from meshd.control.sources.kubernetes.conversion import mark_unknown_content
from meshd.control.sources.kubernetes.details import ClusterDetails
from meshd.control.sources.last_valid import LastValidResourceStore
from meshd.control.sources.previous_store import ETCD_PREFIX, UNNAMED_ETCD, PreviousStore, is_compared, previous_roots
from meshd.control.sources.reader import FileReader
from meshd.control.staleness.stamps import SeenVersions
from meshd.control.staleness.version_file import STORE_VERSIONS, VersionFile
from meshd.control.store.apply import ValidatingStore
from meshd.control.store.directory import WritableDirectory
from meshd.control.store.etcd import EtcdStore
from meshd.control.store.history import History, HistoryStorage, VersionHistory
from meshd.control.store.layout import Layout
from meshd.control.store.plan import RecordingMemory, StoreContent, WritableStore
from meshd.control.store.replaced import HIDDEN_REPLACED_FILES, ReplacedFiles
from meshd.disk import files as disk_files
from meshd.errors import ConfigError, StartError
from meshd.net.owners import report_resource_bug

FILES = "files"


class RefreshableSource(Protocol):
    """A source that can be read again on request."""

    @property
    def refreshing(self) -> bool:
        """Whether a requested read is not finished yet."""
        ...

    def refresh(self) -> None:
        """Read the source again, soon."""
        ...

    async def catch_up(self) -> None:
        """Read and publish all that the source holds now."""
        ...


@attrs.frozen(eq=False)
class OpenStore:
    """A store, with its changes and its history."""

    source: Source
    history: VersionHistory
    files: RefreshableSource | None = None
    """The source, if it can be read again on request."""
    content: Callable[[], StoreContent] = StoreContent
    writable: WritableStore | None = None
    """The part of the store that can be changed."""
    validating: ValidatingStore | None = None
    """Writes to the store where this is a program with its own validation, in place of files."""
    change: StoreChange | None = None
    """None unless the state directory had another store before."""
    route_hold: RouteHold = attrs.field(factory=RouteHold, kw_only=True)
    # Only a directory has the other fields.
    layout: Layout | None = None
    notes: Callable[[], tuple[Finding, ...]] = tuple
    """Returns what the store has to say about its last write."""
    read_written: Callable[[], None] | None = None
    """Reads only the files of an operator's last change."""
    pending: Callable[[], Pending | None] = lambda: None
    """Returns the change by hand that is not published yet."""
    seen: SeenVersions = attrs.field(factory=SeenVersions)
    reader: FileReader | None = None


def open_store(
    source: Source | None, settings: ControlSettings, state: Path, deps: ProcessDependencies, details: ClusterDetails
) -> OpenStore:
    """The store of the settings, unless a source is given.

    Raises:
        StartError: the store does not exist, or its description is not valid.
    """
    if source is not None:
        return OpenStore(source, _versions(History(state / "history", source.name), deps))
    if is_kubernetes(settings.store):
        return _open_cluster(settings, state, deps, details)
    if is_etcd(settings.store):
        return _open_etcd(settings, state, deps)
    if (namespace := namespace_below(str(settings.store))) is not None:
        # The history and backups have only the paths within the store.
        raise StartError(f"--store {settings.store}: name the directory that contains {PREFIX}{namespace}")
    return _open_directory(settings, state, deps)


def _open_directory(settings: ControlSettings, state: Path, deps: ProcessDependencies) -> OpenStore:
    layout = Layout(settings.store, settings.applied)
    history = History(state / "history", "--mesh-config")
    copies = settings.replaced_files or state / HIDDEN_REPLACED_FILES
    replaced = ReplacedFiles(copies, lambda: history.recorded, deps.wall_clock)
    folder = WritableDirectory(layout, state, deps.work, keep_replaced=replaced.keep)
    last_valid = LastValidResourceStore(state / "last-good")
    memory = RecordingMemory(last_valid, layout.name_of, history.keep_texts)
    applied = None if layout.separate is None else f"{layout.separate}/"
    loader = Loader(without_certificate=settings.without_certificate, on_bug=report_resource_bug, applied=applied)
    store = DirectoryStore(
        layout.directories, loader, wall_clock=deps.wall_clock, name=FILES, optional=settings.is_store_optional
    )
    # Unlike ``trio.current_time``, this also works in a thread.
    clock = trio.lowlevel.current_clock().current_time
    reader = FileReader(store, clock, memory=last_valid, last_good=memory)
    saved = VersionFile(state / STORE_VERSIONS, memory.save)
    saved.load()
    files = FileSource(
        with_settings_of(folder.reading(reader), settings.mesh, clock),
        lambda: make_watcher(store.paths),
        run_sync=deps.work,
        after=saved.save,
        directory=store,
        accept_loss=reader.accept_loss,
    )
    return OpenStore(
        files,
        _versions(history, deps),
        files,
        lambda: memory.content,
        folder,
        change=_find_change(last_valid, tuple(str(each.absolute()) for each in layout.directories), state, loader),
        layout=layout,
        notes=lambda: replaced.notes,
        read_written=lambda: files.refresh(folder.written),
        pending=lambda: files.pending,
        seen=saved.seen,
        reader=reader,
        route_hold=reader.route_hold,
    )


def _versions(storage: HistoryStorage, deps: ProcessDependencies) -> VersionHistory:
    return VersionHistory(storage, deps.work, deps.wall_clock, log_version)


def _open_etcd(settings: ControlSettings, state: Path, deps: ProcessDependencies) -> OpenStore:
    try:
        etcd = etcd_of(settings.store)
        services_of(etcd)
    except ConfigError as error:
        raise StartError(f"--store etcd://: {error}") from error
    roots = tuple(f"{ETCD_PREFIX}{server}/{etcd.prefix.removesuffix('/')}" for server in etcd.servers)
    last_valid = LastValidResourceStore(state / "last-good")
    last_valid.name_store(roots)
    loader = Loader(without_certificate=settings.without_certificate, on_bug=report_resource_bug)
    store = EtcdStore(
        lambda: etcd_client(etcd, deps),
        etcd.prefix,
        deps.wall_clock,
        lambda texts: with_settings_of(texts, settings.mesh),
        loader,
        mark=state / ETCD_MARK,
        shared_mark=None if settings.state_key is None else state / SHARED_ETCD_MARK,
        memory=last_valid,
        work=deps.work,
    )
    change = _find_change(last_valid, roots, state, loader)
    # etcd also has the history.
    return OpenStore(
        store, _versions(store, deps), store, lambda: store.content, store, change=change, route_hold=store.route_hold
    )


def _open_cluster(
    settings: ControlSettings, state: Path, deps: ProcessDependencies, details: ClusterDetails
) -> OpenStore:
    history = History(state / "history", "kubernetes", migrate=mark_unknown_content)
    last_valid = LastValidResourceStore(state / "last-good")
    memory = RecordingMemory(last_valid, str, history.keep_texts)
    last_valid.name_store((CLUSTER_PREFIX,))
    cluster = create_store_source(settings, history, memory, deps, details)
    history.authors = cluster.source.objects.authors
    loader = Loader(without_certificate=None, on_bug=report_resource_bug)
    return OpenStore(
        cluster.source,
        _versions(history, deps),
        cluster.source,
        lambda: cluster.content,
        validating=cluster,
        change=_find_change(last_valid, (CLUSTER_PREFIX,), state, loader),
        route_hold=cluster.source.objects.route_hold,
    )


def _find_change(
    memory: LastValidResourceStore, roots: tuple[str, ...], state: Path, loader: Loader
) -> StoreChange | None:
    """Compare the names of a store with the record of the last one. If they differ, the record is frozen."""
    versions, record = memory.recall()
    mark = state / ETCD_MARK
    previous = previous_roots(record, versions, roots, etcd_prefix=_read_prefix(mark))
    if not previous:
        return None
    memory.freeze()
    if previous == UNNAMED_ETCD:
        # The recorded resources are those of a store before that etcd.
        return StoreChange(PreviousStore(previous, roots, (), ()), memory, mark)
    keys = {key for key, _ in versions}
    return StoreChange(PreviousStore(previous, roots, keys, memory.recall_entries(is_compared, loader)), memory, mark)


def _read_prefix(mark: Path) -> str | None:
    """The content of etcd's mark; "" if it is unreadable, and None without one."""
    try:
        data = disk_files.read(mark)
    except OSError:
        return ""
    return None if data is None else data.decode(errors="replace")
