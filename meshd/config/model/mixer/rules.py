"""Rules of Mixer with their handlers and instances, and the Prometheus metrics that they define. Pure.

Source: Istio 1.4, ``SupportedTemplates`` in ``mixer/adapter/metadata`` for the instances that a handler accepts, and
``mixer/adapter/prometheus`` for the metrics.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from itertools import pairwise
from typing import Any, Final, Protocol

import attrs

from meshd.config.kinds.conversion import Converter
from meshd.config.kinds.fields import Map
from meshd.config.kinds.mixer import (
    CheckNothing,
    Denier,
    ExponentialBuckets,
    Fluentd,
    Handler,
    HeaderOperation,
    Instance,
    LinearBuckets,
    ListChecker,
    ListEntry,
    LogEntry,
    MemQuota,
    Metric,
    MetricKind,
    Operation,
    Prometheus,
    PrometheusMetric,
    QuotaInstance,
    QuotaSpec,
    QuotaSpecBinding,
    RedisQuota,
    Rule,
    Stdio,
)
from meshd.config.kinds.problems import FIELD_NOT_SUPPORTED, Problem, error, warning
from meshd.config.model.mixer.adapters import (
    OF_PROGRAMS,
    RemoteAdapterIndex,
    RemoteHandler,
    RemoteInstance,
    ResourceLike,
)
from meshd.config.model.mixer.descriptors import Variety
from meshd.config.model.resource import NamedResource
from meshd.config.yaml.document import Path
from meshd.errors import ConfigError
from meshd.policy.mixer.language.compiler import compile_expression
from meshd.policy.mixer.language.values import VOCABULARY, ValueType

# The policies of Istio 1.4: rules combined with their handlers and instances.

ADAPTERS: Final[Mapping[str, type]] = {
    "denier": Denier,
    "listchecker": ListChecker,
    "memquota": MemQuota,
    "redisquota": RedisQuota,
    "prometheus": Prometheus,
    "stdio": Stdio,
    "fluentd": Fluentd,
}
TEMPLATES: Final[Mapping[str, type]] = {
    "checknothing": CheckNothing,
    "listentry": ListEntry,
    "quota": QuotaInstance,
    "metric": Metric,
    "logentry": LogEntry,
}
"""Adapters and templates by name; the names are also those of their kinds."""
TELLING: Final = frozenset(
    [
        "bypass",
        "circonus",
        "cloudwatch",
        "dogstatsd",
        "kubernetesenv",
        "noop",
        "solarwinds",
        "stackdriver",
        "statsd",
        "zipkin",
        "edge",
        "kubernetes",
        "reportnothing",
        "tracespan",
    ]
)
"""Istio's other adapters and templates that only report data."""
DECIDING: Final = frozenset(["opa", "apikey", "authorization"])
"""Istio's other adapters and templates that decide about requests."""

PERMISSION_DENIED: Final = 7
"""The status of a denier, as a code of gRPC."""
CHECKING: Final = DECIDING | {"denier", "listchecker", "checknothing", "listentry"}
"""All of Istio's adapters and templates that decide about access."""

OF_MIXER: Final = ("rule", "handler", *ADAPTERS, "instance", *TEMPLATES, "QuotaSpec", "QuotaSpecBinding", *OF_PROGRAMS)
"""The kinds of these adapters and templates."""
_CONVERTER: Final = Converter()


def read_params(made_of: Handler | Instance, path: Path = ("spec", "params")) -> tuple[Any, str, tuple[Problem, ...]]:
    """The settings in ``params``.

    Returns:
        The settings, or None if they cannot be used; the name of the adapter or template; and all problems.
    """
    known, name = (
        (ADAPTERS, made_of.compiledAdapter) if isinstance(made_of, Handler) else (TEMPLATES, made_of.compiledTemplate)
    )
    cls = known.get(name)
    if cls is None:
        return None, name, ()
    settings, problems = _CONVERTER.structure(_thaw(made_of.params), cls, path)
    return settings, name, problems


