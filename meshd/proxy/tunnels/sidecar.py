"""The sidecar's end of tunnels: one for each gateway."""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, cast

import attrs
import trio

from meshd.errors import ConnectionLost
from meshd.net.abc import AcknowledgedConnection, Connection, Listener, Network
from meshd.net.address import Address
from meshd.net.happy_eyeballs import ATTEMPT_DELAY, connect_first, interleave_families
from meshd.net.owners import Contained, Owner, run_job, run_owned
from meshd.net.tcp import socket_of
from meshd.net.tls.connection import TlsConnection
from meshd.protocol.snapshot.cluster import Endpoint, TlsMode, UpstreamTls
from meshd.protocol.snapshot.names import VIRTUAL_INBOUND
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.tunnels import TunnelGateway
from meshd.proxy.engine import Engine
from meshd.proxy.own_path import NOTICE_TIME
from meshd.proxy.tunnels.link import (
    CONNECTION_ERRORS,
    Link,
    is_mesh_client,
    peek_hello,
    receive_exactly,
    receive_message,
)
from meshd.proxy.tunnels.wire import (
    CALLER,
    DEAD_AFTER,
    HANDSHAKE_TIMEOUT,
    LINK_ALPN,
    PING_INTERVAL,
    REDIAL_AFTER,
    Hello,
    Purpose,
    Signal,
    Welcome,
    decode_caller,
    encode_message,
    link_server_name,
    make_ticket,
)

if TYPE_CHECKING:
    from meshd.net.clients.tunnel import TunnelDialer

_log = logging.getLogger(__name__)

CONNECT_TIMEOUT: Final = 2.5
"""Seconds. A new attempt notices sooner that the network is back than the kernel's ever slower repetitions."""
RETRY_DELAY: Final = 1.0
"""Maximum seconds between two attempts."""
CHECK_INTERVAL: Final = 0.5
"""Seconds between two checks whether a link must be replaced."""
CALL_WAIT: Final = 2.0
"""Seconds that a call waits for a tunnel that is just being replaced."""
KEEPALIVE: Final = (5, 5, 6)
"""A NAT router that has forgotten a connection learns it again only from a packet of this side."""
MAX_SPARES: Final = 1024
"""Connections that the gateway has requested and not used."""
NO_GATEWAY: Final = "no gateway takes tunnels: start one with `meshd gateway --tunnels 15009`"

FindDestination = Callable[[int], Address | None]
"""For the port of an endpoint: the address that a captured connection would have; None for the sidecar's own port."""
Connect = Callable[[], Awaitable[Connection]]
"""Opens another connection on the way of a link."""


class _Session:
    """One link to a gateway, with its connections."""

    def __init__(self, link: Link, welcome: Welcome, connect: Connect) -> None:
        self.link = link
        self._connect = connect
        self.id = bytes.fromhex(welcome.session)
        self._key = bytes.fromhex(welcome.key)
        self._tickets = 0
        self.successor: _Session | None = None
        self.is_handed_over = False
        self.is_gateway_leaving = False
        self.needs_new_link = False
        self.spares = 0
        self.connections: set[Connection] = set()
        self._sweep_at = 0
        self.opening: set[trio.CancelScope] = set()
        """The calls that have no connection yet. They end with the link."""

    async def open(self, purpose: Purpose) -> Connection:
        """A connection to the gateway, after its ticket. The caller sets the deadline."""
        connection = await self._connect()
        if (sock := socket_of(connection)) is not None:
            sock.keep_alive(*KEEPALIVE)
        self._tickets += 1
        try:
            await connection.send(make_ticket(purpose, self.id, self._tickets, self._key))
        except BaseException:
            connection.close()
            raise
        return connection

    def track(self, connection: Connection) -> None:
        """Reset a connection when the tunnel fails. The engine closes it otherwise."""
        if len(self.connections) >= self._sweep_at:
            self.connections -= {
                each for each in self.connections if cast("AcknowledgedConnection", each).peer_closed()
            }
            self._sweep_at = 2 * len(self.connections) + 1
        self.connections.add(connection)

    def hand_over(self) -> None:
        if self.successor is not None:
            self.successor.connections |= self.connections
            self.connections = self.successor.connections
            self.is_handed_over = True


