"""Decodes JSON responses to frozen attrs values and checks every type strictly. Pure.

Values are never converted from another type: ``"false"`` is not a boolean and ``"10"`` is not a number, although
Python's constructors accept them. Unknown members are ignored, because new versions of a service may add some.
Missing members are an error. Each error has the path of the wrong value.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from enum import Enum
from functools import cache, partial
from types import NoneType, UnionType
from typing import Any, Final, TypeAlias, TypeVar, Union, cast, get_args, get_origin, get_type_hints

import attrs

from meshd.errors import ConfigError, MeshdError
from meshd.text import reject_json_constant

T = TypeVar("T")
_Read: TypeAlias = Callable[[Any], Any]

_NAMES: Final = {NoneType: "null", bool: "true or false", str: "a string", list: "a list", dict: "an object"}


class _InvalidValue(Exception):
    """A value has the wrong type. Each reader around it adds its step to ``path``."""

    path = ""

    def add_step(self, step: str) -> None:
        self.path = step + self.path


def decode_json(data: bytes, kind: type[T]) -> T:
    """Convert JSON to a value of type ``kind``.

    Args:
        data: The JSON text.
        kind: An attrs class, a ``tuple[..., ...]`` or a ``dict[str, ...]`` of such classes, enums and primitives.
            A field with another name in JSON has this name in ``attrs.field(alias=...)`` or ``metadata["key"]``.

    Raises:
        ConfigError: the text has another structure; the path names the wrong value.
    """
    try:
        value = json.loads(data, parse_constant=reject_json_constant)
    except (ValueError, RecursionError) as error:
        raise ConfigError("expected JSON") from error
    try:
        return cast("T", _reader(cast("Any", kind))(value))
    except _InvalidValue as error:
        raise ConfigError(str(error), path=error.path.lstrip(".")) from error


@cache
def _reader(kind: Any) -> _Read:
    origin, arguments = get_origin(kind), get_args(kind)
    if kind is Any:
        return lambda value: value
    if kind in {str, bool, int}:
        return partial(_read_exactly, kind)
    if kind is float:
        return _read_number
    if origin is tuple and arguments[1:] == (Ellipsis,):
        return partial(_read_list, _reader(arguments[0]))
    if origin is tuple:
        return partial(_read_row, tuple(map(_reader, arguments)))
    if origin in {dict, Mapping} and arguments[0] is str:
        return partial(_read_mapping, _reader(arguments[1]))
    if origin in {Union, UnionType} and len(arguments) == 2 and NoneType in arguments:
        [read] = (_reader(each) for each in arguments if each is not NoneType)
        return lambda value: None if value is None else read(value)
    if origin is None and issubclass(kind, Enum):
        return partial(_read_enum, kind)
    if origin is None and attrs.has(kind):
        return _Record(kind).read
    raise TypeError(f"a response cannot contain {kind}; use tuple[..., ...]")


def _wrong_type(expected: str, value: Any) -> _InvalidValue:
    return _InvalidValue(f"expected {expected}, found {_NAMES.get(type(value), 'a number')}")


def _read_exactly(kind: type, value: Any) -> Any:
    if type(value) is not kind:
        raise _wrong_type(_NAMES.get(kind, "a whole number"), value)
    return value


def _read_number(value: Any) -> float:
    """JSON has only one type of number: many programs write ``1.0`` as ``1``."""
    if type(value) not in {int, float}:
        raise _wrong_type("a number", value)
    try:
        return float(value)
    except OverflowError as error:
        raise _InvalidValue(str(error)) from error


def _read_enum(kind: type[Enum], value: Any) -> Enum:
    _read_exactly(int if issubclass(kind, int) else str, value)
    for member in kind:
        if member.value == value:
            return member
    raise _InvalidValue(f"expected one of {', '.join(str(member.value) for member in kind)}")


def _read_list(read: _Read, value: Any) -> tuple[Any, ...]:
    _read_exactly(list, value)
    items = []
    try:
        for each in value:
            items.append(read(each))
    except _InvalidValue as error:
        error.add_step(f"[{len(items)}]")
        raise
    return tuple(items)


def _read_row(readers: tuple[_Read, ...], value: Any) -> tuple[Any, ...]:
    if len(_read_exactly(list, value)) != len(readers):
        raise _InvalidValue(f"expected a list of {len(readers)} items, found {len(value)}")
    return _read_list(lambda pair: pair[0](pair[1]), list(zip(readers, value, strict=True)))


def _read_mapping(read: _Read, value: Any) -> dict[str, Any]:
    members = {}
    for key, each in _read_exactly(dict, value).items():
        try:
            members[key] = read(each)
        except _InvalidValue as error:
            error.add_step(f"[{key!r}]")
            raise
    return members


class _Record:
    """The reader of an attrs class. A short response has few of the classes that it could contain."""

    def __init__(self, kind: type) -> None:
        self._kind = kind
        self._fields: list[tuple[str, str, _Read, bool]] | None = None
        """For each field: its name in JSON and in the constructor, its reader, and whether it is required."""

    def read(self, value: Any) -> Any:
        _read_exactly(dict, value)
        if self._fields is None:
            types = get_type_hints(self._kind)
            self._fields = [
                (
                    each.metadata.get("key", each.alias),
                    each.alias,
                    _reader(types[each.name]),
                    each.default is attrs.NOTHING,
                )
                for each in attrs.fields(self._kind)
                if each.init
            ]
        arguments = {}
        for key, alias, read, is_required in self._fields:
            if key in value:
                try:
                    arguments[alias] = read(value[key])
                except _InvalidValue as error:
                    error.add_step(f".{alias}")
                    raise
            elif is_required:
                raise _InvalidValue(f"{key!r} is missing")
        try:
            return self._kind(**arguments)
        except (ValueError, MeshdError) as error:
            raise _InvalidValue(str(error)) from error
