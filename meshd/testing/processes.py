"""The control plane, sidecars and gateways of a mesh inside a test: the real programs, with access to their state."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path

import trio

from meshd.agent.settings import AgentStatus
from meshd.app.control.components import Components
from meshd.app.control.program import ControlPlane
from meshd.app.control.settings import ControlSettings
from meshd.app.proxy.lifecycle import Proxy
from meshd.app.proxy.role import Role
from meshd.app.proxy.start import ProxyProgram
from meshd.app.settings import (
    ControlAccess,
    ListenAddress,
    Logging,
)
from meshd.certs.spiffe.svid import Identity
from meshd.config.model.findings import Finding
from meshd.control.ca.tokens import TokenStore
from meshd.net.address import Address
from meshd.net.http.client import HttpClient, connect_plain
from meshd.net.timers import Timers
from meshd.protocol.messages.proxy import NodeStatus
from meshd.proxy.engine import Engine
from meshd.telemetry.observers import Observer
from meshd.testing.config import MemoryStore
from meshd.testing.logs import AccessRecord, Records
from meshd.testing.machines import Process, SimulatedMachine

LOOPBACK = "127.0.0.1"
OUTBOUND = Address(LOOPBACK, 15001)
INBOUND_PORT = 15006
ADMIN = Address(LOOPBACK, 15000)
POLL_INTERVAL = 0.01
"""Seconds between two checks."""

CONTROL_HOST = "10.0.0.1"
API = Address(CONTROL_HOST, 15012)
CONSOLE = Address(CONTROL_HOST, 15014)


class ProxyProcess(Process[ProxyProgram[Role]]):
    """A sidecar or gateway. Created by the mesh."""

    def __init__(
        self,
        name: str,
        make: Callable[[Observer], ProxyProgram[Role]],
        host: SimulatedMachine,
        note: Callable[[AccessRecord], None] | None = None,
    ) -> None:
        self.records = Records(note)
        super().__init__(name, lambda: make(self.records.observer), host)

    @property
    def log(self) -> tuple[AccessRecord, ...]:
        """The records of its requests, in the order in which they finished."""
        return self.records.all

    @property
    def _proxy(self) -> Proxy[Role]:
        if not self.program.started:
            raise RuntimeError(f"{self.name} is still starting")
        return self.program.proxy

    @property
    def engine(self) -> Engine:
        """Its proxy engine, which handles the requests."""
        return self._proxy.parts.engine

    @property
    def status(self) -> AgentStatus:
        """The status of its agent: readiness, configuration, certificate, and connection to the control plane."""
        status = self._proxy.source.agent_status()
        assert status is not None, "every proxy of a mesh has a control plane"
        return status

    @property
    def identity(self) -> Identity | None:
        """Its current certificate."""
        return self._proxy.parts.credentials.identity.current if self.program.started else None

    @property
    def version(self) -> str:
        """The version of its current configuration, "" when it has none."""
        return self.status.version

    def unready(self) -> str:
        """The reason why it is not ready, "" when it is."""
        if not self.running:
            return f"it is not running: {self.failure}" if self.failure else "it is not running"
        if not self.program.started:
            return "it is still starting"
        return (
            self._proxy.source.waiting_for()
            or self.engine.ready.reason
            or self._proxy.parts.status.instance.tunnel_problem
        )

    async def ready(self, timeout: float = 60.0) -> None:  # noqa: ASYNC109 - virtual seconds, said in the message
        """Wait until it can serve requests.

        Raises:
            MeshdError: it could not start.
            RuntimeError: it was not ready within ``timeout`` seconds; the message has the reason.
        """
        with trio.move_on_after(timeout):
            while self.unready():
                if self.failure is not None:
                    raise self.failure
                await trio.sleep(POLL_INTERVAL)
            return
        raise RuntimeError(f"{self.name} was not ready within {timeout:g} seconds: {self.unready()}")

    async def restart(self) -> None:
        """Kill it if it is running, and start it again with the same files. Wait until it is ready."""
        await self.kill()
        self.start()
        await self.ready()

    async def admin(self, path: str, method: str = "GET") -> tuple[int, bytes]:
        """Send a request to its admin interface. Returns status and body."""
        client = HttpClient(partial(connect_plain, self._host.machine), Timers())
        try:
            answer = await client.request(method, f"http://{ADMIN}{path}", timeout=30.0)
        finally:
            client.close()
        return answer.status, answer.body


class ControlProcess(Process[ControlPlane]):
    """The control plane. Created by the mesh. Its state directory and its store remain when it stops."""

    def __init__(
        self, store: MemoryStore, state: Path, host: SimulatedMachine, *, trust_domain: str, certificate_ttl: float
    ) -> None:
        self.state = state
        """Its state directory: the CA, tokens, audit log, registrations."""
        self._store = store
        settings = ControlSettings(
            store=Path("/nowhere"),
            state=state,
            listen=ListenAddress(API, explicit=True),
            console=ListenAddress(CONSOLE, explicit=True),
            trust_domain=trust_domain,
            certificate_ttl=certificate_ttl,
            advertise_locally=False,
            logging=Logging(access_log="off"),
        )
        super().__init__("control", lambda: ControlPlane(settings, store), host)

    @property
    def components(self) -> Components:
        """Its parts: authority, tokens, nodes, publisher.

        Raises:
            RuntimeError: it does not run.
        """
        if not self.program.started:
            raise RuntimeError("the control plane is still starting")
        return self.program.components

    @property
    def nodes(self) -> tuple[NodeStatus, ...]:
        """The output of ``meshd proxy-status``."""
        components = self.components
        return components.nodes.rows(components.api.polling.version_of)

    @property
    def findings(self) -> tuple[Finding, ...]:
        """Its findings about the configuration."""
        return self.program.pipeline.findings if self.program.started else ()

    def token(self, service_account: str, *, namespace: str = "default", ttl: float = 600.0, node: str = "") -> str:
        """A join token, as from ``meshd token create``."""
        tokens = TokenStore(self.state / "tokens", self._host.wall_clock)
        return tokens.create(namespace, service_account, ttl=ttl, node=node, prune=False)[1]

    def access(self, service_account: str, namespace: str) -> ControlAccess:
        """The settings with which a proxy of this account reaches it, with a new token."""
        bundle = (self.state / "ca" / "root.pem").read_text()
        return ControlAccess(f"https://{API}", self.token(service_account, namespace=namespace), bundle)

    async def ready(self) -> None:
        """Wait until it has read its store and published."""
        while not self._published():
            if self.failure is not None:
                raise self.failure
            await trio.sleep(POLL_INTERVAL)

    async def restart(self) -> None:
        """Kill it if it runs, and start it again with the same state and store. Wait until it has published."""
        await self.kill()
        self.start()
        await self.ready()

    def unsettled(self, proxies: list[ProxyProcess]) -> str:
        """Why some of these proxies do not run the current configuration, "" when all do."""
        if not self._store.clean or not self._published() or not self.program.pipeline.settled:
            return "the control plane has not published the store yet"
        components = self.components
        nodes = {node.key.name: node for node in components.nodes}
        for proxy in proxies:
            if not proxy.running:
                continue
            if not proxy.program.started:
                return f"{proxy.name} is still starting"
            status = proxy.status
            node = nodes.get(status.node)
            if node is None:
                return f"{proxy.name} is not registered ({status.problem or 'no problem is known'})"
            expected = components.api.polling.version_of(node)
            if expected not in (status.version, status.refused):
                return f"{proxy.name} does not run {expected[:12]} yet ({status.problem or 'no problem is known'})"
            if node.status is None or expected not in (node.status.applied, node.status.refused):
                return f"{proxy.name} has not reported yet that it runs {expected[:12]}"
        return ""

    def _published(self) -> bool:
        return self.running and self.program.started and self.program.components.publisher.mesh is not None
