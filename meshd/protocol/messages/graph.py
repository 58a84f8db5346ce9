"""The reports from which the control plane makes the service graph: the calls that each proxy has counted. Pure values.

The control plane computes the service graph (``operator.py``) from these reports.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Any, Final

import attrs

from meshd.errors import ConfigError
from meshd.protocol.messages.outcomes import OUTCOMES
from meshd.protocol.messages.validators import (
    Check,
    list_of_at_most,
    one_of,
    require,
)

SIGNALS_HEADER = b"meshd-signals"
"""The seconds between two reports, on every response to a registration. Without the header, the control plane accepts no
reports."""

CALLS_HEADER = b"meshd-calls"
"""The names that reports about kinds of calls must contain (``calls.py``), on every response to a registration.
Without the header, the control plane accepts no such reports. Proxies that can send them have it on their registrations."""

DURATION_BUCKETS: Final = (
    0.5,
    1.0, 1.25, 1.6, 2.0, 2.5, 3.15, 4.0, 5.0, 6.3, 8.0,
    10.0, 12.5, 16.0, 20.0, 25.0, 31.5, 40.0, 50.0, 63.0, 80.0,
    100.0, 125.0, 160.0, 200.0, 250.0, 315.0, 400.0, 500.0, 630.0, 800.0,
    1_000.0, 1_250.0, 1_600.0, 2_000.0, 2_500.0, 3_150.0, 4_000.0, 5_000.0, 6_300.0, 8_000.0,
    10_000.0, 16_000.0, 30_000.0, 60_000.0, 300_000.0, 600_000.0, 1_800_000.0, 3_600_000.0,
)  # fmt: skip
"""The upper bounds in milliseconds for the durations: those of Istio's metrics, with more values between them. From 1 ms
to 10 s, the error of a quantile is at most a quarter. Source: ISO 3, series R 10."""
BOUNDS: Final = (*DURATION_BUCKETS, 2 * DURATION_BUCKETS[-1])
"""The same, with a last value that stands for all longer durations."""

SERVER = "server"
"""The reporter received the request."""
CLIENT = "client"
"""The reporter sent the request, and it reached the other side."""
LOST = "lost"
"""The request did not leave the reporter: no healthy endpoint, a refused connection, a policy, or an injected fault."""
HELD = "held"
"""The same as ``CLIENT``, but the reporter's proxy injected a delay, which the other side cannot see."""
NOT_SENT: Final = frozenset(("UH", "UF", "UO", "NR", "NC", "RL", "RLSE", "UAEX", "FI", "OM", "DF"))
"""The response flags of requests that the caller's proxy did not send."""
WITHOUT_RESPONSE: Final = frozenset(("UH", "UF", "UO", "UT", "UR", "UC", "DC", "SI", "DF"))
"""The response flags that a call can get from an outage of the caller's own network."""
BLOCKED_PREFIX: Final = "blocked: "
NO_ROUTE_PREFIX: Final = "no route: "
"""These stand before the host of calls that the reporter had no way to send."""
WAYS: Final = (SERVER, CLIENT, LOST, HELD)
PROTOCOLS: Final = ("http", "grpc", "tcp")

MAX_REASONS: Final = 16
"""The most frequent reasons that a row has."""
MAX_REPORT_ROWS = 512
"""The maximum number of rows in one report; a proxy with more rows sends several reports."""
MAX_NAME_LENGTH = 253
"""The maximum number of characters in a name."""


def upper_bound(milliseconds: float) -> float:
    """The value of ``BOUNDS`` for a duration."""
    return BOUNDS[bisect_left(DURATION_BUCKETS, milliseconds)]


def printable(max_length: int) -> Check:
    """A validator for texts with at most this number of characters."""
    return require(
        lambda text: len(text) <= max_length and text.isprintable(),
        lambda text: f"expected at most {max_length} printable characters, found {text[:80]!r}",
    )


def check_count(_: Any, attribute: attrs.Attribute[Any], value: int) -> None:
    """A validator for numbers of requests."""
    if not 0 <= value < 2**53:
        raise ConfigError(f"expected a number that is not negative, found {value}", path=attribute.name)


def check_durations(times: tuple[float, ...], counts: tuple[int, ...]) -> None:
    """Check the upper bounds of durations, and the number of requests for each of them.

    Raises:
        ConfigError: They do not fit together, or there are too many.
    """
    if len(times) != len(counts) or len(counts) > len(BOUNDS):
        raise ConfigError(f"expected one number for each of times, at most {len(BOUNDS)}", path="counts")
    if counts and not 0 <= min(counts) <= max(counts) < 2**53:
        raise ConfigError("expected counts", path="counts")


_name = printable(MAX_NAME_LENGTH)


