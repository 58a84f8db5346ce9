"""Chooses the source of a sidecar's snapshots, and describes the sidecar to it."""

from __future__ import annotations

import logging
import os
from pathlib import Path
from typing import TYPE_CHECKING

import attrs

from meshd import __version__
from meshd.app.proxy import discovery
from meshd.app.proxy.inbound import LOOPBACK, is_open
from meshd.app.proxy.parts import ProxyParts
from meshd.app.proxy.ports import SidecarPorts
from meshd.app.proxy.sources.abc import SnapshotSource
from meshd.app.proxy.sources.plain import plain_snapshot
from meshd.app.proxy.warnings import plain_proxy_warning, waiting_warning
from meshd.app.settings import ControlAccess, SidecarSettings, Workload
from meshd.app.state import node_name, proxy_state
from meshd.errors import StartError
from meshd.net.address import Address, is_wildcard_host
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.upstream.inbound import CALLED_HOST

if TYPE_CHECKING:
    from meshd.app.proxy.health import Application
    from meshd.app.proxy.tunnels import SidecarTunnels

logger = logging.getLogger(__name__)

DEFAULT_CONTROL_ADDRESS = Address("127.0.0.1", 15012)
"""The default address of a control plane, which may belong to another user."""


def sidecar_node(settings: SidecarSettings, ports: SidecarPorts, hostname: str) -> str:
    """The name of a sidecar in `meshd proxy-status`, without the namespace."""
    port = (ports.inbound or ports.outbound).port
    return node_name(hostname, settings.workload.service, dict(settings.workload.labels).get("version", ""), port)


