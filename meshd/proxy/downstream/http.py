"""Handles the HTTP requests of a client connection: runs the filters and the route, and sends the response.

``net/http/server.py`` calls ``HttpConnection.handle`` for each request of any HTTP version. ``handle`` takes
the current configuration once, runs the filter chain, and sends the response with back-pressure. In every case it
releases the resources of the exchange and reports the result exactly once. ``enter_route`` runs after the filters of
the chain, and continues with those of the route.

The connection of a CONNECT tunnel is treated as if it had been captured on its way there: its first bytes select the
listener, and the policies, mutual TLS, metrics and logs of its destination apply. The client gets the status 200
before the proxy connects, because the client sends its first bytes only then. If the destination is unreachable, the
tunnel is reset.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, cast

import attrs
import trio

from meshd.errors import (
    ConfigError,
    ConnectionLost,
    DeadlineExceeded,
    MeshdError,
    ProtocolError,
    ResponseFlag,
    StreamReset,
    UpstreamError,
    first_error,
    no_healthy_upstream_error,
    strip_traceback,
    upstream_protocol_error,
)
from meshd.net.abc import Connection, DnsUnavailable
from meshd.net.address import Address, is_ip_literal, is_loopback
from meshd.net.http.abc import Body, ServerStream
from meshd.net.http.body import EMPTY_BODY
from meshd.net.http.h2.frames import CONNECT_ERROR
from meshd.net.http.handler import HeaderWatch
from meshd.net.http.headers import (
    KEY_SIZE,
    WEBSOCKET,
    Headers,
    RequestHead,
    ResponseHead,
    add_websocket_key,
    is_grpc,
    read_grpc_status,
)
from meshd.net.http.relay import MIN_SPLICE_SIZE, next_receiver, relay, splice_body
from meshd.net.http.signatures import SignedUrl, is_signed
from meshd.net.linger import wait_delivered
from meshd.net.owners import Owner, is_expected, report_bug
from meshd.policy.headers.edits import ResponseEdits
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import BLACK_HOLE, bound_host
from meshd.proxy.config import CompiledConnectionManager, CompiledSnapshot
from meshd.proxy.downstream.browsers import check_browser_request
from meshd.proxy.downstream.context import DownstreamContext
from meshd.proxy.downstream.detection import UPGRADE_REFUSED, allows_tunnel, find_tcp_chain
from meshd.proxy.http.body import MAX_WRITE_SIZE, PIECE_SIZE
from meshd.proxy.http.envoy_filters import ServerHeader
from meshd.proxy.http.headers import ForwardingHeaders
from meshd.proxy.http.marks import label_response, read_marks
from meshd.proxy.http.reachability import check_application
from meshd.proxy.http.reading import CLOSED_ERRORS, MAX_FIRST_PIECE_SIZE
from meshd.proxy.http.replies import (
    ClientGone,
    Overloaded,
    StreamIdle,
    add_hint,
    from_error,
    grpc_status_of,
    local_response,
    unavailable_trailers,
)
from meshd.proxy.http.request import ProxyExchange, Tunnel
from meshd.proxy.http.router import not_found
from meshd.proxy.http.upload import finish_upload, is_upload_wanted
from meshd.proxy.overload import NEW_WORK_SIZE
from meshd.proxy.passthrough import cancelled_with, dns_error
from meshd.proxy.reasons import blocked_host_reason
from meshd.request.exchange import ConnectionInfo, Exchange, Reply, Response
from meshd.request.marks import ReceivedMarks
from meshd.request.tries import dropped_websocket
from meshd.telemetry import peers
from meshd.telemetry.tunnels import is_failed_tunnel, is_opened_tunnel

if TYPE_CHECKING:
    from meshd.policy.error_pages import EarlyErrorPages


class HttpConnection:
    """One client connection with HTTP. Created by the acceptor when the filter chain is known."""

    __slots__ = (
        "_accept_tunnel",
        "_config",
        "_context",
        "_forwarding",
        "_is_relayed_as_tcp",
        "_last_config",
        "_manager",
        "_on_outdated_request",
        "_peer",
        "_peer_metadata",
        "_peer_trusted",
        "bound_service",
        "connection",
        "info",
    )

    def __init__(
        self,
        context: DownstreamContext,
        info: ConnectionInfo,
        connection: Connection,
        manager: CompiledConnectionManager,
        *,
        config: CompiledSnapshot,
        last_config: Callable[[], CompiledSnapshot | None],
        accept_tunnel: Callable[[Address, Address, str], Connection | None],
        on_outdated_request: Callable[[], None],
    ) -> None:
        """Create the handler of a connection.

        Args:
            context: Has the active configuration.
            info: The description of the connection.
            connection: The connection after its handshake.
            manager: The HTTP settings of its filter chain.
            config: The configuration that contains ``manager``. Even the first request uses a newer one, if there is one.
            last_config: Returns the last configuration that had the filter chain, or None if that is ``config``.
            accept_tunnel: Serves the connection inside a CONNECT tunnel: see ``Acceptor.accept_tunnel``.
            on_outdated_request: Called when a request begins on a removed filter chain, and so with earlier policies.
        """
        self.info = info
        self._context = context
        self._on_outdated_request = on_outdated_request
        self._last_config = last_config
        self._accept_tunnel = accept_tunnel
        self._config = config
        self._manager = manager
        self._peer: Peer | None = None
        self._peer_metadata = b""
        self._is_relayed_as_tcp = _is_relayed_as_tcp(manager, connection)
        self._peer_trusted = info.mtls and info.direction is Direction.INBOUND and not self._is_relayed_as_tcp
        self.bound_service = bound_host(info.listener).lower() if is_loopback(info.local.host) else ""
        """The service of a ``--bind`` at loopback, or ""."""
        self.connection = connection
        self._forwarding = self._forwarding_headers(manager)

    @property
    def error_pages(self) -> EarlyErrorPages | None:
        """The pages of the current configuration, for a request with an invalid head."""
        listener = self._context.config.listeners.get(self.info.listener)
        chain = listener.chains.get(self.info.chain) if listener is not None else None
        return chain.manager.error_pages if chain is not None and chain.manager is not None else None

    @property
    def header_watch(self) -> HeaderWatch | None:
        """Receives the metadata of an HTTP/2 peer before any of its requests runs."""
        return (peers.HEADER, self._update_peer) if self._peer_trusted else None

    def is_proxy(self) -> bool:
        """Whether the client is another proxy of the mesh, as far as its certificate or its requests have shown it."""
        info = self.info
        if info.direction is Direction.OUTBOUND or self._is_relayed_as_tcp:
            return False
        return bool(info.principal) or self._forwarding.has_seen_proxy

    def check_site(self, request: RequestHead) -> Reply | None:
        """The refusal of a request that the page of another site has sent to a bound port, or None."""
        if not self.bound_service:
            return None
        return check_browser_request(request, self.info.local.port, self.bound_service)

    def handle(self, stream: ServerStream) -> Awaitable[None]:
        """One exchange, from the request head to the last byte.

        It returns an awaitable instead of adding an ``await``.
        """
        config = self._context.config
        if config is not self._config:
            config = self._follow_config(config, stream)
        runtime = self._context.runtime
        runtime.overload.spend(NEW_WORK_SIZE)
        exchange = ProxyExchange(self.info, stream, runtime, config, self._manager)
        stream.on_abort = exchange.client_gone
        body = stream.body
        if not body.ended:
            try:
                data = body.receive_nowait()
                exchange.request_body.unsent = data
            except MeshdError as error:
                return self._exchange(exchange, error)
            if not _is_complete(body) or len(data) > MAX_FIRST_PIECE_SIZE:
                return self._exchange_with_upload(exchange)
            stream.check_client()
        return self._exchange(exchange)

    def _follow_config(self, config: CompiledSnapshot, stream: ServerStream) -> CompiledSnapshot:
        """Use a new configuration for the next requests, if it still has the filter chain of this connection."""
        info = self.info
        listener = config.listeners.get(info.listener)
        chain = listener.chains.get(info.chain) if listener is not None else None
        if chain is None or chain.manager is None or chain.chain.tls != self._manager.chain.tls:
            # The configuration no longer accepts such connections: use the last one that did, and then close.
            stream.close_after()
            self._on_outdated_request()
            last = self._last_config()
            return self._config if last is None or last is config else self._follow_config(last, stream)
        if chain.manager.http != self._manager.http or chain.chain.match != self._manager.chain.match:
            self._forwarding = self._forwarding_headers(chain.manager)
        self._config = config
        self._manager = chain.manager
        return config

    def _forwarding_headers(self, manager: CompiledConnectionManager) -> ForwardingHeaders:
        connection = self.connection
        http = manager.http
        if self._is_relayed_as_tcp and http.forward_client_cert == "append_forward":
            http = attrs.evolve(http, forward_client_cert="sanitize_set")
        identifies = self.info.direction is Direction.INBOUND and manager.chain.identifies_callers
        request_id = self._context.runtime.request_ids.take
        return ForwardingHeaders(
            http,
            connection.peer,
            connection.tls,
            request_id=request_id,
            identifies_caller=identifies,
            is_from_mesh=self._peer_trusted,
        )

    async def _exchange_with_upload(self, exchange: ProxyExchange) -> None:
        # This nursery runs the upload. The upload reports failures through the exchange and raises nothing. When the
        # exchange is over, the upload is no longer needed.
        async with trio.open_nursery() as nursery:
            exchange.request_body.open(exchange.stream.body, nursery)
            await self._exchange(exchange)

    async def _exchange(self, exchange: ProxyExchange, failure: MeshdError | None = None) -> None:
        """``failure``: why the request is invalid."""
        stream = exchange.stream
        running = exchange.config.observers.running
        running[exchange] = None
        is_counted = True
        response: Response | None = None
        try:
            try:
                response = self._prepare_request(exchange)
                if failure is not None:
                    raise failure
                if exchange.runtime.overload.active:
                    _refuse_if_overloaded(exchange)
                if self._peer_trusted and self._forwarding.wait and response is None:
                    response = await check_application(exchange, self._forwarding.wait)
                    is_counted = response is None
                response = response or await exchange.manager.run(exchange)
            except MeshdError as error:
                if isinstance(error, (ClientGone, StreamReset)) or isinstance(exchange.failure, ClientGone):
                    raise
                response = _error_response(exchange, error)
            await _send(exchange, response)
        except Exception as error:  # noqa: BLE001 - a bug ends its exchange and nothing else
            if is_expected(error):
                await self._abort(exchange, response, cast("Exception", first_error(error)))
            else:
                request_id = exchange.request_id.decode("ascii", "replace")
                report_bug(error, Owner.REQUEST, exchange.connection.listener, request_id=request_id)
                await _send_internal_error(exchange)
        finally:
            del running[exchange]
            # This also removes the cycle between exchange and stream, so that they need no garbage collection.
            stream.on_abort = None
            if exchange.lease is not None or exchange.idle is not None or exchange.deadline is not None:
                exchange.release()
            # The record is complete. It is reported here without another function call, because every request runs this
            # code.
            exchange.bytes_received = stream.bytes_received
            exchange.bytes_sent = stream.bytes_sent
            exchange.request_body.close()
            if exchange.reserved:
                exchange.release_memory(exchange.reserved)
            if exchange.connect_tunnel is not None:
                _report_tunnel(exchange)
            elif is_counted:
                exchange.config.observers.request(exchange, exchange.runtime.now())

    async def _abort(self, exchange: ProxyExchange, response: Response | None, cause: Exception) -> None:
        """End an exchange whose response cannot be completed."""
        _record_failure(exchange, cause)
        if isinstance(cause, UpstreamError) and response is not None and _is_grpc_stream(exchange, response.head):
            await _end_grpc_stream(exchange, response.head, cause, is_for_proxy=self._peer_trusted)
        exchange.stream.abort(cause)
        strip_traceback(cause)

    def _refuse_foreign_site(self, exchange: ProxyExchange) -> Response | None:
        refusal = self.check_site(exchange.request)
        if refusal is None:
            return None
        self._context.deps.log_default("a request was refused", refusal.reason, self.info.peer)
        self._context.refused_callers.add_local("a browser", refusal.reason)
        headers = exchange.request.headers
        exchange.grpc = is_grpc(headers.get(b"content-type"))
        exchange.request_id = headers.get(b"x-request-id") or self._context.runtime.request_ids.take()
        return local_response(exchange, refusal)

    def _prepare_request(self, exchange: ProxyExchange) -> Response | None:
        """Process a request head before the filter chain.

        Returns a response when the chain must not see the request.
        """
        manager = exchange.manager
        head = exchange.request
        if self.bound_service and (refusal := self._refuse_foreign_site(exchange)) is not None:
            return refusal
        authority = head.authority
        target = head.target
        metadata, exchange.client_id, exchange.overrides, path_error = self._forwarding.prepare(
            exchange, manager.normalize
        )
        if (head.target != target or head.authority != authority) and is_signed(head):
            exchange.signed_url = SignedUrl(authority, target, head.authority, head.target)
        if metadata and head.version != "HTTP/2":
            self._update_peer(metadata)
        exchange.downstream_peer = self._peer
        if (link_reply := read_marks(exchange)) is not None:
            return local_response(exchange, link_reply)
        if exchange.config.intercepts is not None:
            exchange.config.intercepts.classify(exchange)
        if path_error is not None and self._needs_http(exchange):
            raise path_error
        if manager.http.stream_idle_timeout:
            exchange.idle = exchange.runtime.timers.after(
                manager.http.stream_idle_timeout,
                partial(exchange.abort, StreamIdle()),
                exchange,
            )
        if head.upgrade or head.method == b"CONNECT":
            return self._prepare_tunnel(exchange)
        exchange.find_route()
        return None

    def _prepare_tunnel(self, exchange: ProxyExchange) -> Response | None:
        """The last step of ``_prepare_request`` for an upgrade or a CONNECT."""
        head = exchange.request
        if head.method == b"CONNECT" and exchange.manager.http.route_by_port and exchange.runtime.limits.connect:
            # A CONNECT without a route: the connection in the tunnel selects its listener.
            exchange.connect_tunnel = partial(self._accept_tunnel, self.info.peer)
            return None
        manager = exchange.manager
        if not allows_tunnel(head, manager.http, manager.select(head), self.info, partial(self._needs_http, exchange)):
            refusal = local_response(exchange, UPGRADE_REFUSED)
            _apply_header_policies(exchange, refusal)
            return refusal
        if head.upgrade == WEBSOCKET and head.version == "HTTP/2":
            add_websocket_key(head.headers, exchange.runtime.rng.randbytes(KEY_SIZE))
        exchange.find_route()
        return None

    def _needs_http(self, exchange: ProxyExchange) -> bool:
        """Whether the port is declared as HTTP, or a policy or a route reads its requests."""
        return find_tcp_chain(exchange.config, self.info, exchange.request.authority) is None

    def _update_peer(self, value: bytes) -> None:
        # The peer sends more metadata when a policy needs its labels. The connection may be older than that policy.
        if self._peer_trusted and value != self._peer_metadata:
            self._peer_metadata = value
            self._peer = peers.decode(value, self.info.principal)


def _refuse_if_overloaded(exchange: ProxyExchange) -> None:
    """Raise ``Overloaded`` if the destination of a request gets no new work."""
    overload = exchange.runtime.overload
    if overload.refuses(exchange.destination(), exchange.connection.listener):
        overload.on_refused(exchange.connection.listener)
        exchange.stream.close_after()
        raise Overloaded


def _error_response(exchange: ProxyExchange, error: MeshdError) -> Response:
    reply = from_error(error, attempts=exchange.attempts)
    add_hint(reply, error)
    response = local_response(exchange, reply)
    if exchange.entry is not None:
        exchange.entry.edit_refusal(exchange, response.head, exchange.runtime.rng)
    _apply_header_policies(exchange, response)
    strip_traceback(error)
    return response


def _is_relayed_as_tcp(manager: CompiledConnectionManager, connection: Connection) -> bool:
    """Whether the sidecar of the caller forwards bytes (``UNREAD_HTTP_OFFER``), so that its application sets all headers."""
    tls = connection.tls
    settings = manager.chain.tls
    return tls is not None and not tls.alpn and settings is not None and settings.of_the_mesh


def _apply_header_policies(exchange: ProxyExchange, response: Response) -> None:
    """Change the response to an error. The filters did not get it, because the error ended the filter chain."""
    for edit in exchange.get_state(ResponseEdits) or ():
        edit(exchange, response.head)
    pages = exchange.manager.error_pages
    if pages is not None:
        pages.show(exchange, response)
    if exchange.manager.http.sets_server:
        ServerHeader(exchange.manager.http).response(exchange, response.head)


def _send(exchange: ProxyExchange, response: Response) -> Awaitable[None]:
    """Send the response to the client. It returns an awaitable instead of adding an ``await``."""
    head = response.head
    if exchange.config.intercepts is not None or exchange.get_state(ReceivedMarks) is not None:
        label_response(exchange, response)
    if not head.headers.has(b"date"):
        head.headers.put(b"date", exchange.runtime.date.now())
    exchange.status = head.status
    exchange.response_headers = head.headers
    if exchange.tunnel:
        return _relay_tunnel(exchange, response)
    body = response.body
    data = b"" if body.ended else body.receive_nowait()
    if exchange.request_body.sender is not None or not body.ended or len(data) > MAX_WRITE_SIZE:
        exchange.request_body.commit()
        if is_upload_wanted(exchange):
            return finish_upload(exchange, partial(_send_pieces, exchange, response, data))
        return _send_pieces(exchange, response, data)
    # The response is complete, so other requests can use the upstream connection while this one is written.
    trailers = body.trailers
    if exchange.grpc:
        _record_grpc_status(exchange, head, trailers)
    exchange.release()
    if trailers is None:
        return exchange.stream.respond(head, data, end=True)
    exchange.response_trailers = trailers
    return _send_with_trailers(exchange.stream, head, data, trailers)


async def _send_with_trailers(stream: ServerStream, head: ResponseHead, data: bytes, trailers: Headers) -> None:
    await stream.respond(head, data, end=False)
    await stream.send_trailers(trailers)


async def _send_pieces(exchange: ProxyExchange, response: Response, data: bytes) -> None:
    """Send the response in pieces as they arrive."""
    stream = exchange.stream
    body = response.body
    is_complete = _is_complete(body)
    if is_complete:
        _end_response(exchange, response)
    if len(data) > MAX_WRITE_SIZE:
        await _respond_in_pieces(exchange, response.head, data, end=is_complete)
    else:
        await stream.respond(response.head, data, end=is_complete)
    if is_complete:
        return
    receive: Callable[[], Awaitable[bytes]] = body.receive
    while not body.ended:
        # An idle stream must not hold its last piece.
        data = b""
        try:
            data = await receive()
        except ConnectionLost as error:
            # Only this place knows which side failed. HTTP/2 reports the reason; for HTTP/1.1, Envoy calls it a
            # protocol error.
            if isinstance(error.__cause__, UpstreamError):
                raise error.__cause__ from None
            raise upstream_protocol_error(str(error)) from error
        exchange.touch()
        if _is_complete(body):
            _end_response(exchange, response)
            await stream.send(data, end=True)
            return
        if data:
            await stream.send(data)
            if len(data) >= MIN_SPLICE_SIZE:
                await splice_body(body, stream, exchange.runtime.pipes, exchange.touch)
        receive = next_receiver(body, stream, exchange.touch, len(data))
    trailers = body.trailers
    _end_response(exchange, response)
    assert trailers is not None
    exchange.response_trailers = trailers
    await stream.send_trailers(trailers)


async def _respond_in_pieces(exchange: ProxyExchange, head: ResponseHead, data: bytes, *, end: bool) -> None:
    await exchange.stream.respond(head, end=False)
    for start in range(0, len(data), PIECE_SIZE):
        stop = start + PIECE_SIZE
        await exchange.stream.send(data[start:stop], end=end and stop >= len(data))
        exchange.touch()


def _end_response(exchange: ProxyExchange, response: Response) -> None:
    """The response is complete: record its trailers, and release its stream."""
    if exchange.grpc:
        _record_grpc_status(exchange, response.head, response.body.trailers)
    # The upload ends the request in the same step in which it sends its last byte. So it is unfinished here only after
    # an early response. If it stops now, the upstream connection is not used again.
    if not is_upload_wanted(exchange):
        exchange.release()


def _is_complete(body: Body) -> bool:
    """Whether nothing follows, not even trailers."""
    return body.ended and body.trailers is None


async def _relay_tunnel(exchange: ProxyExchange, response: Response) -> None:
    """Transfer bytes in both directions until both sides have ended: WebSocket and CONNECT."""
    stream = exchange.stream
    tunnel = exchange.tunnel
    assert tunnel is not None
    try:
        await stream.respond(response.head, end=False)
        if exchange.deadline is not None:
            exchange.deadline.cancel()
        try:
            await relay(
                stream,
                tunnel,
                on_progress=exchange.touch,
                on_upload_end=partial(_limit_websocket_close, exchange),
                on_first_download=partial(_record_dropped_websocket, exchange),
            )
        except MeshdError:
            if stream.ended and exchange.request.version != "HTTP/2":
                # The server has sent everything and closed. The reset must not destroy the end of its data.
                await wait_delivered(stream.connection)
            raise
    except BaseException:
        # With ``finish`` alone, the other side would believe that the data is complete.
        tunnel.abort(ConnectionLost("the connection on the other side of the tunnel failed"))
        raise
    finally:
        tunnel.finish()


WEBSOCKET_CLOSE_TIMEOUT: Final = 5.0
"""Seconds without data in which the server of a WebSocket must close after its client (RFC 6455 section 7.1.1)."""


def _limit_websocket_close(exchange: ProxyExchange) -> None:
    """Envoy does not forward the end of one direction, so a server behind it would not learn that its client has left."""
    if exchange.request.upgrade == WEBSOCKET:
        exchange.limit_idle(WEBSOCKET_CLOSE_TIMEOUT, "websocket close")


def _record_dropped_websocket(exchange: ProxyExchange, first_data: bytes) -> None:
    stream = exchange.stream
    if exchange.request.upgrade == WEBSOCKET and not stream.body.ended:
        dropped = dropped_websocket(first_data, has_client_sent=stream.bytes_received > 0)
        if dropped is not None:
            exchange.set_state(dropped)


async def _send_internal_error(exchange: ProxyExchange) -> None:
    stream = exchange.stream
    error = RuntimeError("internal error")
    if stream.response_started:
        stream.abort(error)
        return
    response = local_response(exchange, from_error(error))
    exchange.status = response.head.status
    try:
        await stream.respond(response.head, response.body.receive_nowait(), end=True)
    except (MeshdError, OSError, trio.ClosedResourceError, trio.BrokenResourceError) as failure:
        stream.abort(failure)


def _is_grpc_stream(exchange: ProxyExchange, head: ResponseHead) -> bool:
    """Whether the client has got this head of a gRPC response, and waits for its status in trailers."""
    if not exchange.grpc or exchange.request.version != "HTTP/2" or not exchange.stream.response_started:
        return False
    # A filter may have translated the response to gRPC-Web, which has its status in the body.
    return head.length is None and is_grpc(head.headers.get(b"content-type"))


async def _end_grpc_stream(
    exchange: ProxyExchange, head: ResponseHead, error: UpstreamError, *, is_for_proxy: bool
) -> None:
    """Give the client the status that it would get without proxies.

    It takes the status from the code of a reset, and reports a lost connection as UNAVAILABLE. No code has that
    meaning, so the last proxy sends trailers. Between proxies, CONNECT_ERROR stands for the lost connection, because
    only a reset counts for the caller's response flags and outlier detection.
    """
    code = CONNECT_ERROR if error.reset_code is None else error.reset_code
    if is_for_proxy or code != CONNECT_ERROR:
        exchange.stream.abort(StreamReset(code))
        return
    trailers = unavailable_trailers()
    with suppress(*CLOSED_ERRORS):
        await exchange.stream.send_trailers(trailers)
        exchange.response_trailers = trailers
        _record_grpc_status(exchange, head, trailers)


def _record_grpc_status(exchange: ProxyExchange, head: ResponseHead, trailers: Headers | None) -> None:
    status = read_grpc_status(trailers if trailers is not None and trailers.has(b"grpc-status") else head.headers)
    if status is not None:
        exchange.grpc_status = status
    elif exchange.grpc_status < 0:
        # A filter for gRPC-Web may already have read a status from the end of the body, which stays.
        exchange.grpc_status = grpc_status_of(exchange.status)


def _record_failure(exchange: ProxyExchange, error: BaseException) -> None:
    """Record which side ended the exchange early, for the log."""
    if exchange.grpc and exchange.grpc_status < 0:
        # Envoy, too, derives it from the HTTP status, which is 0 without a response (``Common::getGrpcStatus``).
        exchange.grpc_status = grpc_status_of(exchange.status)
    cause = exchange.failure or error
    if isinstance(cause, StreamReset):
        # The code that ended the exchange has already recorded the reason.
        return
    if exchange.tunnel is not None and _follows_close(cause, exchange.stream, exchange.tunnel):
        return
    server_has_failed = False
    if isinstance(cause, UpstreamError):
        server_has_failed = True
        flag = cause.flag
        detail = f"upstream_reset_after_response_started{{{cause.reason.replace(' ', '_')}}}"
    elif isinstance(cause, (ClientGone, ConnectionLost)) or (
        exchange.lease is None and not isinstance(cause, Overloaded)
    ):
        flag = ResponseFlag.DOWNSTREAM_TERMINATION
        detail = "downstream_remote_disconnect"
    elif isinstance(cause, ProtocolError):
        server_has_failed = True
        flag = ResponseFlag.UPSTREAM_PROTOCOL_ERROR
        detail = "upstream_reset_after_response_started{protocol_error}"
    else:
        reply = from_error(cause)
        flag = (reply.flags or (ResponseFlag.LOCAL_RESET,))[0]
        detail = reply.detail
    if flag not in exchange.flags:
        exchange.flags.append(flag)
    exchange.detail = detail
    if server_has_failed and not exchange.tunnel:
        upstream = exchange.config.upstream(exchange.cluster)
        if upstream is not None and upstream.outliers is not None:
            upstream.outliers.aborted(exchange.upstream_host)


def _follows_close(cause: BaseException, stream: ServerStream, tunnel: Tunnel) -> bool:
    """Whether one side of a tunnel was reset or stayed silent after the other had closed. Many programs do this."""
    if isinstance(cause, (UpstreamError, DeadlineExceeded)):
        return stream.body.ended
    return isinstance(cause, ConnectionLost) and tunnel.body.ended


def enter_route(exchange: Exchange) -> Awaitable[Response]:
    """Runs between the filters of the chain and those of the route.

    It returns an awaitable instead of adding an ``await``.
    """
    if TYPE_CHECKING:
        assert isinstance(exchange, ProxyExchange)
    if exchange.reroute:
        exchange.update_route()
    entry = exchange.entry
    if entry is None:
        return _no_route(exchange)
    return entry.plan.run(exchange)


async def _no_route(exchange: ProxyExchange) -> Response:
    if exchange.connect_tunnel is not None and exchange.no_route is None:
        return await open_tunnel(exchange, exchange.connect_tunnel)
    reply = exchange.no_route or not_found("no route matches this host and path")
    if reply.status == 404 and not reply.has_hint:
        reply = attrs.evolve(reply, reason=f"{reply.reason}: correct the URL, or add a route to a VirtualService")
    return local_response(exchange, reply)


# CONNECT at the port of an explicit proxy (``HTTPS_PROXY``): the client names the destination of its connection.

DNS_TIMEOUT: Final = 10.0
"""Seconds for a DNS query (the default of a cluster's ``connectTimeout``)."""


class ProxyTunnelEnd:
    """The proxy's end of the connection inside the tunnel (``TunnelEndpoint`` of ``net/http/relay.py``)."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self.ended = False

    @property
    def body(self) -> ProxyTunnelEnd:
        """The data from the destination."""
        return self

    async def receive(self) -> bytes:
        data = await self._connection.receive()
        self.ended = not data
        return data

    def send_nowait(self, data: bytes) -> bool:  # noqa: ARG002 - a connection in memory has only ``send``
        return False

    async def send(self, data: bytes, *, end: bool = False) -> None:
        if data:
            await self._connection.send(data)
        if end:
            await self._connection.send_eof()

    def abort(self, error: Exception) -> None:
        self._connection.abort(error)

    def finish(self) -> None:
        self._connection.close()


async def open_tunnel(exchange: ProxyExchange, connect: Callable[[Address, str], Connection | None]) -> Response:
    """Accept a CONNECT. It opens a new connection inside the tunnel.

    Raises:
        ProtocolError: its authority is not an address (400).
        UpstreamError: DNS does not know the name (DF), the destination is blocked or this proxy (UH), or there are
            too many connections (UO).
    """
    connection = exchange.connection
    try:
        target = Address.parse(exchange.request.authority.decode("ascii", "replace"))
    except ConfigError as error:
        raise ProtocolError(
            f"CONNECT needs a destination HOST:PORT: {error}", detail="invalid_connect_authority"
        ) from error
    exchange.config.check_host(exchange, target.host)
    destination = Address(await _resolve(exchange, target), target.port)
    is_own_port = destination.port in (connection.destination_port, connection.local.port)
    if is_own_port or exchange.runtime.listen_addresses.is_own(destination):
        raise no_healthy_upstream_error(f"{destination} is this proxy's own port: use the address of the service")
    reason = exchange.config.virtual_address_reason(destination, final=False)
    if reason and not exchange.config.external_name(destination):
        # Before the response 200, the client can still receive the reason.
        raise no_healthy_upstream_error(reason)
    tunnel_host = "" if is_ip_literal(target.host) else target.host.lower()
    inner = connect(destination, tunnel_host)
    if inner is None:
        cause = "this proxy has reached its connection limit: raise --limit connections"
        raise UpstreamError("overflow", ResponseFlag.UPSTREAM_OVERFLOW, cause=cause)
    tunnel = ProxyTunnelEnd(inner)
    exchange.tunnel = tunnel
    exchange.current = tunnel
    exchange.detail = "connect"
    return Response(ResponseHead(200, Headers(), length=None), EMPTY_BODY, local=True)


def _report_tunnel(exchange: ProxyExchange) -> None:
    """Pass a finished CONNECT to the observers. Those for connections log it, but count no request."""
    config = exchange.config
    method = exchange.request.method
    observe = config.observers.request
    if is_opened_tunnel(method, exchange):
        observe = config.observers.connection
    elif is_failed_tunnel(method, exchange):
        config.tcp_metrics.count_failed(exchange)
        observe = config.observers.connection
    observe(exchange, exchange.runtime.now())


async def _resolve(exchange: ProxyExchange, target: Address) -> str:
    """Resolve a name. Names of the mesh come first, because DNS may not know them."""
    host = target.host
    if is_ip_literal(host):
        return host
    config = exchange.config
    name = host.lower().rstrip(".")
    try:
        addresses = config.names().find(name)
    except ConfigError as error:
        raise UpstreamError("no cluster", ResponseFlag.NO_CLUSTER, cause=config.unreadable_reason(error)) from error
    if addresses:
        return addresses[0]
    if config.blocks_name(exchange.request, Address(name, target.port)):
        # A query would already take the name to a server outside the mesh.
        exchange.cluster = BLACK_HOLE
        namespace = config.snapshot.telemetry.node.namespace
        raise no_healthy_upstream_error(blocked_host_reason(config.clusters_like(name), exchange.request, namespace))
    cause = f"{host}: DNS did not answer within {DNS_TIMEOUT:g} s"
    is_unavailable = True
    with cancelled_with(exchange, DNS_TIMEOUT):
        try:
            return (await exchange.runtime.resolver.resolve(host))[0]
        except ConnectionLost as error:
            cause = str(error)
            is_unavailable = isinstance(error, DnsUnavailable)
    raise dns_error(exchange, cause, is_unavailable=is_unavailable)
