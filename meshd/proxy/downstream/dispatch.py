"""Selects the filter chain of a new connection.

``choose_chain`` has these steps. A connection that fails one of them is refused here.

1. ``match_listener`` finds the listener. For a captured outbound connection, this is the one for its original
   destination, and all policies and logs use that address. The original destination of an inbound connection is a port
   of this machine. A connection that a client opened to the proxy itself stays with the listener that accepted it.
   At an outbound port, its user must be allowed (``users.py``).
2. ``sniff`` peeks at the first bytes, if they matter (``inspector.py``).
3. ``_accept_on_chain`` selects the filter chain, makes the TLS handshake, and runs the connection filters.

Three kinds of connections take another way:

- A silent client may use a server-first protocol (``server_first.py``): see ``_choose_for_silent_client``.
- A further stream of a reusable connection (``reuse.py``) needs no handshake: see ``_accept_stream``.
- A sidecar of the same process offers its handshake instead of sending it (``net/local/tls.py``): see ``_read_offer``.
"""

from __future__ import annotations

import math
from functools import partial
from typing import Any, Final, cast

import attrs
import trio

from meshd.errors import ConfigError, ConnectionLost, IdentityError, ProtocolError, TlsFault
from meshd.net.abc import Connection, RedirectedConnection
from meshd.net.address import Address, is_local_client
from meshd.net.proxy_protocol import read_header
from meshd.net.sniffing import (
    HTTP2,
    HTTP10,
    HTTP11,
    OPAQUE,
    UNFINISHED,
    SniffResult,
)
from meshd.net.tcp import SocketConnection, is_local
from meshd.net.tls.connection import refuse_protocols
from meshd.policy.cidr import compile_blocks
from meshd.protocol.snapshot.addresses import VIRTUAL_IPV6_PREFIX, from_virtual_ipv6
from meshd.protocol.snapshot.chains import (
    ConnectionProperties,
    protects_only_requests,
    request_filters,
    select_chain,
    sets_request_headers,
)
from meshd.protocol.snapshot.instances import local_server_name
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import (
    H2_OFFER,
    HTTP1_OFFER,
    PROOF_ALPN,
    REMOTE_ALPN,
    REUSE_ALPN,
    VIRTUAL_INBOUND,
    VIRTUAL_OUTBOUND,
    is_intercept_certificate,
)
from meshd.protocol.snapshot.tracing import Tracing
from meshd.proxy.addresses import OwnConnections
from meshd.proxy.config import CompiledFilterChain, CompiledListener, CompiledSnapshot
from meshd.proxy.confirmation import CONFIRMATION_ALPN, announce_confirmation
from meshd.proxy.downstream.context import DownstreamContext, log_refused
from meshd.proxy.downstream.forgery import ForgeryCheck, has_reserved_header
from meshd.proxy.downstream.greetings import GreetingProbe, ServerState
from meshd.proxy.downstream.inspector import (
    ListenerConnection,
    call_path,
    closed_without_data,
    inspect_until,
    peek_nowait,
    sends_within,
    sniff,
    sniff_request,
    sniff_timeout,
)
from meshd.proxy.downstream.reasons import handshake_reason, no_chain_reason
from meshd.proxy.downstream.reuse import ReuseSession
from meshd.proxy.downstream.server_first import CallPath, FirstSender
from meshd.proxy.downstream.tcp import TcpConnection
from meshd.proxy.runtime import Runtime
from meshd.proxy.tls.provider import has_no_common_alpn, has_operator_trust
from meshd.proxy.upstream.inbound import SOURCE_IPV4, SOURCE_IPV6
from meshd.request.exchange import (
    ConnectionFilter,
    ConnectionInfo,
    Denial,
    WaitingConnectionFilter,
    is_async_filter,
    namespace_of,
)

