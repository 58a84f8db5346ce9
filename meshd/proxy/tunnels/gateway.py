"""The gateway's end of tunnels. Its one port gets links, connections with a ticket, and callers."""

from __future__ import annotations

import logging
import math
import os
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager, suppress
from enum import StrEnum
from functools import partial
from typing import Final

import trio

from meshd.certs.x509.parser import read_certificate
from meshd.errors import ConnectionLost, MeshdError, UpstreamError
from meshd.net.abc import Connection, Listener, Network
from meshd.net.address import Address, client_address_key
from meshd.net.owners import Contained, Owner, accept_next, run_job, run_owned
from meshd.net.shares import Slots
from meshd.net.sniffing import ClientHello
from meshd.protocol.messages.intercepts import is_intercept_serial
from meshd.protocol.snapshot.cluster import EndpointGroup
from meshd.protocol.snapshot.instances import InstanceName, instance_id, parse_instance_name
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.tunnels import TunnelPermit
from meshd.proxy.engine import Engine
from meshd.proxy.tunnels.link import (
    CONNECTION_ERRORS,
    Link,
    is_mesh_client,
    peek_hello,
    receive_exactly,
    receive_message,
)
from meshd.proxy.tunnels.proof import AddressProofs
from meshd.proxy.tunnels.relay import Relay
from meshd.proxy.tunnels.replicas import Replicas, wait_caller
from meshd.proxy.tunnels.wire import (
    DEAD_AFTER,
    HANDSHAKE_TIMEOUT,
    KEY_SIZE,
    LINK_ALPN,
    REDIAL_AFTER,
    SESSION_ID_SIZE,
    TAG_SIZE,
    TICKET,
    Hello,
    Purpose,
    Signal,
    TicketCheck,
    Welcome,
    encode_caller,
    encode_message,
    link_tag,
)
from meshd.proxy.upstream.exposed import INSTANCE_WAIT, find_named_instance
from meshd.request.exchange import namespace_of

_log = logging.getLogger(__name__)

SPARES: Final = 4
"""Connections of a tunnel that wait for callers, and so save them a round trip and a half."""
MAX_SESSIONS: Final = 3
"""For each instance. It has two during a hot restart, and after a move to another network."""
MAX_NEW_CONNECTIONS: Final = 1024
"""Connections that have not said yet what they are. Each holds at most a ClientHello."""
PERMIT_GRACE: Final = 30.0
"""Seconds for which a sidecar can still make calls after it has left the mesh, for its last requests."""
LEAVING_GRACE: Final = 3600.0
"""Further seconds in which a sidecar that is stopping keeps its open connections. Its drain time is usually shorter."""
RESERVED_PART: Final = 0.25
"""Of the pools that anybody can use. Only the addresses of the mesh and calls with a ticket get these last slots."""
LAST_DATA_GRACE: Final = 5.0
"""Seconds in which callers can still receive the last data of a sidecar that has stopped."""
RETURN_TIME: Final = 5.0
"""Seconds after the start of a gateway in which the tunnels of its predecessor return."""
REPLICA_WAIT: Final = 1.0
"""Seconds that a link for an unknown gateway waits for the next snapshot."""


class Reason(StrEnum):
    """Why a connection is refused. The values are labels of a metric."""

    PROTOCOL = "protocol"
    CERTIFICATE = "certificate"
    TICKET = "ticket"
    NO_TUNNEL = "no_tunnel"
    DESTINATION = "destination"
    LIMIT = "limit"


class _Refused(MeshdError):
    """Ends one connection, and is counted and logged."""

    def __init__(self, reason: Reason, text: str) -> None:
        super().__init__(text)
        self.reason = reason