@attrs.define(eq=False)
class _Tunnel:
    """The state for one gateway."""

    gateway: TunnelGateway
    problem: str = "it is not open yet"
    """Why the last link has failed."""
    sessions: list[_Session] = attrs.Factory(list)
    """The newest one is the last."""
    lost: str = ""
    """The last session that has failed."""
    returned_after: str = ""
    """The last failed session for which ``on_return`` was called."""
    calls_wait_until: float = -math.inf
    addresses: Sequence[Address] = ()
    """Where the last link was opened."""
    proxy: Network | None = None
    """The forward proxy that it has used."""

    def is_silent(self) -> bool:
        """Whether its link is silent, so that its connections end unless a new link opens in time."""
        session = self.current()
        return session is not None and session.link.is_silent()

    def current(self) -> _Session | None:
        usable = (each for each in reversed(self.sessions) if not (each.is_gateway_leaving or each.is_handed_over))
        return next(usable, None)


class TunnelClient:
    """The tunnels of ``--tunnel``. It is also the engine's ``Network``, which sends calls through them."""

    def __init__(
        self,
        network: Network,
        find_destination: FindDestination,
        on_return: Callable[[], None],
        proxy_dialer: TunnelDialer | None,
    ) -> None:
        """``on_return`` is called when a gateway is reachable again after a link has failed."""
        self._proxy_dialer = proxy_dialer
        self._on_return = on_return
        self._network = network
        self.find_destination = find_destination
        self._gateways: dict[Address, TunnelGateway] = {}
        """Those of the snapshot, by their address in its endpoints."""
        self._tunnels: dict[TunnelGateway, _Tunnel] = {}
        """That of a removed gateway stays until its link ends, because a gateway leaves the mesh before it stops."""
        self.changed = trio.Event()
        """Set, and then replaced, when ``problems`` may have changed."""
        self.node = ""
        self.control_host = ""
        """The host of gateways that name none."""
        self.is_leaving = False
        self._failed_at = -math.inf
        """When a link, or the connection for a call, has last failed."""

    # The configuration and the state.

    def adopt(self, snapshot: Snapshot) -> None:
        """Use the gateways of a snapshot."""
        gateways = () if snapshot.tunnels is None else snapshot.tunnels.gateways
        self._gateways = {Address(each.host, each.port): each for each in gateways}
        self._announce()

    def open_tunnels(self) -> tuple[str, ...]:
        """The gateways to which a tunnel works."""
        gateways = (each.gateway for each in self._tunnels.values() if each.current() is not None)
        return tuple(sorted(str(Address(each.host, each.port)) for each in gateways))

    def is_down(self) -> bool:
        """See ``OwnPath``. One gateway that stays away does not count, because calls then use the others."""
        if not self.open_tunnels() or trio.current_time() < self._failed_at + NOTICE_TIME:
            return True
        sessions = (session for tunnel in self._tunnels.values() for session in tunnel.sessions)
        return any(each.link.is_interrupted() for each in sessions)

    def problems(self) -> list[str]:
        """Why tunnels are not open. Replicas with the same problem have one text."""
        tunnels = [self._tunnels.get(each) or _Tunnel(each) for each in self._gateways.values()]
        if not tunnels:
            return [NO_GATEWAY]
        return list(dict.fromkeys(self._describe(each) for each in tunnels if each.current() is None))

    def _describe(self, tunnel: _Tunnel) -> str:
        return f"no tunnel to the gateway at {self._address_of(tunnel.gateway)}: {tunnel.problem}"

    def _address_of(self, gateway: TunnelGateway) -> Address:
        return Address(gateway.public_host or self.control_host, gateway.public_port)

    def _announce(self) -> None:
        self.changed.set()
        self.changed = trio.Event()

    def leave(self) -> None:
        """Get no more callers. Open connections and calls continue."""
        self.is_leaving = True
        for tunnel in self._tunnels.values():
            for session in tunnel.sessions:
                session.link.send(Signal.LEAVING)

    # The network of the engine.

    def listen(self, address: Address, *, backlog: int = 1024) -> Listener:
        return self._network.listen(address, backlog=backlog)

    async def connect(self, address: Address, *, source: str = "") -> Connection:
        gateway = self._gateways.get(address)
        if gateway is None:
            return await self._network.connect(address, source=source)
        tunnel = self._tunnels.get(gateway) or _Tunnel(gateway)
        with trio.move_on_at(tunnel.calls_wait_until):
            while tunnel.current() is None:
                await self.changed.wait()
        session = tunnel.current()
        if session is None:
            raise ConnectionLost(self._describe(tunnel))
        with trio.CancelScope() as scope:
            session.opening.add(scope)
            try:
                connection = await session.open(Purpose.CALL)
            except ConnectionLost:
                self._failed_at = trio.current_time()
                raise
            finally:
                session.opening.remove(scope)
            session.track(connection)
            return connection
        raise ConnectionLost(self._describe(tunnel))

    # Links.

    async def run(self, engine: Engine) -> None:
        """Keep a tunnel to each gateway, until cancelled."""
        self._tunnels.clear()
        async with trio.open_nursery() as nursery:
            while True:
                for gateway in self._gateways.values():
                    if gateway not in self._tunnels:
                        tunnel = self._tunnels[gateway] = _Tunnel(
                            gateway, calls_wait_until=trio.current_time() + CALL_WAIT
                        )
                        nursery.start_soon(run_job, self._keep_open, tunnel, engine, nursery)
                await self.changed.wait()

    async def _keep_open(self, tunnel: _Tunnel, engine: Engine, nursery: trio.Nursery) -> None:
        while (is_wanted := tunnel.gateway in self._gateways.values()) or tunnel.sessions:
            previous = tunnel.current()
            if not is_wanted or self.is_leaving or (previous is not None and _is_healthy(previous, engine)):
                with trio.move_on_after(CHECK_INTERVAL):
                    await self.changed.wait()
                continue
            try:
                session = await self._dial(tunnel, previous, engine)
            except CONNECTION_ERRORS as error:
                tunnel.problem = str(error)
            else:
                tunnel.lost = ""
                tunnel.sessions.append(session)
                owner = Contained(Owner.CONNECTION, "tunnel")
                nursery.start_soon(run_owned, owner, self._run_session, tunnel, session, engine)
            self._announce()
            delay = engine.deps.rng.uniform(RETRY_DELAY / 2, RETRY_DELAY)
            await trio.sleep(ATTEMPT_DELAY if tunnel.is_silent() else delay)
        del self._tunnels[tunnel.gateway]

    async def _dial(self, tunnel: _Tunnel, previous: _Session | None, engine: Engine) -> _Session:
        connection = await self._connect(tunnel, engine)
        if tunnel.proxy is None:
            connect = partial(self._network.connect, connection.peer)
        else:
            connect = partial(tunnel.proxy.connect, self._address_of(tunnel.gateway))
        previous_id = "" if previous is None else previous.id.hex()
        try:
            with trio.move_on_after(HANDSHAKE_TIMEOUT):
                tls = UpstreamTls(TlsMode.ISTIO_MUTUAL, subject_alt_names=(tunnel.gateway.identity,))
                server_name = link_server_name(tunnel.gateway.node)
                connection = await engine.deps.tls.connect(
                    connection, tls, Endpoint("", 0), mutual=True, alpn=(LINK_ALPN,), server_name=server_name
                )
                failed = previous_id if previous is not None and previous.link.is_silent() else tunnel.lost
                if failed not in ("", tunnel.returned_after):
                    tunnel.returned_after = failed
                    self._on_return()
                hello = Hello(self.node, connection.local.host, previous_id, tunnel.lost)
                await connection.send(encode_message(hello))
                return _create_session(connection, await receive_message(connection, Welcome), previous, connect)
            raise ConnectionLost(f"no handshake within {HANDSHAKE_TIMEOUT:g} s")  # noqa: TRY301 - closes as the others
        except BaseException:
            connection.close()
            raise

    async def _connect(self, tunnel: _Tunnel, engine: Engine) -> Connection:
        if tunnel.is_silent():
            # The end of an outage must be noticed at once. DNS and TCP would repeat a lost packet only after seconds.
            timeout = DEAD_AFTER - REDIAL_AFTER
            attempts = [*tunnel.addresses] * math.ceil(timeout / ATTEMPT_DELAY)
            return await _connect_within(timeout, tunnel.proxy or self._network, attempts)
        address = self._address_of(tunnel.gateway)

        async def connect_directly() -> Connection:
            hosts = interleave_families(await engine.deps.resolver.resolve(address.host))
            tunnel.addresses = [Address(each, address.port) for each in hosts]
            return await _connect_within(CONNECT_TIMEOUT, self._network, tunnel.addresses)

        if self._proxy_dialer is None:
            return await connect_directly()
        connection, tunnel.proxy = await self._proxy_dialer.connect_either(address, connect_directly)
        if tunnel.proxy is not None:
            tunnel.addresses = [address]
        return connection

    async def _run_session(self, tunnel: _Tunnel, session: _Session, engine: Engine) -> None:
        if self.is_leaving:
            session.link.send(Signal.LEAVING)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(run_job, _ping, session.link)
                reason = await session.link.run(partial(self._on_signals, tunnel, session, engine, nursery))
                nursery.cancel_scope.cancel()
            if tunnel.current() is session:
                tunnel.problem = reason
                tunnel.lost = session.id.hex()
                tunnel.calls_wait_until = -math.inf if session.link.is_silent() else trio.current_time() + CALL_WAIT
            # A gateway that stops ends its connections itself, after their last data.
            if not (session.is_handed_over or (session.is_gateway_leaving and not session.link.is_silent())):
                self._failed_at = trio.current_time()
                for connection in session.connections:
                    connection.abort(ConnectionLost(f"the tunnel has failed: {reason}"))
        finally:
            session.link.connection.close()
            for scope in session.opening:
                scope.cancel()
            tunnel.sessions.remove(session)
            self._announce()

    def _on_signals(
        self, tunnel: _Tunnel, session: _Session, engine: Engine, nursery: trio.Nursery, signals: bytes
    ) -> None:
        for _ in range(min(signals.count(Signal.OPEN), MAX_SPARES - session.spares)):
            session.spares += 1
            nursery.start_soon(run_owned, Contained(Owner.CONNECTION, "tunnel"), self._serve_spare, session, engine)
        if Signal.HAND_OVER in signals:
            session.hand_over()
            # Tickets and callers of this session may still be on their way.
            engine.deps.timers.after(HANDSHAKE_TIMEOUT, session.link.connection.close, session.link.connection)
        if Signal.LEAVING in signals:
            session.is_gateway_leaving = True
            tunnel.problem = "the gateway is stopping"
            tunnel.calls_wait_until = trio.current_time() + CALL_WAIT
            self._replace_links_at(self._address_of(tunnel.gateway))
            self._announce()

    def _replace_links_at(self, address: Address) -> None:
        """Behind a load balancer, the link to one replica may pass through another one, which is stopping."""
        for tunnel in self._tunnels.values():
            if self._address_of(tunnel.gateway) == address and (session := tunnel.current()) is not None:
                session.needs_new_link = True

    # Callers.

    async def _serve_spare(self, session: _Session, engine: Engine) -> None:
        connection = None
        try:
            with suppress(*CONNECTION_ERRORS, trio.TooSlowError):
                with trio.fail_after(HANDSHAKE_TIMEOUT):
                    connection = await session.open(Purpose.SPARE)
                port, connection.peer = decode_caller(await receive_exactly(connection, CALLER.size))
                with trio.fail_after(HANDSHAKE_TIMEOUT):
                    hello = await peek_hello(connection)
                if is_mesh_client(hello) and _accept(engine, connection, self.find_destination(port)):
                    session.track(connection)
                    connection = None
        finally:
            session.spares -= 1
            if connection is not None:
                connection.close()


