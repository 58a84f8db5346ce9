"""The attempts of a request: their hosts and deadlines, and the steps between them, which ``steps.py`` decides.

The application of a sidecar may override the timeouts and retries of a route with headers of its request. Gateways
remove these headers from the requests of clients. The headers apply to the first proxy and are not forwarded.

Source: Envoy's router filter, "HTTP headers (consumed from downstreams)"; Istio's request timeouts task.
"""

from __future__ import annotations

import math
from typing import Final

import attrs
import trio

from meshd.errors import (
    ConnectionLost,
    ConnectionRefused,
    MeshdError,
    ProtocolError,
    ResponseFlag,
    TlsAlert,
    UpstreamError,
    upstream_connection_error,
    upstream_protocol_error,
)
from meshd.net.http.abc import ClientStream
from meshd.net.http.h1.client import termination_error
from meshd.net.http.headers import Headers, ResponseHead, read_grpc_timeout, write_grpc_timeout
from meshd.net.timers import Timer
from meshd.protocol.snapshot.cluster import Cluster, TlsMode
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import stable_cluster
from meshd.protocol.snapshot.route import CALLER_RETRIES_HEADER, Forward, RetryPolicy
from meshd.proxy.http.execution import AttemptFacts, is_unexecuted
from meshd.proxy.http.headers import ATTEMPT_COUNT, WAIT_HEADER, has_login
from meshd.proxy.http.logins import LoginAttempts
from meshd.proxy.http.replies import CallTimeout, ClientGone, RouteTimeout, StreamIdle, TryTimeout, add_reason_flags
from meshd.proxy.http.request import ProxyExchange
from meshd.proxy.http.retries import IDEMPOTENT, RetryPlan
from meshd.proxy.http.router import RoutePlan
from meshd.proxy.http.steps import CLOSE_RACE_WINDOW, MAX_REPEATS, Decision, Facts, Step, next_step
from meshd.proxy.passthrough import application_host, cancelled_with, passthrough_host, wait_for_dns_resolution
from meshd.proxy.upstream.balancer import RequestSource
from meshd.proxy.upstream.cluster import PassthroughUpstream, Upstream
from meshd.proxy.upstream.endpoint import Host, NoResponse, StreamHandle, no_response_reason
from meshd.proxy.upstream.views import caller_view, http1_view, pooled_view
from meshd.proxy.upstream.waiting import EndpointWait, is_missing_endpoint, is_unreachable, is_untrusted_server
from meshd.request.tries import note_failed_peer

_IDLE_MARGIN: Final = 0.05
"""Seconds by which an attempt ends before the idle timeout, which would end the whole exchange."""
_DEADLINE_MARGIN: Final = 0.1
"""The last part of a ``grpc-timeout``, in which a cancellation counts as a timeout. The client's timer ends before that
of the proxy, because it starts earlier, and because clients round the header up."""
_EXPECTED_TIMEOUT: Final = b"x-envoy-expected-rq-timeout-ms"
_CALLER_RETRIES: Final = CALLER_RETRIES_HEADER.encode()
_NO_DECISION: Final = Decision(Step.RESPOND)
"""Stands for the last decision until there is one. An ordinary response needs none."""


