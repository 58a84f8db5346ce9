"""Opens connections to endpoints (TCP and TLS), keeps them for further requests, and closes idle ones.

Automatic mutual TLS is decided here for each endpoint: endpoints of the mesh get mutual TLS, others plaintext. The
TLS side checks the server's identity before the first byte of a request is sent. A wrong identity is a connection
failure.

The connections are opened in the nursery of the engine and not in the task of a request. So a client that disconnects
does not waste a handshake, and a waiting request takes whichever connection becomes free first.
"""

from __future__ import annotations

import errno
import logging
import math
from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

import attrs
import trio

from meshd.errors import (
    ConfigError,
    ConnectionLost,
    ConnectionRefused,
    IdentityError,
    ProtocolError,
    ResponseFlag,
    UpstreamError,
    upstream_connection_error,
    upstream_protocol_error,
    with_cause,
)
from meshd.net import open_files
from meshd.net.abc import AcknowledgedConnection, Connection
from meshd.net.address import Address, is_ip_literal
from meshd.net.happy_eyeballs import connect_first
from meshd.net.http.abc import ClientConnection
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.owners import Contained, Owner, run_owned
from meshd.net.shares import Slots
from meshd.net.tcp import SocketConnection, is_local
from meshd.net.timers import Timer, Timers, next_tick
from meshd.protocol.snapshot.cluster import Cluster, Endpoint, TlsMode
from meshd.protocol.snapshot.instances import instance_server_name
from meshd.protocol.snapshot.names import H2_OFFER, HTTP1_OFFER, TCP_OFFER
from meshd.proxy.confirmation import CONFIRMATION_ALPN
from meshd.proxy.dependencies import EngineDependencies
from meshd.proxy.overload import CONNECTION_SIZE, TLS_CONNECTION_SIZE
from meshd.proxy.upstream.breakers import Usage
from meshd.proxy.upstream.endpoint import Host, PooledConnection
from meshd.proxy.upstream.hosts import Members
from meshd.proxy.upstream.pacing import INITIAL_HANDSHAKES, HandshakeLimit
from meshd.proxy.upstream.remote import GatewayDialer
from meshd.proxy.upstream.tunnel import open_tunnel
from meshd.proxy.upstream.unreachable import MIN_WAIT, UnreachableInstances, is_remote_error

if TYPE_CHECKING:
    from meshd.proxy.upstream.reuse import TcpPool

_log = logging.getLogger(__name__)


SIDECAR_HEADERS_SIZE: Final = 4096
"""Bytes that the sidecar of a server may add to a response head, mostly for the metadata of its workload."""
CHECK_INTERVAL: Final = 5.0
"""Seconds between two checks of busy connections."""
INBOUND: Final = "inbound|"
"""The prefix of clusters that lead to the application of this proxy."""


def endpoint_uses_tls(cluster: Cluster, endpoint: Endpoint) -> bool:
    """Whether any kind of TLS is used for this endpoint."""
    tls = cluster.tls
    if tls is None or tls.mode is TlsMode.DISABLE:
        return False
    return tls.mode is not TlsMode.AUTO or endpoint.mtls


def _uses_http2(cluster: Cluster, host: Host) -> bool:
    return host.http2 or (cluster.http2 and not host.http1)


def _idle_size(pooled: PooledConnection) -> int:
    return CONNECTION_SIZE if pooled.client.connection.tls is None else TLS_CONNECTION_SIZE


