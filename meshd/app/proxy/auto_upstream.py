"""``meshd run --upstream auto``: sends requests to the port at which the application listens, and holds them until it does.

For the mesh, such an application always has ``AUTO_PORT``. Services and policies therefore stay valid when its real port
changes, and callers need no new configuration. Only the sidecar knows the real address.

A server that reloads can lose a request in three places:

* Its port is closed. The request waits until it is open again.
* The old process no longer reads, but still has its sockets. So each request gets a new connection, and is sent only
  after the server has accepted that.
* The old process ends while it handles the request. An idempotent one is repeated, and any other one fails.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from typing import Final, Protocol

import attrs
import trio

from meshd.app.process.tree import SEARCH_INTERVAL, search_pause
from meshd.app.proxy.port_choice import PortChoice, PortProtocol, PortReport, is_exposed
from meshd.app.proxy.warnings import is_declared_tcp
from meshd.app.settings import AUTO_PORT, AUTO_UPSTREAM
from meshd.errors import ConnectionLost
from meshd.net.abc import AcknowledgedConnection, Connection, Listener, Network
from meshd.net.address import Address
from meshd.net.owners import run_job
from meshd.net.timers import next_tick
from meshd.protocol.snapshot.cluster import Cluster, Endpoint, EndpointGroup
from meshd.protocol.snapshot.names import inbound_cluster
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import Forward, Route, RouteTable
from meshd.units import SECONDS

logger = logging.getLogger(__name__)

CLUSTER: Final = inbound_cluster(AUTO_PORT)
MAX_WAIT: Final = 60 * SECONDS
"""How long requests wait after the application has started or has closed its port. Later ones fail at once.

