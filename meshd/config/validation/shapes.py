"""Checks plain data against a shape, for kinds that have no class of their own. Pure.

A shape describes the allowed values, as the schema of a CustomResourceDefinition does; ``check_shape`` reports the
differences. The module of a kind checks the rules that a shape cannot express, such as two fields that exclude each
other.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, TypeAlias

import attrs

from meshd.config.kinds.conversion import describe, unknown_field
from meshd.config.kinds.fields import Map
from meshd.config.kinds.problems import Problem, error, with_paths
from meshd.config.validation import fields
from meshd.config.yaml.document import Path


@attrs.frozen
class Text:
    """Text of limited length; with a ``pattern`` it must have this form, and ``form`` describes it."""

    minimum: int = 0
    maximum: int = 1 << 20
    pattern: str = ""
    form: str = ""


@attrs.frozen
class Choice:
    """One of several words."""

    words: tuple[str, ...]


@attrs.frozen
class Integer:
    """A whole number."""

    minimum: int = -(2**31)
    maximum: int = 2**31 - 1


@attrs.frozen
class AnyMapping:
    """A mapping with any content (protobuf's ``Struct``)."""


@attrs.frozen
class Items:
    """A list. ``unique`` names a field whose value must be different in each item."""

    item: Shape
    maximum: int = 1 << 16
    unique: str = ""


@attrs.frozen
class Texts:
    """A mapping from names to text."""

    value: Text = Text()
    maximum: int = 1 << 16


@attrs.frozen
class Fields:
    """A mapping with these fields and no others."""

    known: Mapping[str, Shape]
    required: tuple[str, ...] = ()


Shape: TypeAlias = "Text | Choice | Integer | AnyMapping | Items | Texts | Fields"


def check_shape(value: Any, shape: Shape, path: Path) -> Iterator[Problem]:
    """Errors for the differences between frozen plain data and a shape."""
    match shape:
        case Text():
            yield from _check_text(value, shape, path)
        case Choice():
            if value not in shape.words:
                yield error(path, f"{describe(value)} is not one of {', '.join(shape.words)}")
        case Integer():
            if not isinstance(value, int) or isinstance(value, bool):
                yield error(path, f"expected a whole number, found {describe(value)}")
            elif not shape.minimum <= value <= shape.maximum:
                yield error(path, f"{value} is out of range: use {shape.minimum} to {shape.maximum}")
        case Items():
            yield from _check_items(value, shape, path)
        case AnyMapping() | Texts() | Fields() if not isinstance(value, Map):
            yield error(path, f"expected a mapping, found {describe(value)}")
        case Texts():
            yield from fields.check_count(value, shape.maximum, path, "entries")
            for key, each in value.items():
                yield from _check_text(each, shape.value, (*path, key))
        case Fields():
            yield from _check_fields(value, shape, path)


def _check_text(value: Any, shape: Text, path: Path) -> Iterator[Problem]:
    if not isinstance(value, str):
        yield error(path, f"expected text, found {describe(value)}")
    elif len(value) < shape.minimum:
        yield error(path, "the text is empty")
    elif len(value) > shape.maximum:
        yield error(path, f"the text has {len(value)} characters, but the limit is {shape.maximum}")
    elif shape.pattern and re.fullmatch(shape.pattern, value) is None:
        yield error(path, f'"{value[:80]}" is not {shape.form}')


def _check_items(value: Any, shape: Items, path: Path) -> Iterator[Problem]:
    if not isinstance(value, tuple):
        yield error(path, f"expected a list, found {describe(value)}")
        return
    yield from fields.check_count(value, shape.maximum, path, "items")
    seen: set[Any] = set()
    for item_path, each in with_paths(value, *path):
        yield from check_shape(each, shape.item, item_path)
        if shape.unique and isinstance(each, Map):
            unique_value = each.get(shape.unique)
            if unique_value in seen:
                yield error((*item_path, shape.unique), f'"{unique_value}" appears twice')
            seen.add(unique_value)


def _check_fields(value: Map[str, Any], shape: Fields, path: Path) -> Iterator[Problem]:
    for name in shape.required:
        if value.get(name) is None:
            yield error(path, f'the field "{name}" is missing: it needs to be set', at_value=False)
    for name, each in value.items():
        item_path = (*path, name)
        if name not in shape.known:
            yield unknown_field(item_path, name, shape.known)
        elif each is not None:
            yield from check_shape(each, shape.known[name], item_path)
