"""Validates the Mixer policies, templates and adapters of Istio 1.4. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any, Final

from meshd.config.kinds.problems import Problem, error, not_supported, warning, with_paths
from meshd.config.kinds.telemetry import METRIC_NAMES
from meshd.config.model.hosts import split_address
from meshd.config.validation import fields
from meshd.config.yaml.document import Document, Path
from meshd.errors import ConfigError
from meshd.features.mixer import kinds as api
from meshd.features.mixer.filters.adapters import action_error
from meshd.features.mixer.kinds import Handler, Instance, Rule
from meshd.features.mixer.language.compiler import compile_expression
from meshd.features.mixer.language.values import VOCABULARY, ValueType
from meshd.features.mixer.model.descriptors import Variety, encode_settings, read_template
from meshd.features.mixer.model.metrics import metric_errors, metric_name
from meshd.features.mixer.model.rules import ADAPTERS, TEMPLATES, header_values, read_params, unsupported_problem
from meshd.policy.lists.urls import check_url
from meshd.protocol.snapshot.mixer_rules import MixerAction

SPEC: Final[Path] = ("spec",)
LEVELS: Final = frozenset((0, 1, 2, "INFO", "WARNING", "ERROR"))
METRIC_VALUE_TYPES: Final = frozenset((ValueType.INT64, ValueType.DOUBLE, ValueType.DURATION, ValueType.STRING))
"""The types of metrics that ``prometheus`` creates."""


def check_template(document: Document) -> Iterator[Problem]:
    """The rules for a template."""
    path = (*SPEC, "descriptor")
    try:
        template = read_template(document.resource.descriptor)
    except ConfigError as cause:
        yield error(path, cause.message, at_value=False)
        return
    if template.variety is Variety.ATTRIBUTE_GENERATOR:
        reason = "it is for adapters that produce attributes, which meshd does not use: proxies know the attributes of requests"
        yield warning(path, reason)


def check_adapter(document: Document) -> Iterator[Problem]:
    """The rules for an adapter that is a program of its own."""
    resource: api.AdapterInfo = document.resource
    if resource.sessionBased:
        reason = "the adapter would not get the settings of its handlers: create it with `mixgen adapter -s=false`, so that each request to it contains them"
        yield warning((*SPEC, "session_based"), reason)
    try:
        encode_settings(resource.config, None)
    except ConfigError as cause:
        yield error((*SPEC, "config"), cause.message, at_value=False)


def _check_remote_handler(resource: Handler) -> Iterator[Problem]:
    path = (*SPEC, "connection", "address")
    address = resource.connection.address
    if not address:
        yield error((*SPEC, "connection"), "the address is missing: write {address: keyval:9070}", at_value=False)
    elif not split_address(address)[1]:
        yield error(path, f'"{address}" is not a host with a port such as keyval:9070')
    authentication = resource.connection.authentication
    if authentication is not None and authentication.mutual is not None:
        mutual = authentication.mutual
        if bool(mutual.clientCertificate) is not bool(mutual.privateKey):
            mutual_path = (*SPEC, "connection", "authentication", "mutual")
            yield error(mutual_path, "set both clientCertificate and privateKey", at_value=False)


def header_operation_attributes(resource: Rule, text: str) -> Mapping[str, ValueType]:
    """The attributes for an operation on headers, including the output of the rule's actions.

    Only templates define the type of an output, so this check accepts any type that makes the expression valid.
    """
    names = "|".join(re.escape(each.name) for each in resource.actions if each.name)
    outputs = set(re.findall(rf"(?<![\w.])(?:{names})\.output\.\w+", text)) if names else set()
    for kind in ValueType if outputs else ():
        vocabulary = {**VOCABULARY, **dict.fromkeys(outputs, kind)}
        try:
            compile_expression(text, vocabulary)
        except ConfigError:
            continue
        return vocabulary
    return {**VOCABULARY, **dict.fromkeys(outputs, ValueType.STRING)}


def _check_metric(params: api.Metric, path: Path) -> Iterator[Problem]:
    if params.value == "":
        yield error(path, "a metric needs a value, such as 1 or response.duration", at_value=False)
    else:
        yield from _check_expression(str(params.value), (*path, "value"), METRIC_VALUE_TYPES)
    for name, text in params.dimensions.items():
        yield from _check_expression(str(text), (*path, "dimensions", name))


def _check_log_entry(params: api.LogEntry, path: Path) -> Iterator[Problem]:
    if params.severity:
        yield from _check_expression(params.severity, (*path, "severity"), {ValueType.STRING})
    if params.timestamp:
        yield from _check_expression(params.timestamp, (*path, "timestamp"), {ValueType.TIMESTAMP})
    for name, text in params.variables.items():
        yield from _check_expression(str(text), (*path, "variables", name))


def _check_prometheus(params: api.Prometheus, path: Path) -> Iterator[Problem]:
    for index, metric in enumerate(params.metrics):
        name = metric_name(metric)
        if name in METRIC_NAMES.values():
            reason = (
                f"proxies already count {name}, with the current labels, so this metric has no effect: use another name"
            )
            yield not_supported((*path, "metrics", index, "name"), reason)
        for field, reason in metric_errors(metric):
            yield error((*path, "metrics", index, field), reason, at_value=False)


def _check_stdio(params: api.Stdio, path: Path) -> Iterator[Problem]:
    levels: list[tuple[Path, int | str]] = [
        (("severityLevels", name), each) for name, each in params.severityLevels.items()
    ]
    for steps, level in (*levels, (("metricLevel",), params.metricLevel), (("outputLevel",), params.outputLevel)):
        if level not in LEVELS:
            yield error((*path, *steps), f'"{level}" is not a level: write INFO, WARNING or ERROR')


def _check_fluentd(params: api.Fluentd, path: Path) -> Iterator[Problem]:
    if not split_address(params.address)[1]:
        yield error((*path, "address"), f'"{params.address}" is not a host with a port such as fluentd:24224')
    for field in ("instanceBufferSize", "maxBatchSizeBytes", "pushIntervalDuration", "pushTimeoutDuration"):
        if getattr(params, field) < 0:
            yield error((*path, field), "it must not be negative")


def check_rule(document: Document) -> Iterator[Problem]:
    """The rules for a rule."""
    resource: api.Rule = document.resource
    if resource.match:
        yield from _check_expression(resource.match, (*SPEC, "match"), {ValueType.BOOL})
    if not (resource.actions or resource.requestHeaderOperations or resource.responseHeaderOperations):
        yield error(SPEC, "it has no effect: set actions, or operations on headers", at_value=False)
    for action_path, action in with_paths(resource.actions, *SPEC, "actions"):
        if not action.handler:
            yield error(action_path, "an action needs a handler", at_value=False)
        if not action.instances:
            yield error(action_path, "an action needs instances for its handler", at_value=False)
    for path, value in header_values(resource):
        yield from _check_expression(value, path, vocabulary=header_operation_attributes(resource, value))


def _check_expression(
    text: str, path: Path, wanted: Collection[ValueType] = (), vocabulary: Mapping[str, ValueType] = VOCABULARY
) -> Iterator[Problem]:
    try:
        expression = compile_expression(text, vocabulary)
    except ConfigError as cause:
        yield error(path, f"{cause.path}: {cause.message}")
        return
    if wanted and expression.type not in wanted:
        yield error(path, f"the expression has the type {expression.type} and must be {' or '.join(sorted(wanted))}")


def check_handler(document: Document) -> Iterator[Problem]:
    """The rules for a handler."""
    handler: Handler = document.resource
    if handler.adapter and not handler.compiledAdapter:
        return _check_remote_handler(handler)
    return _check_handler_or_instance(handler, handler.compiledAdapter, "compiledAdapter", ADAPTERS)


def check_instance(document: Document) -> Iterator[Problem]:
    """The rules for an instance of a built-in template."""
    instance: Instance = document.resource
    if instance.compiledTemplate or not instance.template:
        yield from _check_handler_or_instance(instance, instance.compiledTemplate, "compiledTemplate", TEMPLATES)


def _check_handler_or_instance(resource: Any, name: str, field: str, names: Iterable[str]) -> Iterator[Problem]:
    path = (*SPEC, "params")
    if name not in names:
        yield unsupported_problem((*SPEC, field), field.removeprefix("compiled").lower(), name, names)
        return
    settings, _, problems = read_params(resource, path)
    yield from problems
    if settings is not None:
        yield from _check_settings(settings, path)


def check_settings(document: Document) -> Iterator[Problem]:
    """The rules for an adapter or template that is a kind of its own."""
    yield from _check_settings(document.resource, SPEC)


def _check_settings(params: object, path: Path) -> Iterator[Problem]:
    check = SETTINGS_CHECKS.get(type(params))
    if check is not None:
        yield from check(params, path)


def _check_list(params: api.ListChecker, path: Path) -> Iterator[Problem]:
    for index, entry in enumerate(params.overrides):
        reason = action_error(MixerAction("listchecker", "", "", entries=(entry,), entry_type=params.entryType.value))
        if reason:
            yield error((*path, "overrides", index), reason)
    if params.providerUrl:
        yield from _check_list_provider(params, path)


def _check_list_provider(params: api.ListChecker, path: Path) -> Iterator[Problem]:
    yield from fields.check_with(check_url, params.providerUrl, (*path, "providerUrl"))
    if params.refreshInterval < 1:
        yield error((*path, "refreshInterval"), "refreshInterval must be at least 1s")
    if params.ttl < params.refreshInterval:
        yield error(
            (*path, "ttl"), "ttl must not be shorter than refreshInterval, or the list expires before the next refresh"
        )


def _check_denier(params: api.Denier, path: Path) -> Iterator[Problem]:
    if not 0 <= params.status.code <= 16:
        yield error((*path, "status", "code"), f"{params.status.code} is not a gRPC status: use 0 to 16")


def _check_list_entry(params: api.ListEntry, path: Path) -> Iterator[Problem]:
    if params.value:
        yield from _check_expression(params.value, (*path, "value"))
    else:
        yield error(path, "the value to check is missing", at_value=False)


def _check_quota(params: api.QuotaInstance, path: Path) -> Iterator[Problem]:
    for name, value in params.dimensions.items():
        yield from _check_expression(value, (*path, "dimensions", name))


def _check_redisquota(params: api.RedisQuota, path: Path) -> Iterator[Problem]:
    reason = action_error(MixerAction("redisquota", "", "", redis=params.redisServerUrl))
    if reason:
        yield error((*path, "redisServerUrl"), reason, at_value=bool(params.redisServerUrl))
    if not params.quotas:
        yield error(path, "it has no quotas", at_value=False)
    for limit_path, limit in with_paths(params.quotas, *path, "quotas"):
        is_rolling = limit.rateLimitAlgorithm is api.RateLimitAlgorithm.ROLLING_WINDOW
        if not limit.name:
            yield error(
                limit_path, "a quota needs a name: that of an instance, such as requestcount.instance.istio-system"
            )
        if limit.validDuration <= 0:
            yield error(limit_path, "a quota needs a validDuration of more than 0s")
        elif is_rolling and not 0 < limit.bucketDuration < limit.validDuration:
            yield error(limit_path, "ROLLING_WINDOW needs a bucketDuration of more than 0s and less than validDuration")
        for override_path, override in with_paths(limit.overrides, *limit_path, "overrides"):
            if override.maxAmount <= 0:
                yield error(override_path, "an override needs a maxAmount of more than 0")
            if not override.dimensions:
                yield error(override_path, "an override needs dimensions, which select the instances")


SETTINGS_CHECKS: Final[Mapping[type, Callable[[Any, Path], Iterator[Problem]]]] = {
    api.ListChecker: _check_list,
    api.Denier: _check_denier,
    api.ListEntry: _check_list_entry,
    api.QuotaInstance: _check_quota,
    api.RedisQuota: _check_redisquota,
    api.Metric: _check_metric,
    api.LogEntry: _check_log_entry,
    api.Prometheus: _check_prometheus,
    api.Stdio: _check_stdio,
    api.Fluentd: _check_fluentd,
}
"""The rules for the settings of each built-in adapter and template."""

VALIDATORS: Final[Mapping[type, Callable[[Document], Iterator[Problem]]]] = {
    Rule: check_rule,
    Handler: check_handler,
    Instance: check_instance,
    **dict.fromkeys(SETTINGS_CHECKS, check_settings),
    api.Template: check_template,
    api.AdapterInfo: check_adapter,
}
