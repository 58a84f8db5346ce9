"""Shares the state directory between control planes: through etcd (``--state-key``), or Secrets (``--state-secret``)."""

from __future__ import annotations

import logging
import os
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import TypeVar

import attrs
import trio

from meshd.app.control.ca import open_signing_authority
from meshd.app.control.kubernetes.state import ClusterState, open_secret_client, state_store_of
from meshd.app.control.settings import ControlSettings
from meshd.app.control.startup import Startup
from meshd.app.control.store_url import etcd_client, etcd_of
from meshd.app.process.runtime import ProcessDependencies, expected_error, open_dependencies
from meshd.control.audit import AuditLog
from meshd.control.ca.jwt import JWT_DIRECTORY, JwtAuthority
from meshd.control.kubernetes.admission.service_name import ServiceAddress
from meshd.control.quotas.counters import SharedQuotas
from meshd.control.replicas import receipts
from meshd.control.replicas.checkpoint import Checkpoint
from meshd.control.replicas.lock import LOCK, lock_copy
from meshd.control.replicas.quotas import QuotaUsageSync
from meshd.control.replicas.state import CREATE_KEY_HINT, Encryption, StateFiles, StateStore
from meshd.control.replicas.sync import INITIAL_MARK, RETRY_DELAY, StateCopy, initialize_copy, read_mark
from meshd.control.replicas.transactions import Replica
from meshd.control.state.names import AUDIT_LOG, SIGNING_ROOT
from meshd.disk import bounded, files
from meshd.errors import UNREACHABLE, ConfigError, StartError
from meshd.net.clients.service import Limits, ServiceError
from meshd.text import NotText, read_text
from meshd.unknown import Unknown, UnknownResult

logger = logging.getLogger(__name__)

T = TypeVar("T")

CONFIG_EXIT_CODE = 78
LOCK_RETRY_DELAY = 0.05
PREFIX = "state/"
"""The key prefix of the state. It follows the prefix of the configuration."""
LIMITS = Limits(answer=3.0, total=3.5, body=256 * 1024 * 1024, tries=2)
"""Seconds. A proxy waits for its certificate in the meantime, and can ask another control plane."""


@attrs.frozen(eq=False)
class SharedState:
    """A copy of the shared state, and the resources to close with it."""

    copy: StateCopy
    _lock: int
    checkpoint: Checkpoint
    """Only for etcd. ``cluster`` has its own one, which it restores earlier."""
    cluster: ClusterState | None = None

    @property
    def share_audit_line(self) -> Callable[[bytes], object] | None:
        """See ``AuditLog``."""
        return None if self.cluster is None else partial(receipts.request_replication, self.copy.folder.state)

    def open_replica(self, startup: Startup, audit: AuditLog, counters: SharedQuotas) -> Replica:
        """Create the part that keeps the copy up to date."""
        quota_sync = QuotaUsageSync(counters.accounts, self.copy.store, startup.epoch)
        replica = Replica(self.copy, audit, quota_sync)
        agreed = startup.metrics.gauge(
            "meshd_control_state_agreed", "Whether the shared state of the control planes can be read and written."
        )
        agreed.labels().follow(lambda: not replica.problem)
        # Each control plane with etcd knows all proxies, so each may write. The next one may start in a moment.
        save_checkpoint = partial(self.checkpoint.run, lambda: True, at_once=True)
        startup.add_jobs(replica.run, quota_sync.run, *(self.cluster.tasks() if self.cluster else (save_checkpoint,)))
        return replica

    def close(self) -> None:
        """Release the directory for another process."""
        self.copy.store.client.close()
        os.close(self._lock)


def read_key(path: Path) -> Encryption:
    """The encryption key of the shared state.

    Raises:
        ConfigError: the file cannot be read, or has no valid key.
    """
    try:
        return Encryption.of(read_text(bounded.read_setting(path)))
    except NotText as error:
        raise ConfigError(f"--state-key {path}: {error.message}; {CREATE_KEY_HINT}") from error
    except OSError as error:
        raise ConfigError(f"--state-key {path} cannot be read: {error.strerror}") from error
    except ConfigError as error:
        raise ConfigError(f"--state-key {path}: {error}") from error


async def open_shared_state(
    store: Path, key: Path | ServiceAddress, state: Path, deps: ProcessDependencies
) -> SharedState:
    """The copy in a state directory. It is created if it does not exist. ``key``: the key file for etcd, or the Secret.

    Raises:
        ConfigError: the directory is not valid, or another process uses it.
    """
    if isinstance(key, ServiceAddress):
        return await _open_copy(state_store_of(open_secret_client(store, key, deps)), state, deps)
    etcd = etcd_of(store)
    encryption = read_key(key)
    client = etcd_client(etcd, deps, LIMITS)
    return await _open_copy(StateStore(client, f"{etcd.prefix}{PREFIX}", encryption), state, deps)


