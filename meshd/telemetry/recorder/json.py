"""Converts the entries of the request recorder to ``RecordedRequest`` and JSON, masks secrets and applies filters. Pure.

Besides the rules of ``masking.py``, a header is secret if its sender has marked it so in HTTP/2.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, Final
from urllib.parse import unquote

import attrs

from meshd.errors import ConfigError
from meshd.masking import MASK, mask_header, mask_paths, mask_quotes, mask_request_url, mask_text, secret_names_in
from meshd.net.http.headers import WEBSOCKET
from meshd.net.http.validation import may_upgrade
from meshd.protocol.messages.recorder import FoundPolicy, RecordGap, RequestWithHeaders, Try
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import Origin
from meshd.telemetry.logs.operators import clock
from meshd.telemetry.recorder.entry import Entry, decode_text
from meshd.telemetry.recorder.hints import application_reason, is_application_error, is_unanswered, unanswered_reason
from meshd.telemetry.recorder.observer import Recorder

_HEADER_LINE: Final = re.compile(rb"([^:\r\n]++):[ \t]*+([^\r\n]*+)\r\n")
_POLICY: Final = re.compile(r"ns\[([^\]]*)\]-policy\[([^\]]*)\](?:-rule\[| rule )([0-9]+)")
"""The name of an AuthorizationPolicy and the number of its rule in details and reasons, in Istio's format."""
_REPLACED: Final = re.compile(rf"\\x|{re.escape(MASK)}")
"""The start of a part of a shown ID that the header does not have: an invalid byte, or a secret."""
_TRACE_HEADERS: Final = (
    ("traceparent", 1, "-"),
    ("b3", 0, "-"),
    ("x-b3-traceid", 0, " "),
    ("x-datadog-trace-id", 0, " "),
)
"""Headers with a trace id: the index of the id, and the separator."""
MAX_RESPONSE_RECORDS: Final = 1000
"""Maximum number of records in one response."""
MAX_RESPONSE_SIZE: Final = 1024 * 1024
"""Maximum bytes of the records in one response, as the recorder counts them. In JSON they are about four times as long."""
RECORDS_PER_STEP: Final = 8
"""Number of records that are converted in one step, which takes about a millisecond. Then other tasks run."""


@attrs.frozen
class RecordFilter:
    """A filter for records. All given conditions must be true."""

    id: str = ""
    """The id of a request or its trace, or the beginning of one."""
    status: str = ""
    """``503``, or a class such as ``4xx``. ``5xx`` includes the requests without a response."""
    path: str = ""
    """The beginning of the path."""
    since: float = 0.0
    """The earliest end, in seconds since the epoch."""
    limit: int = 100
    exact: bool = False
    """Whether ``id`` is the whole id of a request."""

    @classmethod
    def read(cls, query: Mapping[str, str], wall: float) -> RecordFilter:
        """Parse the query of a page. ``wall``: the current time, for a ``since`` that is an age, such as ``-600``.

        Raises:
            ConfigError: a parameter is invalid; the message names it.
        """
        unknown = set(query) - {field.name for field in attrs.fields(cls)}
        if unknown:
            names = ", ".join(field.name for field in attrs.fields(cls))
            raise ConfigError(f"the filter {min(unknown)!r} does not exist: expected {names}")
        status = query.get("status", "").lower()
        if status and re.fullmatch(r"[0-9]{3}|[1-5]xx", status) is None:
            raise ConfigError(f"status: {status!r} is invalid: expected a status such as 503, or a class such as 5xx")
        since = _number(query, "since", 0.0)
        limit = int(_number(query, "limit", 100))
        if not 0 < limit <= MAX_RESPONSE_RECORDS:
            raise ConfigError(f"limit: expected 1 to {MAX_RESPONSE_RECORDS}")
        if query.get("exact", "true") not in ("true", "false"):
            raise ConfigError("exact: expected true or false")
        if since < 0:
            since += wall
        return cls(query.get("id", ""), status, query.get("path", ""), since, limit, query.get("exact") == "true")


def _number(query: Mapping[str, str], name: str, default: float) -> float:
    text = query.get(name, "")
    if not text:
        return default
    if re.fullmatch(r"-?[0-9]{1,12}(\.[0-9]{1,9})?", text) is None:
        raise ConfigError(f"{name}: {text!r} is not a number")
    return float(text)


