"""Opens the store of the configuration: a directory, a Kubernetes cluster or etcd (``--store``)."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final, Protocol

import attrs
import trio

from meshd.app.control.changes import log_version
from meshd.app.control.kubernetes.store import create_store_source, is_kubernetes
from meshd.app.control.settings import ControlSettings
from meshd.app.mesh_config import with_settings_of
from meshd.app.pem import read_pem
from meshd.app.process.runtime import ProcessDependencies
from meshd.certs.tls.clients import client_context
from meshd.certs.tls.contexts import Credential
from meshd.config.documents.directory import DirectoryStore, is_below
from meshd.config.documents.files import as_typed
from meshd.config.documents.source import Pending, Source
from meshd.config.model.findings import Finding
from meshd.config.yaml.loader import Loader
from meshd.control.sources.files import FileSource, make_watcher
from meshd.control.sources.kubernetes.conversion import mark_unknown_content
from meshd.control.sources.kubernetes.events import PodEvents
from meshd.control.sources.last_valid import LastValidResourceStore
from meshd.control.sources.reader import FileReader
from meshd.control.staleness.stamps import SeenVersions
from meshd.control.staleness.version_file import STORE_VERSIONS, VersionFile
from meshd.control.store.apply import ValidatingStore
from meshd.control.store.directory import WritableDirectory
from meshd.control.store.etcd import EtcdStore
from meshd.control.store.history import History, HistoryStorage, VersionHistory
from meshd.control.store.plan import RecordingMemory, StoreContent, WritableStore
from meshd.control.store.replaced import HIDDEN_REPLACED_FILES, ReplacedFiles
from meshd.disk.files import permission_problem
from meshd.errors import ConfigError, ProtocolError, StartError
from meshd.net.address import Address, is_loopback
from meshd.net.clients.etcd import EtcdClient
from meshd.net.clients.service import Limits, Service, Trust
from meshd.net.linux import is_local_directory
from meshd.net.owners import report_resource_bug

SCHEME: Final = "etcd:"
"""The beginning of the URL after its conversion to a path, which cannot have two slashes in a row."""
PREFIX: Final = "meshd"
PORT: Final = 2379
LIMITS: Final = Limits(answer=10.0, total=20.0, body=256 * 1024 * 1024, tries=2)
"""``body`` limits one page, which has at most 200 values of 1.5 MiB, in base64."""
FILES = "files"
ETCD_MARK: Final = "etcd-configuration"
"""The file of a state directory that records that etcd had a configuration."""
SHARED_ETCD_MARK: Final = "store/etcd"
"""The same in the shared state, for a replica with a new disk."""


@attrs.frozen
class EtcdSettings:
    """An etcd cluster, and the credential for it. Files are read again for each connection or start."""

    servers: tuple[Address, ...]
    prefix: str = f"{PREFIX}/"
    authority: Path | None = None
    certificate: Path | None = None
    key: Path | None = None
    login: tuple[str, str] | None = attrs.field(default=None, repr=False)


def is_etcd(store: Path) -> bool:
    """Whether a store is an etcd, not a directory."""
    return str(store).startswith(SCHEME)


def _etcd_store(settings: ControlSettings, state: Path, deps: ProcessDependencies) -> EtcdStore | None:
    """The source for the settings' store; None if it is not an etcd.

    Raises:
        StartError: its description is not valid.
    """
    if not is_etcd(settings.store):
        return None
    try:
        etcd = etcd_of(settings.store)
        services_of(etcd)
    except ConfigError as error:
        raise StartError(f"--store etcd://: {error}") from error
    marks = [state / ETCD_MARK]
    if settings.state_key is not None:
        marks.append(state / SHARED_ETCD_MARK)
    return EtcdStore(
        lambda: etcd_client(etcd, deps),
        etcd.prefix,
        deps.wall_clock,
        lambda store: with_settings_of(store, settings.mesh),
        Loader(without_certificate=settings.without_certificate, on_bug=report_resource_bug),
        tuple(marks),
    )


def etcd_of(store: Path) -> EtcdSettings:
    """The cluster of ``--store etcd://...``. Raises as ``find_etcd``."""
    return find_etcd(str(store).removeprefix(SCHEME), os.environ)


