"""Forwards a request to its cluster and returns the response.

The forwarder picks a host, sends the request and waits for the response head. For a complete request, this needs no
task, nursery or cancel scope: timers enforce deadlines and abort the wait. ``attempts.py`` has these deadlines, and
``steps.py`` decides whether another attempt follows.

Each failure before a response head becomes a local response here, so the filters always see a response. The only
exception is a client that has disconnected, because it cannot receive a response.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final

import attrs

from meshd.errors import MeshdError, ResponseFlag, strip_traceback, upstream_protocol_error
from meshd.net.http.abc import Body, ClientStream
from meshd.net.http.headers import WEBSOCKET, RequestHead, ResponseHead, is_websocket_accept, read_grpc_status
from meshd.net.http.signatures import signed_headers
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import stable_cluster
from meshd.proxy.http.attempts import UpstreamAttempts, add_protocol_hint, apply_header_overrides
from meshd.proxy.http.body import WHOLE
from meshd.proxy.http.credentials import HeaderValues, secret_values, with_values
from meshd.proxy.http.headers import ATTEMPT_COUNT, WAIT_HEADER, WAITING_UPLOAD
from meshd.proxy.http.logins import target_with_login
from meshd.proxy.http.marks import INTERCEPTED_BY, REAL_SERVICE, SERVED_BY
from meshd.proxy.http.messages import count_requests, count_responses
from meshd.proxy.http.reading import MAX_FIRST_PIECE_SIZE
from meshd.proxy.http.replies import (
    ClientGone,
    StreamIdle,
    add_hint,
    add_host,
    from_error,
    local_response,
    missing_cluster,
    reason_flags,
)
from meshd.proxy.http.request import ProxyExchange
from meshd.proxy.http.retries import IDEMPOTENT, RetryPlan
from meshd.proxy.http.router import RouteEntry, RoutePlan, Target
from meshd.proxy.http.signed import with_signed_url
from meshd.proxy.http.steps import Decision, Facts, Step, counts_for_host
from meshd.proxy.http.upload import fits_replay_buffer, start_upload
from meshd.proxy.upstream.cluster import Upstream
from meshd.proxy.upstream.endpoint import (
    UNKNOWN_SIZE,
    Host,
    NoResponse,
    PooledConnection,
    StreamHandle,
    Waiter,
    no_response_reason,
)
from meshd.proxy.upstream.instances import InstanceDestination
from meshd.request.exchange import REASON_HEADER, Exchange, Reply, Response
from meshd.request.marks import without_marks
from meshd.telemetry import peers

if TYPE_CHECKING:
    from meshd.proxy.http.intercepts import Intercepts

AttemptsFactory = Callable[[ProxyExchange, Upstream, RoutePlan], UpstreamAttempts]


def forward(
    exchange: Exchange, target: Target | None = None, create_attempts: AttemptsFactory | None = None
) -> Awaitable[Response]:
    """The last step of a route's chain: send the exchange to its cluster.

    It returns an awaitable instead of adding an ``await``. Sessions pass their own ``target`` and ``create_attempts``.
    """
    if TYPE_CHECKING:
        assert isinstance(exchange, ProxyExchange)
    entry = exchange.entry
    assert entry is not None
    plan = entry.plan
    if exchange.overrides and entry.forward is not None:
        plan = apply_header_overrides(plan, entry.forward, exchange.request.headers)
    config = exchange.config
    intercepts = config.intercepts
    if intercepts is not None and (reply := intercepts.admit(exchange)) is not None:
        return _respond(exchange, reply)
    target = entry.only or target or _pick_target(exchange, entry)
    exchange.cluster = target.cluster
    requests = count_requests(exchange) if exchange.grpc else None
    authority = exchange.request.authority
    if target.edits_requests:
        exchange.keep_head()
        target.edit_request(exchange, exchange.request)
    if intercepts is not None:
        plan, create_attempts = _plan_marked(exchange, intercepts, plan, create_attempts)
        config = exchange.config
    upstream = config.upstreams.get(target.cluster) or config.upstream(target.cluster)
    called = exchange.connection.local
    if upstream is None:
        response = _respond_missing_cluster(exchange, target, plan)
    elif isinstance(called, InstanceDestination) and called.instance.is_meant(authority, upstream.cluster):
        host = called.instance.find_host(config.upstream, upstream)
        exchange.cluster = host.upstream.cluster.name
        to_instance = _InstanceAttempts(exchange, host.upstream, plan, host.host)
        to_instance.start()
        response = _call_instance(to_instance)
    else:
        if create_attempts is None:
            attempts = UpstreamAttempts(exchange, upstream, plan)
        else:
            attempts = create_attempts(exchange, upstream, plan)
        attempts.start()
        response = run_upstream_attempts(attempts)
    if requests is not None:
        response = count_responses(exchange, requests, response)
    return _apply_response_edits(exchange, target, response) if target.edits_responses else response


class _InstanceAttempts(UpstreamAttempts):
    """The attempts of a request to one instance."""

    def __init__(self, exchange: ProxyExchange, upstream: Upstream, plan: RoutePlan, instance: Host) -> None:
        super().__init__(exchange, upstream, plan)
        self._instance = instance
        self.is_pinned = True

    def pick_nowait(self) -> Host | None:
        return self._instance if self.is_simple else None

    async def _choose(self) -> Host:
        return self._instance


async def _call_instance(attempts: _InstanceAttempts) -> Response:
    """Without the mesh, the client's connection would end with the server, and its next ``connect`` would fail."""
    response = await run_upstream_attempts(attempts)
    if response.head.status == 503 and ResponseFlag.UPSTREAM_CONNECTION_FAILURE in reason_flags(response.head):
        attempts.exchange.stream.close_after()
    return response


