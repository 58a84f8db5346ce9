"""Applies a snapshot to the engine and the data plane, or rejects it without changing anything."""

from __future__ import annotations

import logging
from typing import NoReturn, Protocol

import attrs
import trio

from meshd.app.process import logs
from meshd.app.process.resources import AUTO, worker_count_mismatch
from meshd.app.proxy.certs.served import ServedCertificates
from meshd.app.proxy.data_plane import DataPlane
from meshd.app.proxy.flag_overrides import with_flags
from meshd.app.proxy.idle_ports import IdlePorts
from meshd.app.proxy.modes import Mode
from meshd.app.proxy.variables import CurrentSettings, SettingsWith
from meshd.app.settings import ProxySettings
from meshd.errors import ConfigError, ProblemKind, RuntimeProblem
from meshd.net.owners import Contained, Owner
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.variables import merge_variables
from meshd.proxy.engine import Engine
from meshd.telemetry.metrics.process import ProcessMetrics

logger = logging.getLogger(__name__)

BIND_INTERVAL = 2.0
"""Seconds between attempts to bind an address that is not available."""


class SnapshotRole(Protocol):
    """What a sidecar or a gateway adds to the application of a snapshot."""

    def adapt(self, snapshot: Snapshot) -> Snapshot:
        """The snapshot with the role's flags. This changes nothing, because the result may be rejected.

        Raises:
            ConfigError: the flags cannot be applied.
        """
        ...

    def note_applied(self, received: Snapshot, adapted: Snapshot) -> None:
        """The proxy now runs a snapshot, so it is time for warnings about it."""
        ...


@attrs.define(eq=False)
class SnapshotApplier:
    """Each source of snapshots calls ``apply``."""

    _mode: Mode
    _role: SnapshotRole
    _engine: Engine
    _data_plane: DataPlane
    _idle_ports: IdlePorts
    _certificates: ServedCertificates
    _metrics: ProcessMetrics
    _settings_with: SettingsWith
    current: CurrentSettings = attrs.field(
        init=False, default=attrs.Factory(lambda self: self._settings_with(()), takes_self=True)
    )
    _incomplete: Snapshot | None = attrs.field(default=None, init=False)
    """The current snapshot, while some of its listeners have no socket."""
    _became_incomplete: trio.Event = attrs.field(factory=trio.Event, init=False)
    _worker_warning: str = attrs.field(default="", init=False)

    def apply(self, snapshot: Snapshot) -> None:
        """Run a snapshot from now on.

        Raises:
            ConfigError: it cannot run; the old one continues.
        """
        settings = self._mode.settings
        # The engine may take some of the idle ports. After a rejection, their clients must not wait any longer.
        self._idle_ports.interrupt()

        # First come the steps that can reject it.
        _check_mode(snapshot, settings)
        configured = {} if snapshot.process is None else dict(snapshot.process.variables)
        variables = tuple(merge_variables(dict(settings.default_variables), configured).items())
        wanted = self.current if variables == self.current.variables else self._settings_with(variables)
        adapted = with_flags(self._role.adapt(snapshot), wanted.settings)
        # A part that cannot run fails alone, except at the start of a proxy with files, whose operator is watching.
        isolate = self._engine.config is not None or not settings.is_standalone
        # The compiled snapshot depends on some limits.
        self._engine.set_limits(wanted.limits)
        try:
            for_data_plane = self._data_plane.prepare(adapted)
            for_engine = self._engine.prepare(adapted, isolate=isolate)
        except ConfigError:
            self._engine.set_limits(self.current.limits)
            self._metrics.rejected()
            raise

        # The other steps never wait, so no request sees half of the change.
        logs.set_config_version(snapshot.version)
        self._adopt_settings(wanted)
        self._engine.commit(for_engine)
        self._commit_data_plane(adapted, for_data_plane)
        if for_engine.sockets.failures or for_engine.config.isolation.errors:
            self._metrics.rejected()
        self._metrics.config(snapshot.version)
        # The snapshot runs now, so a bug in a warning must not look like a rejection.
        with Contained(Owner.JOB, "warnings about a configuration"):
            self._log_worker_count(snapshot.concurrency)
            self._role.note_applied(snapshot, adapted)

    def _adopt_settings(self, wanted: CurrentSettings) -> None:
        before, self.current = self.current, wanted
        old_log, new_log = before.settings.logging, wanted.settings.logging
        # A level from the admin interface stays until the configured one changes.
        if new_log.level != old_log.level:
            logs.set_level(new_log.level)
            self._data_plane.set_level(new_log.level)
        if new_log.format != old_log.format:
            logs.set_format(new_log.format)
        if new_log.format != old_log.format or wanted.limits != before.limits:
            self._data_plane.adopt_settings(new_log.format)
        for name in before.problems.keys() | wanted.problems.keys():
            if (problem := wanted.problems.get(name, "")) != before.problems.get(name, ""):
                self._engine.deps.report_problem(RuntimeProblem(ProblemKind.UNUSED_SETTING, name, problem))
                if problem:
                    logger.warning("%s", problem)

    def _commit_data_plane(self, snapshot: Snapshot, prepared: object | None) -> None:
        """The data plane gets only the parts that the engine runs. ``prepared`` has all parts, or is None."""
        running = self._engine.running_part(snapshot)
        if running is not snapshot or prepared is None:
            prepared = self._data_plane.prepare(running)
        self._data_plane.commit(running, prepared)
        self._certificates.adopt(running)
        self._incomplete = None
        if self._engine.unbound:
            self._incomplete = snapshot
            self._became_incomplete.set()

    async def bind_missing(self) -> NoReturn:
        """Try again to bind the addresses that were not available, until cancelled."""
        while True:
            if self._incomplete is None:
                self._became_incomplete = trio.Event()
                await self._became_incomplete.wait()
            await trio.sleep(BIND_INTERVAL)
            if self._incomplete is not None and self._engine.bind_again():
                self._commit_data_plane(self._incomplete, None)

    async def wait_applied(self) -> None:
        """Wait until the data plane runs the last snapshot, and the reports describe it. The time is limited."""
        await self._data_plane.wait_applied()
        await self._certificates.refresh()

    def unconfirmed_reason(self) -> str:
        """Why the control plane must not count the last snapshot as applied yet, or ""."""
        return self._data_plane.pending_change() or self._data_plane.loading_filter()

    def _log_worker_count(self, concurrency: int) -> None:
        """Log once when the configuration needs another number of workers than the running one."""
        maximum = AUTO if self._mode.settings.workers else self._mode.max_workers
        mismatch = worker_count_mismatch(concurrency, self._data_plane.count, maximum)
        if mismatch and mismatch != self._worker_warning:
            logger.info("%s", mismatch)
        self._worker_warning = mismatch


def _check_mode(snapshot: Snapshot, settings: ProxySettings) -> None:
    """An earlier run in another mode may have stored the snapshot."""
    if snapshot.on_demand and settings.envoy:
        raise ConfigError("the configuration has its services in packs, but this proxy runs with --envoy")
    if snapshot.envoy is not None and not settings.envoy:
        # Its access control may depend on the patches.
        raise ConfigError("the configuration has patches for Envoy, but this proxy runs without --envoy")
