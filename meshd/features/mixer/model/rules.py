"""Rules of Mixer with their handlers and instances. Pure.

Source for the instances that a handler accepts: ``SupportedTemplates`` in ``mixer/adapter/metadata`` of Istio 1.4.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property
from typing import Any, Final

import attrs

from meshd.config.kinds.conversion import Converter
from meshd.config.kinds.fields import thaw
from meshd.config.kinds.problems import FIELD_NOT_SUPPORTED, Problem, error, warning
from meshd.config.model.mesh import Mesh
from meshd.config.model.resource import NamedResource
from meshd.config.yaml.document import Path
from meshd.errors import ConfigError
from meshd.features.mixer.kinds import (
    MIXER_KINDS,
    Action,
    Handler,
    HeaderOperation,
    Instance,
    Operation,
    QuotaSpec,
    QuotaSpecBinding,
    Rule,
)
from meshd.features.mixer.language.compiler import compile_expression
from meshd.features.mixer.language.values import VOCABULARY, ValueType
from meshd.features.mixer.model.adapters import (
    RemoteAdapterIndex,
    RemoteHandler,
    RemoteInstance,
    ResourceLike,
    full_name,
)
from meshd.features.mixer.model.descriptors import Variety
from meshd.grouping import grouped

ADAPTERS: Final[Mapping[str, tuple[str, ...]]] = {
    "denier": ("checknothing", "listentry", "quota"),
    "listchecker": ("listentry",),
    "memquota": ("quota",),
    "redisquota": ("quota",),
    "prometheus": ("metric",),
    "stdio": ("logentry", "metric"),
    "fluentd": ("logentry",),
}
"""The built-in adapters, each with the templates that it supports."""
TEMPLATES: Final = ("checknothing", "listentry", "quota", "metric", "logentry")
"""The built-in templates. Adapters and templates have the names of their kinds."""
REPORTING_KINDS: Final = frozenset(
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
ENFORCING_KINDS: Final = frozenset(["opa", "apikey", "authorization"])
"""Istio's other adapters and templates that decide about requests."""

PERMISSION_DENIED: Final = 7
"""The status of a denier, as a code of gRPC."""
CHECKING_KINDS: Final = ENFORCING_KINDS | {"denier", "listchecker", "checknothing", "listentry"}
"""All of Istio's adapters and templates that decide about access."""

_CONVERTER: Final = Converter()


def read_params(resource: Handler | Instance, path: Path = ("spec", "params")) -> tuple[Any, str, tuple[Problem, ...]]:
    """The settings in ``params``.

    Returns:
        The settings, or None if they cannot be used; the name of the adapter or template; and all problems.
    """
    name = resource.compiledAdapter if isinstance(resource, Handler) else resource.compiledTemplate
    if name not in (ADAPTERS if isinstance(resource, Handler) else TEMPLATES):
        return None, name, ()
    settings, problems = _CONVERTER.structure(thaw(resource.params), MIXER_KINDS[name], path)
    return settings, name, problems


@attrs.frozen
class HandlerOrInstance:
    """A handler or an instance. ``istio_name`` is its name in Istio: ``denier.default``."""

    name: str
    namespace: str
    kind: str
    settings: Any
    istio_name: str

    @property
    def quota_names(self) -> set[str]:
        """The names by which the limits of a handler can refer to an instance."""
        return {self.name, *(f"{self.name}.{kind}{self.namespace}" for kind in ("", "instance.", f"{self.kind}."))}


