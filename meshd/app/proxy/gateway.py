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
from meshd.app.hot_restart.program import RestartableProgram
from meshd.app.hot_restart.protocol import ProcessIdentity
from meshd.app.limits import GATEWAY, Limits
from meshd.app.process import runtime
from meshd.app.process.runtime import ProcessDependencies, listen
from meshd.app.proxy import discovery
from meshd.app.proxy.program import Proxy
from meshd.app.proxy.sources.abc import Feed
from meshd.app.settings import ControlAccess, GatewaySettings, Listening, MeshFiles, is_empty_directory
from meshd.app.state import node_name, remember_control, state_home
from meshd.errors import UNUSABLE, StartError
from meshd.net.abc import Listener
from meshd.net.address import Address
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.addresses import Binding, Bindings

logger = logging.getLogger(__name__)

PATIENCE = 10.0
"""Seconds to wait for a control plane that the same script may have started."""
NOTHING_TO_DO = "a gateway needs --config FILE_OR_DIR, --control URL, or a control plane on this machine"


@attrs.define(eq=False)
class GatewayRole:
    """The specific part of a gateway (a ``Role``)."""

    settings: GatewaySettings
    empty: tuple[Path, ...] = ()
    """The directories of ``--config``, if there is no file in them."""
    kind: str = "gateway"
    limits: Limits = GATEWAY
    _in_vain: frozenset[int] = attrs.field(default=frozenset(), init=False)
    """The ports of ``--port`` without a server, as last logged."""

    def reserve(self, world: ProcessDependencies) -> tuple[Bindings, Mapping[Address, Listener]]:
        """See ``Role``: the ports of ``--port``."""
        ports: list[tuple[int, Binding]] = []
        reserved: dict[Address, Listener] = {}
        for each in self.settings.ports:
            listener = listen(world, Listening(each.address, asked=True), f"port {each.port}=")
            assert listener is not None
            ports.append((each.port, Binding(listener.address)))
            reserved[listener.address] = listener
        return Bindings(ports=tuple(ports)), reserved

    def make_feed(self, world: ProcessDependencies, proxy: Proxy) -> Feed:
        """See ``Role``: files, or a control plane."""
        if self.settings.config:
            return self._static_feed(world, proxy)
        state = self._state(world)
        access = discovery.find_control(self.settings.control, os.environ, world.wall_clock)
        recalled = None if access is not None else discovery.recall_control(state)
        waits = recalled is not None and discovery.needs_local_token(self.settings, recalled, state, world)
        access = access or recalled
        if access is None or waits:
            from meshd.app.proxy.sources.late import JoiningFeed

            # A gateway that was in a mesh waits for its control plane without a limit.
            find, patience = partial(self._joined, state, world, proxy), math.inf if waits else PATIENCE
            return JoiningFeed(find, plain=None, patience=patience, in_vain=self._without_mesh())
        feed = self._control_feed(access, state, world, proxy)
        world.on_loaded()
        return feed

    def _without_mesh(self) -> StartError:
        if not self.empty:
            return StartError(NOTHING_TO_DO)
        names = ", ".join(map(str, self.empty))
        return StartError(f"no configuration in {names}, and this machine belongs to no mesh", exit_code=UNUSABLE)

    def _joined(self, state: Path, world: ProcessDependencies, proxy: Proxy) -> Feed | None:
        access = discovery.find_control(ControlAccess(), os.environ, world.wall_clock)
        return None if access is None else self._control_feed(access, state, world, proxy)

    def _static_feed(self, world: ProcessDependencies, proxy: Proxy) -> Feed:
        from meshd.app.proxy.certs.secrets import MeshSecrets
        from meshd.app.proxy.sources.files import StaticFeed
        from meshd.config.model.proxy import ProxyAttributes

        workload = self.settings.workload
        scope = ProxyAttributes(
            kind="gateway",
            namespace=workload.namespace,
            service_account=self._account(),
            name=workload.service,
            # The same label as with a control plane, because policies often select a gateway by ``app``.
            labels=tuple(sorted({"app": workload.service, **dict(workload.labels)}.items())),
        )
        paths = tuple(str(path) for path in self.settings.config)
        borrower = discovery.find_agent_identity(self.settings, self._account(), world)
        secrets = MeshSecrets(scope)
        if self.settings.acme is None:
            given = (proxy.apply, world.wall_clock, secrets, self.settings.mesh)
            return StaticFeed(paths, scope, *given, borrower=borrower, state=self._state(world)).speak_for(proxy)
        # Only gateways with automatic certificates load the library for signatures.
        from meshd.app.proxy.certs import acme as automatic

        state = self._state(world)
        additions = automatic.create_additions(self.settings, state, world, proxy)
        given = (additions.apply, world.wall_clock, secrets, self.settings.mesh)
        files = StaticFeed(paths, scope, *given, borrower=borrower, state=state, automatic_certificates=True)
        return automatic.FeedWithCertificates(
            files.speak_for(proxy), additions.certificates, proxy.accepts_traffic.wait
        )

    def _control_feed(self, access: ControlAccess, state: Path, world: ProcessDependencies, proxy: Proxy) -> Feed:
        from meshd.app.proxy.sources import control
        from meshd.protocol.messages.proxy import Registration

        workload = self.settings.workload
        registration = Registration(
            kind="gateway", service=workload.service, labels=workload.labels, release=__version__
        )
        place = control.Place(workload.namespace, self._account(), self.node(world), state, registration)
        lender = discovery.find_identity_agent(self.settings, world)
        feed = control.make(access, place, world, proxy.apply, proxy.wait_settled, lender=lender)
        feed.speak_for(proxy)
        # Without a certificate, a restart must not expect this control plane.
        feed.agent.on_joined = partial(remember_control, state, access)
        return feed

    def node(self, world: ProcessDependencies) -> str:
        """The name of this proxy in `meshd proxy-status`, without the namespace."""
        settings = self.settings
        admin = settings.admin.address
        first = settings.ports[0].address.port if settings.ports else admin.port if admin else 0
        return node_name(world.hostname, settings.workload.service, "", first)

    def _state(self, world: ProcessDependencies) -> Path:
        """The directory for the configuration of the control plane."""
        default = state_home(os.environ) / "gateway" / f"{self.settings.workload.namespace}.{self.node(world)}"
        return self.settings.state or default

    def _account(self) -> str:
        return self.settings.workload.service_account or self.settings.workload.service

    def adapt(self, snapshot: Snapshot) -> Snapshot:
        """See ``Role``: the snapshot is not changed. Ports of ``--port`` without a server are logged."""
        served = {port for each in snapshot.listeners for port in (each.port, *each.server_ports)}
        in_vain = frozenset(each.port for each in self.settings.ports) - served if served else frozenset()
        if in_vain - self._in_vain:
            logger.warning(
                "--port %s: no server of a Gateway has this port, so nothing listens there; the Gateways have the ports %s",
                ", ".join(map(str, sorted(in_vain))),
                ", ".join(map(str, sorted(served))),
            )
        self._in_vain = in_vain
        return snapshot

    def describe(self, addresses: Mapping[str, Address]) -> dict[str, str]:
        """See ``Role``."""
        if addresses:
            return {"listeners": ",".join(f"{name}={address}" for name, address in addresses.items())}
        labels = ", ".join(f"{name}={value}" for name, value in self.settings.workload.labels)
        return {"listeners": "none", "reason": f"no Gateway has a selector for the labels of this gateway: {labels}"}


def empty_directories(settings: GatewaySettings) -> tuple[Path, ...]:
    """The directories of ``--config``, if there is no file in them. Then the gateway uses the mesh of its machine.

    So the systemd unit works in both cases. Settings that only files can use are an exception.
    """
    if settings.acme is not None or settings.mesh != MeshFiles():
        return ()
    return settings.config if all(map(is_empty_directory, settings.config)) else ()


def run(settings: GatewaySettings) -> None:
    """Run a gateway until a signal stops it."""
    empty = empty_directories(settings)
    if empty:
        settings = attrs.evolve(settings, config=())
    settings = discovery.with_joined(settings, os.environ)
    role = GatewayRole(settings, empty)
    who = ProcessIdentity("gateway", settings.workload.namespace, settings.workload.service)
    program = RestartableProgram(Proxy(settings, role), who, takeover=settings.takeover, node=role.node)
    runtime.run(program, settings.logging)