@attrs.frozen
class TrafficRow:
    """The requests between the reporter and one other workload since the last report.

    The certificate identifies the reporter. "" stands for unknown properties of the other workload.
    """

    way: str = attrs.field(validator=one_of(*WAYS))
    protocol: str = attrs.field(validator=one_of(*PROTOCOLS))
    workload: str = attrs.field(default="", validator=_name)
    namespace: str = attrs.field(default="", validator=_name)
    version: str = attrs.field(default="", validator=_name)
    service: str = attrs.field(default="", validator=_name)
    """The host of the called service."""
    secure: bool = False
    """Whether the connection used mutual TLS."""
    requests: int = attrs.field(default=0, validator=check_count)
    """The number of requests; for ``tcp``, the number of new connections."""
    errors: int = attrs.field(default=0, validator=check_count)
    """The number of failed ones."""
    bytes: int = attrs.field(default=0, validator=check_count)
    """The size of all bodies in both directions."""
    times: tuple[float, ...] = ()
    """The upper bounds of the durations in milliseconds; for ``tcp``, of the waits for the server."""
    counts: tuple[int, ...] = ()
    """The number of requests for each of ``times``."""
    refused: int = attrs.field(default=0, validator=check_count)
    """The number of refused requests: no permission, no valid token, or a limit. They are not part of ``errors``."""
    tls: int = attrs.field(default=0, validator=check_count)
    """The number of requests with TLS other than the mesh's mutual TLS."""
    client_tls: int = attrs.field(default=0, validator=check_count)
    """At a gateway, the number of requests that its clients sent with TLS."""
    client_plaintext: int = attrs.field(default=0, validator=check_count)
    """At a gateway, the number of plaintext requests that it forwarded."""
    rejected: int = attrs.field(default=0, validator=check_count)
    """The number of requests with another 4xx status than those of ``refused``, or its gRPC equivalent."""
    redirected: int = attrs.field(default=0, validator=check_count)
    reasons: tuple[tuple[str, int], ...] = ()
    """Reasons of ``reasons.py``, each with its number of calls."""
    retries: int = 0
    open: int = 0
    """The TCP connections that are open now."""
    waiting: int = 0
    """Those of them whose client has waited for the server for some seconds, or the requests that hang now."""

    def __attrs_post_init__(self) -> None:
        check_durations(self.times, self.counts)
        # Most rows have none of these, and a control plane reads hundreds of rows a second.
        if self.reasons or self.retries or self.open or self.waiting:
            numbers = (self.retries, self.open, self.waiting, *(count for _, count in self.reasons))
            if len(self.reasons) > MAX_REASONS or not 0 <= min(numbers) <= max(numbers) < 2**53:
                raise ConfigError(f"expected at most {MAX_REASONS} reasons, and no negative number")


@attrs.frozen
class OutcomeRow:
    """The calls that the reporter has sent to one version of a service, with one outcome (``outcomes.py``)."""

    service: str = attrs.field(validator=_name)
    version: str = attrs.field(validator=_name)
    route: str = attrs.field(validator=_name)
    """Such as ``GET /orders/*`` or ``TCP 5432``."""
    outcome: str = attrs.field(validator=one_of(*OUTCOMES))
    count: int = attrs.field(validator=check_count)
    times: tuple[float, ...] = ()
    counts: tuple[int, ...] = ()
    """As in ``TrafficRow``, but only for requests with a good outcome, and in such a row for those that were given up."""

    def __attrs_post_init__(self) -> None:
        check_durations(self.times, self.counts)


@attrs.frozen
class Starts:
    """How often the reporter has seen its instance start: with the proxy itself, or with its application alone."""

    process: int
    """A random number that differs after each start of the proxy."""
    count: int = attrs.field(validator=check_count)
    seconds: int = attrs.field(validator=check_count)
    """The time since the last of them."""
    runs_application: bool = False
    """Whether the application is the proxy's child (``meshd run``). Its later starts are then reloads."""
    exit_code: int = attrs.field(default=0, validator=check_count)
    """In the last report of such a proxy: the code with which the application has failed."""


@attrs.frozen
class Signals:
    """``POST /v1/signals``: all requests of a proxy since its last report, or a part of them."""

    seconds: float
    """The seconds since the last report."""
    seen: tuple[TrafficRow, ...] = attrs.field(validator=list_of_at_most(MAX_REPORT_ROWS, "rows"))
    outcomes: tuple[OutcomeRow, ...] = attrs.field(default=(), validator=list_of_at_most(MAX_REPORT_ROWS, "rows"))
    has_outcomes: bool = False
    """Whether the proxy also reports these requests as ``outcomes``, if their service has a release."""
    starts: Starts | None = None

    def __attrs_post_init__(self) -> None:
        if not 0 <= self.seconds < 1e9:
            raise ConfigError("expected the length of the period in seconds", path="seconds")
