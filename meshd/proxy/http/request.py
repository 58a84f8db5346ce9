"""The state of one request while the proxy handles it, and the way to abort it.

An exchange waits for one thing at a time: a connection, a back-off time, the server, or the client. ``current`` is
this wait when another task may have to end it (because of a deadline, a disconnected client or a drain). ``abort``
ends it immediately, from any task.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Protocol

import attrs
import trio

from meshd.errors import DeadlineExceeded, MeshdError
from meshd.net.abc import Connection, TlsInfo
from meshd.net.address import Address
from meshd.net.http.abc import Body, ServerStream
from meshd.net.http.headers import Headers, ResponseHead
from meshd.net.http.relay import TunnelEndpoint
from meshd.net.http.signatures import SignedUrl
from meshd.net.timers import Timer
from meshd.protocol.snapshot.names import PASSTHROUGH
from meshd.proxy.config import CompiledConnectionManager, CompiledSnapshot
from meshd.proxy.http.body import WHOLE, RequestBody
from meshd.proxy.http.headers import WAIT_HEADER
from meshd.proxy.http.replies import ClientGone, Overloaded, RouteTimeout
from meshd.proxy.http.router import RouteEntry
from meshd.proxy.overload import MIN_CREDIT
from meshd.proxy.runtime import Runtime
from meshd.proxy.upstream.endpoint import StreamHandle
from meshd.proxy.upstream.instances import OutsideDestination
from meshd.request.exchange import (
    ConnectionInfo,
    Exchange,
    Reply,
    Response,
    SpoolSpace,
    Subrequest,
    SubrequestResult,
    Trace,
)


class Abortable(Protocol):
    """A wait that another task can end: a stream, a place in a queue, or a pause."""

    def abort(self, error: Exception) -> None:
        """End the wait: it raises ``error``."""
        ...


class Tunnel(TunnelEndpoint, Protocol):
    """The other end of a tunnel."""

    def abort(self, error: Exception) -> None:
        """The tunnel was aborted, so the received data is incomplete."""
        ...

    def finish(self) -> None:
        """Close the tunnel, because nothing more is needed from it. Idempotent."""
        ...


class ProxyExchange(Exchange):
    """One request and its response in this proxy. Its own fields are the state of the forwarder, and not for filters."""

    __slots__ = (
        "_idle_timeout_override",
        "_timeout_error",
        "checked_head",
        "client_id",
        "config",
        "connect_tunnel",
        "current",
        "deadline",
        "entry",
        "failure",
        "idle",
        "lease",
        "manager",
        "no_route",
        "overrides",
        "request_body",
        "reserved",
        "runtime",
        "scope",
        "signed_url",
        "stream",
        "tunnel",
    )

    def __init__(
        self,
        connection: ConnectionInfo,
        stream: ServerStream,
        runtime: Runtime,
        config: CompiledSnapshot,
        manager: CompiledConnectionManager,
    ) -> None:
        self._begin(connection, stream.request, runtime.now())
        self.stream = stream
        self.runtime = runtime
        self.config = config
        """The configuration that was current when the request began. It is used until the end of the request."""
        self.manager = manager
        self.entry: RouteEntry | None = None
        self.no_route: Reply | None = None
        """The response when there is no ``entry``. It is sent after the filters of the chain have run."""
        self.connect_tunnel: Callable[[Address, str], Connection | None] | None = None
        """For a CONNECT without a route. It opens a connection that is treated like a captured connection to an address.
        Returns None when there are too many connections."""
        self.client_id: bytes | None = None
        """Separates the clients of one connection (``proxy/http/logins.py``): b"" if the peer is the client itself, the
        value that another proxy has sent, or None if the client is unknown."""
        self.checked_head: tuple[bytes, bytes, bytes, list[bytes]] | None = None
        """The method, authority, target and header lines that the policies saw; None if ``request`` still has them."""
        self.signed_url: SignedUrl | None = None
        """Only for a signed request whose URL the normalization has changed."""
        self.overrides = False
        """Whether the application of this proxy may set timeouts and retries with headers (``proxy/http/attempts.py``)."""
        self.request_body = RequestBody()
        self.reserved = 0
        """The bytes that filters hold besides ``request_body``."""
        self.lease: StreamHandle | None = None
        """The upstream stream in use."""
        self.current: Abortable | None = None
        self.scope: trio.CancelScope | None = None
        """The cancel scope around filters that wait. None when no filter waits."""
        self.failure: Exception | None = None
        """The error with which another task ended the exchange."""
        self.deadline: Timer | None = None
        self._timeout_error: Callable[[], DeadlineExceeded] = RouteTimeout
        """Creates the error for ``deadline``."""
        self.idle: Timer | None = None
        """Ends the exchange when no data was transferred for the manager's ``stream_idle_timeout``."""
        self._idle_timeout_override = 0.0
        """Replaces that timeout, see ``limit_idle``."""
        self.tunnel: Tunnel | None = None
        """The upstream side after a change of protocol. Bytes are forwarded until both sides have ended."""
        if connection.is_intercept:
            self.mark()

    def mark(self) -> None:
        self.config = self.config.for_developers(self)

    def find_route(self) -> None:
        """Find the route of the request, or record why there is none."""
        head = self.request
        called = self.connection.local
        if isinstance(called, OutsideDestination) and called.is_meant(head.authority):
            head = head.copy()
            head.authority = str(called).encode()
        found = self.manager.select(head)
        if isinstance(found, RouteEntry):
            self.entry = found
            self.route = found.route
            self.virtual_host = found.virtual_host
        else:
            self.entry = None
            self.route = None
            self.no_route = found

    def destination(self) -> str:
        """The user of shared pools that this request counts for."""
        entry = self.entry
        if entry is None:
            return "requests without a route"
        cluster = entry.targets[0].cluster if entry.targets else entry.virtual_host
        return self.request.authority[:255].decode("ascii", "replace") if cluster == PASSTHROUGH else cluster

    def hold_body(self, most: int, *, part: bool = False) -> Awaitable[bytes | None]:
        return self.runtime.hold_body(self, most, part)

    def reserve_memory(self, size: int) -> None:
        if self not in self.config.observers.running:
            # Nothing would release the bytes of a filter that outlasts its request.
            return
        overload = self.runtime.overload
        if size > MIN_CREDIT and not overload.can_allocate(size, self.destination()):
            self.evict()
        else:
            self.reserved += size
            overload.reserved += size
            overload.spend(size)
        if self.failure is not None:
            raise self.failure

    def release_memory(self, size: int) -> None:
        # An eviction, or the end of the request, may have released everything.
        size = min(size, self.reserved)
        self.reserved -= size
        self.runtime.overload.reserved -= size

    def evict(self) -> None:
        """End the exchange, because the proxy needs its memory or its connections. Idempotent."""
        if isinstance(self.failure, Overloaded):
            return
        self.runtime.overload.on_refused(self.connection.listener)
        self.release_memory(self.reserved)
        error = Overloaded()
        if self.stream.response_started:
            self.abort(error)
            self.stream.abort(error)
        else:
            self.stream.close_after()
            self.abort(error)

    def measure_body(self, space: SpoolSpace) -> Awaitable[None]:
        return self.runtime.measure_body(self, space)

    def update_route(self) -> None:
        self.select_route_again(self.find_route)

    def keep_head(self) -> None:
        if self.checked_head is None:
            head = self.request
            self.checked_head = (head.method, head.authority, head.target, head.headers.lines.copy())

    def rewrite_reply(self, reply: Reply) -> Reply:
        rewriter = self.manager.reply_rewriter
        return reply if rewriter is None else rewriter.rewrite(self, reply)

    def enter_new_route(self) -> Awaitable[Response]:
        return self.manager.enter_route(self)

    def discard_response(self) -> bool:
        if not self.request_body.clear():
            return False
        self.release()
        self.attempts = 0
        self.request.length = 0
        return True

    def has_policies(self) -> bool:
        return bool(self.manager.http.filters)

    def request_trailers(self) -> Headers | None:
        return self.stream.body.trailers

    def buffer_limit(self) -> int:
        return self.manager.http.buffer_limit

    def called_port(self) -> int:
        compiled = self.config.listeners.get(self.connection.listener)
        ports = compiled.listener.server_ports if compiled is not None else ()
        return ports[0] if ports else self.connection.destination_port

    def tls_info(self) -> TlsInfo | None:
        return self.stream.connection.tls

    def has_cluster(self, name: str) -> bool:
        return self.config.upstream(name) is not None

    def send_subrequest(self, subrequest: Subrequest) -> Awaitable[SubrequestResult]:
        if self.trace is not None and not (subrequest.optional or subrequest.opaque):
            return self._send_traced(self.trace, attrs.evolve(subrequest, head=subrequest.head.copy()))
        return self.runtime.send_subrequest(self.config, self.connection, subrequest)

    async def _send_traced(self, trace: Trace, subrequest: Subrequest) -> SubrequestResult:
        call = trace.start_call(self, subrequest, trio.current_time())
        try:
            result = await self.runtime.send_subrequest(self.config, self.connection, subrequest)
        except BaseException:
            call.end(None, trio.current_time())
            raise
        call.end(result, trio.current_time())
        return result

    def start_task(self, work: Callable[[], Awaitable[None]]) -> None:
        self.runtime.start_task(work)

    def _unsent_body(self) -> bytes:
        return self.request_body.unsent

    def replace_body(self, data: bytes) -> None:
        self.request_body.replace(data)

    def watch_body(self, pass_on: Callable[[bytes], bytes]) -> None:
        pass_on(self.request_body.unsent)
        self.request_body.watch(pass_on)

    def wrap_body(self, wrap: Callable[[bytes, Body], Body]) -> None:
        self.request_body.wrap(wrap)

    def has_whole_body(self) -> bool:
        return self.request_body.state is WHOLE

    def limit_idle(self, seconds: float, what: str) -> None:
        if self.idle is not None:
            self.idle.cancel()
        self._idle_timeout_override = seconds
        self.idle = self.runtime.timers.after(seconds, partial(self.abort, DeadlineExceeded(what)), self)

    def is_running(self) -> bool:
        return self in self.config.observers.running

    def abort(self, error: Exception) -> None:
        """End the exchange: the current wait raises ``error``, and so does the next one."""
        if self.failure is not None:
            return
        self.failure = error
        if self.current is not None:
            self.current.abort(error)
        if self.scope is not None:
            self.scope.cancel()

    def end_at(self, deadline: float, timeout: Callable[[], DeadlineExceeded]) -> None:
        """Abort the exchange with such an error at this time (trio's clock). An earlier call has no effect any more."""
        if self.deadline is not None:
            self.deadline.cancel()
        self._timeout_error = timeout
        self.deadline = self.runtime.timers.at(deadline, self._timed_out, self)

    def _timed_out(self) -> None:
        self.abort(self._timeout_error())

    def touch(self) -> None:
        """Data was transferred: restart the idle timer."""
        if self.idle is not None:
            self.idle.deadline = self.runtime.now() + (
                self._idle_timeout_override or self.manager.http.stream_idle_timeout
            )

    def client_gone(self, error: Exception) -> None:
        """The client disconnected or reset its stream (``ServerStream.on_abort``)."""
        self.abort(ClientGone(str(error)))

    async def send_informational(self, head: ResponseHead) -> None:
        """Forward informational responses of the server (``InformationalReceiver``), such as 100 and 103.

        ``client_gone`` reports a client that has disconnected.
        """
        self.touch()
        if WAIT_HEADER in head.headers:
            if self.request_body.sender is not None:
                self.request_body.sender.confirm()
            return
        if self.entry is not None:
            self.entry.edit_informational(self, head)
        with contextlib.suppress(MeshdError, trio.ClosedResourceError, trio.BrokenResourceError):
            await self.stream.send_informational(head)

    def release(self) -> None:
        """Release the resources of the exchange: the upstream stream and the timers. Idempotent."""
        lease = self.lease
        if lease is not None:
            self.lease = None
            self.current = None
            if self.request_body.sender is not None:
                self.request_body.stop_sender()
            lease.release()
        if self.deadline is not None:
            self.deadline.cancel()
            self.deadline = None
        if self.idle is not None:
            self.idle.cancel()
            self.idle = None
