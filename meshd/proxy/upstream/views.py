"""Views of hosts: separate connections to a host that only some requests may share.

The balancer still selects among the hosts of the cluster. These cases need a ``HostView``:

- With the PROXY protocol (DestinationRule ``trafficPolicy.proxyProtocol``), a connection contains the address of one
  client. Only this client can use it, and it closes when the client disconnects.
- When the proxy starts TLS and no server name is configured, the host name in the request is used for SNI and for the
  check of the certificate (Envoy's ``auto_sni`` and ``auto_san_validation``). The connection then serves only
  requests with this name. Requests with the name of the service or an address share the connections of the host
  itself.
- When the client's HTTP version is used (``Cluster.client_protocol``), HTTP/2 requests have separate connections.
- When a server's HTTP/2 has no upgrades (RFC 8441), these requests use connections with HTTP/1.1.
- When the application sees the addresses of its callers (``Cluster.original_source``), each address has separate
  connections.
- A TCP connection from another machine does not reach the application from loopback (``net/remote_source.py``).
"""

from __future__ import annotations

from meshd.net.address import is_ip_literal
from meshd.net.http.headers import RequestHead
from meshd.net.proxy_protocol import render
from meshd.net.remote_source import RemoteSource, leads_to_loopback
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.matching import host_of
from meshd.proxy.upstream.cluster import Upstream
from meshd.proxy.upstream.endpoint import Host, HostView
from meshd.proxy.upstream.inbound import needs_remote_source
from meshd.request.exchange import ConnectionInfo

MAX_SERVER_NAMES: int = 1024
"""Maximum number of names in use at the same time in a cluster, because clients choose them (``max_hosts`` of Envoy's
dynamic forward proxy)."""


def caller_view(upstream: Upstream, host: Host, client: ConnectionInfo, *, pooled: bool = True) -> Host:
    """The view for the client's address, if the application sees it. ``pooled``: later calls reuse its connections."""
    return host if upstream.callers is None else upstream.callers.view(host, client.peer.host, pooled=pooled)


def tcp_view(upstream: Upstream, host: Host, client: ConnectionInfo) -> Host:
    """The host for one TCP connection of this client, which names no server."""
    if version := upstream.cluster.proxy_protocol:
        host = HostView(host, _client_key(client), _proxy_protocol_header(version, client), "")
    host = caller_view(upstream, host, client, pooled=False)
    cluster = upstream.cluster
    if client.is_remote and not host.source and needs_remote_source(cluster) and _is_local_server(cluster, host):
        host = HostView(host, "", b"", "")
        host.source = RemoteSource.of(client.local.host)
    return host


def _is_local_server(cluster: Cluster, host: Host) -> bool:
    """Whether the host may trust loopback. A sidecar does not: it learns from the handshake that a caller is remote."""
    return cluster.inbound or (leads_to_loopback(host.address.host) and not cluster.uses_mesh_mtls(host.endpoint))


def _proxy_protocol_header(version: str, client: ConnectionInfo) -> bytes:
    return render(version, client.peer, client.local)


def pooled_view(
    upstream: Upstream, host: Host, client: ConnectionInfo, request: RequestHead, *, needs_http2: bool
) -> Host:
    """The view for all requests that may share connections, or the host itself when all may.

    Raises:
        UpstreamError: too many names are in use at the same time (UO).
    """
    name = _server_name(request.authority, upstream.cluster.service) if upstream.by_name else ""
    http2 = needs_http2 or (request.version == "HTTP/2" and upstream.cluster.follows_clients)
    if upstream.cluster.proxy_protocol or name or http2:
        host = _view_of(upstream, host, client, name, http2=http2)
    return caller_view(upstream, host, client)


def http1_view(upstream: Upstream, view: Host, client: ConnectionInfo) -> Host:
    """The same server as a host or view with HTTP/2, but with HTTP/1.1. Raises as ``pooled_view``."""
    host = view.base or view
    cluster = upstream.cluster
    if cluster.proxy_protocol or view.server_name or cluster.http2:
        host = _view_of(upstream, host, client, view.server_name, http2=False, http1=cluster.http2)
    return caller_view(upstream, host, client)


def _view_of(
    upstream: Upstream, host: Host, client: ConnectionInfo, name: str, *, http2: bool, http1: bool = False
) -> Host:
    version = upstream.cluster.proxy_protocol
    client_key = _client_key(client) if version else ""
    label = f"{client_key} {name} {host.source} {'h2' if http2 else ''}{'h1' if http1 else ''}"
    key = (host.name, host.endpoint.port, host.endpoint.mtls, label)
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
        if client_key or http2 or http1:
            return _view_of(upstream, host, client, "", http2=http2, http1=http1)
        return host
    proxy_header = _proxy_protocol_header(version, client) if version else b""
    created = HostView(host, client_key, proxy_header, name, http2=http2, http1=http1)
    upstream.hosts[key] = created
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