class Connector:
    """Opens the connections for all upstreams of an engine.

    When the machine of a server loses its power or network, its connections do not end. Their requests would wait
    until the TCP timeout, about 15 minutes. Therefore this class checks busy connections regularly, and ends those
    where the peer no longer acknowledges data. Their requests can then be retried, as after any connection that ends
    without a response.
    """

    def __init__(self, deps: EngineDependencies) -> None:
        self.network = deps.network
        self.tls = deps.tls
        self.timers = deps.timers
        self.http_limits = deps.http_limits
        self.window_budget = deps.window_budget
        self.log_limit = deps.log_limit
        self.others = deps.others
        self.limits = deps.limits
        self.waiting_calls = Slots(self.limits.waiting_calls)
        """See ``waiting.py``."""
        self.nursery: trio.Nursery | None = None
        """Runs connection attempts and HTTP/2 connections, because both last longer than the exchange that needed
        them."""
        self.turns = trio.Lock()
        """Shared by the tasks that build hash tables: see ``hosts.py``."""
        self.pooled: dict[PooledConnection, Callable[[], None]] = {}
        """All connections of the pools, with the function that closes the idle ones of their host."""
        self.tcp_pool: TcpPool | None = None
        """Set by the first TCP connection with ``tcpConnectionReuse``."""
        self._checking = False
        self._rng = deps.rng
        self._gateways: GatewayDialer | None = None
        self._unreachable = UnreachableInstances(deps.report_problem)

    def watch(self, pooled: PooledConnection, drop_free: Callable[[], None]) -> None:
        """Monitor a connection until it is removed from ``pooled``."""
        self.pooled[pooled] = drop_free
        if not self._checking:
            self._checking = True
            self.timers.at(next_tick(CHECK_INTERVAL), self._check)

    def limit_idle(self, max_idle: int, max_size: float) -> None:
        """Close idle connections above this number or these bytes, host by host, first of the address that has most."""
        if self.tcp_pool is not None:
            self.tcp_pool.limit_idle(max_idle, max_size)
        if len(self.pooled) <= max_idle and len(self.pooled) * TLS_CONNECTION_SIZE <= max_size:
            return
        by_address: dict[Address, list[PooledConnection]] = {}
        count = 0
        size = 0
        for pooled in self.pooled:
            if pooled.client.is_idle():
                by_address.setdefault(pooled.client.connection.peer, []).append(pooled)
                count = count + 1
                size = size + _idle_size(pooled)
        for idle in sorted(by_address.values(), key=len, reverse=True):
            for pooled in idle:
                if (count > max_idle or size > max_size) and not pooled.dropped:
                    self.pooled[pooled]()
                if pooled.dropped:
                    count = count - 1
                    size = size - _idle_size(pooled)

    def _check(self) -> None:
        for pooled, drop_free in tuple(self.pooled.items()):
            connection = pooled.client.connection
            if (
                not pooled.client.is_idle()
                and isinstance(connection, AcknowledgedConnection)
                and connection.unresponsive()
            ):
                drop_free()
                self._drop_idle_at(connection.peer)
                connection.abort(ConnectionLost("the host no longer acknowledges data"))
        self._checking = bool(self.pooled)
        if self._checking:
            self.timers.at(next_tick(CHECK_INTERVAL), self._check)

    def _drop_idle_at(self, address: Address) -> None:
        """An east-west gateway has connections of many hosts, and each would make another request wait."""
        if self._gateways is not None:
            for pooled, drop_free in tuple(self.pooled.items()):
                if not pooled.dropped and pooled.client.connection.peer == address:
                    drop_free()

    async def open(self, cluster: Cluster, host: Host) -> ClientConnection:
        """An HTTP connection to a host, within the connect timeout of the cluster (which includes TLS, as in Envoy).

        Raises:
            UpstreamError: no connection was possible; flag UF.
        """
        http2 = _uses_http2(cluster, host)
        alpn: tuple[str, ...] = H2_OFFER if http2 else HTTP1_OFFER
        if self.limits.endpoint_wait and cluster.uses_mesh_mtls(host.endpoint):
            alpn = (*alpn, CONFIRMATION_ALPN)
        with trio.move_on_after(cluster.limits.connect_timeout):
            connection = await self._dial(cluster, host, alpn)
            try:
                return await self._start_http(cluster, connection, http2=http2)
            except BaseException:
                connection.close()
                raise
        raise _timeout_error(cluster, host)

    async def open_tcp(self, cluster: Cluster, host: Host, alpn: tuple[str, ...] = TCP_OFFER) -> Connection:
        """A TCP connection to a host, within the connect timeout of the cluster.

        Raises:
            UpstreamError: no connection was possible; flag UF.
        """
        with trio.move_on_after(cluster.limits.connect_timeout):
            if cluster.tunnel is None:
                return await self._dial(cluster, host, alpn)
            client = await self.open(cluster, host)
            try:
                return await open_tunnel(client, cluster.tunnel)
            except BaseException:
                client.close()
                raise
        raise _timeout_error(cluster, host)

    async def _start_http(self, cluster: Cluster, connection: Connection, *, http2: bool) -> ClientConnection:
        if not http2:
            limits = self.http_limits
            if size := cluster.max_response_head:
                limits = attrs.evolve(limits, max_response_head=size + (SIDECAR_HEADERS_SIZE if connection.tls else 0))
            return _require_accepted(H1ClientConnection(connection, limits=limits))
        assert self.nursery is not None
        try:
            # Only clusters with HTTP/2 need these libraries, which cost a sidecar 70 ms.
            from meshd.net.http.h2.client import connect_h2

            client = await connect_h2(
                connection, self.nursery, timers=self.timers, limits=self.http_limits, window_budget=self.window_budget
            )
        except ConnectionLost as error:
            raise upstream_connection_error(str(error)) from error
        except ProtocolError as error:
            # Envoy sends the request without waiting for the settings of the server. Another attempt would not help.
            raise upstream_protocol_error(str(error)) from error
        client.max_streams = min(cluster.limits.max_concurrent_streams or client.max_streams, client.max_streams)
        if any(cluster.pings):
            from meshd.net.http.h2.connection import KeepAlive

            client.keep_alive = KeepAlive(client.engine, self.timers, *cluster.pings)
        return client

    async def _dial(self, cluster: Cluster, host: Host, alpn: tuple[str, ...]) -> Connection:
        network = host.endpoint.via
        if network is None:
            return await self._dial_address(cluster, host, alpn, host.address)
        if self._gateways is None:
            self._gateways = GatewayDialer(self._rng.random)
        dial = partial(self._dial_address, cluster, host, alpn)
        return await self._gateways.connect(network, dial, cluster.limits.connect_timeout)

    async def _dial_address(self, cluster: Cluster, host: Host, alpn: tuple[str, ...], address: Address) -> Connection:
        endpoint = host.endpoint
        started = trio.current_time()
        is_instance = endpoint.mtls and endpoint.via is None
        try:
            connection = await self._connect_tcp(host, address, host.source or cluster.source_address)
        except trio.Cancelled:
            if is_instance and trio.current_time() - started >= min(MIN_WAIT, cluster.limits.connect_timeout / 2):
                self._unreachable.note_failure(endpoint.name, "no response", trio.current_time())
            raise
        except (ConnectionLost, OSError) as error:
            if is_instance and is_remote_error(error):
                self._unreachable.note_failure(endpoint.name, str(error), trio.current_time())
            failure = connect_error(error, address, is_application=cluster.name.startswith(INBOUND))
            raise with_cause(failure, error) from error
        if is_instance:
            self._unreachable.note_success(endpoint.name)
        if isinstance(connection, SocketConnection) and any(cluster.keepalive):
            connection.keep_alive(*cluster.keepalive)
        try:
            return await self._start_transport(cluster, host, connection, alpn)
        except BaseException:
            connection.close()
            raise

    async def _start_transport(
        self, cluster: Cluster, host: Host, connection: Connection, alpn: tuple[str, ...]
    ) -> Connection:
        """Start TLS. The PROXY protocol header comes before it, as with load balancers, unless a sidecar must pass it on."""
        is_inside = cluster.proxy_header_in_mtls and cluster.uses_mesh_mtls(host.endpoint)
        if is_inside:
            connection = await self._start_tls(cluster, host, connection, alpn)
        if host.proxy_header:
            try:
                await connection.send(host.proxy_header)
            except ConnectionLost as error:
                raise upstream_connection_error(str(error)) from error
        return connection if is_inside else await self._start_tls(cluster, host, connection, alpn)

    async def _start_tls(
        self, cluster: Cluster, host: Host, connection: Connection, alpn: tuple[str, ...]
    ) -> Connection:
        if not endpoint_uses_tls(cluster, host.endpoint):
            return connection
        assert cluster.tls is not None
        server_name = host.server_name or cluster.tls.sni or cluster.service
        if host.endpoint.via is not None:
            server_name = instance_server_name(host.endpoint.host, host.endpoint.port, server_name)
        try:
            return await self.tls.connect(
                connection,
                cluster.tls,
                host.endpoint,
                mutual=cluster.uses_mesh_mtls(host.endpoint),
                alpn=alpn,
                server_name=server_name,
                own_name=cluster.service if host.server_name and not cluster.service.startswith("*") else "",
            )
        except (ConnectionLost, ProtocolError, IdentityError, ConfigError) as error:
            during = " during the TLS handshake: see the server's log"
            failure = upstream_connection_error(f"TLS: {error}{during if type(error) is ConnectionLost else ''}")
            raise with_cause(failure, error) from error

    async def _connect_tcp(self, host: Host, address: Address, source: str) -> Connection:
        base = host.base or host
        dial = base.dial
        if dial is None:
            return await self.network.connect(address, source=source)
        connection = await connect_first(self.network, dial(), source=source)
        if is_ip_literal(base.address.host) and connection.peer.host != base.address.host:
            base.fallbacks |= {connection.peer.host}
        return connection