The time does not begin with each attempt, so retries cannot multiply it.
"""
LISTEN_TIMEOUT: Final = 10 * SECONDS
"""How long an application may be without a port before the user is told."""
WAITING_INTERVAL: Final = 0.05 * SECONDS
"""Between two searches for the port while a request waits."""
IDLE_TIME: Final = 10 * SECONDS
"""After this time without a request or a new address, searches are less frequent. The next request waits for one."""
IDLE_FACTOR: Final = 8
"""The pause between two searches is then this many times as long, or half of that while the application has no port."""
ACCEPT_PAUSES: Final = (0.001, 0.002, 0.005, 0.01, 0.02, *(0.05,) * 100)
"""Seconds between the checks whether a connection is accepted. After the last one, the server counts as busy."""
MAX_RESETS: Final = 2
"""A server that resets more connections before their first byte does so on purpose."""
SLOW_ANSWER: Final = 3 * SECONDS
"""After this time, an address is used and announced although its protocol is still unknown."""
LISTENS_FIELD: Final = "listens"
EXPOSED_FIELD: Final = "exposed"
PROTOCOL_FIELD: Final = "protocol"
OTHER_PORTS_FIELD: Final = "other_ports"
"""The fields of the log line about a new address."""
NO_PORT: Final = (
    "found no port of the application, so its requests wait and then fail: "
    "if its server is not a process of the command, as with `docker run`, give its port with --upstream"
)


class FindSockets(Protocol):
    """A search of ``app/process/sockets.py``."""

    async def __call__(self, *, is_idle: bool) -> frozenset[Address]:
        """The addresses of the application. ``is_idle``: no request has come since the last search."""
        ...


@attrs.frozen
class Inspection:
    """Examines the ports of an application, and gets the result."""

    find_protocol: Callable[[Address], Awaitable[PortProtocol | None]]
    """Returns None if the port has closed."""
    note_port: Callable[[PortReport], None]


class AutoUpstream:
    """The address of the application. ``follow`` keeps it current."""

    def __init__(self, awaits_accept: Callable[[Address, Address], bool]) -> None:
        """``awaits_accept``: see ``net/linux.py``."""
        self._awaits_accept = awaits_accept
        self._choice = PortChoice()
        self._snapshot: Snapshot | None = None
        self.address = AUTO_UPSTREAM
        """The last address at which the application has listened."""
        self._deadline = math.inf
        """The end of the wait; infinite while the application listens, and before its start."""
        self._searched = trio.Event()
        self._search_now = trio.Event()
        self._has_request = False
        """Whether one has come since the beginning of the last search."""
        self._is_resting = False
        """Whether the last search may be too old for a request."""
        self._is_restarting = False
        self._is_tcp = False
        """Whether a Service declares plain TCP, so that no port needs to speak HTTP."""
        self._is_choosing = False
        """Whether requests wait for the protocol of the address, because another port may be the right one."""
        self._listening: frozenset[Address] = frozenset()
        self._announced: tuple[Address | None, PortProtocol] | None = None

    @property
    def unready_reason(self) -> str:
        """Why the application cannot handle requests now; "" if it can."""
        return "the application listens at no port" if self._choice.address is None else ""

    def note_applied(self, received: Snapshot) -> None:
        """Keep a snapshot, because another address needs another adaptation of it."""
        self._snapshot = received
        self._is_tcp = is_declared_tcp(received, AUTO_PORT)

    def hold_requests(self) -> None:
        """Call this before ``follow`` is cancelled for a restart. Requests then wait for the next ``follow``."""
        self._is_restarting = True

    async def follow(
        self,
        find_sockets: FindSockets,
        preferred_port: int,
        apply: Callable[[Snapshot], None],
        inspection: Inspection,
    ) -> None:
        """Search until cancelled, which means that the application has exited. ``preferred_port`` is 0 for none."""
        self._choice = PortChoice(preferred_port)
        self._is_restarting = False
        self._announced = None
        try:
            async with trio.open_nursery() as inspection_nursery:
                inspection_nursery.start_soon(run_job, self._find_protocols, inspection)
                await self._search(find_sockets, apply, inspection)
        finally:
            self._is_resting = False
            self._choice = attrs.evolve(self._choice, address=None)
            self._deadline = math.inf if self._is_restarting else -math.inf
            self._searched.set()
            if self._is_restarting:
                self._searched = trio.Event()

    async def _search(
        self, find_sockets: FindSockets, apply: Callable[[Snapshot], None], inspection: Inspection
    ) -> None:
        last_activity = trio.current_time()
        while True:
            self._search_now = trio.Event()
            started, before = trio.current_time(), self._choice
            has_request, self._has_request = self._has_request, False
            self._update(await find_sockets(is_idle=not has_request), apply)
            self._announce(inspection)
            self._searched.set()
            self._searched = trio.Event()
            if has_request or self._choice != before:
                last_activity = started
            self._is_resting = started > last_activity + IDLE_TIME
            await self._pause(search_pause(trio.current_time() - started))

    async def _find_protocols(self, inspection: Inspection) -> None:
        """Ask each chosen port once. A server that reloads keeps its protocol."""
        while True:
            await self._searched.wait()
            address = self._choice.address
            if address is None or self._protocol_at(address) not in {None, PortProtocol.UNKNOWN}:
                continue
            async with trio.open_nursery() as timer_nursery:
                timer_nursery.start_soon(run_job, self._note_slow_answer, address)
                protocol = await inspection.find_protocol(address)
                timer_nursery.cancel_scope.cancel()
            if protocol is not None:
                self._note_protocol(address, protocol)

    async def _note_slow_answer(self, address: Address) -> None:
        await trio.sleep(SLOW_ANSWER)
        self._note_protocol(address, PortProtocol.UNKNOWN)

    def _note_protocol(self, address: Address, protocol: PortProtocol) -> None:
        if not self._is_tcp:
            self._choice = self._choice.with_protocol(address.port, protocol)
        self._search_now.set()

    def _protocol_at(self, address: Address) -> PortProtocol | None:
        return PortProtocol.TCP if self._is_tcp else self._choice.protocols.get(address.port)

    async def _pause(self, seconds: float) -> None:
        if self._is_resting:
            factor = IDLE_FACTOR if self._choice.address else IDLE_FACTOR / 2
            # On a tick, the process wakes up for its other checks, too.
            deadline = factor * (seconds - SEARCH_INTERVAL) + next_tick(factor * SEARCH_INTERVAL)
        else:
            # On a tick, the sidecars of a process share one look at the machine.
            await trio.sleep_until(next_tick(WAITING_INTERVAL))
            deadline = next_tick(SEARCH_INTERVAL * math.ceil(seconds / SEARCH_INTERVAL))
        with trio.move_on_at(deadline):
            await self._search_now.wait()

    def _update(self, listening: frozenset[Address], apply: Callable[[Snapshot], None]) -> None:
        now = trio.current_time()
        self._listening = listening
        self._choice = self._choice.after(listening, now)
        address = self._choice.address
        if address is None:
            self._deadline = min(self._deadline, now + MAX_WAIT)
        else:
            self._deadline = math.inf
        if address is not None and address != self.address:
            self.address = address
            if self._snapshot is not None:
                apply(self._snapshot)

    def _announce(self, inspection: Inspection) -> None:
        """Report a new address as soon as its protocol is known, or that there is none."""
        address = self._choice.address
        protocol = PortProtocol.UNKNOWN if address is None else self._protocol_at(address)
        ports = {each.port for each in self._listening}
        self._is_choosing = protocol is None and len(ports) > 1
        waited = trio.current_time() - (self._deadline - MAX_WAIT)
        if protocol is None or (address is None and waited < LISTEN_TIMEOUT) or (address, protocol) == self._announced:
            return
        self._announced = (address, protocol)
        if address is not None:
            ports.remove(address.port)
        report = PortReport(address, protocol, tuple(sorted(ports)))
        inspection.note_port(report)
        self._log(report)

    def _log(self, report: PortReport) -> None:
        fields: dict[str, object] = {}
        if report.other_ports:
            fields[OTHER_PORTS_FIELD] = ", ".join(map(str, report.other_ports))
        if report.address is None:
            logger.warning(NO_PORT, extra=fields)
            return
        fields[LISTENS_FIELD] = str(report.address)
        fields[EXPOSED_FIELD] = is_exposed(report.address.port, self._listening)
        fields[PROTOCOL_FIELD] = str(report.protocol)
        logger.info(
            "found the application's port%s", ", which speaks no HTTP" if report.lacks_http else "", extra=fields
        )

    def wrap_network(self, network: Network) -> Network:
        """The same network, whose connections to the application wait for it."""
        return _WaitingNetwork(network, self)

    async def connect(self, network: Network, source: str) -> Connection:
        """A connection that the application has accepted.

        Raises:
            ConnectionLost: it has exited, or has not listened for ``MAX_WAIT``.
        """
        for _ in range(MAX_RESETS):
            connection = await self._connect_when_listening(network, source)
            with ExitStack() as unless_accepted:
                unless_accepted.callback(connection.close)
                if await self._wait_accepted(connection):
                    unless_accepted.pop_all()
                    return connection
        return await self._connect_when_listening(network, source)

    async def _connect_when_listening(self, network: Network, source: str) -> Connection:
        # After the deadline, a request still waits for one search, because the application may have just returned.
        has_searched = False
        while True:
            self._has_request = True
            # Another program may have taken the port during a long pause.
            if self._choice.address is not None and not (self._is_resting or self._is_choosing):
                with suppress(ConnectionLost):
                    return await network.connect(self._choice.address, source=source)
            if has_searched and not self._is_resting and trio.current_time() >= self._deadline:
                raise ConnectionLost(self._failure_reason())
            self._search_now.set()
            await self._searched.wait()
            has_searched = True

    async def _wait_accepted(self, connection: Connection) -> bool:
        """Returns False if the server has closed its port instead."""
        for pause in ACCEPT_PAUSES:
            if not self._awaits_accept(connection.local, connection.peer):
                break
            await trio.sleep(pause)
        return not (isinstance(connection, AcknowledgedConnection) and connection.peer_closed())

    def _failure_reason(self) -> str:
        if self._deadline == -math.inf:
            return "it has exited"
        return f"its processes have not listened at any port for {MAX_WAIT:g} s"

    def adapt(self, snapshot: Snapshot) -> Snapshot:
        """The snapshot with the real address, and with the timeout and the retries that a restart needs."""
        group = EndpointGroup(CLUSTER, (Endpoint(self.address.host, self.address.port),))
        return attrs.evolve(
            snapshot,
            clusters=tuple(_with_wait(each) if each.name == CLUSTER else each for each in snapshot.clusters),
            endpoints=tuple(group if each.cluster == CLUSTER else each for each in snapshot.endpoints),
            route_tables=tuple(_with_retries(each) if each.name == CLUSTER else each for each in snapshot.route_tables),
        )


def _with_wait(cluster: Cluster) -> Cluster:
    timeout = cluster.limits.connect_timeout + MAX_WAIT
    limits = attrs.evolve(cluster.limits, connect_timeout=timeout, max_requests_per_connection=1)
    return attrs.evolve(cluster, limits=limits)


def _with_retries(table: RouteTable) -> RouteTable:
    hosts = (attrs.evolve(host, routes=tuple(map(_retry_resets, host.routes))) for host in table.virtual_hosts)
    return attrs.evolve(table, virtual_hosts=tuple(hosts))


def _retry_resets(route: Route) -> Route:
    action = route.action
    if not isinstance(action, Forward) or action.retry is None:
        return route
    retry = attrs.evolve(action.retry, on=(*action.retry.on, "reset"))
    return attrs.evolve(route, action=attrs.evolve(action, retry=retry))


@attrs.frozen
class _WaitingNetwork:
    network: Network
    upstream: AutoUpstream

    async def connect(self, address: Address, *, source: str = "") -> Connection:
        if address == self.upstream.address:
            return await self.upstream.connect(self.network, source)
        return await self.network.connect(address, source=source)

    def listen(self, address: Address, *, backlog: int = 1024) -> Listener:
        return self.network.listen(address, backlog=backlog)
