"""``meshd sidecar``: the proxy beside one application. ``run`` is the entry, and ``SidecarRole`` has what is specific."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import TYPE_CHECKING

import attrs

from meshd.app.hot_restart.program import RestartableProgram, detach_if_asked
from meshd.app.hot_restart.protocol import ProcessIdentity
from meshd.app.process import runtime
from meshd.app.process.runtime import ProcessDependencies
from meshd.app.proxy import discovery
from meshd.app.proxy.binds import with_binds
from meshd.app.proxy.inbound import LOOPBACK
from meshd.app.proxy.ipv6 import with_ipv6_outbound
from meshd.app.proxy.loopback import BothLoopbacks, loopback_ports, with_both_loopbacks
from meshd.app.proxy.parts import ProxyParts
from meshd.app.proxy.ports import reserve_sidecar_ports
from meshd.app.proxy.probe_pages import probe_pages
from meshd.app.proxy.role import IstioAgentAddresses, Job, ReservedPorts, RolePages
from meshd.app.proxy.sources.abc import SnapshotSource
from meshd.app.proxy.sources.plain import local_listener_name
from meshd.app.proxy.sources.sidecar import SidecarSources, sidecar_node
from meshd.app.proxy.start import ProxyProgram
from meshd.app.proxy.status import ProxyStatus
from meshd.app.proxy.tproxy import InterceptionMode
from meshd.app.proxy.warning_log import WarningLog
from meshd.app.settings import ListenAddress, SidecarSettings
from meshd.app.state import proxy_state
from meshd.net import linux
from meshd.net.abc import Network
from meshd.net.address import Address, is_ip_literal, is_loopback
from meshd.net.network import allows_foreign_sources
from meshd.net.remote_source import find_fixed_source
from meshd.protocol.snapshot.names import VIRTUAL_INBOUND
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.admin.server import Action
from meshd.proxy.engine import Engine
from meshd.proxy.flags import SIDECAR
from meshd.proxy.own_path import OwnPath
from meshd.proxy.upstream.inbound import (
    with_original_destinations,
    with_original_sources,
    with_source_address,
    with_tcp_sources,
)
from meshd.telemetry.metrics.prometheus import Registry

if TYPE_CHECKING:
    from meshd.app.proxy.auto_upstream import AutoUpstream
    from meshd.app.proxy.health import Application
    from meshd.app.proxy.tunnels import SidecarTunnels
    from meshd.proxy.dns.leases import AddressLeases


def run(settings: SidecarSettings) -> None:
    """Run a sidecar until a signal stops it."""
    sidecar = create_sidecar(settings)
    runtime.run(with_hot_restart(sidecar, detach_if_asked(settings)), settings.logging)


def create_sidecar(settings: SidecarSettings, *, starts_application: bool = False) -> ProxyProgram[SidecarRole]:
    """A sidecar that is not running yet. ``starts_application``: whether this process starts its application later."""
    if not settings.plain:
        settings = discovery.with_joined_settings(settings, os.environ)
    return ProxyProgram(settings, partial(SidecarRole, settings, starts_application=starts_application))


def with_hot_restart(
    sidecar: ProxyProgram[SidecarRole], report_ready: Callable[[], None] | None = None
) -> RestartableProgram:
    """The same sidecar, which can replace a running process and be replaced."""
    settings = sidecar.settings
    assert isinstance(settings, SidecarSettings)
    version = dict(settings.workload.labels).get("version", "")
    return RestartableProgram(
        sidecar,
        sidecar_process_identity(settings, version),
        takeover=settings.takeover,
        former=sidecar_process_identity(settings, "") if version else None,
        node=sidecar.node,
        report_ready=report_ready,
    )


def sidecar_process_identity(settings: SidecarSettings, version: str) -> ProcessIdentity:
    """The name under which a successor finds a sidecar.

    Sidecars of the same service on one machine differ by their upstream. A sidecar with a version can also replace
    the one without a version, so that operators can add the version before a canary release.
    """
    workload = settings.workload
    upstream = str(settings.upstream) if settings.upstream is not None else ""
    return ProcessIdentity("sidecar", workload.namespace, "-".join(filter(None, (workload.service, version, upstream))))


class SidecarRole:
    """The specific part of a sidecar. ``Role`` describes the methods."""

    limits = SIDECAR

    def __init__(
        self,
        settings: SidecarSettings,
        deps: ProcessDependencies,
        status: ProxyStatus,
        *,
        starts_application: bool = False,
        follows_interception: bool = True,
    ) -> None:
        """Bind the ports.

        Args:
            settings: The flags.
            deps: Has the network on which to listen.
            status: Receives the health of the application.
            starts_application: Whether it is normal that the application does not listen at first.
            follows_interception: False where the interception mode never changes.

        Raises:
            StartError: a requested address is not available.
        """
        self.settings = settings
        self.ports = reserve_sidecar_ports(settings, deps)
        self.node = sidecar_node(settings, self.ports, deps.hostname)
        self.state = proxy_state("sidecar", settings, self.node, os.environ)
        self.application = _create_application(settings, status, is_starting=starts_application)
        """Checks the application. None without ``--upstream``, unless ``--captured`` and ``--group`` give it a probe."""
        self.auto_upstream = _create_auto_upstream(settings)
        """With ``--upstream auto``, it takes the place of ``application``."""
        self.tunnels = _create_tunnels(settings, deps, status)
        self._interception = InterceptionMode(lambda: settings.captured and allows_foreign_sources())
        self._follows_interception = settings.captured and follows_interception
        self._dns_addresses = _create_dns_addresses(settings)
        self._loopback_ports = loopback_ports(settings, self.ports.reserved.listeners)
        self._warnings = WarningLog(settings, self.ports.inbound)

    @property
    def reserved(self) -> ReservedPorts:
        return self.ports.reserved

    @property
    def istio_agent_addresses(self) -> IstioAgentAddresses:
        """Monitoring agents read the metrics at the address of the pod, with the port of Istio's agent."""
        local = self.settings.istio_agent
        pod_address = os.environ.get("POD_IP", "")
        if local.address is None or not is_loopback(local.address.host):
            return IstioAgentAddresses(local)
        if not is_ip_literal(pod_address) or pod_address == local.address.host:
            return IstioAgentAddresses(local)
        return IstioAgentAddresses(local, ListenAddress(Address(pod_address, local.address.port), explicit=True))

    @property
    def merges_metrics(self) -> bool:
        return bool(self.settings.app_metrics)

    # The parts that it adds to the proxy.

    def wrap_network(self, network: Network) -> Network:
        if self.tunnels is not None:
            network = self.tunnels.client
        if self.auto_upstream is not None:
            return self.auto_upstream.wrap_network(network)
        return BothLoopbacks(network, self._loopback_ports) if self._loopback_ports else network

    def create_own_path(self, registry: Registry) -> OwnPath | None:
        return None if self.tunnels is None else OwnPath.of(self.tunnels.client.is_down, registry)

    def create_source(self, parts: ProxyParts) -> SnapshotSource:
        return SidecarSources(self.settings, self.ports, self.application, parts, self.tunnels).choose()

    def create_pages(self, parts: ProxyParts, metrics: Action, admin_ports: Collection[int]) -> RolePages:
        settings = self.settings
        admin = {} if self.application is None else {"/application": Action(self.application.page)}
        pod_address = settings.advertise.host if settings.captured and settings.advertise else ""
        health = dict(probe_pages(settings.app_probes, parts.deps, pod_address if is_ip_literal(pod_address) else ""))
        if self.merges_metrics:
            from meshd.app.proxy.app_metrics import MergedMetrics, parse

            own = None if settings.stats.address is None else metrics
            merged = MergedMetrics(
                parse(settings.app_metrics), own, admin_ports, parts.engine.deps.registry, parts.deps
            )
            health |= merged.pages
        return RolePages(admin, health)

    def create_jobs(self, parts: ProxyParts) -> list[Job]:
        """The checks of the application, the DNS proxy, and the check of the interception mode."""
        engine = parts.engine
        jobs: list[Job] = []
        if (application := self.application) is not None:
            text = "1 while the application listens at --upstream and its probe succeeds, else 0."
            healthy = engine.deps.registry.gauge("meshd_application_healthy", text)
            healthy.labels().follow(lambda: 0 if application.problem else 1)
            deps = with_both_loopbacks(parts.deps, self._loopback_ports)
            jobs.append(partial(application.run, deps, partial(_running_snapshot, engine)))
        if self._dns_addresses is not None:
            from meshd.app.proxy.dns import open_dns

            jobs += open_dns(self.settings, self._dns_addresses, parts.deps, engine)
        if self._follows_interception:
            jobs.append(partial(self._interception.follow, parts.applier.apply))
        if self.tunnels is not None:
            jobs.append(partial(self.tunnels.run, parts))
        return jobs

    # Snapshots.

    def adapt(self, snapshot: Snapshot) -> Snapshot:
        """Add ``--dns`` and ``--bind``, and the way to the application."""
        if self._dns_addresses is not None:
            snapshot = self._dns_addresses.adapt(snapshot)
        snapshot = self._adapt_inbound(snapshot)
        if self.settings.envoy:
            snapshot = with_tcp_sources(snapshot, find_fixed_source)
        if self.ports.has_ipv6_outbound:
            snapshot = with_ipv6_outbound(snapshot)
        return with_binds(snapshot, self.settings.binds)

    def _adapt_inbound(self, snapshot: Snapshot) -> Snapshot:
        settings = self.settings
        if self.auto_upstream is not None:
            snapshot = self.auto_upstream.adapt(snapshot)
        if settings.upstream is not None:
            return with_source_address(snapshot, settings.upstream_source) if settings.upstream_source else snapshot
        if settings.captured:
            snapshot = with_original_destinations(snapshot)
            return with_original_sources(snapshot) if self._interception.is_tproxy else snapshot
        # There is no application that could receive requests.
        others = tuple(listener for listener in snapshot.listeners if listener.name != VIRTUAL_INBOUND)
        return attrs.evolve(snapshot, listeners=others)

    def note_applied(self, received: Snapshot, adapted: Snapshot) -> None:
        if self.tunnels is not None:
            self.tunnels.adopt(received)
        if self._follows_interception:
            self._interception.note_applied(received)
        if self.auto_upstream is not None:
            self.auto_upstream.note_applied(received)
        if self.application is not None:
            self.application.config_changed()
        self._warnings.update(received, adapted, is_tproxy=self._interception.is_tproxy)

    # Texts.

    def application_unready_reason(self) -> str:
        application = self.auto_upstream or self.application
        return "" if application is None else application.unready_reason

    def explain_idle_port(self, waiting_for: str) -> str:
        return f"the sidecar is not ready: {waiting_for or 'its configuration does not use this port'}"

    def describe(self, addresses: Mapping[str, Address]) -> dict[str, str]:
        inbound = self.ports.inbound
        local = "" if inbound is None else local_listener_name(Address(LOOPBACK, inbound.port))
        return {VIRTUAL_INBOUND if name == local else name: str(address) for name, address in addresses.items()}


