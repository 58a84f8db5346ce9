"""The retries and timeouts of a request: decides after each attempt whether the route allows another one.

``retries.py`` decides about the result of an attempt. This module waits for deadlines and back-off times, sends
the body again, and finds the cause of a failure.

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
from meshd.net.timers import Timer, Timers
from meshd.protocol.snapshot.cluster import Cluster, TlsMode
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.route import CALLER_RETRIES_HEADER, Forward, RetryPolicy
from meshd.proxy.http.execution import UNREACHABLE_STATUS, AttemptFacts, is_unexecuted
from meshd.proxy.http.headers import ATTEMPT_COUNT, has_login
from meshd.proxy.http.logins import LoginAttempts
from meshd.proxy.http.replies import CallTimeout, ClientGone, RouteTimeout, StreamIdle, TryTimeout, add_reason_flags
from meshd.proxy.http.request import ProxyExchange
from meshd.proxy.http.retries import IDEMPOTENT, MAX_REPEATS, RetryPlan, failed_on_closing_connection
from meshd.proxy.http.router import RoutePlan, is_final
from meshd.proxy.passthrough import application_host, cancelled_with, passthrough_host, wait_for_dns_resolution
from meshd.proxy.upstream.balancer import RequestSource
from meshd.proxy.upstream.cluster import PassthroughUpstream, Upstream
from meshd.proxy.upstream.endpoint import Host, NoResponse, StreamHandle, no_response_reason
from meshd.proxy.upstream.views import caller_view, pooled_view
from meshd.proxy.upstream.waiting import EndpointWait, is_missing_endpoint, is_unreachable

_IDLE_MARGIN: Final = 0.05
"""Seconds by which an attempt ends before the idle timeout, which would end the whole exchange."""
_DEADLINE_MARGIN: Final = 0.1
"""The last part of a ``grpc-timeout``, in which a cancellation counts as a timeout. The client's timer ends before that
of the proxy, because it starts earlier, and because clients round the header up."""
_EXPECTED_TIMEOUT: Final = b"x-envoy-expected-rq-timeout-ms"
_CALLER_RETRIES: Final = CALLER_RETRIES_HEADER.encode()


class UpstreamAttempts:
    """The attempts of one exchange."""

    __slots__ = (
        "_caller_retries",
        "_is_simple",
        "_is_waiting",
        "_needs_http2",
        "_wait",
        "attempt_started",
        "avoid",
        "earlier_hosts",
        "exchange",
        "flags",
        "grpc_deadline",
        "host",
        "is_forwarded_response",
        "is_pinned",
        "is_repeatable",
        "login",
        "plan",
        "repeated",
        "retry",
        "retrying",
        "started",
        "timeout",
        "try_timer",
        "upstream",
    )

    def __init__(self, exchange: ProxyExchange, upstream: Upstream, plan: RoutePlan) -> None:
        self.exchange = exchange
        self.host: Host | None = None
        """The host of the current attempt."""
        self.upstream = upstream
        self.retry = plan.retry
        self.timeout = plan.timeout
        self.plan = plan
        self._is_simple = upstream.simple and not (
            exchange.request.version == "HTTP/2" and upstream.cluster.client_protocol
        )
        """Whether the request has no influence on the choice of the first host."""
        self._needs_http2 = False
        self.login: LoginAttempts | None = None
        """Set if the request may need a private connection."""
        config, headers = exchange.config, exchange.request.headers
        logins = config.logins.by_connection
        if (
            (b"authorization" in headers.names and has_login(headers, b"authorization"))
            or (b"proxy-authorization" in headers.names and has_login(headers, b"proxy-authorization"))
            or (logins and id(exchange.connection) in logins)
        ):
            self.login = LoginAttempts(exchange, upstream, config.logins, config.timers)
            self._is_simple = False
        self._caller_retries = _CALLER_RETRIES in headers.names
        """Whether the previous proxy repeats the request if the server may have seen it."""
        if self._caller_retries:
            headers.remove(_CALLER_RETRIES)
        is_exclusive = plan.retry is not None and plan.retry.is_exclusive and exchange.request.method in IDEMPOTENT
        if is_exclusive and exchange.connection.direction is not Direction.INBOUND:
            headers.put(_CALLER_RETRIES, _CALLER_RETRIES + b": 1")
        self._wait: EndpointWait | None = None
        self._is_waiting = False
        """Whether the next attempt follows a wait for an endpoint."""
        self.is_pinned = False
        """Whether only one instance may serve the request."""
        self.is_repeatable = False
        """Whether the request may be executed twice, although its method is not idempotent."""
        self.is_forwarded_response = False
        """Whether a proxy has forwarded the last response before, which shows that the endpoint has not created it."""
        self.avoid: list[Host] = []
        self.earlier_hosts: list[Host] = []
        """The hosts of earlier attempts, when retries must use other localities."""
        self.started = math.inf
        """When the timeout of the route began."""
        self.grpc_deadline = math.inf
        """The deadline of the gRPC client (trio's clock)."""
        self.attempt_started = exchange.started
        """When the current attempt began."""
        self.repeated = 0
        """The number of attempts that failed because their connections were closing, and do not count as retries."""
        self.retrying = False
        """Whether the exchange is counted among the cluster's concurrent retries."""
        self.flags: tuple[ResponseFlag, ...] = ()
        """Flags for all attempts together: URX, or UO when there were too many retries."""
        self.try_timer: Timer | None = None
        if exchange.grpc:
            self._read_grpc_deadline()

    def settle(self) -> None:
        """Remove the exchange from the cluster's concurrent retries, and close a connection that served one login."""
        if self.login is not None:
            self.login.release()
        if self._wait is not None:
            self._wait.leave()
        if self.retrying:
            self._end_retry()

    def _end_retry(self) -> None:
        if self.retrying:
            self.retrying = False
            self.upstream.usage.retries -= 1

    def begin(self) -> None:
        """An attempt begins: start the deadlines if the request is complete, and send the remaining time to the server."""
        exchange, retry = self.exchange, self.retry
        exchange.attempts += 1
        self.attempt_started = now = exchange.config.now()
        if self.upstream.usage.recent is not None:
            self.upstream.usage.recent.add(now)
        is_uploaded = exchange.request_body.source.ended
        if not is_uploaded:
            exchange.uploaded = None
        else:
            self._start_timeout(now)
            if retry is not None and retry.read_timeout and exchange.has_whole_body():
                self._start_read_timeout(retry, now)
        per_try = 0.0 if retry is None else retry.per_try_timeout
        if not (self.timeout or per_try or self.grpc_deadline < math.inf):
            return
        headers, expected = exchange.request.headers, self._expected_ms(now, per_try)
        headers.remove(_EXPECTED_TIMEOUT)
        headers.put(_EXPECTED_TIMEOUT, b"x-envoy-expected-rq-timeout-ms: %d" % expected)
        if exchange.grpc:
            write_grpc_timeout(headers, expected)
        if per_try:
            deadline = now + per_try if is_uploaded else math.inf
            self.try_timer = exchange.config.timers.at(deadline, self._try_timed_out, self.exchange)

    def end(self) -> None:
        """The attempt has its response head, or has failed."""
        if self.try_timer is not None:
            self.try_timer.cancel()
            self.try_timer = None

    def accept(self, head: ResponseHead) -> bool:
        """Whether the client gets this response."""
        if not is_final(self.plan, self.exchange, head) and self._should_retry_response(head):
            return False
        # A sidecar reports that its application does not listen with a 503, or for gRPC with a status in the head.
        may_be_report = head.status == UNREACHABLE_STATUS or (self.exchange.grpc and head.headers.has(b"grpc-status"))
        if not (may_be_report and self._is_unexecuted(head)):
            self.upstream.unavailable_since = math.inf
        elif self._may_wait():
            return False
        if self.flags:
            self.exchange.flags.extend(self.flags)
            if self.retry is not None and self.retry.is_exclusive:
                add_reason_flags(head, self.flags)
        if not self._is_simple:
            self._set_cookies(head)
            if self.login is not None:
                self.login.responded(head)
        return True

    async def prepare_next(self, outcome: ResponseHead | Exception) -> None:
        """Wait until the next attempt may begin, after a failure or a response that ``accept`` refused.

        Raises:
            MeshdError, OSError: the last failure, if no attempt follows.
        """
        exchange = self.exchange
        if isinstance(outcome, Exception):
            alert = _tls_alert(outcome, exchange.lease)
            unexecuted = self._is_unexecuted(alert or outcome)
            failure = classify_attempt_error(outcome, exchange, alert if unexecuted else None)
            if self._may_repeat(failure, unexecuted=unexecuted):
                failed = self._release_attempt()
                if failed is not None and ResponseFlag.UPSTREAM_CONNECTION_FAILURE is getattr(failure, "flag", None):
                    self._avoid(failed)
                return
            failure = add_protocol_hint(failure, exchange, self.upstream.cluster)
            self._record_failure(failure)
            if not self._should_retry_failure(failure, unexecuted=unexecuted):
                if unexecuted and self._may_use_other_sidecar(failure):
                    self._release_attempt()
                    return
                if not (unexecuted and is_unreachable(failure, self.upstream) and self._may_wait()):
                    raise failure from (None if failure is outcome else outcome)
        if self._is_waiting:
            await self._wait_for_endpoint()
            return
        ended = trio.current_time()
        exchange.note_try(outcome, ended - self.attempt_started)
        self.settle()
        await self._before_retry()
        self._use_current_upstream()
        if exchange.trace is not None:
            exchange.trace.start_retry(
                exchange.request.headers, exchange.upstream_host, outcome, ended, trio.current_time()
            )

    def require_http2(self) -> None:
        """Use HTTP/2, whatever the port of the service declares."""
        if not self.upstream.cluster.http2:
            self._needs_http2, self._is_simple = True, False

    def pick_nowait(self) -> Host | None:
        """The host of a first attempt that needs no wait; otherwise None, and ``pick`` selects it."""
        exchange, upstream = self.exchange, self.upstream
        if not self._is_simple or exchange.attempts > 1:
            return None
        if isinstance(upstream, PassthroughUpstream):
            host = application_host(upstream, exchange.connection, exchange.config)
        else:
            host = upstream.only or upstream.pick()
        return caller_view(upstream, host, exchange.connection)

    async def pick(self) -> Host:
        """The host of any attempt."""
        exchange = self.exchange
        host = await self._choose()
        host = pooled_view(self.upstream, host, exchange.connection, exchange.request, needs_http2=self._needs_http2)
        return host if self.login is None else self.login.view(host)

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
        if self.earlier_hosts and (host := upstream.pick_elsewhere(self.earlier_hosts)) is not None:
            return host
        if not self.avoid:
            return upstream.only or upstream.pick(self._request_source())
        tries = 1 if self.retry is None else self.retry.host_selection_attempts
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
        left = self.grpc_deadline - now
        if self.timeout:
            left = min(left, self.timeout - max(0.0, now - self.started))
        if per_try:
            left = min(left, per_try)
        return max(1, int(left * 1000))

    # Decisions after an attempt. Each one that allows another attempt ends with ``RequestBody.rewind``.

    def _is_unexecuted(self, outcome: ResponseHead | Exception) -> bool:
        lease, host = self.exchange.lease, self.host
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

    def _record_failure(self, failure: Exception) -> None:
        """Record an attempt without a response for its host, if the host was responsible."""
        exchange, host = self.exchange, self.host
        reason = NoResponse.TIMEOUT if self._is_cancelled_at_deadline(failure) else no_response_reason(failure)
        if host is None or reason is None or (isinstance(failure, StreamIdle) and not exchange.stream.body.ended):
            return
        if reason is NoResponse.UNREACHABLE or exchange.lease is not None:
            # Envoy's idle timeout concerns the client side, and ejects no host.
            record = host.outcomes.missed if isinstance(failure, StreamIdle) else host.outcomes.silent
            record(reason)

    def _is_cancelled_at_deadline(self, failure: Exception) -> bool:
        if not isinstance(failure, ClientGone) or self.grpc_deadline == math.inf:
            return False
        margin = (self.grpc_deadline - self.exchange.started) * _DEADLINE_MARGIN
        return self.exchange.config.now() >= self.grpc_deadline - margin

    def _may_repeat(self, failure: Exception, *, unexecuted: bool) -> bool:
        """Whether the connection closed by chance.

        Then the attempt may be repeated immediately, whatever the conditions of the retry policy are. If the server may
        have seen the request, the repetition counts as one of the policy's retries.
        """
        exchange, lease = self.exchange, self.exchange.lease
        reused = lease is not None and lease.pooled.client.requests > 1
        if self.repeated >= MAX_REPEATS or exchange.failure is not None:
            return False
        elapsed = trio.current_time() - self.attempt_started
        idempotent = self.is_repeatable or exchange.request.method in IDEMPOTENT
        if not failed_on_closing_connection(
            failure, idempotent=idempotent, unexecuted=unexecuted, reused=reused, after=elapsed
        ):
            return False
        retry, seen = self.retry, not unexecuted
        if seen and (self._caller_retries or (retry is not None and retry.is_exclusive)):
            return False
        # nginx does not count such an attempt.
        max_retries = retry.attempts if seen and retry is not None and not retry.read_timeout else 0
        if 0 < max_retries < exchange.attempts - self.repeated or not exchange.request_body.rewind():
            return False
        if not max_retries:
            self.repeated += 1
        exchange.note_try(failure, elapsed)
        return True

    def _may_use_other_sidecar(self, failure: Exception) -> bool:
        """Whether a sidecar has refused the connection, and the service has an instance that was not tried.

        A sidecar that stops closes its port before its callers get the new endpoints. Nothing was sent, so the request
        may use another instance, whatever the retry policy is.
        """
        exchange, upstream, host = self.exchange, self.upstream, self.host
        if host is None or not isinstance(failure.__cause__, ConnectionRefused) or exchange.failure is not None:
            return False
        if not _has_sidecar(host) or isinstance(upstream, PassthroughUpstream):
            return False
        avoid = [*self.avoid, host.base or host]
        others = (each for each in upstream.hosts.values() if each.base is None and each not in avoid)
        if upstream.cluster.headless or not any(each.healthy and not each.endpoint.unready for each in others):
            return False
        if self.repeated >= MAX_REPEATS or not exchange.request_body.rewind():
            return False
        self.avoid, self.flags = avoid, ()
        self.repeated += 1
        exchange.note_try(failure, trio.current_time() - self.attempt_started)
        return True

    def _should_retry_failure(self, error: Exception, *, unexecuted: bool) -> bool:
        exchange, retry = self.exchange, self.retry
        if retry is None or exchange.failure is not None:
            return False
        if is_missing_endpoint(error, self.upstream):
            may_retry = retry.wants_missing_endpoint() and self._may_retry()
            # UH explains the result better than URX.
            self.flags = ()
            return may_retry
        return retry.wants_failure(error, method=exchange.request.method, unexecuted=unexecuted) and self._may_retry()

    def _should_retry_response(self, head: ResponseHead) -> bool:
        retry = self.retry
        if retry is None:
            return False
        exchange, unexecuted = self.exchange, self._is_unexecuted(head)
        retriable = retry.wants(head, grpc=exchange.grpc, method=exchange.request.method, unexecuted=unexecuted)
        return retriable and self._may_retry()

    def _may_retry(self) -> bool:
        assert self.retry is not None
        if self.exchange.attempts - self.repeated > self.retry.attempts:
            self.flags = (ResponseFlag.RETRY_LIMIT_EXCEEDED,)
            return False
        if not self.upstream.usage.may_retry(counted=self.retrying):
            self.flags = (ResponseFlag.UPSTREAM_OVERFLOW,)
            return False
        return self.exchange.request_body.rewind()

    def _may_wait(self) -> bool:
        """Whether a request that has reached no application waits for one. Requests without a route never do."""
        exchange = self.exchange
        if not exchange.config.limits.endpoint_wait or self.is_pinned or exchange.entry is None:
            return False
        if self.started == math.inf and 0 < self.timeout <= exchange.config.now() - exchange.started:
            # The timeout starts at the end of the body, which nothing reads during the wait.
            return False
        self._wait = wait = self._wait or EndpointWait(self.upstream)
        self._is_waiting = exchange.failure is None and wait.enter(self.upstream) and exchange.request_body.rewind()
        return self._is_waiting

    async def _wait_for_endpoint(self) -> None:
        """The failed attempt does not count, and the wait needs no place among the cluster's retries."""
        exchange = self.exchange
        assert self._wait is not None
        self._release_attempt()
        self._end_retry()
        exchange.current = None
        with cancelled_with(exchange):
            await self._wait.pause()
        self._is_waiting, self.flags, self.avoid = False, (), []
        exchange.attempts -= 1
        exchange.upstream_host = ""
        exchange.request.headers.remove(ATTEMPT_COUNT)
        self._use_current_upstream()

    def _use_current_upstream(self) -> None:
        """A removed upstream gets no new endpoints. A login stays, because it belongs to a connection."""
        current = self.upstream.current()
        if current is not self.upstream and not self.is_pinned and self.login is None:
            self._end_retry()
            self.upstream, self._is_simple = current, False

    def _release_attempt(self) -> Host | None:
        """Release a failed attempt before the next one. Returns its host."""
        exchange = self.exchange
        lease, exchange.lease = exchange.lease, None
        if lease is not None:
            _read_rest(lease.stream)
            lease.release()
        failed, self.host = self.host, None
        return failed

    def _avoid(self, host: Host) -> None:
        """Use other hosts from now on, if the retry policy allows it."""
        if self.retry is None or self.retry.ignore_previous_hosts:
            self.avoid.append(host.base or host)

    async def _before_retry(self) -> None:
        """Release the failed attempt and wait until the next one may begin."""
        exchange, retry = self.exchange, self.retry
        assert retry is not None
        failed = self._release_attempt()
        if failed is not None:
            self._avoid(failed)
        if retry.remote_localities and failed is not None:
            self.earlier_hosts.append(failed.base or failed)
        self.retrying = True
        self.upstream.usage.retries += 1
        config = exchange.config
        pause = Pause()
        exchange.current = pause
        if exchange.failure is not None:
            raise exchange.failure
        await pause.wait(config.timers, retry.backoff(exchange.attempts - self.repeated, config.rng.random()))
        exchange.current = None
        if exchange.failure is not None:
            raise exchange.failure

    # Deadlines.

    def end_upload(self) -> None:
        """The client has sent everything: start the timeouts of the route and of the current attempt."""
        self.exchange.uploaded = now = trio.current_time()
        if self.try_timer is not None and self.retry is not None:
            self.try_timer.cancel()
            self.try_timer = self.exchange.config.timers.at(
                now + self.retry.per_try_timeout, self._try_timed_out, self.exchange
            )
        self._start_timeout(now)

    def _start_timeout(self, now: float) -> None:
        if self.timeout and self.started == math.inf:
            self.started = now
            if now + self.timeout < self.grpc_deadline:
                self.exchange.end_at(now + self.timeout, RouteTimeout)

    def _read_grpc_deadline(self) -> None:
        """Read the deadline of a gRPC client, which begins with its call."""
        seconds = read_grpc_timeout(self.exchange.request.headers)
        if seconds is not None:
            self.grpc_deadline = self.exchange.started + seconds
            self.exchange.end_at(self.grpc_deadline, CallTimeout)

    def _start_read_timeout(self, retry: RetryPlan, now: float) -> None:
        """Each attempt gets the whole idle timeout. The last one ends with the error of that timeout."""
        exchange = self.exchange
        exchange.touch()
        if exchange.request.method in IDEMPOTENT and exchange.attempts - self.repeated <= retry.attempts:
            self.try_timer = exchange.config.timers.at(
                now + retry.read_timeout - _IDLE_MARGIN, self._read_timed_out, self.exchange
            )

    def _read_timed_out(self) -> None:
        self.exchange.touch()
        self._try_timed_out()

    def _try_timed_out(self) -> None:
        current = self.exchange.current
        if current is not None:
            current.abort(TryTimeout())


def _has_sidecar(host: Host) -> bool:
    return host.endpoint.mtls or bool(host.endpoint.identity)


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
        cause = f"{error.cause}; a first request over mutual TLS: check in the server's log whether it refused the certificate"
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


def add_protocol_hint(failure: Exception, exchange: ProxyExchange, cluster: Cluster) -> Exception:
    """The failure, with a hint when the protocol or the missing TLS may be the cause.

    gRPC servers do not read HTTP/1.1, which gateways use for ports without a declared protocol. Sidecars reset
    plaintext connections if mutual TLS is mandatory.
    """
    protocol_flags = (ResponseFlag.UPSTREAM_TERMINATION, ResponseFlag.UPSTREAM_PROTOCOL_ERROR)
    if not isinstance(failure, UpstreamError) or failure.flag not in protocol_flags:
        return failure
    if exchange.grpc and not _uses_http2(exchange, cluster):
        hint = (
            "gRPC needs HTTP/2, but this port is configured as HTTP/1.1: start the service's sidecar with "
            "--protocol grpc, or name the port of its Service grpc"
        )
    elif (cluster.tls is None or cluster.tls.mode is TlsMode.DISABLE) and cluster.tls_reason and not cluster.external:
        hint = (
            f"this proxy sent plain text, because {cluster.tls_reason}: if mutual TLS of the server is STRICT, set the"
            " mode ISTIO_MUTUAL"
        )
    else:
        return failure
    return UpstreamError(failure.reason, failure.flag, cause=f"{failure.cause}; {hint}", sent=failure.sent, hint="")


def _uses_http2(exchange: ProxyExchange, cluster: Cluster) -> bool:
    return cluster.http2 or (cluster.follows_clients and exchange.request.version == "HTTP/2")


class Pause:
    """A pause that another task can end."""

    __slots__ = ("_error", "_event")

    def __init__(self) -> None:
        self._event = trio.Event()
        self._error: Exception | None = None

    def abort(self, error: Exception) -> None:
        """End the pause: ``wait`` raises ``error``."""
        self._error = error
        self._event.set()

    async def wait(self, timers: Timers, seconds: float) -> None:
        """Wait until the time has passed. Raises the error of ``abort``."""
        timer = timers.after(seconds, self._event.set)
        try:
            await self._event.wait()
        finally:
            timer.cancel()
        if self._error is not None:
            raise self._error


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
        on=(*policy.on, *on),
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
