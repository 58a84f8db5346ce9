"""The access logs of a test's proxies, as values."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import attrs
import trio

from meshd.caches import put_newest
from meshd.net.address import Address
from meshd.request.exchange import Exchange
from meshd.telemetry.observers import Observer

MAX_RECORDS = 10_000
MIRROR_HEADER = "x-envoy-internal"
"""The header that distinguishes a mirrored copy from its request. Both have the same ``x-request-id``."""
DURATION_DECIMALS = 6
"""Decimal places of durations. Rounding removes the errors of float sums, so that tests can compare exactly."""


@attrs.frozen
class AccessRecord:
    """The data of a finished request in a proxy: its access log line, as values."""

    at: float
    """The start of the request, on trio's clock."""
    took: float
    direction: str
    """``outbound``, ``inbound`` or ``gateway``."""
    method: str
    path: str
    host: str
    status: int
    flags: tuple[str, ...]
    """Response flags: ``("UT",)``."""
    detail: str
    """Envoy's response code details: ``via_upstream``, ``route_not_found``, ``rbac_access_denied...``."""
    reason: str
    """The reason as text, for responses that meshd itself created."""
    attempts: int
    """The number of attempts."""
    cluster: str
    route: str
    virtual_host: str
    endpoint: str
    """``host:port`` of the last endpoint, "" when there was none."""
    principal: str
    """The caller's SPIFFE ID without ``spiffe://``, "" without mutual TLS."""
    mtls: bool
    """Whether the downstream connection used mutual TLS."""
    upstream_mtls: bool
    """Whether the upstream connection used mutual TLS."""
    request_id: str
    mirrored: bool = False
    """Whether the request is a copy for a route's ``mirrors``. The caller gets no response to it."""

    @classmethod
    def of(cls, exchange: Exchange, now: float) -> AccessRecord:
        """The record of a request that has just finished."""
        request, connection = exchange.request, exchange.connection
        return cls(
            at=exchange.started,
            took=round(now - exchange.started, DURATION_DECIMALS),
            direction=connection.direction.value,
            method=request.method.decode("latin-1"),
            path=(exchange.original_path or request.target).decode("latin-1"),
            host=request.authority.decode("latin-1"),
            status=exchange.status,
            flags=tuple(flag.value for flag in exchange.flags),
            detail=exchange.detail or ("via_upstream" if exchange.upstream_host and exchange.status else ""),
            reason=exchange.reason,
            attempts=exchange.attempts,
            cluster=exchange.cluster,
            route=exchange.route.name if exchange.route is not None else "",
            virtual_host=exchange.virtual_host,
            endpoint=exchange.upstream_host,
            principal=connection.principal,
            mtls=connection.mtls,
            upstream_mtls=exchange.upstream_mtls,
            request_id=exchange.request_id.decode("latin-1"),
            mirrored=MIRROR_HEADER.encode() in request.headers,
        )


class Records:
    """The records of one proxy, in the order in which the requests finished. It keeps the last 10,000."""

    def __init__(self, on_record: Callable[[AccessRecord], None] | None = None) -> None:
        """Start without any record.

        Args:
            on_record: Called with every new record.
        """
        self._on_record = on_record
        self._kept: deque[AccessRecord] = deque(maxlen=MAX_RECORDS)
        self._waiting: dict[Address, PendingRecord] = {}

    def observe(self, exchange: Exchange, now: float) -> None:
        """Add the record of a finished request."""
        record = AccessRecord.of(exchange, now)
        self._kept.append(record)
        if self._on_record is not None:
            self._on_record(record)
        expected = self._waiting.pop(exchange.connection.peer, None)
        if expected is not None:
            expected.record = record
            expected.recorded.set()

    @property
    def observer(self) -> Observer:
        """Adds the proxy's requests to these records, which remain when its configuration changes."""
        return Observer("records", lambda _context: self.observe, is_log=True)

    def expect(self, client: Address) -> PendingRecord:
        """Expect a record for the next request from this client address."""
        expected = self._waiting[client] = PendingRecord()
        return expected

    def forget(self, client: Address) -> None:
        """Stop expecting a record for this client address."""
        self._waiting.pop(client, None)

    @property
    def all(self) -> tuple[AccessRecord, ...]:
        """All records that are kept."""
        return tuple(self._kept)


@attrs.define(eq=False)
class PendingRecord:
    """The future record of a request. Created by ``Records.expect``."""

    recorded: trio.Event = attrs.field(factory=trio.Event)
    record: AccessRecord | None = None


class Journal:
    """The workloads that each request reached, by its ``x-request-id``. It keeps the last 10,000 requests."""

    def __init__(self) -> None:
        self._arrivals: dict[str, list[tuple[float, str]]] = {}

    def arrived(self, request_id: str, time: float, workload: str) -> None:
        """Add a workload that received the request."""
        if request_id:
            arrivals = self._arrivals.get(request_id) or put_newest(self._arrivals, request_id, [], MAX_RECORDS)
            arrivals.append((time, workload))

    def hosts(self, request_id: str) -> tuple[str, ...]:
        """The workloads that received the request, ordered by time."""
        arrivals = self._arrivals.get(request_id, ())
        return tuple(workload for _, workload in sorted(arrivals, key=lambda arrival: arrival[0]))
