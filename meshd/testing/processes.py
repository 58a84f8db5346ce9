"""The control plane, sidecars and gateways of a mesh inside a test: the real programs, with access to their state."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import attrs
import trio

from meshd.app.control.components import Components
from meshd.app.control.program import ControlPlane
from meshd.app.control.settings import ControlSettings
from meshd.app.proxy.gateway import GatewayRole
from meshd.app.proxy.program import Proxy
from meshd.app.proxy.sidecar import SidecarRole
from meshd.app.proxy.sources.control import ControlFeed
from meshd.app.settings import (
    ControlAccess,
    GatewaySettings,
    Listening,
    Logging,
    PortMap,
    ServiceBind,
    SidecarSettings,
    Workload,
)
from meshd.certs.spiffe.svid import Identity
from meshd.config.model.findings import Finding
from meshd.control.ca.tokens import TokenStore
from meshd.net.address import Address
from meshd.net.http.client import HttpClient
from meshd.net.timers import Timers
from meshd.protocol.messages.proxy import NodeStatus
from meshd.proxy.agent.settings import AgentStatus
from meshd.proxy.engine import Engine
from meshd.telemetry.observers import Observer
from meshd.testing.config import MemoryStore
from meshd.testing.logs import AccessRecord, Records
from meshd.testing.machines import Process, SimulatedMachine

# Sidecars and gateways of a test mesh: the real programs, with access to their data.

LOOPBACK = "127.0.0.1"
OUTBOUND = Address(LOOPBACK, 15001)
INBOUND_PORT = 15006
ADMIN = Address(LOOPBACK, 15000)
READY_LOOKS = 0.01
"""Seconds between two checks."""

Access = Callable[[], ControlAccess]
"""Returns the settings for the control plane. Called at every start, because a join token is valid only once."""


class ProxyProcess(Process[Proxy]):
    """A sidecar or gateway. Created by the mesh."""

    def __init__(
        self,
        name: str,
        make: Callable[[Observer], Proxy],
        ground: SimulatedMachine,
        note: Callable[[AccessRecord], None] | None = None,
    ) -> None:
        self.records = Records(note)
        super().__init__(name, lambda: make(self.records.observer), ground)

    @property
    def log(self) -> tuple[AccessRecord, ...]:
        """The records of its requests, in the order in which they finished."""
        return self.records.all

    @property
    def engine(self) -> Engine:
        """Its proxy engine, which handles the requests."""
        engine = self.program.engine
        if engine is None:
            raise RuntimeError(f"{self.name} is still starting")
        return engine

    @property
    def status(self) -> AgentStatus:
        """The status of its agent: readiness, configuration, certificate, and connection to the control plane."""
        feed = self.program.feed
        if feed is None:
            raise RuntimeError(f"{self.name} is still starting")
        # Every proxy of a mesh has a control plane.
        assert isinstance(feed, ControlFeed)
        return feed.agent.status

    @property
    def identity(self) -> Identity | None:
        """Its current certificate."""
        feed = self.program.feed
        return feed.identity.current if feed is not None else None

    @property
    def version(self) -> str:
        """The version of its current configuration, "" when it has none."""
        return self.status.version

    def unready(self) -> str:
        """The reason why it is not ready, "" when it is."""
        if not self.running:
            return f"it is not running: {self.failure}" if self.failure else "it is not running"
        proxy = self.program
        if proxy.feed is None or proxy.engine is None:
            return "it is still starting"
        return proxy.feed.waiting_for() or proxy.engine.ready.reason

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
                await trio.sleep(READY_LOOKS)
            return
        raise RuntimeError(f"{self.name} was not ready within {timeout:g} seconds: {self.unready()}")

    async def restart(self) -> None:
        """Kill it if it is running, and start it again with the same files. Wait until it is ready."""
        await self.kill()
        self.start()
        await self.ready()

    async def admin(self, path: str, method: str = "GET") -> tuple[int, bytes]:
        """Send a request to its admin interface. Returns status and body."""
        client = HttpClient(self._ground.machine, self._ground.resolver, Timers())
        try:
            answer = await client.request(method, f"http://{ADMIN}{path}", timeout=30.0)
        finally:
            client.close()
        return answer.status, answer.body


@attrs.frozen
class SidecarWorkload:
    """The workload of a sidecar."""

    service: str
    namespace: str
    account: str
    labels: tuple[tuple[str, str], ...]
    app: Address
    """The address of the application on this machine."""
    advertised: str
    """The address of the machine."""
    binds: tuple[ServiceBind, ...] = ()
    group: str = ""


def sidecar_program(
    stand: SidecarWorkload, access: Access, state: Path, adapters: Path | None
) -> Callable[[Observer], Proxy]:
    """Returns a function that creates a sidecar, as ``meshd sidecar --upstream :PORT --service NAME`` does."""

    def make(observer: Observer) -> Proxy:
        settings = SidecarSettings(
            upstream=stand.app,
            inbound=Listening(Address("", INBOUND_PORT), asked=True),
            outbound=Listening(OUTBOUND, asked=True),
            advertise=Address(stand.advertised, 0),
            binds=stand.binds,
            workload=Workload(stand.namespace, stand.account, stand.service, stand.labels, stand.group),
            control=access(),
            state=state,
            adapters=adapters,
            lists=adapters,
            logging=Logging(access_log="off"),
        )
        role = SidecarRole(settings)
        return Proxy(settings, role, (observer,), beside=role.beside, pages=role.pages())

    return make


def gateway_program(
    workload: Workload, ports: dict[int, int], access: Access, state: Path, adapters: Path | None
) -> Callable[[Observer], Proxy]:
    """Returns a function that creates a gateway, as ``meshd gateway --port N=:M`` does."""

    def make(observer: Observer) -> Proxy:
        settings = GatewaySettings(
            ports=tuple(PortMap(port, Address("", bound)) for port, bound in ports.items()),
            workload=workload,
            control=access(),
            state=state,
            adapters=adapters,
            lists=adapters,
            logging=Logging(access_log="off"),
        )
        return Proxy(settings, GatewayRole(settings), (observer,))

    return make


# The control plane of a test mesh: the real program with a store in memory.

HOST = "10.0.0.1"
API = Address(HOST, 15012)
CONSOLE = Address(HOST, 15014)


class ControlProcess(Process[ControlPlane]):
    """The control plane. Created by the mesh. Its state directory and its store remain when it stops."""

    def __init__(
        self, store: MemoryStore, state: Path, ground: SimulatedMachine, *, trust_domain: str, certificate_ttl: float
    ) -> None:
        self.state = state
        """Its state directory: the CA, tokens, audit log, registrations."""
        self._store = store
        settings = ControlSettings(
            store=Path("/nowhere"),
            state=state,
            listen=Listening(API, asked=True),
            console=Listening(CONSOLE, asked=True),
            trust_domain=trust_domain,
            certificate_ttl=certificate_ttl,
            advertise_locally=False,
            logging=Logging(access_log="off"),
        )
        super().__init__("control", lambda: ControlPlane(settings, store), ground)

    @property
    def office(self) -> Components:
        """Its parts: authority, tokens, nodes, publisher.

        Raises:
            RuntimeError: it does not run.
        """
        office = self.program.office
        if office is None:
            raise RuntimeError("the control plane is still starting")
        return office

    @property
    def nodes(self) -> tuple[NodeStatus, ...]:
        """The output of ``meshd proxy-status``."""
        office = self.office
        return office.nodes.rows(office.api.polling.version_of)

    @property
    def findings(self) -> tuple[Finding, ...]:
        """Its findings about the configuration."""
        return self.program.findings

    def token(self, service_account: str, *, namespace: str = "default", ttl: float = 600.0, node: str = "") -> str:
        """A join token, as from ``meshd token create``."""
        tokens = TokenStore(self.state / "tokens", self._ground.wall_clock)
        return tokens.create(namespace, service_account, ttl=ttl, node=node)[1]

    def access(self, service_account: str, namespace: str) -> ControlAccess:
        """The settings with which a proxy of this account reaches it, with a new token."""
        bundle = (self.state / "ca" / "root.pem").read_text()
        return ControlAccess(f"https://{API}", self.token(service_account, namespace=namespace), bundle)

    async def ready(self) -> None:
        """Wait until it has read its store and published."""
        while not self._published():
            if self.failure is not None:
                raise self.failure
            await trio.sleep(0.01)

    async def restart(self) -> None:
        """Kill it if it runs, and start it again with the same state and store. Wait until it has published."""
        await self.kill()
        self.start()
        await self.ready()

    def unsettled(self, proxies: list[ProxyProcess]) -> str:
        """Why some of these proxies do not run the current configuration, "" when all do."""
        if not self._store.clean or not self._published() or not self.program.settled:
            return "the control plane has not published the store yet"
        office = self.office
        nodes = {node.key.name: node for node in office.nodes}
        for proxy in proxies:
            if not proxy.running:
                continue
            if proxy.program.feed is None:
                return f"{proxy.name} is still starting"
            status = proxy.status
            node = nodes.get(status.node)
            if node is None:
                return f"{proxy.name} is not registered ({status.problem or 'no problem is known'})"
            wanted = office.api.polling.version_of(node)
            if wanted not in (status.version, status.refused):
                return f"{proxy.name} does not run {wanted[:12]} yet ({status.problem or 'no problem is known'})"
            if node.status is None or wanted not in (node.status.applied, node.status.refused):
                return f"{proxy.name} has not reported yet that it runs {wanted[:12]}"
        return ""

    def _published(self) -> bool:
        return self.running and self.program.office is not None and self.program.office.publisher.mesh is not None
