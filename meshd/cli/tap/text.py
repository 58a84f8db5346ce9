"""Recorded requests as text: one line for each request, or one request with every hop. Pure.

All values may come from untrusted clients. Control characters are therefore made visible.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import UTC, datetime, tzinfo
from typing import Final

from meshd.durations import describe_milliseconds
from meshd.protocol.messages.recorder import RecordedRequest
from meshd.telemetry.calls.facts import grpc_failure_text, hop_facts, request_line
from meshd.telemetry.calls.summary import RequestSummary
from meshd.text import printable, wrap_text

Zone = tzinfo | None
"""The time zone of the output. None is the zone of this machine, as in the console."""

SHORT_ID_LENGTH: Final = 8
"""Characters of a request ID: enough to find it among the recorded ones."""
_INDENT: Final = " " * 13
_MIN_WIDTH: Final = 60
_POLICY: Final = re.compile(r"ns\[([^\]]*)\]-policy\[([^\]]*)\]")
TABLE_HEADER: Final = f"{'TIME':8} {'ID':{SHORT_ID_LENGTH}} {'PROXY':12} {'DIR':3} {'STATUS':7} {'MS':>5} REQUEST"
_DIRECTIONS: Final = {"inbound": "in", "outbound": "out", "gateway": "gw"}


def record_line(proxy: str, record: RecordedRequest, width: int, zone: Zone = UTC) -> str:
    """A line about one request or connection, at most ``width`` characters long.

    With 0 it has no limit and contains full names, for other programs.
    """
    status = " ".join(filter(None, [str(record.status or "-"), grpc_failure_text(record), ",".join(record.flags)]))
    text = printable(
        f"{_format_start_time(record, zone)[:8]} {record.id[:SHORT_ID_LENGTH] or '-':{SHORT_ID_LENGTH}} {_truncate(proxy, 12) if width else proxy:12}"
        f" {_DIRECTIONS.get(record.direction, '-'):3} {status:7} {record.duration_ms:5.0f} {request_line(proxy, record)}"
    )
    return _truncate(text, max(width, _MIN_WIDTH)) if width else text


def connection_reason(record: RecordedRequest, width: int) -> Iterator[str]:
    """The reason why a proxy refused or closed a connection, as lines below that of ``record_line``.

    A connection has no status and no response, so only the reason explains it.
    """
    if record.reason and not record.method:
        yield from _wrap_fact(_INDENT[:9], record.reason, width or len(record.reason) * 2)


def _format_start_time(record: RecordedRequest, zone: Zone) -> str:
    return datetime.fromisoformat(record.began).astimezone(zone).strftime("%H:%M:%S.%f")[:12]


def _truncate(text: str, width: int) -> str:
    return text if len(text) <= width else f"{text[: width - 1]}…"


def request_details(summary: RequestSummary, width: int, zone: Zone = UTC) -> Iterator[str]:
    """The summary, the details hop by hop, and the conclusions."""
    first = summary.nodes[0].record
    yield from _wrap_fact("", request_line(summary.nodes[0].hop.proxy, first), width)
    yield printable(f"request {first.id or '-'}{f', trace {trace}' if (trace := first.trace) else ''}")
    yield ""
    for sentence in (summary.result, *summary.decisions):
        yield from _wrap_fact("", sentence, width)
    if len(summary.nodes) > 1:
        # Many hops do not fit on a screen, so both ends of the output have the result.
        for conclusion in summary.conclusions:
            yield from _wrap_fact("", conclusion.headline, width)
    for node in summary.nodes:
        yield ""
        hop, record = node.hop, node.record
        direction = "" if record.direction == "gateway" else f", {record.direction}"
        yield from _wrap_fact(
            "",
            f"{node.number}. {hop.proxy}{direction}, at {_format_start_time(record, zone)} for {describe_milliseconds(record.duration_ms)}",
            width,
        )
        for name, text in hop_facts(hop.proxy, record):
            yield from _wrap_fact(f"   {name:10}", text, width)
    for conclusion in summary.conclusions:
        yield ""
        yield from _wrap_fact("", conclusion.headline, width)
        yield from _wrap_fact(f"   {'details':10}", conclusion.details, width)


def _wrap_fact(start: str, text: str, width: int) -> Iterator[str]:
    """Text after a name, wrapped at the width."""
    indent = _INDENT if start else "   "
    text = _POLICY.sub(r"AuthorizationPolicy \1/\2", text)
    yield from wrap_text(printable(text), max(width, _MIN_WIDTH), start, indent)