_CAPTURING_LISTENERS: Final = frozenset({VIRTUAL_INBOUND, VIRTUAL_OUTBOUND})
LOOP_REASON: Final = "the proxy captures its own connections: run it as the user in `meshd capture install --proxy-uid`"
RELAYED_REASON: Final = (
    "a tunnel carries only mutual TLS of the mesh, and this port has none: check its PeerAuthentication"
)
REFUSAL_TIMEOUT: Final = 1.0
"""Seconds in which a refused user can read the reason."""
_FORBIDDEN: Final = (
    b"HTTP/1.1 403 Forbidden\r\ncontent-type: text/plain\r\nconnection: close\r\ncontent-length: %d\r\n\r\n%b"
)
MAX_REMEMBERED_PROTOCOLS: Final = 4
"""The selection of a chain is not remembered for a client that offers more, because its list may have 16 KiB."""


# The classes for one connection do not use attrs, whose methods are not compiled.


class NewConnection:
    """A new connection.

    Args:
        connection: The connection.
        listener: The name of the listener that accepted it.
        bound: The address that accepted it.
        tunnel_host: The host that the client has named with CONNECT, or "".
    """

    __slots__ = ("bound", "connection", "is_relayed", "listener", "load_balancer", "session", "tunnel_host")

    def __init__(self, connection: Connection, listener: str, bound: Address, tunnel_host: str = "") -> None:
        self.connection: Final = connection
        self.listener: Final = listener
        self.bound: Final = bound
        self.tunnel_host: Final = tunnel_host
        self.is_relayed = False
        """Whether it comes through the tunnel to a gateway, where anybody can connect."""
        self.load_balancer: Address | None = None
        """The address of the load balancer, when it opened the connection for a client."""
        self.session: ReuseSession | None = None
        """Set by the handshake if the connection can carry further streams."""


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
        """The relay of a TCP chain, if selecting the chain has given it settings or a connection to the server."""

    def create_tcp(self, runtime: Runtime) -> TcpConnection:
        """A new relay for this connection."""
        return TcpConnection(self.info, self.connection, runtime, self.config, self.chain)


async def choose_chain(
    context: DownstreamContext, accepted: NewConnection, config: CompiledSnapshot
) -> FilterChainConnection | None:
    """The filter chain of a connection after its handshake.

    None when it was refused, or its listener no longer exists.
    """
    connection = accepted.connection
    name = accepted.listener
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
    users = context.deps.outbound_users
    if users is not None and not matched.captured and listener.listener.direction is Direction.OUTBOUND:
        owner = users.find_owner(connection.peer, connection.local)
        if not users.is_allowed_nowait(owner, context.runtime.now()):
            refusal = await users.check(connection.peer, connection.local, owner)
            if refusal is not None:
                await _refuse_user(context, accepted, refusal.client, refusal.reason)
                return None
    if accepted.session is not None:
        return await _accept_stream(context, accepted, config, matched, accepted.session)
    sniffed = _read_offer(connection, matched) if matched.inspects else OPAQUE
    if sniffed is None:
        sniffed = await sniff(context, connection, matched)
    if sniffed is None:
        return await _choose_for_silent_client(context, accepted, config, matched)
    return await _accept_on_chain(context, accepted, config, matched, sniffed)


async def _refuse_user(context: DownstreamContext, accepted: NewConnection, client: str, reason: str) -> None:
    """A client with HTTP/1 gets the reason, because it may not be able to read the log."""
    connection = accepted.connection
    is_http1 = await sniff_request(connection) in (HTTP10, HTTP11)
    if closed_without_data(connection):
        # Scripts connect in this way to wait for a port.
        return
    context.refused_callers.add_local(client, reason)
    if not is_http1:
        context.refuse(connection, accepted.listener, "user", reason)
        return
    context.counters.refused.labels(accepted.listener, "user").inc()
    context.log_refusal(connection, accepted.listener, "user", reason)
    body = f"{reason}\n".encode()
    with trio.move_on_after(REFUSAL_TIMEOUT):
        await connection.send(_FORBIDDEN % (len(body), body))
        await connection.send_eof()
        # With unread data, the end would be a reset.
        while await connection.receive():
            pass


def _read_offer(connection: Connection, matched: ListenerConnection) -> SniffResult | None:
    """The ClientHello of a sidecar of this process, if this proxy will end its TLS. Other chains need the real bytes."""
    if not is_local(connection):
        return None
    offer = cast("Any", connection).find_offer()
    if offer is None:
        return None
    sniffed: SniffResult = offer.sniffed
    found = _select_chain(matched, connection.local.host, sniffed)
    return sniffed if found is not None and found.tls is not None and found.tls.of_the_mesh else None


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
    host = connection.local.host
    to_itself = connection.peer.host == host and host not in {SOURCE_IPV4, SOURCE_IPV6}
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