def _create_application(settings: SidecarSettings, status: ProxyStatus, *, is_starting: bool) -> Application | None:
    upstream = settings.upstream
    if settings.captured and settings.workload.group:
        upstream = Address(settings.advertise.host if settings.advertise else LOOPBACK, 0)
    if upstream is None or settings.finds_upstream:
        return None
    from meshd.app.proxy.health import Application

    return Application(upstream, status, commands=settings.exec_probes, is_starting=is_starting)


def _create_tunnels(settings: SidecarSettings, deps: ProcessDependencies, status: ProxyStatus) -> SidecarTunnels | None:
    if not settings.tunnel:
        return None
    from meshd.app.proxy.tunnels import SidecarTunnels

    return SidecarTunnels(settings, deps, status.instance)


def _create_auto_upstream(settings: SidecarSettings) -> AutoUpstream | None:
    if not settings.finds_upstream:
        return None
    from meshd.app.proxy.auto_upstream import AutoUpstream

    return AutoUpstream(linux.awaits_accept)


def _running_snapshot(engine: Engine) -> Snapshot | None:
    return None if engine.config is None else engine.config.snapshot


def _create_dns_addresses(settings: SidecarSettings) -> AddressLeases | None:
    if settings.dns is None:
        return None
    from meshd.proxy.dns.leases import AddressLeases

    return AddressLeases()