def render_records(
    recorder: Recorder, selection: RecordFilter, *, now: float, wall: float, snapshot: Snapshot | None = None
) -> Iterator[bytes]:
    """The matching records as JSON, newest first, one per line, in slices.

    Args:
        recorder: The request recorder.
        selection: The filter.
        now: The time of trio's clock.
        wall: The wall clock at the same moment.
        snapshot: The active configuration, which makes further headers secret.
    """
    if snapshot is not None and snapshot.version != recorder.searched_version:
        recorder.secret_names |= secret_names_in((snapshot.listeners, snapshot.route_tables))
        recorder.searched_version = snapshot.version
    records = _records(recorder, selection, wall - now)
    gap = json.dumps(_gap(recorder, selection, wall - now), default=_page_fields)
    yield f'{{"recorded": {recorder.count}, "gap": {gap}, "requests": ['.encode()
    between = "\n"
    while lines := [json.dumps(record, default=_page_fields) for record in islice(records, RECORDS_PER_STEP)]:
        yield (between + ",\n".join(lines)).encode()
        between = ",\n"
    yield b"\n]}\n"


def _page_fields(value: attrs.AttrsInstance) -> dict[str, Any]:
    # Only the supervisor of a worker knows its number.
    return attrs.asdict(value, recurse=False, filter=lambda field, _: field.name != "worker")


def _gap(recorder: Recorder, selection: RecordFilter, offset: float) -> RecordGap | None:
    dropped_until = recorder.dropped_until(only_failures=selection.status.startswith(("4", "5"))) + offset
    if dropped_until > selection.since:
        return RecordGap(dropped_until, has_dropped=True)
    if recorder.started > selection.since:
        return RecordGap(recorder.started, has_dropped=False)
    return None


def _records(recorder: Recorder, selection: RecordFilter, offset: float) -> Iterator[RequestWithHeaders]:
    count = size = 0
    format_time = clock()
    id_bytes = _REPLACED.split(selection.id)[0].encode()
    for entry in entries(recorder):
        # The records are in the order of their ends.
        if entry.ended + offset < selection.since or count >= selection.limit or size > MAX_RESPONSE_SIZE:
            return
        if id_bytes not in entry.request_id and id_bytes not in entry.request_headers:
            # Most records have another ID, so they need not be converted.
            continue
        if not _has_status(entry, selection.status) or not _has_path(entry, selection.path, recorder.secret_names):
            continue
        record = _record(entry, offset, format_time(entry.started + offset), recorder.secret_names)
        if not record.has_id(selection.id, exact=selection.exact):
            continue
        if selection.id:
            # Only the summary of one request needs this search.
            record = attrs.evolve(record, reason=_full_reason(entry, record.reason, recorder))
        count += 1
        size += entry.size
        yield record


def _full_reason(entry: Entry, reason: str, recorder: Recorder) -> str:
    if not entry.reason and is_application_error(entry):
        reason = mask_text(mask_paths(application_reason(entry, entries(recorder))))
    elif not entry.reason and is_unanswered(entry):
        reason = mask_text(mask_paths(unanswered_reason(entry, entries(recorder))))
    if entry.dropped_upgrade:
        return "; ".join(filter(None, (_upgrade_reason(entry), reason)))
    return reason


def _upgrade_reason(entry: Entry) -> str:
    offer = entry.dropped_upgrade
    hint = "it needs HTTP/1.1, `Connection: upgrade` and no body"
    if not may_upgrade(offer):
        hint = "no setting allows several protocols, or a tunnel for HTTP or TLS"
    elif offer.lower() != WEBSOCKET:
        hint = f"allow it with upgrade_configs of an EnvoyFilter; {hint}"
    return f"the proxy removed the header `Upgrade: {mask_text(decode_text(offer))}`: {hint}"


def entries(recorder: Recorder) -> Iterator[Entry]:
    """All records, newest first."""
    return (Entry(*fields) for fields in recorder.newest_first())


def _has_status(entry: Entry, wanted: str) -> bool:
    if entry.method and not entry.status:
        return wanted in ("", "5xx")
    status = str(entry.status)
    return wanted in ("", status, f"{status[0]}xx")