async def _accept_on_chain(
    context: DownstreamContext,
    accepted: NewConnection,
    config: CompiledSnapshot,
    matched: ListenerConnection,
    sniffed: SniffResult,
) -> FilterChainConnection | None:
    """Select the filter chain for the first bytes, make its TLS handshake, and run its connection filters."""
    connection = accepted.connection
    name = accepted.listener
    if context.deps.server_first.paths and sniffed.hello is not None:
        _record_tls_client(context, call_path(connection, matched))
    if matched.listener.partial and sniffed.server_name:
        matched = _with_server_name(context, config, matched, sniffed.server_name)
    if sniffed is HTTP10:
        sniffed = _http10_protocol(connection)
    found = _if_allowed(accepted, _select_chain(matched, connection.local.host, sniffed))
    if found is None:
        if not closed_without_data(connection):
            _refuse_without_chain(context, accepted, matched, sniffed)
        return None
    chain = matched.listener.chains_by_id[id(found)]
    if found.tls is not None:
        reusable = _allows_reuse(accepted, config, matched, sniffed, found)
        secured = await _handshake(context, accepted, chain, sniffed, matched, reusable=reusable)
        if secured is None:
            return None
        connection = secured
    # Bytes that may still become HTTP must not pass the filters for HTTP on a TCP chain.
    may_become_http = sniffed is UNFINISHED
    if found.tcp is not None and found.tls is not None:
        http_chain = _alternative_http_chain(matched, connection, sniffed)
        if http_chain is not None:
            may_become_http = _has_request_filters(http_chain)
            if _needs_http_chain(await sniff_request(connection), http_chain):
                chain = matched.listener.chains_by_id[id(http_chain)]
    info = _connection_info(matched, chain, connection, sniffed, accepted)
    if found.local_only is not None and not context.deps.plaintext_clients.admits(found.local_only, info):
        if not closed_without_data(connection):
            context.refused_callers.add(connection.peer.host, matched.port)
            context.refuse(connection, name, "no_filter_chain", found.local_only.describe(matched.port))
        return None
    chosen = FilterChainConnection(connection, info, chain, config)
    if chain.filters and await _refuse_if_denied(context, name, chosen):
        return None
    if chain.tcp is not None:
        tcp = chosen.create_tcp(context.runtime)
        tcp.checks_first_line = may_become_http
        tcp.forgery_check = _forgery_check(context, matched, connection, sniffed)
        tcp.carries_requests = _is_passthrough_http(info, sniffed)
        chosen.tcp = tcp
    return chosen


def _if_allowed(accepted: NewConnection, chain: FilterChain | None) -> FilterChain | None:
    """A connection from a tunnel may only use a chain that requires a certificate of the mesh."""
    if chain is None or not accepted.is_relayed:
        return chain
    tls = chain.tls
    is_mutual = tls is not None and tls.of_the_mesh and tls.require_client_certificate and not tls.trust_anyone
    return chain if is_mutual else None


def _record_tls_client(context: DownstreamContext, path: CallPath) -> None:
    """A caller that was silent before has sent a ClientHello, so it may have got a sidecar."""
    history = context.deps.server_first
    if path.caller and path in history.paths:
        history.record(path, FirstSender.TLS_CLIENT, context.runtime.now())


def _refuse_without_chain(
    context: DownstreamContext, accepted: NewConnection, matched: ListenerConnection, sniffed: SniffResult
) -> None:
    connection = accepted.connection
    if accepted.is_relayed:
        context.refuse(connection, accepted.listener, "no_filter_chain", RELAYED_REASON)
        return
    properties = _connection_properties(matched, connection.local.host, sniffed)
    refusal = no_chain_reason(matched.listener.listener, properties, peek_nowait(connection) or b"")
    if refusal.is_strict_mtls:
        context.refused_callers.add(connection.peer.host, matched.port)
    context.refuse(connection, accepted.listener, "no_filter_chain", refusal.text)