def _plan_marked(
    exchange: ProxyExchange, intercepts: Intercepts, plan: RoutePlan, create_attempts: AttemptsFactory | None
) -> tuple[RoutePlan, AttemptsFactory | None]:
    """The same plan and attempts, unless the request is a developer's (``intercepts.py``)."""
    intercepts.classify(exchange)
    if not exchange.is_marked:
        return plan, create_attempts
    retry = plan.retry
    if retry is not None and retry.policy.per_try_timeout:
        retry = RetryPlan.of(attrs.evolve(retry.policy, per_try_timeout=0.0))
    intercept = intercepts.diversion(exchange.request, exchange.cluster)
    tunnel = None if intercept is None else exchange.config.upstream(intercept.cluster)
    if intercept is not None and tunnel is not None:
        create_attempts = partial(_DivertedAttempts, intercepts=intercepts, tunnel=tunnel, operator=intercept.operator)
    return attrs.evolve(plan, timeout=0.0, retry=retry), create_attempts


class _DivertedAttempts(UpstreamAttempts):
    """The first attempt goes to a developer's machine. If that does not respond, the application gets the others."""

    def __init__(
        self,
        exchange: ProxyExchange,
        application: Upstream,
        plan: RoutePlan,
        *,
        intercepts: Intercepts,
        tunnel: Upstream,
        operator: str,
    ) -> None:
        super().__init__(exchange, tunnel, plan)
        self.is_simple = False
        self._intercepts = intercepts
        self._operator = operator.encode()
        self._application: Upstream | None = application
        """None once the request has returned to it."""
        exchange.keep_head()
        intercepts.divert(exchange.request.headers)
        cluster = application.cluster
        if cluster.http2 or (cluster.client_protocol and exchange.request.version == "HTTP/2"):
            self.require_http2()

    def can_wait(self) -> bool:
        return self._application is None and super().can_wait()

    def decide(self, outcome: ResponseHead | Exception) -> tuple[Facts, Decision]:
        facts, decision = super().decide(outcome)
        if self._application is None or decision.step is Step.REPEAT:
            return facts, decision
        is_harmless = facts.is_unexecuted or facts.method in IDEMPOTENT
        if isinstance(outcome, ResponseHead):
            self.decision = Decision(Step.RESPOND)
        elif is_harmless and facts.can_resend and self.exchange.failure is None:
            self.decision = Decision(Step.SWITCH)
        else:
            self.decision = Decision(Step.FAIL)
        return facts, self.decision

    async def prepare_next(self, facts: Facts, decision: Decision) -> None:
        await super().prepare_next(facts, decision)
        if self._application is not None and decision.step is Step.SWITCH:
            self.upstream = self._application.current()
            self._application = None
            self.avoid = []
            self._intercepts.restore(self.exchange.request.headers)

    def accept(self, head: ResponseHead) -> None:
        super().accept(head)
        if self._application is not None:
            head.headers.set(INTERCEPTED_BY, self._operator)
        else:
            reason = b"the intercept of %b does not respond" % self._operator
            head.headers.set(SERVED_BY, b"%b, because %b" % (REAL_SERVICE, reason))


