"""Validates the Mixer policies, templates and adapters of Istio 1.4. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final

from meshd.config.kinds import mixer as api
from meshd.config.kinds.mixer import Handler, Instance, Rule
from meshd.config.kinds.problems import FIELD_NOT_SUPPORTED, Problem, error, warning
from meshd.config.model.mixer.adapters import place_of
from meshd.config.model.mixer.descriptors import Variety, encode_settings, read_template
from meshd.config.model.mixer.rules import ADAPTERS, OWN, TEMPLATES, metric_name, mistakes, read_params, unusable
from meshd.config.yaml.document import Document, Path
from meshd.errors import ConfigError
from meshd.policy.lists.urls import check_url
from meshd.policy.mixer.adapters import action_error
from meshd.policy.mixer.language.compiler import compile_expression
from meshd.policy.mixer.language.values import VOCABULARY, ValueType
from meshd.protocol.snapshot.mixer_rules import MixerAction

# Validation of Mixer's templates, external adapters, metrics and logs: single documents.

SPEC: Final[Path] = ("spec",)
LEVELS: Final = frozenset((0, 1, 2, "INFO", "WARNING", "ERROR"))
COUNTED: Final = frozenset((ValueType.INT64, ValueType.DOUBLE, ValueType.DURATION, ValueType.STRING))
"""The types of metrics that ``prometheus`` creates."""


def template(document: Document) -> Iterator[Problem]:
    """The rules for a template."""
    path = (*SPEC, "descriptor")
    try:
        found = read_template(document.resource.descriptor)
    except ConfigError as wrong:
        yield error(path, wrong.message, at_value=False)
        return
    if found.variety is Variety.ATTRIBUTE_GENERATOR:
        why = "it is for adapters that produce attributes, which meshd does not use: proxies know the attributes of requests"
        yield warning(path, why)


def adapter(document: Document) -> Iterator[Problem]:
    """The rules for an adapter that is a program of its own."""
    said: api.AdapterInfo = document.resource
    if said.sessionBased:
        why = "the adapter would not get the settings of its handlers: create it with `mixgen adapter -s=false`, so that each request to it contains them"
        yield warning((*SPEC, "session_based"), why)
    try:
        encode_settings(said.config, None)
    except ConfigError as wrong:
        yield error((*SPEC, "config"), wrong.message, at_value=False)


def validate_remote_adapter(said: Handler | Instance) -> Iterator[Problem] | None:
    """The findings for a handler or instance of such an adapter; None for any other."""
    if isinstance(said, Instance):
        return iter(()) if said.template and not said.compiledTemplate else None
    return _handler(said) if said.adapter and not said.compiledAdapter else None


def _handler(said: Handler) -> Iterator[Problem]:
    path = (*SPEC, "connection", "address")
    address = said.connection.address
    if not address:
        yield error((*SPEC, "connection"), "the address is missing: write {address: keyval:9070}", at_value=False)
    elif not place_of(address)[1]:
        yield error(path, f'"{address}" is not a host with a port such as keyval:9070')
    authentication = said.connection.authentication
    if authentication is not None and authentication.mutual is not None:
        mutual = authentication.mutual
        if bool(mutual.clientCertificate) is not bool(mutual.privateKey):
            here = (*SPEC, "connection", "authentication", "mutual")
            yield error(here, "clientCertificate and privateKey belong together: set both", at_value=False)


def header_operation_attributes(said: Rule, text: str) -> Mapping[str, ValueType]:
    """The attributes for an operation on headers, including the output of the rule's actions.

    Only templates define the type of an output, so this check accepts any type that makes the expression valid.
    """
    names = "|".join(re.escape(each.name) for each in said.actions if each.name)
    found = set(re.findall(rf"(?<![\w.])(?:{names})\.output\.\w+", text)) if names else set()
    for kind in ValueType if found else ():
        vocabulary = {**VOCABULARY, **dict.fromkeys(found, kind)}
        try:
            compile_expression(text, vocabulary)
        except ConfigError:
            continue
        return vocabulary
    return {**VOCABULARY, **dict.fromkeys(found, ValueType.STRING)}


def _typed(text: object, path: Path, wanted: frozenset[ValueType]) -> Iterator[Problem]:
    try:
        found = compile_expression(str(text), VOCABULARY)
    except ConfigError as wrong:
        yield error(path, f"{wrong.path}: {wrong.message}")
        return
    if found.type not in wanted:
        yield error(path, f"the expression has the type {found.type} and must be {' or '.join(sorted(wanted))}")


def _metric(said: api.Metric, path: Path) -> Iterator[Problem]:
    if said.value == "":
        yield error(path, "a metric needs a value, such as 1 or response.duration", at_value=False)
    else:
        yield from _typed(said.value, (*path, "value"), COUNTED)
    for name, text in said.dimensions.items():
        yield from _typed(text, (*path, "dimensions", name), frozenset(ValueType))


def _log_entry(said: api.LogEntry, path: Path) -> Iterator[Problem]:
    if said.severity:
        yield from _typed(said.severity, (*path, "severity"), frozenset((ValueType.STRING,)))
    if said.timestamp:
        yield from _typed(said.timestamp, (*path, "timestamp"), frozenset((ValueType.TIMESTAMP,)))
    for name, text in said.variables.items():
        yield from _typed(text, (*path, "variables", name), frozenset(ValueType))


def _prometheus(said: api.Prometheus, path: Path) -> Iterator[Problem]:
    for index, metric in enumerate(said.metrics):
        name = metric_name(metric)
        if name in OWN:
            why = (
                f"proxies already count {name}, with the current labels, so this metric has no effect: use another name"
            )
            yield warning((*path, "metrics", index, "name"), why, code=FIELD_NOT_SUPPORTED)
        for field, why in mistakes(metric):
            yield error((*path, "metrics", index, field), why, at_value=False)


def _stdio(said: api.Stdio, path: Path) -> Iterator[Problem]:
    levels: list[tuple[Path, int | str]] = [
        (("severityLevels", name), each) for name, each in said.severityLevels.items()
    ]
    for place, level in (*levels, (("metricLevel",), said.metricLevel), (("outputLevel",), said.outputLevel)):
        if level not in LEVELS:
            yield error((*path, *place), f'"{level}" is not a level: write INFO, WARNING or ERROR')


def _fluentd(said: api.Fluentd, path: Path) -> Iterator[Problem]:
    if not place_of(said.address)[1]:
        yield error((*path, "address"), f'"{said.address}" is not a host with a port such as fluentd:24224')
    for field in ("instanceBufferSize", "maxBatchSizeBytes", "pushIntervalDuration", "pushTimeoutDuration"):
        if getattr(said, field) < 0:
            yield error((*path, field), "it must not be negative")


RULES: Final[Mapping[type, Callable[[Any, Path], Iterator[Problem]]]] = {
    api.Metric: _metric,
    api.LogEntry: _log_entry,
    api.Prometheus: _prometheus,
    api.Stdio: _stdio,
    api.Fluentd: _fluentd,
}
"""The types that settings of adapters and templates can have."""


# Validation of single policies of Istio 1.4: types of expressions, values of settings.


def rule(document: Document) -> Iterator[Problem]:
    """The rules for a rule."""
    said: api.Rule = document.resource
    if said.match:
        yield from _expression(said.match, (*SPEC, "match"), ValueType.BOOL)
    if not (said.actions or said.requestHeaderOperations or said.responseHeaderOperations):
        yield error(SPEC, "it has no effect: set actions, or operations on headers", at_value=False)
    for index, action in enumerate(said.actions):
        here = (*SPEC, "actions", index)
        if not action.handler:
            yield error(here, "an action needs a handler", at_value=False)
        if not action.instances:
            yield error(here, "an action needs instances for its handler", at_value=False)
    for field in ("requestHeaderOperations", "responseHeaderOperations"):
        for index, operation in enumerate(getattr(said, field)):
            for place, value in enumerate(operation.values):
                here = (*SPEC, field, index, "values", place)
                yield from _expression(value, here, vocabulary=header_operation_attributes(said, value))


def _expression(
    text: str, path: Path, wanted: ValueType | None = None, vocabulary: Mapping[str, ValueType] = VOCABULARY
) -> Iterator[Problem]:
    try:
        found = compile_expression(text, vocabulary)
    except ConfigError as wrong:
        yield error(path, f"{wrong.path}: {wrong.message}")
        return
    if wanted not in (None, found.type):
        yield error(path, f"the expression has the type {found.type} and must be {wanted}")


def handler(document: Document) -> Iterator[Problem]:
    """The rules for a handler."""
    yield from _general(document.resource, document.resource.compiledAdapter, "compiledAdapter", ADAPTERS)


def instance(document: Document) -> Iterator[Problem]:
    """The rules for an instance."""
    yield from _general(document.resource, document.resource.compiledTemplate, "compiledTemplate", TEMPLATES)


def _general(resource: Any, name: str, field: str, known: Iterable[str]) -> Iterator[Problem]:
    path = (*SPEC, "params")
    remote = validate_remote_adapter(resource)
    if remote is not None:
        yield from remote
        return
    if name not in known:
        yield unusable((*SPEC, field), field.removeprefix("compiled").lower(), name, known)
        return
    settings, _, problems = read_params(resource, path)
    yield from problems
    if settings is not None:
        yield from _settings(settings, path)


def settings(document: Document) -> Iterator[Problem]:
    """The rules for an adapter or template that is a kind of its own."""
    yield from _settings(document.resource, SPEC)


def _settings(said: object, path: Path) -> Iterator[Problem]:
    check = _RULES.get(type(said))
    if check is not None:
        yield from check(said, path)


def _list(said: api.ListChecker, path: Path) -> Iterator[Problem]:
    for index, entry in enumerate(said.overrides):
        why = action_error(MixerAction("listchecker", "", "", entries=(entry,), entry_type=said.entryType.value))
        if why:
            yield error((*path, "overrides", index), why)
    if said.providerUrl:
        yield from _provided(said, path)


def _provided(said: api.ListChecker, path: Path) -> Iterator[Problem]:
    try:
        check_url(said.providerUrl)
    except ConfigError as wrong:
        yield error((*path, "providerUrl"), wrong.message)
    if said.refreshInterval < 1:
        yield error((*path, "refreshInterval"), "refreshInterval must be at least 1s")
    if said.ttl < said.refreshInterval:
        yield error(
            (*path, "ttl"), "ttl must not be shorter than refreshInterval, or the list expires before the next refresh"
        )


def _denier(said: api.Denier, path: Path) -> Iterator[Problem]:
    if not 0 <= said.status.code <= 16:
        yield error((*path, "status", "code"), f"{said.status.code} is not a gRPC status: 0 to 16")


def _list_entry(said: api.ListEntry, path: Path) -> Iterator[Problem]:
    if said.value:
        yield from _expression(said.value, (*path, "value"))
    else:
        yield error(path, "the value to check is missing", at_value=False)


def _quota(said: api.QuotaInstance, path: Path) -> Iterator[Problem]:
    for name, value in said.dimensions.items():
        yield from _expression(value, (*path, "dimensions", name))


def _redisquota(said: api.RedisQuota, path: Path) -> Iterator[Problem]:
    why = action_error(MixerAction("redisquota", "", "", redis=said.redisServerUrl))
    if why:
        yield error((*path, "redisServerUrl"), why, at_value=bool(said.redisServerUrl))
    if not said.quotas:
        yield error(path, "it has no quotas", at_value=False)
    for index, limit in enumerate(said.quotas):
        here = (*path, "quotas", index)
        rolls = limit.rateLimitAlgorithm is api.RateLimitAlgorithm.ROLLING_WINDOW
        if not limit.name:
            yield error(here, "a quota needs a name: that of an instance, such as requestcount.instance.istio-system")
        if limit.validDuration <= 0:
            yield error(here, "a quota needs a validDuration of more than 0s")
        elif rolls and not 0 < limit.bucketDuration < limit.validDuration:
            yield error(here, "ROLLING_WINDOW needs a bucketDuration of more than 0s and less than validDuration")
        for place, other in enumerate(limit.overrides):
            if other.maxAmount <= 0:
                yield error((*here, "overrides", place), "an override needs a maxAmount of more than 0")
            if not other.dimensions:
                yield error((*here, "overrides", place), "an override needs dimensions, which select the instances")


_RULES: Final[Mapping[type, Callable[[Any, Path], Iterator[Problem]]]] = {
    api.ListChecker: _list,
    api.Denier: _denier,
    api.ListEntry: _list_entry,
    api.QuotaInstance: _quota,
    api.RedisQuota: _redisquota,
    **RULES,
}
