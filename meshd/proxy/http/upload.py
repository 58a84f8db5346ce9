"""The request body on its way upstream: buffered for filters and retries, limited in time, and counted for gRPC.

*Slow clients* (``UploadMonitor``). Only the time in which the proxy waited for the client counts, because a slow server
must not cause the status 408. Bodies that may pause for long (gRPC, HTTP/2 without a length, tunnels) have only the
stream idle timeout.

*Filters that need the whole body* (``hold_body``). The exchange keeps the data that was read. When the body is
complete, the request continues with all of it, so it can be retried. When the body is too long, the proxy first sends
the data that was read, and then the rest as it arrives.

*Upload* (``RequestUpload``). One task reads from the client and writes to the server of the current attempt. It keeps
the data up to a limit, so that another attempt can send it again. When the body is longer than the limit, no further
attempt is possible. The upload ends with the response, unless the server has accepted the request (``is_upload_wanted``).

*gRPC messages* (``count_requests``). The messages are counted between the filters of a route and its server, where
gRPC-Web is already converted to gRPC. The metrics grow during a call, because a stream may last for days. Their
labels are known only when the response head arrives; the messages before it are added then.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import Final

import attrs
import trio

from meshd.errors import DeadlineExceeded, MeshdError, ProtocolError, UpstreamError
from meshd.net.http.abc import Body, ClientStream
from meshd.net.http.headers import RequestHead
from meshd.net.http.relay import MIN_SPLICE_SIZE, splice_body
from meshd.net.timers import Timer
from meshd.proxy.http.replies import BODY_TIMEOUT, REQUEST_TIMEOUT, ClientGone, StreamIdle
from meshd.proxy.http.request import ProxyExchange, WrappedBody, arriving_body
from meshd.request.exchange import Exchange, Response
from meshd.telemetry.metrics.istio import MessageCounter
from meshd.units import KIB, SECONDS

# Ends requests whose bodies arrive too slowly (status 408).


class ClientWaitTime:
    """How long the proxy waited for a client."""

    def __init__(self) -> None:
        self.waiting_since = math.inf
        """When the current wait began (trio's clock)."""
        self.waited = 0.0
        """Total seconds of all finished waits."""


@attrs.define(eq=False)
class UploadMonitor:
    """Monitors one upload. Created by ``watch``; the caller ends it."""

    wait: ClientWaitTime
    exchange: ProxyExchange
    timeout: float
    min_rate: float
    """Minimum bytes per second."""
    _received: int = 0
    _waited: float = 0.0
    _timer: Timer | None = None
    _deadline: Timer | None = None
    """The end of ``HttpManager.request_timeout``."""

    @classmethod
    def watch(cls, wait: ClientWaitTime, exchange: ProxyExchange) -> UploadMonitor | None:
        """Start monitoring, if there is a limit that applies to this body."""
        limits = exchange.config.limits
        timeout = exchange.manager.http.body_timeout or limits.body_timeout
        checks_rate = bool(timeout) and not exchange.grpc and _has_foreseeable_end(exchange)
        request_timeout = exchange.manager.http.request_timeout
        if not checks_rate and not request_timeout:
            return None
        monitor = cls(wait, exchange, timeout, limits.body_rate, exchange.stream.bytes_received)
        if checks_rate:
            monitor._timer = exchange.config.timers.after(timeout, monitor._check)
        if request_timeout:
            monitor._deadline = exchange.config.timers.at(exchange.started + request_timeout, monitor._expire)
        return monitor

    def end(self) -> None:
        """Stop, because the body is complete or no longer needed."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None

    def _expire(self) -> None:
        self._deadline = None
        if not self.exchange.stream.response_started:
            self.exchange.abort(ProtocolError("request timeout", status=408, detail=REQUEST_TIMEOUT))

    def _check(self) -> None:
        exchange, wait = self.exchange, self.wait
        received = exchange.stream.bytes_received
        waited = wait.waited + max(0.0, exchange.config.now() - wait.waiting_since)
        new_bytes, new_wait = received - self._received, waited - self._waited
        # A client is too slow if the proxy mostly waited for it, and it sent less than the minimum in this time.
        # A client that waits for the server's 100 response is not slow.
        expects_continue = exchange.stream.expectation == "forwarded" and not received
        if new_wait > self.timeout / 2 and new_bytes < self.min_rate * new_wait and not expects_continue:
            self._timer = None
            exchange.config.slow_bodies(exchange.connection.listener)
            exchange.abort(ProtocolError("the request body arrived too slowly", status=408, detail=BODY_TIMEOUT))
            return
        self._received, self._waited = received, waited
        self._timer = exchange.config.timers.after(self.timeout, self._check)


def _has_foreseeable_end(exchange: ProxyExchange) -> bool:
    request = exchange.request
    if request.upgrade or request.method == b"CONNECT":
        return False
    return request.length is not None or request.version != "HTTP/2"


# Holds a request until its body is complete, for filters that need the whole body.


async def hold_body(exchange: Exchange, max_size: int, part: bool = False) -> bytes | None:  # noqa: FBT001, FBT002 - only ``ProxyExchange`` calls it
    """Read the body for a filter, as ``Exchange.hold_body`` describes."""
    assert isinstance(exchange, ProxyExchange)
    if exchange.nursery is not None:
        if exchange.attempts:
            return None  # The client has disconnected, or the exchange is ending.
        await _read_body(exchange, max_size - 1 if part else max_size)
    whole = exchange.nursery is None or exchange.stream.body.ended
    return exchange.body if part or (whole and len(exchange.body) <= max_size) else None


async def _read_body(exchange: ProxyExchange, max_size: int) -> None:
    """Read until the end of the body, or until the limit.

    Raises:
        MeshdError: the client disconnected, sent an invalid body, or sent nothing for too long.
    """
    body = arriving_body(exchange)
    now, wait = exchange.config.now, ClientWaitTime()
    data = bytearray(exchange.body)
    monitor = UploadMonitor.watch(wait, exchange)
    try:
        while not body.ended and len(data) <= max_size:
            wait.waiting_since = now()
            data += await body.receive()
            wait.waited += now() - wait.waiting_since
            wait.waiting_since = math.inf
            exchange.touch()
    except DeadlineExceeded:
        raise StreamIdle from None
    except ProtocolError:
        raise
    except _CLOSED_ERRORS as error:
        raise ClientGone(str(error)) from error
    finally:
        if monitor is not None:
            monitor.end()
    exchange.body = bytes(data)
    exchange.stream.check_client()
    # Only an upload can send trailers.
    if body.ended and body.trailers is None:
        exchange.nursery = None
        exchange.uploaded = now()


_CLOSED_ERRORS: Final = (MeshdError, trio.ClosedResourceError, trio.BrokenResourceError)
"""The exceptions of a connection that the peer or this process has ended."""


MAX_FIRST_PIECE_SIZE: Final = 60 * KIB
"""Bytes of a body that are sent before the proxy reads the response. They fit into the first window of TCP and of HTTP/2.
More could wait for a server that responds without reading."""


class RequestUpload:
    """The upload of one exchange for all its attempts."""

    def __init__(self, body: Body, first: bytes, *, keep: int, done: Callable[[], None]) -> None:
        """``first`` was already read; ``done`` is called once when the client has sent everything."""
        self._body = body
        self._max_kept_size = keep
        self._on_complete = done
        # The kept beginning is None when it became too long.
        self._kept: bytearray | None = bytearray(first)
        self._unsent = first
        self._nothing_sent = True
        self._complete = False
        self._scope: trio.CancelScope | None = None
        self._stopped: trio.Event | None = None
        self._wait = ClientWaitTime()
        if not body.ended:
            self._forget_if_long()

    @property
    def replayable(self) -> bool:
        """Whether another attempt can send the body from the beginning."""
        return self._kept is not None or self._nothing_sent

    @property
    def read(self) -> bool:
        """Whether the client has sent everything."""
        return self._complete

    async def begin(self, stream: ClientStream, head: RequestHead, exchange: ProxyExchange) -> None:
        """Send the head with the available data, and send the rest in ``exchange.nursery``."""
        prefix, rest = bytes(self._kept) if self._kept is not None else self._unsent, b""
        if len(prefix) > MAX_FIRST_PIECE_SIZE:
            prefix, rest = prefix[:MAX_FIRST_PIECE_SIZE], prefix[MAX_FIRST_PIECE_SIZE:]
        self._nothing_sent = False
        is_last = self._ends_with_data()
        whole = is_last and not rest
        try:
            await stream.send_head(head, prefix, end=whole)
        except UpstreamError as error:
            self._nothing_sent = not error.sent
            raise
        self._unsent = b""
        if is_last:
            self._mark_complete()
        if whole:
            return
        assert exchange.nursery is not None
        self._scope = trio.CancelScope()
        self._stopped = exchange.upload_stopped = trio.Event()
        exchange.nursery.start_soon(self._run, stream, exchange, rest)

    async def stop(self) -> None:
        """End the current task, so that another attempt can read from the client."""
        if self._scope is not None and self._stopped is not None:
            self._scope.cancel()
            await self._stopped.wait()
        self._scope = None

    async def _run(self, stream: ClientStream, exchange: ProxyExchange, rest: bytes) -> None:
        scope, stopped = self._scope, self._stopped
        assert scope is not None
        assert stopped is not None
        monitor = UploadMonitor.watch(self._wait, exchange)
        try:
            with scope:
                if not rest or await self._send_rest(stream, rest):
                    await self._pump(stream, exchange)
                exchange.stream.check_client()
        finally:
            if monitor is not None:
                monitor.end()
            stopped.set()

    async def _send_rest(self, stream: ClientStream, rest: bytes) -> bool:
        """Send the kept data that did not fit with the head. Returns False when the server accepts no more."""
        try:
            await stream.send(rest, end=self._ends_with_data())
        except _CLOSED_ERRORS:
            return False
        return True

    async def _pump(self, stream: ClientStream, exchange: ProxyExchange) -> None:
        body, now, wait = self._body, exchange.config.now, self._wait
        while not body.ended:
            try:
                wait.waiting_since = now()
                data = await body.receive()
                wait.waited += now() - wait.waiting_since
                wait.waiting_since = math.inf
            except DeadlineExceeded:
                exchange.abort(StreamIdle())
                return
            except ProtocolError as error:
                # The client sent an invalid body. The server never sees its end; a response that has begun may still
                # finish.
                if not exchange.stream.response_started:
                    exchange.abort(error)
                return
            except _CLOSED_ERRORS as error:
                # The client disconnected, so the exchange is over.
                exchange.abort(ClientGone(str(error)))
                return
            exchange.touch()
            if data:
                self._remember(data)
            # mypy and mypyc assume that ``body.ended`` is still false.
            ended = self._body.ended
            if ended:
                self._mark_complete()
            try:
                await stream.send(data, end=self._ends_with_data())
                if len(data) >= MIN_SPLICE_SIZE and self._kept is None and not ended:
                    await splice_body(body, stream, exchange.config.pipes, exchange.touch)
            except _CLOSED_ERRORS:
                # The server accepts no more data, or has responded and closed the connection. The code that reads the
                # response decides which.
                return
        if body.trailers is not None:
            self._mark_complete()
            try:
                await stream.send_trailers(body.trailers)
            except _CLOSED_ERRORS:
                return

    def _ends_with_data(self) -> bool:
        """Whether the body has ended, and no trailers follow."""
        return self._body.ended and self._body.trailers is None

    def _remember(self, data: bytes) -> None:
        if self._kept is not None:
            self._kept += data
            self._forget_if_long()

    def _forget_if_long(self) -> None:
        if self._scope is not None and self._scope.cancel_called:
            # Another attempt is decided, and needs the beginning.
            return
        if self._kept is not None and len(self._kept) > self._max_kept_size:
            self._kept = None

    def _mark_complete(self) -> None:
        if not self._complete:
            self._complete = True
            self._on_complete()


LATE_UPLOAD_TIMEOUT: Final = 5 * SECONDS
"""Time without progress after which an upload ends, if its response is complete (nginx ``lingering_timeout``)."""


def is_upload_wanted(exchange: ProxyExchange) -> bool:
    """Whether a running upload must continue after its response.

    A server may accept a request first and read its body afterwards. With gRPC, the response ends the call.
    """
    stopped = exchange.upload_stopped
    if stopped is None or stopped.is_set():
        return False
    return 200 <= exchange.status < 300 and exchange.lease is not None and not exchange.grpc


async def finish_upload(exchange: ProxyExchange, sending: Awaitable[None]) -> None:
    """Send the response, and wait while the upload makes progress."""
    await sending
    stopped, received = exchange.upload_stopped, -1
    assert stopped is not None
    while not stopped.is_set() and received < exchange.stream.bytes_received:
        received = exchange.stream.bytes_received
        with trio.move_on_after(LATE_UPLOAD_TIMEOUT):
            await stopped.wait()


def count_requests(exchange: ProxyExchange) -> MessageCounter:
    """Count the messages of the client, beginning before the first attempt. Messages that are sent again count once."""
    messages = MessageCounter()
    messages.pass_on(exchange.body)
    if exchange.nursery is not None:
        exchange.observed_body = WrappedBody(arriving_body(exchange), messages.pass_on)
    return messages


async def count_responses(exchange: ProxyExchange, requests: MessageCounter, pending: Awaitable[Response]) -> Response:
    """Count the messages of the server, and publish the numbers of both directions."""
    response = await pending
    sent, received = exchange.config.message_metrics.series(exchange)
    requests.count_with(sent)
    if not response.local:
        messages = MessageCounter()
        messages.count_with(received)
        response.body = WrappedBody(response.body, messages.pass_on)
    return response
