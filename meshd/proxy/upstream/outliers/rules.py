"""Decides when outlier detection ejects an endpoint, and when the endpoint returns. Pure.

::

    in use ── consecutive errors ──> ejected ── end of an interval after its time ──> in use
      └── too many hosts are ejected: its count begins again

The first ejection lasts for the base time. Each further one lasts longer by the base time, up to five minutes. Each
interval without an ejection makes the next one shorter again by one step.

Source: Envoy's ``outlier_detection_impl.cc`` as Istio configures it: only consecutive errors eject hosts, never
success rates or failure percentages.
"""

from __future__ import annotations

from collections.abc import Callable
from math import ceil, floor
from typing import Final

from meshd.protocol.snapshot.cluster import OutlierDetection
from meshd.proxy.upstream.endpoint import GRPC_SERVER_ERRORS, ConsecutiveErrors, Ejection, NoResponse, Outcomes

MAX_EJECTION_TIME: Final = 300.0
"""Maximum seconds of an ejection, unless the base time is longer (Envoy's ``max_ejection_time``)."""
GATEWAY_ERRORS: Final = frozenset((502, 503, 504))


class Record(Outcomes):
    """Counts the results of a host's attempts, and its consecutive errors. Created by ``Detector.add``."""

    __slots__ = (
        "_codes",
        "_failed",
        "_on_errors",
        "_settings",
        "_streams",
        "_success_below",
        "ejection",
        "errors",
        "gateway_errors",
        "local",
        "times",
    )

    def __init__(
        self, before: Outcomes, settings: OutlierDetection, on_errors: Callable[[Record, ConsecutiveErrors], None]
    ) -> None:
        """``before``: the numbers so far; ``on_errors`` is called when there are enough consecutive errors."""
        super().__init__(before)
        self._settings = settings
        self._codes = frozenset(settings.error_codes)
        self._success_below = 0 if self._codes else 500
        """Responses with a lower status need no further check."""
        self._on_errors = on_errors
        self._failed = False
        self.errors = 0
        self.gateway_errors = 0
        self.local = 0
        """The count of errors that this proxy detected, such as failed connections. They can be counted separately."""
        self._streams = self.requests
        """The value of ``requests`` when ``local`` was last used. The count begins again with every successful stream."""
        self.times = 0
        self.ejection: Ejection | None = None

    def plain(self) -> Outcomes:
        """The numbers for a host that is no longer monitored."""
        return Outcomes(self)

    def reset(self) -> None:
        """Forget all errors."""
        self.errors = self.gateway_errors = self.local = 0
        self._failed = False

    def answered(self, status: int, grpc_status: int | None = None) -> None:
        if status < self._success_below and not grpc_status:
            # This code runs for almost every response, so it must be fast.
            self.successes += 1
            if self._failed:
                self.reset()
            return
        super().answered(status, grpc_status)
        self._count_head(status, grpc_status)

    def begun(self, status: int) -> None:
        """Count the head of a call. A gRPC status in trailers is ignored, as in Envoy."""
        self._count_head(status, 0)

    def silent(self, reason: NoResponse) -> None:
        super().silent(reason)
        self._count_missing(504 if reason is NoResponse.TIMEOUT else 503)

    def aborted(self) -> None:
        """The host aborted a response that had begun. The failure was counted at that time."""
        self._count_missing(503)

    def opened(self) -> None:
        super().opened()
        self._streams += 1
        self.reset()

    def refused(self) -> None:
        super().refused()
        self._streams += 1
        self._count_missing(503)

    def _count_head(self, status: int, grpc_status: int | None) -> None:
        """Count a response head. Status codes of HTTP are errors; for gRPC calls it is the gRPC status (Envoy)."""
        if not self._codes or grpc_status is not None:
            self._count_status(GRPC_SERVER_ERRORS.get(grpc_status or 0, status))
        elif status in self._codes:
            self._count_status(max(500, status))
        else:
            self.reset()

    def _count_status(self, status: int) -> None:
        """Count a response by its status or the equivalent of a gRPC status."""
        if not 500 <= status < 600:
            self.reset()
            return
        self._failed = True
        settings = self._settings
        if status in GATEWAY_ERRORS:
            self.gateway_errors += 1
            if self.gateway_errors == settings.consecutive_gateway_errors:
                self.gateway_errors = 0
                self._on_errors(self, ConsecutiveErrors.GATEWAY)
        else:
            self.gateway_errors = 0
        self.errors += 1
        if self.errors == settings.consecutive_5xx:
            self.errors = 0
            self._on_errors(self, ConsecutiveErrors.SERVER)

    def _count_missing(self, status: int) -> None:
        """Count a missing or incomplete response; ``status`` is the equivalent HTTP status."""
        limit = self._settings.consecutive_local_errors
        if not limit:
            self._count_status(status)
            return
        self._failed = True
        if self.requests != self._streams:
            self._streams = self.requests
            self.local = 0
        self.local += 1
        if self.local == limit:
            self.local = 0
            self._on_errors(self, ConsecutiveErrors.LOCAL)