async def _refuse_if_denied(context: DownstreamContext, listener: str, chosen: FilterChainConnection) -> bool:
    denial = await find_denial(context, chosen.chain, chosen.info, chosen.config)
    if denial is not None:
        if chosen.info.principal or not closed_without_data(chosen.connection):
            context.count_denial(listener, chosen.info, denial)
        context.refuse(chosen.connection, listener, "denied", denial, chosen.info)
    return denial is not None


def _allows_reuse(
    accepted: NewConnection,
    config: CompiledSnapshot,
    matched: ListenerConnection,
    sniffed: SniffResult,
    chain: FilterChain,
) -> bool:
    """Whether another proxy may send several TCP connections to this chain after one handshake."""
    if REUSE_ALPN not in sniffed.application_protocols or not config.snapshot.reuses_tcp:
        return False
    if is_local(accepted.connection):
        # A new connection in memory costs less than a stream.
        return False
    if matched.listener.listener.direction is not Direction.INBOUND or matched.listener.listener.proxy_protocol:
        return False
    tls = chain.tls
    if chain.tcp is None or tls is None or not tls.of_the_mesh or has_operator_trust(tls):
        return False
    # On these ports, the first bytes of a stream may still make it HTTP.
    connection = accepted.connection
    return _alternative_http_chain(matched, connection, sniffed) is None


async def _accept_stream(
    context: DownstreamContext,
    accepted: NewConnection,
    config: CompiledSnapshot,
    matched: ListenerConnection,
    session: ReuseSession,
) -> FilterChainConnection | None:
    """The filter chain of a further stream.

    If a handshake could now have another result, this returns None without a response, and the client tries one.
    Policies decide after the response, as they do after a handshake, so the client does not repeat a denied connection.
    """
    found = _select_chain(matched, accepted.connection.local.host, session.sniffed)
    if found is None or not session.has_settings(found.tls):
        return None
    if not _allows_reuse(accepted, config, matched, session.sniffed, found):
        return None
    if not context.deps.tls.is_still_valid(session.reusable.secured):
        return None
    stream = await session.reusable.accept_stream()
    context.counters.accepted.labels(accepted.listener).inc()
    context.counters.reused.labels(accepted.listener).inc()
    chain = matched.listener.chains_by_id[id(found)]
    info = _connection_info(matched, chain, stream, session.sniffed, accepted)
    chosen = FilterChainConnection(stream, info, chain, config)
    if await _refuse_if_denied(context, accepted.listener, chosen):
        return None
    chosen.tcp = chosen.create_tcp(context.runtime)
    chosen.tcp.forgery_check = _forgery_check(context, matched, stream, session.sniffed)
    return chosen


def _is_passthrough_http(info: ConnectionInfo, sniffed: SniffResult) -> bool:
    """A gateway that passes mutual TLS through sees in the ALPN offer whether the connection is for HTTP."""
    offer = sniffed.application_protocols
    return info.direction is Direction.GATEWAY and (H2_OFFER[0] in offer or HTTP1_OFFER[0] in offer)


async def _choose_for_silent_client(
    context: DownstreamContext, accepted: NewConnection, config: CompiledSnapshot, matched: ListenerConnection
) -> FilterChainConnection | None:
    """The client has sent nothing yet. It may be slow, or wait for the greeting of a server-first protocol."""
    connection = accepted.connection
    found = _select_chain(matched, connection.local.host, OPAQUE)
    if found is not None and found.local_only is not None:
        info = _connection_info(matched, matched.listener.chains_by_id[id(found)], connection, OPAQUE, accepted)
        if not context.deps.plaintext_clients.admits(found.local_only, info):
            # As with STRICT, the server is not called, and a slow sidecar has time for its handshake.
            sniffed = await inspect_until(connection, matched, matched.sniff_deadline)
            return await _accept_on_chain(context, accepted, config, matched, sniffed)
    if matched.port in matched.listener.server_first:
        # The configuration already says so for this port.
        context.deps.server_first.record(call_path(connection, matched), FirstSender.SERVER, context.runtime.now())
        return await _accept_on_chain(context, accepted, config, matched, OPAQUE)
    if found is not None and found.tcp is not None and found.tls is None:
        chain = matched.listener.chains_by_id[id(found)]
        info = _connection_info(matched, chain, connection, OPAQUE, accepted)
        denial = await find_denial(context, chain, info, config)
        if denial is None:
            return await _probe_server_first(
                context, accepted, matched, FilterChainConnection(connection, info, chain, config)
            )
        # TCP is denied, so the proxy must not connect. A slow client may still send an allowed request.
        if not await sends_within(connection, matched.sniff_deadline - context.runtime.now()):
            context.count_denial(accepted.listener, info, denial)
            context.refuse(connection, accepted.listener, "denied", denial, info)
            return None
    sniffed = await inspect_until(connection, matched, matched.sniff_deadline)
    return await _accept_on_chain(context, accepted, config, matched, sniffed)


