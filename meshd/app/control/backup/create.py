"""Creates a backup, also of a running control plane."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd import __version__
from meshd.app.control.backup.archive import MAX_BACKUP_SIZE, Backup, Files, check_ca
from meshd.app.control.backup.cluster import ClusterConfiguration
from meshd.app.control.backup.configuration import EtcdConfiguration, open_configuration
from meshd.app.control.backup.in_force import Cause, Gap, find_gaps, reader_record, recorded_versions
from meshd.app.control.backup.location import Location, read_location
from meshd.app.control.backup.settings import read_permissions, read_settings
from meshd.app.control.backup.state import open_state
from meshd.app.control.preflight import LOCK_FILE, is_locked
from meshd.app.control.store_url import PREFIX, check_store, is_etcd
from meshd.app.process.runtime import ProcessDependencies
from meshd.config.documents.files import as_typed
from meshd.config.documents.readings import REMOVAL_REST
from meshd.config.documents.version import pause_after_move
from meshd.config.model.discovery.endpoints import ENDPOINT_KINDS
from meshd.control.sources.files import MAX_FOLLOW_UP_DELAY
from meshd.control.sources.last_valid import Versions
from meshd.errors import ConfigError
from meshd.text import first_names
from meshd.units import MIB, SECONDS
from meshd.unknown import Unknown, UnknownResult

EDIT_TIMEOUT: Final = REMOVAL_REST + MAX_FOLLOW_UP_DELAY
"""The time in which a control plane publishes a removal, and records it."""
RETRY_INTERVAL: Final = 0.25 * SECONDS


@attrs.frozen
class Installation:
    """The places from which a backup is made, or to which it is restored."""

    state: Path
    location: Location | None
    """None for a machine with only proxies."""
    root: Path | None = None
    """The directory with ``etc``, if systemd runs the programs."""
    as_service: Callable[[], AbstractContextManager[object]] = nullcontext
    """Runs a block as the owner of the state and the store. Root must not write through the links of that user."""


async def create_backup(installation: Installation, deps: ProcessDependencies) -> Backup:
    """Read all parts, and check them.

    Raises:
        ConfigError: a part is missing or damaged.
        ServiceError: etcd or the API server does not respond.
    """
    backup, location, root = Backup(deps.wall_clock(), __version__), installation.location, installation.root
    if root is not None:
        settings = read_settings(root)
        backup = attrs.evolve(backup, settings=settings, permissions=read_permissions(root, settings))
    if location is None:
        return backup
    with installation.as_service():
        source = open_state(location, installation.state, deps)
        state, mesh, problem = await source.read()
        if not state:
            raise ConfigError(f"there is no state in {source.place}: use the same flags as the control plane")
        check_ca(attrs.evolve(backup, state=state))
        if problem:
            raise ConfigError(f"the backup would be incomplete: {problem}")
        if location.key is None:
            _check_same_store(location, installation.state)
        # The directory of `meshd up` need not exist. The record tells whether it had resources.
        if location.is_directory and (location.store.exists() or not _is_recorded_directory(location, state)):
            check_store(location.store)
        async with open_configuration(location, installation.state, deps) as configuration:
            store = await configuration.read()
            if isinstance(configuration, EtcdConfiguration) and configuration.is_lost(installation.state, state):
                raise ConfigError("etcd has lost the configuration: restore it before the next backup")
            if isinstance(configuration, ClusterConfiguration):
                await configuration.check_kinds(key for key, _ in recorded_versions(state, of_cluster=True))
                if location.key is None:
                    await configuration.check_identity(installation.state)
    backup = attrs.evolve(backup, location=location, state=state, store=store, mesh=mesh)
    if sum(len(data) for part in (state, store, backup.settings) for data in part.values()) > MAX_BACKUP_SIZE:
        raise ConfigError(f"the files are larger than {MAX_BACKUP_SIZE // MIB} MiB, the limit of a backup")
    return backup


def _check_same_store(location: Location, state: Path) -> None:
    """Refuse a store that the state does not belong to. A directory may have moved, so its content decides later."""
    try:
        own = read_location(state) or location
    except ConfigError:
        # --store is the way out of a damaged note.
        return
    if _store_id(own) != _store_id(location):
        raise ConfigError(
            f"the control plane of {state} uses the store {as_typed(own.store)}, not {as_typed(location.store)}: "
            "correct --store or --state"
        )


def _store_id(location: Location) -> str:
    """The part of a store's name that is the same on each machine."""
    if is_etcd(location.store):
        # The URL is a path, whose parts are the scheme, the servers and the prefix.
        return f"etcd/{'/'.join(location.store.parts[2:]) or PREFIX}"
    return "directory" if location.is_directory else "cluster"


