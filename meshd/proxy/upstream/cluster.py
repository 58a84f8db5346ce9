"""A cluster at run time: opens streams to its endpoints.

This module also has the clusters for original destinations.

``pick`` and ``lease_nowait`` never wait; in the common case a request uses a free connection. ``lease``
waits while a connection is opened.

``hosts.py`` manages the hosts, ``views.py`` their views, ``pool.py`` the connections, and ``breakers.py`` the limits
and running requests.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import trio

from meshd.errors import NoResponseError, ResponseFlag, UpstreamError, strip_traceback
from meshd.net.abc import Connection
from meshd.net.address import Address
from meshd.net.owners import run_job
from meshd.net.shares import Slots, is_share_used, with_reserve
from meshd.net.sources import ForeignSource
from meshd.protocol.snapshot.cluster import Cluster, Endpoint, TlsMode
from meshd.protocol.snapshot.names import BLACK_HOLE, REUSE_ALPN, TCP_OFFER
from meshd.proxy.upstream.breakers import Usage
from meshd.proxy.upstream.callers import CallerViews
from meshd.proxy.upstream.endpoint import Host, PooledConnection, StreamHandle, Waiter
from meshd.proxy.upstream.hosts import Members, build_tables
from meshd.proxy.upstream.outage import Outage
from meshd.proxy.upstream.pool import INBOUND, Connections, Connector
from meshd.proxy.upstream.reuse import TcpPool
from meshd.request.exchange import ConnectionInfo


class _Connected(Exception):
    """Ends the wait of a request that needs no stream."""


class Upstream(Members):
    """The hosts and connections of one cluster. Created and removed by the engine."""

    def __init__(self, cluster: Cluster, connector: Connector, uniform: Callable[[], float]) -> None:
        super().__init__(cluster, uniform)
        self.is_outside = cluster.is_outside
        """Each request reads it, and the property of the cluster is not compiled."""
        self.connector = connector
        self.usage = Usage(cluster, connector.others)
        self._connections = Connections(
            self, self.usage, connector, self._serve, self._send_elsewhere, share=self._share
        )
        self._endpoints: Sequence[Endpoint] | None = None
        """The latest endpoints from the configuration."""
        self.outage: Outage | None = None
        self.find_current: Callable[[str], Upstream | None] | None = None
        """Set when it is removed. It finds an upstream of the current configuration by name."""
        self.developer_copy: Upstream | None = None
        """See ``Upstreams.developer_copy``. It follows the settings and endpoints of this one."""
        self.callers = CallerViews(self, self._connections, connector.timers) if cluster.original_source else None

    def adopt(self, cluster: Cluster, endpoints: Sequence[Endpoint]) -> None:
        """Apply settings and endpoints. Hosts that stay keep their connections and state."""
        if cluster == self.cluster and endpoints == self._endpoints:
            return
        self.cluster = cluster
        self.is_outside = cluster.is_outside
        self.usage.adopt(cluster)
        self._connections.adopt()
        self._endpoints = endpoints
        self.set_endpoints(endpoints)
        self.by_name = cluster.named_by_calls
        self.simple = self.is_simple()
        if self.developer_copy is not None:
            self.developer_copy.adopt(cluster, endpoints)

    def set_developer_copy(self, copy: Upstream) -> None:
        """Let a new upstream follow this one."""
        self.developer_copy = copy
        copy.adopt(self.cluster, self._endpoints or ())
        if self.retired:
            copy.retire()

    def current(self) -> Upstream:
        """Itself, or the upstream that has replaced it. New endpoints can change the settings for connections."""
        found = None if self.find_current is None else self.find_current(self.cluster.name)
        return found or self

    def ready_addresses(self) -> set[tuple[str, int]]:
        """The ready endpoints of the configuration."""
        return {(each.host, each.port) for each in self._endpoints or () if not each.unready}

    def reconnect(self) -> None:
        """Use new connections for further requests. Running ones finish."""
        for host in list(self.hosts.values()):
            self.forget_host(host)
        self.set_endpoints(self._endpoints or ())
        if self.developer_copy is not None:
            self.developer_copy.reconnect()

    def is_simple(self) -> bool:
        """The current value for ``simple``."""
        cluster = self.cluster
        needs_request = (
            self.by_name or cluster.proxy_protocol or cluster.hashing is not None or self.usage.recent is not None
        )
        return self.known and not needs_request

    def start(self) -> None:
        """The nursery for connections is open."""
        if self.next_balancer is not None:
            self.make_tables()

    def make_tables(self, *, at_once: bool = False) -> None:
        nursery = self.connector.nursery
        if nursery is not None:
            self.expect_tables()
            nursery.start_soon(run_job, build_tables, self, None if at_once else self.connector.turns)

    def requested_host(self, client: ConnectionInfo, authority: bytes = b"") -> Host | None:
        """The host that the client selected, or None when the proxy selects one.

        Only for clusters that are ``headless``.

        Raises:
            UpstreamError: the selected host does not exist (UH).
        """
        del client, authority
        return None

    def retire_host(self, host: Host) -> None:
        """Remove a host. Free connections close now, the others when they become free."""
        host.retired = True
        self._connections.drop_free(host)
        if self.connector.tcp_pool is not None:
            self.connector.tcp_pool.close_host(host)
        super().retire_host(host)
        self._send_elsewhere(host)

    def forget_host(self, host: Host) -> None:
        """Remove a host and its views, so that a new host with new connections can replace it."""
        for key, each in list(self.hosts.items()):
            if (each.base or each) is host:
                del self.hosts[key]
                self.retire_host(each)

    def rebalance(self) -> None:
        """Create a new balancer. Requests that wait for a host that is no longer used can use another one."""
        super().rebalance()
        for host in self.hosts.values():
            base = host.base or host
            if not base.healthy and self._balancer is not None and base not in self._balancer.hosts:
                self._send_elsewhere(host)

    def _send_elsewhere(self, host: Host, reason: str = "was removed or ejected") -> None:
        """Let the waiting requests of a host use another one, if there is any. They were not sent yet."""
        if self.retired or self._balancer is None:
            return
        while (waiter := host.pool.next_waiter()) is not None:
            cause = f"{host.name} {reason}"
            waiter.abort(
                NoResponseError("remote connection failure", ResponseFlag.UPSTREAM_CONNECTION_FAILURE, cause=cause)
            )

    def retire(self) -> None:
        """The cluster was removed: running exchanges finish, and then their connections close."""
        self.retired = True
        self.end_outage()
        for host in self.hosts.values():
            self.retire_host(host)
        self._connections.stop_sweeping()
        if self.developer_copy is not None:
            self.developer_copy.retire()

    # Outages.

    def can_be_replaced(self) -> bool:
        """Whether the proxy selects the endpoints, so that a new one can serve a call."""
        cluster = self.cluster
        is_fixed = isinstance(self, PassthroughUpstream) or cluster.headless or cluster.name.startswith(INBOUND)
        return not is_fixed and cluster.name != BLACK_HOLE

    def has_other_host(self, tried: Sequence[Host]) -> bool:
        """Whether a call can try another instance."""
        others = (each for each in self.hosts.values() if each.base is None and each not in tried)
        return self.can_be_replaced() and any(each.healthy and not each.endpoint.unready for each in others)

    def _has_outage(self) -> bool:
        return self.outage is not None and not (self.outage.is_outdated(trio.current_time()) and self.ready_addresses())

    def allows_waiting(self) -> bool:
        """Whether a call that reaches no instance now may wait."""
        if not self.connector.limits.endpoint_wait or self.retired or not self.can_be_replaced():
            return False
        return self.outage is None or trio.current_time() < self.outage.deadline or not self._has_outage()

    def is_awaited(self, host: Host) -> bool:
        """Whether calls wait for this unreachable host. Its ejection would help none of them, and end their wait."""
        return self.allows_waiting() and (self._has_outage() or not self.has_other_host([host.base or host]))

    def note_outage(self) -> None:
        """The last instance leaves, or a call has reached none."""
        if self.outage is not None and self._has_outage():
            self.outage.last_failure = trio.current_time()
        elif self.connector.limits.endpoint_wait:
            self.outage = Outage(self.connector.timers, trio.current_time(), self.connector.limits.endpoint_wait)

    def end_outage(self) -> None:
        """Let all waiting calls continue."""
        if self.outage is not None:
            self.outage.calls.unpark_all()
            self.outage = None

    # Streams.

    def _on_stream_end(self, host: Host, pooled: PooledConnection) -> None:
        """A stream has ended: the next request can use its connection, or the connection is closed."""
        self.usage.active -= 1
        host.end()
        connections = self._connections
        client = pooled.client
        if pooled.multiplexed:
            if not (host.retired or client.is_closed() or connections.is_exhausted(pooled)):
                pass
            elif client.is_idle() or client.is_closed():
                connections.drop(host, pooled)
            else:
                # The connection gets no new streams, and closes after its last one.
                host.pool.remove(pooled)
        elif (
            host.retired
            or not client.is_available()
            or (connections.has_reuse_limit and connections.is_exhausted(pooled))
        ):
            connections.drop(host, pooled)
        else:
            connections.keep_idle(host, pooled)
        if host.pool.waiters:
            if host.pool.handshake_limit is not None and client.is_available():
                host.pool.handshake_limit.reused += 1
            self._serve(host)

    def lease_nowait(self, host: Host, size: int = 0) -> StreamHandle | None:
        """A stream on a connection that has room now for a body of this size. None when ``lease`` must wait for one.

        Raises:
            UpstreamError: the cluster's limit of requests is reached (UO).
        """
        usage = self.usage
        while (pooled := host.pool.take(size) or self._shared_at_limit(host)) is not None:
            if not (pooled.multiplexed or pooled.client.is_available()):
                self._connections.drop(host, pooled)
            elif usage.remaining_requests() > 0:
                host.begin()
                return self._open_stream(host, pooled, size)
            else:
                if not pooled.multiplexed:
                    self._connections.keep_idle(host, pooled)
                raise usage.overflow("max_requests", usage.limits.max_requests)
        return None

    def _shared_at_limit(self, host: Host) -> PooledConnection | None:
        """An HTTP/2 connection in use, if the limits of the cluster do not allow to wait for a new one."""
        usage = self.usage
        if usage.remaining_connections() > 0 and usage.remaining_pending() > 0:
            return None
        return host.pool.take_shared()

    async def lease(self, host: Host, waiter: Waiter) -> StreamHandle:
        """Wait for a stream. ``waiter.abort`` ends the wait.

        Raises:
            UpstreamError: no connection was possible (UF), or too many requests wait (UO).
        """
        usage = self.usage
        connections = self._connections
        if usage.remaining_pending() <= 0:
            raise usage.overflow("max_pending_requests", usage.limits.max_pending_requests)
        usage.pending += 1
        usage.pending_total += 1
        host.begin()
        host.pool.add_waiter(waiter)
        for pooled in [each for each in host.pool.multiplexed if each.client.is_closed()]:
            connections.drop(host, pooled)
        connections.grow(host)
        try:
            return await waiter.wait()
        except BaseException:
            if waiter.lease is None:
                host.end()
                self.settle(host)
            raise
        finally:
            usage.pending -= 1

    async def wait_connected(self, host: Host) -> None:
        """Wait for a free connection without using it, unless a limit is reached. Raises the errors of ``lease``."""
        if self.usage.remaining_connections() > 0 and self.usage.remaining_pending() > 0:
            try:
                await self.lease(host, Waiter(needs_stream=False))
            except _Connected as connected:
                strip_traceback(connected)

    def _open_stream(self, host: Host, pooled: PooledConnection, size: int) -> StreamHandle:
        host.outcomes.requests += 1
        self.usage.active += 1
        stream = pooled.h2.open_for(size) if size and pooled.multiplexed else pooled.client.open()
        lease = StreamHandle(stream, host, pooled, self._on_stream_end)
        if pooled.multiplexed and self._connections.has_reuse_limit and self._connections.is_exhausted(pooled):
            # The connection keeps its running streams, and closes after the last one.
            host.pool.remove(pooled)
        return lease

    def _serve(self, host: Host) -> None:
        """Use free connections for waiting requests, then open connections for the rest."""
        pool = host.pool
        connections = self._connections
        usage = self.usage
        self._assign(host, share=usage.remaining_connections() <= 0 and not pool.connecting)
        if host.retired:
            connections.drop_free(host)
        connections.grow(host)

    def _share(self, host: Host) -> None:
        """No new connection is available: let the waiting requests share the HTTP/2 connections in use."""
        self._assign(host, share=True)

    def _assign(self, host: Host, *, share: bool) -> None:
        pool = host.pool
        connections = self._connections
        usage = self.usage
        while (waiter := pool.first_waiter()) is not None:
            pooled = pool.take(waiter.size) or (pool.take_shared() if share else None)
            if pooled is None:
                return
            if not pooled.client.is_available():
                connections.drop(host, pooled)
                continue
            pool.next_waiter()
            if waiter.needs_stream and usage.remaining_requests() > 0:
                waiter.give(self._open_stream(host, pooled, waiter.size))
                continue
            if not pooled.multiplexed:
                connections.keep_idle(host, pooled)
            # As in Envoy, waiting requests do not count for this limit. They are refused when they get a connection.
            waiter.abort(
                usage.overflow("max_requests", usage.limits.max_requests) if waiter.needs_stream else _Connected()
            )

    # TCP connections.

    async def open_tcp(self, host: Host, alpn: tuple[str, ...] = TCP_OFFER) -> Connection:
        """A TCP connection to a host. The caller ends it with ``closed_tcp``.

        Raises:
            UpstreamError: no connection was possible (UF), or there are too many (UO).
        """
        usage = self.usage
        if usage.remaining_connections() <= 0:
            raise usage.overflow("max_connections", usage.limits.max_connections)
        usage.connections += 1
        host.begin()
        try:
            if REUSE_ALPN in alpn:
                connection = await self._tcp_pool().open(self.cluster, host, alpn)
            else:
                connection = await self.connector.open_tcp(self.cluster, host, alpn)
        except BaseException as error:
            self.closed_tcp(host)
            if isinstance(error, UpstreamError) and not self.is_awaited(host):
                host.outcomes.refused()
            raise
        host.outcomes.opened()
        self.end_outage()
        return connection

    def _tcp_pool(self) -> TcpPool:
        connector = self.connector
        if connector.tcp_pool is None:
            connector.tcp_pool = TcpPool(connector.open_tcp, connector.tls, connector.timers)
        return connector.tcp_pool

    def closed_tcp(self, host: Host) -> None:
        """A TCP connection has ended."""
        self.usage.connections -= 1
        host.end()
        self.settle(host)


UNCAPTURED_PORTS: frozenset[int] = frozenset({15020, 15021, 15090})
"""The ports of a pod's sidecar for health and metrics. They do not accept mutual TLS."""