def _require_accepted(client: H1ClientConnection) -> H1ClientConnection:
    """A sidecar of this process refuses a caller at once, so the pool would open further connections without a pause."""
    if is_local(client.connection) and client.is_closed():
        raise upstream_connection_error(
            "the server has closed a new connection: check its log for a refused certificate"
        )
    return client


def connect_error(error: Exception, address: Address, *, is_application: bool) -> UpstreamError:
    """The error for a TCP connection that could not be opened, with the hint for its cause."""
    is_refused = isinstance(error, (ConnectionRefused, ConnectionRefusedError))
    if is_refused and is_application:
        cause = f"the application is not listening at {address}: {error}"
        return upstream_connection_error(cause, "start the application, or correct --upstream")
    if is_refused:
        return upstream_connection_error(str(error), "start the service at this address, or correct the address")
    origin = error if isinstance(error, OSError) else error.__cause__
    hint = ""
    if isinstance(origin, OSError):
        if origin.errno in (errno.EMFILE, errno.ENFILE):
            hint = open_files.EXHAUSTED_HINT
        elif origin.errno in (errno.ENETUNREACH, errno.EHOSTUNREACH):
            hint = "check the address, and the network route to it"
    cause = f"cannot connect to the application at {address}: {error}" if is_application else str(error)
    return upstream_connection_error(cause, hint)


