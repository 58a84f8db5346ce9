"""A cluster at run time: opens streams to its endpoints.

This module also has the clusters for original destinations, and endpoints with separate connections for each client
or host name.

``pick`` and ``lease_nowait`` never wait; in the common case a request uses a free connection. ``lease``
waits while a connection is opened.

``hosts.py`` manages the hosts, ``pool.py`` the connections, and ``breakers.py`` the limits
and running requests.

Some connections to a host may serve only some requests. A ``HostView`` keeps them separate; the balancer still
selects among the hosts of the cluster:

- With the PROXY protocol (DestinationRule ``trafficPolicy.proxyProtocol``), a connection contains the address of one
  client. Only this client can use it, and it closes when the client disconnects.
- When the proxy starts TLS and no server name is configured, the host name in the request is used for SNI and for the
  check of the certificate (Envoy's ``auto_sni`` and ``auto_san_validation``). The connection then serves only
  requests with this name. Requests with the name of the service or an address share the connections of the host
  itself.
- When the client's HTTP version is used (``Cluster.client_protocol``), HTTP/2 requests have separate connections.
- When the application sees the addresses of its callers (``Cluster.original_source``), each address has separate
  connections.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import islice

import trio

from meshd.errors import NoResponseError, ResponseFlag, UpstreamError
from meshd.net.abc import Connection
from meshd.net.address import Address, is_ip_literal, is_loopback
from meshd.net.http.headers import RequestHead
from meshd.net.sources import ForeignSource
from meshd.protocol.snapshot.cluster import Cluster, Endpoint, TlsMode
from meshd.protocol.snapshot.matching import host_of
from meshd.proxy.upstream.breakers import Usage
from meshd.proxy.upstream.endpoint import Host, Pool, PooledConnection, StreamHandle, Waiter
from meshd.proxy.upstream.hosts import Members, build_tables
from meshd.proxy.upstream.pool import Connections, Connector
from meshd.request.exchange import ConnectionInfo


class Upstream(Members):
    """The hosts and connections of one cluster. Created and removed by the engine."""

    def __init__(self, cluster: Cluster, connector: Connector, uniform: Callable[[], float]) -> None:
        super().__init__(cluster, uniform)
        self.connector = connector
        self.usage = Usage(cluster, connector.others)
        self._connections = Connections(
            self, self.usage, connector, self._serve, self._send_elsewhere, share=self._share
        )
        self._endpoints: Sequence[Endpoint] | None = None
        """The latest endpoints from the configuration."""
        self.callers: CallerViews | None = CallerViews(self, self._connections) if cluster.original_source else None

    def adopt(self, cluster: Cluster, endpoints: Sequence[Endpoint]) -> None:
        """Apply settings and endpoints. Hosts that stay keep their connections and state."""
        if cluster == self.cluster and endpoints == self._endpoints:
            return
        self.cluster = cluster
        self.usage.adopt(cluster)
        self._connections.adopt()
        self._endpoints = endpoints
        self.set_endpoints(endpoints)
        self.by_name = cluster.named_by_calls
        self.simple = self.is_simple()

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
            nursery.start_soon(build_tables, self, None if at_once else self.connector.turns)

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
        super().retire_host(host)
        self._send_elsewhere(host)

    def forget_host(self, host: Host) -> None:
        """Remove a host and its views, so that a new host with new connections can replace it."""
        for key, each in list(self.hosts.items()):
            if (each.base or each) is host:
                del self.hosts[key]
                self.retire_host(each)

    def review(self) -> None:
        """Create a new balancer. Requests that wait for a host that is no longer used can use another one."""
        super().review()
        for host in self.hosts.values():
            base = host.base or host
            if not base.healthy and self._balancer is not None and base not in self._balancer.hosts:
                self._send_elsewhere(host)

    def _send_elsewhere(self, host: Host, why: str = "was removed or ejected") -> None:
        """Let the waiting requests of a host use another one, if there is any. They were not sent yet."""
        if self.retired or self._balancer is None:
            return
        while (waiter := host.pool.next_waiter()) is not None:
            cause = f"{host.name} {why}"
            waiter.abort(
                NoResponseError("remote connection failure", ResponseFlag.UPSTREAM_CONNECTION_FAILURE, cause=cause)
            )

    def retire(self) -> None:
        """The cluster was removed: running exchanges finish, and then their connections close."""
        self.retired = True
        for host in self.hosts.values():
            self.retire_host(host)
        self._connections.stop_sweeping()

    # Streams.

    def _returned(self, host: Host, pooled: PooledConnection) -> None:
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
                return self._leased(host, pooled, size)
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
        usage, connections = self.usage, self._connections
        if usage.remaining_pending() <= 0:
            raise usage.overflow("max_pending_requests", usage.limits.max_pending_requests)
        usage.pending += 1
        host.begin()
        host.pool.waiters.append(waiter)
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

    def _leased(self, host: Host, pooled: PooledConnection, size: int) -> StreamHandle:
        host.outcomes.requests += 1
        self.usage.active += 1
        stream = pooled.h2.open_for(size) if size and pooled.multiplexed else pooled.client.open()
        lease = StreamHandle(stream, host, pooled, self._returned)
        if pooled.multiplexed and self._connections.has_reuse_limit and self._connections.is_exhausted(pooled):
            # The connection keeps its running streams, and closes after the last one.
            host.pool.remove(pooled)
        return lease

    def _serve(self, host: Host) -> None:
        """Use free connections for waiting requests, then open connections for the rest."""
        pool, connections, usage = host.pool, self._connections, self.usage
        self._assign(host, share=usage.remaining_connections() <= 0 and not pool.connecting)
        if host.retired:
            for pooled in list(pool.idle):
                connections.drop(host, pooled)
        connections.grow(host)

    def _share(self, host: Host) -> None:
        """No new connection is available: let the waiting requests share the HTTP/2 connections in use."""
        self._assign(host, share=True)

    def _assign(self, host: Host, *, share: bool) -> None:
        pool, connections, usage = host.pool, self._connections, self.usage
        while (waiter := pool.first_waiter()) is not None:
            pooled = pool.take(waiter.size) or (pool.take_shared() if share else None)
            if pooled is None:
                return
            if not pooled.client.is_available():
                connections.drop(host, pooled)
                continue
            pool.next_waiter()
            if usage.remaining_requests() > 0:
                waiter.give(self._leased(host, pooled, waiter.size))
                continue
            if not pooled.multiplexed:
                connections.keep_idle(host, pooled)
            # As in Envoy, waiting requests do not count for this limit. They are refused when they get a connection.
            waiter.abort(usage.overflow("max_requests", usage.limits.max_requests))

    # TCP connections.

    async def open_tcp(self, host: Host) -> Connection:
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
            connection = await self.connector.open_tcp(self.cluster, host)
        except BaseException as error:
            self.closed_tcp(host)
            if isinstance(error, UpstreamError):
                host.outcomes.refused()
            raise
        host.outcomes.opened()
        return connection

    def closed_tcp(self, host: Host) -> None:
        """A TCP connection has ended."""
        self.usage.connections -= 1
        host.end()
        self.settle(host)


UNCAPTURED_PORTS: frozenset[int] = frozenset({15020, 15021, 15090})
"""The ports of a pod's sidecar for health and metrics. They do not accept mutual TLS."""


