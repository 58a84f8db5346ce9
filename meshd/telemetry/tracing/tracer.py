"""Continues or starts the trace of a request, decides whether it is sampled, and sets the trace headers for the next hop. Pure.

For requests that are not sampled, the tracing filter is the only cost of tracing.

The request ID contains the sampling decision, as in Envoy: a UUID has a digit for its version (4), and Envoy replaces
it by a digit for the reason of the sampling.

Sources: Envoy's ``source/extensions/request_id/uuid/config.cc`` and ``mutateTracingRequestHeader`` in
``source/common/http/conn_manager_utility.cc``; Envoy's ``source/extensions/tracers/{opentelemetry,zipkin}``, as
measured with 1.40; Istio's ``pilot/pkg/networking/core/tracing.go``. The differences are in
``docs/reference/differences-from-envoy.md``.
"""

from __future__ import annotations

import re
from binascii import crc32, hexlify
from collections.abc import Callable, Mapping
from itertools import repeat
from typing import Final

import attrs

from meshd.errors import DeadlineExceeded, ResponseFlag, UpstreamError
from meshd.net.grpc.wire import CallFailed, raise_for_grpc_status
from meshd.net.http.headers import Headers, NameGroups, ResponseHead, read_grpc_status
from meshd.net.http.signatures import signed_headers
from meshd.protocol.snapshot.matches import Direction, Recorder, Step
from meshd.protocol.snapshot.tracing import Propagation, Tracing
from meshd.request.exchange import Exchange, Subrequest, SubrequestResult
from meshd.telemetry.tracing.headers import TRACESTATE, PropagatedTraceContext, read_b3, read_w3c, write_b3, write_w3c

_BATCH: Final = 256
_TRACE_ID_LENGTH: Final = 32
_ID_PAIR_LENGTH: Final = 48


