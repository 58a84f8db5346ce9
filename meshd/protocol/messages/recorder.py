"""The messages with which operators read the last requests from the request recorders of the proxies. Pure.

An operator asks the control plane. It forwards the search to each proxy in the response to the proxy's poll, and the
proxy posts its records. Headers of requests never leave the proxy.

Operators have two kinds of searches. A ``RecallRequest`` searches for one request. A ``TapRequest`` selects requests
by filters, and is repeated while the operator watches. The proxies apply the filters. The control plane does not
wait for the proxies that it refuses because of their release.
"""

from __future__ import annotations

import json
import re
from typing import Any, Final

import attrs

from meshd.errors import ConfigError
from meshd.protocol.messages.validators import (
    Check,
    between,
    require,
)
from meshd.protocol.snapshot.codec import Codecs
from meshd.protocol.snapshot.formats import FIRST_FORMAT, Gate

MAX_RECALL_RECORDS: Final = 50
"""The maximum number of records from one proxy."""
MAX_ID_LENGTH: Final = 8192
"""The characters of an ID that an operator searches for. No record has a longer one."""
MAX_QUERY_ID_SIZE: Final = 128
"""The bytes of such an ID in the header of a query to a proxy."""
_NOT_IN_ID: Final = re.compile(r"[\x00\r\n\ud800-\udfff]")
_ALWAYS_WRITTEN: Final = {"always_written": True}


def _id(min_length: int) -> Check:
    return require(
        lambda text: min_length <= len(text) <= MAX_ID_LENGTH and _NOT_IN_ID.search(text) is None,
        lambda _: f"expected {min_length} to {MAX_ID_LENGTH} characters of a request ID or trace ID, in one line",
    )


def query_id(request_id: str) -> str:
    """Return the beginning of an ID that fits into a query to a proxy. The control plane compares the rest."""
    prefix = request_id[:MAX_QUERY_ID_SIZE]
    while len(json.dumps(prefix)) - len('""') > MAX_QUERY_ID_SIZE:
        prefix = prefix[:-1]
    return prefix


@attrs.frozen
class RecallRequest:
    """An operator's search for one request."""

    id: str = attrs.field(validator=_id(4))


@attrs.frozen
class Try:
    """An attempt that was followed by another one."""

    host: str
    outcome: str
    duration_ms: float


@attrs.frozen
class FoundPolicy:
    """A rule that denied a request, or an ALLOW rule that did not match."""

    document: str
    rule: int


@attrs.frozen
class RecordedRequest:
    """A proxy's record of a request, or of a TCP connection, which has no ``method``. Secrets are masked."""

    id: str
    trace: str
    began: str
    ended: float
    duration_ms: float
    direction: str
    client: str
    principal: str
    caller: str
    local: str
    method: str
    authority: str
    path: str
    sent_path: str
    status: int
    """0 without a response."""
    grpc_status: int
    flags: tuple[str, ...]
    detail: str
    reason: str
    answered_by: str
    policies: tuple[FoundPolicy, ...]
    virtual_host: str
    route: str
    document: str
    rule: int
    cluster: str
    host: str
    mtls: bool
    upstream_mtls: bool
    attempts: int
    tries: tuple[Try, ...]
    failure: str
    service_time_ms: int
    version: str
    allowed_by: str = ""
    """The rule that allowed the request, such as ``AuthorizationPolicy default/reviews rule 0``; "" if none was
    necessary or known."""
    worker: int = attrs.field(default=0, metadata=_ALWAYS_WRITTEN)
    """The worker; 0 if there is only one."""
    # COMPAT(0.9.0): the next fields have defaults, because its proxies and control planes omit them in some messages.
    number: int = attrs.field(default=0, metadata=_ALWAYS_WRITTEN)
    """The number of the request since the start of the proxy; each worker counts separately."""
    protocol: str = attrs.field(default="", metadata=_ALWAYS_WRITTEN)
    bytes_received: int = attrs.field(default=0, metadata=_ALWAYS_WRITTEN)
    bytes_sent: int = attrs.field(default=0, metadata=_ALWAYS_WRITTEN)
    listener: str = ""
    chain: str = ""
    is_marked: bool = False
    """Whether it was a developer's, by the mark or the certificate of an intercept."""

    @property
    def started(self) -> float:
        """Seconds since the epoch, as ``ended``."""
        return self.ended - self.duration_ms / 1000

    @property
    def is_inbound(self) -> bool:
        return self.direction == "inbound"

    def has_id(self, text: str, *, exact: bool = False) -> bool:
        """Whether its ID or its trace ID begins with a text. With ``exact``, whether its ID is that text."""
        if exact:
            return self.id == text
        return self.id.startswith(text) or self.trace.startswith(text)


@attrs.frozen(kw_only=True)
class RequestWithHeaders(RecordedRequest):
    """A record on a proxy's admin page. No message has this type, so that headers stay on their machine."""

    request_headers: tuple[tuple[str, str], ...]
    response_headers: tuple[tuple[str, str], ...]


@attrs.frozen
class RecordGap:
    """The first part of a searched period, for which a proxy may lack matching records."""

    until: float
    """Seconds since the epoch."""
    has_dropped: bool
    """Whether the proxy had no space for them. Otherwise, it has started at this time."""


@attrs.frozen
class RecordedRequests:
    """The response of a proxy's recorder, newest requests first."""

    requests: tuple[RecordedRequest, ...]
    gap: RecordGap | None = None