async def _probe_server_first(
    context: DownstreamContext,
    accepted: NewConnection,
    matched: ListenerConnection,
    on_tcp_chain: FilterChainConnection,
) -> FilterChainConnection | None:
    """Connect to the server of the TCP chain. The side that sends first decides whether the connection stays there."""
    connection = accepted.connection
    config = on_tcp_chain.config
    history = context.deps.server_first
    tcp = on_tcp_chain.create_tcp(context.runtime)
    tcp.forgery_check = _forgery_check(context, matched, connection, OPAQUE)
    probe = GreetingProbe(connection, tcp)
    path = call_path(connection, matched)
    deadline = matched.sniff_deadline
    if history.find(path, context.runtime.now()) is FirstSender.SERVER:
        # The client will not send, so a server that is unreachable fails the connection at once.
        deadline = -math.inf
    # If the client stays silent, only a server that begins with HTTP leads away from the TCP chain.
    sniffed = HTTP11
    try:
        await probe.run(deadline)
        if probe.has_client_sent:
            sniffed = await inspect_until(connection, matched, context.runtime.now() + sniff_timeout(context, matched))
            is_usable = probe.server is not ServerState.UNREACHABLE and context.config is config
            tcp.checks_first_line = sniffed is UNFINISHED
            is_tcp = is_usable and (sniffed is OPAQUE or sniffed is UNFINISHED)
        else:
            is_tcp = probe.server is not ServerState.SENT_HTTP
    except BaseException:
        tcp.discard()
        raise
    if is_tcp:
        if probe.server is ServerState.GREETED:
            history.record(path, FirstSender.SERVER, context.runtime.now())
        on_tcp_chain.tcp = tcp
        return on_tcp_chain
    tcp.discard()
    if sniffed.hello is None and sniffed.application_protocols:
        history.record(path, FirstSender.HTTP_CLIENT, context.runtime.now())
    # The client may have waited for days, and must get the present policies.
    config = context.config
    listener = config.listeners.get(accepted.listener)
    if listener is None:
        return None
    matched = match_listener(connection, accepted.bound, config, listener)
    return await _accept_on_chain(context, accepted, config, matched, sniffed)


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
    listener = matched.listener.listener
    selected = matched.listener.selected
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
    """Load the filter chains for a server name from the on-demand services of a configuration."""
    if context.config is not config:
        # The connection would drain if the newer configuration lacked its filter chain.
        context.config.with_server_name(matched.listener, server_name)
    listener = config.with_server_name(matched.listener, server_name)
    return ListenerConnection(listener, matched.port, inspects=matched.inspects, captured=matched.captured)


async def find_denial(
    context: DownstreamContext, chain: CompiledFilterChain, info: ConnectionInfo, config: CompiledSnapshot
) -> Denial | None:
    """Run the connection filters of a chain."""
    for connection_filter in chain.filters:
        if is_async_filter(connection_filter):
            send_subrequest = partial(context.runtime.send_subrequest, config, info)
            denial = await cast("WaitingConnectionFilter", connection_filter)(info, send_subrequest)
        else:
            denial = cast("ConnectionFilter", connection_filter).accept(info)
        if denial is not None:
            return denial
    return None