def _thaw(value: Any) -> Any:
    """The plain data, as it was read."""
    if isinstance(value, Map):
        return {key: _thaw(each) for key, each in value.items()}
    return [_thaw(each) for each in value] if isinstance(value, tuple) else value


@attrs.frozen
class HandlerOrInstance:
    """A handler or an instance. ``said`` is its name in Istio: ``denier.default``."""

    name: str
    namespace: str
    kind: str
    settings: Any
    said: str


@attrs.frozen(cache_hash=True)
class Mixer:
    """All handlers, instances and rules."""

    rules: tuple[NamedResource[Rule], ...] = ()
    handlers: tuple[HandlerOrInstance, ...] = ()
    instances: tuple[HandlerOrInstance, ...] = ()
    specs: tuple[NamedResource[QuotaSpec], ...] = ()
    bindings: tuple[NamedResource[QuotaSpecBinding], ...] = ()

    @classmethod
    def of(cls, kinds: Mapping[str, Iterable[NamedResource[Any]]]) -> Mixer:
        """Combine documents, by kind."""
        handlers, instances = RemoteAdapterIndex(kinds).parts()
        return cls(
            tuple(kinds.get("rule", ())),
            (*_parts(kinds, "handler", ADAPTERS), *(HandlerOrInstance(*each) for each in handlers)),
            (*_parts(kinds, "instance", TEMPLATES), *(HandlerOrInstance(*each) for each in instances)),
            tuple(kinds.get("QuotaSpec", ())),
            tuple(kinds.get("QuotaSpecBinding", ())),
        )


def _parts(
    kinds: Mapping[str, Iterable[NamedResource[Any]]], general: str, known: Mapping[str, type]
) -> Iterator[HandlerOrInstance]:
    for each in kinds.get(general, ()):
        settings, kind, _ = read_params(each.resource)
        if settings is not None:
            yield HandlerOrInstance(each.name, each.namespace, kind, settings, f"{each.name}.{each.namespace}")
    for kind in known:
        for each in kinds.get(kind, ()):
            yield HandlerOrInstance(
                each.name, each.namespace, kind, each.resource, f"{each.name}.{kind}.{each.namespace}"
            )


def find(parts: Iterable[HandlerOrInstance], reference: str, namespace: str) -> HandlerOrInstance | None:
    """The part that a rule names as ``name``, ``name.kind``, ``name.namespace`` or ``name.kind.namespace``."""
    name, _, rest = reference.partition(".")
    for part in parts:
        full = {"", part.kind, f"{part.kind}.{part.namespace}", part.namespace}
        elsewhere = rest.endswith(part.namespace) and bool(rest)
        if part.name == name and rest in full and (elsewhere or part.namespace == namespace):
            return part
    return None


def unusable(path: Path, what: str, name: str, known: Iterable[str]) -> Problem:
    """The finding for an adapter or template that meshd does not support."""
    if name in TELLING:
        why = f"meshd does not support Mixer's {what} {name}: it has no effect; proxies have Istio's metrics and access logs"
        return warning(path, why, code=FIELD_NOT_SUPPORTED)
    if name in DECIDING:
        why = f"meshd does not support Mixer's {what} {name} yet; without it, meshd would allow more than this document allows"
        return error(path, why, code=FIELD_NOT_SUPPORTED)
    return error(path, f"there is no {what} {name!r}: meshd has {', '.join(known)}")


# The templates that each of Mixer's adapters supports.

_TAKEN: Final[Mapping[type, tuple[type, ...]]] = {
    Denier: (CheckNothing, ListEntry, QuotaInstance),
    ListChecker: (ListEntry,),
    MemQuota: (QuotaInstance,),
    RedisQuota: (QuotaInstance,),
    Prometheus: (Metric,),
    Stdio: (LogEntry, Metric),
    Fluentd: (LogEntry,),
}


