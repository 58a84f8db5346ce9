"""Forwards a request to its cluster and returns the response.

In the common case (the request is complete, without timeouts, and a connection is free) the forwarder picks a host,
sends the request and waits for the response head. This needs no task, nursery or cancel scope: timers enforce
deadlines and abort the wait. ``attempts.py`` makes several attempts where the route allows it.

Each failure before a response head becomes a local response here, so the filters always see a response. The only
exception is a client that has disconnected, because it cannot receive a response.
"""

from __future__ import annotations

from collections.abc import Awaitable
from functools import partial
from typing import TYPE_CHECKING, Final

from meshd.errors import MeshdError, ResponseFlag, strip_traceback, upstream_protocol_error
from meshd.exchange import REASON_HEADER, Exchange, Response
from meshd.net.http.abc import Body, ClientStream
from meshd.net.http.body import whole_body
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.http.headers import GRPC_TIMEOUT, WEBSOCKET, Headers, RequestHead, ResponseHead, is_websocket_accept
from meshd.protocol.snapshot.matches import Direction
from meshd.proxy.http.attempts import UpstreamAttempts, apply_header_overrides
from meshd.proxy.http.headers import ATTEMPT_COUNT
from meshd.proxy.http.replies import (
    ClientGone,
    StreamIdle,
    add_hint,
    from_error,
    local_response,
    missing_cluster,
    name_host,
)
from meshd.proxy.http.request import ProxyExchange
from meshd.proxy.http.router import RoutePlan, Target, is_final
from meshd.proxy.http.upload import RequestUpload, count_requests, count_responses
from meshd.proxy.passthrough import application_host
from meshd.proxy.upstream.cluster import PassthroughUpstream, Upstream
from meshd.proxy.upstream.endpoint import Host, NoResponse, Pooled, StreamHandle, Waiter, no_response_reason
from meshd.telemetry import peers


def forward(exchange: Exchange) -> Awaitable[Response]:
    """The last step of a route's chain: send the exchange to its cluster.

    It returns an awaitable instead of adding an ``await``.
    """
    if TYPE_CHECKING:
        assert isinstance(exchange, ProxyExchange)
    entry = exchange.entry
    assert entry is not None
    plan = entry.plan
    if exchange.overrides and entry.forward is not None:
        plan = apply_header_overrides(plan, entry.forward, exchange.request.headers)
    config = exchange.config
    target = entry.only or entry.pick(config.rng)
    exchange.cluster = target.cluster
    requests = count_requests(exchange) if exchange.grpc else None
    if target.edits_requests:
        target.edit_request(exchange, exchange.request)
    upstream = config.upstreams.get(target.cluster)
    if upstream is None:
        response = respond_missing_cluster(exchange, target, plan)
    elif (
        plan.limited
        or exchange.nursery is not None
        or not upstream.simple
        or (upstream.cluster.client_protocol and exchange.request.version == "HTTP/2")
        or (exchange.grpc and GRPC_TIMEOUT in exchange.request.headers)
    ):
        response = run_upstream_attempts(UpstreamAttempts(exchange, upstream, plan), None)
    else:
        response = _forward_once(exchange, upstream, plan)
    if requests is not None:
        response = count_responses(exchange, requests, response)
    return apply_response_edits(exchange, target, response) if target.edits_responses else response


async def respond_missing_cluster(exchange: ProxyExchange, target: Target, plan: RoutePlan) -> Response:
    """The response for a destination that does not exist."""
    # Loaded here because most proxies start without a failure.
    from meshd.proxy.reasons import missing_destination_reason

    assert exchange.entry is not None
    forward = exchange.entry.forward
    missing = forward.missing if forward is not None else ()
    reason = missing_destination_reason(exchange.config.snapshot.clusters, target.cluster, missing)
    return local_response(exchange, missing_cluster(plan.missing_cluster_status, reason))


async def apply_response_edits(exchange: ProxyExchange, target: Target, pending: Awaitable[Response]) -> Response:
    """A response with the header changes of its destination."""
    response = await pending
    target.edit_response(exchange, response.head)
    return response