class PassthroughUpstream(Upstream):
    """A cluster that sends each request to its original destination. Hosts are created when needed."""

    def __init__(
        self,
        cluster: Cluster,
        connector: Connector,
        uniform: Callable[[], float],
        *,
        capacity: int,
    ) -> None:
        super().__init__(cluster, connector, uniform)
        self._capacity = capacity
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

    def host_for(self, address: Address, source: str = "") -> Host:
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
            if len(self.hosts) - (len(self.callers.views) if self.callers else 0) >= self._capacity:
                self._forget_some()
            host = self.hosts[key] = Host(endpoint, source)
            # The cluster was removed after the request began, so its connections are not kept.
            host.retired = self.retired
        return host

    def _forget_some(self) -> None:
        for key, host in list(self.hosts.items()):
            if not (host.active or isinstance(host.source, ForeignSource)):
                del self.hosts[key]
                self.called.clear()
                self.retire_host(host)
                return
        raise self.usage.overflow("destinations", self._capacity)


# Views of hosts: separate connections to a host that only some requests may share.

MAX_SERVER_NAMES: int = 1024
"""Maximum number of names in use at the same time in a cluster, because clients choose them (``max_hosts`` of Envoy's
dynamic forward proxy)."""
MAX_IDLE_CALLERS: int = 256
"""Maximum number of caller addresses for which a cluster keeps free connections to the application."""
CALLER_IDLE_TIMEOUT: float = 2.0
"""Seconds after which these connections close, if there are several callers. Many servers need a thread or a process
for each connection, so a caller that has left must not keep others waiting."""


class HostView(Host):
    """A host for one client connection, or for requests with one host name. Created by ``view``."""

    __slots__ = ("client",)

    def __init__(self, base: Host, client: str, proxy_header: bytes, server_name: str, *, http2: bool = False) -> None:
        # The original host has the address.
        self.base = base
        self.client = client
        """The client to which it belongs; "" for all clients."""
        self.endpoint, self.source = base.endpoint, base.source
        self.address, self.name, self.weight = base.address, base.name, base.weight
        self.proxy_header, self.server_name, self.http2 = proxy_header, server_name, http2
        self.pool = Pool()
        self.outcomes, self.load = base.outcomes, base.load
        self.retired = base.retired
        self.ejection = None
        self.active = 0


