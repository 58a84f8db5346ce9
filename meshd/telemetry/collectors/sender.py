"""Sends spans and access logs to collectors in batches from a bounded queue.

If a collector does not respond or reports a temporary error, the batch is sent again for up to a minute, which is
longer than a restart. New data waits in the meantime. When a collector fails for longer, rejects data or is too slow,
data is lost. The losses are counted, and logged once a minute. Requests never wait for a collector.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import Final

import attrs
import trio

from meshd.net.backoff import Backoff
from meshd.net.owners import Owner, report_bug
from meshd.request.exchange import Exchange, Subrequest, SubrequestResult
from meshd.telemetry.collectors.otlp import count_rejected, pause_before_retry
from meshd.telemetry.metrics.prometheus import Registry
from meshd.units import MIB

_log = logging.getLogger(__name__)

MAX_QUEUE_SIZE: Final = 4 * MIB
"""Maximum bytes that are waiting or being sent. A typical span has 1 KB, a log entry half of that."""
MAX_BATCH_ITEMS: Final = 512
"""Maximum number of spans or logs in one batch. Source: OpenTelemetry's batch processors."""
MAX_BATCH_SIZE: Final = MIB
"""Maximum bytes of a batch, because gRPC servers accept no message above 4 MiB. A single item may be longer."""
MAX_BATCH_DELAY: Final = 1.0
"""Maximum seconds that an item waits for others."""
RETRY_PERIOD: Final = 60.0
"""Seconds after the first failure during which failed batches are sent again. Then each batch has one attempt, until the
collector works again."""
RETRY_BACKOFF: Final = Backoff(first=0.5, maximum=5.0)
"""The pauses between the attempts, unless the collector demands longer ones."""
MAX_RETRY_AFTER: Final = 300.0
"""The longest pause in seconds that a collector can demand."""
LOG_INTERVAL: Final = 60.0
"""Minimum seconds between two log messages."""
ENCODE_BATCH: Final = 32
"""Number of exchanges that are encoded together, which costs less than encoding each one between requests (as in
``telemetry/logs/writer.py``)."""


@attrs.frozen
class Signal:
    """The kind of the sent data."""

    name: str
    """The plural, for messages."""
    metric: str
    help: str
    """The help text of the metric."""
    max_items: int
    """Maximum number of waiting items."""


SPANS: Final = Signal("spans", "meshd_spans_total", "Spans for trace collectors, by result: sent or lost.", 2048)
"""Source of this limit: OpenTelemetry's batch span processor."""
LOGS: Final = Signal(
    "logs", "meshd_collected_logs_total", "Access log entries for collectors, by result: sent or lost.", 8192
)

Encode = Callable[[Exchange, float, float], bytes | list[bytes]]
"""Encodes a finished exchange as one or several items. The numbers are trio's time and the wall clock at its end."""


MakeRequest = Callable[[Sequence[bytes]], Subrequest]
"""Creates the request with a batch, in the protocol of one collector."""