def _pick_target(exchange: ProxyExchange, entry: RouteEntry) -> Target:
    """One of several destinations. All steps of a login need the same one."""
    runtime = exchange.runtime
    target = target_with_login(runtime.logins, exchange, entry) if runtime.logins.by_connection else None
    return target or entry.pick(runtime.rng)


async def _respond(exchange: ProxyExchange, reply: Reply) -> Response:
    return local_response(exchange, reply)


async def _respond_missing_cluster(exchange: ProxyExchange, target: Target, plan: RoutePlan) -> Response:
    """The response for a destination that does not exist."""
    assert exchange.entry is not None
    forward = exchange.entry.forward
    missing = forward.missing if forward is not None else ()
    reason = exchange.config.missing_cluster_reason(target.cluster, missing)
    return local_response(exchange, missing_cluster(plan.missing_cluster_status, reason))


async def _apply_response_edits(exchange: ProxyExchange, target: Target, pending: Awaitable[Response]) -> Response:
    """A response with the header changes of its destination."""
    response = await pending
    if exchange.attempts > 1 and exchange.entry is not None and exchange.cluster == stable_cluster(target.cluster):
        # The cookie of a page must name the version that has served it.
        target = next((other for other in exchange.entry.targets if other.cluster == exchange.cluster), target)
    target.edit_response(exchange, response.head)
    return response


async def run_upstream_attempts(attempts: UpstreamAttempts) -> Response:
    """The response of the attempts, or a reply with the reason why there is none."""
    exchange = attempts.exchange
    try:
        head = await make_attempts(attempts)
        assert exchange.lease is not None
        return make_upstream_response(exchange, head, exchange.lease.stream.body)
    except (MeshdError, OSError) as error:
        if isinstance(exchange.failure, ClientGone):
            raise
        return _respond_to_failure(attempts, error)
    finally:
        attempts.release()


async def make_attempts(attempts: UpstreamAttempts) -> ResponseHead:
    """The head of the response, whose body follows on the exchange's ``lease``. The caller must call ``release`` afterwards.

    Raises:
        MeshdError, OSError: the last failure; the exchange may still hold its stream.
    """
    exchange = attempts.exchange
    outcome: ResponseHead | Exception
    while True:
        upstream = attempts.upstream
        secrets: HeaderValues | None = None
        if upstream.cluster.secret_headers is not None:
            secrets = secret_values(upstream.cluster, exchange.request, exchange.runtime.read_secret)
        attempts.begin_attempt()
        try:
            host = attempts.pick_nowait() or await attempts.pick()
            attempts.host = host
            exchange.upstream_host = host.name
            exchange.upstream_peer = host.endpoint.peer
            size = _body_size(attempts) if host.pool.multiplexed else 0
            lease = upstream.lease_nowait(host, size) or await _wait_for_stream(attempts, host)
            exchange.lease = lease
            if exchange.request.upgrade:
                host, lease = await _lease_for_upgrade(attempts, host, lease)
            stream = lease.stream
            exchange.current = stream
            if exchange.failure is not None:
                raise exchange.failure
            head = _record_connection(attempts, lease.pooled, secrets)
            started = exchange.runtime.now()
            body = exchange.request_body
            if body.state is WHOLE and len(body.unsent) <= MAX_FIRST_PIECE_SIZE:
                # After a request for another protocol, the stream stays open for that protocol.
                await stream.send_head(head, body.unsent, end=not head.upgrade and head.method != b"CONNECT")
            else:
                await start_upload(exchange, stream, head, attempts.end_upload)
            outcome = await stream.receive_head(exchange)
            if head is not exchange.request and outcome.status not in _UNREAD_STATUSES:
                lease.pooled.sent_metadata = exchange.config.node_metadata
            _end_attempt(attempts, host, outcome, started)
        except (MeshdError, OSError) as error:
            outcome = error
        finally:
            if attempts.try_timer is not None:
                attempts.try_timer.cancel()
                attempts.try_timer = None
        if isinstance(outcome, ResponseHead) and _accept_ordinary(attempts, outcome):
            return outcome
        facts, decision = attempts.decide(outcome)
        # The original error and this frame would form a reference cycle.
        outcome = facts.outcome
        if (response := _conclude(attempts, facts, decision)) is not None:
            return response
        if isinstance(outcome, Exception):
            strip_traceback(outcome)
        await attempts.prepare_next(facts, decision)