def _timeout_error(cluster: Cluster, host: Host) -> UpstreamError:
    hint = "check that the host is up, and that no firewall blocks the port"
    cause = f"no connection within {cluster.limits.connect_timeout:g} s"
    if (network := host.endpoint.via) is not None:
        gateways = " or ".join([str(Address(address, port)) for address, port in network.gateways])
        cause += f" through the gateway {gateways} of the network {network.name}"
    return UpstreamError("connection timeout", ResponseFlag.UPSTREAM_CONNECTION_FAILURE, cause=cause, hint=hint)


# Opens connections of a cluster when requests wait for them, keeps them for later requests, and closes old ones.


CONNECT_WAIT: Final = 1.0
"""Seconds that a request waits for a new connection when other hosts have open ones. The connection is still opened, for
later requests."""
UNUSED_TIMEOUT: Final = 0.5
"""Seconds in which a new HTTP/1.1 connection without mutual TLS must get its first request. Only a request shows another
proxy that it can announce the end of the connection (``net/http/h1/ending.py``). This is less than its ``IDLE_GRACE``."""
MAX_CONNECTS_PER_ROUND: Final = 32
"""Connections that a cluster begins before other tasks run. With 14,000 connections to one address, Linux searches
milliseconds for each further port."""
DEFAULT_MAX_STREAMS: Final = 2**31 - 1
"""Streams of an HTTP/2 connection before its peer announces a limit (Istio). One connection is opened first, and
announces how many it accepts."""