class PassthroughUpstream(Upstream):
    """A cluster that sends each request to its original destination. Hosts are created when needed."""

    def __init__(self, cluster: Cluster, connector: Connector, uniform: Callable[[], float]) -> None:
        super().__init__(cluster, connector, uniform)
        self._slots = Slots(0)
        """Each new destination sets the capacity, because the limit can change."""
        self._users: dict[Host, str] = {}
        self._workloads: dict[tuple[str, int], Endpoint] = {}
        """The known endpoints by address. The port 0 stands for all ports of a pod."""
        self.called: dict[str, Host] = {}
        """For a port of the application: the hosts by the address that callers used."""

    def set_endpoints(self, endpoints: Sequence[Endpoint]) -> None:
        """Update the known endpoints. Hosts are created by requests, not here."""
        self._workloads = {(each.host, each.port): each for each in endpoints}
        self.called = {}

    def is_simple(self) -> bool:
        """False if each request selects its own destination. For a port of the application, the connection selects it."""
        return self.cluster.captured_port and super().is_simple()

    def host_for(self, address: Address, client: ConnectionInfo, source: str = "") -> Host:
        """The host at an IP address and port; ``source`` is the local address for the connection, if it matters.

        Raises:
            UpstreamError: too many destinations are in use at the same time (UO).
        """
        endpoint = self._workloads.get((address.host, address.port))
        if endpoint is None and address.port not in UNCAPTURED_PORTS:
            pod = self._workloads.get((address.host, 0))
            if pod is not None:
                endpoint = Endpoint(address.host, address.port, mtls=pod.mtls, identity=pod.identity)
        if endpoint is None:
            # The cluster of a service has automatic mutual TLS only if all its workloads accept it.
            tls = self.cluster.tls if self.cluster.service else None
            endpoint = Endpoint(address.host, address.port, mtls=tls is not None and tls.mode is TlsMode.AUTO)
        key = (*Host.key(endpoint)[:3], source or endpoint.identity)
        host = self.hosts.get(key)
        if host is None:
            # A sidecar has one caller, whose calls to a thousand web servers must leave room for its database.
            user = f"{client.principal or client.peer.host} {address.port}"
            self._slots.capacity = with_reserve(self.connector.limits.destinations)
            while is_share_used(self._slots.held(user), self._room()) or not self._slots.take(user):
                self._evict_idle_host()
            host = Host(endpoint, source)
            self.hosts[key] = host
            self._users[host] = user
            # The cluster was removed after the request began, so its connections are not kept.
            host.retired = self.retired
        return host

    def _room(self) -> int:
        """Views also take room, except those for callers."""
        return self._slots.capacity - len(self.hosts) + (len(self.callers.views) if self.callers else 0)

    def retire_host(self, host: Host) -> None:
        if host in self._users:
            self._slots.release(self._users.pop(host))
        super().retire_host(host)

    def _evict_idle_host(self) -> None:
        for key, host in list(self.hosts.items()):
            if not (host.active or isinstance(host.source, ForeignSource)):
                del self.hosts[key]
                self.called.clear()
                self.retire_host(host)
                return
        raise self.usage.overflow("destinations", self.connector.limits.destinations)
