"""What all server connections of a listener share: the handler, limits, callbacks and the drain."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterator
from http import HTTPStatus
from typing import Final, Protocol

import attrs
import trio

from meshd.errors import ConnectionLost, MeshdError, ProtocolError
from meshd.net.abc import Connection
from meshd.net.http.abc import ServerStream
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.http.limits import HttpLimits, WindowBudget
from meshd.net.timers import Timers

_log = logging.getLogger(__name__)

IDLE_GRACE: Final = 1.0
"""Seconds in which an idle client of a proxy may still send a request when its connection must end (as Envoy's
``delayed_close_timeout``)."""


Handler = Callable[[ServerStream], Awaitable[None]]
"""Responds to one exchange. Returns when the response has ended (or was aborted)."""


ErrorReply = Callable[[Connection, ProtocolError], tuple[ResponseHead, bytes]]
"""Creates the response to an invalid request: a head and the whole body."""


Takeover = Callable[[bytes, RequestHead | None], Awaitable[bool]]
"""Gets the data from the beginning of an unusual HTTP/1 request, and its head if that is valid. It either serves the rest
of the connection itself and returns True, or returns False and leaves the connection unchanged."""


HeaderWatch = tuple[bytes, Callable[[bytes], None]]
"""The name of a header that applies to the rest of its connection, and a function for its values."""


@attrs.frozen
class BlockedExchange:
    """An exchange that holds data because its receiver does not read. Values are equal while no data moves."""

    stream: ServerStream
    progress: float
    abort: Callable[[Exception], None] = attrs.field(eq=False)
    """Ends the exchange as if its client had disconnected."""


class IdleConnection(Protocol):
    """A connection that may be waiting for the next request of its client, or for a receiver."""

    def blocked(self) -> list[BlockedExchange]:
        """Its exchanges that wait for a receiver."""
        ...

    def buffered(self) -> dict[Connection, int]:
        """Its transport, with the bytes that it holds outside of exchanges."""
        ...

    def idle_until(self) -> float | None:
        """When its idle timeout ends (trio's clock); None while it serves a request."""
        ...

    def end_idle(self) -> None:
        """Close it, if it is still idle."""
        ...


class Drain:
    """Asks connections to end, in two steps.

    ``announce``: the next response tells the client that it is the last one on its connection. Idle clients may send
    one more request, so that no request on its way is lost. ``begin``: idle connections end, at once or after the
    ``idle_grace`` of their service, and busy ones after their current exchange. The second step is possible without the first.

    One object serves any number of connections. The code that accepts connections creates it.
    """

    __slots__ = ("_watchers", "active", "ending", "expired")

    def __init__(self) -> None:
        self.active = False
        self.ending = False
        self.expired = False
        self._watchers: dict[IdleConnection | Drain, Callable[[], None]] = {}

    def announce(self) -> None:
        """Take the first step. Idempotent; it cannot be undone."""
        if not self.active:
            self.active = True
            self._notify()

    def begin(self) -> None:
        """Take the second step, which includes the first. Idempotent."""
        if not self.ending:
            self.active = self.ending = True
            self._notify()

    def expire(self) -> None:
        """Serve no further request, however slowly its client sends or reads. Call it ``idle_grace`` after ``begin``."""
        self.expired = True
        for watcher in self._watchers:
            if isinstance(watcher, Drain):
                watcher.expire()

    def _notify(self) -> None:
        for callback in list(self._watchers.values()):
            callback()

    def watch(self, watcher: IdleConnection | Drain, callback: Callable[[], None]) -> None:
        """Call ``callback`` at each step."""
        self._watchers[watcher] = callback

    def follow(self, other: Drain) -> None:
        """Take every step that ``other`` takes or has taken, until ``other.forget`` is called."""

        def step() -> None:
            if other.ending:
                self.begin()
            elif other.active:
                self.announce()

        other.watch(self, step)
        step()

    def idle(self) -> Iterator[tuple[float, Callable[[], None]]]:
        """The idle connections: when their idle timeout ends, and the function that closes them now."""
        for watcher in self._watchers:
            if isinstance(watcher, Drain):
                yield from watcher.idle()
            elif (until := watcher.idle_until()) is not None:
                yield until, watcher.end_idle

    def in_use(self) -> set[Connection]:
        """The connections that are not idle, including those with an unfinished head."""
        found: set[Connection] = set()
        for watcher in self._watchers:
            if isinstance(watcher, Drain):
                found.update(watcher.in_use())
            elif watcher.idle_until() is None:
                found.update(watcher.buffered())
        return found

    def blocked(self) -> list[BlockedExchange]:
        """The exchanges of all connections that wait for a receiver."""
        return [exchange for watcher in self._watchers for exchange in watcher.blocked()]

    def buffered(self) -> dict[Connection, int]:
        """The bytes that each connection holds outside of exchanges, such as an unfinished head."""
        return {connection: size for watcher in self._watchers for connection, size in watcher.buffered().items()}

    def forget(self, watcher: IdleConnection | Drain) -> None:
        """The connection has ended."""
        self._watchers.pop(watcher, None)

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return len(self._watchers)


def plain_reply(status: int) -> tuple[ResponseHead, bytes]:
    """A response whose body is its reason phrase, as in Envoy's codec errors."""
    body = HTTPStatus(status).phrase.encode()
    return ResponseHead(status, Headers.of([(b"content-type", b"text/plain")]), length=len(body)), body


def reply_to_protocol_error(connection: Connection, error: ProtocolError) -> tuple[ResponseHead, bytes]:
    """The default response to invalid requests."""
    del connection
    return plain_reply(error.status)


def log_bug(error: BaseException) -> None:
    """The default for unexpected exceptions."""
    _log.error("a handler failed", exc_info=error, extra={"error": type(error).__name__})


@attrs.define
class Service:
    """How connections are served: see ``server.serve_connection``. Not frozen, which is slower, because each connection creates one."""

    handler: Handler
    timers: Timers
    limits: HttpLimits
    drain: Drain
    accept_http_10: bool
    on_protocol_error: ErrorReply
    on_bug: Callable[[BaseException], None]
    upgrades: bool
    any_upgrade: bool = False
    takeover: Takeover | None = None
    window_budget: WindowBudget | None = None
    idle_grace: float = 0.0
    is_proxy: Callable[[], bool] | None = None
    header_watch: HeaderWatch | None = None

    async def fail(self, stream: ServerStream, raised: Exception | None) -> None:
        """The handler raised an exception, or returned without ending its response (None)."""
        if stream.aborted:
            return
        error = RuntimeError("the handler returned without ending its response") if raised is None else _cause(raised)
        if stream.ended:
            # The client has its whole response. A later failure must not change that.
            if not isinstance(error, MeshdError | trio.ClosedResourceError):
                self.on_bug(error)
            return
        if isinstance(error, ProtocolError):
            reply = self.on_protocol_error(stream.connection, error)
        elif isinstance(error, MeshdError | trio.ClosedResourceError):
            stream.abort(error)
            return
        else:
            self.on_bug(error)
            reply = plain_reply(500)
        if stream.response_started:
            stream.abort(ConnectionLost("the response failed before its end"))
            return
        try:
            if stream.request.version != "HTTP/2":
                stream.close_after()
            await stream.respond(*reply, end=True)
        except MeshdError as failure:
            stream.abort(failure)


def _cause(error: Exception) -> Exception:
    """The one error that explains the failure, from the exception group of a handler's nursery."""
    while isinstance(error, ExceptionGroup):
        _, bugs = error.split(MeshdError)
        error = min((bugs or error).exceptions, key=lambda each: not isinstance(each, ProtocolError))
    return error
