"""Decodes JSON responses to frozen attrs values and checks every type strictly. Pure.

Values are never converted from another type: ``"false"`` is not a boolean and ``"10"`` is not a number, although
Python's constructors accept them. Unknown members are ignored, because new versions of a service may add some.
Missing members are an error. Each error has the path of the wrong value.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from enum import Enum
from functools import cache
from typing import Any, TypeVar, get_args, get_origin

import attrs
from cattrs import Converter
from cattrs.cols import homogenous_tuple_structure_factory, mapping_structure_factory
from cattrs.errors import AttributeValidationNote, BaseValidationError, IterableValidationNote
from cattrs.gen import make_dict_structure_fn, override

from meshd.errors import ConfigError
from meshd.text import reject_json_constant

T = TypeVar("T")


class _WrongType(Exception):
    """A value has the wrong type."""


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
        return _converter().structure(value, kind)
    except (BaseValidationError, _WrongType) as error:
        path, message = next(_problems(error, ""))
        raise ConfigError(message, path=path.lstrip(".")) from error


def _problems(error: BaseException, path: str) -> Iterator[tuple[str, str]]:
    """The path of each wrong value, with the problem."""
    if isinstance(error, KeyError):
        yield path, f"{error.args[0]!r} is missing"
    elif not isinstance(error, BaseValidationError):
        yield path, str(error)
    else:
        for each in error.exceptions:
            yield from _problems(each, path + _path_step(error, each))


def _path_step(parent: BaseValidationError, error: BaseException) -> str:
    """The step from a value to the member that ``error`` is about."""
    for note in getattr(error, "__notes__", ()):
        # For a missing member, the path is that of the object without it.
        if isinstance(note, AttributeValidationNote) and not isinstance(error, KeyError):
            return f".{attrs.fields_dict(parent.cl)[note.name].alias}"
        if isinstance(note, IterableValidationNote):
            return f"[{note.index!r}]"
    return ""


def _exact_hook(kind: type, name: str) -> Callable[[Any, Any], Any]:
    def structure(value: Any, expected: Any) -> Any:
        if type(value) is not kind:
            raise _wrong_type(name, value)
        # A StrEnum is also a str.
        return value if expected is kind else _enum_hook(value, expected)

    return structure


def _number_hook(value: Any, _: Any) -> float:
    """JSON has only one type of number: many programs write ``1.0`` as ``1``."""
    if type(value) not in {int, float}:
        raise _wrong_type("a number", value)
    return float(value)


def _wrong_type(expected: str, value: Any) -> _WrongType:
    names = {type(None): "null", bool: "true or false", str: "a string", list: "a list", dict: "an object"}
    return _WrongType(f"expected {expected}, found {names.get(type(value), 'a number')}")


def _checked_factory(kind: type, name: str, make: Callable[[Any, Converter], Any]) -> Callable[[Any, Converter], Any]:
    """Create a factory of hooks that first check the type of the value."""

    def factory(expected: Any, converter: Converter) -> Any:
        inner = make(expected, converter)

        def structure(value: Any, _: Any) -> Any:
            if type(value) is not kind:
                raise _wrong_type(name, value)
            return inner(value, expected)

        return structure

    return factory


def _record_hook(kind: type, converter: Converter) -> Any:
    keys: dict[str, Any] = {
        each.name: override(rename=each.metadata.get("key", each.alias)) for each in attrs.fields(kind)
    }
    return make_dict_structure_fn(kind, converter, **keys)


def _row_hook(kind: Any, converter: Converter) -> Any:
    kinds = get_args(kind)

    def structure(value: list[Any], _: Any) -> tuple[Any, ...]:
        if len(value) != len(kinds):
            raise _WrongType(f"expected a list of {len(kinds)} items, found {len(value)}")
        return tuple(map(converter.structure, value, kinds))

    return structure


def _enum_hook(value: Any, kind: type[Enum]) -> Enum:
    for member in kind:
        if member.value == value:
            return member
    raise _WrongType(f"expected one of {', '.join(str(member.value) for member in kind)}")


def _reject_type(kind: Any) -> Any:
    """The default hooks of the converter would accept a string as a list of its letters."""
    raise TypeError(f"a response cannot contain {kind}; use tuple[..., ...]")


@cache
def _converter() -> Converter:
    converter = Converter(use_alias=True)
    for kind, name in ((str, "a string"), (bool, "true or false"), (int, "a whole number")):
        converter.register_structure_hook(kind, _exact_hook(kind, name))
    converter.register_structure_hook(float, _number_hook)
    factories: tuple[tuple[Callable[[Any], bool], Any], ...] = (
        (lambda kind: get_origin(kind) in {list, set, frozenset}, _reject_type),
        (lambda kind: get_origin(kind) is tuple, _checked_factory(list, "a list", _row_hook)),
        (
            lambda kind: get_origin(kind) is tuple and get_args(kind)[1:] == (Ellipsis,),
            _checked_factory(list, "a list", homogenous_tuple_structure_factory),
        ),
        (lambda kind: get_origin(kind) is dict, _checked_factory(dict, "an object", mapping_structure_factory)),
        (attrs.has, _checked_factory(dict, "an object", _record_hook)),
    )
    for predicate, factory in factories:
        converter.register_structure_hook_factory(predicate, factory)
    return converter