class UpstreamAttempts:
    """The attempts of one exchange. Its creator calls ``start``, runs ``make_attempts``, and then calls ``release``."""

    def __init__(self, exchange: ProxyExchange, upstream: Upstream, plan: RoutePlan) -> None:
        self.exchange = exchange
        self.upstream = upstream
        self.plan = plan
        self.retry = plan.retry

        # What the request allows or needs.
        self.is_pinned = False
        """Whether only one instance may serve the request."""
        self.is_repeatable = False
        """Whether the request may be executed twice, although its method is not idempotent."""
        self._caller_retries = _CALLER_RETRIES in exchange.request.headers.names
        """Whether the previous proxy repeats the request if the server may have seen it."""
        self._needs_http2 = False
        self.login: LoginAttempts | None = None
        """Set if the request may need a private connection."""
        if _may_need_login(exchange):
            self.login = LoginAttempts(exchange, upstream, exchange.runtime.logins, exchange.runtime.timers)
        follows_client = exchange.request.version == "HTTP/2" and upstream.cluster.client_protocol
        self.is_simple = upstream.simple and not follows_client and self.login is None
        """Whether the request has no influence on the choice of the first host."""

        # The deadlines of all attempts together, on Trio's clock.
        self._timeout_started = math.inf
        """When the timeout of the route began."""
        self._grpc_deadline = math.inf

        # The current attempt.
        self.host: Host | None = None
        self._attempt_started = exchange.started
        self.try_timer: Timer | None = None
        self.is_forwarded_response = False
        """Whether a proxy has forwarded the last response before, which shows that the endpoint has not created it."""

        # The earlier attempts.
        self.decision = _NO_DECISION
        """What followed the last attempt. Its flags are those of the whole request."""
        self.avoid: list[Host] = []
        self._earlier_hosts: list[Host] = []
        """Their hosts, when retries must use other localities."""
        self.repeated = 0
        """The number of attempts that do not count as retries."""
        self._is_retrying = False
        """Whether the exchange is counted among the cluster's concurrent retries."""
        self._wait: EndpointWait | None = None

    def start(self) -> None:
        """Tell the next proxy whether this one retries, and start the deadline of a gRPC client."""
        exchange = self.exchange
        request = exchange.request
        if self._caller_retries:
            request.headers.remove(_CALLER_RETRIES)
        is_exclusive = self.retry is not None and self.retry.is_exclusive and request.method in IDEMPOTENT
        if is_exclusive and exchange.connection.direction is not Direction.INBOUND:
            request.headers.put(_CALLER_RETRIES, _CALLER_RETRIES + b": 1")
        if exchange.grpc:
            self._start_grpc_deadline()

    def release(self) -> None:
        """Remove the exchange from the cluster's concurrent retries, and close a connection that served one login."""
        if self.login is not None:
            self.login.release()
        if self._wait is not None:
            self._wait.leave()
        if self._is_retrying:
            self._end_retry()

    def begin_attempt(self) -> None:
        """An attempt begins, or continues after a wait: start the deadlines, and send the remaining time to the server."""
        exchange = self.exchange
        retry = self.retry
        now = exchange.runtime.now()
        self._attempt_started = now
        if not self.decision.is_probe:
            exchange.attempts += 1
            if self.upstream.usage.recent is not None:
                self.upstream.usage.recent.add(now)
        is_uploaded = exchange.request_body.source.ended
        if not is_uploaded:
            exchange.uploaded = None
        else:
            self._start_timeout(now)
            if retry is not None and retry.policy.read_timeout and exchange.has_whole_body():
                self._start_read_timeout(retry, now)
        per_try = 0.0 if retry is None else retry.policy.per_try_timeout
        if not (self.plan.timeout or per_try or self._grpc_deadline < math.inf):
            return
        headers = exchange.request.headers
        expected = self._expected_ms(now, per_try)
        headers.remove(_EXPECTED_TIMEOUT)
        headers.put(_EXPECTED_TIMEOUT, b"x-envoy-expected-rq-timeout-ms: %d" % expected)
        if exchange.grpc:
            write_grpc_timeout(headers, expected)
        if per_try:
            deadline = now + per_try if is_uploaded else math.inf
            self.try_timer = exchange.runtime.timers.at(deadline, self._try_timed_out, self.exchange)

    def accept(self, head: ResponseHead) -> None:
        """The client gets this response."""
        flags = self.decision.flags
        if flags:
            self.exchange.flags.extend(flags)
            if self.retry is not None and self.retry.is_exclusive:
                add_reason_flags(head, flags)
        if not self.is_simple:
            self._set_cookies(head)
            if self.login is not None:
                self.login.responded(head)

    def require_http2(self) -> None:
        """Use HTTP/2, whatever the port of the service declares."""
        if not self.upstream.cluster.http2:
            self._needs_http2 = True
            self.is_simple = False

    def pick_nowait(self) -> Host | None:
        """The host of a first attempt that needs no wait; otherwise None, and ``pick`` selects it."""
        exchange = self.exchange
        upstream = self.upstream
        if not self.is_simple:
            return None
        if isinstance(upstream, PassthroughUpstream):
            host = application_host(exchange, upstream)
        else:
            host = upstream.only or upstream.pick()
        return host if upstream.callers is None else caller_view(upstream, host, exchange.connection)

    async def pick(self) -> Host:
        """The host of any attempt."""
        exchange = self.exchange
        host = await self._choose()
        host = pooled_view(self.upstream, host, exchange.connection, exchange.request, needs_http2=self._needs_http2)
        return host if self.login is None else self.login.view(host)

    def switch_to_http1(self, host: Host) -> Host:
        """Release the unused HTTP/2 stream of this attempt. Returns the same server with HTTP/1.1."""
        exchange = self.exchange
        lease = exchange.lease
        assert lease is not None
        exchange.lease = None
        exchange.current = None
        lease.release()
        host = http1_view(self.upstream, host, exchange.connection)
        self.host = host if self.login is None else self.login.view(host)
        return self.host

    async def _choose(self) -> Host:
        upstream = self.upstream
        if isinstance(upstream, PassthroughUpstream):
            return await passthrough_host(self.exchange, upstream)
        if not upstream.known:
            await wait_for_dns_resolution(self.exchange, upstream)
        if upstream.cluster.headless:
            requested = upstream.requested_host(self.exchange.connection, self.exchange.request.authority)
            if requested is not None:
                return requested
        if self.login is not None and (host := self.login.preferred_host(self.avoid)) is not None:
            return host
        if self._earlier_hosts and (host := upstream.pick_elsewhere(self._earlier_hosts)) is not None:
            return host
        # The attempts of a wait eject no host, so the balancer would never leave a locality that has failed.
        may_leave = self.decision.step is Step.SWITCH and (self.decision.is_probe or upstream.only is not None)
        if may_leave and (host := upstream.pick_elsewhere(self.avoid, is_retry=False)) is not None:
            return host
        if not self.avoid:
            return upstream.only or upstream.pick(self._request_source())
        tries = 1 if self.retry is None else self.retry.policy.host_selection_attempts
        return upstream.pick(self._request_source(), self.avoid, tries)

    def _request_source(self) -> RequestSource | None:
        """The values that the load balancer uses. None when it uses none."""
        if self.upstream.cluster.hashing is None:
            return None
        exchange = self.exchange
        forward = exchange.entry.forward if exchange.entry is not None else None
        if forward is None or len(forward.clusters) == 1:
            return RequestSource(exchange, (self.upstream.cluster.hashing,))
        upstreams = (exchange.config.upstream(each.cluster) for each in forward.clusters if each.weight)
        hashings = (each.cluster.hashing for each in upstreams if each is not None)
        return RequestSource(exchange, tuple(each for each in hashings if each is not None))

    def _set_cookies(self, response: ResponseHead) -> None:
        """Send a new cookie to clients whose requests are balanced by a cookie."""
        source = self._request_source()
        if source is not None:
            # The load balancer has already loaded this module.
            from meshd.proxy.upstream.affinity import new_cookies

            response.headers.append(new_cookies(source.hashed, self.exchange))

    def _expected_ms(self, now: float, per_try: float) -> int:
        left = self._grpc_deadline - now
        if self.plan.timeout:
            left = min(left, self.plan.timeout - max(0.0, now - self._timeout_started))
        if per_try:
            left = min(left, per_try)
        return max(1, int(left * 1000))

    # Between two attempts.

    def decide(self, outcome: ResponseHead | Exception) -> tuple[Facts, Decision]:
        """The facts of an attempt, and what follows. A wait or a retry that gets no place is decided again."""
        facts = self._facts(outcome)
        is_aborted = facts.outcome is self.exchange.failure
        decision = Decision(Step.FAIL) if is_aborted else next_step(facts, self.retry)
        if decision.step is Step.WAIT:
            self._wait = self._wait or EndpointWait(self.upstream)
            is_untrusted = isinstance(facts.outcome, Exception) and is_untrusted_server(facts.outcome, self.upstream)
            if is_untrusted or not self._wait.enter(self.upstream):
                facts = attrs.evolve(facts, can_wait=False)
                decision = next_step(facts, self.retry)
        elif facts.is_unreachable and not facts.has_other_host:
            self.upstream.current().note_outage()
        elif isinstance(outcome, ResponseHead) and not facts.is_unreachable:
            self.upstream.end_outage()
        if decision.step is Step.RETRY and not self.upstream.usage.may_retry(counted=self._is_retrying):
            decision = next_step(attrs.evolve(facts, has_retry_budget=False), self.retry)
        self.decision = decision
        return facts, decision

    def _facts(self, outcome: ResponseHead | Exception) -> Facts:
        exchange = self.exchange
        upstream = self.upstream
        host = self.host
        lease = self.exchange.lease
        alert = _tls_alert(outcome, lease) if isinstance(outcome, Exception) else None
        unexecuted = self._is_unexecuted(alert or outcome)
        unreachable = unexecuted
        is_empty = False
        is_refused = False
        if isinstance(outcome, Exception):
            outcome = classify_attempt_error(outcome, exchange, alert if unexecuted else None)
            unreachable = unexecuted and is_unreachable(outcome, upstream)
            is_empty = is_missing_endpoint(outcome, upstream)
            is_refused = unexecuted and isinstance(outcome.__cause__, ConnectionRefused)
        failed = (host.base or host) if unreachable and host is not None else None
        is_reused = lease is not None and lease.pooled.client.requests > 1
        may_switch = len(self.avoid) < MAX_REPEATS + exchange.attempts - self.repeated - 1
        return Facts(
            outcome,
            exchange.request.method,
            is_grpc=exchange.grpc,
            is_repeatable=self.is_repeatable,
            is_unexecuted=unexecuted,
            is_unreachable=unreachable,
            is_cluster_empty=is_empty,
            is_sidecar_closed=is_refused and host is not None and (host.endpoint.mtls or bool(host.endpoint.identity)),
            may_be_close_race=is_reused and exchange.runtime.now() - self._attempt_started < CLOSE_RACE_WINDOW,
            caller_retries=self._caller_retries,
            can_resend=exchange.request_body.can_rewind(),
            can_wait=self.can_wait(),
            has_waited=self._wait is not None,
            is_host_awaited=failed is not None and upstream.is_awaited(failed),
            has_other_host=failed is not None and may_switch and self._has_other_host(failed),
            retries=exchange.attempts - self.repeated - 1,
            repeats=self.repeated,
        )

    def _has_other_host(self, failed: Host) -> bool:
        return self.upstream.has_other_host([*self.avoid, failed]) or self._stable_upstream() is not None

    def _stable_upstream(self) -> Upstream | None:
        """The stable version, if the request is at the new version of a Rollout and may leave it."""
        name = stable_cluster(self.upstream.cluster.name)
        if not name or self.is_pinned or self.login is not None:
            return None
        stable = self.exchange.config.upstream(name)
        # Without instances of its own, the stable subset has those of the new version.
        if stable is None or stable.current().ready_addresses() <= self.upstream.ready_addresses():
            return None
        return stable

    def _leave_new_version(self) -> None:
        """Other instances of the new version come first, because only they have the files of its pages."""
        stable = self._stable_upstream()
        retry = self.retry
        is_last = retry is None or self.exchange.attempts - self.repeated >= retry.policy.attempts
        if stable is not None and (is_last or not self.upstream.has_other_host(self.avoid)):
            self._end_retry()
            self.upstream = stable
            self.exchange.cluster = stable.cluster.name
            self.avoid = []
            self._earlier_hosts = []

    def can_wait(self) -> bool:
        """Whether the request would wait if it reached no application now. Requests without a route never do."""
        if self.is_pinned or self.exchange.entry is None or not self.upstream.current().allows_waiting():
            return False
        return self._wait is None or self.exchange.runtime.now() < self._wait.deadline

    async def prepare_next(self, facts: Facts, decision: Decision) -> None:
        """Release the failed attempt, and wait until the next one may begin. Raises the failure of the exchange."""
        exchange = self.exchange
        outcome = facts.outcome
        step = decision.step
        ended = trio.current_time()
        exchange.request_body.rewind()
        exchange.request.headers.remove(ATTEMPT_COUNT)
        self._release_attempt(facts, step)
        if not decision.is_probe:
            exchange.note_try(outcome, ended - self._attempt_started)
            note_failed_peer(exchange)
            if not decision.uses_retry:
                self.repeated += 1
        if exchange.failure is not None:
            raise exchange.failure
        if step is Step.SWITCH or decision.uses_retry:
            self._leave_new_version()
        if step is Step.WAIT and self._wait is not None:
            self._end_retry()
            self.avoid = []
            exchange.upstream_host = ""
            exchange.upstream_peer = None
            if self.plan.timeout and self._timeout_started == math.inf:
                # The timeout starts at the end of the body, which nothing reads during the wait.
                self._wait.deadline = min(self._wait.deadline, exchange.started + self.plan.timeout)
            with cancelled_with(exchange):
                await self._wait.pause(is_slow=isinstance(outcome, ResponseHead) and WAIT_HEADER not in outcome.headers)
        elif step is Step.RETRY and self.retry is not None:
            self.release()
            self._is_retrying = True
            self.upstream.usage.retries += 1
            with cancelled_with(exchange):
                await trio.sleep(self.retry.backoff(exchange.attempts - self.repeated, exchange.runtime.rng.random()))
            if (trace := exchange.trace) is not None:
                trace.start_retry(exchange.request.headers, exchange.upstream_host, outcome, ended, trio.current_time())
        # A removed upstream gets no new endpoints. A login stays, because it belongs to a connection.
        if self.upstream.retired and not self.is_pinned and self.login is None:
            self._end_retry()
            self.upstream = self.upstream.current()

    def _release_attempt(self, facts: Facts, step: Step) -> None:
        exchange = self.exchange
        lease = self.exchange.lease
        host = self.host
        retry = self.retry
        exchange.lease = None
        exchange.current = None
        self.host = None
        self.is_simple = False
        if lease is not None:
            _read_rest(lease.stream)
            lease.release()
        is_host_failure = step is not Step.REPEAT or (
            isinstance(facts.outcome, Exception) and is_unreachable(facts.outcome, self.upstream)
        )
        if host is not None and is_host_failure:
            # A hash would select the same host again, although it cannot be reached.
            if step is Step.SWITCH or retry is None or retry.policy.ignore_previous_hosts or facts.is_unreachable:
                self.avoid.append(host.base or host)
            if step is Step.RETRY and retry is not None and retry.policy.remote_localities:
                self._earlier_hosts.append(host.base or host)

    def _end_retry(self) -> None:
        if self._is_retrying:
            self.upstream.usage.retries -= 1
            self._is_retrying = False

    def _is_unexecuted(self, outcome: ResponseHead | Exception) -> bool:
        lease = self.exchange.lease
        host = self.host
        if lease is None or host is None:
            return is_unexecuted(AttemptFacts(outcome, is_sent=False))
        tls = lease.pooled.link[1]
        is_proxy = (lease.pooled.mtls or host.endpoint.mtls) and not self.upstream.cluster.opaque
        facts = AttemptFacts(
            outcome,
            is_sent=lease.stream.request_bytes_sent,
            is_handshake_open=tls is not None and tls.version == "TLSv1.3" and lease.pooled.client.requests == 1,
            is_proxy_response=is_proxy and not self.is_forwarded_response,
        )
        return is_unexecuted(facts)

    def record_failure(self, failure: Exception) -> None:
        """Record an attempt without a response for its host, if the host was responsible."""
        exchange = self.exchange
        host = self.host
        reason = NoResponse.TIMEOUT if self._is_cancelled_at_deadline(failure) else no_response_reason(failure)
        if host is None or reason is None or (isinstance(failure, StreamIdle) and not exchange.stream.body.ended):
            return
        if reason is NoResponse.UNREACHABLE or exchange.lease is not None:
            # Envoy's idle timeout concerns the client side, and ejects no host.
            record = host.outcomes.missed if isinstance(failure, StreamIdle) else host.outcomes.silent
            record(reason)

    def _is_cancelled_at_deadline(self, failure: Exception) -> bool:
        if not isinstance(failure, ClientGone) or self._grpc_deadline == math.inf:
            return False
        margin = (self._grpc_deadline - self.exchange.started) * _DEADLINE_MARGIN
        return self.exchange.runtime.now() >= self._grpc_deadline - margin

    # Deadlines.

    def end_upload(self) -> None:
        """The client has sent everything: start the timeouts of the route and of the current attempt."""
        now = trio.current_time()
        self.exchange.uploaded = now
        if self.try_timer is not None and self.retry is not None:
            self.try_timer.cancel()
            self.try_timer = self.exchange.runtime.timers.at(
                now + self.retry.policy.per_try_timeout, self._try_timed_out, self.exchange
            )
        self._start_timeout(now)

    def _start_timeout(self, now: float) -> None:
        if self.plan.timeout and self._timeout_started == math.inf:
            self._timeout_started = now
            if now + self.plan.timeout < self._grpc_deadline:
                self.exchange.end_at(now + self.plan.timeout, RouteTimeout)

    def _start_grpc_deadline(self) -> None:
        """The deadline of a gRPC client begins with its call."""
        seconds = read_grpc_timeout(self.exchange.request.headers)
        if seconds is not None:
            self._grpc_deadline = self.exchange.started + seconds
            self.exchange.end_at(self._grpc_deadline, CallTimeout)

    def _start_read_timeout(self, retry: RetryPlan, now: float) -> None:
        """Each attempt gets the whole idle timeout. The last one ends with the error of that timeout."""
        exchange = self.exchange
        exchange.touch()
        if exchange.request.method in IDEMPOTENT and exchange.attempts - self.repeated <= retry.policy.attempts:
            self.try_timer = exchange.runtime.timers.at(
                now + retry.policy.read_timeout - _IDLE_MARGIN, self._read_timed_out, self.exchange
            )

    def _read_timed_out(self) -> None:
        self.exchange.touch()
        self._try_timed_out()

    def _try_timed_out(self) -> None:
        current = self.exchange.current
        if current is not None:
            current.abort(TryTimeout())