class Sender:
    """Sends data to one collector. It lasts longer than a configuration. Its task runs only while there is data.

    Args:
        make_request: The protocol of the collector.
        provider: The name of the collector for metrics and the log.
        registry: Counts the results.
        signal: The kind of the data.
        otlp: Whether the responses are those of OTLP.
    """

    def __init__(
        self, make_request: MakeRequest, provider: str, registry: Registry, signal: Signal, *, otlp: bool
    ) -> None:
        self._make_request = make_request
        self._otlp = otlp
        self._provider = provider
        self._signal = signal
        outcomes = registry.counter(signal.metric, signal.help, ("provider", "outcome"))
        self._sent, self._lost = outcomes.labels(provider, "sent"), outcomes.labels(provider, "lost")
        self._unencoded: list[tuple[Encode, Exchange, float, float]] = []
        self._waiting: list[bytes] = []
        self._bytes = 0
        self._latest: Exchange | None = None
        self._send_now = trio.Event()
        self._running = self._sending = self._finishing = False
        self._ended = trio.Event()
        self._unlogged, self._drop_reason, self._next_log = 0, "", 0.0
        self._failing_since: float | None = None
        self._failures = 0
        self._not_before = 0.0
        """The earliest time of the next request to a failing collector."""

    def add_later(self, encode: Encode, exchange: Exchange, now: float, wall: float) -> None:
        """Send the result of ``encode`` for a finished exchange. It is encoded soon, together with others."""
        unencoded = self._unencoded
        unencoded.append((encode, exchange, now, wall))
        if not self._running:
            self._start(exchange)
        elif len(unencoded) >= ENCODE_BATCH:
            if self._sending:
                # The task is busy, and unencoded exchanges need more memory than their encoded form.
                self._encode()
            else:
                self._send_now.set()

    def _encode(self) -> None:
        unencoded, self._unencoded = self._unencoded, []
        for encode, exchange, now, wall in unencoded:
            try:
                encoded = encode(exchange, now, wall)
            except Exception as error:  # noqa: BLE001 - a bug loses only the items of one exchange
                self._lose_by_bug(error, 1)
            else:
                for each in [encoded] if isinstance(encoded, bytes) else encoded:
                    self.add(each, exchange)

    def add(self, encoded: bytes, exchange: Exchange) -> None:
        """Send an item soon. ``exchange``: the exchange that it describes, whose proxy sends the item."""
        if len(self._waiting) >= self._signal.max_items or self._bytes + len(encoded) > MAX_QUEUE_SIZE:
            self._record_loss(1, "the collector is slower than the incoming data")
            return
        self._waiting.append(encoded)
        self._bytes += len(encoded)
        self._latest = exchange
        if not self._running:
            self._start(exchange)
        elif len(self._waiting) >= MAX_BATCH_ITEMS:
            self._send_now.set()

    async def finish(self) -> None:
        """The proxy is ending: send everything immediately. Returns when all data is sent or lost."""
        self._finishing = True
        while self._running:
            self._send_now.set()
            await self._ended.wait()

    def _start(self, exchange: Exchange) -> None:
        self._running, self._ended = True, trio.Event()
        exchange.start_task(self._run)

    async def _run(self) -> None:
        try:
            while self._unencoded or self._waiting:
                with trio.move_on_after(MAX_BATCH_DELAY):
                    while len(self._waiting) < MAX_BATCH_ITEMS and not self._finishing:
                        self._send_now = trio.Event()
                        await self._send_now.wait()
                        self._encode()
                self._encode()
                if self._waiting:
                    await self._send()
                self._log_losses()
        finally:
            self._running = False
            self._latest = None
            self._ended.set()

    def _take(self) -> tuple[list[bytes], int]:
        """The next batch, and its size in bytes."""
        count = size = 0
        for encoded in self._waiting[:MAX_BATCH_ITEMS]:
            if count and size + len(encoded) > MAX_BATCH_SIZE:
                break
            count += 1
            size += len(encoded)
        batch, self._waiting = self._waiting[:count], self._waiting[count:]
        return batch, size

    async def _send(self) -> None:
        batch, size = self._take()
        self._sending = True
        try:
            subrequest = self._make_request(batch)
            result = await self._send_with_retries(subrequest)
            lost, reason = count_rejected(result, len(batch), grpc=subrequest.grpc, otlp=self._otlp)
        except Exception as error:  # noqa: BLE001 - a bug loses only this batch
            self._lose_by_bug(error, len(batch))
            return
        finally:
            self._sending = False
            self._bytes -= size
        self._sent.inc(len(batch) - lost)
        if lost:
            self._record_loss(lost, reason)

    async def _send_with_retries(self, subrequest: Subrequest) -> SubrequestResult:
        """Send a batch, and repeat it after temporary errors. Return the last response."""
        while True:
            await self._wait_until(self._not_before)
            is_last_attempt = self._finishing
            exchange = self._latest
            assert exchange is not None
            # OTLP prefers a duplicate to a lost batch.
            result = await exchange.send_subrequest(attrs.evolve(subrequest, optional=True, idempotent=True))
            pause = pause_before_retry(result, grpc=subrequest.grpc)
            if pause is None:
                self._failing_since, self._failures = None, 0
                return result
            now = trio.current_time()
            if self._failing_since is None:
                self._failing_since = now
                _, reason = count_rejected(result, 1, grpc=subrequest.grpc, otlp=False)
                fields = {"provider": self._provider, "reason": reason}
                _log.warning(
                    "a collector does not accept %s; the proxy retries for a minute", self._signal.name, extra=fields
                )
            self._failures += 1
            has_expired = now - self._failing_since >= RETRY_PERIOD
            # The fraction of the clock is different in each proxy, so they do not return at the same time.
            backoff_delay = 0.0 if has_expired else RETRY_BACKOFF.after(self._failures, now % 1)
            self._not_before = now + max(backoff_delay, min(pause, MAX_RETRY_AFTER))
            if has_expired or is_last_attempt:
                return result

    async def _wait_until(self, time: float) -> None:
        """Wait, but not while the proxy is ending."""
        with trio.move_on_at(time):
            while not self._finishing and trio.current_time() < time:
                self._send_now = trio.Event()
                await self._send_now.wait()

    def _lose_by_bug(self, error: Exception, count: int) -> None:
        report_bug(error, Owner.JOB, f"{self._signal.name} for {self._provider}")
        self._record_loss(count, "a bug in meshd")

    def _record_loss(self, count: int, reason: str) -> None:
        self._lost.inc(count)
        self._unlogged += count
        self._drop_reason = reason

    def _log_losses(self) -> None:
        now = trio.current_time()
        if not self._unlogged or now < self._next_log:
            return
        self._next_log = now + LOG_INTERVAL
        fields = {"provider": self._provider, self._signal.name: self._unlogged, "reason": self._drop_reason}
        self._unlogged = 0
        _log.warning("%s were lost, because their collector did not accept them", self._signal.name, extra=fields)
