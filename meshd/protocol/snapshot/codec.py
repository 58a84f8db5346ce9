"""Converts snapshots, messages and stored records to plain JSON values and back, and checks every type strictly. Pure.

The types decide about the form, not the values: a float field is written as a float even if its value is ``0``. So
equal values have equal bytes. Fields with their default value are left out. A member of a union has the name of its
class in ``type``. The reader accepts only what the writer produces: an unknown field, an unknown ``type``, a number
instead of a string, or a missing field is a ``ConfigError`` with the path.

Releases know different features (``protocol/snapshot/formats.py``). A writer uses the format of the reading process and
leaves out what this process does not know. Names of optional parts end with ``?``: a reader that does not know such a
part ignores it and can report its name. An unknown name without this mark is an error.

``docs/develop/dependencies.md`` compares this module with a general converter.
"""

from __future__ import annotations

import math
import sys
import types
import typing
from collections.abc import Callable, Hashable, Mapping
from enum import Enum
from functools import cache

import attrs

from meshd.errors import ConfigError
from meshd.protocol.snapshot.formats import GATES, Gate, gates_by_part
from meshd.text import parse_json

Json: typing.TypeAlias = "bool | int | float | str | list[Json] | dict[str, Json] | None"
"""The types that ``json`` reads and writes."""

Write = Callable[[typing.Any], Json]
Read = Callable[[Json, str], typing.Any]

T = typing.TypeVar("T")

TAG = "type"
OPTIONAL_MARK = "?"
"""The end of a name that unknown readers may ignore."""


MAX_OMITTED_PARTS = 64
MAX_NAME_LENGTH = 80


class UnknownPart(ConfigError):
    """A newer release wrote a part that this release does not know and must not ignore."""


class OmittedValue(ConfigError):
    """The reader does not know this value. The optional field or the list that contains it continues without it."""


@attrs.frozen
class Codec:
    """The writer and the reader for one type, created by ``Codecs.of``."""

    write: Write
    read: Read
    """Converts a plain value; the second argument is its path for errors."""


class Codecs:
    """The codecs of all types that were used so far; each encoder or decoder has one ``Codecs``."""

    def __init__(self, reader: int | None = None, *, lenient: bool = False, gates: tuple[Gate, ...] = GATES) -> None:
        """Create an empty collection.

        Args:
            reader: The format that the reading process knows. None for data that this release reads itself,
                and for people: everything, without marks.
            lenient: Ignore all unknown fields, marked or not, and accept an integer for a float.
            gates: The features that the last release lacks.
        """
        self.reader = reader
        self.lenient = lenient
        self._gates = gates_by_part(gates)
        self._known: dict[typing.Any, Codec] = {}
        self._omitted: set[str] = set()

    def take_omitted(self) -> tuple[str, ...]:
        """The features that were left out and the unknown names that were ignored since the last call."""
        omitted, self._omitted = self._omitted, set()
        return tuple(sorted(omitted))

    def note(self, name: str) -> None:
        """Remember a part that was left out or ignored. Unknown names come from another process, so only a few are kept."""
        if len(self._omitted) < MAX_OMITTED_PARTS:
            self._omitted.add(name[:MAX_NAME_LENGTH])

    def wire_name(self, part: str) -> str:
        """The name of a part in the written data."""
        gate = self._gates.get(part)
        name = part.rpartition(".")[2]
        return name if gate is None or gate.protects or self.reader is None else name + OPTIONAL_MARK

    def unknown_gate(self, part: str) -> Gate | None:
        """The gate that covers a part, if the reader does not know it."""
        gate = self._gates.get(part)
        return gate if gate is not None and self.reader is not None and gate.since > self.reader else None

    def leave_out(self, gate: Gate) -> None:
        """Continue without a feature that the configuration uses.

        Raises:
            ConfigError: the feature protects something, so it must not be left out.
        """
        if gate.protects:
            raise ConfigError(
                f"the new configuration needs {gate.name}, which this release of the proxy does not support; upgrade the proxy"
            )
        if gate.name:
            self.note(gate.name)

    def of(self, kind: typing.Any) -> Codec:
        """The codec of ``kind``: a primitive, an enum, an attrs class, a tuple, a mapping, an optional or a union.

        Raises:
            TypeError: for any other type; this is an error in the classes of the snapshot.
        """
        codec = self._known.get(kind)
        if codec is None:
            codec = self._known[kind] = self._make(kind)
        return codec

    def _make(self, kind: typing.Any) -> Codec:
        if kind is float and self.lenient:
            return Codec(_PRIMITIVES[float].write, _read_number)
        if kind in _PRIMITIVES:
            return _PRIMITIVES[kind]
        if isinstance(kind, type) and issubclass(kind, Enum):
            return _enum(kind, self)
        if isinstance(kind, type) and attrs.has(kind):
            return _record(kind, self)
        origin, arguments = typing.get_origin(kind), typing.get_args(kind)
        if origin is tuple:
            return _sequence(arguments, self)
        if origin is Mapping and arguments[0] is str:
            return _mapping(self.of(arguments[1]))
        if origin in (typing.Union, types.UnionType):
            return _union(arguments, self)
        raise TypeError(f"a snapshot cannot contain {kind!r}")