def _may_need_login(exchange: ProxyExchange) -> bool:
    """Whether a request has credentials for NTLM or Negotiate, or its client has logged in with them."""
    headers = exchange.request.headers
    if b"authorization" in headers.names and has_login(headers, b"authorization"):
        return True
    if b"proxy-authorization" in headers.names and has_login(headers, b"proxy-authorization"):
        return True
    logins = exchange.runtime.logins.by_connection
    return bool(logins) and id(exchange.connection) in logins


def _read_rest(stream: ClientStream) -> None:
    """Read the rest of an unneeded response that has already arrived, so that its connection can be reused."""
    body = stream.body
    try:
        while not body.ended and body.receive_nowait():
            pass
    except MeshdError:
        return


# Finds the error that explains why an attempt failed.


def classify_attempt_error(error: Exception, exchange: ProxyExchange, refusal: TlsAlert | None) -> Exception:
    """The error that ended the exchange or its current attempt, for an exception that the attempt raised.

    ``refusal``: the alert with which the server has ended TLS before it read the request.
    """
    lease = exchange.lease
    if exchange.failure is not None:
        return exchange.failure
    sent = lease is not None and lease.stream.request_bytes_sent
    if isinstance(error, ProtocolError):
        return upstream_protocol_error(str(error))
    if refusal is not None:
        return upstream_connection_error(f"TLS: {refusal}")
    if isinstance(error, (ConnectionLost, OSError)):
        error = termination_error(str(error), sent=sent)
    if isinstance(error, UpstreamError) and lease is not None and lease.pooled.unproven:
        cause = f"{error.cause}; this was the connection's first request over mutual TLS: check the server's log for a refused certificate"
        return type(error)(error.reason, error.flag, cause=cause, sent=error.sent, hint="")
    return error


