"""Selects the filter chain of a new connection, serves the connection on it, and drains removed chains.

An outbound connection has an original destination; the listener for this address serves it (``select_listener``,
which ``meshd explain`` calls too), and all policies and logs use this address. The original destination of an inbound
connection is a port of this machine. A connection that a client opened to the proxy itself stays with the listener
that accepted it.

Steps: read the first bytes if they matter (``inspector.py``) -> filter chain -> TLS with the current certificates ->
connection filters. Connections that fail one of these steps are refused here. If a client is silent, its server may
speak first: see ``greetings.py``.

A chain is identified by its name and its kind (its TLS settings, and TCP or HTTP), because several chains of a port
share a name. For example, when mutual TLS becomes mandatory, the plaintext chain disappears, and its connections must
end.

When a removed chain drains, an HTTP connection may send one more request, as in Envoy; the response announces the end
of the connection. So no connection closes while a request is on its way. At the end of the drain time, idle HTTP
connections are closed and TCP connections are reset. A request whose head is still incomplete is not served.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable
from functools import partial
from typing import Final, cast

import attrs
import trio

from meshd.errors import ConfigError, ConnectionLost, IdentityError, ProtocolError, TlsFault
from meshd.net.abc import Connection, RedirectedConnection
from meshd.net.address import Address
from meshd.net.http.handler import IDLE_GRACE, Drain
from meshd.net.http.headers import RequestHead, ResponseHead
from meshd.net.http.limits import HttpLimits
from meshd.net.http.server import serve_connection
from meshd.net.owners import report_bug
from meshd.net.sniffing import (
    HTTP11,
    OPAQUE,
    UNFINISHED,
    SniffResult,
)
from meshd.net.tcp import SocketConnection
from meshd.net.timers import Timers
from meshd.net.tls.connection import refuse_protocols
from meshd.protocol.snapshot.addresses import VIRTUAL_IPV6_PREFIX, from_virtual_ipv6
from meshd.protocol.snapshot.chains import ConnectionProperties, request_filters, select_chain
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, HttpManager, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import (
    HTTP1_OFFER,
    PASSTHROUGH,
    PASSTHROUGH_CHAIN,
    UNREAD_HTTP_OFFER,
    VIRTUAL_INBOUND,
    VIRTUAL_OUTBOUND,
)
from meshd.protocol.snapshot.tracing import Tracing
from meshd.proxy.addresses import OwnConnections
from meshd.proxy.config import CompiledFilterChain, CompiledListener, CompiledSnapshot
from meshd.proxy.downstream.context import AdmittedConnection, DownstreamContext
from meshd.proxy.downstream.http import HttpConnection
from meshd.proxy.downstream.inspector import (
    ListenerConnection,
    call_path,
    closed_without_data,
    inspect_until,
    sends_request,
    sends_within,
    sniff,
    sniff_timeout,
)
from meshd.proxy.downstream.speakers import Speaker
from meshd.proxy.downstream.tcp import TcpConnection
from meshd.proxy.http.replies import from_error, render
from meshd.proxy.tls.provider import has_no_common_alpn
from meshd.proxy.upstream.inbound import SOURCE_IPV4, SOURCE_IPV6
from meshd.proxy.upstream.views import forget_client
from meshd.request.exchange import (
    ConnectionFilter,
    ConnectionInfo,
    Denial,
    WaitingConnectionFilter,
    is_async_filter,
    namespace_of,
)

_log = logging.getLogger(__name__)


_CAPTURING_LISTENERS: Final = frozenset({VIRTUAL_INBOUND, VIRTUAL_OUTBOUND})


MAX_REMEMBERED_PROTOCOLS: Final = 4
"""The selection of a chain is not remembered for a client that offers more, because its list may have 16 KiB."""


def match_listener(
    connection: Connection, bound: Address, config: CompiledSnapshot, listener: CompiledListener
) -> ListenerConnection:
    """The listener of a new connection. For captured ones, ``local`` becomes the original destination.

    Args:
        connection: The accepted connection.
        bound: The address that accepted it.
        config: The current configuration.
        listener: The listener that is bound to this address.
    """
    bound_listener = listener.listener
    captures = bound_listener.name in _CAPTURING_LISTENERS or listener.explicit
    destination = _destination(connection) if captures else connection.local
    # Without capture, the destination is the port of the proxy. TPROXY does not change the destination.
    if not captures or destination.port == bound.port:
        port = bound_listener.default_destination_port or bound_listener.port
        return ListenerConnection(listener, port, inspects=listener.inspects)
    connection.local = destination
    if bound_listener.name != VIRTUAL_INBOUND:
        listener = config.listener_for(destination) or listener
    return ListenerConnection(
        listener, destination.port, inspects=listener.inspects_at(destination.port), captured=True
    )


def is_connection_loop(connection: Connection, matched: ListenerConnection, own_connections: OwnConnections) -> bool:
    """Whether this proxy itself made a captured connection, which would cause an endless loop.

    A service may call itself. Istio's rules redirect such a call to the outbound side, and then to the inbound side
    at the machine's own address (``ISTIO_IN_REDIRECT``). The connection after that has another source address.
    """
    to_itself = connection.peer.host == connection.local.host not in {SOURCE_IPV4, SOURCE_IPV6}
    if to_itself and matched.listener.listener.name == VIRTUAL_INBOUND:
        return False
    return own_connections.is_loop(connection.peer, connection.local)


def _destination(connection: Connection) -> Address:
    # The check of a protocol is slow, so the usual class comes first.
    found = (
        connection.original_destination() if isinstance(connection, (SocketConnection, RedirectedConnection)) else None
    )
    if found is not None and found.host.startswith(VIRTUAL_IPV6_PREFIX):
        return Address(from_virtual_ipv6(found.host), found.port)
    return found or connection.local


# Selects the filter chain for a new connection.

LOOP_REASON: Final = "the proxy captures its own connections: run it as the user in `meshd capture install --proxy-uid`"


# The classes for one connection do not use attrs, whose methods are not compiled.


class NewConnection:
    """A new connection.

    Args:
        connection: The connection.
        listener: The name of the listener that accepted it.
        bound: The address that accepted it.
        direct: The address of the load balancer, when it opened the connection for a client.
    """

    __slots__ = ("bound", "connection", "direct", "listener")

    def __init__(self, connection: Connection, listener: str, bound: Address, direct: Address | None) -> None:
        self.connection: Final = connection
        self.listener: Final = listener
        self.bound: Final = bound
        self.direct: Final = direct


class FilterChainConnection:
    """A connection after its TLS handshake, with its filter chain."""

    __slots__ = ("chain", "config", "connection", "info", "tcp")

    def __init__(
        self, connection: Connection, info: ConnectionInfo, chain: CompiledFilterChain, config: CompiledSnapshot
    ) -> None:
        self.connection: Final = connection
        self.info: Final = info
        self.chain: Final = chain
        self.config: Final = config
        self.tcp: TcpConnection | None = None
        """Set if the proxy has already connected to the server, or must check the first line."""


async def read_proxy_protocol(context: DownstreamContext, accepted: NewConnection) -> str | None:
    """Read the PROXY protocol header.

    Returns the source of the connection (see ``ConnectionsByClient``), or None when refused.
    """
    # Loaded here because few listeners use the PROXY protocol.
    from meshd.net.proxy_protocol import read_header
    from meshd.policy.cidr import compile_blocks

    connection = accepted.connection
    limits = context.deps.limits
    listener = context.active_config.current.listeners.get(accepted.listener)
    optional = listener is not None and listener.listener.proxy_protocol_optional
    timeout = (listener is not None and listener.listener.detection_timeout) or limits.sniff_timeout
    header, reason = None, f"no PROXY protocol header within {timeout:g} s"
    with trio.move_on_after(timeout):
        try:
            header = await read_header(connection, limits.max_proxy_header, optional=optional)
        except (ConnectionLost, ProtocolError) as error:
            reason = str(error)
    if header is None:
        context.refuse(connection, accepted.listener, "proxy_protocol", reason)
        return None
    client, senders = connection.peer, None if listener is None else listener.listener.proxy_senders
    if header.source is not None and header.destination is not None:
        if senders is None or compile_blocks(senders)(client.host):
            connection.peer, connection.local = header.source, header.destination
        # Without a list of load balancers, all their clients would share the limit of one address.
        client = connection.peer if senders else header.source
    source = context.admission.sources.enter(client.host)
    if source is None:
        context.refuse(connection, accepted.listener, "source_limit", "this client has too many connections")
    return source


async def choose_chain(
    context: DownstreamContext, accepted: NewConnection, config: CompiledSnapshot
) -> FilterChainConnection | None:
    """The filter chain of a connection after its handshake.

    None when it was refused, or its listener no longer exists.
    """
    connection, name = accepted.connection, accepted.listener
    listener = config.listeners.get(name)
    if listener is None:
        return None
    keepalive = listener.listener.keepalive
    if keepalive is not None and isinstance(connection, SocketConnection):
        connection.keep_alive(*keepalive)
    matched = match_listener(connection, accepted.bound, config, listener)
    if matched.captured and is_connection_loop(connection, matched, context.deps.own_connections):
        context.refuse(connection, name, "loop", LOOP_REASON)
        return None
    sniffed = await sniff(context, connection, matched) if matched.inspects else OPAQUE
    if sniffed is None:
        return await _choose_for_silent_client(context, accepted, config, matched)
    return await _enter_chain(context, accepted, config, matched, sniffed)


async def _enter_chain(
    context: DownstreamContext,
    accepted: NewConnection,
    config: CompiledSnapshot,
    matched: ListenerConnection,
    sniffed: SniffResult,
) -> FilterChainConnection | None:
    connection, name = accepted.connection, accepted.listener
    if context.deps.speakers.paths and sniffed.hello is not None:
        path = call_path(connection, matched)
        if path.caller and path in context.deps.speakers.paths:
            context.deps.speakers.note(path, Speaker.TLS_CLIENT, config.now())
    if matched.listener.partial and sniffed.server_name:
        matched = _with_server_name(context, config, matched, sniffed.server_name)
    found = _select_chain(matched, connection.local.host, sniffed)
    if found is None:
        if not closed_without_data(connection):
            # Loaded here because most proxies refuse no connection.
            from meshd.proxy.downstream.reasons import STRICT_REASON, no_chain_reason

            properties = _connection_properties(matched, connection.local.host, sniffed)
            reason = no_chain_reason(matched.listener.listener, properties)
            if STRICT_REASON in reason:
                context.refused_callers.add(connection.peer.host, matched.port)
            context.refuse(connection, name, "no_filter_chain", reason)
        return None
    chain = matched.listener.chains_by_id[id(found)]
    if found.tls is not None:
        secured = await _handshake(context, accepted, chain, sniffed, matched.port)
        if secured is None:
            return None
        connection = secured
    is_undecided = sniffed is UNFINISHED
    if found.tcp is not None and found.tls is not None and (filtered := _filtered_chain(matched, connection, sniffed)):
        is_undecided = True
        if await sends_request(connection):
            chain = matched.listener.chains_by_id[id(filtered)]
    info = _connection_info(matched, chain, connection, sniffed.server_name, accepted.direct)
    denial = await find_denial(chain, info, config) if chain.filters else None
    if denial is not None:
        context.refuse(connection, name, "denied", denial, info)
        return None
    chosen = FilterChainConnection(connection, info, chain, config)
    if is_undecided and chain.tcp is not None:
        chosen.tcp = TcpConnection(info, connection, config, chain)
        chosen.tcp.checks_first_line = True
    return chosen


async def _choose_for_silent_client(
    context: DownstreamContext, accepted: NewConnection, config: CompiledSnapshot, matched: ListenerConnection
) -> FilterChainConnection | None:
    connection = accepted.connection
    found = _select_chain(matched, connection.local.host, OPAQUE)
    if matched.port in matched.listener.server_first:
        context.deps.speakers.note(call_path(connection, matched), Speaker.SERVER, config.now())
        return await _enter_chain(context, accepted, config, matched, OPAQUE)
    if found is not None and found.tcp is not None and found.tls is None:
        chain = matched.listener.chains_by_id[id(found)]
        info = _connection_info(matched, chain, connection, "", accepted.direct)
        denial = await find_denial(chain, info, config)
        if denial is None:
            return await _probe(context, accepted, matched, FilterChainConnection(connection, info, chain, config))
        if not await sends_within(connection, matched.sniff_deadline - config.now()):
            context.refuse(connection, accepted.listener, "denied", denial, info)
            return None
    sniffed = await inspect_until(connection, matched, matched.sniff_deadline)
    return await _enter_chain(context, accepted, config, matched, sniffed)


async def _probe(
    context: DownstreamContext, accepted: NewConnection, matched: ListenerConnection, opaque: FilterChainConnection
) -> FilterChainConnection | None:
    """Connect to the server of the TCP chain. The side that sends first decides whether the connection stays there."""
    # Loaded here because most clients send at once.
    from meshd.proxy.downstream.greetings import GreetingProbe, ServerState

    connection, config, speakers = accepted.connection, opaque.config, context.deps.speakers
    tcp = TcpConnection(opaque.info, connection, config, opaque.chain)
    probe, path = GreetingProbe(connection, tcp), call_path(connection, matched)
    sniffed = HTTP11
    try:
        await probe.run(-math.inf if speakers.find(path, config.now()) is Speaker.SERVER else matched.sniff_deadline)
        if probe.has_client_sent:
            sniffed = await inspect_until(connection, matched, config.now() + sniff_timeout(context, matched))
            is_usable = probe.server is not ServerState.UNREACHABLE and context.active_config.current is config
            tcp.checks_first_line = sniffed is UNFINISHED
            is_tcp = is_usable and (sniffed is OPAQUE or sniffed is UNFINISHED)
        else:
            is_tcp = probe.server is not ServerState.SENT_HTTP
    except BaseException:
        tcp.discard()
        raise
    if is_tcp:
        if probe.server is ServerState.GREETED:
            speakers.note(path, Speaker.SERVER, config.now())
        opaque.tcp = tcp
        return opaque
    tcp.discard()
    if sniffed.hello is None and sniffed.application_protocols:
        speakers.note(path, Speaker.HTTP_CLIENT, config.now())
    # The client may have waited for days, and must get the present policies.
    config = context.active_config.current
    listener = config.listeners.get(accepted.listener)
    if listener is None:
        return None
    matched = match_listener(connection, accepted.bound, config, listener)
    return await _enter_chain(context, accepted, config, matched, sniffed)


def _connection_properties(matched: ListenerConnection, host: str, sniffed: SniffResult) -> ConnectionProperties:
    return ConnectionProperties(
        destination_port=matched.port,
        destination_ip=host,
        server_name=sniffed.server_name,
        transport_protocol=sniffed.transport_protocol,
        application_protocols=sniffed.application_protocols,
    )


def _select_chain(matched: ListenerConnection, host: str, sniffed: SniffResult) -> FilterChain | None:
    """The filter chain for a connection to this address.

    The selection looks at all chains, and a gateway may have thousands. So the listener remembers some results.
    """
    listener, selected = matched.listener.listener, matched.listener.selected
    key = (matched.port, host, sniffed.server_name, sniffed.transport_protocol, sniffed.application_protocols)
    found = selected.get(key)
    if found is None:
        found = select_chain(listener, _connection_properties(matched, host, sniffed))
        if found is not None and len(sniffed.application_protocols) <= MAX_REMEMBERED_PROTOCOLS:
            # Clients choose the keys, so their number is limited by the size of the configuration.
            if len(selected) >= 16 + 4 * len(listener.chains):
                selected.clear()
            selected[key] = found
    if sniffed.is_http10 and found is not None:
        return _chain_for_http10(listener, _connection_properties(matched, host, sniffed), found)
    return found


def _with_server_name(
    context: DownstreamContext, config: CompiledSnapshot, matched: ListenerConnection, server_name: str
) -> ListenerConnection:
    """Load the filter chains for a server name from the packs of a configuration."""
    if context.active_config.current is not config:
        # The connection would drain if the newer configuration lacked its filter chain.
        context.active_config.current.with_server_name(matched.listener, server_name)
    listener = config.with_server_name(matched.listener, server_name)
    return ListenerConnection(listener, matched.port, inspects=matched.inspects, captured=matched.captured)


async def find_denial(chain: CompiledFilterChain, info: ConnectionInfo, config: CompiledSnapshot) -> Denial | None:
    """Run the connection filters of a chain."""
    for item in chain.filters:
        if is_async_filter(item):
            denial = await cast("WaitingConnectionFilter", item)(info, partial(config.send_subrequest, config, info))
        else:
            denial = cast("ConnectionFilter", item).accept(info)
        if denial is not None:
            return denial
    return None


def _chain_for_http10(listener: Listener, properties: ConnectionProperties, found: FilterChain) -> FilterChain:
    """HTTP/1.0 on a port that is not declared as HTTP is forwarded as TCP (Istio).

    This does not apply when filters protect the requests, because only authorization policies also work for TCP.
    """
    http = found.http
    if http is None or http.accept_http_10 or not found.match.application_protocols:
        return found
    if request_filters(http):
        return found
    other = select_chain(listener, attrs.evolve(properties, application_protocols=()))
    return other if other is not None and other.tcp is not None and other.tcp.leads_to_services else found


def _filtered_chain(matched: ListenerConnection, connection: Connection, sniffed: SniffResult) -> FilterChain | None:
    """The HTTP chain beside the TCP chain of a mutual TLS connection, if it has filters that TCP would skip.

    The sidecar of a caller does not know these filters, and forwards HTTP/1.0 as TCP.
    """
    if matched.listener.listener.direction is not Direction.INBOUND or matched.port in matched.listener.server_first:
        return None
    found = _select_chain(matched, connection.local.host, SniffResult(sniffed.hello, HTTP1_OFFER))
    if found is None or found.http is None or found.tls is None or not found.tls.of_the_mesh:
        return None
    return None if all(isinstance(each, Tracing) for each in request_filters(found.http)) else found


async def _handshake(
    context: DownstreamContext, accepted: NewConnection, chain: CompiledFilterChain, sniffed: SniffResult, port: int
) -> Connection | None:
    """The TLS handshake. None when it failed; the client then got a TLS alert."""
    connection, tls = accepted.connection, chain.chain.tls
    assert tls is not None
    timeout = context.deps.limits.handshake_timeout
    # A timer costs much less than a cancel scope.
    timer = context.deps.timers.after(timeout, connection.close, connection)
    fault: TlsFault | None = TlsFault.ALPN
    try:
        if not has_no_common_alpn(tls, sniffed.application_protocols):
            return await context.deps.tls.accept(connection, tls, sniffed.server_name)
        reason = f"the client offers none of the protocols {', '.join(tls.alpn)} (ALPN)"
        await refuse_protocols(connection)
    except (IdentityError, ConfigError, ConnectionLost, ProtocolError) as error:
        reason, fault = str(error), error.tls_fault
    except trio.ClosedResourceError:
        reason, fault = f"the TLS handshake did not finish within {timeout:g} s", None
    finally:
        timer.cancel()
    from meshd.proxy.downstream.reasons import STRICT_REASON, handshake_reason

    reason = handshake_reason(reason, fault, chain.chain, port)
    if STRICT_REASON in reason:
        context.refused_callers.add(connection.peer.host, port)
    context.refuse(connection, accepted.listener, "tls_handshake", reason)
    return None


def _connection_info(
    matched: ListenerConnection,
    chain: CompiledFilterChain,
    connection: Connection,
    server_name: str,
    direct: Address | None,
) -> ConnectionInfo:
    listener = matched.listener.listener
    tls = connection.tls
    principal = tls.peer_uri.removeprefix("spiffe://") if tls is not None else ""
    return ConnectionInfo(
        direction=listener.direction,
        peer=connection.peer,
        local=connection.local,
        destination_port=matched.port,
        captured=matched.captured,
        direct=direct,
        principal=principal,
        namespace=namespace_of(principal),
        server_name=server_name,
        tls=tls is not None,
        mtls=tls is not None and bool(tls.peer_certificate),
        listener=listener.name,
        chain=chain.chain.kind,
        handshake=tls,
    )


class FilterChainConnections:
    """The state that the connections of one chain share. Created by the acceptor for the first one.

    Args:
        listener: The name of the listener.
        chain: The filter chain.
        captured: The connections were captured, and this listener is not the one of the acceptor.
    """

    def __init__(self, listener: str, chain: FilterChain, *, captured: bool = False) -> None:
        self.listener = listener
        self.chain = chain
        self.captured = captured
        self.drain = Drain()
        """The drain of its HTTP connections."""
        self.tcp_scopes: set[trio.CancelScope] = set()
        self.deadline = math.inf
        """When its TCP connections end."""
        self.config: CompiledSnapshot | None = None
        """The last configuration that has this chain, if there was a change since the first connection."""
        self.on_change: set[Callable[[], None]] = set()
        """Called with each new configuration."""
        self._limits: tuple[HttpManager, HttpLimits] | None = None

    def limits(self, settings: HttpManager, limits: HttpLimits) -> HttpLimits:
        """The limits of the process, combined with the present settings of this chain."""
        if self._limits is None or self._limits[0] is not settings:
            self._limits = (settings, _combine_limits(settings, limits))
        return self._limits[1]

    def last_config(self) -> CompiledSnapshot | None:
        return self.config

    def is_configured(self, listener: CompiledListener | None) -> bool:
        """Whether a configuration still has this chain."""
        if listener is None or listener.listener.name != self.listener:
            return False
        present = listener.chains.get(self.chain.kind)
        return present is not None and present.chain.tls == self.chain.tls

    def outlives_listener(self, config: CompiledSnapshot) -> bool:
        """Whether this chain of a port has connections to unknown hosts, which a configuration still allows.

        The chain goes with the last service of its port, and these connections have nothing to do with that service.
        """
        outbound = config.listeners.get(VIRTUAL_OUTBOUND)
        fallback = outbound.listener.default_chain if outbound is not None else None
        if not (self.captured and self.listener.startswith("0.0.0.0_")) or fallback is None or fallback.tcp is None:
            return False
        if self.chain.http is not None:
            return fallback.tcp.clusters == ((PASSTHROUGH, 1),)
        return self.chain.name == PASSTHROUGH_CHAIN and self.chain.tcp == fallback.tcp

    def end_by(self, timers: Timers, deadline: float) -> None:
        """End the connections by ``deadline`` (trio's clock). Running HTTP exchanges may finish."""
        timers.at(deadline - IDLE_GRACE, self.drain.begin)
        timers.at(deadline + IDLE_GRACE, self.drain.expire)
        self.deadline = deadline
        for scope in self.tcp_scopes:
            scope.deadline = min(scope.deadline, deadline)


class ActiveFilterChains:
    """The chains of one acceptor that have had connections."""

    def __init__(self, drain: Drain) -> None:
        """``drain``: the drain of the acceptor. When it begins, all chains drain."""
        self._drain = drain
        # The chains are also kept by the identity of the snapshot's chain, because the hash of TLS settings is slow. An
        # entry there contains this chain, so that no other object gets its identity.
        self._chains: dict[tuple[str, str, DownstreamTls | None], FilterChainConnections] = {}
        self._by_identity: dict[tuple[str, int], tuple[FilterChain, FilterChainConnections]] = {}
        self._outliving: list[FilterChainConnections] = []

    def of(self, listener: str, chain: FilterChain, *, captured: bool = False) -> FilterChainConnections:
        """The shared state for a new connection of this chain."""
        captured_listener = listener if captured else ""
        entry = self._by_identity.get((captured_listener, id(chain)))
        if entry is not None:
            return entry[1]
        key = (captured_listener, chain.kind, chain.tls)
        connections = self._chains.get(key)
        if connections is None:
            connections = self._chains[key] = FilterChainConnections(listener, chain, captured=captured)
            connections.drain.follow(self._drain)
        self._by_identity[captured_listener, id(chain)] = (chain, connections)
        return connections

    def captured(self) -> list[tuple[str, FilterChain]]:
        """The chains that have captured connections now, each with the name of its listener."""
        used = (each for each in self._chains.values() if each.tcp_scopes or each.drain.connections)
        return [(each.listener, each.chain) for each in used if each.captured]

    def adopt(self, config: CompiledSnapshot, listener_name: str, timers: Timers, deadline: float) -> None:
        """Apply a new configuration: end the connections of chains that it no longer has.

        Args:
            config: The new configuration.
            listener_name: The name of the acceptor's listener.
            timers: Runs functions later.
            deadline: The end of the drain on trio's clock.
        """
        self._by_identity.clear()
        removed, self._outliving = self._outliving, []
        for key, connections in list(self._chains.items()):
            for callback in connections.on_change:
                callback()
            listener = config.listeners.get(connections.listener if connections.captured else listener_name)
            if connections.is_configured(listener):
                connections.config = config
            else:
                removed.append(self._chains.pop(key))
        for connections in removed:
            if (connections.tcp_scopes or connections.drain.connections) and connections.outlives_listener(config):
                # Further requests would get old routes, so an HTTP connection ends after its running ones.
                timers.at(deadline - IDLE_GRACE, connections.drain.begin)
                self._outliving.append(connections)
            else:
                self._drain.forget(connections.drain)
                connections.end_by(timers, deadline)


# Serves a connection on its filter chain, as HTTP or TCP, until it ends or must end.


async def serve_opaque(connection: TcpConnection, chain_connections: FilterChainConnections) -> None:
    """Forward bytes until the connection ends, or its filter chain no longer exists."""
    with trio.CancelScope(deadline=chain_connections.deadline) as scope:
        chain_connections.tcp_scopes.add(scope)
        connection.scope = scope
        try:
            await connection.run()
        finally:
            chain_connections.tcp_scopes.discard(scope)


async def _continue_as_tcp(
    context: DownstreamContext,
    http: HttpConnection,
    chain_connections: FilterChainConnections,
    data: bytes,
    request: RequestHead | None,
) -> bool:
    """See ``Takeover``, and ``detection.py`` for the conditions. The connection ends when they no longer hold."""
    # Loaded here because most clients send usual requests.
    from meshd.proxy.downstream.detection import find_tcp_chain
    from meshd.proxy.downstream.refusals import read_request_line

    active, info = context.active_config, http.info
    config, authority = active.current, (request or read_request_line(data)).authority
    chain = find_tcp_chain(config, info, authority)
    if chain is None or chain_connections.drain.expired or not context.deps.http_limits.underscores:
        return False
    info = attrs.evolve(info, chain=chain.chain.kind)
    # With HTTP, a client that is denied gets a response.
    if await find_denial(chain, info, config) is not None:
        return False
    scope = trio.CancelScope()

    def check() -> None:
        if find_tcp_chain(active.current, http.info, authority) is None:
            scope.cancel()

    if active.current is not config:
        check()
    tcp = TcpConnection(info, http.connection, config, chain)
    if active.overload.refuses(tcp.destination(), info.listener):
        return False
    http.connection.unread(data)
    tcp.alpn = UNREAD_HTTP_OFFER
    chain_connections.on_change.add(check)
    context.admitted[http.connection] = AdmittedConnection(http.connection, info, chain.chain.filters, tcp)
    try:
        with scope:
            await serve_opaque(tcp, chain_connections)
    finally:
        context.admitted.pop(http.connection, None)
        chain_connections.on_change.discard(check)
    return True


async def serve_http(
    context: DownstreamContext,
    http: HttpConnection,
    settings: HttpManager,
    listener: str,
    chain_connections: FilterChainConnections,
) -> None:
    """Serve requests. At the end of the chain, or at its maximum age, the connection ends after the current one."""
    info, counters, deps = http.info, context.counters, context.deps
    untrusted = info.direction is Direction.GATEWAY

    def protocol_error(connection: Connection, error: ProtocolError) -> tuple[ResponseHead, bytes]:
        counters.invalid_requests.labels(info.listener).inc()
        deps.log_limit.log(
            _log,
            logging.INFO,
            "broken request",
            kind={"listener": info.listener},
            extra={"peer": str(connection.peer), "reason": str(error)},
        )
        reply = from_error(error)
        head, body = render(reply, grpc=False, untrusted=untrusted)
        # Loaded here because most clients send valid requests.
        from meshd.proxy.downstream.refusals import record_request

        pages = http.error_pages
        if pages is not None:
            body = pages.for_invalid_head(error.begun, info.server_name, head) or body
        record_request(info, context.active_config.current, error, reply, head)
        return head, body

    is_detected = bool(chain_connections.chain.match.application_protocols) and not (
        untrusted or settings.route_by_port
    )
    chain_age = None if settings.limits is None else settings.limits.connection_age
    age = deps.limits.connection_age if chain_age is None else chain_age
    maximum_age = _MaximumAge(context, listener, chain_connections.drain, age) if age else None
    try:
        await serve_connection(
            http.connection,
            http.handle,
            timers=deps.timers,
            limits=chain_connections.limits(settings, deps.http_limits),
            accept_http_10=True,
            upgrades=bool(settings.upgrades),
            any_upgrade=True,
            takeover=partial(_continue_as_tcp, context, http, chain_connections) if is_detected else None,
            window_budget=deps.window_budget,
            drain=chain_connections.drain if maximum_age is None else maximum_age.drain,
            idle_grace=IDLE_GRACE,
            is_proxy=http.is_proxy,
            header_watch=http.header_watch,
            on_protocol_error=protocol_error,
            on_bug=report_bug,
        )
    finally:
        if maximum_age is not None:
            maximum_age.cancel()
        _close_proxy_protocol_connections(context.active_config.current, info)
        if context.active_config.logins.by_connection:
            context.active_config.logins.disconnect(info)


class _MaximumAge:
    """The drain of one connection: it begins with the drain of its chain, or at the maximum age."""

    def __init__(self, context: DownstreamContext, listener: str, chain: Drain, age: float) -> None:
        deps = context.deps
        self.drain = Drain()
        self.drain.follow(chain)
        self._chain = chain
        self._counter = context.counters.aged.labels(listener)
        # A random part spreads the reconnects of connections that were opened at the same time.
        self._timer = deps.timers.after(age * (0.9 + 0.2 * deps.rng.random()), self._reached)

    def _reached(self) -> None:
        self._counter.inc()
        self.drain.begin()

    def cancel(self) -> None:
        """The connection has ended."""
        self._timer.cancel()
        self._chain.forget(self.drain)


def _close_proxy_protocol_connections(config: CompiledSnapshot, info: ConnectionInfo) -> None:
    """The client has disconnected: close the upstream connections that were opened in its name."""
    if config.sends_proxy_protocol:
        for upstream in config.upstreams.values():
            if upstream.cluster.proxy_protocol:
                forget_client(upstream, info)


def _combine_limits(http: HttpManager, limits: HttpLimits) -> HttpLimits:
    combined = attrs.evolve(
        limits,
        idle_timeout=min(http.idle_timeout or math.inf, limits.idle_timeout or math.inf),
        header_timeout=http.request_headers_timeout or limits.header_timeout,
        # In Istio, 0 means "off". The limit of the process then still ends inactive streams.
        stream_idle_timeout=http.stream_idle_timeout or limits.stream_idle_timeout,
    )
    configured = {} if http.limits is None else attrs.asdict(http.limits)
    overrides = {name: value for name, value in configured.items() if value is not None}
    overrides.pop("connection_age", None)
    if "max_head" in overrides:
        # Envoy limits only the whole head.
        overrides["max_uri"] = overrides["max_head"]
    for name in ("idle_timeout", "header_timeout"):
        if overrides.get(name) == 0:
            overrides[name] = math.inf
    if http.request_timeout:
        overrides["header_timeout"] = min(
            overrides.get("header_timeout", combined.header_timeout), http.request_timeout
        )
    return attrs.evolve(combined, **overrides)