def read_json(data: bytes, kind: type[T], *, lenient: bool = True) -> T:
    """Read a record that meshd has written. By default, the fields of later releases are ignored.

    Raises:
        ConfigError: the data is not such a record.
    """
    value: T = cached_codec(typing.cast("Hashable", kind), lenient=lenient).read(parse_json(data), "")
    return value


@cache
def cached_codec(kind: Hashable, reader: int | None = None, *, lenient: bool = False) -> Codec:
    """The codec of a message or record. Creating it takes as long as ten messages."""
    return Codecs(reader, lenient=lenient).of(kind)


def _type_error(path: str, expected: str, value: Json) -> ConfigError:
    return ConfigError(f"expected {expected}, found {_describe(value)}", path=path)


def _describe(value: Json) -> str:
    names = {type(None): "nothing", bool: "a boolean", int: "a number", float: "a number", str: "a string"}
    return names.get(type(value), "a list" if isinstance(value, list) else "an object")


def _exact_reader(kind: type, expected: str) -> Read:
    def read(value: Json, path: str) -> Json:
        if type(value) is not kind:
            raise _type_error(path, expected, value)
        return value

    return read


def _read_float(value: Json, path: str) -> float:
    if type(value) is not float or not math.isfinite(value):
        raise _type_error(path, "a finite number", value)
    return value


def _read_number(value: Json, path: str) -> float:
    return _read_float(float(value) if type(value) is int and abs(value) <= sys.float_info.max else value, path)


_PRIMITIVES: typing.Final = {
    str: Codec(str, _exact_reader(str, "a string")),
    bool: Codec(bool, _exact_reader(bool, "true or false")),
    int: Codec(int, _exact_reader(int, "an integer")),
    # + 0.0 turns minus zero into zero: the two are equal, so their bytes must be equal.
    float: Codec(lambda value: float(value) + 0.0, _read_float),
}


def _enum(kind: type[Enum], codecs: Codecs) -> Codec:
    members = {member.value: member for member in kind}
    parts = {member: f"{kind.__name__}.{member.name}" for member in kind}
    unknown_gates = {member: gate for member, part in parts.items() if (gate := codecs.unknown_gate(part)) is not None}
    marked = {member for member, part in parts.items() if codecs.wire_name(part).endswith(OPTIONAL_MARK)}

    def write(value: typing.Any) -> Json:
        member = kind(value)
        if member in unknown_gates:
            codecs.leave_out(unknown_gates[member])
            raise OmittedValue(member.name)
        return f"{member.value}{OPTIONAL_MARK}" if member in marked else typing.cast("Json", member.value)

    def read(value: Json, path: str) -> Enum:
        member = members.get(value) if type(value) is str else None
        if member is None and type(value) is str and value.endswith(OPTIONAL_MARK):
            member = members.get(value.removesuffix(OPTIONAL_MARK))
            if member is None:
                codecs.note(f"{kind.__name__}.{value.removesuffix(OPTIONAL_MARK)}")
                raise OmittedValue(value)
        if member is None:
            raise UnknownPart(f"{value!r:.80} is not one of {', '.join(map(str, members))}", path=path)
        return member

    return Codec(write, read)