def _accept_ordinary(attempts: UpstreamAttempts, head: ResponseHead) -> bool:
    """Accept a response that needs no decision, as nearly all do, with few calls. Returns False for any other."""
    retry = attempts.retry
    if head.status >= 500 or attempts.upstream.outage is not None:
        return False
    if retry is not None and (head.status in retry.statuses or retry.reads_heads):
        return False
    if attempts.is_simple and attempts.host is not None and not attempts.exchange.grpc:
        attempts.host.outcomes.answered(head.status)
    elif b"grpc-status" in head.headers.names:
        return False
    else:
        _record_response(attempts, head)
        attempts.accept(head)
    return True


def _conclude(attempts: UpstreamAttempts, facts: Facts, decision: Decision) -> ResponseHead | None:
    """Count the outcome for its host. If it is the last one, return or raise it."""
    outcome = facts.outcome
    is_counted = counts_for_host(facts, decision)
    if isinstance(outcome, Exception):
        if is_counted:
            attempts.record_failure(outcome)
        if decision.step is Step.FAIL:
            raise add_protocol_hint(outcome, attempts.exchange, attempts.upstream.cluster, attempts.host)
        return None
    if is_counted:
        _record_response(attempts, outcome)
    if decision.step is not Step.RESPOND:
        return None
    outcome.headers.remove(WAIT_HEADER)
    attempts.accept(outcome)
    return outcome


def _announce_wait(attempts: UpstreamAttempts, head: RequestHead) -> RequestHead:
    """The head that asks the server's sidecar for the check in ``reachability.py``."""
    if attempts.login is None and not attempts.upstream.cluster.opaque and attempts.can_wait():
        head = head.copy()
        head.headers.add(WAIT_HEADER, b"1" if fits_replay_buffer(attempts.exchange) else WAITING_UPLOAD)
    return head


def _is_bound_to_host(attempts: UpstreamAttempts) -> bool:
    """Whether the client has chosen the host by the address of its connection."""
    connection = attempts.exchange.connection
    host = attempts.host
    is_captured = connection.captured and connection.direction is Direction.OUTBOUND
    return is_captured and host is not None and host.endpoint.host == connection.local.host


def _respond_to_failure(attempts: UpstreamAttempts, error: Exception) -> Response:
    exchange = attempts.exchange
    if exchange.lease is None and no_response_reason(error) is not None and _is_bound_to_host(attempts):
        # The host is unreachable, and the client resolves its name again only for a new connection.
        exchange.stream.close_after()
    exchange.release()
    exchange.upstream_failure = str(error)
    reply = from_error(error, attempts=exchange.attempts)
    add_host(reply, exchange.upstream_host, is_application=exchange.connection.direction is Direction.INBOUND)
    add_hint(reply, error)
    reply.flags = (*attempts.decision.flags, *reply.flags)
    if isinstance(error, StreamIdle) and not exchange.stream.body.ended:
        reply.status = 408
    elif ResponseFlag.UPSTREAM_TIMEOUT in reply.flags and attempts.plan.timeout_status != reply.status:
        reply.status = attempts.plan.timeout_status
        reply.body = b""
    strip_traceback(error)
    return local_response(exchange, reply)


