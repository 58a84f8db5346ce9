"""Parses one line of an access log in Istio's text or JSON format, also inside the line of a log collector. Pure.

Sources: Istio's page "Envoy Access Logs", and Envoy's page "Access logging".
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

WRAPPER_KEYS: Final = ("log", "message", "msg", "json", "jsonPayload", "textPayload", "body", "line", "_source")
"""The members in which log collectors put the line of a proxy."""
MAX_WRAPPER_DEPTH: Final = 4

DAMAGED: Final = "they are truncated, or not in Istio's format"
NO_REQUEST: Final = "they have no method or no path"
NO_TIME: Final = "they have no valid start_time"

_START: Final = re.compile(r'\[(?P<start_time>\d{4}-[^\]\[]{1,40})\] "')
_TEXT: Final = re.compile(
    _START.pattern + r'(?P<method>\S++) (?P<path>\S++) \S+" (?P<response_code>\d{1,3}) (?P<response_flags>\S++) '
    r'(?P<response_code_details>\S++) (?P<connection_termination_details>\S++) "[^"]*+" \d++ (?P<bytes_sent>\d++) '
    # Envoy does not escape quotes. The last match counts, so that a user agent cannot imitate the fields after it.
    r'(?P<duration>\S++) \S++ "[^"]*+" "(?P<user_agent>.*)" "(?P<request_id>[^"]*+)" "(?P<authority>[^"]*+)" '
    r'"[^"]*+" (?P<upstream_cluster>\S++) (?P<upstream_local_address>\S++) (?P<downstream_local_address>\S++) '
    r"(?P<downstream_remote_address>\S++) (?P<requested_server_name>\S++) \S"
)
_CALLER_KEY: Final = re.compile(
    r"(?=.*(?:peer|source|client|caller))(?!.*(?:upstream|destination|local)).*", re.IGNORECASE
)
"""Names of members with the identity of the caller."""
_TEXT_KEYS: Final = (
    "method", "path", "response_flags", "response_code_details", "connection_termination_details", "user_agent",
    "request_id", "authority", "upstream_cluster", "upstream_local_address", "downstream_local_address",
    "downstream_remote_address", "requested_server_name",
)  # fmt: skip


class UnusableLine(ValueError):
    """A line is about a call, but cannot be used. The arguments are the reason, and optionally an example."""


class LogEntry(NamedTuple):
    """One request or connection. Missing texts are ""."""

    method: str
    path: str
    flags: str
    details: str
    termination: str
    user_agent: str
    request_id: str
    authority: str
    cluster: str
    upstream_local: str
    local: str
    remote: str
    server_name: str
    time: float
    """Seconds since the epoch."""
    status: int
    duration_ms: float | None
    """None if the format has no durations."""
    sent: float
    """The bytes for the client."""
    identity: str = ""
    """The SPIFFE ID of the caller without ``spiffe://``, if the format has it."""


def parse_entry(line: str) -> LogEntry | None:
    """The entry of a line; None for other lines, such as the messages of a proxy.

    Raises:
        UnusableLine: The line is a damaged or incomplete entry.
    """
    members = _parse_members(line, MAX_WRAPPER_DEPTH)
    if members is None:
        return None
    texts = [value if type(value) is str and value != "-" else "" for value in map(members.get, _TEXT_KEYS)]
    status = int(_read_number(members, "response_code"))
    method, path = texts[:2]
    # Otherwise the request would count as a TCP connection, and a rule for it would allow every request.
    if (status or path or method) and not (method and (path or method == "CONNECT")):
        raise UnusableLine(NO_REQUEST)
    duration = _read_number(members, "duration") if "duration" in members else None
    entry = LogEntry._make((*texts, _start_time(members), status, duration, _read_number(members, "bytes_sent"), ""))
    if direct := members.get("downstream_direct_remote_address"):
        entry = entry._replace(remote=str(direct))
    return entry._replace(identity=_caller_identity(members)) if "spiffe:" in line else entry


def _parse_members(line: str, depth: int) -> Mapping[str, Any] | None:
    # Both formats can contain the other one: in a path, in a user agent, or in the prefix of a log collector.
    start = _START.search(line)
    if start is not None and not line.startswith("{") and (members := _parse_text_format(line, start)) is not None:
        return members
    document = _json_object(line)
    if document is not None:
        return _unwrap_members(document, depth)
    if start is not None and (members := _parse_text_format(line, start)) is not None:
        return members
    if start is not None or "response_code" in line or "start_time" in line:
        raise UnusableLine(DAMAGED)
    return None


def _parse_text_format(line: str, start: re.Match[str]) -> Mapping[str, Any] | None:
    # A second start shows that two lines were joined.
    match = None if _START.search(line, start.end()) else _TEXT.match(line, start.start())
    return None if match is None else match.groupdict()


def _json_object(line: str) -> dict[str, Any] | None:
    """The object at the end of a line."""
    start = -1
    for _ in range(MAX_WRAPPER_DEPTH):
        start = line.find("{", start + 1)
        if start < 0:
            break
        try:
            document: dict[str, Any] = json.loads(line[start:])
        except (ValueError, RecursionError):
            continue
        return document
    return None


def _unwrap_members(document: dict[str, Any], depth: int) -> Mapping[str, Any] | None:
    if "response_code" in document:
        return document
    if "upstream_cluster" in document:
        raise UnusableLine(DAMAGED)
    for inner in map(document.get, WRAPPER_KEYS if depth else ()):
        if isinstance(inner, str | dict):
            members = _parse_members(inner, depth - 1) if isinstance(inner, str) else _unwrap_members(inner, depth - 1)
            if members is not None:
                return members
    return None


def _caller_identity(members: Mapping[str, Any]) -> str:
    for name, value in members.items():
        if isinstance(value, str) and value.startswith("spiffe://") and _CALLER_KEY.fullmatch(name[:100]):
            return value.partition(",")[0].removeprefix("spiffe://")
    return ""


def _start_time(members: Mapping[str, Any]) -> float:
    try:
        moment = datetime.fromisoformat(members["start_time"])
    except (KeyError, TypeError, ValueError) as error:
        raise UnusableLine(NO_TIME) from error
    if not 1970 < moment.year < 9999:
        raise UnusableLine(NO_TIME)
    return (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()


def _read_number(members: Mapping[str, Any], name: str) -> float:
    """A member as a number, 0 if it is missing. Stored logs of earlier releases have numbers as text."""
    value = members.get(name)
    try:
        number = 0.0 if value is None or value in {"", "-"} else float(value)
    except (TypeError, ValueError, OverflowError) as error:
        raise UnusableLine(DAMAGED) from error
    if not 0 <= number < math.inf:
        raise UnusableLine(DAMAGED)
    return number