def find_etcd(url: str, environ: Mapping[str, str]) -> EtcdSettings:
    """The cluster from a URL and the environment variables of ``etcdctl``.

    Args:
        url: ``/HOST:PORT,HOST:PORT/PREFIX``.
        environ: ``ETCDCTL_CACERT``, ``_CERT``, ``_KEY``, ``_USER`` (``NAME`` or ``NAME:PASSWORD``), ``_PASSWORD``.

    Raises:
        ConfigError: it is not valid, or the configuration would be sent without encryption.
    """
    hosts, _, prefix = url.strip("/").partition("/")
    try:
        servers = tuple(Address.parse(host if ":" in host else f"{host}:{PORT}") for host in hosts.split(",") if host)
    except (ConfigError, ProtocolError, ValueError) as error:
        raise ConfigError(f"{hosts!r:.80} names no server; expected etcd://HOST:PORT[,HOST:PORT][/PREFIX]") from error
    if not servers:
        raise ConfigError("give a server, as in etcd://127.0.0.1:2379")
    files = {name: environ.get(f"ETCDCTL_{name}", "") for name in ("CACERT", "CERT", "KEY")}
    if bool(files["CERT"]) != bool(files["KEY"]):
        raise ConfigError("set ETCDCTL_CERT and ETCDCTL_KEY together")
    remote = next((each for each in servers if not is_loopback(each.host)), None)
    if remote is not None and not files["CACERT"]:
        raise ConfigError(
            f"{remote} is another machine, and the configuration contains secrets: use TLS, with the CA of etcd's certificate "
            "in the file of ETCDCTL_CACERT"
        )
    name, _, password = environ.get("ETCDCTL_USER", "").partition(":")
    authority, certificate, key = (Path(value) if value else None for value in files.values())
    login = (name, password or environ.get("ETCDCTL_PASSWORD", "")) if name else None
    return EtcdSettings(servers, f"{prefix.strip('/') or PREFIX}/", authority, certificate, key, login)


def services_of(etcd: EtcdSettings, limits: Limits = LIMITS) -> tuple[Service, ...]:
    """The address and the credential of each server.

    Raises:
        ConfigError: a file cannot be read.
    """
    try:
        credential = (
            Credential(read_pem(etcd.certificate), read_pem(etcd.key)) if etcd.certificate and etcd.key else None
        )
    except OSError as error:
        raise ConfigError(f"{error.filename} cannot be read: {error.strerror}") from error
    scheme = "https" if etcd.authority is not None else "http"
    trust = Trust(etcd.authority, credential=credential)
    return tuple(
        Service(f"etcd at {server}", f"{scheme}://{server}/v3/", trust=trust, limits=limits) for server in etcd.servers
    )


def etcd_client(etcd: EtcdSettings, deps: ProcessDependencies, limits: Limits = LIMITS) -> EtcdClient:
    """A client that the caller closes. Raises as ``services_of``."""
    return EtcdClient(services_of(etcd, limits), etcd.login, client_context(deps))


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
    # Only a directory has the other fields.
    name_of: Callable[[str], str] = str
    """Converts the file of an origin to the name of a text."""
    notes: Callable[[], tuple[Finding, ...]] = tuple
    """Returns what the store has to say about its last write."""
    read_written: Callable[[], None] | None = None
    """Reads only the files of an operator's last change."""
    pending: Callable[[], Pending | None] = lambda: None
    """Returns the change by hand that is not published yet."""
    seen: SeenVersions = attrs.field(factory=SeenVersions)
    reader: FileReader | None = None