# The record of one attempt.

_SERVICE_TIME: Final = b"x-envoy-upstream-service-time"
_UNREAD_STATUSES: Final = frozenset((400, 414, 431))
"""A proxy may send these without having read the headers of the request."""
_GRPC_UNKNOWN: Final = 2
"""The status that the caller sees when a gRPC call ends without one."""


def _record_connection(
    attempts: UpstreamAttempts, pooled: PooledConnection, secrets: HeaderValues | None
) -> RequestHead:
    """Record the connection of an attempt, and return the head to send there."""
    exchange = attempts.exchange
    exchange.upstream_local = pooled.local
    exchange.upstream_mtls = pooled.mtls
    exchange.upstream_link = pooled.link
    if exchange.grpc and exchange.lease is not None:
        exchange.stream.relay_pings(exchange.lease.stream)
    head = exchange.request
    if exchange.attempts > 1:
        # A filter may forward a request a second time.
        head.headers.remove(ATTEMPT_COUNT)
    if exchange.counts_attempts:
        head.headers.put(ATTEMPT_COUNT, b"x-envoy-attempt-count: %d" % exchange.attempts)
    if head.expect_continue or (pooled.mtls and pooled.sent_metadata is not exchange.config.node_metadata):
        head = _head_for_connection(head, exchange, pooled)
    if exchange.signed_url is not None:
        head = with_signed_url(exchange, exchange.signed_url, head)
    if attempts.upstream.is_outside:
        # Whoever has the mark of an intercept reaches a developer's machine.
        head = without_marks(head)
    if secrets is not None:
        head = with_values(head, secrets)
    return _announce_wait(attempts, head) if pooled.mtls and exchange.runtime.limits.endpoint_wait else head


def _end_attempt(attempts: UpstreamAttempts, host: Host, response: ResponseHead, started: float) -> None:
    """Record that a response head arrived, and after how long."""
    exchange = attempts.exchange
    if exchange.idle is not None:
        exchange.touch()
    now = exchange.runtime.now()
    exchange.responded = now
    service_time = int((now - started) * 1000)
    exchange.upstream_service_time_ms = service_time
    headers = response.headers
    attempts.is_forwarded_response = headers.has(_SERVICE_TIME)
    if attempts.is_forwarded_response:
        headers.remove(_SERVICE_TIME)
    headers.put(_SERVICE_TIME, b"x-envoy-upstream-service-time: %d" % service_time)
    if host.load is not None:
        host.load.update(headers, exchange.runtime.now())


def _record_response(attempts: UpstreamAttempts, response: ResponseHead) -> None:
    """A gRPC status is in the response head when there is no body. Otherwise it is in the trailers."""
    exchange = attempts.exchange
    host = attempts.host
    assert host is not None
    if not exchange.grpc:
        host.outcomes.answered(response.status)
        return
    status = read_grpc_status(response.headers)
    outcomes = host.outcomes
    if status is not None or response.status >= 500:
        outcomes.answered(response.status, status or 0)
        return
    assert exchange.lease is not None
    outcomes.begun(response.status)
    exchange.lease.on_end = partial(_record_grpc_end, exchange, host, exchange.lease.stream)


def _record_grpc_end(exchange: ProxyExchange, host: Host, stream: ClientStream) -> None:
    body = stream.body
    outcomes = host.outcomes
    if body.ended:
        trailers = body.trailers
        if host.load is not None and trailers is not None:
            host.load.update(trailers, exchange.runtime.now())
        status = read_grpc_status(trailers)
        outcomes.ended(_GRPC_UNKNOWN if status is None else status)
        return
    failure = exchange.failure
    reason = NoResponse.CUT if failure is None else no_response_reason(failure)
    if reason is not None and not isinstance(failure, StreamIdle):
        outcomes.missed(reason)


