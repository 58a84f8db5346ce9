"""``meshd gateway``: the proxy at the edge of the mesh. It also works without a mesh."""

from __future__ import annotations

import logging
import math
import os
from collections.abc import Mapping
from functools import partial
from pathlib import Path

import attrs

from meshd import __version__
from meshd.app.hot_restart.program import RestartableProgram, run_proxy
from meshd.app.hot_restart.protocol import ProcessIdentity
from meshd.app.limits import GATEWAY, Limits
from meshd.app.process.runtime import ProcessDependencies, listen
from meshd.app.proxy import discovery
from meshd.app.proxy.program import Proxy
from meshd.app.proxy.sources.abc import Feed
from meshd.app.settings import ControlAccess, GatewaySettings, ListenAddress, MeshFiles, is_empty_directory
from meshd.app.state import node_name, state_home
from meshd.config.model.replacement import (
    with_default_labels,
)
from meshd.errors import UNUSABLE, StartError
from meshd.net.abc import Listener
from meshd.net.address import Address
from meshd.protocol.messages.proxy import Registration
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.addresses import Binding, Bindings

logger = logging.getLogger(__name__)

CONTROL_TIMEOUT = 10.0
"""Seconds to wait for a control plane that the same script may have started."""
NO_SOURCE_MESSAGE = (
    "a gateway needs --config FILE_OR_DIR, --publish HOST=ADDR, --control URL, or a control plane on this machine; "
    "`meshd init` writes a starter gw.yaml"
)


