"""``meshd gateway``: the proxy at the edge of the mesh. It also works without a mesh."""

from __future__ import annotations

import logging
import math
import os
from collections.abc import Collection, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import attrs

from meshd import __version__
from meshd.app.hot_restart.program import RestartableProgram, detach_if_asked
from meshd.app.hot_restart.protocol import ProcessIdentity
from meshd.app.process import runtime
from meshd.app.process.runtime import ProcessDependencies
from meshd.app.proxy import discovery
from meshd.app.proxy.localhost import LocalClients, find_addresses
from meshd.app.proxy.loopback import BothLoopbacks, loopback_ports
from meshd.app.proxy.parts import ProxyParts
from meshd.app.proxy.ports import listen_ports, reserve_gateway_ports
from meshd.app.proxy.role import IstioAgentAddresses, Job, RolePages
from meshd.app.proxy.sources.abc import SnapshotSource
from meshd.app.proxy.start import ProxyProgram
from meshd.app.settings import ControlAccess, GatewaySettings, MeshFiles, is_empty_directory, may_redirect
from meshd.app.state import node_name, proxy_state, state_home
from meshd.config.model.replacement import with_default_labels
from meshd.errors import UNUSABLE, StartError
from meshd.net.abc import Network
from meshd.net.address import Address
from meshd.net.remote_source import find_fixed_source
from meshd.protocol.messages.proxy import MAX_LISTEN_PORTS, ListenPort, Registration
from meshd.protocol.snapshot.ports import with_listen_ports
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.admin.server import Action
from meshd.proxy.flags import GATEWAY
from meshd.proxy.upstream.inbound import with_tcp_sources
from meshd.telemetry.metrics.prometheus import Registry

if TYPE_CHECKING:
    from meshd.app.proxy.tunnels import GatewayTunnels

logger = logging.getLogger(__name__)

CONTROL_TIMEOUT = 10.0
"""Seconds to wait for a control plane that the same script may have started."""
NO_SOURCE_MESSAGE = (
    "a gateway needs --config FILE_OR_DIR, --publish HOST=ADDR, --control URL, or a control plane on this machine; "
    "`meshd init` writes a starter gw.yaml"
)


def run(settings: GatewaySettings) -> None:
    """Run a gateway until a signal stops it."""
    runtime.run(create_gateway(settings), settings.logging)


def create_gateway(settings: GatewaySettings) -> RestartableProgram:
    """A gateway that is not running yet."""
    empty = empty_directories(settings)
    if empty:
        settings = attrs.evolve(settings, config=())
    settings = discovery.with_joined_settings(settings, os.environ)
    gateway = ProxyProgram(settings, lambda deps, _status: GatewayRole(settings, deps, empty_directories=empty))
    identity = ProcessIdentity("gateway", settings.workload.namespace, settings.workload.service)
    return RestartableProgram(
        gateway, identity, takeover=settings.takeover, node=gateway.node, report_ready=detach_if_asked(settings)
    )


