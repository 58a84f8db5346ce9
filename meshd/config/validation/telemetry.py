"""Validates Telemetry resources. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from meshd.config.kinds.problems import Problem, error, no_effect, not_supported, warning
from meshd.config.kinds.telemetry import (
    METRIC_NAMES,
    AccessLogging,
    CustomTag,
    Metrics,
    MetricSelector,
    MetricsOverrides,
    ProviderRef,
    TagOperation,
    Telemetry,
    Tracing,
)
from meshd.config.validation import fields, selectors
from meshd.config.yaml.document import Document, Path
from meshd.policy.checks import LABELS, expression_error, log_format_error
from meshd.protocol.snapshot.root import AccessLog
from meshd.telemetry.cel.parser import syntax_error

_TAGS = {"literal": "value", "environment": "name", "header": "name", "formatter": "value"}
"""The types of custom tags, and the field that each type must have."""


def validate(document: Document) -> Iterator[Problem]:
    """Istio's rules for a Telemetry."""
    telemetry: Telemetry = document.resource
    path: Path = ("spec",)
    yield from selectors.check_selector_or_target_refs(telemetry, path)
    if len(telemetry.tracing) > 1:
        yield warning((*path, "tracing"), "only one entry of tracing has an effect: merge all entries into one")
    yield from fields.check_each(_check_tracing, telemetry.tracing, (*path, "tracing"))
    yield from fields.check_each(_check_metrics, telemetry.metrics, (*path, "metrics"))
    yield from fields.check_each(_check_access_logging, telemetry.accessLogging, (*path, "accessLogging"))


def _check_providers(providers: Sequence[ProviderRef], path: Path) -> Iterator[Problem]:
    for index, provider in enumerate(providers):
        if not provider.name:
            yield error((*path, "providers", index, "name"), "the name of the provider is empty")


def _check_tracing(tracing: Tracing, path: Path) -> Iterator[Problem]:
    yield from _check_providers(tracing.providers, path)
    if len(tracing.providers) > 1:
        yield warning((*path, "providers"), "only one tracing provider has an effect: keep one")
    yield from fields.check_percent(tracing.randomSamplingPercentage, (*path, "randomSamplingPercentage"))
    for name, tag in tracing.customTags.items():
        tag_path = (*path, "customTags", name)
        if not name:
            yield error(tag_path, "the name of the tag is empty", at_value=False)
        yield from _check_tag(tag, tag_path)


def _check_tag(tag: CustomTag, path: Path) -> Iterator[Problem]:
    present = fields.given_fields(tag, _TAGS)
    yield from fields.check_at_most_one(present, path)
    for kind in present:
        field = _TAGS[kind]
        if not getattr(getattr(tag, kind), field):
            yield error((*path, kind, field), f"the {field} of a {kind} tag is empty")
    layout = tag.formatter.value if tag.formatter is not None else ""
    if layout and (problem := log_format_error(AccessLog(layout=layout))):
        reason = f"{problem}; spans do not get this tag"
        yield not_supported((*path, "formatter", "value"), reason)


def _check_metrics(metrics: Metrics, path: Path) -> Iterator[Problem]:
    yield from _check_providers(metrics.providers, path)
    yield from fields.check_duration(metrics.reportingInterval, (*path, "reportingInterval"))
    yield from fields.check_each(_check_override, metrics.overrides, (*path, "overrides"))


def _check_override(override: MetricsOverrides, path: Path) -> Iterator[Problem]:
    yield from fields.check_optional(_check_metric_selector, override.match, (*path, "match"))
    for name, tag in override.tagOverrides.items():
        tag_path = (*path, "tagOverrides", name)
        if not name:
            yield warning(tag_path, "the name of the tag is empty")
        if tag.operation is TagOperation.UPSERT and not tag.value:
            yield error(
                tag_path, "a value must be set when operation is UPSERT; use REMOVE to remove the tag", at_value=False
            )
        elif tag.operation is TagOperation.REMOVE and tag.value:
            yield error((*tag_path, "value"), "a value must not be set when operation is REMOVE; it is for UPSERT only")
        elif tag.value and (reason := syntax_error(tag.value)):
            yield no_effect((*tag_path, "value"), f'"{tag.value}" is not a CEL expression: {reason}')
        elif tag.value and (reason := expression_error(tag.value)):
            message = f"the label is always unknown, because meshd cannot evaluate this: {reason}"
            yield not_supported((*tag_path, "value"), message)
        elif tag.operation is TagOperation.REMOVE and name not in LABELS:
            yield no_effect(tag_path, f"Istio's metrics have no label {name}, so it cannot be removed")


def _check_metric_selector(match: MetricSelector, path: Path) -> Iterator[Problem]:
    """A selector must name one metric that exists."""
    if match.customMetric == "":
        yield error((*path, "customMetric"), "the name of the metric is empty")
    yield from fields.check_exclusive(match, path, "metric", "customMetric")
    if match.customMetric and f"istio_{match.customMetric.removeprefix('istio_')}" not in METRIC_NAMES.values():
        message = f"there is no metric {match.customMetric}, and a Telemetry cannot create one: it can only change Istio's metrics"
        yield not_supported((*path, "customMetric"), message)


def _check_access_logging(logging: AccessLogging, path: Path) -> Iterator[Problem]:
    yield from _check_providers(logging.providers, path)
    if logging.filter is not None and (reason := syntax_error(logging.filter.expression)):
        yield error((*path, "filter", "expression"), f"this is not a valid CEL expression: {reason}")
    elif logging.filter is not None and (reason := expression_error(logging.filter.expression)):
        message = f"the proxy logs all requests, because meshd cannot evaluate this: {reason}"
        yield not_supported((*path, "filter", "expression"), message)
    if logging.filter is not None and not logging.providers:
        message = (
            "a filter applies only to the providers of the same entry, and there are none (as in Istio): add them here"
        )
        yield no_effect((*path, "filter"), message)
