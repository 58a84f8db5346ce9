"""Reads the protobuf descriptors of Mixer's templates and adapters. Pure.

``mixgen`` creates them: a ``FileDescriptorSet`` in base64, with all files that the template's own file imports.

Source: ``mixer/pkg/runtime/config/descriptorUtil.go`` of Istio 1.4, and the output of its code generator for a
template.
"""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator, Mapping
from enum import IntEnum
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

import attrs

from meshd.config.kinds.fields import Map
from meshd.errors import ConfigError
from meshd.net.protobuf import InvalidMessage, field, fields_of
from meshd.units import MIB

if TYPE_CHECKING:
    from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorSet

VARIETY, TEMPLATE_NAME = 72295727, 72295888
"""Options of a template's file. Source: ``mixer/adapter/model/v1beta1/extensions.proto``."""
INSTANCE, OUTPUT, SETTINGS = "InstanceMsg", "OutputMsg", "Params"
_UNKNOWN_FIELD_ERROR: Final = re.compile(r'Message type "([^"]*)" has no field named "([^"]*)".*\[(.*)\]', re.DOTALL)
CACHE_SIZE: Final = 64
"""The number of cached descriptors. Each is needed repeatedly, and reading one takes 5 ms."""
MAX_DESCRIPTOR_LENGTH: Final = 4 * MIB
"""The maximum length of a descriptor in characters. Those of Istio have 140,000."""


class Variety(IntEnum):
    """When the proxy calls the adapters of a template."""

    CHECK = 0
    REPORT = 1
    QUOTA = 2
    ATTRIBUTE_GENERATOR = 3
    CHECK_WITH_OUTPUT = 4


@attrs.frozen
class Field:
    """A field of a message."""

    name: str
    json_name: str
    number: int
    kind: str
    """``string``, ``int64``, ``message``, ``enum`` ..."""
    type: str = ""
    """The full name of its message or enumeration."""
    repeated: bool = False
    packed: bool = False


@attrs.frozen
class Message:
    """A message's fields."""

    fields: tuple[Field, ...]
    entry: bool = False
    """Whether it is the entry type of a map."""

    def find(self, name: str) -> Field | None:
        """A field by one of its two names."""
        return next((each for each in self.fields if name in {each.name, each.json_name}), None)


@attrs.frozen
class Template:
    """The message that the adapters of a template get, and the method."""

    name: str
    package: str
    variety: Variety
    method: str
    """``/keyval.HandleKeyvalService/HandleKeyval``."""
    messages: Map[str, Message] = attrs.field(repr=False)
    """The messages of an instance and of its output, by full name."""
    enums: Map[str, tuple[tuple[str, int], ...]] = attrs.field(repr=False)


@lru_cache(maxsize=CACHE_SIZE)
def read_template(text: str) -> Template:
    """A template's descriptor.

    Raises:
        ConfigError: It is not valid.
    """
    files = _files(text)
    marked = [each for each in files.file if _option(each.options.SerializeToString(), VARIETY) is not None]
    if len(marked) != 1:
        raise ConfigError(
            f"{len(marked)} of its files have a template_variety, but exactly one must have it: create it again with mixgen"
        )
    (template_file,) = marked
    options = template_file.options.SerializeToString()
    name = _option(options, TEMPLATE_NAME)
    variety = _option(options, VARIETY)
    services = [each for each in template_file.service if each.name.startswith("Handle") and each.method]
    if not isinstance(name, bytes) or variety not in set(Variety) or not services:
        raise ConfigError(
            "it does not contain the handler service of a template: create it with mixgen from the template's file"
        )
    service = services[0]
    structure = _Structure(files)
    root = f".{template_file.package}."
    messages = dict(structure.reachable((f"{root}{INSTANCE}", f"{root}{OUTPUT}")))
    if f"{root}{INSTANCE}" not in messages:
        raise ConfigError(f"it has no message {INSTANCE}: create it with mixgen")
    return Template(
        name.decode("utf-8", "replace"),
        template_file.package,
        Variety(int(variety or 0)),
        f"/{template_file.package}.{service.name}/{service.method[0].name}",
        Map(messages),
        Map(structure.enums),
    )


def _files(text: str) -> FileDescriptorSet:
    # The library is large, so it is loaded only if there are such documents.
    from google.protobuf.descriptor_pb2 import FileDescriptorSet
    from google.protobuf.message import DecodeError

    if len(text) > MAX_DESCRIPTOR_LENGTH:
        raise ConfigError(f"it has more than {MAX_DESCRIPTOR_LENGTH} characters")
    try:
        return FileDescriptorSet.FromString(b64decode(text, validate=True))
    except (ValueError, DecodeError) as error:
        raise ConfigError("it is not a FileDescriptorSet in base64: create it with mixgen") from error