def _body_size(attempts: UpstreamAttempts) -> int:
    """The number of bytes that follow the request head."""
    request = attempts.exchange.request
    if request.upgrade or request.method == b"CONNECT":
        return UNKNOWN_SIZE
    body = attempts.exchange.request_body
    if body.state is WHOLE:
        return len(body.unsent)
    return UNKNOWN_SIZE if request.length is None else min(request.length, UNKNOWN_SIZE)


async def _wait_for_stream(attempts: UpstreamAttempts, host: Host) -> StreamHandle:
    """Wait for a stream: on a new connection, or on one that becomes free."""
    exchange = attempts.exchange
    waiter = Waiter(_body_size(attempts))
    exchange.current = waiter
    if exchange.failure is not None:
        raise exchange.failure
    return await attempts.upstream.lease(host, waiter)


async def _lease_for_upgrade(attempts: UpstreamAttempts, host: Host, lease: StreamHandle) -> tuple[Host, StreamHandle]:
    """The same stream, or one with HTTP/1.1 if the server's HTTP/2 has no upgrades (RFC 8441)."""
    if lease.pooled.multiplexed and not lease.pooled.h2.has_upgrades():
        host = attempts.switch_to_http1(host)
        lease = attempts.upstream.lease_nowait(host) or await _wait_for_stream(attempts, host)
        attempts.exchange.lease = lease
    return host, lease


def make_upstream_response(exchange: ProxyExchange, head: ResponseHead, body: Body) -> Response:
    """The response that starts with this head.

    Raises:
        UpstreamError: the endpoint accepted a WebSocket with a wrong key (an HTTP/2 client cannot check this itself).
    """
    exchange.detail = "via_upstream"
    if REASON_HEADER in head.headers.names:
        _edit_reason(exchange, head)
    if head.status == 101 or (exchange.request.method == b"CONNECT" and 200 <= head.status < 300):
        request = exchange.request
        if (
            request.upgrade == WEBSOCKET
            and request.version == "HTTP/2"
            and not is_websocket_accept(request.headers, head.headers)
        ):
            raise upstream_protocol_error("the endpoint sent a 101 with a missing or wrong sec-websocket-accept")
        assert exchange.lease is not None
        exchange.tunnel = exchange.lease.stream
    return Response(head, body)


def _edit_reason(exchange: ProxyExchange, head: ResponseHead) -> None:
    """Change the reason that another proxy has written."""
    connection = exchange.connection
    headers = head.headers
    is_from_application = connection.direction is Direction.INBOUND or (connection.mtls and not exchange.upstream_mtls)
    if is_from_application and reason_flags(head):
        # The flags concern a call of the application. With them, the caller would repeat an executed request.
        headers.set(REASON_HEADER, b"-; the application has forwarded: " + (headers.get(REASON_HEADER) or b""))
    if connection.direction is Direction.GATEWAY:
        # Clients outside the mesh see only the flags.
        flags = reason_flags(head)
        headers.remove(REASON_HEADER)
        if flags:
            headers.add(REASON_HEADER, ",".join(flags).encode("latin-1"))


def _head_for_connection(head: RequestHead, exchange: ProxyExchange, pooled: PooledConnection) -> RequestHead:
    """The head for one connection. It introduces this workload to a new peer.

    If the client waits with its body, the server decides whether it wants the body (RFC 9110 section 10.1.1). If a
    filter has read the body, the client no longer waits.
    """
    head = head.copy()
    if head.expect_continue and not exchange.stream.bytes_received:
        head.headers.add(b"expect", b"100-continue")
        if exchange.stream.expectation == "open":
            exchange.stream.expectation = "forwarded"
    elif head.expect_continue and b"expect" in signed_headers(head):
        head.headers.add(b"expect", b"100-continue")
    metadata = exchange.config.node_metadata
    if pooled.mtls and pooled.sent_metadata is not metadata:
        # Each request has it until a response shows that the peer has read it.
        pooled.sent_metadata = None
        if metadata:
            head.headers.set(peers.HEADER, metadata)
    return head