class _NamedParts(tuple[HandlerOrInstance, ...]):  # noqa: SLOT001 - the index needs a dictionary
    """Handlers or instances with an index for ``find_part``."""

    @cached_property
    def by_name(self) -> Mapping[tuple[str, str], list[HandlerOrInstance]]:
        return grouped(((each.name, each.namespace), each) for each in self)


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
        remote = grouped(
            (kind, HandlerOrInstance(each.name, each.namespace, kind, settings, full_name(each, kind)))
            for kind, each, settings, _ in RemoteAdapterIndex(kinds).results()
            if settings is not None
        )
        return cls(
            tuple(kinds.get("rule", ())),
            _NamedParts((*_parts(kinds, "handler", ADAPTERS), *remote.get("handler", ()))),
            _NamedParts((*_parts(kinds, "instance", TEMPLATES), *remote.get("instance", ()))),
            tuple(kinds.get("QuotaSpec", ())),
            tuple(kinds.get("QuotaSpecBinding", ())),
        )

    def rules_in(self, *namespaces: str) -> list[NamedResource[Rule]]:
        """The rules of these namespaces, in the order in which proxies apply them."""
        rules = (each for each in self.rules if each.namespace in namespaces)
        return sorted(rules, key=lambda each: (each.namespace, each.name))

    def specs_of(self, binding: NamedResource[QuotaSpecBinding]) -> Iterator[NamedResource[QuotaSpec]]:
        """The QuotaSpecs that a binding names."""
        for reference in binding.resource.quotaSpecs:
            wanted = (reference.name, reference.namespace or binding.namespace)
            yield from self._specs_by_name.get(wanted, ())

    @cached_property
    def _specs_by_name(self) -> Mapping[tuple[str, str], list[NamedResource[QuotaSpec]]]:
        return grouped(((each.name, each.namespace), each) for each in self.specs)

    def instances_of(self, action: Action, namespace: str) -> Iterator[tuple[HandlerOrInstance, HandlerOrInstance]]:
        """The handler of an action with each instance that it gets. ``namespace`` is that of the rule."""
        handler = find_part(self.handlers, action.handler, namespace)
        for reference in action.instances:
            instance = find_part(self.instances, reference, namespace)
            if handler is not None and instance is not None and accepts_instance(handler, instance):
                yield handler, instance


def _parts(
    kinds: Mapping[str, Iterable[NamedResource[Any]]], general: str, supported: Iterable[str]
) -> Iterator[HandlerOrInstance]:
    for each in kinds.get(general, ()):
        settings, kind, _ = read_params(each.resource)
        if settings is not None:
            yield HandlerOrInstance(each.name, each.namespace, kind, settings, f"{each.name}.{each.namespace}")
    for kind in supported:
        for each in kinds.get(kind, ()):
            yield HandlerOrInstance(each.name, each.namespace, kind, each.resource, full_name(each, kind))


def find_part(parts: Iterable[HandlerOrInstance], reference: str, namespace: str) -> HandlerOrInstance | None:
    """The part that a rule names as ``name``, ``name.kind``, ``name.namespace`` or ``name.kind.namespace``."""
    name, _, suffix = reference.partition(".")
    if isinstance(parts, _NamedParts):
        parts = [
            part for each in (namespace, suffix.rpartition(".")[2]) for part in parts.by_name.get((name, each), ())
        ]
    for part in parts:
        suffixes = {"", part.kind, f"{part.kind}.{part.namespace}", part.namespace}
        names_namespace = suffix.endswith(part.namespace) and bool(suffix)
        if part.name == name and suffix in suffixes and (names_namespace or part.namespace == namespace):
            return part
    return None


def unsupported_problem(path: Path, noun: str, name: str, names: Iterable[str]) -> Problem:
    """The finding for an adapter or template that meshd does not support."""
    if name in REPORTING_KINDS:
        reason = f"meshd does not support Mixer's {noun} {name}: it has no effect; proxies have Istio's metrics and access logs"
        return warning(path, reason, code=FIELD_NOT_SUPPORTED)
    if name in ENFORCING_KINDS:
        reason = f"meshd does not support Mixer's {noun} {name} yet, and ignoring it would allow more than this resource does"
        return error(path, reason, code=FIELD_NOT_SUPPORTED)
    return error(path, f"there is no {noun} {name!r}: meshd has {', '.join(names)}")


