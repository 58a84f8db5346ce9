"""``--state-key FILE``: shares the state directory between control planes through etcd, encrypted."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from pathlib import Path

import attrs
import trio

from meshd.app.control.ca import open_signing
from meshd.app.control.components import Components
from meshd.app.control.settings import ControlSettings
from meshd.app.control.stores import SCHEME, find_etcd, services_of
from meshd.app.process.runtime import ProcessDependencies, expected_error, open_dependencies
from meshd.certs import files
from meshd.cli.clients.state import UNREACHABLE
from meshd.control.ca.authority import AUDIT_LOG, SIGNING_ROOT
from meshd.control.ca.jwt import JwtAuthority
from meshd.control.replicas.quotas import QuotaUsageSync
from meshd.control.replicas.state import MAKE, Encryption, EtcdState, Folder
from meshd.control.replicas.sync import LOCK, Copy, begin, lock, read_mark
from meshd.control.replicas.transactions import Replica
from meshd.errors import ConfigError, StartError
from meshd.net.clients import ClientContext as OutsideWorld
from meshd.net.clients import Limits, ServiceError
from meshd.net.clients.etcd import EtcdClient
from meshd.text import NotText, read_text

CONFIG = 78
MOMENT = 0.05
PREFIX = "state/"
"""The key prefix of the state. It follows the prefix of the configuration."""
LIMITS = Limits(answer=3.0, total=3.5, body=256 * 1024 * 1024, tries=2)
"""Seconds. A proxy waits for its certificate in the meantime, and can ask another control plane."""


@attrs.frozen(eq=False)
class Shared:
    """A copy of the shared state, and the resources to close with it."""

    replica: Replica
    _lock: int

    async def run(self, office: Components) -> None:
        """Update the copy, and inform the control plane's parts about changes, until cancelled."""
        replica, keeper, above = self.replica, office.keeper, office.keeper.above
        replica.audit = office.audit
        keeper.above = lambda: above() or replica.problem

        def take(names: frozenset[str]) -> None:
            if any(name.startswith("jwt/") for name in names):
                office.machines.tokens.look_again()
            # All proxies get changes of bans and trusted roots at once.
            keeper.look(steps=False)

        replica.copy.taken = take
        agreed = office.registry.gauge(
            "meshd_control_state_agreed", "Whether the shared state of the control planes can be read and written."
        )
        agreed.labels().follow(lambda: not replica.problem)
        replica.counting = QuotaUsageSync(office.parts.bank.accounts, replica.copy.ledger, office.parts.epoch)
        # Both tasks handle the errors that they expect.
        async with trio.open_nursery() as shared_nursery:
            shared_nursery.start_soon(replica.run)
            shared_nursery.start_soon(replica.counting.run)

    def close(self) -> None:
        """Release the directory for another process."""
        self.replica.copy.ledger.client.close()
        os.close(self._lock)


def read_key(path: Path) -> Encryption:
    """The encryption key of the shared state.

    Raises:
        ConfigError: the file cannot be read, or has no valid key.
    """
    try:
        return Encryption.of(read_text(path.read_bytes()))
    except NotText as error:
        raise ConfigError(f"--state-key {path}: {error.message}; {MAKE}") from error
    except OSError as error:
        raise ConfigError(f"--state-key {path} cannot be read: {error.strerror}") from error
    except ConfigError as error:
        raise ConfigError(f"--state-key {path}: {error}") from error


async def open_shared(store: Path, key: Path, state: Path, world: ProcessDependencies) -> Shared:
    """The copy in a state directory. It is created if it does not exist.

    Raises:
        ConfigError: the directory is not valid, or another process uses it.
    """
    at = find_etcd(str(store).removeprefix(SCHEME), os.environ)
    seal = read_key(key)
    files.ensure_directory(state)
    outside = OutsideWorld(world.network, world.resolver, world.timers, world.rng, world.wall_clock)
    services = tuple(attrs.evolve(service, limits=LIMITS) for service in services_of(at))
    for _ in range(10):
        # A command that checks for a running control plane locks it for a moment.
        if (held := lock(state)) is not None:
            break
        await trio.sleep(MOMENT)
    else:
        raise ConfigError(
            "is the copy of another running control plane: with --state-key, each control plane needs its own directory (--state)",
            origin=str(state),
        )
    ledger = EtcdState(EtcdClient(services, at.login, outside), f"{at.prefix}{PREFIX}", seal)
    copy = Copy(Folder(state), ledger, state / AUDIT_LOG, world.wall_clock, read_mark(state))
    return Shared(Replica(copy), held)


async def begin_shared(settings: ControlSettings, key: Path, state: Path, world: ProcessDependencies) -> Shared:
    """Load the shared state into a state directory.

    Raises:
        ConfigError: it cannot be loaded; see ``begin``.
    """
    shared = await open_shared(settings.store, key, state, world)
    try:
        await begin(shared.replica.copy, _maker(settings, state, world.wall_clock))
    except BaseException:
        shared.close()
        raise
    return shared


def _maker(settings: ControlSettings, state: Path, wall_clock: Callable[[], float]) -> Callable[[], None]:
    def make() -> None:
        open_signing(settings, state, wall_clock)
        JwtAuthority(state / "jwt", settings.trust_domain, wall_clock).look_again()

    return make


def load_state(state: Path, store: Path, key: Path) -> int:
    """Copy a state directory into an etcd. Returns the number of files.

    Raises:
        StartError: the etcd already has a state, or cannot be used.
    """

    async def bring(world: ProcessDependencies) -> int:
        if not (state / SIGNING_ROOT).exists():
            raise ConfigError("is not the state directory of a control plane", origin=str(state))
        shared = await open_shared(store, key, state, world)
        try:
            copy = shared.replica.copy
            if copy.mark is not None or not await copy.bring():
                raise ConfigError("the etcd already has a state: use another prefix, as in etcd://HOST:PORT/PREFIX")
            return len(copy.folder.known)
        finally:
            shared.close()

    return _run(bring)


def save_state(state: Path, store: Path, key: Path) -> int:
    """Copy the state from an etcd into a directory. Returns the number of files.

    Raises:
        StartError: the directory is not empty, or the etcd has no state or cannot be used.
    """

    async def fetch(world: ProcessDependencies) -> int:
        files.ensure_directory(state)
        if os.listdir(state):  # noqa: PTH208 - nothing else runs here
            raise ConfigError("is not empty: use another directory", origin=str(state))
        shared = await open_shared(store, key, state, world)
        try:
            return await shared.replica.copy.save()
        finally:
            shared.close()
            (state / LOCK).unlink()

    return _run(fetch)


def _run(command: Callable[[ProcessDependencies], Awaitable[int]]) -> int:
    async def run() -> int:
        async with open_dependencies() as world:
            return await command(world)

    try:
        return trio.run(run)
    except BaseExceptionGroup as group:
        error = expected_error(group)
        if error is None:
            raise
        raise StartError(str(error), exit_code=UNREACHABLE if isinstance(error, ServiceError) else CONFIG) from None