def _has_path(entry: Entry, prefix: str, secret_names: frozenset[str]) -> bool:
    if not prefix:
        return True
    # Otherwise, searches for longer and longer beginnings would reveal a masked value.
    path = mask_request_url(decode_text(entry.original_path or entry.target), secret_names)
    # Clients differ in which characters they encode, and in the case of the digits.
    return bool(entry.method) and (path.startswith(prefix) or unquote(path).startswith(unquote(prefix)))


def _record(entry: Entry, offset: float, started: str, secret_names: frozenset[str]) -> RequestWithHeaders:
    connection, route, peer = entry.connection, entry.route, entry.downstream_peer
    names = secret_names.union(decode_text(name).lower() for name in entry.secrets)
    request, secrets = _headers(entry.request_headers, names)

    def mask(text: str) -> str:
        return mask_text(mask_paths(text, names), names)

    origin = route.origin if route is not None else Origin()
    return RequestWithHeaders(
        number=entry.number,
        id=mask(decode_text(entry.request_id)),
        trace=_trace(request),
        began=started,
        ended=round(entry.ended + offset, 6),
        duration_ms=round((entry.ended - entry.started) * 1000, 3),
        direction=str(connection.direction.value),
        client=entry.remote_host or str(connection.peer),
        principal=connection.principal,
        caller=peer.workload if peer is not None else "",
        local=str(connection.local),
        listener=connection.listener,
        chain=connection.chain,
        method=decode_text(entry.method),
        authority=mask(decode_text(entry.authority))
        if entry.method
        else connection.server_name or connection.tunnel_host,
        path=mask(decode_text(entry.original_path or entry.target)),
        sent_path=mask(decode_text(entry.target)),
        protocol=entry.protocol if entry.method else "",
        status=entry.status,
        grpc_status=entry.grpc_status,
        flags=tuple(str(flag.value) for flag in entry.flags),
        detail=mask(entry.detail),
        reason=mask(mask_quotes(entry.reason, secrets)),
        answered_by=entry.answered_by,
        policies=_policies(entry),
        allowed_by=_policy(entry.allowed_by),
        virtual_host=entry.virtual_host,
        route=route.name if route is not None else "",
        document=origin.resource,
        rule=origin.rule,
        cluster=entry.cluster,
        host=entry.upstream_host,
        mtls=connection.mtls,
        upstream_mtls=entry.upstream_mtls,
        attempts=entry.attempts,
        tries=tuple(Try(host, mask(outcome), round(seconds * 1000, 3)) for host, outcome, seconds in entry.tries),
        failure=mask(entry.upstream_failure),
        service_time_ms=entry.upstream_service_time_ms,
        bytes_received=entry.bytes_received,
        bytes_sent=entry.bytes_sent,
        version=entry.version,
        is_marked=entry.is_marked,
        request_headers=request,
        response_headers=_headers(entry.response_headers, names, secrets)[0],
    )


def _policies(entry: Entry) -> tuple[FoundPolicy, ...]:
    """The policy rules that refused the request, or did not allow it."""
    policies = dict.fromkeys(_POLICY.findall(f"{entry.detail} {entry.reason}"))
    return tuple(FoundPolicy(f"AuthorizationPolicy {space}/{name}", int(rule)) for space, name, rule in policies)


def _policy(rule: str) -> str:
    """A text such as ``AuthorizationPolicy default/reviews rule 0``, or ""."""
    match = _POLICY.match(rule)
    return f"AuthorizationPolicy {match[1]}/{match[2]} rule {match[3]}" if match is not None else ""


def _headers(
    block: bytes, names: frozenset[str], known: Sequence[str] = ()
) -> tuple[tuple[tuple[str, str], ...], list[str]]:
    """The masked headers, and the true values of those that have a secret. A response may quote ``known`` ones."""
    headers, secrets = list[tuple[str, str]](), list[str]()
    for raw_name, raw_value in _HEADER_LINE.findall(block):
        name, value = decode_text(raw_name).lower(), decode_text(raw_value.rstrip(b" \t"))
        shown = mask_header(name, mask_quotes(value, known), names)
        headers.append((name, shown))
        if shown != value:
            secrets.append(value)
    return tuple(headers), secrets


def _trace(headers: Sequence[tuple[str, str]]) -> str:
    values = dict(reversed(headers))
    for name, part, divider in _TRACE_HEADERS:
        parts = values.get(name, "").split(divider)
        if len(parts) > part and len(parts[part]) > 1:
            return parts[part]
    return ""