def accepts_instance(handler: HandlerOrInstance, instance: HandlerOrInstance) -> bool:
    """Whether a handler's adapter supports the template of an instance; it does not get other instances."""
    adapter, template = handler.settings, instance.settings
    if isinstance(adapter, RemoteHandler):
        return isinstance(template, RemoteInstance) and template.template in adapter.templates
    return instance.kind in ADAPTERS[handler.kind]


def is_invalid_check(mixer: Mixer, handler_name: str, instance_name: str, namespace: str) -> bool:
    """Whether an action decides about access, but cannot run: its other part is missing, invalid or not supported."""
    handler = find_part(mixer.handlers, handler_name, namespace)
    instance = find_part(mixer.instances, instance_name, namespace)
    if handler is not None and instance is not None:
        return False
    kinds = {name.split(".")[1] for name in (handler_name, instance_name) if "." in name}
    kinds |= {each.kind for each in (handler, instance) if each is not None}
    settings = instance.settings if instance is not None else None
    remote = isinstance(settings, RemoteInstance) and settings.variety in {Variety.CHECK, Variety.CHECK_WITH_OUTPUT}
    return remote or not kinds.isdisjoint(CHECKING_KINDS)


# Outputs of adapters in the header operations of rules: ``x.output.value``.

HEADER_OPERATION_FIELDS: Final = ("requestHeaderOperations", "responseHeaderOperations")


def vocabulary_for(mixer: Mixer, rule: ResourceLike) -> Mapping[str, ValueType]:
    """The known attributes, including the outputs of the rule's adapters."""
    vocabulary = dict(VOCABULARY)
    resource: Rule = rule.resource
    for action in resource.actions:
        for _, instance in mixer.instances_of(action, rule.namespace) if action.name else ():
            outputs = instance.settings.outputs if isinstance(instance.settings, RemoteInstance) else ()
            vocabulary |= {f"{action.name}.output.{each.name}": ValueType(each.type) for each in outputs}
    return vocabulary


def header_values(rule: Rule) -> Iterator[tuple[Path, str]]:
    """The expressions in the header operations of a rule, each with its position."""
    for field in HEADER_OPERATION_FIELDS:
        for index, operation in enumerate(getattr(rule, field)):
            for position, text in enumerate(operation.values):
                yield ("spec", field, index, "values", position), text


def invalid_header_values(mixer: Mixer, rule: ResourceLike) -> Iterator[tuple[Path, str]]:
    """Header values that use unknown outputs, each with the reason."""
    if not any(".output." in text for _, text in header_values(rule.resource)):
        return
    vocabulary = vocabulary_for(mixer, rule)
    for path, text in header_values(rule.resource):
        try:
            compile_expression(text, vocabulary)
        except ConfigError as error:
            yield path, error.message


def with_known_values(mixer: Mixer, rule: ResourceLike) -> Rule:
    """A rule without its ``invalid_header_values``, as in Istio; proxies would reject an expression that they cannot evaluate."""
    resource: Rule = rule.resource
    invalid = {path for path, _ in invalid_header_values(mixer, rule)}
    if not invalid:
        return resource
    request, response = (
        tuple(_valid_operations(getattr(resource, field), field, invalid)) for field in HEADER_OPERATION_FIELDS
    )
    return attrs.evolve(resource, requestHeaderOperations=request, responseHeaderOperations=response)


def _valid_operations(
    operations: tuple[HeaderOperation, ...], field: str, invalid: set[Path]
) -> Iterator[HeaderOperation]:
    for index, each in enumerate(operations):
        values = tuple(
            text
            for position, text in enumerate(each.values)
            if ("spec", field, index, "values", position) not in invalid
        )
        # Without a value to replace it, the header stays unchanged.
        if values or each.operation is Operation.REMOVE or not each.values:
            yield attrs.evolve(each, values=values)


def mixer_of(mesh: Mesh) -> Mixer:
    """The rules, handlers and instances of a mesh."""
    mixer = mesh.mixer
    return mixer if isinstance(mixer, Mixer) else Mixer()
