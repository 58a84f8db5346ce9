"""Builds a sidecar or a gateway. ``open_proxy`` creates each part after those that it needs."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Generic

import attrs
import trio

from meshd import __version__
from meshd.app.process.runtime import ProcessDependencies
from meshd.app.proxy.applier import SnapshotApplier
from meshd.app.proxy.calls import OnDemandCallCounter
from meshd.app.proxy.certs.served import ServedCertificates
from meshd.app.proxy.engine import make_engine
from meshd.app.proxy.leases import LeaseStoreHolder
from meshd.app.proxy.lifecycle import Proxy, RoleT
from meshd.app.proxy.limits import effective_limits
from meshd.app.proxy.modes import Mode, ModeKind, choose_mode
from meshd.app.proxy.parts import ProxyParts
from meshd.app.proxy.readiness import ProxyReadiness
from meshd.app.proxy.role import Job, Role
from meshd.app.proxy.servers import AdminServers, bind_admin_ports, find_metrics_address
from meshd.app.proxy.sources.abc import SnapshotSource
from meshd.app.proxy.status import ProxyStatus
from meshd.app.proxy.unused import unused_settings
from meshd.app.proxy.users import open_outbound_users
from meshd.app.proxy.variables import CurrentSettings, SettingsWith, with_variables
from meshd.app.settings import ProxySettings
from meshd.certs.credentials import Credentials
from meshd.errors import ConfigError, DirectoryError, ProblemKind, StartError
from meshd.net.owners import process_problems
from meshd.protocol.messages.admin import RELAY
from meshd.proxy.addresses import OwnConnections, ReservedNetwork
from meshd.telemetry.logs.writer import FLUSH_INTERVAL, LogWriter, Sink, open_sink
from meshd.telemetry.metrics.expiry import SWEEP_INTERVAL, SeriesExpiry
from meshd.telemetry.metrics.process import ProcessMetrics
from meshd.telemetry.metrics.prometheus import Registry
from meshd.telemetry.observers import Observer

logger = logging.getLogger(__name__)

CreateRole = Callable[[ProcessDependencies, ProxyStatus], RoleT]
"""Creates a role, which binds its ports. Raises StartError if one of them is not available."""


@contextmanager
def open_proxy(
    settings: ProxySettings,
    deps: ProcessDependencies,
    create_role: CreateRole[RoleT],
    *,
    observers: Sequence[Observer] = (),
    relays_metrics: bool = False,
) -> Iterator[Proxy[RoleT]]:
    """Build a proxy, and release its ports and files at the end. No task runs yet.

    Args:
        settings: The flags.
        deps: The network, clocks and sockets of the process.
        create_role: Makes it a sidecar or a gateway.
        observers: Additional observers of its requests.
        relays_metrics: Whether Prometheus cannot reach the proxy, and reads its metrics through the control plane.

    Raises:
        StartError: it cannot start as configured.
    """
    with ExitStack() as cleanup:
        # 1. The state that the other parts share.
        status = _create_status(settings, deps)
        credentials = Credentials()
        lease_store = LeaseStoreHolder()

        # 2. The role binds the ports for traffic. The registration at the control plane needs their real addresses.
        mode = choose_mode(settings, deps)
        role = create_role(attrs.evolve(deps, network=mode.network), status)
        network = _create_network(role, mode, deps)
        cleanup.callback(_close_unused, network)

        # 3. The parts that carry traffic.
        registry = Registry()
        metrics = ProcessMetrics(registry, version=__version__)
        call_counter = OnDemandCallCounter(deps.wall_clock)
        settings_with = _combine_settings(settings, role, mode, deps)
        engine = make_engine(
            deps,
            network,
            credentials,
            settings_with(()).limits,
            registry=registry,
            bindings=role.reserved.bindings,
            local_ports=deps.local_ports if mode.kind is ModeKind.LOCAL else None,
            log_writer=_open_access_log(settings, mode, deps.output),
            observers=(*observers, call_counter.observer),
            on_ejection=status.diagnostics.set_ejection,
            report_problem=status.diagnostics.set_problem,
            pool=lease_store,
            own_path=role.create_own_path(registry),
            outbound_users=open_outbound_users(settings, deps.port_access, cleanup),
            **_paths_for_filters(settings, role),
        )
        data_plane = mode.create_data_plane(engine, credentials, status.diagnostics, call_counter)
        idle_ports = mode.create_idle_ports(network)

        # 4. The parts that change the configuration.
        certificates = ServedCertificates(engine, data_plane)
        applier = SnapshotApplier(mode, role, engine, data_plane, idle_ports, certificates, metrics, settings_with)
        parts = ProxyParts(
            deps, status, credentials, lease_store, engine, data_plane, idle_ports, certificates, applier
        )
        source = cleanup.enter_context(closing(_create_source(role, parts)))

        # 5. The parts that show the state of all others.
        admin_ports = bind_admin_ports(settings, deps, role, cleanup)
        scraped_at = RELAY if relays_metrics else find_metrics_address(settings, admin_ports, role)
        status.diagnostics.metrics_address = scraped_at
        status.diagnostics.has_private_metrics = not (settings.stats.explicit or deps.port_access.is_in_pod)
        metrics.follow_certificate(partial(_certificate_validity, credentials, source))
        readiness = ProxyReadiness(source, engine, data_plane, status)
        servers = AdminServers(settings, admin_ports, role, parts, source=source, readiness=readiness)
        jobs = (*role.create_jobs(parts), *_common_jobs(settings, role, parts, source))
        deps.reload_checks.append(source.check_reload)

        # 6. Files and a plain proxy have their first snapshot now. That of a control plane comes later.
        _load_source(source)
        yield Proxy(role, parts, source, readiness, servers, jobs)


def _create_status(settings: ProxySettings, deps: ProcessDependencies) -> ProxyStatus:
    status = ProxyStatus()
    if not deps.resources.has_predecessor:
        status.instance.note_start()
    for name, problem in unused_settings(settings, os.environ).items():
        logger.warning("%s", problem)
        process_problems().set(ProblemKind.UNUSED_SETTING, name, problem)
    return status


def _combine_settings(settings: ProxySettings, role: Role, mode: Mode, deps: ProcessDependencies) -> SettingsWith:
    compute = partial(effective_limits, role.limits, max_open_files=deps.max_open_files, max_workers=mode.max_workers)
    at_start = CurrentSettings(settings, compute(settings))
    return partial(with_variables, at_start, compute_limits=compute, environment=os.environ)


def _create_network(role: Role, mode: Mode, deps: ProcessDependencies) -> ReservedNetwork:
    network = role.wrap_network(mode.network)
    if deps.local_ports is not None:
        network = deps.local_ports.wrap(network)
    return ReservedNetwork(network, dict(role.reserved.listeners), OwnConnections())


def _close_unused(network: ReservedNetwork) -> None:
    """The engine closes the listeners that a snapshot has used."""
    for listener in network.reserved.values():
        listener.close()


def _open_access_log(settings: ProxySettings, mode: Mode, output: Sink | None) -> LogWriter | None:
    target = settings.logging.access_log
    if target == "off":
        return None
    # Workers have already collected their lines for an interval.
    interval = FLUSH_INTERVAL if mode.kind is ModeKind.LOCAL else 0.0
    sink = output if target == "-" and output is not None else open_sink(target)
    return LogWriter(sink, flush_interval=interval, error_sink=output)


def _paths_for_filters(settings: ProxySettings, role: Role) -> dict[str, str]:
    """Fields of ``EngineDependencies``."""
    paths: dict[str, Path | None] = {
        "adapters": settings.adapters,
        "lists": settings.lists,
        "redis_logins": settings.redis_logins,
        "copies": role.state / "copies",
    }
    return {name: str(path.absolute()) for name, path in paths.items() if path is not None}


def _create_source(role: Role, parts: ProxyParts) -> SnapshotSource:
    try:
        return role.create_source(parts)
    except ConfigError as error:
        raise StartError(str(error)) from error


def _load_source(source: SnapshotSource) -> None:
    try:
        source.load()
    except ConfigError as error:
        is_port_unavailable = isinstance(error.__cause__, OSError)
        exit_code = DirectoryError.exit_code if is_port_unavailable else ConfigError.exit_code
        raise StartError(str(error), exit_code=exit_code) from error


def _certificate_validity(credentials: Credentials, source: SnapshotSource) -> tuple[float, float] | None:
    """0 while the proxy waits for its first certificate, and None if it works without one."""
    identity = credentials.identity.current
    if identity is not None:
        return identity.not_before, identity.not_after
    return (0.0, 0.0) if source.waiting_for() else None


def _common_jobs(settings: ProxySettings, role: Role, parts: ProxyParts, source: SnapshotSource) -> list[Job]:
    jobs: list[Job] = [
        partial(parts.idle_ports.run, lambda: role.explain_idle_port(source.waiting_for())),
        partial(_expire_series, parts.engine.deps.registry),
        partial(process_problems().publish, parts.status.diagnostics.set_problem),
        parts.certificates.run,
    ]
    if settings.scraping.certificate_directory:
        from meshd.app.proxy.scraping import output_certificates

        jobs.append(partial(output_certificates, settings.scraping, parts.credentials.identity))
    return jobs


async def _expire_series(registry: Registry) -> None:
    expiry = SeriesExpiry(registry)
    while True:
        await trio.sleep(SWEEP_INTERVAL)
        for _ in expiry.sweep():
            await trio.lowlevel.checkpoint()


@attrs.define(eq=False)
class ProxyProgram(Generic[RoleT]):
    """A proxy as the ``Program`` of a process.

    The ``Proxy`` can be built only inside the event loop, and after a hot restart has received its sockets. A signal
    can come earlier.
    """

    settings: ProxySettings
    create_role: CreateRole[RoleT]
    observers: Sequence[Observer] = ()
    _proxy: Proxy[RoleT] | None = attrs.field(default=None, init=False)

    @property
    def started(self) -> bool:
        """Whether ``proxy`` exists."""
        return self._proxy is not None

    @property
    def proxy(self) -> Proxy[RoleT]:
        """The proxy.

        Raises:
            RuntimeError: ``run`` has not built it yet.
        """
        if self._proxy is None:
            raise RuntimeError("the proxy is still starting")
        return self._proxy

    def node(self) -> str:
        """See ``Proxy.node``; "" before the start."""
        return self.proxy.node if self.started else ""

    async def run(self, deps: ProcessDependencies) -> None:
        with open_proxy(self.settings, deps, self.create_role, observers=self.observers) as proxy:
            self._proxy = proxy
            await proxy.run()

    async def drain(self) -> None:
        if self.started:
            await self.proxy.drain()

    async def hand_over(self, *, renamed: bool = False) -> None:
        if self.started:
            await self.proxy.hand_over(renamed=renamed)

    def reload(self) -> None:
        if self.started:
            self.proxy.reload()
