"""Reads and checks ``--store`` for a directory or an etcd. Commands such as ``meshd backup`` use it without a control plane."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import attrs

from meshd.app.pem import read_pem
from meshd.app.process.runtime import ProcessDependencies
from meshd.certs.tls.clients import client_context
from meshd.certs.tls.contexts import Credential
from meshd.config.documents.directory import is_below
from meshd.config.documents.files import as_typed
from meshd.control.sources.last_valid import LastValidResourceStore
from meshd.disk.files import permission_problem
from meshd.errors import ConfigError, ProtocolError, StartError
from meshd.net.address import Address, is_loopback
from meshd.net.clients.etcd import EtcdClient
from meshd.net.clients.service import Limits, Service, Trust

SCHEME: Final = "etcd:"
"""The beginning of the URL after its conversion to a path, which cannot have two slashes in a row."""
PREFIX: Final = "meshd"
PORT: Final = 2379
LIMITS: Final = Limits(answer=10.0, total=20.0, body=256 * 1024 * 1024, tries=2)
"""``body`` limits one page, which has at most 200 values of 1.5 MiB, in base64."""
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


def is_lost_store(store: Path, state: Path) -> bool:
    """Whether a store is gone, and the state directory has its last content."""
    if os.path.exists(store):  # noqa: PTH110 - never raises
        return False
    places, record = LastValidResourceStore(state / "last-good").recall()
    return record.roots == (str(store.absolute()),) and any(is_below(file, [str(store)]) for _, file in places)