class GatewayRole:
    """The specific part of a gateway. ``Role`` describes the methods."""

    limits = GATEWAY
    merges_metrics = False

    def __init__(
        self,
        settings: GatewaySettings,
        deps: ProcessDependencies,
        *,
        empty_directories: tuple[Path, ...] = (),
        has_spare_ports: bool = False,
        public_ports: Mapping[int, int] | None = None,
    ) -> None:
        """Bind the ports.

        Args:
            settings: The flags.
            deps: Has the network on which to listen.
            empty_directories: The directories of ``--config``, if there is no file in them.
            has_spare_ports: Whether meshd has mapped the ports in advance. A port without a server is then no mistake.
            public_ports: The ports at which Docker publishes those of Gateways, in place of the bound ones.

        Raises:
            StartError: an address of ``--port`` is not available.
        """
        self.settings = settings
        self.reserved = reserve_gateway_ports(settings, deps)
        self.tunnels: GatewayTunnels | None = None
        """Created with the source, whose registration needs its port."""
        self._listen_ports = listen_ports(self.reserved, deps) if public_ports is None else public_ports
        self.node = _node(settings, deps.hostname)
        self.state = proxy_state("gateway", settings, self.node, os.environ)
        self.istio_agent_addresses = IstioAgentAddresses(public=settings.istio_metrics)
        self._local_clients = LocalClients(partial(find_addresses, os.environ))
        self._empty_directories = empty_directories
        self._has_spare_ports = has_spare_ports
        self._unused_ports: frozenset[int] = frozenset()
        """The ports of ``--port`` without a server, as last logged."""

    # The source of snapshots.

    def wrap_network(self, network: Network) -> Network:
        ports = loopback_ports(self.settings, self.reserved.listeners)
        return BothLoopbacks(network, ports) if ports else network

    def create_own_path(self, registry: Registry) -> None:  # noqa: ARG002 - a gateway has no tunnel of its own
        return None

    def create_source(self, parts: ProxyParts) -> SnapshotSource:
        settings = self.settings
        deps = parts.deps
        if settings.tunnels is not None:
            from meshd.app.proxy.tunnels import GatewayTunnels

            self.tunnels = GatewayTunnels(settings, parts, self.node)
        if settings.is_standalone:
            return self._from_files(parts)
        access = discovery.find_control(settings.control, os.environ, deps.wall_clock)
        if access is None:
            access = discovery.last_control(self.state)
            if access is None:
                return self._joining_later(parts, CONTROL_TIMEOUT)
            if discovery.needs_local_token(settings, access, self.state, deps):
                # A gateway that was in a mesh waits for its control plane without a limit.
                return self._joining_later(parts, math.inf)
        source = self._from_control_plane(access, parts)
        deps.on_loaded()
        return source

    def _from_files(self, parts: ProxyParts) -> SnapshotSource:
        from meshd.app.proxy.certs.automatic import CertificateSettings
        from meshd.app.proxy.sources.files import StaticConfig, StaticSource
        from meshd.certs.local.issuer import LOCAL_CA
        from meshd.config.model.proxy import ProxyAttributes

        settings = self.settings
        workload = settings.workload
        scope = ProxyAttributes(
            kind="gateway",
            namespace=workload.namespace,
            service_account=self._account(),
            name=workload.service,
            # The same label as with a control plane, because policies often select a gateway by ``app``.
            labels=tuple(sorted(with_default_labels(workload.service, dict(workload.labels)).items())),
            envoy=bool(settings.envoy),
            topology=settings.topology,
        )
        paths = tuple(map(str, settings.config))
        # The gateways of a user share one root, so that a browser needs only one.
        local_ca = (settings.state or state_home(os.environ)) / LOCAL_CA
        opens_plain_port = settings.acme is not None or may_redirect(settings.ports)
        certificates = CertificateSettings(local_ca, settings.acme, opens_plain_port)
        config = StaticConfig(paths, self.state, settings.mesh, settings.published, certificates)
        node_agent = discovery.find_agent_identity(settings, self._account(), parts.deps)
        return StaticSource(config, scope, parts, node_agent)

    def _from_control_plane(self, access: ControlAccess, parts: ProxyParts) -> SnapshotSource:
        from meshd.app.proxy.sources.control import NodeIdentity, create_control_source

        workload = self.settings.workload
        ports = (ListenPort(port, real) for port, real in sorted(self._listen_ports.items()))
        registration = Registration(
            kind="gateway",
            service=workload.service,
            labels=workload.labels,
            release=__version__,
            envoy=bool(self.settings.envoy),
            topology=self.settings.topology,
            routes_instances=not self.settings.envoy,
            listen_ports=tuple(ports)[:MAX_LISTEN_PORTS],
        )
        if self.tunnels is not None:
            registration = self.tunnels.with_address(registration, access)
        identity = NodeIdentity(workload.namespace, self._account(), self.node, self.state, registration)
        return create_control_source(access, identity, self.settings, parts)

    def _joining_later(self, parts: ProxyParts, timeout: float) -> SnapshotSource:
        from meshd.app.proxy.sources.late_join import JoiningSource

        def find() -> SnapshotSource | None:
            access = discovery.find_control(ControlAccess(), os.environ, parts.deps.wall_clock)
            return None if access is None else self._from_control_plane(access, parts)

        return JoiningSource(find, parts.applier.apply, timeout=timeout, timeout_error=self._no_mesh_error())

    def _no_mesh_error(self) -> StartError:
        if not self._empty_directories:
            return StartError(NO_SOURCE_MESSAGE)
        names = ", ".join(map(str, self._empty_directories))
        return StartError(f"no configuration in {names}, and this machine belongs to no mesh", exit_code=UNUSABLE)

    def _account(self) -> str:
        return self.settings.workload.service_account or self.settings.workload.service

    # The rest of the role. A gateway has no application.

    def create_pages(self, parts: ProxyParts, metrics: Action, admin_ports: Collection[int]) -> RolePages:  # noqa: ARG002 - the interface has them
        return RolePages(admin={}, health={})

    def create_jobs(self, parts: ProxyParts) -> list[Job]:
        jobs: list[Job] = [partial(self._local_clients.follow, parts.applier.apply)]
        if self.tunnels is not None:
            jobs.append(self.tunnels.run)
        return jobs

    def adapt(self, snapshot: Snapshot) -> Snapshot:
        if self.settings.envoy:
            snapshot = with_tcp_sources(snapshot, find_fixed_source)
        return self._local_clients.adapt(with_listen_ports(snapshot, self._listen_ports))

    def note_applied(self, received: Snapshot, adapted: Snapshot) -> None:  # noqa: ARG002 - the interface has it
        """Log the ports of ``--port`` without a server."""
        if self.tunnels is not None:
            self.tunnels.adopt(received)
        self._local_clients.note_applied(received)
        served = {port for listener in received.listeners for port in (listener.port, *listener.server_ports)}
        unused = frozenset(mapping.port for mapping in self.settings.ports) - served if served else frozenset()
        if unused - self._unused_ports and not self._has_spare_ports:
            logger.warning(
                "--port %s: no server of a Gateway has this port, so nothing listens there; the Gateways have the ports %s",
                ", ".join(map(str, sorted(unused))),
                ", ".join(map(str, sorted(served))),
            )
        self._unused_ports = unused

    def application_unready_reason(self) -> str:
        return ""

    def explain_idle_port(self, waiting_for: str) -> str:  # noqa: ARG002 - the interface has it
        """Its clients are outside of the mesh, so they get no details."""
        return ""

    def describe(self, addresses: Mapping[str, Address]) -> dict[str, str]:
        if addresses:
            listeners = ",".join(f"{name}={address}" for name, address in addresses.items())
            return {"listeners": listeners, **self._describe_sites()}
        labels = ", ".join(f"{name}={value}" for name, value in self.settings.workload.labels)
        # The files may have such a Gateway that is invalid or held back.
        reason = f"no active Gateway has a selector for the labels of this gateway: {labels}"
        return {"listeners": "none", "reason": reason}

    def _describe_sites(self) -> dict[str, str]:
        if not self.settings.sites:
            return {}
        # Only a gateway with --publish has loaded the modules for YAML.
        from meshd.config.documents.publish import site_url

        return {"sites": ",".join(site_url(site, self._listen_ports) for site in self.settings.sites)}


def _node(settings: GatewaySettings, hostname: str) -> str:
    """A port distinguishes the gateways of one machine."""
    port = 0
    if settings.ports:
        port = settings.ports[0].address.port
    elif settings.admin.address is not None:
        port = settings.admin.address.port
    return node_name(hostname, settings.workload.service, "", port)


def empty_directories(settings: GatewaySettings) -> tuple[Path, ...]:
    """The directories of ``--config``, if there is no file in them. Then the gateway uses the mesh of its machine.

    So the systemd unit works in both cases. Settings that only files can use are an exception.
    """
    if settings.acme is not None or settings.published or settings.mesh != MeshFiles():
        return ()
    return settings.config if all(map(is_empty_directory, settings.config)) else ()
