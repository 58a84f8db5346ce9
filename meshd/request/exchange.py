"""One request with its response, as filters, access logs and metrics see it, and the interfaces of filters. Pure.

A TCP connection is recorded as an exchange whose request has an empty method.

A ``HeadFilter`` makes a decision: it reads heads, changes them, or responds. It is synchronous and takes
microseconds. A ``Filter`` may wait, for example for a server, a delay or another attempt. A ``ConnectionFilter``
decides about a connection. Filter chains are compiled when a snapshot is applied (``proxy/compiler.py``):
neighbouring head filters share one loop, and only filters that wait add an ``await next(exchange)``.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Mapping
from typing import Any, Final, Protocol, TypeVar

import attrs

from meshd.errors import ResponseFlag
from meshd.net.abc import TlsInfo
from meshd.net.address import Address
from meshd.net.http.abc import Body
from meshd.net.http.body import EMPTY_BODY
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.route import Route

State = TypeVar("State")
Result = TypeVar("Result")

_MAX_RECORDED_TRIES: Final = 16
"""Maximum number of attempts in the record, beginning with the latest. A route may allow any number."""
_MAX_OUTCOME_LENGTH: Final = 300
_NO_LINK: Final = ("", None)
_NO_PROXY: Final = "no proxy handles this request"

REASON_HEADER: Final = b"x-meshd-reason"
"""Marks a response that a proxy sent itself, and says why: the flag, and inside the mesh an explanation."""
PROBE_HEADER: Final = b"meshd-probe"
"""Marks the requests of ``meshd rollout deploy`` (``is_probe``). Gateways would remove a name with ``x-meshd-``."""
_LOOPBACK: Final = b"127.0.0.1"
REPLACED_HEADERS: Final = frozenset((b"x-forwarded-for", b"x-forwarded-proto", b"x-request-id"))
"""A gateway sets these headers in every request."""


@attrs.frozen
class ConnectionInfo:
    """The downstream connection for policies and logs. There is one object for each connection.

    ``principal`` is the peer's SPIFFE ID without ``spiffe://``, "" without mutual TLS. For inbound requests,
    ``destination_port`` is the port of the application (which policies compare), not that of the listener.
    """

    direction: Direction
    peer: Address
    local: Address
    destination_port: int
    principal: str = ""
    namespace: str = ""
    server_name: str = ""
    tls: bool = False
    mtls: bool = False
    listener: str = ""
    chain: str = ""
    captured: bool = False
    """Whether the kernel redirected the connection. Then ``local`` is the original destination of the client."""
    direct: Address | None = None
    """The address of the load balancer, when ``peer`` comes from a PROXY protocol header."""
    handshake: TlsInfo | None = attrs.field(default=None, eq=False, repr=False)
    """For the access log, which is written after the connection may have ended."""
    tunnel_host: str = ""
    """For the connection inside a tunnel: the name in the client's CONNECT; "" if it named an address."""
    is_remote: bool = False
    """Whether the client is on another machine, also if a proxy of this machine has forwarded its TCP connection."""
    is_intercept: bool = False
    """Whether the peer has the certificate of a ``meshd intercept``."""
    logged: bytes = b""
    """``local peer server-name`` for log lines, rendered once for each connection. Not an argument."""

    def __attrs_post_init__(self) -> None:
        text = f"{self.local} {self.peer} {self.server_name or '-'}"
        object.__setattr__(self, "logged", text.encode("utf-8", "surrogateescape"))


def namespace_of(principal: str) -> str:
    """The namespace in ``trust-domain/ns/NAMESPACE/sa/ACCOUNT``; "" for other identities."""
    parts = principal.split("/")
    return parts[2] if len(parts) >= 5 and parts[1] == "ns" else ""