def accepts_instance(handler: HandlerOrInstance, instance: HandlerOrInstance) -> bool:
    """Whether a handler's adapter supports the template of an instance; it does not get other instances."""
    program, question = handler.settings, instance.settings
    if isinstance(program, RemoteHandler):
        return isinstance(question, RemoteInstance) and question.template in program.templates
    return isinstance(question, _TAKEN.get(type(program), ()))


def is_broken_check(mixer: Mixer, handler_name: str, instance_name: str, namespace: str) -> bool:
    """Whether an action decides about access, but cannot run: its other part is missing, invalid or not supported."""
    handler, instance = find(mixer.handlers, handler_name, namespace), find(mixer.instances, instance_name, namespace)
    if handler is not None and instance is not None:
        return False
    kinds = {name.split(".")[1] for name in (handler_name, instance_name) if "." in name}
    kinds |= {each.kind for each in (handler, instance) if each is not None}
    asked = instance.settings if instance is not None else None
    remote = isinstance(asked, RemoteInstance) and asked.variety in {Variety.CHECK, Variety.CHECK_WITH_OUTPUT}
    return remote or not kinds.isdisjoint(CHECKING)


# Outputs of adapters in the header operations of rules: ``x.output.value``.

FIELDS: Final = ("requestHeaderOperations", "responseHeaderOperations")


def vocabulary_for(mixer: Mixer, rule: ResourceLike) -> Mapping[str, ValueType]:
    """The known attributes, including the outputs of the rule's adapters."""
    found = dict(VOCABULARY)
    said: Rule = rule.resource
    for action in said.actions:
        handler = find(mixer.handlers, action.handler, rule.namespace)
        for reference in action.instances if action.name else ():
            instance = find(mixer.instances, reference, rule.namespace)
            if handler is None or instance is None or not accepts_instance(handler, instance):
                continue
            given = instance.settings.outputs if isinstance(instance.settings, RemoteInstance) else ()
            found |= {f"{action.name}.output.{each.name}": ValueType(each.type) for each in given}
    return found


def invalid_header_values(mixer: Mixer, rule: ResourceLike) -> Iterator[tuple[Path, str]]:
    """Header values that use unknown outputs, each with the reason."""
    said: Rule = rule.resource
    if not any(".output." in text for field in FIELDS for each in getattr(said, field) for text in each.values):
        return
    known = vocabulary_for(mixer, rule)
    for field in FIELDS:
        for index, operation in enumerate(getattr(said, field)):
            for place, text in enumerate(operation.values):
                try:
                    compile_expression(text, known)
                except ConfigError as error:
                    yield ("spec", field, index, "values", place), error.message


def with_known_values(mixer: Mixer, rule: ResourceLike) -> Rule:
    """A rule without such values, as in Istio; proxies would reject an expression that they cannot evaluate."""
    said: Rule = rule.resource
    lost = {path for path, _ in invalid_header_values(mixer, rule)}
    if not lost:
        return said
    request, response = (tuple(_kept(getattr(said, field), field, lost)) for field in FIELDS)
    return attrs.evolve(said, requestHeaderOperations=request, responseHeaderOperations=response)


def _kept(operations: tuple[HeaderOperation, ...], field: str, lost: set[Path]) -> Iterator[HeaderOperation]:
    for index, each in enumerate(operations):
        values = tuple(
            text for place, text in enumerate(each.values) if ("spec", field, index, "values", place) not in lost
        )
        # Without a value to replace it, the header stays unchanged.
        if values or each.operation is Operation.REMOVE or not each.values:
            yield attrs.evolve(each, values=values)


# Metrics of the adapter ``prometheus`` of Istio 1.4.