async def _open_copy(
    store: StateStore, state: Path, deps: ProcessDependencies, cluster: ClusterState | None = None
) -> SharedState:
    files.ensure_directory(state)
    for _ in range(10):
        # A command that checks for a running control plane locks it for a moment.
        if (lock := lock_copy(state)) is not None:
            break
        await trio.sleep(LOCK_RETRY_DELAY)
    else:
        raise ConfigError(
            "is the copy of another running control plane: with a shared state, each control plane needs its own directory (--state)",
            origin=str(state),
        )
    copy = StateCopy(StateFiles(state), store, state / AUDIT_LOG, deps.wall_clock, read_mark(state))
    return SharedState(copy, lock, Checkpoint.of(state, store, deps.work), cluster)


async def initialize_shared_state(
    settings: ControlSettings, state: Path, deps: ProcessDependencies, cluster: ClusterState | None
) -> SharedState:
    """Load the shared state into a state directory: from the cluster, or else from the etcd of the settings.

    Raises:
        ConfigError: it cannot be loaded; see ``initialize_copy``.
    """
    # Commands that use this module do not need the rest of a control plane.
    from meshd.app.control.lost_ca import check_no_mesh

    if cluster is not None:
        shared = await _open_copy(state_store_of(cluster.client), state, deps, cluster)
    else:
        assert settings.state_key is not None
        shared = await open_shared_state(settings.store, settings.state_key, state, deps)
    is_new = shared.copy.mark in (None, INITIAL_MARK)
    try:
        guard = partial(check_no_mesh, settings, state, deps)
        await initialize_copy(shared.copy, partial(_create_state, settings, state, deps.wall_clock), guard)
        if cluster is None and not (state / "services.json").exists():
            await _restore_checkpoint(shared.checkpoint, is_new=is_new)
    except BaseException:
        shared.close()
        raise
    return shared


async def _restore_checkpoint(checkpoint: Checkpoint, *, is_new: bool) -> None:
    """A new replica waits for etcd, as it does for the shared state. Others start with what they know."""
    while True:
        try:
            await checkpoint.restore()
        except (ServiceError, OSError) as error:
            if is_new and isinstance(error, ServiceError):
                await trio.sleep(RETRY_DELAY)
                continue
            logger.warning(
                "cannot read the services that the other control planes know: calls to removed services may be sent"
                " in plaintext",
                extra={"error": str(error)},
            )
        return


def _create_state(settings: ControlSettings, state: Path, wall_clock: Callable[[], float]) -> None:
    open_signing_authority(settings, state, wall_clock)
    JwtAuthority(state / JWT_DIRECTORY, settings.trust_domain, wall_clock).reload()


def load_state(state: Path, store: Path, key: Path | ServiceAddress) -> int:
    """Copy a state directory into an etcd or a Secret. Returns the number of files.

    Raises:
        StartError: the store already has a state, or cannot be used.
    """

    async def load(deps: ProcessDependencies) -> int:
        if not (state / SIGNING_ROOT).exists():
            raise ConfigError("is not the state directory of a control plane", origin=str(state))
        with closing(await open_shared_state(store, key, state, deps)) as shared:
            copy = shared.copy
            if copy.mark is not None or not await _initialize(copy):
                if isinstance(key, ServiceAddress):
                    raise ConfigError(f"{copy.store.place} already has a state: stop the control planes, and delete it")
                raise ConfigError("etcd already has a state: use another prefix, as in etcd://HOST:PORT/PREFIX")
            return len(copy.folder.known)

    return run_command(load)


async def _initialize(copy: StateCopy) -> bool:
    # A store that fails this read has not been changed.
    await copy.store.read_change_log()
    try:
        return await copy.initialize()
    except ServiceError as error:
        if error.status and error.status < HTTPStatus.INTERNAL_SERVER_ERROR:
            raise
        hint = "`meshd state save DIR` shows whether the store has it"
        raise UnknownResult([Unknown(str(error), hint)], "the state may have been copied") from error


def save_state(state: Path, store: Path, key: Path | ServiceAddress) -> int:
    """Copy the state from an etcd or a Secret into a directory. Returns the number of files.

    Raises:
        StartError: the directory is not empty, or the store has no state or cannot be used.
    """

    async def fetch(deps: ProcessDependencies) -> int:
        files.ensure_directory(state)
        if os.listdir(state):  # noqa: PTH208 - nothing else runs here
            raise ConfigError("is not empty: use another directory", origin=str(state))
        shared = await open_shared_state(store, key, state, deps)
        try:
            return await shared.copy.save()
        finally:
            shared.close()
            (state / LOCK).unlink()

    return run_command(fetch)


def run_command(command: Callable[[ProcessDependencies], Awaitable[T]]) -> T:
    """Run a command that uses a store.

    Raises:
        StartError: the command has failed; with the exit code 69 if the store does not respond.
    """

    async def run() -> T:
        async with open_dependencies() as deps:
            return await command(deps)

    try:
        return trio.run(run)
    except BaseExceptionGroup as group:
        error = expected_error(group)
        if error is None:
            raise
        if isinstance(error, UnknownResult):
            raise error from None
        raise StartError(
            str(error), exit_code=UNREACHABLE if isinstance(error, ServiceError) else CONFIG_EXIT_CODE
        ) from None
