"""Sends reports about finished requests in batches to external Mixer adapters and to Fluentd.

No request waits for a report. Reports that cannot be sent in time are dropped and counted.

Sources: ``src/istio/mixerclient/report_batch.cc`` of Istio 1.4's proxy, and ``mixer/adapter/fluentd`` of Istio 1.4.
"""

from __future__ import annotations

import logging
from base64 import b64decode
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import count
from typing import Any, Final

import attrs
import trio

from meshd.features.mixer.filters.attributes import FinishedRequestAttributes
from meshd.features.mixer.filters.grpc import (
    ADAPTER_FAILED,
    CONFIG,
    DEDUPLICATION,
    INSTANCE,
    counters_of,
    make_adapter_request,
)
from meshd.features.mixer.language.compiler import Expression, compile_expression
from meshd.features.mixer.language.msgpack import pack
from meshd.features.mixer.language.protobuf import write_message
from meshd.features.mixer.language.values import ValueType, as_json
from meshd.masking import mask_data
from meshd.net.grpc.wire import CallFailed
from meshd.net.http.headers import RequestHead
from meshd.net.protobuf import field
from meshd.policy.grpc import response_message
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.mixer_reports import MixerRecord, MixerTold
from meshd.request.exchange import Exchange, Subrequest
from meshd.telemetry.observers import ObserverContext
from meshd.units import MIB, SECONDS

LOG_INTERVAL: Final = 60 * SECONDS
"""The minimum time between two log lines about one adapter."""

# The admin page `/logging` finds the loggers of filters by this prefix.
_log = logging.getLogger("meshd.policy.mixer.sender")

Deliver = Callable[[Exchange, Sequence[bytes]], Awaitable[str]]
"""Sends instances through an exchange; returns the reason of a failure, or ""."""


@attrs.frozen
class ReportBatchLimits:
    """The limits for waiting reports. The size and time of a batch are those of Istio 1.4."""

    interval: float = 1 * SECONDS
    batch_size: int = 100
    """The number of instances that are sent without waiting; also the maximum in one batch."""
    held: int = 1000
    """The maximum number of waiting instances."""
    size: int = 1 * MIB
    """The maximum size of the waiting instances in bytes."""


class Batches:
    """The waiting reports of one rule for one adapter. They continue to exist when the configuration changes."""

    def __init__(
        self, names: tuple[str, str, str], limits: ReportBatchLimits, deliver: Deliver, context: ObserverContext
    ) -> None:
        """``names``: the rule, the handler, and the address of the adapter."""
        rule, handler, _ = self._names = names
        self._limits = limits
        self._deliver = deliver
        self._answered, self._failed = counters_of(context.registry, rule, handler)
        self._dropped = context.registry.counter(
            "meshd_mixer_reports_dropped_total",
            "Reports that were dropped because an external Mixer adapter did not accept them in time.",
            ("rule", "handler"),
        ).labels(rule.removeprefix("rule "), handler)
        self._last_exchange: Exchange | None = None
        self._waiting: list[bytes] = []
        self._bytes = 0
        self._sending = False
        self._batch_full = trio.Event()
        self._next_log = 0.0

    def add(self, instance: bytes, exchange: Exchange) -> None:
        """Add an instance; ``exchange`` can be used to send it."""
        if len(self._waiting) >= self._limits.held or self._bytes + len(instance) > self._limits.size:
            self._dropped.inc()
            return
        # The latest exchange knows the clusters of the latest configuration.
        self._last_exchange = exchange
        self._waiting.append(instance)
        self._bytes += len(instance)
        if len(self._waiting) >= self._limits.batch_size:
            self._batch_full.set()
        if not self._sending:
            self._sending = True
            exchange.start_task(self._send)

    async def _send(self) -> None:
        batch_size = self._limits.batch_size
        try:
            while self._waiting:
                with trio.move_on_after(self._limits.interval):
                    await self._batch_full.wait()
                waiting, self._waiting, self._bytes, self._batch_full = self._waiting, [], 0, trio.Event()
                for first in range(0, len(waiting), batch_size):
                    await self._send_batch(waiting[first : first + batch_size])
        finally:
            self._sending, self._last_exchange = False, None

    async def _send_batch(self, instances: Sequence[bytes]) -> None:
        assert self._last_exchange is not None
        failure = await self._deliver(self._last_exchange, instances)
        if not failure:
            self._answered.inc()
            return
        self._failed.inc()
        self._dropped.inc(len(instances))
        now = trio.current_time()
        if now >= self._next_log:
            self._next_log = now + LOG_INTERVAL
            rule, handler, address = self._names
            fields = {"rule": rule.removeprefix("rule "), "handler": handler, "address": address, "error": failure}
            _log.warning(ADAPTER_FAILED, extra=fields)


