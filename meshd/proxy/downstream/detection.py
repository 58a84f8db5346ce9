"""Decides whether a sidecar may forward an unusual request as TCP, because it has only detected HTTP. Pure.

Nobody has said that the application at such a port is a web server. It may be a forward proxy, or have its own protocol
after an upgrade. The port also has a filter chain for TCP, which a client reaches with any other first bytes. If that
chain has the same destination and the same policies, reading the request protects nothing.

Every setting that this module does not know counts as one that needs HTTP.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import attrs

from meshd.net.http.headers import WEBSOCKET, RequestHead
from meshd.net.http.validation import may_upgrade
from meshd.protocol.snapshot.chains import ConnectionProperties, select_chain
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.listener import FilterChain, HttpManager, HttpOverrides, Listener
from meshd.protocol.snapshot.matches import Direction, RouteMatch
from meshd.protocol.snapshot.names import ALLOW_ANY, BLOCK_ALL, HTTP1_OFFER, TCP_OFFER, without_rollout
from meshd.protocol.snapshot.route import Forward, Route
from meshd.protocol.snapshot.tracing import Tracing
from meshd.proxy.http.router import RouteEntry, Selector
from meshd.request.exchange import ConnectionInfo, Reply

if TYPE_CHECKING:
    from meshd.proxy.config import CompiledFilterChain, CompiledSnapshot

UPGRADE_REFUSED: Final = Reply(
    403,
    b"",
    detail="upgrade_failed",
    reason="this listener does not allow a change of protocol (Upgrade or CONNECT): allow an upgrade with upgrade_configs;"
    " use CONNECT only at the outbound port of a sidecar, without --limit connect=off, or at a port that is declared as tcp",
)


def allows_tunnel(
    head: RequestHead,
    http: HttpManager,
    entry: RouteEntry | Reply,
    info: ConnectionInfo,
    needs_http: Callable[[], bool],
) -> bool:
    """Whether an upgrade or a CONNECT continues. With HTTP/1.1, a request can also continue without its upgrade."""
    route = entry.route if isinstance(entry, RouteEntry) else None
    if head.upgrade and not may_upgrade(head.upgrade):
        return False
    allowed = http.allows_upgrade(head.upgrade.lower().decode() or "connect", route)
    if allowed is not None:
        return allowed
    if not head.upgrade and head.version != "HTTP/2" and info.direction is Direction.INBOUND:
        # Many servers respond to CONNECT with 200, and would read the bytes of the tunnel as further requests.
        return False
    if head.upgrade in (b"", WEBSOCKET) or head.version == "HTTP/2":
        return not needs_http()
    if (route is None or not route.any_upgrade) and needs_http():
        head.dropped_upgrade = head.upgrade
        head.upgrade = b""
    return True


def find_tcp_chain(config: CompiledSnapshot, info: ConnectionInfo, authority: bytes) -> CompiledFilterChain | None:
    """``select_tcp_chain`` in a running proxy."""
    listener = config.listeners.get(info.listener)
    if listener is None:
        return None
    chains = listener.chains_by_id

    def selector(chain: FilterChain) -> Selector:
        manager = chains[id(chain)].manager
        assert manager is not None
        return manager.select

    def find_cluster(name: str) -> Cluster | None:
        upstream = config.upstream(name)
        return None if upstream is None else upstream.cluster

    tcp = select_tcp_chain(listener.listener, info, authority, selector, find_cluster)
    return None if tcp is None else chains[id(tcp)]


def select_tcp_chain(
    listener: Listener,
    info: ConnectionInfo,
    authority: bytes,
    selector: Callable[[FilterChain], Selector],
    find_cluster: Callable[[str], Cluster | None],
) -> FilterChain | None:
    """The TCP chain for a connection with a request to this host. None if the port is declared, or something needs HTTP."""
    if info.direction is Direction.GATEWAY:
        return None
    transport = "tls" if info.tls else "raw_buffer"
    http, tcp = (
        select_chain(
            listener,
            ConnectionProperties(info.destination_port, info.server_name, transport, protocols, info.local.host),
        )
        for protocols in ((HTTP1_OFFER, TCP_OFFER) if info.tls else (("http/1.1",), ()))
    )
    if http is None or http.kind != info.chain or tcp is None or tcp.tcp is None or tcp.tls != http.tls:
        return None
    if http.http is None or http.http.route_by_port or _needs_http(http.http, tcp):
        return None
    select = selector(http)
    # Services share the listener of a port. The host selects one of them only if the address does not.
    entry = select(RequestHead(b"GET", b"/", str(info.local).encode()))
    if isinstance(entry, RouteEntry) and entry.virtual_host in (ALLOW_ANY, BLOCK_ALL):
        entry = select(RequestHead(b"GET", b"/", authority))
    return tcp if _only_forwards(entry, tcp, find_cluster) else None


def _needs_http(http: HttpManager, tcp: FilterChain) -> bool:
    limits = http.limits or HttpOverrides()
    if http.disabled_upgrades or limits.max_head or limits.max_headers or limits.underscores is False:
        return True
    return not all(
        isinstance(each, Tracing) or (each in tcp.filters and _reads_only_the_connection(each)) for each in http.filters
    )


def _reads_only_the_connection(specification: object) -> bool:
    """Whether a filter that both chains have also decides the same. With HTTP, ``remote.ip`` comes from a header."""
    # Only proxies with filters need this module.
    from meshd.protocol.snapshot.filters import AccessLists, Authorization

    if isinstance(specification, AccessLists):
        return all(each.by.startswith("source.") for each in specification.lists)
    if not isinstance(specification, Authorization):
        return False
    policies = (*specification.deny, *(specification.allow or ()))
    return not any(
        any(each.remote_ip_blocks or each.not_remote_ip_blocks for each in rule.sources)
        or any(each.key == "remote.ip" for each in rule.conditions)
        for policy in policies
        for rule in policy.rules
    )


def _only_forwards(entry: RouteEntry | Reply, tcp: FilterChain, find_cluster: Callable[[str], Cluster | None]) -> bool:
    """Whether it is the default route to the service of a TCP chain, and the only route of its host."""
    if not isinstance(entry, RouteEntry) or not entry.is_alone or entry.forward is None or tcp.tcp is None:
        return False
    route = entry.route
    forward = entry.forward
    default = Route(route.name, RouteMatch(), Forward(forward.clusters, retry=forward.retry))
    filters = tuple(each for each in route.filters if not isinstance(each, Tracing))
    if attrs.evolve(route, filters=filters, upgrades=(), operation="") != default:
        return False
    name = without_rollout(forward.clusters[0].cluster)
    cluster = find_cluster(name)
    # The chain of a service has the name of its cluster, also if ``tcp`` rules change the destination.
    if cluster is None or (name != tcp.name and tcp.tcp.clusters != ((name, 1),)):
        return False
    return not cluster.http2 and (cluster.client_protocol or not cluster.service)
