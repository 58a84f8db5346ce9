"""Reads the descriptions of kinds and fields from their docstrings, for schemas and for the manual.

A field's description is the string below its definition. Without one, it is the first paragraph of its class.
"""

from __future__ import annotations

import ast
import inspect
import json
import sys
from collections.abc import Iterator, Mapping
from functools import cache
from itertools import pairwise
from typing import Annotated, Any, Final, get_args, get_origin

import attrs

from meshd.config.kinds.fields import Duration, Map
from meshd.durations import format_duration

SUPPORT: Final = {
    "REFUSED": "Not supported. meshd rejects a resource that sets it.",
    "IRRELEVANT": "No effect. meshd accepts it and ignores it.",
    "UNSUPPORTED": "Not supported. meshd ignores it, with a warning.",
}
"""The description of a field that one of these attributes of its class lists without a reason."""


def fields(resource: type[Any]) -> Iterator[tuple[str, Any]]:
    """The fields of a class by their names in JSON."""
    attrs.resolve_types(resource)
    for field in attrs.fields(resource):
        if field.init and not field.metadata.get("derived"):
            yield field.name.removesuffix("_"), field


def class_within(cls: Any) -> type[Any] | None:
    """The class of a field, of a list's items, or of a mapping's values."""
    if attrs.has(cls):
        found: type[Any] = cls
        return found
    if get_origin(cls) is Annotated:
        return None
    return next((inner for each in get_args(cls) if (inner := class_within(each)) is not None), None)


def paragraphs_of(cls: type[Any]) -> list[str]:
    """The description of a class, in Markdown."""
    return [_markdown(each) for each in inspect.cleandoc(cls.__doc__ or "").split("\n\n")]


def describe_field(cls: type[Any], name: str) -> str:
    """The description of a field, in Markdown; "" if it has none."""
    for group, description in SUPPORT.items():
        if name in (names := getattr(cls, group, ())):
            return f"No effect: {names[name]}." if group == "IRRELEVANT" and isinstance(names, Map) else description
    description = _own_description(cls, name)
    if not description and (inner := class_within(dict(fields(cls))[name].type)) is not None:
        description = paragraphs_of(inner)[0]
    return description


def describe_default(field: Any) -> str:
    """The default of a field as a document has it, in Markdown; "" if it is empty or has fields of its own."""
    default = field.default
    if isinstance(default, tuple):
        return f"`{json.dumps(default)}`" if default and class_within(field.type) is None else ""
    # As in Istio, 0 stands for a missing number, and the description says what that means.
    is_missing = default in ("", 0) and default is not False
    if is_missing or not isinstance(default, str | int | float):
        return ""
    if isinstance(default, str):
        return f"`{default}`"
    return f"`{format_duration(default) if Duration in (field.type, *get_args(field.type)) else json.dumps(default)}`"


def _own_description(cls: type[Any], name: str) -> str:
    for base in cls.__mro__:
        if attrs.has(base) and (found := _field_docstrings(base.__module__).get((base.__name__, name))):
            return found
    return ""


@cache
def _field_docstrings(module: str) -> Mapping[tuple[str, str], str]:
    """Python discards these strings, so only the source has them."""
    found = {}
    for definition in ast.parse(inspect.getsource(sys.modules[module])).body:
        if isinstance(definition, ast.ClassDef):
            for pair in pairwise(definition.body):
                match pair:
                    case ast.AnnAssign(target=ast.Name(name)), ast.Expr(ast.Constant(str(text))):
                        found[definition.name, name.removesuffix("_")] = _markdown(text)
    return found


def _markdown(text: str) -> str:
    return " ".join(text.replace("``", "`").split())
