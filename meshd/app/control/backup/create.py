"""Creates a backup, also of a running control plane."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd import __version__
from meshd.app.control.backup.archive import MAX_BACKUP_SIZE, WHOLE_STORE, Backup, Files, check_ca, is_within
from meshd.app.control.backup.cluster import ClusterConfiguration
from meshd.app.control.backup.configuration import DirectoryConfiguration, open_configuration
from meshd.app.control.backup.in_force import (
    LAST_GOOD,
    Cause,
    Gap,
    fill_gaps,
    find_gaps,
    policies_of,
    reader_record,
    recorded_versions,
)
from meshd.app.control.backup.location import Location, read_location
from meshd.app.control.backup.settings import read_permissions, read_settings
from meshd.app.control.backup.state import DirectoryState, open_state
from meshd.app.control.preflight import LOCK_FILE, is_locked
from meshd.app.control.store_url import ETCD_MARK, PREFIX, check_store, is_etcd
from meshd.app.process.runtime import ProcessDependencies
from meshd.config.documents.files import as_typed
from meshd.config.documents.readings import REMOVAL_REST
from meshd.config.documents.removals import is_policy
from meshd.config.documents.version import pause_after_move
from meshd.config.model.discovery.endpoints import ENDPOINT_KINDS
from meshd.config.yaml.document import CLUSTER_PREFIX
from meshd.control.replicas.sync import read_mark
from meshd.control.sources.files import MAX_FOLLOW_UP_DELAY
from meshd.control.sources.last_valid import INDEX, Versions
from meshd.errors import ConfigError, MeshdError
from meshd.net.clients.service import ServiceError
from meshd.text import first_names
from meshd.units import MIB, SECONDS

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
    """Read all parts as they are, and note what is damaged or cannot be read.

    Raises:
        ConfigError: there is no state, the flags do not fit it, or the files are too large.
        ServiceError: the server with the state does not respond, and the state directory has no copy.
    """
    backup, location, root = Backup(deps.wall_clock(), __version__), installation.location, installation.root
    if root is not None:
        settings = read_settings(root)
        backup = attrs.evolve(backup, settings=settings, permissions=read_permissions(root, settings))
    if location is None:
        return backup
    with installation.as_service():
        backup = await _add_state(backup, location, installation.state, deps)
        try:
            check_ca(backup)
        except ConfigError as error:
            backup = _with_missing(backup, "state/ca", str(error))
        if location.key is None:
            _check_same_store(location, installation.state)
        # The record stands in for its own directory. That of `meshd up` need not even exist.
        if location.is_directory and not _is_recorded_directory(location, backup.state):
            check_store(location.store)
        backup = await _add_configuration(backup, location, installation.state, deps)
    parts = (backup.state, backup.store, backup.settings)
    if sum(len(data) for part in parts for data in part.values()) > MAX_BACKUP_SIZE:
        raise ConfigError(f"the files are larger than {MAX_BACKUP_SIZE // MIB} MiB, the limit of a backup")
    return backup


def _with_missing(backup: Backup, name: str, problem: str) -> Backup:
    return attrs.evolve(backup, missing={name: problem, **backup.missing})


async def _add_state(backup: Backup, location: Location, directory: Path, deps: ProcessDependencies) -> Backup:
    """If the server has failed for good, the copy in the directory may be the last one of the CA."""
    source, missing = open_state(location, directory, deps), {}
    try:
        state, mesh, problems = await source.read()
    except ServiceError:
        if (mark := read_mark(directory)) is None:
            raise
        state, _, problems = await DirectoryState(directory, location).read()
        mesh = mark.mesh
        missing["state"] = f"the state is only the copy in {directory}, and may lack recent changes in {source.place}"
    if not state:
        raise ConfigError(f"there is no state in {source.place}: use the same flags as the control plane")
    missing |= {f"state/{name}": problem for name, problem in problems.items()}
    return attrs.evolve(backup, location=location, state=state, mesh=mesh, missing=missing)


async def _add_configuration(backup: Backup, location: Location, state: Path, deps: ProcessDependencies) -> Backup:
    """No fault of the store prevents the backup of the state."""
    try:
        async with open_configuration(location, state, deps) as configuration:
            backup = attrs.evolve(backup, store=await configuration.read())
            if isinstance(configuration, DirectoryConfiguration):
                backup = attrs.evolve(backup, unreadable=configuration.unreadable)
            elif isinstance(configuration, ClusterConfiguration):
                await configuration.check_kinds(key for key, _ in _versions_of(backup))
                if location.key is None:
                    await configuration.check_identity(state)
            elif configuration.is_lost(state, backup.state):
                backup = _with_missing(backup, WHOLE_STORE, "etcd has lost the configuration")
    except* (MeshdError, OSError) as group:
        if location.is_directory:
            backup = attrs.evolve(backup, unreadable={".": _first_message(group)})
        else:
            backup = _with_missing(backup, WHOLE_STORE, _first_message(group))
    if backup.unreadable and not _versions_of(backup):
        if not _is_recorded_directory(location, backup.state) or f"state/{LAST_GOOD}/{INDEX}" in backup.missing:
            problem = f"no saved copy replaces the unreadable paths of the store ({first_names(backup.unreadable)})"
            backup = _with_missing(backup, WHOLE_STORE, problem)
    return backup


def _first_message(error: BaseException) -> str:
    return _first_message(error.exceptions[0]) if isinstance(error, BaseExceptionGroup) else str(error)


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
        ConfigError, ServiceError: as ``create_backup``.
    """
    backup = await create_backup(installation, deps)
    if (location := backup.location) is None:
        return backup
    gaps = _gaps_of(backup)
    with installation.as_service():
        lock = installation.state / LOCK_FILE
        is_running = bool(gaps) and lock.exists() and is_locked(lock)
        is_own_store = _is_recorded_directory(location, backup.state)
    if is_running:
        backup, gaps = await _wait_followed(installation, deps, backup, gaps)

    record, versions = reader_record(backup.state), _versions_of(backup)
    is_holding = bool(versions and record.held_since)
    is_foreign = bool(gaps) and location.is_directory and not is_own_store
    if not (is_running or is_holding or is_foreign):
        # The next start puts the valid edits in force.
        gaps = [gap for gap in gaps if gap.cause is not Cause.EDITED]
    if gaps or is_holding:
        backup = fill_gaps(backup, versions, gaps, only_recorded=is_holding or is_foreign)
    if is_foreign and record.roots:
        # A later backup of the new directory must see that this one is of another store.
        backup = attrs.evolve(backup, location=attrs.evolve(location, store=Path(record.roots[0])))
    return _check_previous_store(backup)