@attrs.frozen
class SearchResult:
    """The response of a proxy to the search with this number."""

    number: int
    requests: tuple[RecordedRequest, ...] = ()


@attrs.frozen
class ProxySearchResult:
    """A response with the name of its proxy."""

    name: str
    namespace: str
    kind: str
    requests: tuple[RecordedRequest, ...]


@attrs.frozen
class NotRecording:
    """A proxy that keeps no records of its requests."""

    proxy: str
    reason: str


@attrs.frozen
class RecallResponse:
    """The response to the operator.

    It has the records, the number of proxies that were asked, and the number of those without a response in time.
    """

    proxies: tuple[ProxySearchResult, ...]
    queried: int = attrs.field(metadata={"key": "asked"})
    silent: int
    not_recording: tuple[NotRecording, ...] = ()


MAX_TAP_PROXIES: Final = 16
"""The maximum number of names in one request."""
MAX_TAP_REQUESTS: Final = 1000
"""The maximum number of requests in one response."""
MAX_TAP_PERIOD: Final = 7 * 86400
_STATUS: Final = re.compile(r"([0-9]{3}|[1-5]xx)?")


def _text(limit: int) -> Check:
    return require(
        lambda text: len(text) <= limit and text.isascii() and text.isprintable(),
        lambda _: f"expected at most {limit} printable ASCII characters",
    )


_is_status = require(
    _STATUS.fullmatch,
    lambda text: f"{text[:80]!r} is not a status; expected a status such as 503, or a class such as 5xx",
)


def _percent_encoded(path: str) -> str:
    """Proxies get the path in a header."""
    return "".join(each if each.isascii() else "%" + each.encode(errors="replace").hex("%").upper() for each in path)


def _are_names(_: Any, attribute: attrs.Attribute[Any], value: tuple[str, ...]) -> None:
    if len(value) > MAX_TAP_PROXIES or any(not 0 < len(name) <= 512 for name in value):
        raise ConfigError(f"expected at most {MAX_TAP_PROXIES} names of proxies", path=attribute.name)


@attrs.frozen
class TapRequest:
    """An operator's search for recent requests. All filters that are set must match."""

    proxies: tuple[str, ...] = attrs.field(default=(), validator=_are_names)
    """Names such as ``reviews``, ``reviews-v1``, ``default/reviews``, or a name of ``proxy-status``; empty for every
    proxy."""
    id: str = attrs.field(default="", validator=_id(0))
    """The beginning of the request ID or the trace ID."""
    status: str = attrs.field(default="", validator=_is_status)
    """A status or a class. ``5xx`` includes the requests without a response."""
    path: str = attrs.field(default="", converter=_percent_encoded, validator=_text(256))
    """The beginning of the path."""
    since: int = attrs.field(default=60, validator=between(0, MAX_TAP_PERIOD))
    """The length of the searched period in seconds."""
    limit: int = attrs.field(default=100, validator=between(1, MAX_TAP_REQUESTS))
    """The maximum number of requests; the newest ones are returned."""
    exact: bool = False
    """Whether ``id`` is a whole request ID."""


@attrs.frozen
class TapQuery:
    """The search in the form for a proxy. ``since`` is in seconds before its arrival, so the clocks may differ."""

    number: int
    id: str
    status: str
    path: str
    since: float
    limit: int
    exact: bool = False


@attrs.frozen
class TapResult:
    """The response of a proxy to the search with this number, newest requests first."""

    number: int
    requests: tuple[RecordedRequest, ...] = ()
    more: bool = False
    """Whether there are older requests that match."""
    gap: RecordGap | None = None


@attrs.frozen
class IncompleteRecords:
    """A proxy whose records do not cover the searched period."""

    proxy: str
    gap: RecordGap


@attrs.frozen
class ProxyTapResult:
    """A response with the name of its node in ``proxy-status`` and the name of its workload."""

    name: str
    workload: str
    namespace: str
    kind: str
    requests: tuple[RecordedRequest, ...]


@attrs.frozen
class TapResponse:
    """The response to the operator.

    ``queried``: the number of proxies that were asked. ``silent``: those without a response in time. ``older``: those
    that the control plane refuses because of their release. ``more``: whether there are older requests that match.
    """

    proxies: tuple[ProxyTapResult, ...]
    queried: int = attrs.field(metadata={"key": "asked"})
    silent: int
    older: int
    more: bool
    not_recording: tuple[NotRecording, ...] = ()
    incomplete: tuple[IncompleteRecords, ...] = ()


_NEW_PARTS: Final = (
    *(f"RecordedRequest.{name}" for name in ("worker", "number", "protocol", "bytes_received", "bytes_sent")),
    *("RecordedRequest.listener", "RecordedRequest.chain", "TapResult.gap", "TapRequest.exact", "TapQuery.exact"),
    "RecordedRequest.is_marked",
)
_CODECS: Final = Codecs(FIRST_FORMAT, gates=(Gate("", FIRST_FORMAT, *_NEW_PARTS, protects=False),))


def write_for_any_release(message: object) -> bytes:
    """A query or a result as JSON, for a proxy or a control plane.

    COMPAT(0.9.0): its programs refuse a message with an unknown field, unless the field is marked as optional.
    """
    return json.dumps(_CODECS.of(type(message)).write(message), separators=(",", ":")).encode("ascii")