def _is_recorded_directory(location: Location, state: Files) -> bool:
    return location.store.resolve() in (Path(root).resolve() for root in reader_record(state).roots)


async def create_complete_backup(installation: Installation, deps: ProcessDependencies) -> Backup:
    """Create a backup that has every resource in force. It waits for a running control plane to read recent edits.

    Raises:
        ConfigError, ServiceError: as ``create_backup``, or the store lacks such a resource.
        UnknownResult: the control plane does not confirm an edit.
    """
    first = backup = await create_backup(installation, deps)
    first_gaps = gaps = _gaps_of(backup)
    if not gaps:
        return backup
    with installation.as_service():
        lock = installation.state / LOCK_FILE
        is_running = lock.exists() and is_locked(lock)
        assert backup.location is not None
        is_own_store = _is_recorded_directory(backup.location, backup.state)
    deadline = trio.current_time() + EDIT_TIMEOUT + pause_after_move(len(_versions_of(backup)))
    while is_running and _may_close(gaps) and trio.current_time() < deadline:
        await trio.sleep(RETRY_INTERVAL)
        backup = await create_backup(installation, deps)
        if not (gaps := _gaps_of(backup)):
            return backup
        # Instances may move all the time. The first reading counts once the control plane has followed it.
        if all(gap.key.kind in ENDPOINT_KINDS for gap in first_gaps):
            if not _gaps_of(attrs.evolve(first, state=backup.state), among=first_gaps):
                return attrs.evolve(backup, store=first.store)
    if lost := [gap for gap in gaps if gap.cause is not Cause.EDITED]:
        raise ConfigError(_incomplete_message(lost, is_running=is_running))
    if reader_record(backup.state).held_since or not is_own_store:
        raise ConfigError(_incomplete_message(gaps, is_running=is_running))
    if is_running:
        missing = f"the control plane has not confirmed the latest edits ({first_names(map(str, gaps))})"
        raise UnknownResult([Unknown(missing, "run `meshd check`, and try again")], "no backup was written")
    # The next start puts these valid edits in force.
    return backup


def _versions_of(backup: Backup) -> Versions:
    """Nothing is recorded for etcd, which accepts only valid resources, and marks its own loss."""
    if backup.location is None or is_etcd(backup.location.store):
        return {}
    return recorded_versions(backup.state, of_cluster=not backup.location.is_directory)


def _gaps_of(backup: Backup, among: Sequence[Gap] = ()) -> list[Gap]:
    keys = {gap.key for gap in among}
    versions = {place: digest for place, digest in _versions_of(backup).items() if not keys or place[0] in keys}
    gaps = find_gaps(backup, versions)
    if backup.location is not None and backup.location.is_directory:
        return list(gaps)
    # A cluster's edits and deletions are in force at once, but its record may be minutes old.
    return [gap for gap in gaps if gap.cause is Cause.INVALID]


def _may_close(gaps: Sequence[Gap]) -> bool:
    return all(gap.cause is not Cause.INVALID for gap in gaps)


def _incomplete_message(gaps: Sequence[Gap], *, is_running: bool) -> str:
    hint = "`meshd check` says how to correct this"
    if not is_running:
        hint = "restore or correct the files, or start the control plane if you have removed them on purpose"
    return (
        f"no backup was written, because the store lacks configuration that is in force: {first_names(map(str, gaps))}. "
        f"If --store and --state are those of the control plane, {hint}"
    )