async def _forward_once(exchange: ProxyExchange, upstream: Upstream, plan: RoutePlan) -> Response:
    """The common case: one attempt. Further state is created only when the attempt fails."""
    exchange.attempts = 1
    outcome: ResponseHead | Exception
    host: Host | None = None
    try:
        host = upstream.only or (
            application_host(upstream, exchange.connection, exchange.config)
            if isinstance(upstream, PassthroughUpstream)
            else upstream.pick()
        )
        pooled = upstream.take(host) if is_whole(exchange) else None
        if pooled is None:
            outcome = await attempt(exchange, upstream, host, None)
        else:
            # The same as ``attempt``, without intermediate calls. The connection becomes free as soon as the response
            # has arrived.
            client = pooled.client
            if TYPE_CHECKING:
                assert isinstance(client, H1ClientConnection)
            exchange.upstream_host = host.name
            exchange.current = client
            head = begin_try(exchange, host, pooled)
            began = exchange.config.now()
            try:
                answer, data, stream = await client.fetch(head, exchange.body, exchange)
            except BaseException:
                exchange.current = rest = client.adopt(head)
                exchange.lease = upstream.lease_of(host, pooled, rest)
                raise
            end_try(exchange, host, answer, began)
            if stream is None and is_final(plan, exchange, answer):
                exchange.current = None
                client.release()
                upstream.returned(host, pooled)
                return make_upstream_response(exchange, answer, whole_body(data))
            outcome = answer
            exchange.current = rest = stream or client.adopt(head, data)
            exchange.lease = upstream.lease_of(host, pooled, rest)
    except (MeshdError, OSError) as error:
        outcome = error
    if isinstance(outcome, ResponseHead) and is_final(plan, exchange, outcome):
        assert exchange.lease is not None
        return make_upstream_response(exchange, outcome, exchange.lease.stream.body)
    return await run_upstream_attempts(UpstreamAttempts(exchange, upstream, plan, host), outcome)


async def run_upstream_attempts(attempts: UpstreamAttempts, outcome: ResponseHead | Exception | None) -> Response:
    """The response of the attempts, or a reply with the reason why there is none."""
    exchange = attempts.exchange
    try:
        head = await attempts.run(attempt, outcome)
        assert exchange.lease is not None
        return make_upstream_response(exchange, head, exchange.lease.stream.body)
    except (MeshdError, OSError) as error:
        if isinstance(exchange.failure, ClientGone):
            raise
        exchange.release()
        exchange.upstream_failure = str(error)
        reply = from_error(error, attempts=exchange.attempts)
        name_host(reply, exchange.upstream_host, own=exchange.connection.direction is Direction.INBOUND)
        add_hint(reply)
        reply.flags = (*attempts.flags, *reply.flags)
        if isinstance(error, StreamIdle) and not exchange.stream.body.ended:
            reply.status = 408
        elif ResponseFlag.UPSTREAM_TIMEOUT in reply.flags and attempts.timeout_status != reply.status:
            reply.status, reply.body = attempts.timeout_status, b""
        strip_traceback(error)
        return local_response(exchange, reply)
    finally:
        attempts.settle()


# One attempt: sends a request to a host and waits for the response head.

_FIRST_ATTEMPT: Final = b"%b: 1\r\n" % ATTEMPT_COUNT
_SERVICE_TIME: Final = b"x-envoy-upstream-service-time"
_GRPC_UNKNOWN: Final = 2
"""The status that the caller sees when a gRPC call ends without one."""


async def attempt(
    exchange: ProxyExchange, upstream: Upstream, host: Host, upload: RequestUpload | None
) -> ResponseHead:
    """Make one attempt and wait for its response head. The common case has the shortest path through this function.

    Raises:
        MeshdError, OSError: the reason why the attempt ended; the exchange still holds the stream.
    """
    exchange.upstream_host = host.name
    exchange.lease = lease = upstream.lease_nowait(host) or await _wait_for_stream(exchange, upstream, host)
    exchange.current = stream = lease.stream
    if exchange.failure is not None:
        raise exchange.failure
    pooled = lease.pooled
    head = begin_try(exchange, host, pooled)
    began = exchange.config.now()
    if upload is None:
        # After a request for another protocol, the stream stays open for that protocol.
        await stream.send_head(head, exchange.body, end=not head.upgrade and head.method != b"CONNECT")
    else:
        await upload.begin(stream, head, exchange)
    response = await stream.receive_head(exchange)
    end_try(exchange, host, response, began)
    return response


def is_whole(exchange: ProxyExchange) -> bool:
    """Whether the whole request is here, and the status in the response head alone shows whether the attempt succeeded."""
    request = exchange.request
    return (
        request.length == len(exchange.body)
        and not request.upgrade
        and request.method != b"CONNECT"
        and exchange.failure is None
        and not exchange.grpc
    )


def begin_try(exchange: ProxyExchange, host: Host, pooled: Pooled) -> RequestHead:
    """Record the destination of an attempt, and return the head to send there."""
    exchange.upstream_peer = host.endpoint.peer
    exchange.upstream_local = pooled.local
    exchange.upstream_mtls = pooled.mtls
    exchange.upstream_link = pooled.link
    head = exchange.request
    if exchange.attempts == 1:
        # ``ForwardingHeaders`` removed this header from all requests that arrive here.
        head.headers.append(_FIRST_ATTEMPT)
    else:
        head.headers.set(ATTEMPT_COUNT, b"%d" % exchange.attempts)
    if head.expect_continue or (pooled.mtls and pooled.sent_metadata is not exchange.config.node_metadata):
        head = _head_for_connection(head, exchange, pooled)
    return head