def _convert_known(
    convert: Callable[[typing.Any], typing.Any], values: typing.Iterable[typing.Any]
) -> list[typing.Any]:
    """The converted values, without those that the reader does not know."""
    converted = []
    for value in values:
        try:
            converted.append(convert(value))
        except OmittedValue:
            continue
    return converted


def _sequence(arguments: tuple[typing.Any, ...], codecs: Codecs) -> Codec:
    if len(arguments) == 2 and arguments[1] is Ellipsis:
        item = codecs.of(arguments[0])

        def read_many(value: Json, path: str) -> tuple[typing.Any, ...]:
            if type(value) is not list:
                raise _type_error(path, "a list", value)
            try:
                return tuple([item.read(each, f"{path}[{index}]") for index, each in enumerate(value)])
            except OmittedValue:
                return tuple(_convert_known(lambda at: item.read(value[at], f"{path}[{at}]"), range(len(value))))

        def write_many(values: typing.Any) -> Json:
            try:
                return [item.write(each) for each in values]
            except OmittedValue:
                return _convert_known(item.write, values)

        return Codec(write_many, read_many)

    items = [codecs.of(argument) for argument in arguments]

    def read_fixed(value: Json, path: str) -> tuple[typing.Any, ...]:
        if type(value) is not list or len(value) != len(items):
            raise _type_error(path, f"a list of {len(items)}", value)
        return tuple([codec.read(each, path) for codec, each in zip(items, value, strict=True)])

    return Codec(
        lambda values: [codec.write(each) for codec, each in zip(items, values, strict=True)],
        read_fixed,
    )


def _mapping(item: Codec) -> Codec:
    def read(value: Json, path: str) -> dict[str, typing.Any]:
        if type(value) is not dict:
            raise _type_error(path, "an object", value)
        return {key: item.read(each, f"{path}.{key}") for key, each in value.items()}

    return Codec(lambda values: {key: item.write(each) for key, each in values.items()}, read)


def _union(arguments: tuple[typing.Any, ...], codecs: Codecs) -> Codec:
    members = [argument for argument in arguments if argument is not types.NoneType]
    inner = codecs.of(members[0]) if len(members) == 1 else _tagged_union(members, codecs)
    if len(members) == len(arguments):
        return inner
    return Codec(
        lambda value: None if value is None else inner.write(value),
        lambda value, path: None if value is None else inner.read(value, path),
    )


def _tagged_union(members: list[type], codecs: Codecs) -> Codec:
    # The codec of a member is created with its first value, because most snapshots have few kinds of filters.
    by_name = {member.__name__: member for member in members}
    wire_names = {name: codecs.wire_name(name) for name in by_name}
    unknown_gates = {name: gate for name in by_name if (gate := codecs.unknown_gate(name)) is not None}

    def write(value: typing.Any) -> Json:
        name = type(value).__name__
        if name in unknown_gates:
            gate, substitute = unknown_gates[name], getattr(value, "substitute", None)
            if substitute is not None:
                # It refuses the requests, so the reader need not keep its old configuration, which may be open.
                codecs.note(gate.name)
                return write(substitute)
            codecs.leave_out(gate)
            raise OmittedValue(name)
        fields = codecs.of(by_name[name]).write(value)
        assert isinstance(fields, dict)
        fields[TAG] = wire_names[name]
        return fields

    def read(value: Json, path: str) -> typing.Any:
        if type(value) is not dict:
            raise _type_error(path, "an object", value)
        name = value.get(TAG)
        member = by_name.get(name.removesuffix(OPTIONAL_MARK)) if isinstance(name, str) else None
        if member is None and isinstance(name, str) and name.endswith(OPTIONAL_MARK):
            codecs.note(name.removesuffix(OPTIONAL_MARK))
            raise OmittedValue(name)
        if member is None:
            raise UnknownPart(f"unknown {TAG} {name!r:.80}, expected {', '.join(sorted(by_name))}", path=path)
        return codecs.of(member).read({key: each for key, each in value.items() if key != TAG}, path)

    return Codec(write, read)


@cache
def hints_of(kind: type) -> dict[str, typing.Any]:
    """The types of a class's fields. This takes most of the time to create a codec."""
    # The modules that use these names do not import them at runtime.
    from meshd.protocol.snapshot.envoy import EnvoyPatches
    from meshd.protocol.snapshot.filters import FilterSpec
    from meshd.protocol.snapshot.mixer_reports import MixerReports

    names = {"EnvoyPatches": EnvoyPatches, "FilterSpec": FilterSpec, "MixerReports": MixerReports}
    return typing.get_type_hints(kind, localns=names)


