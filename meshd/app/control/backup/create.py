"""Creates a backup, also of a running control plane."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path

import attrs

from meshd import __version__
from meshd.app.control.backup.archive import MAX_BACKUP_SIZE, Backup, check_ca
from meshd.app.control.backup.configuration import EtcdConfiguration, open_configuration
from meshd.app.control.backup.location import Location
from meshd.app.control.backup.settings import read_permissions, read_settings
from meshd.app.control.backup.state import open_state
from meshd.app.control.stores import check_store
from meshd.app.process.runtime import ProcessDependencies
from meshd.errors import ConfigError
from meshd.units import MIB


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
        if location.is_directory:
            check_store(location.store)
        async with open_configuration(location, installation.state, deps) as configuration:
            store = await configuration.read()
            if isinstance(configuration, EtcdConfiguration) and configuration.is_lost(installation.state):
                raise ConfigError("etcd has lost the configuration: restore it before the next backup")
    backup = attrs.evolve(backup, location=location, state=state, store=store, mesh=mesh)
    if sum(len(data) for part in (state, store, backup.settings) for data in part.values()) > MAX_BACKUP_SIZE:
        raise ConfigError(f"the files are larger than {MAX_BACKUP_SIZE // MIB} MiB, the limit of a backup")
    check_ca(backup)
    if problem:
        raise ConfigError(f"the backup would be incomplete: {problem}")
    return backup