class RepeatedCall:
    """Calls a function after every ``CONNECT_WAIT`` seconds, from ``start`` until ``end``."""

    __slots__ = ("_function", "_timer", "_timers")

    def __init__(self, timers: Timers, function: Callable[[], None]) -> None:
        self._timers = timers
        self._function = function
        self._timer: Timer | None = None

    def start(self) -> None:
        """Schedule the next call."""
        self._timer = self._timers.after(CONNECT_WAIT, self._call)

    def _call(self) -> None:
        self.start()
        self._function()

    def end(self) -> None:
        """Stop the calls."""
        if self._timer is not None:
            self._timer.cancel()


class Connections:
    """The connections of one upstream."""

    def __init__(
        self,
        members: Members,
        usage: Usage,
        connector: Connector,
        serve: Callable[[Host], None],
        divert: Callable[[Host, str], None],
        *,
        share: Callable[[Host], None],
    ) -> None:
        """The functions concern the waiting requests of a host.

        ``serve`` gives them free connections, ``share`` also HTTP/2 connections whose window is reserved, and ``divert``
        lets them use another host.
        """
        self._members = members
        self._usage = usage
        self._connector = connector
        self._serve = serve
        self._divert = divert
        self._share = share
        self._sweep_timer: Timer | None = None
        self._starting = 0
        """The connections whose tasks have not run yet."""
        self._deferred: OrderedDict[Host, None] = OrderedDict()
        """The hosts that open further connections in a later round."""
        self._idle_timeout = math.inf
        self.has_reuse_limit = False
        """Whether the cluster limits the requests or the age of a connection."""
        self.adopt()

    def adopt(self) -> None:
        """Apply changed settings of the cluster."""
        limits = self._usage.limits
        self._idle_timeout = limits.idle_timeout or math.inf
        self.has_reuse_limit = limits.max_requests_per_connection > 0 or limits.max_connection_duration > 0

    def grow(self, host: Host) -> None:
        """Open connections for the waiting requests, as far as the limits of the cluster allow."""
        pool = host.pool
        usage = self._usage
        wanted = self._paced(host)
        nursery = self._connector.nursery
        while wanted > 0:
            if self._starting >= MAX_CONNECTS_PER_ROUND and self._may_hold_back():
                self._deferred[host] = None
                return
            if usage.remaining_connections() <= 0 and not self._make_room(host):
                return
            if nursery is None:
                raise RuntimeError("an upstream was used before its engine runs")
            usage.connections += 1
            pool.connecting += 1
            self._starting += 1
            wanted -= 1
            nursery.start_soon(
                run_owned,
                Contained(Owner.CONNECTION, "upstream", partial(self._fail_waiters, host)),
                self._connect,
                host,
            )

    def _may_hold_back(self) -> bool:
        """Requests that are held back must not trip the circuit breaker for pending requests."""
        return self._usage.remaining_pending() >= self._usage.pending

    def _grow_deferred(self) -> None:
        """The task of a connection has begun, so another one may begin in the next round."""
        self._starting -= 1
        while self._deferred and self._starting < MAX_CONNECTS_PER_ROUND and self._connector.nursery is not None:
            self.grow(self._deferred.popitem(last=False)[0])

    def _wanted(self, host: Host) -> int:
        """The number of further connections that would serve all waiting requests at once."""
        limits = self._usage.limits
        streams = min(
            limits.max_concurrent_streams or DEFAULT_MAX_STREAMS,
            limits.max_requests_per_connection or DEFAULT_MAX_STREAMS,
        )
        return host.pool.wanted(streams if _uses_http2(self._members.cluster, host) else 1)

    def _paced(self, host: Host) -> int:
        """The number of connections to open now: see ``pacing.py``."""
        pool = host.pool
        if not self._may_hold_back() or not endpoint_uses_tls(self._members.cluster, host.endpoint):
            return self._wanted(host)
        limit = pool.handshake_limit
        if limit is not None:
            return min(limit.size - pool.connecting, self._wanted(host)) if limit.size > pool.connecting else 0
        wanted = self._wanted(host)
        room = max(0, INITIAL_HANDSHAKES - pool.connecting)
        if room < wanted:
            limit = HandshakeLimit(trio.current_time(), pool.connecting)
            pool.handshake_limit = limit
            self._connector.timers.at(limit.next_check, partial(self._check_pace, host, limit))
        return min(wanted, room)

    def _check_pace(self, host: Host, limit: HandshakeLimit) -> None:
        pool = host.pool
        if self._connector.nursery is None or not pool.connecting or not self._wanted(host):
            pool.handshake_limit = None
            return
        limit.check(trio.current_time(), pool.connecting)
        self._connector.timers.at(limit.next_check, partial(self._check_pace, host, limit))
        self.grow(host)

    def keep_idle(self, host: Host, pooled: PooledConnection) -> None:
        """Return a free HTTP/1.1 connection so that the next request uses it first."""
        host.pool.idle.append(pooled)
        if self._sweep_timer is None:
            self._sweep_later()

    def is_exhausted(self, pooled: PooledConnection) -> bool:
        """Whether a connection has reached the cluster's limit of requests or age."""
        limits = self._usage.limits
        max_requests = limits.max_requests_per_connection
        duration = limits.max_connection_duration
        return (max_requests > 0 and pooled.client.requests >= max_requests) or (
            duration > 0 and trio.current_time() - pooled.opened_at >= duration
        )

    def drop(self, host: Host, pooled: PooledConnection) -> None:
        """Close a connection.

        If the limit of connections was reached, requests that wait at any host may now open one.
        """
        self._close(host, pooled)
        if self._usage.remaining_connections() <= 1:
            for other in self._members.hosts.values():
                if other.pool.waiters:
                    self.grow(other)

    def drop_free(self, host: Host) -> None:
        """Close the idle connections of a removed host. The others are closed when they become free."""
        for pooled in list(host.pool.idle):
            self.drop(host, pooled)
        for pooled in list(host.pool.multiplexed):
            if pooled.client.is_idle():
                self.drop(host, pooled)

    def stop_sweeping(self) -> None:
        """The cluster was removed: close connections as they become free."""
        if self._sweep_timer is not None:
            self._sweep_timer.cancel()
            self._sweep_timer = None

    def _make_room(self, host: Host) -> bool:
        """At the limit of connections, find the connection that makes room.

        Closes a free one of another host, or allows a first one for a host without any (Envoy).
        """
        for other in self._members.hosts.values():
            if other is not host and other.pool.idle:
                self._close(other, other.pool.idle[0])
                return True
        return host.pool.open + host.pool.connecting == 0

    async def _connect(self, host: Host) -> None:
        pool = host.pool
        cluster = self._members.cluster
        slow_check = RepeatedCall(self._connector.timers, partial(self._on_slow_connect, host))
        slow_check.start()
        try:
            self._grow_deferred()
            client = await self._connector.open(cluster, host)
        except UpstreamError as error:
            self._usage.connections -= 1
            pool.connecting -= 1
            host.outcomes.connect_failures += 1
            self._connector.log_limit.log(
                _log,
                logging.INFO,
                "connection failed",
                kind={"cluster": cluster.name},
                extra={"host": host.name, "reason": str(error)},
            )
            self._share(host)
            self._fail_waiters(host, error)
            return
        except BaseException:
            self._usage.connections -= 1
            pool.connecting -= 1
            raise
        finally:
            slow_check.end()
        pool.connecting -= 1
        pool.open += 1
        if pool.handshake_limit is not None:
            pool.handshake_limit.finished += 1
        host.outcomes.connections += 1
        self._keep(host, PooledConnection(client, trio.current_time(), mtls=cluster.uses_mesh_mtls(host.endpoint)))

    def _on_slow_connect(self, host: Host) -> None:
        """The connection attempt takes long.

        The waiting requests were not sent yet, so open connections of this host or of others may serve them.
        """
        self._share(host)
        connected = [each.base or each for each in self._members.hosts.values() if each.pool.open]
        if any(other.healthy and other is not (host.base or host) for other in connected):
            self._divert(host, "does not accept the connection in time")

    def _fail_waiters(self, host: Host, error: Exception) -> None:
        # All waiting requests fail together, as in Envoy. Each may be retried with another host.
        while (waiter := host.pool.next_waiter()) is not None:
            waiter.abort(error)
        self._members.settle(host)

    def _keep(self, host: Host, pooled: PooledConnection) -> None:
        """A connection is open: give it to waiting requests."""
        self._connector.watch(pooled, partial(self.drop_free, host))
        if pooled.multiplexed:
            host.pool.multiplexed.append(pooled)
            pooled.h2.on_closed = lambda: self._ended(host, pooled)
            self._sweep_later()
        else:
            pooled.client.connection.on_hangup = lambda: self._hung_up(host, pooled)
            self.keep_idle(host, pooled)
        self._serve(host)
        if not (pooled.client.requests or pooled.mtls or pooled.multiplexed):
            self._connector.timers.after(UNUSED_TIMEOUT, partial(self._drop_unused, host, pooled))

    def _drop_unused(self, host: Host, pooled: PooledConnection) -> None:
        if not pooled.client.requests:
            self._ended(host, pooled)

    def _hung_up(self, host: Host, pooled: PooledConnection) -> None:
        """The peer closed a connection. If it is in use, its exchange notices that itself."""
        if pooled in host.pool.idle:
            self.drop(host, pooled)

    def _ended(self, host: Host, pooled: PooledConnection) -> None:
        """A connection is no longer usable. While the engine stops, this needs no accounting."""
        if self._connector.nursery is not None:
            self.drop(host, pooled)

    def _close(self, host: Host, pooled: PooledConnection) -> None:
        if pooled.dropped:
            # This was the last of several streams on a connection that has ended.
            return
        pooled.dropped = True
        del self._connector.pooled[pooled]
        host.pool.remove(pooled)
        pooled.client.connection.on_hangup = None
        pooled.client.close()
        host.pool.open -= 1
        self._usage.connections -= 1
        self._members.settle(host)

    # Closing idle connections.

    def _sweep_later(self) -> None:
        if self._sweep_timer is None and not self._members.retired:
            after = min(self._idle_timeout, self._usage.limits.max_connection_duration or math.inf)
            self._sweep_at(trio.current_time() + after)

    def _sweep_at(self, deadline: float) -> None:
        if deadline < math.inf:
            self._sweep_timer = self._connector.timers.at(deadline, self._sweep_now)

    def _sweep_now(self) -> None:
        self._sweep_timer = None
        idle = self._idle_timeout
        duration = self._usage.limits.max_connection_duration
        now = trio.current_time()
        members = self._members
        hosts = (*members.hosts.values(), *members.leaving)
        for host in hosts:
            for pooled in list(host.pool.overdue(now, idle, duration)):
                self.drop(host, pooled)
        earliest = min((_next_expiry(host, idle, duration, now) for host in hosts), default=math.inf)
        if not members.retired:
            self._sweep_at(earliest)


def _next_expiry(host: Host, idle: float, duration: float, now: float) -> float:
    """When to check the connections of a host again."""
    pool = host.pool
    return min(
        (
            pool.expires(pooled, idle, duration) if pooled.client.is_idle() else now + min(idle, duration or idle)
            for pooled in (*pool.idle, *pool.multiplexed)
        ),
        default=math.inf,
    )
