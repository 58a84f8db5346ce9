"""Recorded requests as text: one line for each request, or one request with every hop. Pure.

All values may come from untrusted clients. Control characters are therefore made visible.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, tzinfo
from typing import Final

import attrs

from meshd.durations import describe_milliseconds
from meshd.protocol.snapshot.names import SPECIAL, cluster_text
from meshd.telemetry.calls.hops import Hop, Record
from meshd.text import printable, wrap_text

Zone = tzinfo | None
"""The time zone of the output. None is the zone of this machine, as in the console."""

SHORT_ID_LENGTH: Final = 8
"""Characters of a request ID: enough to find it among the recorded ones."""
_INDENT: Final = " " * 13
_LOCAL_PORT: Final = re.compile(r"(?:127\.[0-9.]+|\[::1\]|localhost):[0-9]+")
_BIND_LISTENER: Final = re.compile(r"bind_(.+)_([0-9]+)")
_MIN_WIDTH: Final = 60
_POLICY: Final = re.compile(r"ns\[([^\]]*)\]-policy\[([^\]]*)\]")
TABLE_HEADER: Final = f"{'TIME':8} {'ID':{SHORT_ID_LENGTH}} {'PROXY':12} {'DIR':3} {'STATUS':7} {'MS':>5} REQUEST"
_DIRECTIONS: Final = {"inbound": "in", "outbound": "out", "gateway": "gw"}


@attrs.frozen
class Conclusion:
    """The hop at which a request failed, or spent its time."""

    headline: str
    details: str


def record_line(proxy: str, record: Record, width: int, zone: Zone = UTC) -> str:
    """A line about one request or connection, at most ``width`` characters long.

    With 0 it has no limit and contains full names, for other programs.
    """
    status = " ".join(filter(None, [str(record["status"] or "-"), ",".join(record["flags"])]))
    text = printable(
        f"{_format_start_time(record, zone)[:8]} {record['id'][:SHORT_ID_LENGTH] or '-':{SHORT_ID_LENGTH}} {_truncate(proxy, 12) if width else proxy:12}"
        f" {_DIRECTIONS.get(record['direction'], '-'):3} {status:7} {record['duration_ms']:5.0f} {request_summary(proxy, record)}"
    )
    return _truncate(text, max(width, _MIN_WIDTH)) if width else text


def connection_reason(record: Record, width: int) -> Iterator[str]:
    """The reason why a proxy refused or closed a connection, as lines below that of ``record_line``.

    A connection has no status and no response, so only the reason explains it.
    """
    if record["reason"] and not record["method"]:
        yield from _wrap_fact(_INDENT[:9], record["reason"], width or len(record["reason"]) * 2)


def _format_start_time(record: Record, zone: Zone) -> str:
    return datetime.fromisoformat(record["began"]).astimezone(zone).strftime("%H:%M:%S.%f")[:12]


def request_summary(proxy: str, record: Record) -> str:
    """``GET reviews:9080/reviews/0``, or the destination of a connection."""
    if record["method"]:
        return f"{record['method']} {_called_host(proxy, record)}{record['path']}"
    cluster = "" if record["cluster"] in SPECIAL else record["cluster"]
    return f"TCP {cluster_text(record['authority'] or cluster) or record['local']}"


def _called_host(proxy: str, record: Record) -> str:
    """The Host header. If that is only a local port of the caller's sidecar, the service behind it."""
    authority: str = record["authority"]
    if not _LOCAL_PORT.fullmatch(authority):
        return authority
    # The records that come through the control plane have no listener.
    if bind := _BIND_LISTENER.fullmatch(record.get("listener", "")):
        return f"{bind[1]}:{bind[2]}".removesuffix(":80")
    is_from_mesh = record["direction"] == "inbound" and (record["principal"] or record["caller"])
    return proxy.rpartition("/")[2] if is_from_mesh else authority


def _truncate(text: str, width: int) -> str:
    return text if len(text) <= width else f"{text[: width - 1]}…"


def sort_hops(hops: Sequence[Hop]) -> list[Hop]:
    """The order of the hops: the proxy of the caller has started before that of the called service."""
    return sorted(hops, key=lambda hop: (hop.started, hop.record["direction"] == "inbound"))