@attrs.define(eq=False)
class GatewayRole:
    """The specific part of a gateway (a ``Role``)."""

    settings: GatewaySettings
    empty_directories: tuple[Path, ...] = ()
    """The directories of ``--config``, if there is no file in them."""
    kind: str = "gateway"
    limits: Limits = GATEWAY
    has_spare_ports: bool = attrs.field(default=False, kw_only=True)
    """Whether meshd has mapped the ports in advance. A port without a server is then no mistake of the user."""
    _unused_ports: frozenset[int] = attrs.field(default=frozenset(), init=False)
    """The ports of ``--port`` without a server, as last logged."""

    def reserve(self, deps: ProcessDependencies) -> tuple[Bindings, Mapping[Address, Listener]]:
        """The ports of ``--port``."""
        ports: list[tuple[int, Binding]] = []
        reserved: dict[Address, Listener] = {}
        for each in self.settings.ports:
            listener = listen(deps, ListenAddress(each.address, explicit=True), f"port {each.port}=")
            assert listener is not None
            ports.append((each.port, Binding(listener.address)))
            reserved[listener.address] = listener
        return Bindings(ports=tuple(ports)), reserved

    def make_feed(self, deps: ProcessDependencies, proxy: Proxy) -> Feed:
        if self.settings.is_standalone:
            return self._static_feed(deps, proxy)
        state = self.state(deps)
        access = discovery.find_control(self.settings.control, os.environ, deps.wall_clock)
        last_access = None if access is not None else discovery.last_control(state)
        must_wait = last_access is not None and discovery.needs_local_token(self.settings, last_access, state, deps)
        access = access or last_access
        if access is None or must_wait:
            from meshd.app.proxy.sources.late_join import JoiningFeed

            # A gateway that was in a mesh waits for its control plane without a limit.
            find = partial(self._find_control_feed, state, deps, proxy)
            timeout = math.inf if must_wait else CONTROL_TIMEOUT
            return JoiningFeed(find, plain=None, timeout=timeout, timeout_error=self._no_mesh_error())
        feed = self._control_feed(access, state, deps, proxy)
        deps.on_loaded()
        return feed

    def _no_mesh_error(self) -> StartError:
        if not self.empty_directories:
            return StartError(NO_SOURCE_MESSAGE)
        names = ", ".join(map(str, self.empty_directories))
        return StartError(f"no configuration in {names}, and this machine belongs to no mesh", exit_code=UNUSABLE)

    def _find_control_feed(self, state: Path, deps: ProcessDependencies, proxy: Proxy) -> Feed | None:
        access = discovery.find_control(ControlAccess(), os.environ, deps.wall_clock)
        return None if access is None else self._control_feed(access, state, deps, proxy)

    def _static_feed(self, deps: ProcessDependencies, proxy: Proxy) -> Feed:
        from meshd.app.proxy.sources.files import StaticFeed
        from meshd.config.model.proxy import ProxyAttributes

        workload = self.settings.workload
        scope = ProxyAttributes(
            kind="gateway",
            namespace=workload.namespace,
            service_account=self._account(),
            name=workload.service,
            # The same label as with a control plane, because policies often select a gateway by ``app``.
            labels=tuple(sorted(with_default_labels(workload.service, dict(workload.labels)).items())),
            envoy=bool(self.settings.envoy),
            topology=self.settings.topology,
        )
        paths = tuple(str(path) for path in self.settings.config)
        agent_identity = discovery.find_agent_identity(self.settings, self._account(), deps)
        settings, state, apply, acme = self.settings, self.state(deps), proxy.apply, None
        if settings.acme is not None:
            # Only gateways with automatic certificates load the library for signatures.
            from meshd.app.proxy.certs.acme import create_snapshot_certificates

            acme = create_snapshot_certificates(settings, state, deps, proxy, lambda: feed.mesh)
            apply = acme.apply
        feed: StaticFeed = StaticFeed(
            paths, scope, apply, deps.wall_clock, settings.mesh, agent_identity, state, acme, settings.published
        )
        return feed.attach(proxy)

    def _control_feed(self, access: ControlAccess, state: Path, deps: ProcessDependencies, proxy: Proxy) -> Feed:
        from meshd.app.proxy.sources import control

        workload = self.settings.workload
        registration = Registration(
            kind="gateway",
            service=workload.service,
            labels=workload.labels,
            release=__version__,
            envoy=bool(self.settings.envoy),
            topology=self.settings.topology,
            routes_instances=not self.settings.envoy,
        )
        identity = control.NodeIdentity(workload.namespace, self._account(), self.node(deps), state, registration)
        return control.create_control_feed(access, identity, self.settings, deps, proxy)

    def node(self, deps: ProcessDependencies) -> str:
        """The name of this proxy in `meshd proxy-status`, without the namespace."""
        settings = self.settings
        admin = settings.admin.address
        port = settings.ports[0].address.port if settings.ports else admin.port if admin else 0
        return node_name(deps.hostname, settings.workload.service, "", port)

    def state(self, deps: ProcessDependencies) -> Path:
        """The directory for the configuration of the control plane."""
        default = state_home(os.environ) / "gateway" / f"{self.settings.workload.namespace}.{self.node(deps)}"
        return self.settings.state or default

    def _account(self) -> str:
        return self.settings.workload.service_account or self.settings.workload.service

    def adapt(self, snapshot: Snapshot) -> Snapshot:
        """The snapshot is not changed. Ports of ``--port`` without a server are logged."""
        served = {port for each in snapshot.listeners for port in (each.port, *each.server_ports)}
        unused = frozenset(each.port for each in self.settings.ports) - served if served else frozenset()
        if unused - self._unused_ports and not self.has_spare_ports:
            logger.warning(
                "--port %s: no server of a Gateway has this port, so nothing listens there; the Gateways have the ports %s",
                ", ".join(map(str, sorted(unused))),
                ", ".join(map(str, sorted(served))),
            )
        self._unused_ports = unused
        return snapshot

    def describe(self, addresses: Mapping[str, Address]) -> dict[str, str]:
        if addresses:
            return {"listeners": ",".join(f"{name}={address}" for name, address in addresses.items())}
        labels = ", ".join(f"{name}={value}" for name, value in self.settings.workload.labels)
        return {"listeners": "none", "reason": f"no Gateway has a selector for the labels of this gateway: {labels}"}


def empty_directories(settings: GatewaySettings) -> tuple[Path, ...]:
    """The directories of ``--config``, if there is no file in them. Then the gateway uses the mesh of its machine.

    So the systemd unit works in both cases. Settings that only files can use are an exception.
    """
    if settings.acme is not None or settings.published or settings.mesh != MeshFiles():
        return ()
    return settings.config if all(map(is_empty_directory, settings.config)) else ()


def run(settings: GatewaySettings) -> None:
    """Run a gateway until a signal stops it."""
    empty = empty_directories(settings)
    if empty:
        settings = attrs.evolve(settings, config=())
    settings = discovery.with_joined_settings(settings, os.environ)
    role = GatewayRole(settings, empty)
    identity = ProcessIdentity("gateway", settings.workload.namespace, settings.workload.service)
    proxy = Proxy(settings, role, istio_metrics=settings.istio_metrics)
    program = RestartableProgram(proxy, identity, takeover=settings.takeover, node=role.node)
    run_proxy(program, settings)
