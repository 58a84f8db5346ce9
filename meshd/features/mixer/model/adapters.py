"""Adapters of Mixer that run as separate programs, and the messages that they receive. Pure.

In ``params``, a value of the template's message is text: an expression, or a constant in quotes. This module encodes
the constants, and the proxy encodes the expressions.

Source: ``mixer/pkg/protobuf/yaml/dynamic`` and ``mixer/pkg/runtime/config/ephemeral.go`` of Istio 1.4.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator, Mapping
from itertools import groupby
from typing import Any, Final

import attrs

from meshd.config.kinds.conversion import describe, suggestion
from meshd.config.kinds.fields import thaw
from meshd.config.kinds.problems import Problem, error
from meshd.config.model.resource import NamedResource
from meshd.config.yaml.document import Document, Path
from meshd.errors import ConfigError
from meshd.features.mixer.kinds import AdapterInfo, Connection
from meshd.features.mixer.language.compiler import compile_expression
from meshd.features.mixer.language.protobuf import write, write_value
from meshd.features.mixer.language.values import VOCABULARY, ValueType
from meshd.features.mixer.model.descriptors import (
    INSTANCE,
    OUTPUT,
    Field,
    Message,
    Template,
    Variety,
    encode_settings,
    read_template,
)
from meshd.protocol.snapshot.mixer_reports import MixerOutput, MixerPart

POLICY_TYPE_PREFIX: Final = ".istio.policy.v1beta1."
"""Message types that contain one value and are written as this value."""
_INTEGER_TYPES: Final = frozenset(
    f"{sign}{kind}{size}" for sign in ("", "s", "u") for kind in ("int", "fixed") for size in (32, 64)
)
_SCALARS: Final[Mapping[str, ValueType]] = {
    "string": ValueType.STRING,
    "bool": ValueType.BOOL,
    "double": ValueType.DOUBLE,
    "float": ValueType.DOUBLE,
    **dict.fromkeys(_INTEGER_TYPES, ValueType.INT64),
}
"""The types that an expression for a field may have."""
_WRAPPER_TYPES: Final[Mapping[str, ValueType]] = {
    "IPAddress": ValueType.IP_ADDRESS,
    "TimeStamp": ValueType.TIMESTAMP,
    "Duration": ValueType.DURATION,
    "DNSName": ValueType.DNS_NAME,
    "EmailAddress": ValueType.EMAIL_ADDRESS,
    "Uri": ValueType.URI,
}
_WELL_KNOWN_TYPES: Final[Mapping[str, ValueType]] = {
    ".google.protobuf.Duration": ValueType.DURATION,
    ".google.protobuf.Timestamp": ValueType.TIMESTAMP,
}
NAME_FIELD_NUMBER: Final = 72295727
"""The field that ``mixgen`` adds to every template for the name of the instance."""
MAX_INSTANCE_VALUES: Final = 1000
"""The maximum number of values in an instance."""


@attrs.frozen
class EncodingPlan:
    """The steps of the encoding, and the expressions that they use."""

    parts: tuple[MixerPart, ...]
    values: tuple[tuple[str, str], ...]


def plan_encoding(template: Template, params: Any, name: str, path: Path) -> tuple[EncodingPlan, tuple[Problem, ...]]:
    """Plan the encoding of an instance.

    Args:
        template: The template of the instance.
        params: The params as plain data.
        name: The name of the instance, which the adapter gets too.
        path: The position of ``params``.

    Returns:
        The plan, which is unusable if there are problems; and the problems.
    """
    planner = _Planner(template)
    values = {key: each for key, each in params.items() if key != "name"} if isinstance(params, Mapping) else params
    planner.message(f".{template.package}.{INSTANCE}", values if values is not None else {}, path)
    planner.constant(write("string", NAME_FIELD_NUMBER, name))
    return EncodingPlan(tuple(_join_constants(planner.parts)), tuple(planner.values)), tuple(planner.problems)


def outputs(template: Template) -> tuple[MixerOutput, ...]:
    """The outputs that rules may use: fields whose types the expression language has."""
    message = template.messages.get(f".{template.package}.{OUTPUT}")
    return tuple(_outputs(template, message)) if message is not None else ()


def _outputs(template: Template, message: Message) -> Iterator[MixerOutput]:
    for each in message.fields:
        entry = template.messages.get(each.type)
        if entry is not None and entry.entry:
            if {inner.kind for inner in entry.fields} == {"string"}:
                yield MixerOutput(each.number, each.name, "map", ValueType.STRING_MAP.value)
            continue
        type_name = each.type.removeprefix(POLICY_TYPE_PREFIX)
        kind = _SCALARS.get(each.kind) or _WRAPPER_TYPES.get(type_name) or _WELL_KNOWN_TYPES.get(each.type)
        if each.kind == "enum":
            kind = ValueType.INT64
        if kind is not None and not each.repeated:
            written = each.kind if each.kind != "message" else type_name.removeprefix(".")
            yield MixerOutput(each.number, each.name, written, kind.value)


def _join_constants(parts: Iterable[MixerPart]) -> Iterator[MixerPart]:
    """Adjacent constants combined into one."""
    for is_constant, run in groupby(parts, lambda part: part.kind == "raw"):
        if not is_constant:
            yield from run
        elif data := b"".join(b64decode(part.text) for part in run):
            yield _constant_part(data)


def _constant_part(data: bytes) -> MixerPart:
    return MixerPart("raw", text=b64encode(data).decode())


def _quoted_constant(text: str) -> str | None:
    """The constant in quotes; None for an expression."""
    is_quoted = len(text) > 1 and text[0] == text[-1] and text[0] in "\"'"
    return text[1:-1] if is_quoted and text[0] not in text[1:-1] else None


class _Planner:
    """Processes one instance."""

    def __init__(self, template: Template) -> None:
        self._template = template
        self.parts: list[MixerPart] = []
        self.values: list[tuple[str, str]] = []
        self.problems: list[Problem] = []

    def constant(self, data: bytes) -> None:
        """Add constant bytes."""
        self.parts.append(_constant_part(data))

    def message(self, name: str, values: Any, path: Path) -> None:
        """Add the fields of a message."""
        message = self._template.messages.get(name)
        if message is None:
            self._report(path, f"the template's descriptor lacks the message {name[1:]}: create it again with mixgen")
            return
        if not isinstance(values, Mapping):
            self._report(path, f"expected a mapping, found {describe(values)}")
            return
        for key, value in values.items():
            field_path = (*path, key)
            found = message.find(key)
            if found is None:
                names = [each.name for each in message.fields if each.name != "name"]
                self._report(field_path, f"the template has no such field{suggestion(key, names)}")
            elif value is not None:
                self._field(found, value, field_path)

    def _report(self, path: Path, reason: str) -> None:
        self.problems.append(error(path, reason))

    def _field(self, field: Field, value: Any, path: Path) -> None:
        message = self._template.messages.get(field.type) if field.kind == "message" else None
        if message is not None and message.entry:
            self._map(field, message, value, path)
        elif not field.repeated:
            self._single_value(field, field.number, value, path)
        elif not isinstance(value, tuple | list):
            self._report(path, f"expected a list, found {describe(value)}")
        else:
            if field.packed:
                self.parts.append(MixerPart("open", field.number))
            for index, each in enumerate(value):
                self._single_value(field, 0 if field.packed else field.number, each, (*path, index))
            if field.packed:
                self.parts.append(MixerPart("close"))

    def _map(self, field: Field, entry: Message, value: Any, path: Path) -> None:
        if not isinstance(value, Mapping):
            self._report(path, f"expected a mapping, found {describe(value)}")
            return
        key_field, value_field = sorted(entry.fields, key=lambda each: each.number)
        if key_field.kind != "string":
            self._report(path, f"meshd does not support maps with {key_field.kind} keys")
            return
        for key, each in sorted(value.items()):
            self.parts.append(MixerPart("open", field.number))
            self.constant(write("string", key_field.number, key))
            self._single_value(value_field, value_field.number, each, (*path, key))
            self.parts.append(MixerPart("close"))

    def _single_value(self, field: Field, number: int, value: Any, path: Path) -> None:
        """Add one value, or one item of a list."""
        if field.kind == "message" and not field.type.startswith(POLICY_TYPE_PREFIX):
            self.parts.append(MixerPart("open", number))
            self.message(field.type, value, path)
            self.parts.append(MixerPart("close"))
        elif field.kind == "message":
            self._policy_value(field.type.removeprefix(POLICY_TYPE_PREFIX), number, value, path)
        elif field.kind == "enum":
            self._enum(field, number, value, path)
        elif field.kind in _SCALARS:
            self._scalar(field.kind, number, value, path)
        else:
            self._report(path, f"meshd does not support fields of type {field.kind}")

    def _scalar(self, kind: str, number: int, value: Any, path: Path) -> None:
        text = _quoted_constant(value) if isinstance(value, str) else None
        if isinstance(value, str) and (text is None or kind != "string"):
            self._expression(MixerPart(kind, number), value, (_SCALARS[kind],), path)
            return
        constant = text if text is not None else value
        fits = {
            ValueType.STRING: isinstance(constant, str),
            ValueType.BOOL: isinstance(constant, bool),
            ValueType.DOUBLE: isinstance(constant, int | float) and not isinstance(constant, bool),
            ValueType.INT64: _is_integer(constant),
        }
        if fits[_SCALARS[kind]]:
            self.constant(write(kind, number, int(constant) if _SCALARS[kind] is ValueType.INT64 else constant))
        else:
            self._report(path, f"expected {kind}, found {describe(value)}")

    def _enum(self, field: Field, number: int, value: Any, path: Path) -> None:
        names = self._template.enums.get(field.type, ())
        numbers: dict[str | int, int] = {**dict(names), **{each: each for _, each in names}}
        constant = _quoted_constant(value) if isinstance(value, str) else value
        if constant is None:
            step = MixerPart("enum", number, names=names)
            self._expression(step, value, (ValueType.STRING, ValueType.INT64), path)
        elif isinstance(constant, str | int | float) and constant in numbers:
            self.constant(write("enum", number, numbers[constant]))  # type: ignore[index]
        else:
            self._report(path, f"expected one of {', '.join(name for name, _ in names)}, found {describe(value)}")

    def _policy_value(self, kind: str, number: int, value: Any, path: Path) -> None:
        """Add a value of a type of ``istio.policy.v1beta1``."""
        if kind != "Value":
            if kind not in _WRAPPER_TYPES:
                self._report(path, f"meshd does not support fields of type {kind}")
            elif isinstance(value, str):
                self._expression(MixerPart(kind, number), value, (_WRAPPER_TYPES[kind],), path)
            else:
                self._report(path, f"expected an expression, found {describe(value)}")
            return
        text = _quoted_constant(value) if isinstance(value, str) else None
        if text is not None:
            self.constant(write_value(number, ValueType.STRING, text))
        elif isinstance(value, str):
            self._expression(MixerPart("Value", number), value, tuple(ValueType), path)
        elif isinstance(value, bool):
            self.constant(write_value(number, ValueType.BOOL, value))
        elif isinstance(value, int | float):
            # Mixer reads every YAML number as a DOUBLE.
            self.constant(write_value(number, ValueType.DOUBLE, value))
        else:
            self._report(path, f"expected an expression, found {describe(value)}")

    def _expression(self, step: MixerPart, text: str, wanted: tuple[ValueType, ...], path: Path) -> None:
        try:
            expression = compile_expression(text, VOCABULARY)
        except ConfigError as cause:
            self._report(path, f"{cause.path}: {cause.message}")
            return
        if expression.type not in wanted:
            self._report(path, f"the expression has the type {expression.type} and must be {' or '.join(wanted)}")
        elif len(self.values) >= MAX_INSTANCE_VALUES:
            self._report(path, f"an instance has at most {MAX_INSTANCE_VALUES} values")
        else:
            key = str(len(self.values))
            self.values.append((key, text))
            kind = expression.type.value if step.kind == "Value" else ""
            self.parts.append(attrs.evolve(step, text=key, type=kind))


def _is_integer(value: Any) -> bool:
    whole = isinstance(value, int) or (isinstance(value, float) and value.is_integer())
    return whole and not isinstance(value, bool) and -(2**63) <= value < 2**64


# Mixer's external adapters: handlers combined with their adapters, instances with their templates.

REMOTE_ADAPTER_KINDS: Final = ("template", "adapter")
"""The kinds of adapters and templates."""
Name = tuple[str, str]
"""Namespace and name."""
_PARAMS: Final[Path] = ("spec", "params")


ResourceLike = Document | NamedResource[Any]
"""A document, or its compiled form."""


@attrs.frozen
class RemoteHandler:
    """A handler with an external adapter."""

    connection: Connection
    namespace: str
    """The namespace of the handler, where short names are resolved."""
    config: str
    """The encoded settings for the adapter."""
    templates: tuple[Name, ...]


@attrs.frozen
class RemoteInstance:
    """An instance for an external adapter."""

    template: Name
    variety: Variety
    method: str
    plan: EncodingPlan
    outputs: tuple[MixerOutput, ...]


class RemoteAdapterIndex:
    """The templates and adapters of a mesh, and the results for handlers and instances."""

    def __init__(self, kinds: Mapping[str, Iterable[ResourceLike]]) -> None:
        self._kinds = kinds
        self._adapters: dict[Name, AdapterInfo] = {
            (each.namespace, each.name): each.resource for each in kinds.get("adapter", ())
        }
        self._templates: dict[Name, Template] = dict(_templates(kinds.get("template", ())))

    def handler(self, document: ResourceLike) -> tuple[RemoteHandler | None, tuple[Problem, ...]]:
        """The result for a handler, and its problems."""
        reference = document.resource.adapter
        adapter = _find(self._adapters, reference, "adapter", document.namespace)
        if adapter is None:
            return None, (_missing_problem("adapter", reference),)
        info = self._adapters[adapter]
        named = [(name, _find(self._templates, name, "template", adapter[0])) for name in info.templates]
        missing = next((name for name, template in named if template is None), None)
        if missing is not None:
            reason = f'its adapter "{reference}" needs the template "{missing}", which is missing or invalid'
            return None, (error(("spec", "adapter"), f"{reason}: apply the document that mixgen creates for it"),)
        try:
            config = "" if info.sessionBased else encode_settings(info.config, thaw(document.resource.params))
        except ConfigError as cause:
            return None, (error(_PARAMS, cause.message),)
        templates = tuple(template for _, template in named if template is not None)
        return RemoteHandler(document.resource.connection, document.namespace, config, templates), ()

    def instance(self, document: ResourceLike) -> tuple[RemoteInstance | None, tuple[Problem, ...]]:
        """The result for an instance, and its problems."""
        reference = document.resource.template
        name = _find(self._templates, reference, "template", document.namespace)
        if name is None:
            return None, (_missing_problem("template", reference),)
        template = self._templates[name]
        planned, problems = plan_encoding(template, document.resource.params, full_name(document, "instance"), _PARAMS)
        if problems:
            return None, problems
        return RemoteInstance(name, template.variety, template.method, planned, outputs(template)), ()

    def results(self) -> Iterator[tuple[str, ResourceLike, RemoteHandler | RemoteInstance | None, tuple[Problem, ...]]]:
        """For each handler and instance of an external adapter: its kind, itself, its result and its problems."""
        for each in self._kinds.get("handler", ()):
            if each.resource.adapter and not each.resource.compiledAdapter:
                yield "handler", each, *self.handler(each)
        for each in self._kinds.get("instance", ()):
            if each.resource.template and not each.resource.compiledTemplate:
                yield "instance", each, *self.instance(each)


def full_name(document: ResourceLike, kind: str) -> str:
    """The full name in Istio: ``keyval.instance.istio-system``."""
    return f"{document.name}.{kind}.{document.namespace}"


def _templates(documents: Iterable[ResourceLike]) -> Iterator[tuple[Name, Template]]:
    for each in documents:
        try:
            yield (each.namespace, each.name), read_template(each.resource.descriptor)
        except ConfigError:
            # The validation of the document reports this error.
            continue


def _find(by_name: Mapping[Name, Any], reference: str, kind: str, namespace: str) -> Name | None:
    """The object that a reference ``name``, ``name.namespace`` or ``name.kind.namespace`` means."""
    name, _, rest = reference.partition(".")
    owner = rest.removeprefix(f"{kind}.") if rest != kind else ""
    key = (owner or namespace, name)
    return key if key in by_name else None


def _missing_problem(noun: str, reference: str) -> Problem:
    reason = f'there is no valid {noun} "{reference}": apply the document of kind {noun} that mixgen creates'
    return error(("spec", noun), reason)
