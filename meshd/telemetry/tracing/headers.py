"""Reads and writes the trace headers of requests: W3C Trace Context and B3. Pure.

Invalid headers are treated as missing: a new trace begins, and the old headers are removed.

Source: W3C Trace Context (level 1), and Zipkin's ``b3-propagation``.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from meshd.net.http.headers import Headers, NameGroups

TRACEPARENT: Final = b"traceparent"
TRACESTATE: Final = b"tracestate"
B3_SINGLE_HEADER: Final = b"b3"

_TRACEPARENT = re.compile(rb"([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(-.*)?")
_B3_SINGLE_VALUE = re.compile(
    rb"([0-9a-f]{32}|[0-9a-f]{16})-([0-9a-f]{16})(?:-([01d])(?:-[0-9a-f]{16})?)?", re.IGNORECASE
)
_DECISION: Final = {b"0": False, b"1": True, b"d": True, b"false": False, b"true": True}
"""Old tracers send ``true`` and ``false``; ``d`` means debug, which includes sampling."""
_TRACE_ID = re.compile(rb"[0-9a-f]{32}|[0-9a-f]{16}", re.IGNORECASE)
_SPAN_ID = re.compile(rb"[0-9a-f]{16}", re.IGNORECASE)

B3_NAMES = NameGroups(rb"b3|x-b3-(?:traceid|spanid|parentspanid|sampled|flags)")
_W3C_NAMES = NameGroups(rb"trace(?:parent|state)")


class PropagatedTraceContext(NamedTuple):
    """The trace in the headers of a request. Ids are hexadecimal."""

    trace: bytes
    """32 or 16 digits. b"" when there is only a sampling decision and no trace yet."""
    span: bytes
    """The parent of the next span."""
    sampled: bool | None
    """Whether the trace is sampled; None: the reader decides."""
    b3: bool = False
    """Whether the headers are in B3 format."""


def read_w3c(headers: Headers) -> PropagatedTraceContext | None:
    """Read ``traceparent``."""
    value = headers.get(TRACEPARENT)
    match = _TRACEPARENT.fullmatch(value) if value else None
    if match is None:
        return None
    version, trace, span, flags, more = match.groups()
    # Only later versions may have additional fields, and the version ff does not exist.
    if version == b"ff" or (more and version == b"00") or not trace.strip(b"0") or not span.strip(b"0"):
        return None
    return PropagatedTraceContext(trace, span, bool(int(flags, 16) & 1))


def read_b3(headers: Headers) -> PropagatedTraceContext | None:
    """Read ``b3``, otherwise ``x-b3-*``."""
    value = headers.get(B3_SINGLE_HEADER)
    if value is not None:
        match = _B3_SINGLE_VALUE.fullmatch(value)
        if match is None:
            decision = _DECISION.get(value.lower())
            return None if decision is None else PropagatedTraceContext(b"", b"", decision, b3=True)
        trace, span, flag = match.groups()
        return _valid_context(trace, span, sampled=None if flag is None else _DECISION[flag.lower()])
    sampled = _DECISION.get((headers.get(b"x-b3-sampled") or b"").lower())
    if headers.get(b"x-b3-flags") == b"1":
        sampled = True
    trace, span = headers.get(b"x-b3-traceid") or b"", headers.get(b"x-b3-spanid") or b""
    if _TRACE_ID.fullmatch(trace) and _SPAN_ID.fullmatch(span):
        return _valid_context(trace, span, sampled=sampled)
    return None if sampled is None else PropagatedTraceContext(b"", b"", sampled, b3=True)


def _valid_context(trace: bytes, span: bytes, *, sampled: bool | None) -> PropagatedTraceContext | None:
    """Ids of zeros are invalid."""
    if not trace.strip(b"0") or not span.strip(b"0"):
        return None
    return PropagatedTraceContext(trace.lower(), span.lower(), sampled, b3=True)


def write_w3c(headers: Headers, trace: bytes, span: bytes, *, sampled: bool, continued: bool) -> None:
    """Write ``traceparent`` for the next host.

    Args:
        headers: The request headers.
        trace: 32 or 16 digits.
        span: The parent for the span of the next host.
        sampled: Whether the trace is sampled.
        continued: Whether the request had a valid ``traceparent``. Then its ``tracestate`` is kept.
    """
    if continued:
        headers.remove(TRACEPARENT)
    else:
        headers.cut(_W3C_NAMES)
    headers.append(b"traceparent: 00-%b-%b-0%d\r\n" % (trace.rjust(32, b"0"), span, sampled))


def write_b3(headers: Headers, trace: bytes, span: bytes, *, sampled: bool, parent: bytes = b"") -> None:
    """Write B3 headers for the next host: a single one if the request had it, otherwise several."""
    single = B3_SINGLE_HEADER in headers
    headers.cut(B3_NAMES)
    if single:
        lines = b"b3: %b-%b-%d%b\r\n" % (trace, span, sampled, b"-" + parent if parent else b"")
    else:
        parent_line = b"x-b3-parentspanid: %b\r\n" % parent if parent else b""
        lines = b"x-b3-traceid: %b\r\nx-b3-spanid: %b\r\n%bx-b3-sampled: %d\r\n" % (trace, span, parent_line, sampled)
    headers.append(lines)