NAMESPACE: Final = "istio"
OWN: Final = frozenset(
    {
        "istio_requests_total",
        "istio_request_duration_milliseconds",
        "istio_request_bytes",
        "istio_response_bytes",
        "istio_request_messages_total",
        "istio_response_messages_total",
        "istio_tcp_connections_opened_total",
        "istio_tcp_connections_closed_total",
        "istio_tcp_received_bytes_total",
        "istio_tcp_sent_bytes_total",
    }
)
"""Metrics that every proxy reports without configuration, with the current labels."""
MOST_BUCKETS: Final = 200
DEFAULT_BUCKETS: Final = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
"""The default buckets in seconds, as in the Prometheus client for Go."""
_NAME: Final = re.compile(r"[a-zA-Z_][a-zA-Z0-9_]*")
_RENAMED: Final = str.maketrans({"/": "_", ".": "_", " ": "_", "-": None})


class Named(Protocol):
    """A handler or an instance."""

    @property
    def name(self) -> str: ...
    @property
    def namespace(self) -> str: ...
    @property
    def said(self) -> str: ...


def mixer_full_name(part: Named, kind: str) -> str:
    """The full name of a handler or instance: ``doublerequestcount.instance.istio-system``."""
    short = part.said == f"{part.name}.{part.namespace}"
    return f"{part.name}.{kind}.{part.namespace}" if short else part.said


def safe(name: str) -> str:
    """A name with the characters that Prometheus allows."""
    return name.removeprefix("/").translate(_RENAMED)


def metric_name(metric: PrometheusMetric) -> str:
    """The name of the metric in Prometheus."""
    return f"{safe(metric.namespace) or NAMESPACE}_{safe(metric.name or metric.instanceName)}"


def metrics_of_instance(settings: Prometheus, instance: Named) -> Iterator[PrometheusMetric]:
    """The valid metrics that use an instance."""
    for each in settings.metrics:
        if each.instanceName == mixer_full_name(instance, "instance") and not any(mistakes(each)):
            yield each


def buckets_of(metric: PrometheusMetric) -> tuple[float, ...]:
    """The upper bounds of a metric's buckets; () if it has none."""
    if metric.kind is not MetricKind.DISTRIBUTION:
        return ()
    said = metric.buckets
    if said is None:
        return DEFAULT_BUCKETS
    if said.explicitBuckets is not None:
        return said.explicitBuckets.bounds
    if said.linearBuckets is not None:
        return tuple(_linear(said.linearBuckets))
    return tuple(_exponential(said.exponentialBuckets)) if said.exponentialBuckets is not None else DEFAULT_BUCKETS


def _linear(said: LinearBuckets) -> Iterator[float]:
    for index in range(min(said.numFiniteBuckets, MOST_BUCKETS) + 1):
        yield said.offset + said.width * index


def _exponential(said: ExponentialBuckets) -> Iterator[float]:
    bound = said.scale
    for _ in range(min(said.numFiniteBuckets, MOST_BUCKETS) + 1):
        yield bound
        bound *= said.growthFactor


def mistakes(metric: PrometheusMetric) -> Iterator[tuple[str, str]]:
    """Errors in a metric: fields, each with the reason."""
    if metric.kind is MetricKind.UNSPECIFIED:
        yield "kind", "a metric needs a kind: COUNTER, GAUGE or DISTRIBUTION"
    if not metric.instanceName:
        yield (
            "instanceName",
            "a metric needs the full name of its instance, such as requestcount.instance.istio-system",
        )
    name = metric_name(metric)
    if not _NAME.fullmatch(name):
        yield "name", f'"{name}" is not a valid metric name: use letters, digits and _'
    for label in metric.labelNames:
        if not _NAME.fullmatch(safe(label)) or safe(label) == "le":
            yield "labelNames", f'"{label}" is not a valid label name: use letters, digits and _'
    if len(set(map(safe, metric.labelNames))) < len(metric.labelNames):
        yield "labelNames", "two labels have the same name"
    bounds = buckets_of(metric)
    rising = all(one < other for one, other in pairwise(bounds))
    if metric.kind is MetricKind.DISTRIBUTION and not (bounds and rising and len(bounds) <= MOST_BUCKETS):
        yield "buckets", f"the bounds must increase, and there must be at most {MOST_BUCKETS}"