def _http10_protocol(connection: Connection) -> SniffResult:
    """HTTP/1.0 with a reserved header counts as HTTP/1.1, because ``ForgeryCheck`` would refuse it as TCP.

    nginx forwards the headers of its own sidecar in such requests.
    """
    data = connection.receive_nowait()
    if not data:
        return HTTP10
    connection.unread(data)
    return HTTP11 if has_reserved_header(data) else HTTP10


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


def _alternative_http_chain(
    matched: ListenerConnection, connection: Connection, sniffed: SniffResult
) -> FilterChain | None:
    """The HTTP chain beside the TCP chain of a mutual TLS connection, if the first bytes may still select it.

    The sidecar of a caller forwards HTTP/1.0 as TCP, which would skip the filters of that chain. To a container's port
    without a service it also forwards HTTP/2 as TCP, which ``ForgeryCheck`` would refuse.
    """
    if matched.listener.listener.direction is not Direction.INBOUND or matched.port in matched.listener.server_first:
        return None
    found = _select_chain(matched, connection.local.host, SniffResult(sniffed.hello, HTTP1_OFFER))
    if found is None or found.http is None or found.tls is None or not found.tls.of_the_mesh:
        return None
    is_for_other_ports = not found.match.destination_port
    return found if is_for_other_ports or _has_request_filters(found) else None


def _needs_http_chain(first_bytes: SniffResult, http_chain: FilterChain) -> bool:
    return first_bytes is HTTP2 or (bool(first_bytes.application_protocols) and _has_request_filters(http_chain))


def _has_request_filters(chain: FilterChain) -> bool:
    return chain.http is not None and not all(isinstance(spec, Tracing) for spec in request_filters(chain.http))


def _forgery_check(
    context: DownstreamContext, matched: ListenerConnection, connection: Connection, sniffed: SniffResult
) -> ForgeryCheck | None:
    """The check for a connection of a TCP chain. None unless it is inbound, and its port also has a chain for HTTP."""
    if matched.listener.listener.direction is not Direction.INBOUND or matched.port in matched.listener.server_first:
        return None
    # A server without TLS may also read a ClientHello as the beginning of a request.
    as_http = HTTP11 if connection.tls is None else SniffResult(sniffed.hello, HTTP1_OFFER)
    found = _select_chain(matched, connection.local.host, as_http)
    if found is None or found.http is None:
        return None
    log = partial(log_refused, context.deps, matched.listener.listener.name, "forgery", connection.peer)
    is_strict = protects_only_requests(found.http, matched.port) or sets_request_headers(found.http)
    return ForgeryCheck(log, is_strict=is_strict)


async def _handshake(
    context: DownstreamContext,
    accepted: NewConnection,
    chain: CompiledFilterChain,
    sniffed: SniffResult,
    matched: ListenerConnection,
    *,
    reusable: bool,
) -> Connection | None:
    """The TLS handshake. None when it failed; the client then got a TLS alert."""
    connection = accepted.connection
    tls = chain.chain.tls
    assert tls is not None
    if CONFIRMATION_ALPN in sniffed.application_protocols:
        tls = announce_confirmation(tls, chain.chain.http, matched.listener.listener.direction)
    first_bytes = None
    if sniffed.hello is None and not tls.of_the_mesh and not closed_without_data(connection):
        first_bytes = peek_nowait(connection) or b""
    timeout = context.deps.limits.handshake_timeout
    # A timer costs much less than a cancel scope.
    timer = context.deps.timers.after(timeout, connection.close, connection)
    fault: TlsFault | None = TlsFault.ALPN
    try:
        if reusable:
            return await _accept_reusable(context, accepted, tls, sniffed)
        if not has_no_common_alpn(tls, sniffed.application_protocols):
            return await context.deps.tls.accept(connection, tls, sniffed.server_name)
        reason = f"the client offers none of the protocols {', '.join(tls.alpn)} (ALPN)"
        await refuse_protocols(connection)
    except (IdentityError, ConfigError, ConnectionLost, ProtocolError) as error:
        reason = str(error)
        fault = error.tls_fault
    except trio.ClosedResourceError:
        reason = f"the TLS handshake did not finish within {timeout:g} s"
        fault = None
    finally:
        timer.cancel()
    if fault is TlsFault.CLOSED and PROOF_ALPN in sniffed.application_protocols:
        return None
    refusal = handshake_reason(reason, fault, chain.chain, matched.port, first_bytes)
    if refusal.is_strict_mtls:
        context.refused_callers.add(connection.peer.host, matched.port)
    context.refuse(connection, accepted.listener, "tls_handshake", refusal.text)
    return None