def _option(options: bytes, number: int) -> int | bytes | None:
    """An extension of a file's options; the library returns it among the unknown fields."""
    try:
        return fields_of(options).get(number)
    except InvalidMessage as error:
        raise ConfigError(f"its options cannot be read: {error}") from error


class _Structure:
    """The messages of a set of files, by full name."""

    def __init__(self, files: FileDescriptorSet) -> None:
        self._found: dict[str, tuple[DescriptorProto, bool]] = {}
        self.enums: dict[str, tuple[tuple[str, int], ...]] = {}
        for file in files.file:
            root = f".{file.package}" if file.package else ""
            self._add(root, file, proto3=file.syntax == "proto3")

    def _add(self, root: str, holder: Any, *, proto3: bool) -> None:
        for enum in holder.enum_type:
            self.enums[f"{root}.{enum.name}"] = tuple((each.name, each.number) for each in enum.value)
        inner: Iterable[DescriptorProto] = (
            holder.message_type if hasattr(holder, "message_type") else holder.nested_type
        )
        for message in inner:
            name = f"{root}.{message.name}"
            self._found[name] = (message, proto3)
            self._add(name, message, proto3=proto3)

    def reachable(self, names: tuple[str, ...]) -> Iterator[tuple[str, Message]]:
        """These messages, and the messages of their fields."""
        waiting, seen = [name for name in names if name in self._found], set(names)
        while waiting:
            name = waiting.pop()
            message, proto3 = self._found[name]
            fields = tuple(_field(each, proto3=proto3) for each in message.field)
            yield name, Message(fields, message.options.map_entry)
            for each in fields:
                if each.type in self._found and each.type not in seen:
                    seen.add(each.type)
                    waiting.append(each.type)


def _field(descriptor: FieldDescriptorProto, *, proto3: bool) -> Field:
    kind = descriptor.Type.Name(descriptor.type).removeprefix("TYPE_").lower()
    repeated = descriptor.label == descriptor.LABEL_REPEATED
    scalar = kind not in {"string", "bytes", "message", "group"}
    packed = descriptor.options.packed if descriptor.options.HasField("packed") else proto3
    # Descriptors that were not created by a tool may lack the second name.
    first, *rest = descriptor.name.split("_")
    camel = first + "".join(each.capitalize() for each in rest)
    return Field(
        descriptor.name,
        descriptor.json_name or camel,
        descriptor.number,
        kind,
        descriptor.type_name,
        repeated=repeated,
        packed=repeated and scalar and packed,
    )


def encode_settings(config: str, params: Mapping[str, Any] | None) -> str:
    """The ``params`` of a handler in the form that its adapter expects.

    This is an ``Any`` in base64, or "" if the adapter has no settings.

    Args:
        config: The adapter's descriptor, "" for none.
        params: Plain data.

    Raises:
        ConfigError: The descriptor is not valid, or the params do not match it.
    """
    if not config:
        return ""
    from google.protobuf.descriptor_pool import DescriptorPool
    from google.protobuf.json_format import ParseDict, ParseError
    from google.protobuf.message_factory import GetMessageClass

    files = _files(config)
    named = [each for each in files.file if any(message.name == SETTINGS for message in each.message_type)]
    if not named:
        raise ConfigError(f"the adapter's config has no message {SETTINGS}: create it with mixgen")
    name = f"{named[-1].package}.{SETTINGS}".removeprefix(".")
    pool = DescriptorPool()
    try:
        for each in files.file:
            pool.AddSerializedFile(each.SerializeToString())
        message = GetMessageClass(pool.FindMessageTypeByName(name))()
    except (TypeError, KeyError, ValueError) as error:
        raise ConfigError("the adapter's config lacks files that it imports: create it with mixgen") from error
    try:
        ParseDict(dict(params or {}), message)
    except ParseError as error:
        raise ConfigError(_shorten_error(str(error))) from error
    data = field(1, f"type.googleapis.com/{name}".encode()) + field(2, message.SerializeToString(deterministic=True))
    return b64encode(data).decode()


def _shorten_error(message: str) -> str:
    """A shorter version of the library's error message."""
    unknown = _UNKNOWN_FIELD_ERROR.search(message)
    if unknown is None:
        return " ".join(message.split())
    names = ", ".join(re.findall(r"'(\w+)'", unknown[3])) or "none"
    return f'the adapter has no setting "{unknown[2]}" in {unknown[1]}, whose fields are: {names}'
