"""Relays a TCP connection between a client and a cluster.

A side gets a clean end only from ``_Relay._finish``, after the other side has ended its stream. Every other exit is a reset.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import trio

from meshd.errors import ConnectionLost, DeadlineExceeded, MeshdError, ResponseFlag, UpstreamError, strip_traceback
from meshd.net.abc import AcknowledgedConnection, Connection
from meshd.net.http.headers import RequestHead
from meshd.net.linger import undelivered, wait_delivered
from meshd.net.reuse.connection import Stream
from meshd.net.sniffing import relay_first_line
from meshd.net.tcp import (
    CHUNK,
    Flow,
    mark_complete,
    mark_incomplete,
    relay_small_pieces,
    relay_until_end,
    socket_of,
    wait_last_data,
)
from meshd.net.timers import Timer
from meshd.protocol.messages.reasons import EARLY_END, SERVER_END
from meshd.protocol.snapshot.instances import MESH_NAME_PREFIX
from meshd.protocol.snapshot.listener import TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import BLACK_HOLE, PASSTHROUGH, REMOTE_ALPN, REUSE_OFFER, TCP_OFFER, bound_host
from meshd.proxy.config import CompiledFilterChain, CompiledSnapshot
from meshd.proxy.downstream.attempts import ConnectAttempts
from meshd.proxy.downstream.forgery import ForgeryCheck
from meshd.proxy.passthrough import application_host, host_for_connection, host_for_server_name
from meshd.proxy.reasons import closed_connection_reason
from meshd.proxy.runtime import Runtime
from meshd.proxy.upstream.balancer import RequestSource
from meshd.proxy.upstream.cluster import PassthroughUpstream, Upstream
from meshd.proxy.upstream.endpoint import Host
from meshd.proxy.upstream.exposed import find_named_instance
from meshd.proxy.upstream.instances import InstanceDestination
from meshd.proxy.upstream.views import tcp_view
from meshd.proxy.upstream.waiting import EndpointWait, is_unreachable, is_untrusted_server
from meshd.request.exchange import ConnectionInfo, Exchange, Subrequest, SubrequestResult
from meshd.telemetry.metrics.istio import TcpSeries
from meshd.telemetry.metrics.waits import WaitSeries

MAX_HOST_SELECTIONS: Final = 5
"""Number of picks to find a host that has not failed yet for this connection (Istio's value for HTTP)."""
FIRST_PEER_CHECK: Final = 0.5
"""Seconds. By then, a client has set its keep-alive options, and has not sent its first probe."""
PEER_CHECK_INTERVAL: Final = 2.0
"""Seconds between two checks whether data arrives (``net/keepalive.py``). An idle connection needs none."""
LONG_WAIT: Final = 1.0
"""Seconds without a response after which the next of these checks counts a connection as waiting."""
MAX_KEEPALIVE_READS: Final = 3
"""The kernel does not show the keep-alive timer of a client at a moment when its data is on the way."""
MAX_LAST_MESSAGE_SIZE: Final = 256
"""Most database clients send a short message just before they close. A socket with so few bytes has room for the end."""
_CONNECTION_ERRORS: Final = (MeshdError, OSError, trio.ClosedResourceError, trio.BrokenResourceError)

RelayStart = Callable[[Connection, Connection, Callable[[int], None]], Awaitable[None]]
"""Forwards the first bytes of a client, and checks them."""


def connection_id(client: str, server: str) -> bytes:
    """Return the ID of a refused connection, in the form of a UUID.

    TCP has no header for an ID. Both proxies derive it from the two addresses, so `meshd why` finds both records.
    """
    digits = hashlib.sha256(f"{client} {server}".encode()).hexdigest()
    return f"{digits[:8]}-{digits[8:12]}-4{digits[12:15]}-8{digits[15:18]}-{digits[18:30]}".encode()


class TcpExchange(Exchange):
    """An exchange without a request. Observers may send requests in its name when it is over."""

    __slots__ = ("config", "runtime")

    def __init__(
        self, connection: ConnectionInfo, request: RequestHead, runtime: Runtime, config: CompiledSnapshot
    ) -> None:
        self._begin(connection, request, runtime.now())
        self.runtime = runtime
        self.config = config
        if connection.is_intercept:
            self.config = config.for_developers(self)

    def send_subrequest(self, subrequest: Subrequest) -> Awaitable[SubrequestResult]:
        return self.runtime.send_subrequest(self.config, self.connection, subrequest)

    def start_task(self, work: Callable[[], Awaitable[None]]) -> None:
        self.runtime.start_task(work)


class _ServerConnection:
    """An open connection to a host."""

    __slots__ = ("connection", "host", "upstream")

    def __init__(self, upstream: Upstream, host: Host, connection: Connection) -> None:
        self.upstream: Final = upstream
        self.host: Final = host
        self.connection: Final = connection

    def close(self) -> None:
        self.connection.close()
        self.upstream.closed_tcp(self.host)


class TcpConnection:
    """One TCP connection of a client. Created by the acceptor when the filter chain is known."""

    def __init__(
        self,
        info: ConnectionInfo,
        connection: Connection,
        runtime: Runtime,
        config: CompiledSnapshot,
        chain: CompiledFilterChain,
    ) -> None:
        self._connection = connection
        self._runtime = runtime
        self._chain = chain
        # The record of a TCP connection is an exchange without a method.
        self._exchange = TcpExchange(info, RequestHead(b"", b""), runtime, config)
        self._config = self._exchange.config
        self._early_result: _ServerConnection | MeshdError | None = None
        self.checks_first_line = False
        """Whether the first bytes of the client can still become HTTP."""
        self.forgery_check: ForgeryCheck | None = None
        """Set if the server may be a web server that trusts the headers of its sidecar."""
        self.carries_requests = False
        """Whether the client is a proxy that retries its requests once it knows that the server is gone."""
        self.alpn: tuple[str, ...] = REUSE_OFFER if config.snapshot.reuses_tcp else TCP_OFFER
        """The offer to the sidecar of the server."""
        self.idle_timeout = 0.0
        """Known when the cluster is chosen. With 0, a half-closed connection has no limit either."""
        self.scope: trio.CancelScope | None = None
        """The cancel scope around ``run``."""

    def destination(self) -> str:
        """The user of shared pools that this connection counts for."""
        tcp = self._chain.tcp
        cluster = tcp.clusters[0][0] if tcp is not None and tcp.clusters else ""
        return str(self._exchange.connection.local) if cluster == PASSTHROUGH else cluster

    def started(self) -> float:
        return self._exchange.started

    async def connect_early(self) -> Connection | None:
        """Connect to the server before ``run``, which uses this connection or reports the failure."""
        try:
            server = await self._open()
        except MeshdError as error:
            self._early_result = error
            return None
        self._early_result = server
        return server.connection

    def discard(self) -> None:
        """Close the connection of ``connect_early``. ``run`` opens no other one."""
        early = self._early_result
        if isinstance(early, _ServerConnection):
            early.close()
            self._early_result = ConnectionLost("the connection ended before either side sent data")

    async def run(self) -> None:
        """Forward bytes until both directions have ended; then report the record to the observers."""
        exchange = self._exchange
        connection = self._connection
        _mark_incomplete(connection)
        try:
            await self._relay()
            connection.close()
        except UpstreamError as error:
            exchange.flags.append(error.flag)
            if error.flag is ResponseFlag.UPSTREAM_CONNECTION_FAILURE:
                exchange.flags.append(ResponseFlag.RETRY_LIMIT_EXCEEDED)
            exchange.reason = self._reason(error)
            exchange.upstream_failure = exchange.reason
            # With an id, `meshd why` finds the connection.
            exchange.request_id = self._runtime.request_ids.take()
            if not exchange.upstream_local:
                self._config.tcp_metrics.count_failed(exchange)
            connection.abort(error)
            strip_traceback(error)
        except (MeshdError, OSError) as error:
            exchange.reason = str(error)
            if exchange.upstream_host and not exchange.bytes_sent:
                # A server that denies the caller closes the connection like this.
                exchange.reason += f"; the server at {exchange.upstream_host} sent no data: check its log"
            exchange.request_id = self._failure_id()
            connection.abort(error)
            strip_traceback(error)
        except BaseException:
            # A drain's deadline or a bug cancelled this connection. A reset shows both sides that the data is
            # incomplete.
            exchange.reason = "the proxy ended this connection"
            connection.abort(ConnectionLost("the proxy ends this connection"))
            raise
        finally:
            connection.close()
            for each in self._chain.filters:
                if (note := getattr(each, "note", None)) is not None:
                    note(exchange)
            self._config.observers.connection(exchange, self._runtime.now())

    def _failure_id(self) -> bytes:
        exchange = self._exchange
        if exchange.upstream_local and not exchange.bytes_sent:
            return connection_id(exchange.upstream_local, exchange.upstream_host)
        return self._runtime.request_ids.take()

    async def _open(self) -> _ServerConnection:
        exchange = self._exchange
        config = self._config
        tcp = self._chain.tcp
        assert tcp is not None
        called = exchange.connection.local
        process = config.snapshot.process
        if process is not None and process.denied_hosts and exchange.connection.direction is Direction.OUTBOUND:
            config.check_host(exchange, exchange.connection.server_name or config.external_name(called))
        upstream = self._choose_upstream(tcp)
        instance: Host | None = None
        if isinstance(called, InstanceDestination) and upstream.cluster.name != BLACK_HOLE:
            upstream, instance = called.instance.find_host(config.upstream, upstream)
        exchange.cluster = upstream.cluster.name
        if exchange.cluster.startswith(MESH_NAME_PREFIX):
            upstream, instance = await find_named_instance(upstream, exchange.connection.server_name)
        limits = upstream.cluster.limits
        # Keep-alive probes find dead peers, so only a gateway needs a default against clients that never leave.
        has_timeout = limits.has_tcp_idle_timeout or exchange.connection.direction is Direction.GATEWAY
        self.idle_timeout = tcp.idle_timeout or (limits.tcp_idle_timeout if has_timeout else math.inf)
        if instance is None and self._runtime.limits.endpoint_wait:
            return await self._connect_or_wait(upstream)
        return await self._connect(upstream, instance, [])

    async def _connect_or_wait(self, upstream: Upstream) -> _ServerConnection:
        wait = EndpointWait(upstream)
        tried: list[Host] = []
        standby: Host | None = None
        try:
            while True:
                try:
                    return await self._connect(upstream, standby, tried)
                except UpstreamError as error:
                    may_wait = is_unreachable(error, upstream) and not is_untrusted_server(error, upstream)
                    if not (may_wait and wait.enter(upstream)):
                        raise
                await wait.pause()
                if isinstance(self._connection, AcknowledgedConnection) and self._connection.peer_closed():
                    raise ConnectionLost("the client disconnected while the service had no instance")
                upstream = upstream.current()
                self._exchange.attempts = 0
                # As in ``UpstreamAttempts._choose``.
                if (standby := upstream.pick_elsewhere(tried, is_retry=False)) is None:
                    tried.clear()
        finally:
            wait.leave()

    async def _relay(self) -> None:
        exchange = self._exchange
        config = self._config
        early = self._early_result
        self._early_result = None
        if isinstance(early, MeshdError):
            raise early
        server = early or await self._open()
        connection = server.connection
        _mark_incomplete(connection)
        exchange.upstream_local = str(connection.local)
        exchange.upstream_link = ("", connection.tls)
        exchange.upstream_mtls = connection.tls is not None and bool(connection.tls.peer_uri)
        series, waits = config.tcp_metrics.count_opened(exchange)
        config.observers.running[exchange] = None
        try:
            relay = _Relay((self._connection, connection), exchange, self._runtime, (series, waits), self.idle_timeout)
            relay.carries_requests = self.carries_requests
            relay_start = self._relay_checked if self._needs_check() else None
            await relay.run(server.upstream.cluster.limits.max_connection_duration, relay_start)
        finally:
            server.close()
            series.closed.inc()
            config.observers.running.pop(exchange, None)

    def _needs_check(self) -> bool:
        """Most protocols show in their first message that they are not HTTP, and then get the faster relay at once."""
        if self.checks_first_line or self.forgery_check is None:
            return self.checks_first_line
        data = self._connection.receive_nowait()
        if not data:
            return True
        self._connection.unread(data)
        return not self.forgery_check.is_other_protocol(data)

    async def _relay_checked(self, source: Connection, sink: Connection, count_bytes: Callable[[int], None]) -> None:
        """A ``RelayStart``."""
        forgery_check = self.forgery_check

        async def send(piece: bytes) -> None:
            if forgery_check is not None:
                forgery_check.check(piece, has_response=self._exchange.bytes_sent > 0)
            count_bytes(len(piece))
            await sink.send(piece)

        if self.checks_first_line:
            await relay_first_line(source, send)
        while forgery_check is not None and not forgery_check.is_done and (piece := await source.receive()):
            await send(piece)

    async def _connect(self, upstream: Upstream, instance: Host | None, tried: list[Host]) -> _ServerConnection:
        """A connection to the instance that the client has called, or else to one of the hosts."""
        exchange = self._exchange
        await upstream.wait_ready()
        alpn = (*self.alpn, REMOTE_ALPN) if exchange.connection.is_remote else self.alpn

        async def pick() -> Host:
            picked = instance or await self._pick_host(upstream, tried)
            tried.append(picked)
            exchange.attempts += 1
            host = tcp_view(upstream, picked, exchange.connection)
            self._record_host(host)
            return host

        requested = upstream.cluster.headless and upstream.requested_host(exchange.connection) is not None
        if instance or requested or upstream.only is not None or isinstance(upstream, PassthroughUpstream):
            host = await pick()
            return _ServerConnection(upstream, host, await upstream.open_tcp(host, alpn))
        host, connection = await ConnectAttempts(upstream, pick, alpn).take()
        self._record_host(host)
        return _ServerConnection(upstream, host, connection)

    def _record_host(self, host: Host) -> None:
        self._exchange.upstream_host = host.name
        self._exchange.upstream_peer = host.endpoint.peer

    def _choose_upstream(self, tcp: TcpProxy) -> Upstream:
        config = self._config
        point = self._runtime.rng.random() * sum(weight for _, weight in tcp.clusters)
        name = ""
        for name, weight in tcp.clusters:  # noqa: B007 - after a rounding error, the last one is used
            point -= weight
            if point < 0:
                break
        upstream = config.upstreams.get(name) or config.upstream(name)
        if upstream is None:
            cause = config.missing_cluster_reason(name, tcp.missing)
            raise UpstreamError("no cluster", ResponseFlag.NO_CLUSTER, cause=cause)
        return upstream

    def _reason(self, error: UpstreamError) -> str:
        """The reason of a failure. The cluster for connections without a destination does not know their address."""
        exchange = self._exchange
        snapshot = self._config.snapshot
        if error.flag is not ResponseFlag.NO_HEALTHY_UPSTREAM or exchange.cluster != BLACK_HOLE:
            return str(error)
        clusters = self._config.clusters_like(bound_host(exchange.connection.listener))
        return closed_connection_reason(clusters, exchange.connection, snapshot.telemetry.node.namespace)

    async def _pick_host(self, upstream: Upstream, failed: Sequence[Host]) -> Host:
        if not isinstance(upstream, PassthroughUpstream):
            requested = upstream.requested_host(self._exchange.connection) if upstream.cluster.headless else None
            return (
                requested or upstream.only or upstream.pick(RequestSource(self._exchange), failed, MAX_HOST_SELECTIONS)
            )
        if upstream.cluster.captured_port:
            return application_host(self._exchange, upstream)
        if upstream.cluster.dynamic_dns:
            return await host_for_server_name(self._exchange, upstream)
        return await host_for_connection(self._exchange, upstream)


def _mark_incomplete(connection: Connection) -> None:
    # The peer of a stream accepts only END as a clean end, so its socket needs no option.
    if not isinstance(connection, Stream):
        mark_incomplete(connection)


def _can_reset(connection: Connection) -> bool:
    return isinstance(connection, Stream) and connection.can_reset()


class _Relay:
    """Forwards both directions: with one task while no send can wait, and then with a task for each direction."""

    def __init__(
        self,
        ends: tuple[Connection, Connection],
        exchange: Exchange,
        runtime: Runtime,
        series: tuple[TcpSeries, WaitSeries],
        timeout: float,
    ) -> None:
        """``ends``: the connections to the client and to the server."""
        self._client, self._server = ends
        self._exchange = exchange
        self._series, self._waits = series
        self._waiting_since = math.inf
        """The time of the client's last bytes, until the server sends some."""
        self._is_long_wait = False
        self._responses = 0
        self._runtime = runtime
        self._timeout = timeout
        self._idle_timeout = timeout
        self._last_data = runtime.now()
        """Only updated while there is an idle timer."""
        self._idle_timer: Timer | None = None
        self._peer_check_timer: Timer | None = None
        self._keepalive_reads = MAX_KEEPALIVE_READS if exchange.connection.direction is Direction.OUTBOUND else 0
        self._finished_sinks: tuple[Connection, ...] = ()
        """The sides to which all data of the other side was sent."""
        self._failure: Exception | None = None
        self._resetting: Stream | None = None
        """The side that still has to be told about the failure."""
        self._pumps: trio.CancelScope | None = None
        """Set if each direction has a task."""
        self.carries_requests = False

    async def run(self, duration: float, relay_start: RelayStart | None) -> None:
        """Forward until both sides have ended, or for this number of seconds; 0: no limit."""
        timeout = self._timeout
        duration_timer = self._runtime.timers.after(duration, self._duration_exceeded, self) if duration else None
        if timeout and timeout < math.inf:
            self._idle_timer = self._runtime.timers.after(timeout, self._idle_timeout_exceeded, self)
        if self._keepalive_reads:
            self._peer_check_timer = self._runtime.timers.after(FIRST_PEER_CHECK, self._check_peers, self)
        try:
            await self._forward(relay_start)
            if self._resetting is not None and self._failure is not None:
                await self._resetting.reset(self._failure, self._runtime.timers)
        finally:
            self._end(ConnectionLost("the proxy ends this connection"))
            self._count_end()
            for timer in (self._idle_timer, self._peer_check_timer, duration_timer):
                if timer is not None:
                    timer.cancel()
        if self._failure is not None and not isinstance(self._failure, DeadlineExceeded):
            raise self._failure
        strip_traceback(self._failure)

    async def _forward(self, relay_start: RelayStart | None) -> None:
        """A failure in either direction ends both: see ``_fail``."""
        up = Flow(self._client, self._server, self._count_received, self._needs_peer_check)
        down = Flow(self._server, self._client, self._count_sent, self._needs_peer_check)
        if relay_start is None and socket_of(self._client) is not None and socket_of(self._server) is not None:
            # Only a task may start the timer for the first data.
            self._touch()
            await relay_small_pieces(up, down)
            for flow, other in ((up, down), (down, up)):
                if flow.has_ended and await self._finish_at_once(flow):
                    await self._pump(other)
                    return
        async with trio.open_nursery() as nursery:
            self._pumps = nursery.cancel_scope
            nursery.start_soon(self._pump, down)
            await self._pump(up, relay_start)

    async def _finish_at_once(self, flow: Flow) -> bool:
        """End a direction whose source has ended, unless that could wait: the other one is not forwarded meanwhile."""
        sink = socket_of(flow.sink)
        if flow.source.truncated or self._is_large() or sink is None:
            return False
        if sink.undelivered() > MAX_LAST_MESSAGE_SIZE or not sink.holds(0):
            return False
        try:
            await self._finish(flow.sink)
        except _CONNECTION_ERRORS as error:
            flow.error = error
            return False
        return True

    def _is_large(self) -> bool:
        return self._exchange.bytes_sent + self._exchange.bytes_received > CHUNK

    # The metrics grow during the connection, because it may last for days (Istio reports every 15 s).
    def _count_received(self, size: int) -> None:
        self._exchange.bytes_received += size
        self._series.received.value += size
        if size:
            self._waiting_since = self._runtime.now()
        self._touch()

    def _count_sent(self, size: int) -> None:
        self._exchange.bytes_sent += size
        self._series.sent.value += size
        if size and self._waiting_since < math.inf:
            self._responses += 1
            self._end_wait()
        self._touch()

    def _end_wait(self) -> None:
        self._waits.waits.observe((self._runtime.now() - self._waiting_since) * 1000.0)
        self._waiting_since = math.inf
        if self._is_long_wait:
            self._is_long_wait = False
            self._waits.waiting.value -= 1

    def _check_wait(self) -> bool:
        """Count a long wait before it ends, because it may never end. Return whether to check again."""
        if self._is_long_wait or self._waiting_since == math.inf:
            return False
        if self._runtime.now() - self._waiting_since < LONG_WAIT:
            return True
        self._is_long_wait = True
        self._waits.waiting.value += 1
        return False

    def _count_end(self) -> None:
        is_waiting = self._waiting_since < math.inf
        if is_waiting:
            # A client that gives up has waited too.
            self._end_wait()
        if self._responses < 2:
            self._exchange.ending = EARLY_END
            self._waits.early_ends.value += 1
        elif not is_waiting:
            self._exchange.ending = SERVER_END
            self._waits.server_ends.value += 1

    def _touch(self) -> None:
        if self._idle_timer is not None:
            self._last_data = self._runtime.now()
            self._idle_timer.deadline = self._last_data + self._timeout
        if self._peer_check_timer is None:
            self._peer_check_timer = self._runtime.timers.after(PEER_CHECK_INTERVAL, self._check_peers, self)

    def _needs_peer_check(self) -> bool:
        return self._peer_check_timer is None

    def _check_peers(self) -> None:
        self._peer_check_timer = None
        client = socket_of(self._client)
        server = socket_of(self._server)
        if self._keepalive_reads and client is not None and server is not None:
            self._keepalive_reads -= 1
            server.copy_keepalive(client, self._runtime.now() - self._exchange.started)
        if self.carries_requests and isinstance(self._server, AcknowledgedConnection) and self._server.unresponsive():
            # The caller's ``Connector`` cannot see this, because this machine acknowledges its data.
            self.abort(ConnectionLost(f"{self._server.peer} no longer acknowledges data"))
            return
        waiting = [each for each in (client, server) if each is not None and each.has_unacknowledged_data()]
        for each in waiting:
            if each.has_timed_out():
                self.abort(ConnectionLost(f"{each.peer} no longer acknowledges data"))
                return
        if self._check_wait() or waiting:
            self._peer_check_timer = self._runtime.timers.after(PEER_CHECK_INTERVAL, self._check_peers, self)

    def _duration_exceeded(self) -> None:
        self._exchange.flags.append(ResponseFlag.DURATION_TIMEOUT)
        self.abort(DeadlineExceeded("tcp connection duration"))

    def _idle_timeout_exceeded(self) -> None:
        is_blocked = any(undelivered(each) for each in (self._client, self._server) if each not in self._finished_sinks)
        if is_blocked and self._runtime.now() + self._timeout <= self._last_data + self._idle_timeout:
            # The shorter limit after a half-close is for a silent sender, not for a receiver that pauses.
            self._idle_timer = self._runtime.timers.after(self._timeout, self._idle_timeout_exceeded, self)
        else:
            self.abort(DeadlineExceeded("tcp idle timeout"))

    def abort(self, error: Exception) -> None:
        if self._failure is None:
            self._failure = error
            if isinstance(error, DeadlineExceeded):
                self._end(error)
            else:
                self._client.abort(error)
                self._server.abort(error)

    def _fail(self, error: Exception) -> None:
        """As ``abort``, after one side has failed. A reusable connection survives this if it can."""
        if self._failure is not None:
            return
        for side, other in ((self._client, self._server), (self._server, self._client)):
            if isinstance(side, Stream) and side.can_reset():
                self._failure = error
                self._resetting = side
                other.abort(error)
                if self._pumps is not None:
                    self._pumps.cancel()
                return
        self.abort(error)

    def _end(self, error: Exception) -> None:
        """Reset both sides, except one whose stream is complete: the kernel may still have to deliver its end."""
        for sink in self._finished_sinks:
            sink.close()
        self._client.abort(error)
        self._server.abort(error)

    async def _finish(self, sink: Connection) -> None:
        await sink.send_eof()
        if not isinstance(sink, Stream):
            mark_complete(sink)
        self._finished_sinks += (sink,)
        if self._is_large():
            # Neither the timeout below nor a proxy that stops may cut off a slow receiver.
            await self._wait_delivered(sink)
        if self._timeout and (len(self._finished_sinks) == 1 or self._is_large()):
            # The other direction may continue, but not without data for ever.
            self._timeout = min(self._timeout, self._runtime.limits.tcp_half_close_timeout)
            if self._idle_timer is not None:
                self._idle_timer.cancel()
            self._idle_timer = self._runtime.timers.after(self._timeout, self._idle_timeout_exceeded, self)

    async def _wait_delivered(self, sink: Connection) -> None:
        if isinstance(sink, Stream):
            await sink.wait_delivered()
        elif not isinstance(self._client, Stream) or self._exchange.bytes_received > CHUNK:
            # After a small upload, the next stream may already wait for this one.
            await wait_delivered(sink)

    async def _pump(self, flow: Flow, relay_start: RelayStart | None = None) -> None:
        source = flow.source
        sink = flow.sink
        count = flow.count_bytes
        try:
            flow.raise_error()
            if relay_start is not None:
                await relay_start(source, sink, count)
            await relay_until_end(source, sink, self._runtime.pipes, count, self._needs_peer_check)
            await self._finish(sink)
        except _CONNECTION_ERRORS as error:
            await self._deliver_last_data(source, sink)
            self._fail(error)

    async def _deliver_last_data(self, source: Connection, sink: Connection) -> None:
        """Wait for the data that a reset would destroy. ``Stream.reset`` destroys none."""
        if not (isinstance(source, Stream) and source.is_reset_by_peer):
            await wait_last_data(source, sink, lambda: source in self._finished_sinks)
        if source in self._finished_sinks and not _can_reset(source):
            # The other side has sent everything and closed.
            await wait_delivered(source)
        sock = socket_of(source)
        if sock is not None and not sock.is_closed and not _can_reset(sink):
            # The data may be complete: a peer can reset a connection after its last byte.
            await wait_delivered(sink)
