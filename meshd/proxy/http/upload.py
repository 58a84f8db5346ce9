"""The request body on its way upstream: buffered for filters and retries, limited in time, and counted for gRPC.

*Slow clients* (``UploadMonitor``). Only the time in which the proxy waited for the client counts, because a slow server
must not cause the status 408. Bodies that may pause for long (gRPC, HTTP/2 without a length, tunnels) have only the
stream idle timeout.

*Filters that need the whole body* (``hold_body``). The data stays with its owner (``body.py``). When the body is too
long, the proxy first sends the data that was read, and then the rest as it arrives.

*Upload* (``start_upload``). One task for each attempt reads from the client and writes to the server. The upload ends
with the response, unless the server has accepted the request (``is_upload_wanted``).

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

from meshd.errors import DeadlineExceeded, Denied, MeshdError, ProtocolError
from meshd.net.http.abc import ClientStream
from meshd.net.http.headers import RequestHead
from meshd.net.http.relay import MIN_SPLICE_SIZE, splice_body
from meshd.net.timers import Timer
from meshd.proxy.http.body import FAILED, STREAMED, WHOLE, Sender, WrappedBody
from meshd.proxy.http.replies import BODY_TIMEOUT, REQUEST_TIMEOUT, ClientGone, StreamIdle
from meshd.proxy.http.request import ProxyExchange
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
            monitor._timer = exchange.config.timers.after(timeout, monitor._check, exchange)
        if request_timeout:
            monitor._deadline = exchange.config.timers.at(exchange.started + request_timeout, monitor._expire, exchange)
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
        self._timer = exchange.config.timers.after(self.timeout, self._check, exchange)


def _has_foreseeable_end(exchange: ProxyExchange) -> bool:
    request = exchange.request
    if request.upgrade or request.method == b"CONNECT":
        return False
    return request.length is not None or request.version != "HTTP/2"


_CLOSED_ERRORS: Final = (MeshdError, trio.ClosedResourceError, trio.BrokenResourceError)
"""The exceptions of a connection that the peer or this process has ended."""


async def _receive_piece(exchange: ProxyExchange, wait: ClientWaitTime) -> bytes:
    """The next piece from the client. If there is none because of an error, the body becomes ``FAILED``."""
    body, now = exchange.request_body, exchange.config.now
    wait.waiting_since = now()
    try:
        data = await body.source.receive()
    except DeadlineExceeded:
        body.fail(StreamIdle())
    except ProtocolError as error:
        body.fail(error)
    except _CLOSED_ERRORS as error:
        body.fail(ClientGone(str(error)))
    else:
        wait.waited += now() - wait.waiting_since
        wait.waiting_since = math.inf
        exchange.touch()
        if body.state is not STREAMED:
            overload, sender = exchange.config.overload, body.sender
            overload.spend(len(data))
            if overload.is_memory_low and sender is not None:
                # Losing the retry of a large upload is better than losing requests.
                sender.max_kept_size = min(sender.max_kept_size, MAX_FIRST_PIECE_SIZE)
        return data
    return b""


# Holds a request until its body is complete, for filters that need the whole body.


async def hold_body(exchange: Exchange, max_size: int, part: bool = False) -> bytes | None:  # noqa: FBT001, FBT002 - only ``ProxyExchange`` calls it
    """Read the body for a filter, as ``Exchange.hold_body`` describes."""
    assert isinstance(exchange, ProxyExchange)
    body = exchange.request_body
    if body.is_untouched() and body.state is not WHOLE:
        await _read_body(exchange, max_size - 1 if part else max_size)
    if body.error is not None:
        raise body.error
    fits = body.source.ended and len(body.unsent) <= max_size
    return body.unsent if body.is_untouched() and (part or fits) else None


async def _read_body(exchange: ProxyExchange, max_size: int) -> None:
    """Read until the end of the body, until the limit, or until an error."""
    body, wait, data = exchange.request_body, ClientWaitTime(), bytearray()
    monitor = UploadMonitor.watch(wait, exchange)
    try:
        while body.state is not FAILED and not body.source.ended and len(body.unsent) + len(data) <= max_size:
            data += await _receive_piece(exchange, wait)
    finally:
        # The request can continue after the timeout of a filter has cancelled this wait.
        body.add(bytes(data))
        if monitor is not None:
            monitor.end()
    if body.error is None:
        exchange.stream.check_client()
        body.settle()
        if body.source.ended:
            exchange.uploaded = exchange.config.now()


# Sends a body that is not whole, or too long to go with its head.

MAX_FIRST_PIECE_SIZE: Final = 60 * KIB
"""Bytes of a body that are sent before the proxy reads the response. They fit into the first window of TCP and of HTTP/2.
More could wait for a server that responds without reading."""
LATE_RESPONSE_TIMEOUT: Final = 5 * SECONDS
"""Time in which a response that has begun can finish after its request has become invalid (Envoy resets it at once)."""


async def start_upload(
    exchange: ProxyExchange, stream: ClientStream, head: RequestHead, on_end: Callable[[], None]
) -> None:
    """Send the head of an attempt with the beginning of the body, and start the task that sends the rest.

    ``on_end`` is called if this task reads the end of the body.
    """
    body = exchange.request_body
    if not body.rewind():
        # A filter has ignored the error of ``hold_body``, or forwards the request a second time.
        error = body.error or Denied("request_body_already_sent", status=500)
        exchange.abort(error)
        raise error
    # Also without retries, a request is sent again if its connection was closing.
    sender = body.start_sender(exchange.manager.http.buffer_limit or exchange.config.limits.replay_bytes)
    assert body.nursery is not None
    if body.state is WHOLE:
        await stream.send_head(head, body.unsent[:MAX_FIRST_PIECE_SIZE], end=False)
        body.nursery.start_soon(_upload_whole, body.unsent, stream, sender)
        return
    data = body.take(sender, MAX_FIRST_PIECE_SIZE)
    is_last = body.is_last()
    await stream.send_head(head, data, end=is_last)
    if is_last:
        sender.ended.set()
    else:
        body.nursery.start_soon(_upload, exchange, stream, sender, on_end)


async def _upload_whole(data: bytes, stream: ClientStream, sender: Sender) -> None:
    """Send what follows the first piece of a body that a filter has held."""
    sender.size = MAX_FIRST_PIECE_SIZE
    try:
        with sender.scope:
            while sender.size < len(data) and not sender.scope.cancel_called:
                piece = data[sender.size : sender.size + MAX_FIRST_PIECE_SIZE]
                sender.size += len(piece)
                await stream.send(piece, end=sender.size == len(data))
    except _CLOSED_ERRORS:
        # As in ``_send_next``.
        pass
    finally:
        sender.ended.set()


async def _upload(exchange: ProxyExchange, stream: ClientStream, sender: Sender, on_end: Callable[[], None]) -> None:
    body, wait = exchange.request_body, ClientWaitTime()
    monitor = UploadMonitor.watch(wait, exchange)
    try:
        with sender.scope:
            while body.sender is sender and body.state is not FAILED:
                if body.unsent or body.source.ended:
                    if not await _send_next(exchange, stream, sender):
                        break
                elif body.reader is not None:
                    await body.reader.ended.wait()
                else:
                    await _read_next(exchange, sender, wait, on_end)
        # The check reads from the connection, which only one task may do.
        if body.reader is None:
            exchange.stream.check_client()
    finally:
        if monitor is not None:
            monitor.end()
        sender.ended.set()
    error = body.error
    if error is not None and exchange.failure is None:
        # A server that waits for the rest of an invalid body would never finish its response.
        await trio.sleep(LATE_RESPONSE_TIMEOUT)
        exchange.abort(error)


async def _read_next(exchange: ProxyExchange, sender: Sender, wait: ClientWaitTime, on_end: Callable[[], None]) -> None:
    body = exchange.request_body
    body.reader = sender
    data = await _receive_piece(exchange, wait)
    body.reader = None
    body.add(data)
    if body.error is not None:
        # The server never sees the end of an invalid body. A response that has begun may still finish.
        if not (isinstance(body.error, ProtocolError) and exchange.stream.response_started):
            exchange.abort(body.error)
    elif body.source.ended and body.is_wanted():
        on_end()


async def _send_next(exchange: ProxyExchange, stream: ClientStream, sender: Sender) -> bool:
    """Send the data that has arrived, or the end. Returns whether the server is to get more."""
    body = exchange.request_body
    data = body.take(sender)
    is_last, trailers = body.is_last(), body.source.trailers
    try:
        if not data and trailers is not None:
            await stream.send_trailers(trailers)
            return False
        await stream.send(data, end=is_last)
        if len(data) >= MIN_SPLICE_SIZE and body.may_splice(sender):
            await splice_body(body.source, stream, exchange.config.pipes, exchange.touch)
    except _CLOSED_ERRORS:
        # The server accepts no more data, or has responded and closed the connection. The code that reads the response
        # decides which.
        return False
    return not is_last


LATE_UPLOAD_TIMEOUT: Final = 5 * SECONDS
"""Time without progress after which an upload ends, if its response is complete (nginx ``lingering_timeout``)."""


def is_upload_wanted(exchange: ProxyExchange) -> bool:
    """Whether a running upload must continue after its response.

    A server may accept a request first and read its body afterwards. With gRPC, the response ends the call.
    """
    sender = exchange.request_body.sender
    if sender is None or sender.ended.is_set():
        return False
    return 200 <= exchange.status < 300 and exchange.lease is not None and not exchange.grpc


async def finish_upload(exchange: ProxyExchange, sending: Awaitable[None]) -> None:
    """Send the response, and wait while the upload makes progress."""
    await sending
    sender, progress = exchange.request_body.sender, -1
    while sender is not None and not sender.ended.is_set() and progress < exchange.stream.bytes_received + sender.size:
        progress = exchange.stream.bytes_received + sender.size
        with trio.move_on_after(LATE_UPLOAD_TIMEOUT):
            await sender.ended.wait()


def count_requests(exchange: ProxyExchange) -> MessageCounter:
    """Count the messages of the client, beginning before the first attempt. Messages that are sent again count once."""
    messages = MessageCounter()
    exchange.watch_body(messages.pass_on)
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