def is_report(attributes: FinishedRequestAttributes) -> bool:
    """Tell whether this exchange was itself a report to an adapter on this workload. Such exchanges are not reported."""
    connection = attributes.exchange.connection
    return connection.direction is Direction.INBOUND and connection.destination_port in attributes.rules.adapter_ports


def make_batches(
    specification: MixerTold, rule: str, context: ObserverContext
) -> Callable[[FinishedRequestAttributes], None]:
    """Create the function that reports exchanges to an external adapter."""
    remote = specification.remote
    config = field(CONFIG, b64decode(remote.config)) if remote.config else b""
    numbers = count(int(context.wall_clock() * 1_000_000))

    async def deliver(exchange: Exchange, instances: Sequence[bytes]) -> str:
        message = b"".join(field(INSTANCE, each) for each in instances)
        number = field(DEDUPLICATION, b"%d" % next(numbers))
        try:
            subrequest = make_adapter_request(remote, message + config + number)
            response_message(await exchange.send_subrequest(attrs.evolve(subrequest, optional=True)))
        except CallFailed as error:
            return str(error)
        return ""

    make = partial(Batches, (rule, specification.handler, remote.host), ReportBatchLimits(), deliver, context)
    batches = context.kept.find(("mixer reports", rule, specification), make)
    values = tuple((name, compile_expression(text)) for name, text in specification.values)

    def report(attributes: FinishedRequestAttributes) -> None:
        if not is_report(attributes):
            fields = {name: each.evaluate(attributes) for name, each in values}
            batches.add(write_message(remote.parts, fields), attributes.exchange)

    return report


# The adapter ``fluentd``: log entries as records of Fluentd's forward protocol.


def make_records(
    record: MixerRecord, rule: str, context: ObserverContext
) -> Callable[[FinishedRequestAttributes], None]:
    """Create the function that sends records of exchanges to Fluentd."""

    async def deliver(exchange: Exchange, records: Sequence[bytes]) -> str:
        # Several messages after each other are a valid stream.
        head = RequestHead(b"", b"")
        result = await exchange.send_subrequest(
            Subrequest(record.cluster, head, b"".join(records), record.timeout, opaque=True, optional=True)
        )
        return result.failure

    limits = ReportBatchLimits(record.interval, record.held, record.held, record.batch)
    make = partial(Batches, (rule, record.handler, record.cluster.partition("||")[2]), limits, deliver, context)
    batches = context.kept.find(("mixer records", rule, record), make)
    severity, moment = (
        compile_expression(text or otherwise)
        for text, otherwise in ((record.severity, '""'), (record.timestamp, "context.time"))
    )
    variables = tuple((name, compile_expression(text)) for name, text in record.variables)

    def report(attributes: FinishedRequestAttributes) -> None:
        if is_report(attributes):
            return
        fields = mask_data({name: _field_value(each, attributes, record) for name, each in variables})
        fields["severity"] = severity.evaluate(attributes)
        tag = fields.pop("tag", None)
        if tag is not None:
            fields["name"] = record.instance
        seconds = int(moment.evaluate(attributes).timestamp())
        batches.add(pack([record.instance if tag is None else str(tag), seconds, fields]), attributes.exchange)

    return report


def _field_value(expression: Expression, attributes: FinishedRequestAttributes, record: MixerRecord) -> Any:
    value = expression.evaluate(attributes)
    if expression.type is ValueType.DURATION and record.milliseconds:
        return int(value * 1000)
    return as_json(expression.type, value)