def end_try(exchange: ProxyExchange, host: Host, response: ResponseHead, began: float) -> None:
    """Record that a response head arrived, and after how long."""
    if exchange.idle is not None:
        exchange.touch()
    exchange.responded = now = exchange.config.now()
    exchange.upstream_service_time_ms = service_time = int((now - began) * 1000)
    headers = response.headers
    headers.remove(_SERVICE_TIME)
    headers.append(b"x-envoy-upstream-service-time: %d\r\n" % service_time)
    if host.load is not None:
        host.load.update(headers, exchange.config.now())
    if exchange.grpc:
        _record_grpc_head(exchange, host, response)
    else:
        host.outcomes.answered(response.status)


def _record_grpc_head(exchange: ProxyExchange, host: Host, response: ResponseHead) -> None:
    """A gRPC status is in the response head when there is no body. Otherwise it is in the trailers."""
    status, outcomes = _grpc_status(response.headers), host.outcomes
    if status is not None or response.status >= 500:
        outcomes.answered(response.status, status or 0)
        return
    assert exchange.lease is not None
    outcomes.begun(response.status)
    exchange.lease.on_end = partial(_record_grpc_end, exchange, host, exchange.lease.stream)


def _record_grpc_end(exchange: ProxyExchange, host: Host, stream: ClientStream) -> None:
    body, outcomes = stream.body, host.outcomes
    if body.ended:
        if host.load is not None and body.trailers is not None:
            host.load.update(body.trailers, exchange.config.now())
        status = _grpc_status(body.trailers) if body.trailers is not None else None
        outcomes.ended(_GRPC_UNKNOWN if status is None else status)
        return
    failure = exchange.failure
    why = (
        NoResponse.CUT if failure is None else None if isinstance(failure, StreamIdle) else no_response_reason(failure)
    )
    if why is not None:
        outcomes.missed(why)


def _grpc_status(headers: Headers) -> int | None:
    value = headers.get(b"grpc-status")
    return int(value) if value is not None and value.isdigit() else None


async def _wait_for_stream(exchange: ProxyExchange, upstream: Upstream, host: Host) -> StreamHandle:
    """Wait for a stream: on a new connection, or on one that becomes free."""
    waiter = Waiter()
    exchange.current = waiter
    if exchange.failure is not None:
        raise exchange.failure
    return await upstream.lease(host, waiter)


def make_upstream_response(exchange: ProxyExchange, head: ResponseHead, body: Body) -> Response:
    """The response that starts with this head.

    Raises:
        UpstreamError: the endpoint accepted a WebSocket with a wrong key (an HTTP/2 client cannot check this itself).
    """
    exchange.detail = "via_upstream"
    if (head.status >= 400 or exchange.grpc) and exchange.connection.direction is Direction.GATEWAY:
        _hide_reason(head)
    if head.status == 101 or (exchange.request.method == b"CONNECT" and 200 <= head.status < 300):
        request = exchange.request
        if (
            request.upgrade == WEBSOCKET
            and request.version == "HTTP/2"
            and not is_websocket_accept(request.headers, head.headers)
        ):
            raise upstream_protocol_error("the endpoint answered 101 with a missing or wrong sec-websocket-accept")
        assert exchange.lease is not None
        exchange.tunnel = exchange.lease.stream
    return Response(head, body)


def _hide_reason(head: ResponseHead) -> None:
    """Clients outside the mesh see only the flag. The explanation of another proxy is for the mesh."""
    reason = head.headers.get(REASON_HEADER)
    if reason is not None:
        head.headers.remove(REASON_HEADER)
        flags = reason.partition(b";")[0]
        if flags != b"-":
            head.headers.add(REASON_HEADER, flags)


def _head_for_connection(head: RequestHead, exchange: ProxyExchange, pooled: Pooled) -> RequestHead:
    """The head for one connection. It introduces this workload to a new peer.

    If the client waits with its body, the server decides whether it wants the body (RFC 9110 section 10.1.1). If a
    filter has read the body, the client no longer waits.
    """
    head = head.copy()
    if head.expect_continue and not exchange.stream.bytes_received:
        head.headers.add(b"expect", b"100-continue")
        exchange.stream.expectation_forwarded = True
    metadata = exchange.config.node_metadata
    if pooled.mtls and pooled.sent_metadata is not metadata:
        pooled.sent_metadata = metadata
        if metadata:
            head.headers.set(peers.HEADER, metadata)
    return head