@attrs.define
class Reply:
    """A response that the proxy sends itself."""

    status: int
    body: bytes = b""
    headers: tuple[tuple[bytes, bytes], ...] = ()
    flags: tuple[ResponseFlag, ...] = ()
    detail: str = ""
    """``%RESPONSE_CODE_DETAILS%``: ``rbac_access_denied_matched_policy[...]``, ``route_not_found``, ..."""
    reason: str = ""
    """One sentence for ``x-meshd-reason`` inside the mesh and for the logs: the problem, its cause, and the fix."""
    grpc_status: int = -1
    """The gRPC status, when the usual conversion from ``status`` is wrong."""
    reset: int = -1
    """The HTTP/2 error code with which the stream is reset instead of a response."""
    has_hint: bool = False
    """For a missing route: whether ``reason`` already says how to correct the request."""
    edit: Callable[[Any], Awaitable[Any]] | None = None
    """For a filter that waits: gets the ``Response`` that is made of this reply, and returns None or another reply."""


TOO_LARGE: Final = Reply(
    413, b"Payload Too Large", detail="request_payload_too_large", reason="the request body is too large"
)
"""The response of filters that need the whole body, see ``Exchange.hold_body``."""


@attrs.define
class Response:
    """A response: a head that filters may change, and a body that is read as it arrives."""

    head: ResponseHead
    body: Body
    local: bool = False
    """Whether the proxy created the response itself."""


@attrs.define
class SpoolSpace:
    """The bytes of request bodies that a process may still write to temporary files."""

    free: int = 2 * 1024**3


@attrs.frozen(eq=False)
class RemovedHeaders:
    """The state of a request with ``HttpManager.records_headers``: the parts of the head that the gateway has replaced."""

    target: bytes
    headers: Headers


def is_probe(exchange: Exchange) -> bool:
    """Whether meshd itself has sent a request. Loops over all requests test for ``PROBE_HEADER`` first, to save the call.

    A probe begins in the container of a proxy. A gateway adds the address of any other client, which so remains a visitor.
    """
    headers = exchange.request.headers
    if not headers.has(PROBE_HEADER):
        return False
    forwarded_for = headers.get(b"x-forwarded-for")
    if forwarded_for is None and exchange.connection.direction is Direction.GATEWAY:
        forwarded_for = exchange.connection.peer.host.encode()
    return forwarded_for is None or forwarded_for == _LOOPBACK


def record_removed_headers(exchange: Exchange, received: Headers) -> None:
    """Set ``RemovedHeaders``, after the gateway has changed the ``received`` headers."""
    head = exchange.request
    kept = set(head.headers.items())
    removed = [each for each in received.items() if each[0] in REPLACED_HEADERS or each not in kept]
    exchange.set_state(RemovedHeaders(head.target, Headers.of(removed)))


@attrs.define(eq=False)
class RouteRewrite:
    """The state of a request whose route has already changed its URL for the application, as ingress-nginx does."""

    routed_authority: bytes
    routed_target: bytes | None
    """None if a rewrite has selected the route, so that no target of a client would."""
    authority: bytes
    target: bytes


@attrs.frozen
class RouteFinder:
    """The state of a request in a dry run. ``find`` sets its route, as ``ProxyExchange.find_route`` does."""

    find: Callable[[], None]


@attrs.frozen
class ListenerFacts:
    """The state of a request in a dry run: what a proxy reads from its listener."""

    called_port: int
    has_policies: bool


@attrs.frozen
class ReadsResponse:
    """The state of a request whose response a policy reads or changes. Envoy shows its supervisor only these responses."""


@attrs.frozen(eq=False)
class Subrequest:
    """A complete request that a filter sends to a service of the mesh."""

    cluster: str
    """The cluster of the snapshot that receives the request."""
    head: RequestHead
    body: bytes = b""
    timeout: float = 0.0
    """Seconds until the last byte of the response; 0.0: no limit."""
    most: int = 1024 * 1024
    """Maximum bytes of the response body."""
    grpc: bool = False
    """Whether it is a gRPC call, whose result is the gRPC status and not the HTTP status."""
    opaque: bool = False
    """Whether only the body is sent, over a TCP connection of its own. There is no response; ``failure`` shows whether
    it was sent."""
    optional: bool = False
    """Whether clients get their responses without this service, as without a collector."""
    has_client_host: bool = False
    """Whether the client has chosen the host in ``head``. This host must not decide where the request goes."""
    idempotent: bool = False
    """Whether it may be executed twice whatever its method is, as a check that changes nothing. Then it is sent again if
    the server closes a reused connection without a response."""


