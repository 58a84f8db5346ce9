"""The kinds of calls that the mesh records, and how often each one happened. Pure values.

A kind contains everything that the rules of the mesh can compare, but no body, no query string and no secret. Variable
parts of its path are folded (``telemetry/calls/paths.py``).
"""

from __future__ import annotations

from typing import Any, Final

import attrs

from meshd.errors import ConfigError
from meshd.protocol.messages.graph import check_count, check_durations, printable
from meshd.protocol.messages.validators import list_of_at_most

MAX_TEXT_LENGTH: Final = 512
"""The maximum number of characters in a text."""
MAX_VALUES: Final = 32
"""The maximum number of headers, and of claims, in a kind."""
MAX_SECRET_NAMES: Final = 64
"""The names share a header of each response to a poll."""
ANY_PATH: Final = "*"
"""The path of calls whose paths are not recorded separately, because there are too many."""

Pairs = tuple[tuple[str, str], ...]


_text = printable(MAX_TEXT_LENGTH)


def _pairs(_: Any, attribute: attrs.Attribute[Any], value: Pairs) -> None:
    if len(value) > MAX_VALUES:
        raise ConfigError(f"expected at most {MAX_VALUES} values, found {len(value)}", path=attribute.name)
    for pair in value:
        for text in pair:
            _text(_, attribute, text)


@attrs.frozen
class CallKind:
    """Requests or TCP connections that all rules of the mesh treat in the same way."""

    service: str = attrs.field(validator=_text)
    """The host of the called service, such as ``reviews.default.svc.cluster.local``."""
    port: int = attrs.field(validator=check_count)
    """The port of the service."""
    caller: str = attrs.field(default="", validator=_text)
    """The identity of the caller without ``spiffe://``; "" if it did not prove one."""
    method: str = attrs.field(default="", validator=_text)
    """"" for a TCP connection."""
    path: str = attrs.field(default="", validator=_text)
    """The folded path, such as ``/orders/*``, or ``ANY_PATH``."""
    host: str = attrs.field(default="", validator=_text)
    """The host that the caller used, if it is not a name of the service."""
    gateway: str = attrs.field(default="", validator=_text)
    """The gateway that received the request from outside the mesh, as ``namespace/name``."""
    headers: Pairs = attrs.field(default=(), validator=_pairs)
    """The headers that the rules of the mesh compare. An empty value means that the request did not have the header."""
    claims: Pairs = attrs.field(default=(), validator=_pairs)
    """The same for the claims of the caller's token."""
    status: int = attrs.field(default=0, validator=check_count)
    """The status of the response; 0 for a TCP connection."""
    refused: bool = False
    """Whether a policy of the mesh refused the call."""


@attrs.frozen
class RecordedCalls:
    """One kind of call, and the calls of this kind."""

    kind: CallKind
    count: int = attrs.field(validator=check_count)
    first: float = 0.0
    """The time of the first call, in seconds since the epoch."""
    last: float = 0.0
    times: tuple[float, ...] = ()
    """The upper bounds of the durations in milliseconds, from ``BOUNDS``."""
    counts: tuple[int, ...] = ()
    """The number of calls for each of ``times``."""
    example: str = attrs.field(default="", validator=_text)
    """The ID of one of the requests, for `meshd why`."""
    version: str = ""
    outcome: str = ""
    """Set only inside a proxy, for calls that it sends as an ``OutcomeRow``. The path of their kind is the route."""
    has_streams: bool = False
    """Whether some are still open as a WebSocket, an event stream or a gRPC stream."""

    def __attrs_post_init__(self) -> None:
        check_durations(self.times, self.counts)


MAX_REPORTED_KINDS: Final = 256
"""The maximum number of kinds in one report."""


@attrs.frozen
class ComparedNames:
    """The headers and claims that the rules of the mesh compare. The value of ``CALLS_HEADER``."""

    headers: tuple[str, ...] = ()
    claims: tuple[str, ...] = ()
    secrets: tuple[str, ...] = ()
    """Headers and parameters that are secret only because of a policy. It may be the policy of another proxy."""


@attrs.frozen
class CallReport:
    """``POST /v1/calls``: the calls that a proxy has seen since its last report, or a part of them."""

    calls: tuple[RecordedCalls, ...] = attrs.field(validator=list_of_at_most(MAX_REPORTED_KINDS, "kinds"))


@attrs.frozen
class RecordedCallsResponse:
    """``GET /v1/calls``: the recorded calls."""

    lines: tuple[str, ...] = ()
    """The lines of a record file (``telemetry/calls/file.py``), one for each kind."""
    left_out: int = 0
    """The number of kinds that were removed because the record was full."""
