"""The observer that creates the metrics and log entries of Istio 1.4's rules from finished requests.

Metrics appear on the metrics page of the proxy, and log lines in its access log. Instances for external adapters are
sent in batches.

Source: ``mixer/adapter/prometheus`` and ``mixer/adapter/stdio`` of Istio 1.4.
"""

from __future__ import annotations

import datetime
import json
import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

import attrs

from meshd.errors import ConfigError
from meshd.features.mixer.filters.attributes import FinishedRequestAttributes
from meshd.features.mixer.language.compiler import compile_expression
from meshd.features.mixer.language.values import EvaluationError, as_json, as_number, as_text
from meshd.masking import mask_data
from meshd.protocol.snapshot.mixer_reports import MixerLine, MixerMetric, MixerReport, MixerReports
from meshd.protocol.snapshot.mixer_rules import MixerRules
from meshd.request.exchange import Exchange
from meshd.telemetry.metrics.prometheus import Counter, Gauge, Histogram, Registry
from meshd.telemetry.observers import Observe, Observer, ObserverContext

KINDS: Final[Mapping[str, str]] = {"COUNTER": "counter", "GAUGE": "gauge", "DISTRIBUTION": "histogram"}
LEVELS: Final = ("info", "warn", "error")
# The admin page `/logging` finds the loggers of filters by this prefix.
_log = logging.getLogger("meshd.policy.mixer.observer")

Report = Callable[[FinishedRequestAttributes], None]
"""Raises ``EvaluationError`` if an expression has no value."""


def observer_of(reports: MixerReports) -> Observer:
    """The function for ``telemetry/registry.py``, for proxies with such rules."""
    return Observer("mixer", partial(_make, reports), is_log=True)


def _make(reports: MixerReports, context: ObserverContext) -> Observe:
    node = context.telemetry.node
    mixer_rules = MixerRules((), node.labels, node.namespace, node.workload, node.principal, reports.service)
    mixer_rules = attrs.evolve(mixer_rules, adapter_ports=reports.adapter_ports)
    failures = context.registry.counter(
        "meshd_mixer_report_failures_total",
        "Reports of Mixer rules that failed because an expression had no value.",
        ("rule",),
    )
    rules = tuple(
        _rule(each, context, failures.labels(each.resource.removeprefix("rule "))) for each in reports.reports
    )

    def observe(exchange: Exchange, now: float) -> None:
        attributes = FinishedRequestAttributes(exchange, mixer_rules, context.wall_clock, now - exchange.started)
        for rule in rules:
            rule.report(attributes)

    return observe


@attrs.frozen(eq=False)
class Rule:
    """One compiled rule."""

    match: Callable[[Mapping[str, Any]], Any] | None
    reporters: tuple[Report, ...]
    failures: Counter

    def report(self, attributes: FinishedRequestAttributes) -> None:
        """Create the reports if the rule matches the request."""
        try:
            if self.match is not None and not self.match(attributes):
                return
        except EvaluationError:
            # As in Istio, a rule whose condition cannot be evaluated does not match.
            return
        for each in self.reporters:
            try:
                each(attributes)
            except EvaluationError:
                self.failures.inc()


def _rule(report: MixerReport, context: ObserverContext, failures: Counter) -> Rule:
    try:
        reporters: list[Report] = [_metric(each, context) for each in report.metrics]
        for each in report.remote_reports:
            # Only few rules use external adapters.
            from meshd.features.mixer.filters.sender import make_batches

            reporters.append(make_batches(each, report.resource, context))
        for record in report.records:
            # Only few rules use Fluentd.
            from meshd.features.mixer.filters.sender import make_records

            reporters.append(make_records(record, report.resource, context))
        if context.log_writer is not None:
            reporters += [_line(each, context) for each in report.lines]
        match = compile_expression(report.match).evaluate if report.match else None
    except ConfigError as error:
        raise ConfigError(error.message, origin=report.resource) from error
    return Rule(match, tuple(reporters), failures)


class ReportedMetric:
    """A metric on the proxy's metrics page.

    It continues to exist when the configuration changes, and appears with its first value.
    """

    def __init__(self, registry: Registry, metric: MixerMetric) -> None:
        self._registry = registry
        self._help = metric.help or metric.name
        self._shape = (KINDS[metric.kind], metric.name, tuple(name for name, _ in metric.labels), metric.buckets)
        self._family: Any = None
        self._name_is_used = False

    def find(self, labels: tuple[str, ...]) -> Counter | Gauge | Histogram | None:
        """The metric with these labels; None if its name is not available."""
        if self._family is None and not self._name_is_used:
            kind, name, names, buckets = self._shape
            try:
                self._family = self._registry.define(kind, name, self._help, names, buckets)
            except ValueError as error:
                self._name_is_used = True
                _log.warning(
                    "a Mixer metric is not counted because its name is already used; give it another name",
                    extra={"error": str(error)},
                )
        child: Counter | Gauge | Histogram | None = self._family.labels(*labels) if self._family is not None else None
        return child

    def end(self) -> None:
        """No configuration uses the metric any more."""
        self._registry.remove(*self._shape)


def _metric(metric: MixerMetric, context: ObserverContext) -> Report:
    value = compile_expression(metric.value)
    labels = tuple(compile_expression(text) for _, text in metric.labels)
    key = ("mixer metric", attrs.evolve(metric, value="", labels=tuple((name, "") for name, _ in metric.labels)))
    reported = context.kept.find(key, partial(ReportedMetric, context.registry, metric), ReportedMetric.end, stays=True)

    def report(attributes: FinishedRequestAttributes) -> None:
        amount = as_number(value.type, value.evaluate(attributes))
        child = reported.find(tuple(as_text(each.type, each.evaluate(attributes)) for each in labels))
        if isinstance(child, Histogram):
            child.observe(amount)
        elif isinstance(child, Gauge):
            child.set(amount)
        elif child is not None:
            if amount < 0:
                raise EvaluationError(f"{metric.name} is a counter and cannot decrease")
            child.inc(amount)

    return report


def _line(line: MixerLine, context: ObserverContext) -> Report:
    writer = context.log_writer
    assert writer is not None
    severity = compile_expression(line.severity) if line.severity else None
    timestamp = compile_expression(line.timestamp or "context.time")
    variables = tuple((name, compile_expression(text)) for name, text in line.variables)
    levels, min_level = dict(line.levels), LEVELS.index(line.min_level)

    def report(attributes: FinishedRequestAttributes) -> None:
        level = line.level if severity is None else levels.get(severity.evaluate(attributes), LEVELS[0])
        if LEVELS.index(level) < min_level:
            return
        moment = timestamp.evaluate(attributes)
        fields = {name: as_json(each.type, each.evaluate(attributes)) for name, each in variables}
        writer.append_later(write_line, line, level, moment, mask_data(fields))

    return report


def write_line(line: MixerLine, level: str, moment: datetime.datetime, fields: Mapping[str, Any]) -> bytes:
    """A log line with its line feed in Mixer's format: JSON, optionally after three columns."""
    time = f"{moment.astimezone(datetime.UTC):%Y-%m-%dT%H:%M:%S.%fZ}"
    if line.json:
        return _json({"level": level, "time": time, "instance": line.instance, **fields})
    return f"{time}\t{level}\t{line.instance}\t".encode() + _json(fields)


def _json(fields: Mapping[str, Any]) -> bytes:
    # All characters outside ASCII are escaped, including invalid text in headers.
    return json.dumps(fields, separators=(",", ":")).encode() + b"\n"