@attrs.frozen(eq=False)
class SubrequestResult:
    """The complete response to a ``Subrequest``, or the reason why there is none."""

    head: ResponseHead | None = None
    """The response head. None without a response; then ``failure`` has the reason."""
    body: bytes = b""
    trailers: Headers | None = None
    failure: str = ""
    timed_out: bool = False
    too_large: bool = False
    """Whether the failure is the ``timeout`` of the request, or its limit for the body."""
    host: str = ""
    """The endpoint that got the request."""
    version: str = ""
    """The HTTP version of the connection to it."""
    flags: tuple[ResponseFlag, ...] = ()
    """The response flags of a failure."""


class Exchange:
    """One request and its response, as filters and observers see it.

    Filters read and change ``request``. The other fields are the record for the access log, the metrics and
    explanations. Byte counts are those of bodies. A filter adds no field: it keeps its state with ``set_state``.

    This class itself is a request without a proxy, as in ``meshd explain`` or in the test of a filter: its body is
    complete, it has no timeouts, and it reaches no service. A proxy creates a subclass, which keeps the state of the
    forwarder to itself (``proxy/http/request.py``).

    This is a plain class with slots and not an attrs class, because one is created for every request, and its fields
    are used a hundred times.
    """

    __slots__ = (
        "_body",
        "_states",
        "allowed_by",
        "answered_by",
        "attempts",
        "bytes_received",
        "bytes_sent",
        "claimed_client",
        "cluster",
        "connection",
        "counts_attempts",
        "detail",
        "downstream_peer",
        "earlier_urls",
        "ended",
        "ending",
        "flags",
        "grpc",
        "grpc_status",
        "is_marked",
        "metadata",
        "original_path",
        "reason",
        "remote_host",
        "request",
        "request_id",
        "reroute",
        "responded",
        "response_headers",
        "response_trailers",
        "route",
        "started",
        "status",
        "trace",
        "tries",
        "uploaded",
        "upstream_failure",
        "upstream_host",
        "upstream_link",
        "upstream_local",
        "upstream_mtls",
        "upstream_peer",
        "upstream_service_time_ms",
        "virtual_host",
    )

    def __init__(self, connection: ConnectionInfo, request: RequestHead, started: float, **fields: object) -> None:
        """``fields``: values for any other fields."""
        self._begin(connection, request, started)
        for name, value in fields.items():
            setattr(self, name, value)

    def _begin(self, connection: ConnectionInfo, request: RequestHead, started: float) -> None:
        """Set all fields to their first values."""
        self.connection = connection
        self.request = request
        self.started = started
        """When the request head was complete (trio's clock)."""
        self.uploaded: float | None = started
        """When the request body was complete; None while it arrives."""
        self.responded: float | None = None
        """When the server's response head arrived; None before."""
        self.ended = started
        """When the record was complete. It is set before the observers run."""
        self._body = b""
        self.request_id = b""
        self.route: Route | None = None
        self.virtual_host = ""
        self.cluster = ""
        self.upstream_host = ""
        self.upstream_peer: Peer | None = None
        self.upstream_mtls = False
        self.upstream_local = ""
        self.upstream_link: tuple[str, TlsInfo | None] = _NO_LINK
        """The HTTP version and the TLS handshake of the last connection to a server."""
        self.upstream_service_time_ms = -1
        self.downstream_peer: Peer | None = None
        self.attempts = 0
        self.counts_attempts = True  # Whether the server gets the number of the attempt in a header.
        self.tries: tuple[tuple[str, str, float], ...] = ()
        """The earlier attempts: for each, the host, the result, and the duration in seconds."""
        self.status = 0
        self.flags: list[ResponseFlag] = []
        self.detail = ""
        self.reason = ""
        self.answered_by = ""  # The filter that sent the response, by its name in ``policy/chain.py``.
        self.allowed_by = ""
        """The rule of an AuthorizationPolicy that allowed the request, in the format of ``reason``; or ""."""
        self.upstream_failure = ""
        self.ending = ""
        """For a TCP connection: ``EARLY_END``, ``SERVER_END`` or "" (``protocol/messages/reasons.py``)."""
        self.original_path = b""
        self.earlier_urls: tuple[tuple[bytes, bytes], ...] = ()
        """The authority and the target before each rewrite of a HeaderPolicy."""
        self.bytes_received = 0
        self.bytes_sent = 0
        self.grpc = False
        self.grpc_status = -1
        self.response_headers: Headers | None = None  # As they were sent, for the access log.
        self.response_trailers: Headers | None = None
        self.metadata: Mapping[str, Mapping[str, Any]] = {}
        """Data of filters for the access log, by their names in Envoy."""
        self.remote_host = ""
        """The client's address from trusted proxies (x-forwarded-for, PROXY protocol); "" means the peer."""
        self.claimed_client = b""  # The x-real-ip and forwarded that a gateway has removed as untrusted.
        self.trace: Trace | None = None
        """The trace. Only requests that are sent to a collector have one."""
        self.is_marked = False  # See ``mark``.
        self.reroute = False
        """Set by a filter that changed values on which the route depends. The route is then selected again."""
        self._states: dict[type, Any] | None = None
        """The state of filters by its class. Most requests have none."""

    @property
    def body(self) -> bytes:
        """The part of the request body that has arrived and was not yet sent. Filters use ``hold_body``."""
        return self._unsent_body()

    @body.setter
    def body(self, data: bytes) -> None:
        self.replace_body(data)

    def _unsent_body(self) -> bytes:
        return self._body

    def get_state(self, kind: type[State]) -> State | None:
        """The object of this class that a filter has stored with ``set_state``; None if there is none."""
        return None if self._states is None else self._states.get(kind)

    def set_state(self, state: object) -> None:
        """Store a filter's own state until the request ends. It replaces an earlier object of the same class."""
        if self._states is None:
            self._states = {type(state): state}
        else:
            self._states[type(state)] = state

    def pop_state(self, kind: type[State]) -> State | None:
        """The same as ``get_state``, and remove the object."""
        return None if self._states is None else self._states.pop(kind, None)

    def keep_head(self) -> None:
        """Call this before a change of the request that follows its policies, because they may have to decide again."""

    def note(self, metadata: Mapping[str, Mapping[str, Any]]) -> None:
        """Add to ``metadata``."""
        known = self.metadata
        self.metadata = {**known, **{name: {**known.get(name, {}), **more} for name, more in metadata.items()}}

    def note_try(self, outcome: ResponseHead | Exception, seconds: float) -> None:
        """Add the current attempt to ``tries``, because it failed and another one begins."""
        result = str(outcome.status) if isinstance(outcome, ResponseHead) else str(outcome)[:_MAX_OUTCOME_LENGTH]
        self.tries = (*self.tries[1 - _MAX_RECORDED_TRIES :], (self.upstream_host, result, seconds))

    def hold_body(self, most: int, *, part: bool = False) -> Awaitable[bytes | None]:
        """Wait for the whole request body before the request continues. Only for filters that wait.

        Args:
            most: Maximum bytes to hold.
            part: Whether the beginning is enough. Then at least this number of bytes of a longer body is returned,
                and the rest follows as it arrives.

        Returns:
            The body, which every attempt sends unchanged. None when it is longer, or is already being sent. The
            filter must then respond with ``TOO_LARGE``, or allow the request without a check.

        Raises:
            MeshdError: the client did not send the whole body, or memory is full. The filter should not catch this.
        """
        return _ready(self.body if part or len(self.body) <= most else None)

    def reserve_memory(self, size: int) -> None:
        """Count bytes in the proxy's memory budget, until ``release_memory`` or the end of the request.

        A filter calls this before it keeps or copies a body. The result of ``hold_body`` is already counted.

        Raises:
            MeshdError: there is no room, so the request ends with 503. The filter should not catch this.
        """

    def release_memory(self, size: int) -> None:
        """The filter no longer holds these reserved bytes."""

    def measure_body(self, space: SpoolSpace) -> Awaitable[None]:
        """Read a request body of unknown length, and set ``request.length`` if ``space`` has room for all of it.

        Raises:
            MeshdError: as ``hold_body``.
        """
        del space
        self.request.length = len(self.body)
        return _ready(None)

    def mark(self) -> None:
        """Make it a developer's exchange (``CompiledSnapshot.for_developers``), before its upstream is chosen."""
        self.is_marked = True

    def update_route(self) -> None:
        """Select the route now, because a filter has set ``reroute``. Without a proxy, the caller of the filters does it."""
        finder = self.get_state(RouteFinder)
        if finder is not None:
            self.select_route_again(finder.find)

    def select_route_again(self, find_route: Callable[[], None]) -> None:
        """Select the route without the changes of the present one. The changes of later filters count."""
        self.reroute = False
        rewrite = self.get_state(RouteRewrite)
        if rewrite is None:
            find_route()
            return
        head = self.request
        route = self.route
        virtual_host = self.virtual_host
        authority = head.authority
        target = head.target
        path, separator, query = target.partition(b"?")
        if path == rewrite.target.partition(b"?")[0]:
            if rewrite.routed_target is None:
                return
            head.target = rewrite.routed_target
            if target != rewrite.target:
                head.target = head.path + separator + query
        if authority == rewrite.authority:
            head.authority = rewrite.routed_authority
        find_route()
        if self.route is route and self.virtual_host == virtual_host:
            head.authority = authority
            head.target = target
        else:
            # The new route makes its own changes.
            self.pop_state(RouteRewrite)

    def enter_new_route(self) -> Awaitable[Response]:
        """Run the filters and the action of the route from ``update_route``. A filter calls this instead of ``next``."""
        self.flags.append(ResponseFlag.NO_ROUTE)
        self.detail, self.reason = "route_not_found", _NO_PROXY
        return _ready(Response(ResponseHead(404, length=0), EMPTY_BODY, local=True))

    def rewrite_reply(self, reply: Reply) -> Reply:
        """A response of the proxy with the changes of the listener (``local_reply_config``)."""
        return reply

    def discard_response(self) -> bool:
        """End the upstream stream and drop the request body, for ``enter_new_route``. False during an upload."""
        return False

    def has_policies(self) -> bool:
        """Whether the listener has filters, which have checked the normalized path."""
        facts = self.get_state(ListenerFacts)
        return facts is None or facts.has_policies

    def request_trailers(self) -> Headers | None:
        """The trailers of the request, after ``hold_body`` has returned the whole body."""
        return None

    def buffer_limit(self) -> int:
        """The listener's own limit for bodies in memory (``per_connection_buffer_limit_bytes``); 0 without one."""
        return 0

    def called_port(self) -> int:
        """The port that the client has called. The Service of a gateway can translate it to another one."""
        facts = self.get_state(ListenerFacts)
        return self.connection.destination_port if facts is None else facts.called_port

    def tls_info(self) -> TlsInfo | None:
        """The TLS handshake with the client; None without TLS."""
        return None

    def has_cluster(self, name: str) -> bool:
        """Whether ``send_subrequest`` can send requests to this cluster."""
        del name
        return False

    def send_subrequest(self, subrequest: Subrequest) -> Awaitable[SubrequestResult]:
        """Send a request to a service of the mesh over the connections of this proxy. Only for filters that wait.

        A failure raises no exception; the result contains the reason. The request ends with this exchange.
        """
        return _ready(SubrequestResult(failure=f"{subrequest.cluster} is not reachable: {_NO_PROXY}"))

    def start_task(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run a function that may last longer than this request. It must handle its own errors.

        Without a proxy it does not run, so that an explanation has no effects.
        """

    def replace_body(self, data: bytes) -> None:
        """Send this body instead of the one that ``hold_body`` returned."""
        self._body = data

    def watch_body(self, pass_on: Callable[[bytes], bytes]) -> None:
        """Call a function with each piece of the request body, first with the data that has already arrived.

        The function returns its argument, or raises ``ProtocolError`` to end the request.
        """
        pass_on(self.body)

    def wrap_body(self, wrap: Callable[[bytes, Body], Body]) -> None:
        """Send another body instead of one that is still arriving. ``wrap`` gets the data so far, and the rest.

        Call it only if ``has_whole_body`` is false.
        """

    def has_whole_body(self) -> bool:
        """Whether the request body has arrived completely."""
        return True

    def limit_idle(self, seconds: float, what: str) -> None:
        """Replace the stream idle timeout of this request. ``what`` names the setting in the reason."""

    def is_running(self) -> bool:
        """Whether the proxy still handles the request or its response."""
        return False


async def _ready(result: Result) -> Result:
    return result


def client_address(exchange: Exchange) -> Address:
    """The address of the peer, or of the client that trusted proxies report (with port 0, as in Envoy)."""
    return Address(exchange.remote_host, 0) if exchange.remote_host else exchange.connection.peer


def split_address(address: str) -> tuple[str, int | None]:
    """The host and the port in a field such as ``upstream_host``; "" and None if it is empty."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port) if port.isdecimal() else None


def header_size(headers: Headers | None) -> int:
    """The bytes of all names and values."""
    return 0 if headers is None else sum([len(name) + len(value) for name, value in headers.items()])


def request_head_size(head: RequestHead) -> int:
    """The same for a request. Envoy counts the parts of the request line as headers."""
    parts = (b":method", head.method, b":path", head.target, b":authority", head.authority, b":scheme", head.scheme)
    return header_size(head.headers) + len(b"".join(parts)) if head.method else 0


class Trace(Protocol):
    """The trace of a request, for the code that sends its attempts."""

    def start_retry(
        self, headers: Headers, host: str, outcome: ResponseHead | Exception | None, ended: float, now: float
    ) -> None:
        """An attempt has failed, and another one begins.

        Args:
            headers: The request headers, which identify the trace for the next host.
            host: The host of the attempt.
            outcome: The result of the attempt.
            ended: When it ended (trio's clock).
            now: When the next one begins.
        """
        ...

    def start_call(self, exchange: Exchange, subrequest: Subrequest, now: float) -> TracedCall:
        """A filter sends a request, which gets a span and trace headers."""
        ...

    def tag_call(self, tags: Mapping[str, str]) -> None:
        """Add tags to the span of the last such request."""
        ...


class TracedCall(Protocol):
    """The span for the request of a filter."""

    def end(self, result: SubrequestResult | None, now: float) -> None:
        """Record the result; None if the request was cancelled."""
        ...


# The interfaces of filters.


class HeadFilter(Protocol):
    """Makes a decision from heads; synchronous."""

    def request(self, exchange: Exchange) -> Reply | None:
        """Change ``exchange.request``, or return a response."""
        ...

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        """Change the head of a response (also of the proxy's own responses)."""
        ...


Next = Callable[[Exchange], Awaitable[Response]]


class Filter(Protocol):
    """A filter that waits. It calls ``next`` once, or responds itself."""

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply: ...


@attrs.frozen(eq=False)
class NamedFilter:
    """A filter of a chain or route, with its name."""

    name: str
    item: HeadFilter | Filter
    identity: Hashable = None
    """Equal for two filters that do the same work, so that a request whose route changes passes only one of them."""
    reroutes: bool = False
    """Whether the filter can ask for another route."""
    for_replies: HeadFilter | Filter | None = None
    """The part of the filter that also changes the responses of earlier filters, as some filters of Envoy do."""
    later: tuple[NamedFilter, ...] = ()
    """The ``for_replies`` of the following filters. ``compile_chain`` sets them."""


def is_async_filter(candidate: Any) -> bool:
    """Whether this is a ``Filter``, which must be awaited, and not a ``HeadFilter``.

    For connections: a ``WaitingConnectionFilter``.
    """
    return callable(candidate)


@attrs.frozen
class Denial:
    """The refusal of a connection filter."""

    detail: str
    reason: str = ""

    def __str__(self) -> str:
        return ": ".join(filter(None, (self.detail, self.reason)))


class ConnectionFilter(Protocol):
    """Decides about a connection by its addresses, server name and identity.

    A filter with data for the access log has a method ``note(exchange)``, which is called with the record of a TCP
    connection.
    """

    def accept(self, connection: ConnectionInfo) -> Denial | None: ...


SendSubrequest = Callable[[Subrequest], Awaitable[SubrequestResult]]
"""``Exchange.send_subrequest``, for a connection."""


class WaitingConnectionFilter(Protocol):
    """Decides about a connection, and may wait for a service."""

    async def __call__(self, connection: ConnectionInfo, send_subrequest: SendSubrequest) -> Denial | None: ...


AnyConnectionFilter = ConnectionFilter | WaitingConnectionFilter
