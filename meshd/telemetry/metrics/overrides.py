"""Istio's metrics with the overrides of Telemetry resources: disabled metrics and changed labels. Pure.

Source: Istio's stats filter. A label whose expression has no value is ``unknown``.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby
from typing import Any, Final

import attrs

from meshd.caches import put_or_reset
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.root import Measures, Tag
from meshd.request.exchange import Exchange, is_probe
from meshd.telemetry.attributes import FinishedExchange, vocabulary
from meshd.telemetry.cel.compiler import NoValue, Run, Vocabulary, as_text, compile_cel
from meshd.telemetry.cel.parser import CelError
from meshd.telemetry.metrics.labels import UNKNOWN
from meshd.telemetry.metrics.prometheus import Counter, Family, Histogram, SeriesCaches
from meshd.telemetry.metrics.replies import ReplyMetrics
from meshd.telemetry.metrics.transport import transport_counters, transport_family
from meshd.telemetry.observers import ObserverContext, Read, Reader, is_server_side

MAX_CACHED_SERIES: Final = 4096
"""Maximum number of remembered combinations of labels for each side and snapshot."""
MAX_LABEL_LENGTH: Final = 256
"""Maximum characters of a label from an expression, because clients may choose the value, and there are thousands of
series."""
_NOT_IN_NAMES: Final = re.compile(r"[^a-zA-Z0-9_]")


def label_name(tag: str) -> str:
    """The label name for a tag.

    Histograms need ``le`` themselves, and Prometheus reserves names with two underscores.
    """
    name = _NOT_IN_NAMES.sub("_", tag)
    return f"tag{name}" if name == "le" or name.startswith("__") or name[:1].isdecimal() else name


@attrs.frozen(eq=False)
class Shape:
    """The labels of one metric."""

    family: Family[Counter] | Family[Histogram]
    defaults: tuple[str, ...]
    """The label names without a Telemetry resource."""
    tags: tuple[tuple[str, int | None], ...] | None
    """The changed labels by name: the number of an expression, or None for a removed label. None: no changes."""

    @property
    def names(self) -> tuple[str, ...] | None:
        """The names of the labels; None: the usual ones."""
        if self.tags is None:
            return None
        changed = dict(self.tags)
        kept = [name for name in self.defaults if changed.get(name, 0) is not None]
        return (*kept, *(name for name, number in self.tags if name not in self.defaults and number is not None))

    @property
    def has_reporter(self) -> bool:
        """Whether the label ``reporter`` has its usual value."""
        return self.tags is None or all(name != "reporter" for name, _ in self.tags)

    def child(self, labels: tuple[str, ...], values: Sequence[str]) -> Any:
        """The series for the usual labels and the values of all expressions."""
        if self.tags is None:
            return self.family.labels(*labels)
        by_name: dict[str, str] = dict(zip(self.defaults, labels, strict=True))
        for name, number in self.tags:
            if number is None:
                by_name.pop(name, None)
            else:
                by_name[name] = values[number]
        return self.family.named(tuple(by_name.items()))


class Side:
    """The metrics of one side: a ``Shape`` for each metric that is not disabled."""

    def __init__(
        self,
        measures: Measures,
        families: Iterable[tuple[Family[Counter] | Family[Histogram], tuple[str, ...]]],
        node: Peer,
    ) -> None:
        attributes = vocabulary(node)
        numbers: dict[str, int] = {}
        changes = {change.metric: change for change in measures.changes}
        self.shapes: list[Shape | None] = []
        for family, defaults in families:
            change = changes.get(family.name)
            if measures.disabled or (change is not None and change.disabled):
                self.shapes.append(None)
            else:
                tags = _number_expressions(change.tags, numbers) if change is not None else None
                self.shapes.append(Shape(family, defaults, tags))
        self.texts = tuple(numbers)
        """The expressions, in the order of their values."""
        self._expressions = tuple(_compile_label(text, attributes) for text in numbers)

    @property
    def is_default(self) -> bool:
        """Whether there are no changes."""
        return all(shape is not None and shape.tags is None for shape in self.shapes)

    def children(self, labels: tuple[str, ...], values: Sequence[str]) -> tuple[Any, ...]:
        """The series of each metric; None for disabled ones."""
        return tuple([shape.child(labels, values) if shape is not None else None for shape in self.shapes])

    def counters(self, exchange: Exchange, labels: tuple[str, ...]) -> tuple[Counter, ...]:
        """All counters for a new TCP connection. For disabled metrics, they are not part of the registry."""
        children = self.children(labels, self.values(FinishedExchange(exchange, exchange.started, 0.0)))
        return tuple([Counter() if child is None else child for child in children])

    def values(self, ended: FinishedExchange) -> tuple[str, ...]:
        """The values of the expressions for an exchange."""
        return tuple([run(ended) for run in self._expressions])


def _number_expressions(tags: Iterable[Tag], numbers: dict[str, int]) -> tuple[tuple[str, int | None], ...]:
    """Replace the expressions of tags by numbers, so that each expression is evaluated only once."""
    return tuple(
        (label_name(tag.name), numbers.setdefault(tag.value, len(numbers)) if tag.value else None) for tag in tags
    )


def _compile_label(text: str, attributes: Vocabulary) -> Callable[[FinishedExchange], str]:
    try:
        run: Run = compile_cel(text, attributes)
    except CelError:
        # The resource already has a warning.
        return lambda _: UNKNOWN

    def value(ended: FinishedExchange) -> str:
        try:
            return as_text(run(ended))[:MAX_LABEL_LENGTH]
        except NoValue:
            return UNKNOWN

    return value


class OverriddenRequests:
    """The metrics of requests on one side, when some have changes."""

    def __init__(self, side: Side, labels: Callable[[Exchange], tuple[str, ...]], context: ObserverContext) -> None:
        """``labels`` returns the usual labels."""
        self._side = side
        self._labels = labels
        self._wall_clock = context.wall_clock
        self._transport = transport_family(context.registry)
        self._replies = ReplyMetrics(context.registry)
        self._series: dict[tuple[object, ...], tuple[Any, ...]] = {}
        self._caches = SeriesCaches(context.registry, self._series)

    def read(self, exchanges: Iterator[Exchange], now: float) -> None:
        """Count finished requests."""
        epoch = self._wall_clock() - now
        for exchange in exchanges:
            if not is_probe(exchange):
                self._count(exchange, FinishedExchange(exchange, exchange.ended, epoch + exchange.ended))

    def _count(self, exchange: Exchange, ended: FinishedExchange) -> None:
        labels, values = self._labels(exchange), self._side.values(ended)
        key = (labels, values, exchange.connection.tls, not exchange.upstream_local)
        series = self._series.get(key)
        if series is None:
            children = self._side.children(labels, values)
            transports = () if children[0] is None else transport_counters(self._transport, labels, exchange)
            series = put_or_reset(self._series, key, (*children, transports), MAX_CACHED_SERIES)
        total, duration, received, sent, transports = series
        if total is not None:
            total.inc()
            for counter, increment in self._replies.increments(labels, exchange):
                counter.inc(increment)
        for counter in transports:
            counter.inc()
        if duration is not None:
            duration.observe((exchange.ended - exchange.started) * 1000.0)
        if received is not None:
            received.observe(exchange.bytes_received)
        if sent is not None:
            sent.observe(exchange.bytes_sent)


def dispatch_by_side(client: Read | None, server: Read | None) -> Reader | None:
    """One observer that passes each exchange to the metrics of its side."""
    if client is None and server is None:
        return None

    def read(exchanges: Iterator[Exchange], now: float) -> None:
        for inbound, group in groupby(exchanges, is_server_side):
            side = server if inbound else client
            if side is not None:
                side(group, now)

    return Reader(read)