def _tls_alert(error: Exception, lease: StreamHandle | None) -> TlsAlert | None:
    """The TLS alert with which the server has ended the connection, if that is the reason for the failure."""
    if isinstance(error, TlsAlert):
        return error
    if isinstance(error.__cause__, TlsAlert):
        return error.__cause__
    if lease is None or lease.pooled.client.requests > 1 or lease.stream.connection.tls is None:
        return None
    if lease.pooled.multiplexed and not lease.pooled.client.is_closed():
        # Its reader needs all bytes.
        return None
    try:
        # When sending fails, the alert may still be unread.
        lease.stream.connection.receive_nowait()
    except TlsAlert as alert:
        return alert
    except (MeshdError, OSError, trio.ClosedResourceError, trio.BrokenResourceError):
        return None
    return None


def add_protocol_hint(failure: Exception, exchange: ProxyExchange, cluster: Cluster, host: Host | None) -> Exception:
    """The failure, with a hint when the protocol or the missing TLS may be the cause.

    gRPC servers do not read HTTP/1.1, which gateways use for ports without a declared protocol. Sidecars reset
    plaintext connections if mutual TLS is mandatory.
    """
    protocol_flags = (ResponseFlag.UPSTREAM_TERMINATION, ResponseFlag.UPSTREAM_PROTOCOL_ERROR)
    if not isinstance(failure, UpstreamError) or failure.flag not in protocol_flags:
        return failure
    if host is not None and not host.http2 and (host.http1 or not cluster.http2) and _uses_http2(exchange, cluster):
        hint = (
            "this upgrade used HTTP/1.1, because the server's HTTP/2 has no upgrades (RFC 8441): enable one of the "
            "two in the server"
        )
    elif exchange.grpc and not _uses_http2(exchange, cluster):
        hint = (
            "gRPC needs HTTP/2, but this port is configured as HTTP/1.1: start the service's sidecar with "
            "--protocol grpc, or name the port of its Service grpc"
        )
    elif (cluster.tls is None or cluster.tls.mode is TlsMode.DISABLE) and cluster.tls_reason and not cluster.external:
        hint = (
            f"this proxy sent plaintext, because {cluster.tls_reason}: if the server's mutual TLS is STRICT, set the"
            " mode to ISTIO_MUTUAL"
        )
    else:
        return failure
    return UpstreamError(failure.reason, failure.flag, cause=f"{failure.cause}; {hint}", sent=failure.sent, hint="")


