"""Decides which results a retry policy covers. Pure.

The conditions are those of Envoy's ``retry_on``. One rule is stricter than Envoy's: **a request that the server may
have executed is not repeated unless its method is idempotent.** After a reset, a closed connection or a per-try
timeout, the proxy does not know whether the server has executed the request. Therefore ``5xx``, ``gateway-error`` and
``reset`` repeat a POST only with a proof from ``execution.py``. A *response* is different, because the server
itself reports the failure: the status codes and gRPC statuses in the policy are retried for all methods, as in Istio.
Unlike Istio's, the default policy has none of them.

Source: Envoy's router filter.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import attrs

from meshd.errors import DeadlineExceeded, NoResponseError, ResponseFlag, UpstreamError
from meshd.net.backoff import Backoff
from meshd.net.http.headers import ResponseHead, read_grpc_status
from meshd.protocol.snapshot.route import RESET_CONDITIONS, RetryPolicy
from meshd.proxy.http.execution import UNREACHABLE_STATUS, reports_refused_stream
from meshd.proxy.http.replies import reason_flags

IDEMPOTENT: Final = frozenset((b"GET", b"HEAD", b"PUT", b"DELETE", b"OPTIONS", b"TRACE"))
"""RFC 9110 section 9.2.2."""
RATE_LIMITED: Final = b"x-envoy-ratelimited"

_GRPC_CONDITIONS: Final = {
    "cancelled": 1,
    "deadline-exceeded": 4,
    "resource-exhausted": 8,
    "internal": 13,
    "unavailable": 14,
}


@attrs.frozen
class RetryPlan:
    """A compiled ``RetryPolicy``."""

    policy: RetryPolicy
    statuses: frozenset[int]
    server_errors: bool
    grpc_statuses: frozenset[int]
    any_reset: bool
    before_request: bool
    connect_failure: bool
    refused_stream: bool
    rate_limited: bool
    header_names: frozenset[bytes]
    """Responses with one of these headers are retried."""
    reads_heads: bool
    """Whether the headers of a response, and not only its status, decide about a retry."""
    is_exclusive: bool
    """That of the policy, which is too slow to compute for each request."""

    @classmethod
    def of(cls, policy: RetryPolicy, header_names: Iterable[bytes] = ()) -> RetryPlan:
        """Compile a policy. ``retriable-headers`` refers to the given header names."""
        on = frozenset(policy.conditions)
        statuses: set[int] = set()
        if "gateway-error" in on:
            statuses.update((502, 503, 504))
        if "retriable-4xx" in on:
            statuses.add(409)
        if "retriable-status-codes" in on:
            statuses.update(policy.status_codes)
        names = frozenset(header_names if "retriable-headers" in on else ())
        any_reset = bool(on & RESET_CONDITIONS)
        return cls(
            policy=policy,
            statuses=frozenset(statuses),
            server_errors="5xx" in on,
            grpc_statuses=frozenset(code for word, code in _GRPC_CONDITIONS.items() if word in on),
            any_reset=any_reset,
            before_request="reset-before-request" in on,
            connect_failure="connect-failure" in on,
            refused_stream="refused-stream" in on,
            rate_limited="envoy-ratelimited" in on,
            header_names=names,
            reads_heads="envoy-ratelimited" in on or bool(names),
            is_exclusive=policy.is_exclusive,
        )

    def wants_status(self, status: int) -> bool:
        """Whether this response is retried."""
        return (self.server_errors and 500 <= status < 600) or status in self.statuses

    def wants(self, head: ResponseHead, *, grpc: bool, method: bytes, unexecuted: bool) -> bool:
        """Whether this response head is retried. For responses of a rate limit, only if the policy says so."""
        if RATE_LIMITED in head.headers:
            return self.rate_limited
        if self.wants_status(head.status) or any(name in head.headers for name in self.header_names):
            return True
        if unexecuted and self.refused_stream and reports_refused_stream(head):
            return True
        is_safe = unexecuted or (head.status == UNREACHABLE_STATUS and method in IDEMPOTENT)
        if is_safe and self._wants_reason(head):
            return True
        # A status in trailers comes too late, because the body is already sent.
        return grpc and read_grpc_status(head.headers) in self.grpc_statuses

    def _wants_reason(self, head: ResponseHead) -> bool:
        """Whether the sidecar of the server reports a failure that would be retried without that sidecar.

        An application that is stopping often closes connections with requests that it has not processed.
        """
        if not (self.connect_failure or self.any_reset):
            return False
        flags = reason_flags(head)
        if ResponseFlag.UPSTREAM_CONNECTION_FAILURE in flags:
            return True
        # A gateway on the way may have used all the attempts that its route allows.
        if ResponseFlag.RETRY_LIMIT_EXCEEDED in flags:
            return False
        return ResponseFlag.UPSTREAM_TERMINATION in flags or (
            self.any_reset and ResponseFlag.UPSTREAM_REMOTE_RESET in flags
        )

    def wants_missing_endpoint(self) -> bool:
        """Whether a request is retried while its cluster is empty. Envoy and nginx never do this."""
        is_covered = self.connect_failure or self.any_reset or self.wants_status(UNREACHABLE_STATUS)
        return is_covered and not self.policy.is_default and not self.policy.read_timeout

    def wants_failure(self, error: Exception, *, method: bytes, unexecuted: bool) -> bool:
        """Whether a failure before a response head is retried."""
        if not unexecuted and method not in IDEMPOTENT:
            return False
        if isinstance(error, DeadlineExceeded):
            return self.any_reset
        if not isinstance(error, UpstreamError) or error.flag in _FINAL_FLAGS:
            return False
        if self.policy.read_timeout and error.flag is ResponseFlag.UPSTREAM_PROTOCOL_ERROR:
            # The policy is that of nginx, which does not repeat a request for an invalid response.
            return False
        if error.is_refused_stream:
            return self.refused_stream or self.before_request or self.any_reset
        if error.flag in _CONNECT_FLAGS:
            return self.connect_failure or self.before_request or self.any_reset
        # A server that speaks another protocol fails before the request, and would do so again.
        if unexecuted and not error.sent:
            return self.before_request or self.any_reset
        # For the caller, a connection that ended without a response means that the server was not reached.
        return self.any_reset or (self.connect_failure and isinstance(error, NoResponseError))

    def backoff(self, retry: int, uniform: float) -> float:
        """Seconds before a retry: a random time below a bound that doubles with each retry, up to a maximum.

        The time is at least ``min_interval``.

        Source: Envoy's ``JitteredExponentialBackOffStrategy``.

        Args:
            retry: The number of the retry, beginning with 1.
            uniform: A random number in [0, 1).
        """
        bound = Backoff(self.policy.base_interval, self.policy.max_interval).bound(retry)
        return max(self.policy.min_interval, uniform * bound)


_FINAL_FLAGS: Final = (ResponseFlag.UPSTREAM_OVERFLOW, ResponseFlag.NO_HEALTHY_UPSTREAM)
_CONNECT_FLAGS: Final = (ResponseFlag.UPSTREAM_CONNECTION_FAILURE, ResponseFlag.DNS_FAILURE)