_RARE_TYPES: typing.Final = ("EnvoyPatches", "FilterSpec", "MixerReports", "NginxLocation")
"""The names that ``hints_of`` imports, and a class that contains itself. Most snapshots have no such value, and their 60
classes need time and memory."""


@cache
def _usual_hints(kind: type) -> dict[str, typing.Any]:
    """The same as ``hints_of``, without the fields whose types have a rare name."""
    hints = typing.get_type_hints(kind, localns=dict.fromkeys(_RARE_TYPES, object))
    usual = (field.name for field in attrs.fields(kind) if not any(name in str(field.type) for name in _RARE_TYPES))
    return {name: hints[name] for name in usual}


def _field(kind: type, name: str, codecs: Codecs) -> Codec:
    """The codec of a field. That of a rare type is created with its first value; default values are never written."""
    usual = _usual_hints(kind)
    if name in usual:
        return codecs.of(usual[name])
    rare = cache(lambda: codecs.of(hints_of(kind)[name]))
    return Codec(lambda value: rare().write(value), lambda value, path: rare().read(value, path))


def _record(kind: type, codecs: Codecs) -> Codec:
    fields = [(each.name, key_of(each), _field(kind, each.name, codecs), _default(each)) for each in attrs.fields(kind)]
    return Codec(_record_writer(kind, fields, codecs), _record_reader(kind, fields, codecs))


def key_of(field: attrs.Attribute[typing.Any]) -> str:
    """The name of a field in JSON. ``metadata={"key": ...}`` keeps a released name that the code no longer uses."""
    return str(field.metadata.get("key", field.name))


Fields = list[tuple[str, str, Codec, typing.Any]]
"""The fields of a class: name, key, codec, default value."""


def _record_writer(kind: type, fields: Fields, codecs: Codecs) -> Write:
    parts = [f"{kind.__name__}.{key}" for _, key, _, _ in fields]
    planned = [
        (*field, codecs.wire_name(part), codecs.unknown_gate(part)) for field, part in zip(fields, parts, strict=True)
    ]

    def write(value: typing.Any) -> Json:
        written: dict[str, Json] = {}
        for name, _, codec, default, wire_name, unknown_gate in planned:
            each = getattr(value, name)
            if each is default or each == default:
                continue
            if unknown_gate is not None:
                codecs.leave_out(unknown_gate)
                continue
            try:
                written[wire_name] = codec.write(each)
            except OmittedValue:
                if default is attrs.NOTHING:
                    raise
        return written

    return write


def _record_reader(kind: type, fields: Fields, codecs: Codecs) -> Read:
    readers = {key: codec.read for _, key, codec, _ in fields}
    names = {key: name for name, key, _, _ in fields}
    needed = {key for _, key, _, default in fields if default is attrs.NOTHING}

    def read(value: Json, path: str) -> typing.Any:
        if type(value) is not dict:
            raise _type_error(path, "an object", value)
        arguments = {}
        for written, each in value.items():
            name = written if written in readers else written.removesuffix(OPTIONAL_MARK)
            reader = readers.get(name)
            if reader is None:
                if name == written and not codecs.lenient:
                    raise UnknownPart(f"unknown field {name!r:.80} in {kind.__name__}", path=path)
                codecs.note(f"{kind.__name__}.{name}")
                continue
            try:
                arguments[names[name]] = reader(each, f"{path}.{name}")
            except OmittedValue:
                if name in needed:
                    raise
        try:
            return kind(**arguments)
        except TypeError as error:
            raise ConfigError(f"{kind.__name__} is incomplete: {error}", path=path) from error

    return read


def _default(field: attrs.Attribute[typing.Any]) -> typing.Any:
    """The value that is left out. For a field without a default: an object that equals no value.

    The same applies with ``metadata={"always_written": True}``, for a field that only some writers have.
    """
    if field.metadata.get("always_written"):
        return attrs.NOTHING
    default: typing.Any = field.default
    factory = getattr(default, "factory", None)
    return default if factory is None else factory()