@attrs.frozen(eq=False)
class SidecarSources:
    """The possible sources of one sidecar.

    It computes the name and the state directory from its settings, because a later `meshd join` can change these.
    """

    settings: SidecarSettings
    ports: SidecarPorts
    application: Application | None
    parts: ProxyParts
    tunnels: SidecarTunnels | None = None

    def choose(self) -> SnapshotSource:
        """The files of ``--config``, else a control plane, else a source that waits for one.

        Raises:
            StartError, ConfigError: the source cannot be used.
        """
        settings = self.settings
        deps = self.parts.deps
        if settings.config:
            return self._from_files()
        access = discovery.find_control(settings.control, os.environ, deps.wall_clock)
        if access is None and not settings.plain:
            access = discovery.last_control(self._state)
            if access is not None and discovery.needs_local_token(settings, access, self._state, deps):
                # Only the running control plane can give this proxy a certificate.
                return self._joining_later(plain=None)
        if access is None:
            return self._joining_later(plain=self._plain_snapshot())
        source = self._from_control_plane(access)
        deps.on_loaded()
        return source

    @property
    def _node(self) -> str:
        return sidecar_node(self.settings, self.ports, self.parts.deps.hostname)

    @property
    def _state(self) -> Path:
        return proxy_state("sidecar", self.settings, self._node, os.environ)

    def _from_files(self) -> SnapshotSource:
        # Only sidecars with configuration from files need the libraries to read and compile it.
        from meshd.app.proxy.sources.files import StaticConfig, StaticSource
        from meshd.config.model.proxy import ProxyAttributes

        settings = self.settings
        workload = settings.workload
        scope = ProxyAttributes(
            namespace=workload.namespace,
            service_account=_account(workload),
            name=_peer(workload).workload,
            labels=tuple(_labels(workload).items()),
            app_ports=(settings.upstream.port,) if settings.upstream else (),
            app_host=_application_host(settings),
            has_upstream=settings.upstream is not None,
            group=workload.group,
            envoy=bool(settings.envoy),
            dns=settings.dns is not None,
        )
        config = StaticConfig(tuple(map(str, settings.config)), self._state)
        node_agent = discovery.find_agent_identity(settings, _account(workload), self.parts.deps)
        return StaticSource(config, scope, self.parts, node_agent)

    def _from_control_plane(self, access: ControlAccess) -> SnapshotSource:
        # Only proxies with a control plane load an agent.
        from meshd.app.proxy.route import find_route
        from meshd.app.proxy.sources.control import NodeIdentity, create_control_source
        from meshd.protocol.messages.proxy import Registration

        settings = self.settings
        workload = settings.workload
        inbound = self.ports.inbound
        address = Address("", 0)
        advertised = None
        if inbound is not None:
            advertised = _advertised_address(settings, inbound)
            forward_proxy = self.parts.deps.forward_proxy
            address = advertised or Address(find_route(access, forward_proxy).first_source, inbound.port)
        registration = Registration(
            service=workload.service,
            labels=workload.labels,
            address=address.host,
            inbound_port=address.port,
            app_port=settings.upstream.port if settings.upstream else 0,
            app_host=_application_host(settings),
            protocol=settings.protocol,
            long_polls=settings.long_polls,
            release=__version__,
            anywhere=inbound is not None and advertised is None,
            group=workload.group,
            envoy=bool(settings.envoy),
            dns=settings.dns is not None,
            tunnel=settings.tunnel,
        )
        if self.tunnels is not None:
            self.tunnels.join(access, self._node)
        self._prepare_application(address.host)
        state = self._state if settings.saves_state else None
        identity = NodeIdentity(workload.namespace, _account(workload), self._node, state, registration)
        return create_control_source(access, identity, settings, self.parts, inbound=inbound)

    def _prepare_application(self, registered_host: str) -> None:
        """In a mesh, a WorkloadGroup may have a probe for the application."""
        if self.application is None:
            return
        if self.settings.workload.group and not self.parts.deps.resources.has_predecessor:
            self.application.expect_probe()
        if self.settings.captured:
            # Captured calls go to this address, so the application may not listen on loopback.
            self.application.upstream = Address(registered_host, 0)

    def _joining_later(self, plain: Snapshot | None) -> SnapshotSource:
        from meshd.app.proxy.sources.late_join import JoiningSource

        return JoiningSource(self._find_control_plane, self.parts.applier.apply, plain)

    def _find_control_plane(self) -> SnapshotSource | None:
        access = discovery.find_control(ControlAccess(), os.environ, self.parts.deps.wall_clock)
        if access is not None:
            return self._from_control_plane(access)
        if self.settings.plain:
            return None
        # The operator may have run `meshd join` in the meantime, which can also give the sidecar another name.
        joined = discovery.with_joined_settings(self.settings, os.environ)
        if not joined.control.url:
            return None
        logger.info("this machine has joined a mesh", extra={"control": joined.control.url})
        return attrs.evolve(self, settings=joined)._from_control_plane(joined.control)

    def _plain_snapshot(self) -> Snapshot | None:
        """Without a control plane, the sidecar forwards everything until there is one.

        Without an application, or if this machine has joined a mesh before, it waits instead.
        """
        settings = self.settings
        joined = None if settings.plain else discovery.find_joined_state(self._state, os.environ)
        if joined is not None:
            logger.warning("%s", waiting_warning(joined.control), extra={"state": str(joined.state)})
            return None
        if settings.upstream is None or self.ports.inbound is None:
            return None
        local = None if is_open(settings) else Address(LOOPBACK, self.ports.inbound.port)
        if local is not None and self.ports.is_inbound_taken_over:
            raise StartError(
                "--takeover: the running process accepts requests from other machines without a mesh, and this one would not: "
                "add --plain to continue this, or stop the running process first"
            )
        has_other_control = self.parts.deps.listens(DEFAULT_CONTROL_ADDRESS)
        logger.warning("%s", plain_proxy_warning(local, other_control=has_other_control))
        return plain_snapshot(settings.upstream, _peer(settings.workload), settings.protocol, local=local)


def _advertised_address(settings: SidecarSettings, inbound: Address) -> Address | None:
    """The sidecar's address for others, when flags define it."""
    advertised = settings.advertise or Address("", 0)
    host = advertised.host or ("" if is_wildcard_host(inbound.host) else inbound.host)
    return Address(host, advertised.port or inbound.port) if host else None


def _application_host(settings: SidecarSettings) -> str:
    if settings.upstream is not None:
        return settings.upstream.host
    return CALLED_HOST if settings.captured else LOOPBACK


def _account(workload: Workload) -> str:
    return workload.service_account or workload.service or "default"


def _labels(workload: Workload) -> dict[str, str]:
    default_labels = {"app": workload.service} if workload.service else {}
    return default_labels | dict(workload.labels)


def _peer(workload: Workload) -> Peer:
    labels = _labels(workload)
    app = labels.get("app", "")
    version = labels.get("version", "")
    return Peer(
        workload="-".join(part for part in (app, version) if part) or "sidecar",
        namespace=workload.namespace,
        app=app,
        version=version,
        canonical_service=app,
        canonical_revision=version or "latest",
    )
