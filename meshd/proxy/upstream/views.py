"""Views of hosts: separate connections to a host that only some requests may share.

The balancer still selects among the hosts of the cluster. These cases need a ``HostView``:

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

from itertools import islice
from typing import TYPE_CHECKING

import trio

from meshd.net.address import is_ip_literal, is_loopback
from meshd.net.http.headers import RequestHead
from meshd.net.sources import ForeignSource
from meshd.protocol.snapshot.matching import host_of
from meshd.proxy.upstream.endpoint import Host, HostKey, Pool
from meshd.proxy.upstream.pool import Connections
from meshd.request.exchange import ConnectionInfo

if TYPE_CHECKING:
    from meshd.proxy.upstream.cluster import Upstream

MAX_SERVER_NAMES: int = 1024
"""Maximum number of names in use at the same time in a cluster, because clients choose them (``max_hosts`` of Envoy's
dynamic forward proxy)."""
MAX_IDLE_CALLERS: int = 256
"""Maximum number of caller addresses for which a cluster keeps free connections to the application."""
CALLER_IDLE_TIMEOUT: float = 2.0
"""Seconds after which these connections close, if there are several callers. Many servers need a thread or a process
for each connection, so a caller that has left must not keep others waiting."""


class HostView(Host):
    """A host for one client connection, or for requests with one host name."""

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

    def view(self, host: Host, caller: str, *, pooled: bool) -> Host:
        """The replacement of a host or view for the requests from one address."""
        known = self.views.get((host, caller))
        if known is not None and not known.retired:
            return known
        if is_loopback(host.address.host):
            return host
        client = host.client if isinstance(host, HostView) else ""
        created = HostView(host.base or host, client, host.proxy_header, host.server_name, http2=host.http2)
        created.source = ForeignSource.of(caller, host.address.host)
        if not pooled:
            return created
        if len(self.views) >= MAX_IDLE_CALLERS:
            self._make_room()
        self.views[host, caller] = created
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


def _caller_key(host: Host, caller: str) -> HostKey:
    return (host.endpoint.host, host.endpoint.port, host.endpoint.mtls, f"from {caller} {id(host)}")


def caller_view(upstream: Upstream, host: Host, client: ConnectionInfo, *, pooled: bool = True) -> Host:
    """The view for the client's address, if the application sees it. ``pooled``: later calls reuse its connections."""
    return host if upstream.callers is None else upstream.callers.view(host, client.peer.host, pooled=pooled)


def tcp_view(upstream: Upstream, host: Host, client: ConnectionInfo) -> Host:
    """The host for one TCP connection of this client, which names no server."""
    if version := upstream.cluster.proxy_protocol:
        host = HostView(host, _client_key(client), _proxy_protocol_header(version, client), "")
    return caller_view(upstream, host, client, pooled=False)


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
    return caller_view(upstream, host, client)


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
