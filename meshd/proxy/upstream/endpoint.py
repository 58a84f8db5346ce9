"""One endpoint at run time: its connections and streams, its waiting requests, and the results of its attempts.

HTTP/1.1: a connection serves one exchange at a time. The most recently used free connection is used first, so that
unneeded ones become old and are closed. HTTP/2: connections are shared up to the peer's limit of streams.

Many HTTP/2 servers count unread request bodies against the window of the connection, so one upload that the server
does not read stops all others there. Therefore each request reserves the part of this window that its body can use up,
and a request that does not fit gets another connection. HAProxy has a connection for each client for this reason.

Other modules execute the decisions: ``pool.py`` opens and closes connections, ``cluster.py`` opens streams
and wakes waiting requests.

The admin interface (``/clusters``) reads the results of the attempts. Outlier detection replaces the object that
counts them with its own (``proxy/upstream/outliers/rules.py``). A response is counted when its head arrives. The status of a
gRPC call may arrive at the end, and is counted then. A missing response is counted when the proxy detects it. An
attempt that ended for another reason (the client disconnected, or a limit of this proxy) is not counted. A TCP
connection counts as an attempt, too: it succeeds when it is open.

Source: Envoy's ``rq_success``, ``rq_error`` and ``rq_timeout`` of a host.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from enum import Enum, StrEnum, auto
from itertools import islice
from typing import TYPE_CHECKING, Final

import attrs
import trio

from meshd.errors import DeadlineExceeded, ResponseFlag, UpstreamError
from meshd.net.address import Address
from meshd.net.http.abc import ClientConnection, ClientStream
from meshd.protocol.snapshot.cluster import Endpoint
from meshd.proxy.upstream.pacing import HandshakeLimit

if TYPE_CHECKING:
    from meshd.net.http.h2.client import H2ClientConnection
    from meshd.proxy.upstream.utilization import ReportedLoad

UNKNOWN_SIZE: Final = 2**31 - 1
"""The size of a request body without a known end: no HTTP/2 window is larger."""
MAX_PLANNED_BODIES: int = 256
"""Waiting requests for whose bodies HTTP/2 connections are opened at once. Each new connection brings up the next ones."""
MAX_UPLOAD_CONNECTIONS: int = 100
"""Number of HTTP/2 connections to a host that are reserved for bodies of unknown size, not counting stalled ones. Further
bodies share a connection, so that thousands of gRPC streams do not need thousands of connections."""


class PooledConnection:
    """A connection in a pool. Opened and closed by ``pool.py``."""

    __slots__ = ("client", "dropped", "link", "local", "mtls", "multiplexed", "opened_at", "sent_metadata")

    def __init__(self, client: ClientConnection, opened_at: float, *, mtls: bool) -> None:
        self.client = client
        self.opened_at = opened_at
        """When it was opened (trio's clock)."""
        self.mtls = mtls
        self.sent_metadata: bytes | None = None
        """The metadata that the peer received, with mutual TLS. A new configuration may change the metadata."""
        self.multiplexed = client.protocol == "h2"
        self.dropped = False
        """Closed by its pool and no longer counted."""
        self.local = str(client.connection.local)
        self.link = ("HTTP/2" if self.multiplexed else "HTTP/1.1", client.connection.tls)
        """For ``Exchange.upstream_link``."""

    @property
    def unproven(self) -> bool:
        """Whether a mutual TLS connection has not finished its first request.

        Until then, the server may still reject the certificate.
        """
        return self.mtls and self.client.requests <= 1

    @property
    def h2(self) -> H2ClientConnection:
        """The client of a multiplexed connection."""
        if TYPE_CHECKING:
            assert isinstance(self.client, H2ClientConnection)
        return self.client


class StreamHandle:
    """An upstream stream in use. Its user must call ``release`` at the end."""

    __slots__ = ("_give_back", "_host", "on_end", "pooled", "stream")

    def __init__(
        self,
        stream: ClientStream,
        host: Host,
        pooled: PooledConnection,
        give_back: Callable[[Host, PooledConnection], None],
    ) -> None:
        """``give_back`` is called once, when the stream has ended."""
        self.stream = stream
        self._host = host
        self.pooled = pooled
        self.on_end: Callable[[], None] | None = None
        """Called before the stream is released, to read its final state."""
        self._give_back: Callable[[Host, PooledConnection], None] | None = give_back

    def release(self) -> None:
        """Release the stream, and abort it if it is incomplete. The next waiting request can use the connection."""
        give_back = self._give_back
        self._give_back = None
        if give_back is None:
            return
        if self.on_end is not None:
            self.on_end()
            self.on_end = None
        self.stream.finish()
        give_back(self._host, self.pooled)


class Waiter:
    """A request that waits for a stream. ``size``: the bytes of its body."""

    __slots__ = ("_event", "error", "lease", "needs_stream", "queue", "size")

    def __init__(self, size: int = 0, *, needs_stream: bool = True) -> None:
        self.size = size
        self.needs_stream = needs_stream
        self._event = trio.Event()
        self.lease: StreamHandle | None = None
        self.error: Exception | None = None
        self.queue: OrderedDict[Waiter, None] | None = None
        """Where it waits, until it gets a stream or an error, or is cancelled."""

    def _leave(self) -> None:
        if self.queue is not None:
            self.queue.pop(self, None)

    def give(self, lease: StreamHandle) -> None:
        """Pass a stream to the request."""
        self.lease = lease
        self._leave()
        self._event.set()

    def abort(self, error: Exception) -> None:
        """Fail the request."""
        self.error = error
        self._leave()
        self._event.set()

    async def wait(self) -> StreamHandle:
        """Wait for the stream.

        Raises:
            Exception: the error that was passed to ``abort``.

        Cancellation: a stream that has already been assigned is returned.
        """
        try:
            await self._event.wait()
        except BaseException:
            self._leave()
            if self.lease is not None:
                self.lease.release()
            raise
        if self.error is not None:
            if self.lease is not None:
                self.lease.release()
            raise self.error
        assert self.lease is not None
        return self.lease


class Pool:
    """The connections to one host, and the requests that wait for one. It only decides, and does not wait."""

    __slots__ = ("connecting", "handshake_limit", "idle", "multiplexed", "open", "waiters")

    def __init__(self) -> None:
        self.idle: list[PooledConnection] = []
        """HTTP/1.1: free connections, the most recently used one last."""
        self.multiplexed: list[PooledConnection] = []
        """HTTP/2: all connections."""
        self.open = 0
        """The number of all connections, including busy ones."""
        self.connecting = 0
        self.handshake_limit: HandshakeLimit | None = None
        self.waiters: OrderedDict[Waiter, None] = OrderedDict()

    def take(self, size: int = 0) -> PooledConnection | None:
        """A connection that may have room for one more exchange, whose request body has this size.

        A free one may have ended, which the caller must check.
        """
        if self.idle:
            return self.idle.pop()
        multiplexed = self.multiplexed
        if size == UNKNOWN_SIZE and len(multiplexed) >= MAX_UPLOAD_CONNECTIONS:
            reserved = self._reserved()
            if len(reserved) >= MAX_UPLOAD_CONNECTIONS:
                return _newest_connection(reserved)
        for pooled in multiplexed:
            if pooled.h2.has_room_for(size):
                if pooled is not multiplexed[0]:
                    # The next request does not have to check the connections of all paused uploads again.
                    multiplexed.remove(pooled)
                    multiplexed.insert(0, pooled)
                return pooled
        return None

    def take_shared(self) -> PooledConnection | None:
        """An HTTP/2 connection whose window is reserved, for a request that cannot get a new connection."""
        available = [pooled for pooled in self.multiplexed if pooled.client.is_available()]
        return _newest_connection([pooled for pooled in available if not pooled.h2.is_stalled()] or available)

    def _reserved(self) -> list[PooledConnection]:
        """The working connections that have a free stream, but no window for another upload."""
        return [
            pooled
            for pooled in self.multiplexed
            if pooled.client.is_available() and not (pooled.h2.has_room_for(UNKNOWN_SIZE) or pooled.h2.is_stalled())
        ]

    def add_waiter(self, waiter: Waiter) -> None:
        """Append a request to the queue, unless it has already failed."""
        if waiter.error is None:
            waiter.queue = self.waiters
            self.waiters[waiter] = None

    def first_waiter(self) -> Waiter | None:
        """The first request of the queue. It stays there."""
        return next(iter(self.waiters), None)

    def next_waiter(self) -> Waiter | None:
        """Remove the first request from the queue."""
        return self.waiters.popitem(last=False)[0] if self.waiters else None

    def wanted(self, streams: int) -> int:
        """The number of further connections for the waiting requests, when one serves this many at a time.

        Each request of a burst calls this, so its time must not grow with the queue.
        """
        needed = -(-len(self.waiters) // streams)
        if self.multiplexed and len(self.waiters) > needed:
            sizes = [waiter.size for waiter in islice(self.waiters, MAX_PLANNED_BODIES) if waiter.size]
            for_bodies = self.multiplexed[0].h2.connections_for(sizes)
            needed = max(needed, min(for_bodies, MAX_UPLOAD_CONNECTIONS - len(self._reserved())))
        return max(0, needed - self.connecting)

    def overdue(self, now: float, idle_timeout: float, duration: float) -> Iterator[PooledConnection]:
        """Connections to close: idle for too long, too old, or already ended."""
        for pooled in (*self.idle, *self.multiplexed):
            client = pooled.client
            if client.is_closed() or (client.is_idle() and self.expires(pooled, idle_timeout, duration) <= now):
                yield pooled

    @staticmethod
    def expires(pooled: PooledConnection, idle_timeout: float, duration: float) -> float:
        """When an idle connection is closed (trio's clock)."""
        limit = pooled.client.idle_since + idle_timeout
        return min(limit, pooled.opened_at + duration) if duration else limit

    def remove(self, pooled: PooledConnection) -> None:
        """Use a free or shared connection for no further requests."""
        for connections in (self.idle, self.multiplexed):
            if pooled in connections:
                connections.remove(pooled)


def _newest_connection(connections: Sequence[PooledConnection]) -> PooledConnection | None:
    """The connection that further uploads share, so that the streams on all older ones stay safe."""
    return max(connections, key=lambda pooled: pooled.opened_at, default=None)


# Counts the results of the attempts at an endpoint. Each result is reported once.


class NoResponse(Enum):
    """Why there was no response."""

    UNREACHABLE = auto()
    """The connection failed."""
    TIMEOUT = auto()
    """There was no response before the timeout."""
    CUT = auto()
    """The connection or stream was aborted, or the response was invalid."""


_NO_RESPONSE_BY_FLAG: Final = {
    ResponseFlag.UPSTREAM_CONNECTION_FAILURE: NoResponse.UNREACHABLE,
    ResponseFlag.UPSTREAM_TERMINATION: NoResponse.CUT,
    ResponseFlag.UPSTREAM_REMOTE_RESET: NoResponse.CUT,
    ResponseFlag.UPSTREAM_PROTOCOL_ERROR: NoResponse.CUT,
}


def no_response_reason(error: Exception) -> NoResponse | None:
    """The result for the host when an attempt ended with this error.

    None when the host did not cause it: the client disconnected, or a limit of this proxy was reached.
    """
    if isinstance(error, DeadlineExceeded):
        return NoResponse.TIMEOUT
    return _NO_RESPONSE_BY_FLAG.get(error.flag) if isinstance(error, UpstreamError) else None


GRPC_SERVER_ERRORS: Final = {2: 500, 4: 504, 12: 501, 13: 500, 14: 503, 15: 500}
"""The gRPC statuses that are equivalent to an HTTP status of 500 or above: UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED,
INTERNAL, UNAVAILABLE, DATA_LOSS."""


class Outcomes:
    """The numbers of one host since it was added."""

    __slots__ = ("connect_failures", "connections", "failures", "requests", "successes", "timeouts")

    def __init__(self, before: Outcomes | None = None) -> None:
        """``before``: the numbers so far."""
        self.requests: int = before.requests if before is not None else 0
        """Started attempts."""
        self.connections: int = before.connections if before is not None else 0
        """Successful connections."""
        self.connect_failures: int = before.connect_failures if before is not None else 0
        """Failed connections. Several attempts may have waited for one."""
        self.successes: int = before.successes if before is not None else 0
        """Responses below 500, and open TCP connections."""
        self.failures: int = before.failures if before is not None else 0
        """Responses with 500 and above, and missing responses."""
        self.timeouts: int = before.timeouts if before is not None else 0
        """Failures because of a timeout."""

    def answered(self, status: int, grpc_status: int | None = None) -> None:
        """Count a response whose head contains the result. ``grpc_status``: for gRPC calls."""
        if status < 500 and (not grpc_status or grpc_status not in GRPC_SERVER_ERRORS):
            self.successes += 1
        else:
            self.failures += 1

    def begun(self, status: int) -> None:
        """The response of a gRPC call has begun. Its status follows at the end (``ended``)."""

    def ended(self, grpc_status: int) -> None:
        """Count the status of a call after ``begun``."""
        if grpc_status in GRPC_SERVER_ERRORS:
            self.failures += 1
        else:
            self.successes += 1

    def opened(self) -> None:
        """Count an open TCP connection."""
        self.requests += 1
        self.connections += 1
        self.successes += 1

    def refused(self) -> None:
        """Count a failed TCP connection."""
        self.requests += 1
        self.connect_failures += 1
        self.failures += 1

    def silent(self, reason: NoResponse) -> None:
        """Count a missing response."""
        self.missed(reason)

    def missed(self, reason: NoResponse) -> None:
        """The response or the status of a call is missing, but the host did not cause it."""
        self.failures += 1
        if reason is NoResponse.TIMEOUT:
            self.timeouts += 1


class ConsecutiveErrors(StrEnum):
    """Kinds of consecutive errors, with the names of Envoy's statistics."""

    SERVER = "consecutive_5xx"
    GATEWAY = "consecutive_gateway_failure"
    LOCAL = "consecutive_local_origin_failure"


_ERROR_NAMES: Final = {
    ConsecutiveErrors.SERVER: ("error", "errors"),
    ConsecutiveErrors.GATEWAY: ("gateway error", "gateway errors"),
    ConsecutiveErrors.LOCAL: ("failed connection or timeout", "failed connections or timeouts"),
}


@attrs.frozen
class Ejection:
    """Why a host is ejected, and until when (trio's clock)."""

    row: ConsecutiveErrors
    length: int
    until: float

    @property
    def reason(self) -> str:
        """A text such as ``5 errors in a row``."""
        one, many = _ERROR_NAMES[self.row]
        return f"{self.length} {many} in a row" if self.length > 1 else f"1 {one}"


HostKey = tuple[str, int, bool, str]
"""The address, the port, whether mutual TLS is used, and the identity, the source or the label of a view."""


class Host:
    """An endpoint of an upstream. It is kept as long as the endpoint exists, whatever else changes."""

    __slots__ = (
        "active",
        "address",
        "base",
        "dial",
        "ejection",
        "endpoint",
        "fallbacks",
        "healthy",
        "http1",
        "http2",
        "load",
        "name",
        "outcomes",
        "pool",
        "proxy_header",
        "retired",
        "server_name",
        "since",
        "source",
        "weight",
    )

    def __init__(self, endpoint: Endpoint, source: str = "") -> None:
        self.endpoint = endpoint
        self.source = source
        """The local address for connections; "" for any."""
        self.proxy_header = b""
        """The first bytes of every connection: see ``views.py``."""
        self.server_name = ""
        """The name of the server in TLS handshakes; "" for the name of the cluster."""
        self.http2 = False
        """Uses HTTP/2 although the cluster does not: see ``views.py``."""
        self.http1 = False
        """Uses HTTP/1.1 although the cluster does not."""
        self.base: Host | None = None
        """The host of which this is a view. None for a host itself."""
        self.address = Address(endpoint.host, endpoint.port)
        self.dial: Callable[[], Sequence[Address]] | None = None
        """The addresses to try in this order, when ``address`` is not enough: see ``discovery.py``."""
        self.fallbacks: frozenset[str] = frozenset()
        """The addresses of ``dial``, other than its own, to which the host has opened connections."""
        self.name = endpoint.name
        self.weight = max(1, endpoint.weight)
        self.pool = Pool()
        self.outcomes = Outcomes()
        self.load: ReportedLoad | None = None
        """The reports of the endpoint about its load, if the cluster uses them."""
        self.healthy = True
        """Whether the host may get requests. After a change, the cluster's ``rebalance`` must be called."""
        self.ejection: Ejection | None = None
        """Why outlier detection ejected the host."""
        self.since = -math.inf
        """When the host joined a cluster with slow start (trio's clock)."""
        self.retired = False
        """Whether the endpoint was removed. Running requests finish, and then its connections close."""
        self.active = 0
        """Number of running and waiting requests. Changed by ``begin`` and ``end``."""

    @staticmethod
    def key(endpoint: Endpoint) -> HostKey:
        """The values that must stay equal so that existing connections can still be used."""
        host = endpoint.host
        if endpoint.via is not None or endpoint.address_scope or endpoint.members:
            # With other gateways it is another host, so that a removed gateway keeps no connection.
            host = f"{host} {hash(endpoint.via)} {endpoint.address_scope} {endpoint.members}"
        return (host, endpoint.port, endpoint.mtls, endpoint.identity)

    def begin(self) -> None:
        """Count a request. The balancer uses the load of the original host, so a request of a view counts for both."""
        self.active += 1
        if self.base is not None:
            self.base.active += 1

    def end(self) -> None:
        """The opposite of ``begin``."""
        self.active -= 1
        if self.base is not None:
            self.base.active -= 1

    @property
    def busy(self) -> bool:
        """Whether the host has running requests or open connections."""
        return bool(self.active or self.pool.open or self.pool.connecting)

    def adopt(self, endpoint: Endpoint) -> None:
        """Apply the current weight, locality and description of the endpoint."""
        self.endpoint = endpoint
        self.weight = max(1, endpoint.weight)

    def __repr__(self) -> str:
        return f"<Host {self.name} active={self.active} open={self.pool.open}>"


class HostView(Host):
    """A host for one client connection, or for requests with one host name."""

    __slots__ = ("client",)

    def __init__(
        self,
        base: Host,
        client: str,
        proxy_header: bytes,
        server_name: str,
        *,
        http2: bool = False,
        http1: bool = False,
    ) -> None:
        # The original host has the address.
        self.base = base
        self.client = client
        """The client to which it belongs; "" for all clients."""
        self.endpoint = base.endpoint
        self.source = base.source
        self.address = base.address
        self.name = base.name
        self.weight = base.weight
        self.proxy_header = proxy_header
        self.server_name = server_name
        self.http2 = http2
        self.http1 = http1
        self.pool = Pool()
        self.outcomes = base.outcomes
        self.load = base.load
        self.retired = base.retired
        self.ejection = None
        self.active = 0