def request_details(
    hops: Sequence[Hop], width: int, zone: Zone = UTC, conclusions: Sequence[Conclusion] = ()
) -> Iterator[str]:
    """A summary, the details hop by hop, and the conclusions. ``hops`` are in order."""
    first = hops[0].record
    yield from _wrap_fact("", request_summary(hops[0].proxy, first), width)
    yield printable(f"request {first['id'] or '-'}{f', trace {trace}' if (trace := first['trace']) else ''}")
    yield ""
    for sentence in _summary_lines(hops):
        yield from _wrap_fact("", sentence, width)
    if len(hops) > 1:
        # Many hops do not fit on a screen, so both ends of the output have the result.
        for conclusion in conclusions:
            yield from _wrap_fact("", conclusion.headline, width)
    for number, hop in enumerate(hops, 1):
        yield ""
        record = hop.record
        direction = "" if record["direction"] == "gateway" else f", {record['direction']}"
        yield from _wrap_fact(
            "",
            f"{number}. {hop.proxy}{direction}, at {_format_start_time(record, zone)} for {describe_milliseconds(record['duration_ms'])}",
            width,
        )
        for name, text in _details(hop.proxy, record):
            if text:
                yield from _wrap_fact(f"   {name:10}", text, width)
    for conclusion in conclusions:
        yield ""
        yield from _wrap_fact("", conclusion.headline, width)
        yield from _wrap_fact(f"   {'details':10}", conclusion.details, width)


def _summary_lines(hops: Sequence[Hop]) -> Iterator[str]:
    """The client's response, and each proxy that changed or decided something."""
    first = hops[0].record
    yield f"{_outcome(first)} after {describe_milliseconds(first['duration_ms'])}."
    for number, hop in enumerate(hops, 1):
        record = hop.record
        sentence = record["reason"] or record["failure"] or (record["detail"] if record["answered_by"] else "")
        if sentence and not record["method"]:
            yield f"Hop {number}, {hop.proxy}, closed the connection: {sentence}"
        elif sentence:
            yield f"Hop {number}, {hop.proxy}, decided {_outcome(record)}: {sentence}"
        elif record["tries"]:
            yield f"Hop {number}, {hop.proxy}, made {record['attempts']} attempts."


def _outcome(record: Record) -> str:
    if not record["method"]:
        return "connection"
    return str(record["status"]) if record["status"] else "no response"


def _details(proxy: str, record: Record) -> Iterator[tuple[str, str]]:
    """The facts of a hop in their order in time; "" where there is nothing."""
    caller = record["principal"] or record["caller"]
    yield "from", f"{record['client']}{f' ({caller})' if caller else ''}{', mutual TLS' if record['mtls'] else ''}"
    yield from _request_facts(proxy, record)
    yield "policy", record["allowed_by"]
    yield "filter", f"{record['answered_by']} responded instead of the service" if record["answered_by"] else ""
    rule = f" rule {record['rule']}" if record["rule"] >= 0 else ""
    source = f" ({record['document']}{rule})" if record["document"] else ""
    yield "route", f"{record['route'] or 'unnamed'}{source}" if record["virtual_host"] else ""
    yield "cluster", cluster_text(record["cluster"])
    # The record has only the last attempts.
    for number, attempt in enumerate(record["tries"], max(1, record["attempts"] - len(record["tries"]))):
        yield f"attempt {number}", _attempt_text(attempt)
    if record["host"]:
        service_time = record["service_time_ms"]
        duration = f"; it responded in {describe_milliseconds(service_time)}" if service_time >= 0 else ""
        mtls = ", mutual TLS" if record["upstream_mtls"] else ""
        last = f"attempt {record['attempts']}" if record["tries"] else "endpoint"
        yield last, f"{record['host']}{mtls}{duration}"
    yield "failure", record["failure"] if record["failure"] not in record["reason"] else ""
    detail = "" if record["detail"] == "via_upstream" else record["detail"]
    flags = " ".join(filter(None, [",".join(record["flags"]), detail]))
    grpc = f", gRPC status {record['grpc_status']}" if record["grpc_status"] >= 0 else ""
    yield "response", f"{_outcome(record)}{grpc}{f' ({flags})' if flags else ''}"
    yield "reason", record["reason"]
    yield "version", f"configuration {record['version'][:12]}" if record["version"] else ""


def _request_facts(proxy: str, record: Record) -> Iterator[tuple[str, str]]:
    changed = record["sent_path"] != record["path"]
    yield "request", request_summary(proxy, record) + (f", forwarded as {record['sent_path']}" if changed else "")
    yield "host", record["authority"] if _called_host(proxy, record) != record["authority"] else ""


def _attempt_text(attempt: Record) -> str:
    outcome = f"status {attempt['outcome']}" if attempt["outcome"].isdigit() else attempt["outcome"]
    return f"{attempt['host'] or 'no endpoint'}: {outcome}, after {describe_milliseconds(attempt['duration_ms'])}; then a retry"


def _wrap_fact(start: str, text: str, width: int) -> Iterator[str]:
    """Text after a name, wrapped at the width."""
    indent = _INDENT if start else "   "
    text = _POLICY.sub(r"AuthorizationPolicy \1/\2", text)
    yield from wrap_text(printable(text), max(width, _MIN_WIDTH), start, indent)