async def _accept_reusable(
    context: DownstreamContext, accepted: NewConnection, tls: DownstreamTls, sniffed: SniffResult
) -> Connection:
    """A handshake that selects the protocol for reuse. Returns the first stream."""
    selecting = attrs.evolve(tls, alpn=(REUSE_ALPN,))
    secured = await context.deps.tls.accept(accepted.connection, selecting, sniffed.server_name)
    accepted.session = ReuseSession(secured, sniffed, tls)
    return accepted.session.first_stream()


def _connection_info(
    matched: ListenerConnection,
    chain: CompiledFilterChain,
    connection: Connection,
    sniffed: SniffResult,
    accepted: NewConnection,
) -> ConnectionInfo:
    listener = matched.listener.listener
    tls = connection.tls
    principal = tls.peer_uri.removeprefix("spiffe://") if tls is not None else ""
    server_name = sniffed.server_name
    is_intercept = False
    if tls is not None and chain.chain.tls is not None and chain.chain.tls.of_the_mesh:
        server_name = local_server_name(server_name)
        is_intercept = is_intercept_certificate(tls.peer_certificate)
    if listener.direction is Direction.OUTBOUND:
        # For a captured connection, ``local`` is the address of the server.
        is_remote = not matched.captured and not is_local_client(connection.peer, connection.local)
    else:
        # Only a call through an east-west gateway has an instance in its server name.
        is_from_other_network = server_name != sniffed.server_name
        is_forwarded = accepted.is_relayed or is_from_other_network or REMOTE_ALPN in sniffed.application_protocols
        # The sender of a PROXY protocol header can name any address.
        is_direct = not is_forwarded and accepted.load_balancer is None
        is_remote = not (is_direct and is_local_client(connection.peer, connection.local))
    return ConnectionInfo(
        direction=listener.direction,
        peer=connection.peer,
        local=connection.local,
        destination_port=matched.port,
        captured=matched.captured,
        direct=accepted.load_balancer,
        principal=principal,
        namespace=namespace_of(principal),
        server_name=server_name,
        tls=tls is not None,
        mtls=tls is not None and bool(tls.peer_certificate),
        listener=listener.name,
        chain=chain.chain.kind,
        handshake=tls,
        tunnel_host=accepted.tunnel_host,
        is_remote=is_remote,
        is_intercept=is_intercept,
    )


async def read_proxy_protocol(context: DownstreamContext, accepted: NewConnection) -> str | None:
    """Read the PROXY protocol header.

    Returns the source of the connection (see ``ConnectionsByClient``), or None when refused.
    """
    connection = accepted.connection
    limits = context.deps.limits
    listener = context.config.listeners.get(accepted.listener)
    optional = listener is not None and listener.listener.proxy_protocol_optional
    timeout = limits.sniff_timeout
    if listener is not None and listener.listener.detection_timeout:
        timeout = listener.listener.detection_timeout
    header = None
    reason = f"no PROXY protocol header within {timeout:g} s"
    with trio.move_on_after(timeout):
        try:
            header = await read_header(connection, limits.max_proxy_header, optional=optional)
        except (ConnectionLost, ProtocolError) as error:
            reason = str(error)
    if header is None:
        context.refuse(connection, accepted.listener, "proxy_protocol", reason)
        return None
    client = connection.peer
    senders = None if listener is None else listener.listener.proxy_senders
    if header.source is not None and header.destination is not None:
        if senders is None or compile_blocks(senders)(client.host):
            connection.peer = header.source
            connection.local = header.destination
        # Without a list of load balancers, all their clients would share the limit of one address.
        client = connection.peer if senders else header.source
    source = context.admission.sources.enter(client.host)
    if source is None:
        context.refuse(connection, accepted.listener, "source_limit", "this client has too many connections")
    return source