class _Session:
    """One link of a sidecar, with its connections."""

    def __init__(self, permit: TunnelPermit, link: Link, route: tuple[str, str], expiry: float, tag: bytes) -> None:
        self.id = tag + os.urandom(SESSION_ID_SIZE - TAG_SIZE)
        self.tickets = TicketCheck(os.urandom(KEY_SIZE))
        self.permit = permit
        self.link = link
        self.route = route
        """The sidecar's address before and after NAT."""
        self.expiry = expiry
        """That of its certificate, on the wall clock."""
        self.successor: _Session | None = None
        self.is_handed_over = False
        self.is_leaving = False
        self.permitted_until = math.inf
        self.deadline = math.inf
        """When its connections are reset. It is set when the session ends."""
        self._scopes: set[trio.CancelScope] = set()
        self._spares: deque[Connection] = deque()
        self._callers = trio.lowlevel.ParkingLot()
        self._last_request = -math.inf

    @contextmanager
    def use(self) -> Iterator[None]:
        """A block that ends with the session."""
        with trio.CancelScope(deadline=self._heir().deadline) as scope:
            self._scopes.add(scope)
            try:
                yield
            finally:
                self._scopes.remove(scope)
        if scope.cancelled_caught:
            raise ConnectionLost("the tunnel has ended")

    def end(self, grace: float) -> None:
        """Close the link, and reset the connections after this number of seconds."""
        self.deadline = min(self.deadline, trio.current_time() + grace)
        self.link.connection.close()
        for scope in self._scopes:
            scope.deadline = self._heir().deadline
        while self._spares:
            self._spares.pop().close()

    def hand_over(self) -> None:
        """The link still works, so its connections do too. From now on, they end with the successor."""
        successor = self.successor
        if successor is None or successor.deadline < math.inf or successor.is_handed_over or self.is_handed_over:
            return
        # All earlier sessions have the same set, so that each block finds its own scope there.
        self._scopes |= successor._scopes
        successor._scopes = self._scopes
        self.is_handed_over = self.is_leaving = True
        self.link.send(Signal.HAND_OVER)

    def is_overdue(self) -> bool:
        """Whether it must end because it has no permit. An intercept cannot extend this by saying that it stops."""
        grace = LEAVING_GRACE if self.is_leaving and not self.permit.namespace else 0.0
        return trio.current_time() > self.permitted_until + grace

    def _heir(self) -> _Session:
        """The session with which the connections of this one end."""
        session = self
        while session.successor is not None and session.is_handed_over:
            session = session.successor
        return session

    def request_spares(self) -> None:
        """Ask for the missing spare connections, unless they may be on their way."""
        if self.permit.ports and trio.current_time() >= self._last_request + 1:
            for _ in range(SPARES + len(self._callers) - len(self._spares)):
                self._request_spare()

    def _request_spare(self) -> None:
        self._last_request = trio.current_time()
        self.link.send(Signal.OPEN)

    async def add_spare(self, spare: Connection) -> None:
        if self.deadline < math.inf:
            raise ConnectionLost("the tunnel has ended")
        self._spares.append(spare)
        if not self._callers.unpark() and len(self._spares) > SPARES + len(self._scopes):
            self._spares.popleft().close()

    async def take_spare(self) -> Connection:
        """The caller sets the deadline."""
        self._request_spare()
        while True:
            while not self._spares:
                await self._callers.park()
            spare = self._spares.popleft()
            with suppress(*CONNECTION_ERRORS):
                if spare.receive_nowait() is None:
                    return spare
            spare.close()
            self._request_spare()