class IdGenerator:
    """Creates random ids of traces and spans, in batches because that is faster."""

    def __init__(self, random_bits: Callable[[int], int]) -> None:
        self._random_bits = random_bits
        self._ready: list[bytes] = []

    def take(self) -> bytes:
        """48 hexadecimal digits: 32 for a trace, and 16 for its first span."""
        if not self._ready:
            size = _ID_PAIR_LENGTH * _BATCH
            digits = hexlify(self._random_bits(4 * size).to_bytes(size // 2, "big"))
            self._ready = [digits[offset : offset + _ID_PAIR_LENGTH] for offset in range(0, size, _ID_PAIR_LENGTH)]
        return self._ready.pop()

    def lines(self, template: bytes) -> list[bytes]:
        """Header lines for traces that are not sampled: copies of ``template`` with new ids of a trace and a span.

        Half of the digits of a trace id belong to the trace, the other half to its batch.
        """
        before, between, after = template.split(b"%b")
        shared, trace_digits, spans = self._digits(1), self._digits(_BATCH), self._digits(_BATCH)
        pieces = zip(repeat(before + shared[0]), trace_digits, repeat(between), spans, repeat(after), strict=False)
        return list(map(b"".join, pieces))

    def _digits(self, count: int) -> list[bytes]:
        """Random texts of 16 digits each."""
        return hexlify(self._random_bits(64 * count).to_bytes(8 * count, "big"), b" ", 8).split()

    def span(self) -> bytes:
        """16 random digits."""
        return self.take()[_TRACE_ID_LENGTH:]


# The sampling decision in ``x-request-id``.

REQUEST_ID: Final = b"x-request-id"
CLIENT_TRACE_ID: Final = b"x-client-trace-id"
FORCE_TRACE: Final = b"x-envoy-force-trace"

SAMPLED: Final = b"9"
FORCED: Final = b"a"
BY_CLIENT: Final = b"b"

_REASON_INDEX: Final = 14
ID_LENGTH: Final = 36
_REASONS: Final = frozenset(SAMPLED + FORCED + BY_CLIENT)
SAMPLING_SCALE: Final = 10_000
"""The number of equal parts into which the request ids are divided."""
_UUID: Final = re.compile(rb"[0-9a-fA-F]{8}.{28}")
"""As far as sampling reads it."""


def _sampling_id(request_id: bytes, *, is_signed: bool) -> bytes:
    """The id that decides about sampling. A client may sign any text, whose first digits need not be random."""
    return b"%08x" % crc32(request_id) if is_signed and not _UUID.fullmatch(request_id) else request_id


def is_traced(request_id: bytes) -> bool:
    """Whether an earlier proxy decided to sample this request."""
    return len(request_id) == ID_LENGTH and request_id[_REASON_INDEX] in _REASONS


def reason_for(request_id: bytes, headers: Headers, per_ten_thousand: int) -> bytes:
    """The reason to sample a request without an earlier decision; b"" when it is not sampled.

    Args:
        request_id: All proxies with the same percentage decide alike, because they use its first digits. Ids that are
            not a UUID are never sampled.
        headers: A client or an operator may request sampling here.
        per_ten_thousand: How many of ten thousand requests are sampled.
    """
    try:
        chance = int(request_id[:8], 16) % SAMPLING_SCALE
    except ValueError:
        return b""
    if CLIENT_TRACE_ID in headers:
        return BY_CLIENT
    if FORCE_TRACE in headers:
        return FORCED
    return SAMPLED if chance < per_ten_thousand else b""


def reason_on_route(request_id: bytes, headers: Headers, sampling: tuple[int, int, int]) -> bytes:
    """The same with ``Route.sampling``, whose limit also applies to the decision of an earlier proxy.

    Source: Envoy's ``ConnectionManagerUtility::mutateTracingRequestHeader``.
    """
    random, client, overall = sampling
    try:
        chance = int(request_id[:8], 16) % SAMPLING_SCALE
    except ValueError:
        return b""
    if chance >= overall:
        return b""
    if is_traced(request_id):
        return request_id[_REASON_INDEX : _REASON_INDEX + 1]
    if CLIENT_TRACE_ID in headers and chance < client:
        return BY_CLIENT
    return FORCED if FORCE_TRACE in headers else SAMPLED if chance < random else b""


def set_trace_reason(request_id: bytes, reason: bytes) -> bytes:
    """The id with this reason. Unchanged when it is not a UUID."""
    if len(request_id) != ID_LENGTH:
        return request_id
    return request_id[:_REASON_INDEX] + reason + request_id[_REASON_INDEX + 1 :]


# The filter.

MAX_ATTEMPT_SPANS: Final = 16
"""Maximum number of earlier attempts with their own span. If there are more, the first ones have one."""
MAX_CALL_SPANS: Final = 16
"""The same for the requests of filters."""

_TRACE_HEADERS: Final = NameGroups(rb".*trace.*|b3|x-b3-.*")
"""The headers that carry a trace, or ask for one."""
_VERSION_4: Final = ord("4")
_NO_CONTEXT: Final = PropagatedTraceContext(b"", b"", None)
_UNSAMPLED: Final = {
    Propagation.W3C: b"traceparent: 00-%b-%b-00\r\n",
    Propagation.B3: b"x-b3-traceid: %b\r\nx-b3-spanid: %b\r\nx-b3-sampled: 0\r\n",
}
"""The headers for a new trace that is not sampled."""


@attrs.frozen
class Try:
    """One attempt of a gateway."""

    span: bytes
    started: float
    ended: float
    host: str
    status: int
    """The status; 0 without a response. Then ``failure`` has the reason."""
    failure: str = ""
    flags: tuple[ResponseFlag, ...] = ()
    grpc_status: int | None = None
    is_cancelled: bool = False
    """Whether the proxy did not wait for the end of the response."""


@attrs.define
class Call:
    """The request of a filter, for example to an authorizer."""

    span: bytes
    cluster: str
    authority: bytes
    grpc_method: bytes
    """The path of a gRPC call; b"" for HTTP."""
    is_early: bool
    """Whether the first attempt of the request follows it."""
    started: float
    ended: float = 0.0
    host: str = ""
    version: str = ""
    status: int = 0
    """0 while it has no result. As in Envoy, a failure has the status of the proxy's own response."""
    grpc_status: int = 0
    flags: tuple[ResponseFlag, ...] = ()
    tags: dict[str, str] = attrs.field(factory=dict)

    def end(self, result: SubrequestResult | None, now: float) -> None:
        self.ended = now
        if result is None:
            return
        head = result.head
        self.host, self.version, self.flags = result.host, result.version, result.flags
        self.status = head.status if head is not None else 504 if result.timed_out else 503
        if self.grpc_method:
            try:
                raise_for_grpc_status(self.status, result.trailers, None if head is None else head.headers)
            except CallFailed as error:
                self.grpc_status = int(error.code)


class Tracer:
    """The tracing filter of a filter chain."""

    decides_only = True

    def __init__(self, specification: Tracing, ids: IdGenerator) -> None:
        self.specification = specification
        self.ids = ids
        # When all traces are sampled, there is no random decision.
        self._per_ten_thousand = specification.per_ten_thousand if specification.by_request_id else SAMPLING_SCALE
        self._b3 = specification.propagation is not Propagation.W3C
        self._w3c = specification.propagation is not Propagation.B3
        fits_template = specification.propagates and specification.long_ids
        self._unsampled = _UNSAMPLED.get(specification.propagation, b"") if fits_template else b""
        self._lines: list[bytes] = []

    def request(self, exchange: Exchange) -> None:
        headers, request_id = exchange.request.headers, exchange.request_id
        if headers.has_any(_TRACE_HEADERS):
            incoming = self._read(headers)
            # A trace that is not sampled needs no new ids, so its headers are forwarded unchanged.
            if incoming.sampled is not False:
                self._trace(exchange, incoming)
            return
        # A faster version of the code below for most requests from outside.
        if self._unsampled and len(request_id) == ID_LENGTH and request_id[_REASON_INDEX] == _VERSION_4:
            try:
                unwanted = int(request_id[:8], 16) % SAMPLING_SCALE >= self._per_ten_thousand
            except ValueError:
                unwanted = False
            if unwanted and (exchange.route is None or exchange.route.sampling is None):
                if not self._lines:
                    self._lines = self.ids.lines(self._unsampled)
                headers.append(self._lines.pop())
                return
        self._trace(exchange, _NO_CONTEXT)

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        """Responses do not change."""

    def explain(self, exchange: Exchange, record: Recorder) -> None:
        """Explain whether this request would be sampled. The explanation itself belongs to no trace."""
        record(
            Step("tracing", -1, matched=True, because=self._sampling_reason(exchange), name=self.specification.provider)
        )

    def _sampling_reason(self, exchange: Exchange) -> str:
        """The decision of ``_trace`` in words."""
        request_id = _sampling_id(exchange.request_id, is_signed=REQUEST_ID in signed_headers(exchange.request))
        headers = exchange.request.headers
        incoming = self._read(headers)
        trusted = self._b3 or exchange.connection.direction is not Direction.GATEWAY
        if incoming.sampled is False:
            return "not sampled: its trace headers say so"
        if incoming.sampled and trusted:
            return "sampled: its trace headers say so"
        if exchange.route is not None and (sampling := exchange.route.sampling) is not None:
            return f"the route samples {min(sampling[0], sampling[2]) * 100 / SAMPLING_SCALE:g} % of the requests without a trace"
        if is_traced(request_id) or CLIENT_TRACE_ID in headers or FORCE_TRACE in headers:
            return "sampled: a request header forces it"
        share = f"{self._per_ten_thousand * 100 / SAMPLING_SCALE:g} %"
        if self._per_ten_thousand in (0, SAMPLING_SCALE) or len(request_id) != ID_LENGTH:
            return f"{share} of the requests without a trace are sampled"
        reason = reason_for(request_id, headers, self._per_ten_thousand)
        return f"{'' if reason else 'not '}sampled: its x-request-id is {'' if reason else 'not '}among the {share}"

    def _trace(self, exchange: Exchange, incoming: PropagatedTraceContext) -> None:
        """Continue a trace, or start one."""
        signed = signed_headers(exchange.request)
        wanted = self._decide(exchange, keeps_id=REQUEST_ID in signed)
        # Clients outside the mesh cannot increase the sampling of a gateway (Envoy 1.40; but B3 headers are accepted
        # even there).
        trusted = self._b3 or exchange.connection.direction is not Direction.GATEWAY
        sampled = True if incoming.sampled and trusted else wanted
        digits = self.ids.take()
        trace = incoming.trace or digits[: _TRACE_ID_LENGTH if self.specification.long_ids else _TRACE_ID_LENGTH // 2]
        request_trace = RequestTrace(self, incoming._replace(trace=trace), digits[_TRACE_ID_LENGTH:], exchange.started)
        if sampled and self.specification.tries:
            request_trace.upstream = self.ids.span()
        request_trace.is_signed = bool(signed) and any(map(_TRACE_HEADERS.group, signed))
        if not request_trace.is_signed:
            self.write_headers(exchange.request.headers, request_trace, sampled=sampled)
        if sampled:
            exchange.trace = request_trace

    def write_headers(self, headers: Headers, request_trace: RequestTrace, *, sampled: bool, span: bytes = b"") -> None:
        """Write the trace headers for the next host. ``span``: the parent of its span, unless it is the attempt."""
        if not self.specification.propagates:
            return
        incoming, span = request_trace.incoming, span or request_trace.upstream
        if self._w3c:
            continued = bool(incoming.span) and not incoming.b3
            write_w3c(headers, incoming.trace, span, sampled=sampled, continued=continued)
        if self._b3 or incoming.b3:
            parent = incoming.span if span is request_trace.span else request_trace.span
            write_b3(headers, incoming.trace, span, sampled=sampled, parent=parent)

    def _read(self, headers: Headers) -> PropagatedTraceContext:
        first, second = (read_b3, read_w3c if self._w3c else None) if self._b3 else (read_w3c, read_b3)
        return first(headers) or (second(headers) if second is not None else None) or _NO_CONTEXT

    def _decide(self, exchange: Exchange, *, keeps_id: bool) -> bool:
        """Decide by the request id, which also passes the decision to the following proxies."""
        request_id = _sampling_id(exchange.request_id, is_signed=keeps_id)
        headers, route = exchange.request.headers, exchange.route
        if route is not None and route.sampling is not None:
            reason = reason_on_route(request_id, headers, route.sampling)
        elif not self.specification.by_request_id or is_traced(request_id):
            return True
        else:
            reason = reason_for(request_id, headers, self._per_ten_thousand)
        if reason and self.specification.by_request_id and not keeps_id:
            exchange.request_id = set_trace_reason(request_id, reason)
            headers.set(REQUEST_ID, exchange.request_id)
        return bool(reason)


class RequestTrace:
    """The trace of one request: ``Exchange.trace``."""

    __slots__ = ("calls", "incoming", "is_signed", "span", "started", "tracer", "tries", "upstream")

    def __init__(self, tracer: Tracer, incoming: PropagatedTraceContext, span: bytes, started: float) -> None:
        self.tracer = tracer
        self.incoming = incoming
        """The trace in the request headers, with the span of the caller."""
        self.is_signed = False
        """Whether a signature covers these headers. Then the span of the next host is a child of the caller's."""
        self.span = span
        self.upstream = span
        """The parent for the span of the next host: the current attempt, when attempts have their own spans."""
        self.started = started
        """When the current attempt began. The first one begins with the request."""
        self.tries: list[Try] = []
        """The earlier attempts."""
        self.calls: list[Call] = []

    def start_call(self, exchange: Exchange, subrequest: Subrequest, now: float) -> Call:
        head, method = subrequest.head, subrequest.head.path if subrequest.grpc else b""
        call = Call(self.tracer.ids.span(), subrequest.cluster, head.authority, method, not exchange.attempts, now)
        if len(self.calls) < MAX_CALL_SPANS:
            self.calls.append(call)
            state = exchange.request.headers.get(TRACESTATE)
            if state is not None and self.tracer.specification.propagates:
                head.headers.set(TRACESTATE, state)
            self.tracer.write_headers(head.headers, self, sampled=True, span=call.span)
        return call

    def tag_call(self, tags: Mapping[str, str]) -> None:
        if 0 < len(self.calls) < MAX_CALL_SPANS:
            self.calls[-1].tags.update(tags)

    def start_retry(
        self, headers: Headers, host: str, outcome: ResponseHead | Exception | None, ended: float, now: float
    ) -> None:
        if self.upstream is self.span:
            return
        if len(self.tries) < MAX_ATTEMPT_SPANS:
            self.tries.append(_with_outcome(Try(self.upstream, self.started, ended, host, 0), outcome))
        self.started, self.upstream = now, self.tracer.ids.span()
        if not self.is_signed:
            self.tracer.write_headers(headers, self, sampled=True)


def _with_outcome(attempt: Try, outcome: ResponseHead | Exception | None) -> Try:
    if isinstance(outcome, ResponseHead):
        grpc_status = read_grpc_status(outcome.headers)
        has_body = outcome.length != 0 and grpc_status is None
        return attrs.evolve(attempt, status=outcome.status, grpc_status=grpc_status, is_cancelled=has_body)
    if isinstance(outcome, DeadlineExceeded):
        return attrs.evolve(attempt, failure=str(outcome), flags=(ResponseFlag.UPSTREAM_TIMEOUT,), is_cancelled=True)
    flags = (outcome.flag,) if isinstance(outcome, UpstreamError) else ()
    return attrs.evolve(attempt, failure=str(outcome or ""), flags=flags)
