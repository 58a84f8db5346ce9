"""The messages with which operators read the last requests from the request recorders of the proxies. Pure.

An operator asks the control plane. It forwards the search to each proxy in the response to the proxy's poll, and the
proxy posts its records. Headers of requests never leave the proxy.

Operators have two kinds of searches. A ``RecallRequest`` searches for one request. A ``TapRequest`` selects requests
by filters, and is repeated while the operator watches. The proxies apply the filters. The control plane does not
wait for the proxies that it refuses because of their release.
"""

from __future__ import annotations

import re
from typing import Any, Final

import attrs

from meshd.errors import ConfigError
from meshd.protocol.messages.validators import (
    Check,
    between,
    require,
)

MAX_RECALL_RECORDS: Final = 50
"""The maximum number of records from one proxy."""
_ID: Final = re.compile(r"[\x21-\x7e]{4,128}")


_is_id = require(_ID.fullmatch, lambda _: "expected 4 to 128 characters of a request ID or trace ID")


@attrs.frozen
class RecallRequest:
    """An operator's search for one request."""

    id: str = attrs.field(validator=_is_id)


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
class FoundRequest:
    """A recorded request: the fields of ``telemetry/recorder/json.py`` without headers."""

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
    allowed_by: str = attrs.field(default="", kw_only=True)
    """The rule that allowed the request, such as ``AuthorizationPolicy default/reviews rule 0``; "" if none was
    necessary or known."""


@attrs.frozen
class SearchResult:
    """The response of a proxy to the search with this number."""

    number: int
    requests: tuple[FoundRequest, ...] = ()


@attrs.frozen
class ProxySearchResult:
    """A response with the name of its proxy."""

    name: str
    namespace: str
    kind: str
    requests: tuple[FoundRequest, ...]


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
    id: str = attrs.field(default="", validator=_text(128))
    """The beginning of the request ID or the trace ID."""
    status: str = attrs.field(default="", validator=_is_status)
    path: str = attrs.field(default="", converter=_percent_encoded, validator=_text(256))
    """The beginning of the path."""
    since: int = attrs.field(default=60, validator=between(0, MAX_TAP_PERIOD))
    """The length of the searched period in seconds."""
    limit: int = attrs.field(default=100, validator=between(1, MAX_TAP_REQUESTS))
    """The maximum number of requests; the newest ones are returned."""


@attrs.frozen
class TapQuery:
    """The search in the form for a proxy. ``since`` is in seconds before its arrival, so the clocks may differ."""

    number: int
    id: str
    status: str
    path: str
    since: float
    limit: int


@attrs.frozen
class TappedRequest(FoundRequest):
    """A request with its number, which distinguishes it from the others of the same proxy."""

    number: int
    """The number of the request since the start of the proxy; each worker counts separately."""
    worker: int
    """The worker; 0 if there is only one."""
    protocol: str
    bytes_received: int
    bytes_sent: int


@attrs.frozen
class TapResult:
    """The response of a proxy to the search with this number, newest requests first."""

    number: int
    requests: tuple[TappedRequest, ...] = ()
    more: bool = False
    """Whether there are older requests that match."""


@attrs.frozen
class ProxyTapResult:
    """A response with the name of its node in ``proxy-status`` and the name of its workload."""

    name: str
    workload: str
    namespace: str
    kind: str
    requests: tuple[TappedRequest, ...]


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