def _uses_http2(exchange: ProxyExchange, cluster: Cluster) -> bool:
    return cluster.http2 or (cluster.follows_clients and exchange.request.version == "HTTP/2")


# Timeouts and retries that an application sets with headers of its own request.

_TIMEOUT: Final = b"x-envoy-upstream-rq-timeout-ms"
_PER_TRY_TIMEOUT: Final = b"x-envoy-upstream-rq-per-try-timeout-ms"
_MAX_RETRIES_HEADER: Final = b"x-envoy-max-retries"
_RETRY_ON_HEADERS: Final = (b"x-envoy-retry-on", b"x-envoy-retry-grpc-on")
_STATUS_CODES: Final = b"x-envoy-retriable-status-codes"
_HEADER_NAMES: Final = b"x-envoy-retriable-header-names"
_ALT_RESPONSE: Final = b"x-envoy-upstream-rq-timeout-alt-response"
_HEDGE: Final = b"x-envoy-hedge-on-per-try-timeout"
"""Removed, but without effect: the proxy never sends a second attempt in parallel."""


def apply_header_overrides(plan: RoutePlan, forward: Forward, headers: Headers) -> RoutePlan:
    """The route plan with the values in the request's headers. Removes these headers; invalid numbers are ignored."""
    timeout = _take_number(headers, _TIMEOUT)
    per_try = _take_number(headers, _PER_TRY_TIMEOUT)
    max_retries = _take_number(headers, _MAX_RETRIES_HEADER)
    on = tuple(word for name in _RETRY_ON_HEADERS for word in _take_words(headers, name))
    codes = tuple(int(word) for word in _take_words(headers, _STATUS_CODES) if _is_number(word))
    names = tuple(word.lower().encode("latin-1") for word in _take_words(headers, _HEADER_NAMES))
    headers.remove(_HEDGE)
    if timeout is not None:
        plan = attrs.evolve(plan, timeout=timeout / 1000)
    if _ALT_RESPONSE in headers:
        headers.remove(_ALT_RESPONSE)
        plan = attrs.evolve(plan, timeout_status=204)
    if (per_try, max_retries, on, codes, names) == (None, None, (), (), ()):
        return plan
    # Without a retry policy, only the conditions in the request are retried, and only once (Envoy).
    policy = forward.retry or RetryPolicy(attempts=1 if on else 0, on=())
    policy = attrs.evolve(
        policy,
        attempts=policy.attempts if max_retries is None else max_retries,
        on=(*policy.conditions, *on) if on else policy.on,
        status_codes=(*policy.status_codes, *codes),
        per_try_timeout=policy.per_try_timeout if per_try is None else per_try / 1000,
    )
    # A request without any allowed retry gets the flag URX, as in Envoy.
    has_retries = bool(policy.on) or policy.per_try_timeout > 0
    return attrs.evolve(plan, retry=RetryPlan.of(policy, names) if has_retries else None)


def _take_number(headers: Headers, name: bytes) -> int | None:
    words = _take_words(headers, name)
    return int(words[0]) if len(words) == 1 and _is_number(words[0]) else None


def _take_words(headers: Headers, name: bytes) -> list[str]:
    value = headers.get(name)
    if value is None:
        return []
    headers.remove(name)
    return [word for part in value.decode("latin-1").split(",") if (word := part.strip())]


def _is_number(word: str) -> bool:
    return word.isascii() and word.isdigit() and len(word) < 10