class TunnelServer:
    """Takes the tunnels of ``--tunnels``. It runs in the main process, whichever data plane the gateway has.

    Args:
        listener: The port.
        network: For connections to sidecars without a tunnel.
        engine: Has the limits, the certificates and the endpoints.
        replicas: The other gateways behind the same load balancer.
    """

    def __init__(self, listener: Listener, network: Network, engine: Engine, replicas: Replicas) -> None:
        self._replicas = replicas
        self._listener = listener
        self._network = network
        self._engine = engine
        self._deps = deps = engine.deps
        self._proofs = AddressProofs(network, deps.tls)
        self._permits: dict[tuple[str, str], TunnelPermit] = {}
        """By identity and node."""
        self._endpoints: dict[str, tuple[TunnelPermit, int]] = {}
        """The permit and the port, by the ID in a server name."""
        self._groups: tuple[EndpointGroup, ...] = ()
        self._sidecar_hosts: frozenset[str] | None = None
        """The addresses in ``_groups``. They are collected only when a pool is nearly full."""
        self._tls: DownstreamTls | None = None
        self._sessions: dict[bytes, _Session] = {}
        self._by_host: dict[str, list[_Session]] = {}
        """The newest session of an instance is the last."""
        self.changed = trio.Event()
        """Set, and then replaced, when ``open_tunnels`` may have changed."""
        self._started_at = math.inf
        self._leaving = trio.Event()
        self._new_connections = Slots(MAX_NEW_CONNECTIONS)
        self._tunnels = Slots(0)
        self._relays = Slots(0)
        self._adopt_limits()
        deps.limit_watchers.append(self._adopt_limits)
        gauge, counter = deps.registry.gauge, deps.registry.counter
        gauge("meshd_tunnels", "Tunnels that work.").labels().follow(lambda: len(self.open_tunnels()))
        text = "Open connections that the gateway relays for tunnels."
        gauge("meshd_tunnel_connections", text).labels().follow(lambda: self._relays.used)
        self._bytes = counter("meshd_tunnel_bytes_total", "Bytes that the gateway has relayed for tunnels.").labels()
        self._refused = counter("meshd_tunnel_refused_total", "Refused connections at --tunnels.", ("reason",))

    # The configuration and the state.

    def _adopt_limits(self) -> None:
        limits = self._deps.limits
        self._tunnels.capacity = limits.tunnels
        self._relays.capacity = min(limits.tunnel_connections, self._deps.max_sockets // 4)

    def adopt(self, snapshot: Snapshot) -> None:
        """Use the permits of a snapshot."""
        self._groups, self._sidecar_hosts = snapshot.endpoints, None
        permits = () if snapshot.tunnels is None else snapshot.tunnels.permits
        self._replicas.adopt(() if snapshot.tunnels is None else snapshot.tunnels.gateways)
        if self._tls is not None and permits == tuple(self._permits.values()):
            self._announce()
            return
        self._permits = {(each.identity, each.node): each for each in permits}
        self._endpoints = {instance_id(each.host, port): (each, port) for each in permits for port in each.ports}
        domains = {snapshot.trust_domain, *(each.identity.split("/")[2] for each in permits)}
        self._tls = DownstreamTls(alpn=(LINK_ALPN,), minimum_version="TLSv1_3", trust_domains=tuple(sorted(domains)))
        for session in self._sessions.values():
            permit = self._permits.get((session.permit.identity, session.permit.node))
            if permit is not None and permit.serial_prefix == session.permit.serial_prefix:
                session.permit = permit
                session.permitted_until = math.inf
            else:
                grace = 0.0 if session.permit.namespace else PERMIT_GRACE
                session.permitted_until = min(session.permitted_until, trio.current_time() + grace)
        self._announce()

    def open_tunnels(self) -> tuple[str, ...]:
        """The hosts of the instances that callers can reach now."""
        return tuple(sorted(host for host in self._by_host if self._serving_session(host) is not None))

    def _serving_session(self, host: str) -> _Session | None:
        sessions = reversed(self._by_host.get(host, ()))
        return next((each for each in sessions if not each.is_leaving and each.permitted_until == math.inf), None)

    def _announce(self) -> None:
        self.changed.set()
        self.changed = trio.Event()

    async def _wait_for(self, is_done: Callable[[], object], seconds: float) -> None:
        with trio.move_on_after(seconds):
            while not is_done():
                await self.changed.wait()

    # Running and stopping.

    async def run(self) -> None:
        """Serve until cancelled."""
        self._started_at = trio.current_time()
        async with trio.open_nursery() as connections:
            await run_job(self._accept_all, connections)

    async def _accept_all(self, connections: trio.Nursery) -> None:
        with suppress(trio.ClosedResourceError):
            while True:
                connection = await accept_next(self._listener.accept)
                owner = Contained(Owner.CONNECTION, "tunnels", connection.abort)
                connections.start_soon(run_owned, owner, self._serve, connection)
        # After a hot restart, the successor has the port.
        self._leave()

    def _leave(self) -> None:
        self._leaving.set()
        for session in self._sessions.values():
            session.link.send(Signal.LEAVING)

    async def drain(self, seconds: float) -> None:
        """Close the port, and wait so long for the open connections."""
        self._listener.close()
        await self._wait_for(lambda: not self._relays.used, seconds)

    # New connections.

    async def _serve(self, connection: Connection) -> None:
        try:
            with self._slot(self._new_connections, connection, "too many new connections"), _timeout(HANDSHAKE_TIMEOUT):
                serve = await self._identify(connection)
            await serve()
        except _Refused as refusal:
            self._refused.labels(refusal.reason).inc()
            # Anybody can connect to this port.
            level = logging.INFO if refusal.reason is Reason.PROTOCOL else logging.WARNING
            extra = {"peer": str(connection.peer), "why": str(refusal)}
            message = "connection refused at the port for tunnels"
            self._deps.log_limit.log(_log, level, message, kind={"reason": refusal.reason.value}, extra=extra)
            connection.abort(refusal)
        except CONNECTION_ERRORS as error:
            connection.abort(error)
        except trio.Cancelled:
            connection.abort(ConnectionLost("the proxy is stopping"))
            raise

    async def _identify(self, connection: Connection) -> Callable[[], Awaitable[None]]:
        """Read the first bytes. Returns the function that serves the connection."""
        first = await receive_exactly(connection, 1)
        may_pass_on = first[0] != Purpose.PASSED_ON
        if not may_pass_on:
            first = await receive_exactly(connection, 1)
        connection.unread(first)
        if first[0] in (Purpose.SPARE, Purpose.CALL):
            ticket = await receive_exactly(connection, TICKET.size)
            if may_pass_on and (replica := self._replicas.find(TICKET.unpack(ticket)[1][:TAG_SIZE])):
                return partial(self._pass_on, connection, replica, ticket)
            session = self._check_ticket(ticket)
            if first[0] == Purpose.SPARE:
                return partial(session.add_spare, connection)
            return partial(self._serve_call, connection, session, _named_instance(await peek_hello(connection)))
        hello = await peek_hello(connection)
        if LINK_ALPN in hello.alpn:
            if may_pass_on and (replica := await self._find_replica(link_tag(hello.server_name))):
                return partial(self._pass_on, connection, replica, b"")
            return await self._accept_link(connection)
        return partial(self._serve_caller, connection, _named_instance(hello))

    def _check_ticket(self, ticket: bytes) -> _Session:
        session = self._sessions.get(TICKET.unpack(ticket)[1])
        if session is None or not session.tickets.accept(ticket):
            raise _Refused(Reason.TICKET, "the ticket is invalid or used, or its tunnel has ended")
        return session

    # The connections of other replicas.

    async def _find_replica(self, tag: bytes) -> Address | None:
        """None lets this gateway take the link. A sidecar without a control plane may know only earlier gateways."""
        if tag in (b"", self._replicas.own_tag):
            return None
        # The sidecar may have learned of a new replica first.
        await self._wait_for(partial(self._replicas.find, tag), REPLICA_WAIT)
        return self._replicas.find(tag)

    async def _pass_on(self, connection: Connection, address: Address, ticket: bytes) -> None:
        """The replica checks the ticket, or the certificate of a link."""
        with self._relay_slot(connection):
            with _timeout(HANDSHAKE_TIMEOUT, Reason.NO_TUNNEL):
                replica = await self._network.connect(address)
            with closing(replica):
                await replica.send(bytes([Purpose.PASSED_ON]) + ticket)
                if ticket and ticket[0] == Purpose.SPARE:
                    await wait_caller(connection, replica, self._leaving)
                await self._relay(connection, replica)

    # Links.

    async def _accept_link(self, connection: Connection) -> Callable[[], Awaitable[None]]:
        if self._tls is None:
            raise _Refused(Reason.NO_TUNNEL, "this gateway has no configuration yet")
        try:
            secured = await self._deps.tls.accept(connection, self._tls, "")
        except MeshdError as error:
            raise _Refused(Reason.CERTIFICATE, str(error)) from error
        try:
            hello = await receive_message(secured, Hello)
            key = (_identity_of(secured), hello.node)
            # The sidecar may have got its configuration first.
            await self._wait_for(lambda: key in self._permits, INSTANCE_WAIT)
            return partial(self._serve_link, secured, hello)
        except BaseException:
            secured.close()
            raise

    async def _serve_link(self, connection: Connection, hello: Hello) -> None:
        try:
            await self._run_session(self._create_session(connection, hello), hello)
        except _Refused as refusal:
            await connection.send(encode_message(Welcome(refused=str(refusal))))
            await connection.aclose()
            raise
        finally:
            connection.close()

    def _create_session(self, connection: Connection, hello: Hello) -> _Session:
        assert connection.tls is not None
        identity = _identity_of(connection)
        permit = self._permits.get((identity, hello.node))
        certificate = read_certificate(connection.tls.peer_certificate)
        if permit is None or not has_serial(permit, f"{int.from_bytes(certificate.serial):x}"):
            text = f"the control plane has registered no sidecar {hello.node} with --tunnel for this certificate"
            raise _Refused(Reason.CERTIFICATE, f"{text} ({identity})")
        if self._leaving.is_set():
            raise _Refused(Reason.NO_TUNNEL, "the gateway is stopping")
        route = (hello.address, connection.peer.host)
        return _Session(permit, Link(connection), route, certificate.not_after, self._replicas.own_tag)

    async def _run_session(self, session: _Session, hello: Hello) -> None:
        permit = session.permit
        # Without the trust domain, all sessions of an instance have the same value.
        account = permit.identity.split("/", 3)[-1]
        if permit.host not in self._by_host and not self._tunnels.take(account):
            raise _Refused(Reason.LIMIT, "the gateway has too many tunnels (--limit tunnels)")
        others = self._by_host.setdefault(permit.host, [])
        previous = next((each for each in others if each.id.hex() == hello.previous), None)
        if previous is not None and self._has_moved(previous, session) and previous.link.is_silent(REDIAL_AFTER - 1):
            # Its connections have the old address, so no request must wait for them.
            previous.end(0)
            previous = None
        for index, other in enumerate(reversed(others), start=1):
            if index >= MAX_SESSIONS or other.id.hex() == hello.lost:
                other.end(0)
        if previous is not None:
            previous.successor = session
            previous.link.expect_recovery()
        others.append(session)
        self._sessions[session.id] = session
        try:
            welcome = Welcome(session.id.hex(), session.tickets.key.hex(), "" if previous is None else hello.previous)
            await session.link.connection.send(encode_message(welcome))
            session.request_spares()
            self._announce()
            extra = {"identity": permit.identity, "node": permit.node, "peer": session.route[1]}
            self._deps.log_limit.log(_log, logging.INFO, "tunnel opened", extra=extra)
            reason = await session.link.run(partial(self._on_signals, session))
            if not session.is_handed_over:
                self._deps.log_limit.log(_log, logging.INFO, "tunnel closed", extra={**extra, "why": reason})
        finally:
            session.end(LAST_DATA_GRACE if session.is_leaving and not session.link.is_silent() else 0)
            others.remove(session)
            if not others:
                del self._by_host[permit.host]
                self._tunnels.release(account)
            del self._sessions[session.id]
            self._announce()

    def _has_moved(self, previous: _Session, session: _Session) -> bool:
        """Behind a load balancer, each link may come from another address."""
        if self._replicas.has_others:
            return previous.route[0] != session.route[0]
        return previous.route != session.route

    def _on_signals(self, session: _Session, signals: bytes) -> None:
        if Signal.HAND_OVER in signals:
            session.hand_over()
        if Signal.LEAVING in signals and not session.is_leaving:
            session.is_leaving = True
            self._announce()
        if self._deps.wall_clock() > session.expiry:
            session.link.connection.abort(ConnectionLost("its certificate has expired"))
        elif session.is_overdue():
            session.link.connection.abort(ConnectionLost("the control plane no longer has this sidecar"))
        elif Signal.PING in signals:
            session.link.send(Signal.PING)
            if not (self._leaving.is_set() or session.is_leaving):
                session.request_spares()

    # Relayed connections.

    async def _serve_caller(self, connection: Connection, name: InstanceName) -> None:
        """A proxy calls an instance that has a tunnel."""
        with self._relay_slot(connection):
            if trio.current_time() < self._started_at + RETURN_TIME:
                await self._wait_for(partial(self._find_tunnel, name), INSTANCE_WAIT)
            await self._relay_to_tunnel(connection, name)

    def _find_tunnel(self, name: InstanceName) -> _Session | None:
        endpoint = self._endpoints.get(name.instance)
        return None if endpoint is None else self._serving_session(endpoint[0].host)

    async def _relay_to_tunnel(self, connection: Connection, name: InstanceName) -> None:
        session = self._find_tunnel(name)
        if session is None:
            raise _Refused(Reason.NO_TUNNEL, f"the instance {name.instance} of {name.service_name} has no tunnel here")
        header = encode_caller(self._endpoints[name.instance][1], connection.peer)
        with session.use():
            with _timeout(DEAD_AFTER, Reason.NO_TUNNEL):
                spare = await session.take_spare()
            # The header and the ClientHello then leave in one packet.
            connection.unread(header)
            await self._relay(connection, spare)

    async def _serve_call(self, connection: Connection, session: _Session, name: InstanceName) -> None:
        """A sidecar with a tunnel calls an instance."""
        permit = session.permit
        if trio.current_time() >= session.permitted_until:
            raise _Refused(Reason.CERTIFICATE, f"the control plane no longer has the sidecar {permit.node}")
        with self._relay_slot(connection, permit), session.use():
            if name.instance in self._endpoints:
                _check_namespace(permit, self._endpoints[name.instance][0].identity)
                await self._relay_to_tunnel(connection, name)
            else:
                await self._relay(connection, await self._connect(permit, name))

    async def _connect(self, permit: TunnelPermit, name: InstanceName) -> Connection:
        """The address comes from the gateway's own configuration, and never from the sidecar."""
        upstream = self._engine.upstream(name.service_name)
        host = None
        if upstream is not None and not upstream.cluster.external:
            with suppress(UpstreamError):
                _, host = await find_named_instance(upstream, f"{name.instance}.{name.local_name}")
        if host is None or not host.endpoint.mtls:
            text = f"{permit.node} has called {name.instance} of {name.service_name}, which is no sidecar of the mesh"
            raise _Refused(Reason.DESTINATION, text)
        _check_namespace(permit, host.endpoint.identity)
        assert self._tls is not None
        with _timeout(DEAD_AFTER, Reason.DESTINATION):
            try:
                await self._proofs.require(host.endpoint, name.service_name, self._tls.trust_domains)
            except MeshdError as error:
                text = f"{permit.node} has called {host.address}, where no sidecar has proved its identity: {error}"
                raise _Refused(Reason.DESTINATION, text) from error
            return await self._network.connect(host.address)

    @contextmanager
    def _slot(
        self, slots: Slots, connection: Connection, problem: str, permit: TunnelPermit | None = None
    ) -> Iterator[None]:
        """``permit``: that of the connection's ticket. Without one, only its address tells who the client is."""
        user = client_address_key(connection.peer.host) if permit is None else permit.host
        has_slot = slots.take(user, reserved=int(slots.capacity * RESERVED_PART))
        if not has_slot and (permit is not None or self._has_mesh_address(connection)):
            has_slot = slots.take(user)
        if not has_slot:
            raise _Refused(Reason.LIMIT, problem)
        try:
            yield
        finally:
            slots.release(user)

    def _has_mesh_address(self, connection: Connection) -> bool:
        """Whether it comes from this machine, from an instance with a sidecar, or from the address of a tunnel."""
        if self._sidecar_hosts is None:
            self._sidecar_hosts = frozenset(
                each.host for group in self._groups for each in group.endpoints if each.mtls
            )
        host = connection.peer.host
        if host == connection.local.host or host in self._sidecar_hosts:
            return True
        return any(host == session.route[1] for session in self._sessions.values())

    @contextmanager
    def _relay_slot(self, connection: Connection, permit: TunnelPermit | None = None) -> Iterator[None]:
        problem = "too many connections through tunnels (--limit tunnel-connections)"
        try:
            with self._slot(self._relays, connection, problem, permit):
                yield
        finally:
            if self._leaving.is_set():
                self._announce()

    async def _relay(self, client: Connection, server: Connection) -> None:
        await Relay(self._deps.pipes, self._bytes, self._deps.limits.tcp_half_close_timeout).run(client, server)


@contextmanager
def _timeout(seconds: float, reason: Reason = Reason.PROTOCOL) -> Iterator[None]:
    with trio.move_on_after(seconds) as scope:
        yield
    if scope.cancelled_caught:
        raise _Refused(reason, f"no response within {seconds:g} s")


def _identity_of(connection: Connection) -> str:
    return "" if connection.tls is None else connection.tls.peer_uri


def _named_instance(hello: ClientHello) -> InstanceName:
    name = parse_instance_name(hello.server_name)
    if name is None or not is_mesh_client(hello):
        raise _Refused(Reason.PROTOCOL, "only mutual TLS to an instance of the mesh can pass")
    return name


def has_serial(permit: TunnelPermit, serial: str) -> bool:
    """The certificate of an intercept has the identity of a service, but must not take the tunnel of its instance."""
    return serial.startswith(permit.serial_prefix) if permit.serial_prefix else not is_intercept_serial(serial)


def _check_namespace(permit: TunnelPermit, identity: str) -> None:
    if permit.namespace and namespace_of(identity.removeprefix("spiffe://")) != permit.namespace:
        text = f"{permit.node} may only call the namespace {permit.namespace}, and has called {identity}"
        raise _Refused(Reason.DESTINATION, text)
