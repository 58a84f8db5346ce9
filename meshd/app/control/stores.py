"""Opens the store of the configuration: a directory, a Kubernetes cluster or etcd (``--store``)."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol

import attrs

from meshd.app.control.changes import Changes
from meshd.app.control.kubernetes import store as kubernetes_store
from meshd.app.control.settings import ControlSettings
from meshd.app.mesh_config import with_settings_of
from meshd.app.pem import read_pem
from meshd.app.process.runtime import ProcessDependencies
from meshd.certs import files as certs_files
from meshd.certs.tls.contexts import Credential
from meshd.config.documents.directory import DirectoryStore
from meshd.config.documents.files import as_typed
from meshd.config.documents.source import Source
from meshd.config.yaml.loader import Loader
from meshd.control.sources.files import FileSource, make_watcher
from meshd.control.sources.last_valid import LastValidResourceStore
from meshd.control.store.directory import Folder
from meshd.control.store.history import History, VersionHistory
from meshd.control.store.plan import RecordingMemory
from meshd.errors import ConfigError, ProtocolError, StartError
from meshd.net.address import Address, is_loopback
from meshd.net.clients import ClientContext as OutsideWorld
from meshd.net.clients import Limits, Service, Trust

if TYPE_CHECKING:
    from meshd.control.store.etcd import EtcdStore


# ``--store etcd://HOST:PORT``: the configuration of a mesh in an etcd, for several control planes.

SCHEME: Final = "etcd:"
"""The beginning of the URL after its conversion to a path, which cannot have two slashes in a row."""
PREFIX: Final = "meshd"
PORT: Final = 2379
LIMITS: Final = Limits(answer=10.0, total=20.0, body=256 * 1024 * 1024, tries=2)
"""Maximum bytes of a response. A page has at most 200 values of 1.5 MiB, in base64."""


@attrs.frozen
class EtcdAt:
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


def source_of(settings: ControlSettings, state: Path, world: ProcessDependencies) -> EtcdStore | None:
    """The source for the settings' store; None if it is not an etcd.

    Raises:
        StartError: its description is not valid.
    """
    if not is_etcd(settings.store):
        return None
    # Most control planes read a directory.
    from meshd.control.store.etcd import EtcdStore
    from meshd.net.clients.etcd import EtcdClient

    outside = OutsideWorld(world.network, world.resolver, world.timers, world.rng, world.wall_clock)
    try:
        at = find_etcd(str(settings.store).removeprefix(SCHEME), os.environ)
        services_of(at)
    except ConfigError as error:
        raise StartError(f"--store etcd://: {error}") from error
    return EtcdStore(
        lambda: EtcdClient(services_of(at), at.login, outside),
        at.prefix,
        world.wall_clock,
        lambda store: with_settings_of(store, settings.mesh),
        Loader(without_certificate=settings.without_certificate),
        state / "etcd-configuration",
    )


def find_etcd(named: str, environ: Mapping[str, str]) -> EtcdAt:
    """The cluster from a URL and the environment variables of ``etcdctl``.

    Args:
        named: ``/HOST:PORT,HOST:PORT/PREFIX``.
        environ: ``ETCDCTL_CACERT``, ``_CERT``, ``_KEY``, ``_USER`` (``NAME`` or ``NAME:PASSWORD``), ``_PASSWORD``.

    Raises:
        ConfigError: it is not valid, or the configuration would be sent without encryption.
    """
    hosts, _, prefix = named.strip("/").partition("/")
    try:
        servers = tuple(Address.parse(host if ":" in host else f"{host}:{PORT}") for host in hosts.split(",") if host)
    except (ConfigError, ProtocolError, ValueError) as error:
        raise ConfigError(f"{hosts!r:.80} names no server; expected etcd://HOST:PORT[,HOST:PORT][/PREFIX]") from error
    if not servers:
        raise ConfigError("give a server, as in etcd://127.0.0.1:2379")
    files = {name: environ.get(f"ETCDCTL_{name}", "") for name in ("CACERT", "CERT", "KEY")}
    if bool(files["CERT"]) != bool(files["KEY"]):
        raise ConfigError("set ETCDCTL_CERT and ETCDCTL_KEY together")
    far = next((each for each in servers if not is_loopback(each.host)), None)
    if far is not None and not files["CACERT"]:
        raise ConfigError(
            f"{far} is another machine, and the configuration contains secrets: use TLS, with the CA of etcd's certificate "
            "in the file of ETCDCTL_CACERT"
        )
    name, _, password = environ.get("ETCDCTL_USER", "").partition(":")
    authority, certificate, key = (Path(said) if said else None for said in files.values())
    login = (name, password or environ.get("ETCDCTL_PASSWORD", "")) if name else None
    return EtcdAt(servers, f"{prefix.strip('/') or PREFIX}/", authority, certificate, key, login)


def services_of(at: EtcdAt) -> tuple[Service, ...]:
    """The clients for its servers.

    Raises:
        ConfigError: a file cannot be read.
    """
    try:
        credential = Credential(read_pem(at.certificate), read_pem(at.key)) if at.certificate and at.key else None
    except OSError as error:
        raise ConfigError(f"{error.filename} cannot be read: {error.strerror}") from error
    scheme = "https" if at.authority is not None else "http"
    trust = Trust(at.authority, credential=credential)
    return tuple(
        Service(f"etcd at {server}", f"{scheme}://{server}/v3/", trust=trust, limits=LIMITS) for server in at.servers
    )


# The store of a control plane: a directory, a Kubernetes cluster, or an etcd.

FILES = "files"


class RefreshableSource(Protocol):
    """A source that can be read again on request."""

    @property
    def looking(self) -> bool:
        """See ``FileSource``."""
        ...

    def look(self) -> None:
        """See ``FileSource``."""
        ...


@attrs.frozen(eq=False)
class Opened:
    """A store, with its changes and its history."""

    source: Source
    changes: Changes
    files: RefreshableSource | None = None
    """The source, if it can be read again on request."""


def open_store(given: Source | None, settings: ControlSettings, state: Path, world: ProcessDependencies) -> Opened:
    """The store of the settings, unless a source is given.

    Raises:
        StartError: the store does not exist.
    """
    if given is not None:
        history = History(state / "history", given.name)
        return Opened(given, Changes(VersionHistory(history, world.work, world.wall_clock)))
    if kubernetes_store.is_kubernetes(settings.store):
        return _open_cluster(settings, state, world)
    shared = source_of(settings, state, world)
    if shared is not None:
        # The etcd also has the history.
        chronicle = VersionHistory(shared, world.work, world.wall_clock)
        return Opened(shared, Changes(chronicle, shared, lambda: shared.held), shared)
    folder = Folder(settings.store, state, world.work)
    history = History(state / "history", "--mesh-config")
    noting = RecordingMemory(LastValidResourceStore(state / "last-good"), folder.name_of, history.keep_texts)
    loader = Loader(without_certificate=settings.without_certificate)
    store = DirectoryStore([settings.store], loader, wall_clock=world.wall_clock, name=FILES, last_good=noting)
    files = FileSource(
        with_settings_of(folder.reading(store), settings.mesh),
        lambda: make_watcher([str(settings.store)]),
        run_sync=world.work,
        after=noting.save,
    )
    chronicle = VersionHistory(history, world.work, world.wall_clock)
    return Opened(files, Changes(chronicle, folder, lambda: noting.held, folder.name_of), files)


def _open_cluster(settings: ControlSettings, state: Path, world: ProcessDependencies) -> Opened:
    from meshd.control.sources.kubernetes.conversion import mark_unknown_content

    history = History(state / "history", "kubernetes")
    history.past = mark_unknown_content(history.past)
    noting = RecordingMemory(LastValidResourceStore(state / "last-good"), str, history.keep_texts)
    cluster = kubernetes_store.store_of(settings, history, noting, world)
    history.authors = cluster.source.objects.authors
    changes = Changes(VersionHistory(history, world.work, world.wall_clock), keeper=cluster, held=lambda: cluster.held)
    return Opened(cluster.source, changes, cluster.source)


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
        mend = "a URL must begin with etcd:// or kubernetes://" if "://" in typed else "create it; it can be empty"
        raise StartError(f"--store {typed}: no such directory; {mend}") from None
    except PermissionError as error:
        raise StartError(f"--store {store}: {certs_files.permission_problem(store)}") from error
    except OSError as error:
        raise StartError(f"--store {store}: {error.strerror}") from error