def open_store(
    source: Source | None, settings: ControlSettings, state: Path, deps: ProcessDependencies, events: PodEvents
) -> OpenStore:
    """The store of the settings, unless a source is given.

    Raises:
        StartError: the store does not exist.
    """
    if source is not None:
        return OpenStore(source, _versions(History(state / "history", source.name), deps))
    if is_kubernetes(settings.store):
        return _open_cluster(settings, state, deps, events)
    shared = _etcd_store(settings, state, deps)
    if shared is not None:
        # etcd also has the history.
        return OpenStore(shared, _versions(shared, deps), shared, lambda: shared.content, shared)
    history = History(state / "history", "--mesh-config")
    copies = settings.replaced_files or state / HIDDEN_REPLACED_FILES
    replaced = ReplacedFiles(copies, lambda: history.recorded, deps.wall_clock)
    folder = WritableDirectory(settings.store, state, deps.work, keep_replaced=replaced.keep)
    last_valid = LastValidResourceStore(state / "last-good")
    memory = RecordingMemory(last_valid, folder.name_of, history.keep_texts)
    loader = Loader(without_certificate=settings.without_certificate, on_bug=report_resource_bug)
    store = DirectoryStore(
        [settings.store], loader, wall_clock=deps.wall_clock, name=FILES, optional=settings.is_store_optional
    )
    # Unlike ``trio.current_time``, this also works in a thread.
    clock = trio.lowlevel.current_clock().current_time
    reader = FileReader(store, clock, memory=last_valid, last_good=memory)
    saved = VersionFile(state / STORE_VERSIONS, memory.save)
    saved.load()
    files = FileSource(
        with_settings_of(folder.reading(reader), settings.mesh, clock),
        lambda: make_watcher([str(settings.store)]),
        run_sync=deps.work,
        after=saved.save,
        # Other control planes may write to a network file system, and no notification reports that.
        expect=store.expect if is_local_directory(settings.store) else lambda _paths: None,
        accept_loss=reader.accept_loss,
    )
    return OpenStore(
        files,
        _versions(history, deps),
        files,
        lambda: memory.content,
        folder,
        name_of=folder.name_of,
        notes=lambda: replaced.notes,
        read_written=lambda: files.refresh(folder.written),
        pending=lambda: files.pending,
        seen=saved.seen,
        reader=reader,
    )


def _versions(storage: HistoryStorage, deps: ProcessDependencies) -> VersionHistory:
    return VersionHistory(storage, deps.work, deps.wall_clock, log_version)


def _open_cluster(settings: ControlSettings, state: Path, deps: ProcessDependencies, events: PodEvents) -> OpenStore:
    history = History(state / "history", "kubernetes")
    history.recorded = mark_unknown_content(history.recorded)
    memory = RecordingMemory(LastValidResourceStore(state / "last-good"), str, history.keep_texts)
    cluster = create_store_source(settings, history, memory, deps, events)
    history.authors = cluster.source.objects.authors
    return OpenStore(
        cluster.source, _versions(history, deps), cluster.source, lambda: cluster.content, validating=cluster
    )


def is_lost_store(store: Path, state: Path) -> bool:
    """Whether a store is gone, and the state directory has its last content."""
    if os.path.exists(store):  # noqa: PTH110 - never raises
        return False
    places, record = LastValidResourceStore(state / "last-good").recall()
    return record.roots == (str(store.absolute()),) and any(is_below(file, [str(store)]) for _, file in places)


def check_store(store: Path) -> None:
    """Check that a store is a directory that this user can read.

    Raises:
        StartError: it is not.
    """
    try:
        next(store.iterdir(), None)
    except NotADirectoryError:
        raise StartError(
            f"--store {store}: not a directory; give the directory that contains the file: --store {store.parent}"
        ) from None
    except FileNotFoundError:
        typed = as_typed(store)
        hint = "create it (it can be empty), or run `meshd init` for a starter config/"
        if "://" in typed:
            hint = "a URL must begin with etcd:// or kubernetes://"
        raise StartError(f"--store {typed}: no such directory; {hint}") from None
    except PermissionError as error:
        raise StartError(f"--store {store}: {permission_problem(store)}") from error
    except OSError as error:
        raise StartError(f"--store {store}: {error.strerror}") from error
