"""Checks before a control plane starts: can it use its state directory, and does another control plane use the same directories?"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from meshd.app.control.backup.location import Location, write_location
from meshd.app.control.kubernetes.store import is_kubernetes
from meshd.app.control.settings import ControlSettings
from meshd.app.control.store_url import check_store, is_etcd, is_lost_store
from meshd.config.yaml.namespaces import PREFIX, namespace_below
from meshd.control import discovery
from meshd.control.state.names import SIGNING_ROOT
from meshd.disk import files
from meshd.disk.locks import LockError, open_locked
from meshd.errors import ConfigError, StartError, describe_os_error
from meshd.net.linux import IS_LINUX

logger = logging.getLogger(__name__)

LOCK_FILE: Final = "in-use.lock"
"""The file that a running control plane locks in its state directory."""
_PROBE_SIZE: Final = 4096
"""Bytes that are written to find a full disk."""

_LISTENING: Final = "0A"
"""The state of a listening socket in ``/proc/net/tcp``."""


@contextlib.contextmanager
def usable_directories(settings: ControlSettings, state: Path, *, reads_store: bool = True) -> Iterator[None]:
    """Check the directories of a control plane, and mark them as used while it runs.

    Args:
        settings: The settings of the control plane.
        state: Its state directory.
        reads_store: Whether it reads the configuration from the store of the settings.

    Raises:
        LockError: their file system refuses locks.
        StartError: this user cannot use them.
    """
    is_url = is_kubernetes(settings.store) or is_etcd(settings.store)
    store = settings.store if reads_store and not is_url else None
    if store is not None and (is_lost_store(store, state) or (settings.is_store_optional and not store.exists())):
        store = None
    if store is not None:
        check_store(store)
    try:
        check_state_directory(state)
    except ConfigError as error:
        raise StartError(f"the state directory cannot be used (--state DIR selects another one): {error}") from error
    if settings.applied is not None:
        _prepare_applied(settings.applied, settings.store, state)
    if not settings.advertise_locally:
        yield
        return
    if reads_store:
        write_location(state, Location(settings.store, settings.state_secret or settings.state_key, settings.applied))
    # Other locks of the state directory itself are held only for moments, and would wait for this one.
    locked = {state: state / LOCK_FILE}
    if store is not None and not store.samefile(state):
        locked = {store: store, **locked}
    with mark_as_used(locked) as others:
        if others:
            _warn_about_others(others, discovery.runtime_directory(os.environ))
        yield


def _prepare_applied(applied: Path, store: Path, state: Path) -> None:
    """Create it for this user only, because it may get Secrets."""
    # A restore replaces the state directory, and a store would read the files under other names.
    for flag, other in (("--store", store.resolve()), ("--state", state.resolve())):
        if applied.resolve().is_relative_to(other) or other.is_relative_to(applied.resolve()):
            raise StartError(f"--applied {applied}: choose a directory that does not overlap with {flag} {other}")
    if (namespace := namespace_below(str(applied))) is not None:
        raise StartError(f"--applied {applied}: choose a directory outside {PREFIX}{namespace}")
    try:
        files.ensure_directory(applied)
    except ConfigError as error:
        raise StartError(f"the directory of --applied cannot be used: {error}") from error


def check_state_directory(state: Path) -> None:
    """Create the state directory, and check that this user can read and write everything in it.

    Raises:
        ConfigError: the directory cannot be used.
        StartError: one of its files cannot be used, or the disk accepts no data. A full disk stops only a first start.
    """
    files.ensure_directory(state)
    for path in _files_below(state):
        if not os.access(path, os.R_OK):
            try:
                owner = files.user_name(path.stat().st_uid)
            except FileNotFoundError:
                # Another control plane with this directory has renamed its temporary file.
                continue
            user = files.user_name(os.geteuid())
            raise StartError(
                f"{path}: the user {user} cannot read this file of the state directory, because it belongs to {owner}; "
                f"run `sudo chown -R {user} {state}`, run meshd as {owner}, or use another directory with --state DIR"
            )
    try:
        with tempfile.TemporaryFile(dir=state) as file:
            file.write(b"\0" * _PROBE_SIZE)
            file.flush()
            os.fsync(file.fileno())
    except OSError as error:
        if not files.is_disk_full(error) or not (state / SIGNING_ROOT).exists():
            raise StartError(f"the state directory {state} cannot be written: {write_problem(error)}") from error
        logger.warning(
            "the disk of the state directory is full: proxies get their configuration, but the control plane cannot "
            "save changes or issue certificates until you free some space",
            extra={"directory": str(state)},
        )


def _files_below(directory: Path) -> Iterator[Path]:
    def refuse(error: OSError) -> None:
        # A directory that is gone was a temporary one of another control plane.
        if not isinstance(error, FileNotFoundError):
            raise StartError(f"{error.filename}: {files.permission_problem(Path(error.filename))}") from error

    for folder, _, names in os.walk(directory, onerror=refuse):
        yield from (Path(folder, name) for name in names)


def write_problem(error: OSError) -> str:
    """Why a disk does not accept data, and what to do."""
    reason = describe_os_error(error)
    match error.errno:
        case errno.ENOSPC | errno.EDQUOT:
            return f"{reason}; free some space, or use another directory with --state DIR"
        case errno.EROFS:
            return f"{reason}; use another directory with --state DIR"
        case _:
            return reason


@contextlib.contextmanager
def mark_as_used(locked: Mapping[Path, Path]) -> Iterator[dict[Path, int]]:
    """Mark directories during a block. Yield those that another process has marked, with its ID (0: unknown).

    Args:
        locked: The file or directory to lock, by directory. A missing file is created.

    Raises:
        LockError: a file system refuses locks.
    """
    others: dict[Path, int] = {}
    with contextlib.ExitStack() as marks:
        for directory, path in locked.items():
            try:
                descriptor = open_locked(path)
            except LockError:
                raise
            except OSError:
                # A full disk may have no room for the file, and must not prevent a start.
                continue
            if descriptor is None:
                others[directory] = lock_holder(path)
            else:
                marks.callback(os.close, descriptor)
        yield others


def is_locked(lock: Path) -> bool:
    """Whether a control plane holds the lock of ``mark_as_used`` on this file or directory."""
    with mark_as_used({lock: lock}) as others:
        return bool(others)


def lock_holder(path: Path) -> int:
    """The process that has locked a file, 0 if it is unknown (Linux)."""
    with contextlib.suppress(OSError, ValueError, IndexError):
        inode = str(path.stat().st_ino)
        for line in Path("/proc/locks").read_text(encoding="ascii").splitlines():
            # 1: FLOCK  ADVISORY  WRITE 727 00:1c:1234 0 EOF
            words = line.split()
            if words[1] == "FLOCK" and words[5].rpartition(":")[2] == inode:
                return max(0, int(words[4]))
    return 0


def _warn_about_others(others: Mapping[Path, int], runtime: Path) -> None:
    """Log that another control plane uses the same directories, and what to do."""
    process = next(filter(None, others.values()), 0)
    where = address_of(process, runtime)
    unknown = "a process of another container or machine" if IS_LINUX else "another process"
    logger.warning(
        "another control plane already uses %s: %s. Unless they are replicas, stop one of them%s, because proxies "
        "without --control use only the first one. For a second mesh, start this one with its own --store and --state",
        " and ".join(map(str, others)),
        f"process {process}{f' at {where}' if where else ''}" if process else unknown,
        f" (kill {process})" if process else "",
    )


def address_of(process: int, runtime: Path) -> str:
    """The address of a control plane on this machine, "" if it is unknown.

    Args:
        process: Its process ID.
        runtime: The directory in which control planes of this user publish their address.
    """
    published = discovery.find(runtime)
    if published is not None and published.pid == process:
        return published.url
    return ", ".join(f"port {port}" for port in listening_ports(process))


def listening_ports(process: int) -> list[int]:
    """The TCP ports at which a process of this user listens (Linux)."""
    ports: set[int] = set()
    with contextlib.suppress(OSError):
        sockets = {str(each.readlink()) for each in Path(f"/proc/{process}/fd").iterdir()}
        for table in ("tcp", "tcp6"):
            for line in Path(f"/proc/{process}/net/{table}").read_text(encoding="ascii").splitlines()[1:]:
                words = line.split()
                if words[3] == _LISTENING and f"socket:[{words[9]}]" in sockets:
                    ports.add(int(words[1].rpartition(":")[2], 16))
    return sorted(ports)
