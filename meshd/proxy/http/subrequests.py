"""Requests that the proxy itself sends: copies for mirrors, and subrequests of filters to services of the mesh.

*Mirrors.* A copy is an exchange of its own, without a client. The load balancing, limits and TLS of its cluster apply
as usual. It has one attempt, its response is read and discarded, and it appears neither in the access log nor in the
metrics of requests. Its failures count for outlier detection.

No request waits for a copy. Copies run in the nursery of the upstream connections, so they may last longer than their
request, and end with the proxy. The body is copied as it arrives. A copy that is too slow, or exceeds a limit, is
dropped and counted.

Source: Envoy's ``request_mirror_policies`` as Istio configures them: the Host header does not change
(``disable_shadow_host_suffix_append``).

*Subrequests.* The request of a filter is an exchange of its own without a client, and is treated like a copy.

The filter waits for the response. When the client disconnects, the filter is cancelled, and so is the request here.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable
from functools import lru_cache
from typing import Final, cast

import attrs
import trio

from meshd.errors import DeadlineExceeded, MeshdError, ResponseFlag, strip_traceback
from meshd.net.address import is_loopback
from meshd.net.http.abc import Body, ClientStream, ServerStream
from meshd.net.http.body import EMPTY_BODY
from meshd.net.http.headers import RequestHead, ResponseHead
from meshd.net.owners import Contained, Owner
from meshd.policy.context import FilterContext
from meshd.policy.faults import sampler
from meshd.policy.outages import Outages
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import parse_cluster_name
from meshd.protocol.snapshot.route import Forward, Mirror
from meshd.proxy.config import CompiledConnectionManager, CompiledSnapshot
from meshd.proxy.http.attempts import UpstreamAttempts
from meshd.proxy.http.forwarder import make_attempts, run_upstream_attempts
from meshd.proxy.http.headers import FORWARDED_FOR
from meshd.proxy.http.mirror import CopiedBody, MirrorBuffer, copy_body
from meshd.proxy.http.replies import add_host, from_error
from meshd.proxy.http.request import ProxyExchange
from meshd.proxy.http.router import UNPLANNED, RoutePlan
from meshd.proxy.overload import NEW_WORK_SIZE
from meshd.proxy.runtime import Runtime
from meshd.proxy.upstream.balancer import RequestSource
from meshd.proxy.upstream.cluster import PassthroughUpstream, Upstream
from meshd.request.exchange import ConnectionInfo, Exchange, Next, Response, Subrequest, SubrequestResult
from meshd.telemetry.metrics.prometheus import Counter
from meshd.units import MIB, SECONDS

_log = logging.getLogger(__name__)


_BYTES_PER_READ: Final = 32 * MIB


class SubrequestStream:
    """The part of ``ServerStream`` that a request without a client needs."""

    __slots__ = ("_reads", "body", "request")
    response_started = False
    expectation = "open"

    def __init__(self, request: RequestHead, body: Body) -> None:
        self.request = request
        self.body = body
        self._reads = 0

    @property
    def bytes_received(self) -> int:
        """Grows with each read, so that the request itself is never treated as a slow client."""
        self._reads += 1
        return self._reads * _BYTES_PER_READ

    async def send_informational(self, head: ResponseHead) -> None:
        """Does nothing, because there is no client."""

    def close_after(self) -> None:
        """Does nothing either."""

    def check_client(self) -> None:
        """Does nothing either."""

    def relay_pings(self, server: ClientStream) -> None:
        """Does nothing either."""


# Mirrors: copies of requests to other clusters.

MAX_MIRROR_COPIES: Final = 1024
"""Maximum number of running copies of one mirror (Envoy's default for the requests of a cluster, which Istio removes)."""
MAX_MIRROR_BUFFER_SIZE: Final = 32 * MIB
"""Maximum bytes of bodies in memory for all copies of one mirror."""
MAX_COPY_BACKLOG: Final = 8 * MIB
"""Maximum bytes that one copy may be behind its request. In a test with 300 MB/s to two equally fast servers, the copy
was 5 MiB behind while its connection was opened."""
RESPONSE_TIMEOUT: Final = 60 * SECONDS
"""Maximum time for the response, from the end of the request, when the route has no ``timeout``."""

_INTERNAL: Final = b"x-envoy-internal"


def make_mirroring_forwarder(forward: Forward, last: Next, context: FilterContext) -> Next:
    """The last step of a route with mirrors: send copies of randomly selected requests.

    Args:
        forward: The mirrors.
        last: Sends the request itself. It edits the request head before its result is awaited.
        context: Randomness and metrics.
    """
    plan = RoutePlan(last, timeout=forward.timeout)
    mirrors = tuple(_Mirror(each, plan, context) for each in forward.mirrors)

    def send(exchange: Exchange) -> Awaitable[Response]:
        assert isinstance(exchange, ProxyExchange)
        request = exchange.request
        chosen = [mirror for mirror in mirrors if mirror.sample()]
        # The data of a WebSocket or a tunnel depends on the responses of one server, so a copy would be useless.
        if not chosen or request.upgrade or request.method == b"CONNECT" or not exchange.request_body.is_untouched():
            return last(exchange)
        if exchange.has_whole_body():
            pending = last(exchange)
            for mirror in chosen:
                mirror.copy(exchange, None)
            return pending
        bodies = copy_body(exchange.request_body, [mirror.buffer for mirror in chosen], MAX_COPY_BACKLOG)
        pending = last(exchange)
        for mirror, body in zip(chosen, bodies, strict=True):
            mirror.copy(exchange, body)
        return pending

    return send


class _Mirror:
    """One mirror of a route."""

    def __init__(self, mirror: Mirror, plan: RoutePlan, context: FilterContext) -> None:
        self._cluster = mirror.cluster
        self._plan = plan
        self.sample = sampler(mirror.percent, context.rng)
        family = context.registry.counter(
            "meshd_mirrored_requests_total",
            "Copies of requests to mirrors, by result: answered, failed, or dropped (limit reached or request aborted).",
            ("cluster", "outcome"),
        )
        self._answered = family.labels(mirror.cluster, "answered")
        self._failed = family.labels(mirror.cluster, "failed")
        self._dropped = family.labels(mirror.cluster, "dropped")
        self._running = 0
        self._reported = False
        """Whether the log contains the missing destination. It does so once for each configuration."""
        self.buffer = MirrorBuffer(MAX_MIRROR_BUFFER_SIZE)

    def copy(self, exchange: ProxyExchange, body: CopiedBody | None) -> None:
        """Send a copy of a request whose head is complete; ``body`` follows ``exchange.body``."""
        upstream = exchange.config.upstream(self._cluster)
        nursery = upstream.connector.nursery if upstream is not None else None
        if upstream is None or nursery is None:
            self._failed.inc()
            if upstream is None and not self._reported:
                self._reported = True
                # Clients do not notice this, because they get the response to their own request.
                reason = exchange.config.missing_cluster_reason(self._cluster)
                _log.warning("mirrored requests are lost", extra={"cluster": self._cluster, "reason": reason})
        elif (
            exchange.runtime.overload.is_memory_low
            or self._running >= MAX_MIRROR_COPIES
            or not self.buffer.take(len(exchange.body))
        ):
            self._dropped.inc()
        else:
            self._running += 1
            exchange.runtime.overload.mirrors.add(self._size)
            nursery.start_soon(self._run, _copy_of(exchange, body or EMPTY_BODY), upstream, self._scope(body), body)
            return
        if body is not None:
            body.forget()

    def _size(self) -> int:
        return self._running * NEW_WORK_SIZE + self.buffer.held

    def _scope(self, body: CopiedBody | None) -> trio.CancelScope:
        """Ends a copy whose body is incomplete, or whose response takes too long after the end of the request."""
        scope = trio.CancelScope()
        timeout = self._plan.timeout or RESPONSE_TIMEOUT

        def ended() -> None:
            scope.deadline = trio.current_time() + timeout

        if body is None or body.ended:
            ended()
        else:
            body.on_end = ended
            body.on_loss = scope.cancel
        return scope

    async def _run(
        self, copy: ProxyExchange, upstream: Upstream, scope: trio.CancelScope, body: CopiedBody | None
    ) -> None:
        size = len(copy.body)
        outcome = self._failed
        try:
            with Contained(Owner.REQUEST, "mirror"), scope:
                if body is None:
                    outcome = await self._send(copy, upstream)
                else:
                    # This nursery runs the upload, which raises nothing, as for any request.
                    async with trio.open_nursery() as nursery:
                        copy.request_body.open(body, nursery)
                        outcome = await self._send(copy, upstream)
        finally:
            self._running -= 1
            if not self._running:
                copy.runtime.overload.mirrors.discard(self._size)
            self.buffer.held -= size
            if body is not None:
                outcome = self._dropped if body.lost else outcome
                body.forget()
        outcome.inc()

    async def _send(self, copy: ProxyExchange, upstream: Upstream) -> Counter:
        """Read the response to its end, and return the result."""
        try:
            attempts = UpstreamAttempts(copy, upstream, self._plan)
            attempts.start()
            response = await run_upstream_attempts(attempts)
            if response.local:
                return self._dropped if ResponseFlag.UPSTREAM_OVERFLOW in copy.flags else self._failed
            while not response.body.ended:
                await response.body.receive()
        except (MeshdError, OSError, trio.ClosedResourceError, trio.BrokenResourceError):
            return self._failed
        finally:
            copy.release()
            copy.request_body.close()
        return self._answered


def _copy_of(exchange: ProxyExchange, body: Body) -> ProxyExchange:
    """The same request, marked as created by a proxy."""
    head = exchange.request.copy()
    headers = head.headers
    headers.set(_INTERNAL, b"true")
    local_address = _local_address(exchange.connection)
    if local_address:
        before = headers.get(FORWARDED_FOR)
        headers.set(FORWARDED_FOR, b"%b,%b" % (before, local_address) if before else local_address)
    copy = ProxyExchange(
        exchange.connection,
        cast("ServerStream", SubrequestStream(head, body)),
        exchange.runtime,
        exchange.config,
        exchange.manager,
    )
    copy.body = exchange.body
    copy.grpc = exchange.grpc
    copy.remote_host = exchange.remote_host
    copy.request_id = exchange.request_id
    return copy


def _local_address(connection: ConnectionInfo) -> bytes:
    """The address of this machine on the connection. b"" for loopback, where the application of a sidecar is."""
    host = connection.peer.host if connection.direction is Direction.OUTBOUND else connection.local.host
    return b"" if is_loopback(host) else host.encode()


# Requests of filters to services of the mesh.

_UNAVAILABLE: Final = frozenset({502, 503, 504})
"""The sidecar or load balancer of a service that does not work sends these statuses, or ``_GRPC_UNAVAILABLE``."""
_GRPC_UNAVAILABLE: Final = b"14"


async def run_subrequest(
    outages: Outages, runtime: Runtime, config: CompiledSnapshot, connection: ConnectionInfo, subrequest: Subrequest
) -> SubrequestResult:
    """Send a request and return the response, or the reason why there is none. Raises only what ends the filter."""
    started = trio.current_time()
    dependency = outages.begin(_service_name(subrequest.cluster), started, optional=subrequest.optional)
    try:
        result = await _send(runtime, config, connection, subrequest)
    except BaseException:
        dependency.cancel(trio.current_time(), started)
        raise
    dependency.end(trio.current_time(), _outage_of(result))
    return result


@lru_cache(maxsize=64)
def _service_name(cluster: str) -> str:
    """``HOST:PORT`` for a cluster with the name ``outbound|PORT|SUBSET|HOST``."""
    name = parse_cluster_name(cluster)
    return cluster if name is None else f"{name.host}:{name.port}"


def _outage_of(result: SubrequestResult) -> str:
    """Why a result shows that its service does not work; "" if it works."""
    head = result.head
    if head is None:
        return result.failure
    if head.status in _UNAVAILABLE:
        return f"the response has the status {head.status}"
    is_unavailable = head.headers.get(b"grpc-status") == _GRPC_UNAVAILABLE
    return "the response has the gRPC status UNAVAILABLE" if is_unavailable else ""


async def _send(
    runtime: Runtime, config: CompiledSnapshot, connection: ConnectionInfo, subrequest: Subrequest
) -> SubrequestResult:
    upstream = config.upstream(subrequest.cluster)
    if upstream is None:
        return SubrequestResult(failure=f"the cluster {subrequest.cluster} does not exist")
    if subrequest.has_client_host and isinstance(upstream, PassthroughUpstream):
        # The application itself, or a server of the client, would answer in place of the authorizer.
        return SubrequestResult(
            failure=f"{_service_name(subrequest.cluster)} has no endpoints of its own (resolution NONE or PASSTHROUGH)"
        )
    if subrequest.opaque:
        return await _send_tcp(connection, subrequest, upstream)
    return await _send_http(runtime, config, connection, subrequest, upstream)


async def _send_tcp(connection: ConnectionInfo, subrequest: Subrequest, upstream: Upstream) -> SubrequestResult:
    """A TCP connection that sends bytes and expects no response."""
    source = RequestSource(Exchange(connection, subrequest.head, 0.0))
    with trio.move_on_after(subrequest.timeout or math.inf):
        try:
            await upstream.wait_ready()
            host = upstream.only or upstream.pick(source)
            stream = await upstream.open_tcp(host)
        except (MeshdError, OSError) as error:
            return SubrequestResult(failure=str(error))
        try:
            await stream.send(subrequest.body)
            await stream.aclose()
        except (MeshdError, OSError) as error:
            return SubrequestResult(failure=str(error))
        else:
            return SubrequestResult()
        finally:
            stream.close()
            upstream.closed_tcp(host)
    return SubrequestResult(failure=f"the service did not accept the data within {subrequest.timeout:g} s")


async def _send_http(
    runtime: Runtime, config: CompiledSnapshot, connection: ConnectionInfo, subrequest: Subrequest, upstream: Upstream
) -> SubrequestResult:
    # The protocol of the client is not needed, because this exchange has neither a route nor an idle timer.
    manager = cast("CompiledConnectionManager", None)
    stream = cast("ServerStream", SubrequestStream(subrequest.head.copy(), EMPTY_BODY))
    exchange = ProxyExchange(connection, stream, runtime, config, manager)
    exchange.body = subrequest.body
    exchange.grpc = subrequest.grpc
    attempts = UpstreamAttempts(exchange, upstream, RoutePlan(UNPLANNED.run, timeout=subrequest.timeout))
    attempts.is_repeatable = subrequest.idempotent
    if subrequest.grpc:
        attempts.require_http2()
    attempts.start()
    try:
        head = await make_attempts(attempts)
        # Filters copy headers of this response into requests, whose headers never have these names.
        head.headers.remove(b"host")
        head.headers.remove(b"expect")
        assert exchange.lease is not None
        return await _read_response(head, exchange.lease.stream.body, subrequest, exchange)
    except (MeshdError, OSError, trio.ClosedResourceError, trio.BrokenResourceError) as error:
        result = _failure(error, exchange, subrequest)
        strip_traceback(error)
        return attrs.evolve(result, host=exchange.upstream_host, version=exchange.upstream_link[0])
    finally:
        attempts.release()
        exchange.release()


async def _read_response(
    head: ResponseHead, body: Body, subrequest: Subrequest, exchange: Exchange
) -> SubrequestResult:
    data = b""
    while not body.ended:
        data += await body.receive()
        if len(data) > subrequest.most:
            failure = f"the response (status {head.status}) has more than {subrequest.most} bytes"
            return SubrequestResult(failure=failure, too_large=True)
    return SubrequestResult(head, data, body.trailers, host=exchange.upstream_host, version=exchange.upstream_link[0])


def _failure(error: Exception, exchange: ProxyExchange, subrequest: Subrequest) -> SubrequestResult:
    if isinstance(error, DeadlineExceeded):
        failure = f"the service did not respond within {subrequest.timeout:g} s"
        return SubrequestResult(failure=failure, timed_out=True, flags=(ResponseFlag.UPSTREAM_TIMEOUT,))
    reply = from_error(error if isinstance(error, MeshdError) else MeshdError(str(error)))
    if reply.status == 500:
        return SubrequestResult(failure=str(error))
    add_host(reply, exchange.upstream_host, is_application=False)
    return SubrequestResult(failure=reply.reason, flags=tuple(reply.flags))
