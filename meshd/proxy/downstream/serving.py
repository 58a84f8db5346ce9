"""Serves a connection on its filter chain, as HTTP or TCP, until it ends or must end."""

from __future__ import annotations

import logging
from functools import partial

import attrs
import trio

from meshd.errors import ProtocolError
from meshd.net.abc import Connection
from meshd.net.http.handler import IDLE_GRACE, Drain
from meshd.net.http.headers import RequestHead, ResponseHead
from meshd.net.http.server import serve_connection
from meshd.net.owners import report_bug
from meshd.net.timers import Timer
from meshd.protocol.snapshot.listener import HttpManager
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import (
    UNREAD_HTTP_OFFER,
)
from meshd.proxy.downstream.browsers import may_hide_site
from meshd.proxy.downstream.context import AdmittedConnection, DownstreamContext, log_refused
from meshd.proxy.downstream.detection import find_tcp_chain
from meshd.proxy.downstream.dispatch import find_denial
from meshd.proxy.downstream.draining import FilterChainConnections
from meshd.proxy.downstream.forgery import ForgeryCheck, has_reserved_header
from meshd.proxy.downstream.http import HttpConnection
from meshd.proxy.downstream.refusals import read_request_line, record_request
from meshd.proxy.downstream.tcp import TcpConnection
from meshd.proxy.http.replies import from_error, render

_log = logging.getLogger(__name__)


async def serve_tcp(connection: TcpConnection, chain_connections: FilterChainConnections) -> None:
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
    info = http.info
    config = context.config
    head = request or read_request_line(data)
    authority = head.authority
    if http.check_site(head) is not None or (http.bound_service and request is None and may_hide_site(data)):
        return False
    chain = find_tcp_chain(config, info, authority)
    if chain is None or chain_connections.drain.expired or not context.deps.http_limits.underscores:
        return False
    if has_reserved_header(data):
        # As HTTP, the request loses a forged header, and keeps that of a gateway.
        return False
    info = attrs.evolve(info, chain=chain.chain.kind)
    # With HTTP, a client that is denied gets a response.
    if await find_denial(context, chain, info, config) is not None:
        return False
    scope = trio.CancelScope()

    def check() -> None:
        if find_tcp_chain(context.config, http.info, authority) is None:
            scope.cancel()

    if context.config is not config:
        check()
    tcp = TcpConnection(info, http.connection, context.runtime, config, chain)
    if context.runtime.overload.refuses(tcp.destination(), info.listener):
        return False
    http.connection.unread(data)
    tcp.alpn = UNREAD_HTTP_OFFER
    tcp.forgery_check = ForgeryCheck(
        partial(log_refused, context.deps, info.listener, "forgery", info.peer), is_request=True
    )
    chain_connections.on_change.add(check)
    context.admitted[http.connection] = AdmittedConnection(http.connection, info, chain.chain.filters, tcp)
    try:
        with scope:
            await serve_tcp(tcp, chain_connections)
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
    info = http.info
    deps = context.deps
    is_gateway = info.direction is Direction.GATEWAY
    is_detected = bool(chain_connections.chain.match.application_protocols) and not (
        is_gateway or settings.route_by_port
    )
    max_age = deps.limits.connection_age
    if settings.limits is not None and settings.limits.connection_age is not None:
        max_age = settings.limits.connection_age
    # The connection drains with its filter chain. With a maximum age, it may also drain alone.
    drain = chain_connections.drain
    age_timer: Timer | None = None
    if max_age:
        drain = Drain()
        drain.follow(chain_connections.drain)
        age_timer = _drain_at_max_age(context, listener, drain, max_age)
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
            drain=drain,
            idle_grace=IDLE_GRACE,
            is_proxy=http.is_proxy,
            header_watch=http.header_watch,
            on_protocol_error=partial(_refuse_invalid_head, context, http),
            on_bug=report_bug,
        )
    finally:
        if age_timer is not None:
            age_timer.cancel()
            chain_connections.drain.forget(drain)
        context.upstreams.forget_client(info)
        if context.runtime.logins.by_connection:
            context.runtime.logins.disconnect(info)


def _refuse_invalid_head(
    context: DownstreamContext, http: HttpConnection, connection: Connection, error: ProtocolError
) -> tuple[ResponseHead, bytes]:
    """Count, log and record a request whose head is invalid. Returns the response."""
    info = http.info
    context.counters.invalid_requests.labels(info.listener).inc()
    context.deps.log_limit.log(
        _log,
        logging.INFO,
        "broken request",
        kind={"listener": info.listener},
        extra={"peer": str(connection.peer), "reason": str(error)},
    )
    reply = from_error(error)
    head, body = render(reply, grpc=False, untrusted=info.direction is Direction.GATEWAY)
    pages = http.error_pages
    if pages is not None:
        body = pages.for_invalid_head(error.begun, info.server_name, head) or body
    record_request(context.runtime, context.config, info, error, reply=reply, response=head)
    return head, body


def _drain_at_max_age(context: DownstreamContext, listener: str, drain: Drain, max_age: float) -> Timer:
    aged_connections = context.counters.aged.labels(listener)

    def begin_drain() -> None:
        aged_connections.inc()
        drain.begin()

    # A random part spreads the reconnects of connections that were opened at the same time.
    jitter = 0.9 + 0.2 * context.runtime.rng.random()
    return context.runtime.timers.after(max_age * jitter, begin_drain)