class CallerViews:
    """The views of an upstream for the addresses of its callers."""

    def __init__(self, upstream: Upstream, connections: Connections) -> None:
        self._upstream = upstream
        self._connections = connections
        self.views: dict[tuple[Host, str], HostView] = {}
        self._is_sweeping = False

    def view(self, host: Host, caller: str) -> Host:
        """The replacement of a host or view for the requests from one address."""
        known = self.views.get((host, caller))
        if known is not None and not known.retired:
            return known
        if is_loopback(host.address.host):
            return host
        if len(self.views) >= MAX_IDLE_CALLERS:
            self._make_room()
        created = self.views[host, caller] = _caller_view(host, caller)
        self._upstream.hosts[_caller_key(host, caller)] = created
        self._sweep_later()
        return created

    def _make_room(self) -> None:
        # Two are removed for each new one, so the number falls again after many callers were active at once.
        for key in list(islice(self.views, 2)):
            if self.views[key].active:
                self.views[key] = self.views.pop(key)
            else:
                self._remove(*key)

    def _remove(self, host: Host, caller: str) -> None:
        self._upstream.hosts.pop(_caller_key(host, caller), None)
        self._upstream.retire_host(self.views.pop((host, caller)))

    def _sweep_later(self) -> None:
        if len(self.views) > 1 and not self._is_sweeping:
            self._is_sweeping = True
            self._upstream.connector.timers.after(CALLER_IDLE_TIMEOUT / 2, self._sweep)

    def _sweep(self) -> None:
        self._is_sweeping = False
        now = trio.current_time()
        for key, each in list(self.views.items()):
            for pooled in list(each.pool.overdue(now, CALLER_IDLE_TIMEOUT, 0.0)):
                self._connections.drop(each, pooled)
            if not each.busy:
                self._remove(*key)
        self._sweep_later()


def _caller_key(host: Host, caller: str) -> tuple[str, int, bool, str]:
    return (host.endpoint.host, host.endpoint.port, host.endpoint.mtls, f"from {caller} {id(host)}")


def _caller_view(host: Host, caller: str) -> HostView:
    client = host.client if isinstance(host, HostView) else ""
    created = HostView(host.base or host, client, host.proxy_header, host.server_name, http2=host.http2)
    created.source = ForeignSource.of(caller, host.address.host)
    return created


def view(upstream: Upstream, host: Host, client: ConnectionInfo) -> Host:
    """The host for one TCP connection of this client, which names no server."""
    if version := upstream.cluster.proxy_protocol:
        host = HostView(host, _client_key(client), _proxy_protocol_header(version, client), "")
    if upstream.callers is None or is_loopback(host.address.host):
        return host
    return _caller_view(host, client.peer.host)


def _proxy_protocol_header(version: str, client: ConnectionInfo) -> bytes:
    # Loaded here because few clusters use the PROXY protocol.
    from meshd.net.proxy_protocol import render

    return render(version, client.peer, client.local)


def pooled_view(upstream: Upstream, host: Host, client: ConnectionInfo, request: RequestHead) -> Host:
    """The view for all requests that may share connections, or the host itself when all may.

    Raises:
        UpstreamError: too many names are in use at the same time (UO).
    """
    name = _server_name(request.authority, upstream.cluster.service) if upstream.by_name else ""
    http2 = request.version == "HTTP/2" and upstream.cluster.follows_clients
    if upstream.cluster.proxy_protocol or name or http2:
        host = _view_of(upstream, host, client, name, http2=http2)
    return host if upstream.callers is None else upstream.callers.view(host, client.peer.host)


def _view_of(upstream: Upstream, host: Host, client: ConnectionInfo, name: str, *, http2: bool) -> Host:
    version = upstream.cluster.proxy_protocol
    client_key = _client_key(client) if version else ""
    label = f"{client_key} {name} {host.source} {'h2' if http2 else ''}"
    key = (host.endpoint.host, host.endpoint.port, host.endpoint.mtls, label)
    known = upstream.hosts.get(key)
    if known is not None and known.base is host:
        return known
    if known is not None:
        upstream.retire_host(known)
    elif name and not _make_room(upstream):
        service = upstream.cluster.service
        if not service or service.startswith("*"):
            raise upstream.usage.overflow("names", MAX_SERVER_NAMES)
        # The server has a configured name, so all requests can share its connections.
        return _view_of(upstream, host, client, "", http2=http2) if client_key or http2 else host
    proxy_header = _proxy_protocol_header(version, client) if version else b""
    created = upstream.hosts[key] = HostView(host, client_key, proxy_header, name, http2=http2)
    return created


def forget_client(upstream: Upstream, client: ConnectionInfo) -> None:
    """A client has disconnected: close its connections, because no other client may use them."""
    client_key = _client_key(client)
    for key, host in list(upstream.hosts.items()):
        if isinstance(host, HostView) and host.client == client_key:
            del upstream.hosts[key]
            upstream.retire_host(host)


def _make_room(upstream: Upstream) -> bool:
    """Make room for another name by removing the first unused one. Returns False when all are in use."""
    named = [key for key, host in upstream.hosts.items() if host.server_name]
    if len(named) < MAX_SERVER_NAMES:
        return True
    for key in named:
        if not upstream.hosts[key].active:
            upstream.retire_host(upstream.hosts.pop(key))
            return True
    return False


def _server_name(authority: bytes, service: str) -> str:
    """The server name for this request; "" for the default name."""
    name = host_of(authority).decode("ascii", "replace").strip("[]").rstrip(".")
    return "" if name == service or is_ip_literal(name) else name


def _client_key(client: ConnectionInfo) -> str:
    """A part of a key that cannot be equal to the identity of an endpoint."""
    return f"for {client.peer} at {client.local}"
