"""Reads the content of an invalid resource as its author probably meant it. Pure.

The result only tells which traffic a substitute must refuse. It must never decide what is allowed.
"""

from __future__ import annotations

from collections.abc import Iterator
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Union, get_args, get_origin

import attrs

from meshd.config.kinds.conversion import closest_name
from meshd.config.kinds.fields import Map

MAX_UNKNOWN_FIELDS: Final = 16
"""Of one mapping. The search for a similar name is slow, and a mistake affects only a few fields."""
_MAX_DIGITS: Final = 10
UNREADABLE: Final[dict[str, Any]] = {}
"""In place of a mapping that is none. Only its identity distinguishes it from an empty one."""


def as_meant(value: object, cls: Any) -> Any:
    """Plain data in the form of a type of ``config/kinds``.

    A misspelt field gets the most similar name, and other unknown fields are left out. A list is added or removed
    where the type needs that. A text or a number that cannot be read is None.
    """
    cls = plain_type(cls)
    if get_origin(cls) is tuple:
        items = value if isinstance(value, list) else [value]
        return [as_meant(item, get_args(cls)[0]) for item in items]
    while isinstance(value, list) and len(value) == 1:
        (value,) = value
    if attrs.has(cls):
        if not isinstance(value, dict):
            return UNREADABLE
        types = field_types(cls)
        return {name: as_meant(item, types[name]) for name, item in with_field_names(value, cls).items()}
    if get_origin(cls) is Map:
        return _map(value, get_args(cls)[1])
    return value if cls is Any else _scalar(value, cls)


def field_types(cls: type) -> dict[str, Any]:
    """The fields that a document can set, by their names there."""
    fields = attrs.fields(attrs.resolve_types(cls))
    return {each.name.removesuffix("_"): each.type for each in fields if each.init and not each.metadata.get("derived")}


def with_field_names(value: object, cls: type) -> dict[str, Any]:
    """The fields that are set, with their correct names and unchanged values."""
    if not isinstance(value, dict):
        return {}
    names = field_types(cls).keys()
    written = {name: item for name, item in value.items() if item is not None}
    known = {name: item for name, item in written.items() if name in names}
    unknown = [name for name in written if name not in names]
    for name in unknown[:MAX_UNKNOWN_FIELDS]:
        if meant := closest_name(str(name), names):
            known.setdefault(meant, written[name])
    return known


def texts_in(value: object) -> Iterator[str]:
    """All texts at any depth of plain data, without the names of fields."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from texts_in(item)


def plain_type(cls: Any) -> Any:
    """A type without ``| None`` and without its annotations."""
    if get_origin(cls) in (Union, UnionType):
        cls = next(each for each in get_args(cls) if each is not NoneType)
    return get_args(cls)[0] if get_origin(cls) is Annotated else cls


def _map(value: object, item_type: Any) -> dict[str, Any] | None:
    if not isinstance(value, dict):
        return None
    if item_type is str and len(value) == 1 and isinstance(inner := next(iter(value.values())), dict):
        # Selectors have their labels at different depths in different kinds.
        value = inner
    return {str(name): as_meant(item, item_type) for name, item in value.items()}


def _scalar(value: object, cls: Any) -> object:
    if isinstance(value, dict) and len(value) == 1:
        return as_meant(next(iter(value.values())), cls)
    if not isinstance(value, str | int | float):
        return None
    text = str(value).lower() if isinstance(value, bool) else str(value)
    if cls is bool:
        return {"true": True, "false": False}.get(text.lower())
    if cls is int:
        return int(text) if text.isdecimal() and len(text) <= _MAX_DIGITS else None
    return value if cls is float else text
