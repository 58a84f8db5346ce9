"""Connects the two ends of tunnels with the rest of a proxy. Only ``--tunnel`` and ``--tunnels`` load this module."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable
from typing import Final

import attrs
import trio

from meshd.app.process.runtime import ProcessDependencies, listen
from meshd.app.proxy.inbound import LOOPBACK
from meshd.app.proxy.parts import ProxyParts
from meshd.app.proxy.route import find_route
from meshd.app.proxy.status import Instance
from meshd.app.settings import ControlAccess, GatewaySettings, ListenAddress, SidecarSettings
from meshd.errors import ProblemKind, RuntimeProblem
from meshd.net.address import Address
from meshd.net.owners import run_job
from meshd.protocol.messages.intercepts import is_intercept
from meshd.protocol.messages.proxy import Registration
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.tunnels.gateway import RETURN_TIME, TunnelServer
from meshd.proxy.tunnels.replicas import Replicas
from meshd.proxy.tunnels.sidecar import TunnelClient

logger = logging.getLogger(__name__)

REPORT_DELAY: Final = 3.0
"""Seconds in which a tunnel usually opens or returns. Until then, its absence is no problem for `meshd check`."""
REPORT_INTERVAL: Final = 0.1
"""Minimum seconds between two registrations of a gateway. All its tunnels return at once after a restart."""
NOT_OPEN: Final = "the tunnel is not open yet"
NOT_ACCEPTED: Final = (
    "the control plane sends no tunnels to this gateway: run the gateway in the namespace istio-system, and upgrade "
    "the control plane to this release"
)


def log_tunnel_problem(problem: str) -> None:
    """Log why a tunnel is missing; "" when all work again."""
    logger.log(logging.WARNING if problem else logging.INFO, "%s", problem or "the tunnel works again")


class SidecarTunnels:
    """The ``Tunnels`` of a sidecar."""

    def __init__(self, settings: SidecarSettings, deps: ProcessDependencies, instance: Instance) -> None:
        self._settings = settings
        self.client = TunnelClient(
            deps.network, self._find_destination, instance.note_interruption, deps.proxy_dialer()
        )
        self.on_problem: Callable[[str], None] = log_tunnel_problem
        self._has_snapshot = False
        instance.tunnel_problem = NOT_OPEN

    def _find_destination(self, port: int) -> Address | None:
        if not self._settings.captured:
            return None
        advertised = self._settings.advertise
        return Address(advertised.host if advertised else LOOPBACK, port)

    def join(self, access: ControlAccess, node: str) -> None:
        """The sidecar registers at this control plane."""
        self.client.node = node
        self.client.control_host = self._settings.tunnel_control_host or access.addresses[0].host

    def adopt(self, snapshot: Snapshot) -> None:
        self._has_snapshot = True
        self.client.adopt(snapshot)

    async def run(self, parts: ProxyParts) -> None:
        parts.engine.deps.registry.gauge("meshd_tunnels", "Tunnels that work.").labels().follow(
            lambda: len(self.client.open_tunnels())
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_job, self.client.run, parts.engine)
            await self._report(parts)

    async def _report(self, parts: ProxyParts) -> None:
        report_at = math.inf
        reported = ""
        while True:
            changed = self.client.changed
            problem = "; ".join(self.client.problems()) if self._has_snapshot else ""
            open_tunnels = self.client.open_tunnels()
            parts.status.instance.tunnel_problem = "" if open_tunnels else problem or NOT_OPEN
            if not is_intercept(self.client.node):
                parts.status.instance.set_open_tunnels(open_tunnels)
            report_at = min(report_at, trio.current_time() + REPORT_DELAY) if problem else math.inf
            is_due = not problem or trio.current_time() >= report_at
            if is_due and problem != reported:
                reported = problem
                self.on_problem(problem)
                parts.status.diagnostics.set_problem(RuntimeProblem(ProblemKind.TUNNEL, "--tunnel", problem))
            with trio.move_on_at(math.inf if is_due else report_at):
                await changed.wait()

    async def drain(self, seconds: float) -> None:  # noqa: ARG002 - the engine has the connections
        self.client.leave()


class GatewayTunnels:
    """The ``Tunnels`` of a gateway."""

    def __init__(self, settings: GatewaySettings, parts: ProxyParts, node: str) -> None:
        """Bind the port. It belongs to this process, and not to its workers or its Envoy.

        Raises:
            StartError: it is not available.
        """
        assert settings.tunnels is not None
        self._public_host = settings.tunnels.host
        self._advertise = settings.advertise
        self._parts = parts
        listener = listen(parts.deps, ListenAddress(Address("", settings.tunnels.port), explicit=True), "tunnels")
        assert listener is not None, "this port cannot be switched off"
        self._port = listener.address.port
        replicas = Replicas(node, Address(self._public_host, self._port))
        self._server = TunnelServer(listener, parts.deps.network, parts.engine, replicas)
        if parts.deps.resources.has_predecessor:
            parts.status.instance.set_open_tunnels(None)

    def with_address(self, registration: Registration, access: ControlAccess) -> Registration:
        """Callers reach the port as they would reach a sidecar on this machine."""
        return attrs.evolve(
            registration,
            address=self._advertise or find_route(access, self._parts.deps.forward_proxy).first_source,
            anywhere=not self._advertise,
            tunnel_host=self._public_host,
            tunnel_port=self._port,
        )

    def adopt(self, snapshot: Snapshot) -> None:
        self._server.adopt(snapshot)
        problem = RuntimeProblem(ProblemKind.TUNNEL, "--tunnels", NOT_ACCEPTED if snapshot.tunnels is None else "")
        diagnostics = self._parts.status.diagnostics
        if problem.text and problem not in diagnostics.problems:
            logger.warning("--tunnels: %s", problem.text)
        diagnostics.set_problem(problem)

    async def run(self) -> None:
        parts = self._parts
        await parts.status.accepts_traffic.wait()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_job, self._server.run)
            if parts.deps.resources.has_predecessor:
                # Callers keep the instances of the predecessor, whose tunnels are moving here.
                await trio.sleep(RETURN_TIME)
            while True:
                changed = self._server.changed
                parts.status.instance.set_open_tunnels(self._server.open_tunnels())
                await trio.sleep(REPORT_INTERVAL)
                await changed.wait()

    async def drain(self, seconds: float) -> None:
        await self._server.drain(seconds)