async def _wait_followed(
    installation: Installation, deps: ProcessDependencies, first: Backup, first_gaps: list[Gap]
) -> tuple[Backup, list[Gap]]:
    """Read again until the control plane has followed the edits, or should have. Return the last result."""
    backup, gaps = first, first_gaps
    deadline = trio.current_time() + EDIT_TIMEOUT + pause_after_move(len(_versions_of(backup)))
    while _may_close(gaps) and trio.current_time() < deadline:
        await trio.sleep(RETRY_INTERVAL)
        backup = await create_backup(installation, deps)
        gaps = _gaps_of(backup)
        # Instances may move all the time. The first reading counts once the control plane has followed it.
        if gaps and all(gap.key.kind in ENDPOINT_KINDS for gap in first_gaps):
            if not _gaps_of(attrs.evolve(first, state=backup.state), among=first_gaps):
                return attrs.evolve(backup, store=first.store), []
    return backup, gaps


def _recorded_store(backup: Backup) -> str:
    """The ``_store_id`` of the store that the record of the resources comes from."""
    roots = reader_record(backup.state).roots
    if any(file.startswith(CLUSTER_PREFIX) for _, file in recorded_versions(backup.state)):
        roots = (CLUSTER_PREFIX,)
    return _store_id(Location(Path(roots[0] if roots else ".")))


def _versions_of(backup: Backup) -> Versions:
    """The record of etcd is not needed: it accepts only valid resources, and marks its own loss."""
    location = backup.location
    if location is None or is_etcd(location.store) or _recorded_store(backup) != _store_id(location):
        return {}
    return recorded_versions(backup.state)


def _check_previous_store(backup: Backup) -> Backup:
    """Another type of store is not in force while it lacks policies, and cannot take the files of the previous one."""
    assert backup.location is not None
    # With its mark, this etcd has been in force. Earlier releases did not record it.
    has_been_in_force = (
        is_etcd(backup.location.store) and ETCD_MARK in backup.state and _recorded_store(backup) == "directory"
    )
    if _recorded_store(backup) == _store_id(backup.location) or has_been_in_force:
        return backup
    recorded = {key for key, _ in recorded_versions(backup.state) if is_policy(key)}
    if recorded and (dropped := sorted(map(str, recorded - policies_of(backup.store)))):
        return _with_missing(
            backup, WHOLE_STORE, f"the store lacks policies of the previous one ({first_names(dropped)})"
        )
    return backup


def _gaps_of(backup: Backup, among: Sequence[Gap] = ()) -> list[Gap]:
    keys = {gap.key for gap in among}
    versions = {place: digest for place, digest in _versions_of(backup).items() if not keys or place[0] in keys}
    gaps = find_gaps(backup, versions)
    if backup.location is not None and backup.location.is_directory:
        return list(gaps)
    # A cluster's edits and deletions are in force at once, but its record may be minutes old.
    return [gap for gap in gaps if gap.cause is Cause.INVALID]


def _may_close(gaps: Sequence[Gap]) -> bool:
    return any(gap.cause is not Cause.INVALID for gap in gaps)


def find_greater_part(previous: Backup, created: Backup) -> str:
    """What an earlier backup has that a new one should have too; "" if the new one may replace it."""
    files = [f"state/{name}" for name in previous.state]
    if previous.location is not None:
        files.append(WHOLE_STORE)
    usable = [name for name in files if not is_within(name, previous.missing)]
    for name, problem in created.missing.items():
        if any(is_within(file, (name,)) for file in usable):
            return f"what the new one lacks: {problem}"
    if names := [name for name in previous.store if is_within(name, created.unreadable) and name not in created.store]:
        return f"files that cannot be read now: {first_names(names)}"
    if (
        previous.location is None
        or created.location is None
        or previous.location.to_saved() == created.location.to_saved()
    ):
        return ""
    if dropped := sorted(map(str, policies_of(previous.store) - policies_of(created.store))):
        return f"policies of the store {as_typed(previous.location.store)} that the present one lacks: {first_names(dropped)}"
    return ""