class Detector:
    """Ejects the hosts of one cluster.

    The owner calls ``eject`` when there are enough consecutive errors, and ``check`` at the time ``due``.
    """

    __slots__ = ("_max_ejection_time", "_now", "_records", "_started", "ejected", "settings")

    def __init__(self, settings: OutlierDetection, now: Callable[[], float]) -> None:
        self.settings = settings
        self._now = now
        self._max_ejection_time = max(MAX_EJECTION_TIME, settings.base_ejection_time)
        self._started = now()
        self._records: set[Record] = set()
        self.ejected: set[Record] = set()

    def add(self, before: Outcomes, on_errors: Callable[[Record, ConsecutiveErrors], None]) -> Record:
        """Monitor a host. The arguments are those of ``Record``."""
        record = Record(before, self.settings, on_errors)
        self._records.add(record)
        return record

    def forget(self, record: Record) -> None:
        """A host was removed."""
        self._records.discard(record)
        self.ejected.discard(record)

    def eject(self, record: Record, errors: ConsecutiveErrors) -> bool | None:
        """Eject a host with enough consecutive errors.

        Returns:
            Whether the host is ejected. False when the cluster would lose too many hosts. None when there is nothing
            to do: the host is already ejected, or was removed.
        """
        if record.ejection is not None or record not in self._records:
            return None
        settings = self.settings
        if 100 * (len(self.ejected) + 1) > settings.max_ejection_percent * len(self._records):
            return False
        base = settings.base_ejection_time
        if record.times * base < self._max_ejection_time + base:
            record.times += 1
        ends = self._now() + min(record.times * base, self._max_ejection_time)
        record.ejection = Ejection(errors, _error_threshold(errors, settings), self._interval_end(ceil, ends))
        self.ejected.add(record)
        return True

    def check(self) -> list[Record]:
        """An interval has ended: return the hosts that may get requests again."""
        now = self._now()
        returned = []
        for record in self._records:
            if record.ejection is None:
                record.times = max(0, record.times - 1)
            elif record.ejection.until <= now:
                record.ejection = None
                record.reset()
                returned.append(record)
        self.ejected.difference_update(returned)
        return returned

    def due(self) -> float | None:
        """The time for the next call of ``check``. None when no host was ejected recently."""
        if not any(record.times for record in self._records):
            return None
        # Slightly more than an interval. Otherwise rounding could return the interval that has just ended, again and
        # again.
        return self._interval_end(floor, self._now() + 1.001 * self.settings.interval)

    def _interval_end(self, to_integer: Callable[[float], int], time: float) -> float:
        """The end of the interval at a time. Intervals are counted from the creation of the cluster."""
        interval = self.settings.interval
        return self._started + to_integer((time - self._started) / interval) * interval


def _error_threshold(errors: ConsecutiveErrors, settings: OutlierDetection) -> int:
    match errors:
        case ConsecutiveErrors.SERVER:
            return settings.consecutive_5xx
        case ConsecutiveErrors.GATEWAY:
            return settings.consecutive_gateway_errors
        case ConsecutiveErrors.LOCAL:
            return settings.consecutive_local_errors