async def _connect_within(seconds: float, network: Network, addresses: Sequence[Address]) -> Connection:
    hint = "check that the gateway runs at this host, and that its firewall allows the port"
    with trio.move_on_after(seconds):
        try:
            return await connect_first(network, addresses)
        except ConnectionLost as error:
            raise ConnectionLost(f"{error}; {hint}") from error
    raise ConnectionLost(f"no connection within {seconds:g} s; {hint}")


def _create_session(connection: Connection, welcome: Welcome, previous: _Session | None, connect: Connect) -> _Session:
    if welcome.refused:
        raise ConnectionLost(welcome.refused)
    try:
        session = _Session(Link(connection), welcome, connect)
    except ValueError as error:
        raise ConnectionLost("the gateway's response is invalid") from error
    if previous is not None and welcome.kept:
        previous.successor = session
        previous.link.send(Signal.HAND_OVER)
        previous.link.expect_recovery()
    elif previous is not None and previous.link.is_silent() and not previous.is_gateway_leaving:
        previous.link.connection.abort(ConnectionLost("this machine has slept, or has another address"))
    return session


def _is_healthy(session: _Session, engine: Engine) -> bool:
    """The gateway closes a link when its certificate expires, so a new certificate needs a new link."""
    if session.needs_new_link or session.link.is_silent():
        return False
    return engine.deps.tls.is_still_valid(cast("TlsConnection", session.link.connection))


async def _ping(link: Link) -> None:
    while True:
        await trio.sleep(PING_INTERVAL)
        link.send(Signal.PING)


def _accept(engine: Engine, connection: Connection, destination: Address | None) -> bool:
    """Pass a caller to the inbound listener. False if there is none, or it has no room."""
    acceptor = next((each for each in engine.acceptors if each.name == VIRTUAL_INBOUND), None)
    if acceptor is None:
        return False
    connection.local = destination or Address(connection.local.host, acceptor.address.port)
    if (sock := socket_of(connection)) is not None:
        sock.destination = connection.local
    return acceptor.accept_relayed(connection)
