"""Each list and map of each kind, in a valid resource and with any number of items.

The classes of the kinds give the fields, so a new one is covered at once. If its items need a certain form, its test
fails until ``lists.yaml`` has an example.
"""

from __future__ import annotations

import copy
import json
import re
import typing
from collections import ChainMap
from collections.abc import Iterator
from enum import Enum
from functools import reduce
from operator import getitem
from pathlib import Path
from typing import Any

import attrs
import yaml

from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.fields import Map
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.registry import CORE, FOREIGN_KINDS, GATEWAY_API, Kind
from tests.support.builders.resources import manifest

TABLES = yaml.load(Path(__file__).with_suffix(".yaml").read_text(), yaml.CSafeLoader)
MESH_CONFIG = Kind(CORE, ("v1",), "MeshConfig", MeshConfig)


Steps = tuple[str | int, ...]


@attrs.frozen
class Example:
    """A resource with one item in each of the lists and maps that grow."""

    kind: Kind
    resource: dict[str, Any]
    fields: dict[str, Steps]
    """The path of each by its dotted name."""

    def __str__(self) -> str:
        return ", ".join(self.fields)

    @property
    def allows_several(self) -> bool:
        """Whether the resource is valid with several items."""
        return not any(_look_up("single", name) for name in self.fields)

    @property
    def multiplies(self) -> bool:
        """Whether each item may get a copy of other lists, as objects and hosts do."""
        values = (_at(self.resource, path) for path in self.fields.values())
        has_objects = any(isinstance(value, list) and isinstance(value[0], dict) for value in values)
        return has_objects or any(_look_up("multiplying", name) for name in self.fields)

    def joined(self, other: Example) -> Example | None:
        """One resource in which the fields of both grow; None if their values conflict."""
        try:
            return Example(self.kind, _merged(self.resource, other.resource), self.fields | other.fields)
        except ValueError:
            return None

    def text(self, size: int, *, equal: bool = False) -> str:
        """The resource with so many different or equal items."""
        resource = numbered(self.resource, 0)
        for path in self.fields.values():
            items = [numbered(_at(self.resource, path), 0 if equal else number) for number in range(size)]
            if isinstance(items[0], list):
                _at(resource, numbered(path[:-1], 0))[path[-1]] = [each[0] for each in items]
            else:
                _at(resource, numbered(path[:-1], 0))[path[-1]] = dict(ChainMap(*items))
        if self.kind is MESH_CONFIG:
            resource = manifest("ConfigMap", "istio", {"mesh": json.dumps(resource["spec"])}, namespace="istio-system")
        return _documents([resource])

    def numbers(self, word: str, size: int) -> range:
        """The numbers that follow a word in the resource."""
        if any(f"{word}$n" in json.dumps(_at(self.resource, path)) for path in self.fields.values()):
            return range(size)
        return range(1 if f"{word}$n" in json.dumps(self.resource) else 0)

    def surroundings(self, size: int) -> str:
        """The other resources of the mesh, including those that the items name."""
        common = TABLES["services"] + TABLES["api_gateways" if self.kind.group == GATEWAY_API else "gateways"]
        named = [numbered(each, n) for word, each in TABLES["named"].items() for n in self.numbers(word, size)]
        for word, each in TABLES["named_items"].items():
            if items := [numbered(each["item"], n) for n in self.numbers(word, size)]:
                named.append(manifest(each["kind"], word, each["spec"] | {each["list"]: items}))
        return _documents([*common, *named, *TABLES["users"].get(self.kind.name, ())])


def _at(value: Any, path: Steps) -> Any:
    return reduce(getitem, path, value)


def _merged(value: Any, other: Any) -> Any:
    if isinstance(value, dict) and isinstance(other, dict):
        return value | {key: _merged(value[key], each) if key in value else each for key, each in other.items()}
    if isinstance(value, list) and isinstance(other, list):
        return [_merged(*pair) for pair in zip(value, other, strict=True)]
    if value != other:
        raise ValueError
    return value


def _documents(resources: list[Any]) -> str:
    return "".join(f"---\n{json.dumps(each)}\n" for each in resources)


def numbered(example: Any, number: int) -> Any:
    """An example with a number in place of its variables."""
    text = re.sub(r'"\$int"(?!:)|\$int', str(1000 + number), json.dumps(example))
    text = text.replace('"$small"', str(1 + number)).replace('"$status"', str(500 + number % 100))
    text = text.replace("$ip", f"{number // 250}.{number % 250 + 1}").replace("$hex", f"{number:064x}")
    return json.loads(text.replace("$n", str(number)))


def _look_up(table: str, name: str) -> Any:
    """The entry for the longest end of a dotted name."""
    parts = name.split(".")
    ends = (".".join(parts[start:]) for start in range(len(parts)))
    return next((copy.deepcopy(TABLES[table][end]) for end in ends if end in TABLES[table]), None)


def _without_none(hint: Any) -> Any:
    is_plain = typing.get_origin(hint) in {None, tuple, Map}
    return hint if is_plain else _without_none(typing.get_args(hint)[0])


def _fields_of(record: type) -> Iterator[tuple[str, Any, bool]]:
    for field in attrs.fields(attrs.resolve_types(record)):
        if field.init and not field.metadata.get("derived"):
            yield field.name.removesuffix("_"), _without_none(field.type), field.default is attrs.NOTHING


def _example(name: str, hint: Any, *, is_item: bool = False) -> Any:
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if not is_item and (written := _look_up("examples", name)) is not None:
        return written
    if origin is tuple:
        return [_example(name, _without_none(arguments[0]), is_item=True)]
    if origin is Map:
        return {"x$n": _example(name, _without_none(arguments[1]), is_item=True)}
    if attrs.has(hint):
        return {key: _example(f"{name}.{key}", each) for key, each, is_required in _fields_of(hint) if is_required}
    if isinstance(hint, type) and issubclass(hint, Enum):
        return list(hint)[-1].value
    return {int: "$int", float: "$int", Any: {"x$n": "x"}}.get(hint, "x$n")


def _collections(name: str, hint: Any, value: Any) -> Iterator[tuple[str, Any, Steps]]:
    """Each list and map in a type: its name, the value with an example of it, and its path in that value."""
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if origin in {tuple, Map}:
        yield name, value, ()
        step, item = (0, arguments[0]) if origin is tuple else (next(iter(value)), arguments[1])
        for inner_name, inner, path in _collections(name, _without_none(item), value[step]):
            yield inner_name, [inner] if origin is tuple else {step: inner}, (step, *path)
    elif attrs.has(hint):
        for key, each, _ in _fields_of(hint):
            field = f"{name}.{key}"
            example = value[key] if "$" in json.dumps(value.get(key)) else _example(field, each)
            for inner_name, inner, path in _collections(field, each, example):
                yield inner_name, value | (_look_up("beside", field) or {}) | {key: inner}, (key, *path)


def _plain_collections(name: str, value: Any) -> Iterator[tuple[str, Steps]]:
    """The same for plain data: its lists, and its maps with a variable in the key."""
    if isinstance(value, list) or (isinstance(value, dict) and any("$" in key for key in value)):
        yield name, ()
    steps = enumerate(value) if isinstance(value, list) else value.items() if isinstance(value, dict) else ()
    for step, each in steps:
        inner = _plain_collections(f"{name}.{step}" if isinstance(step, str) else name, each)
        yield from ((inner_name, (step, *path)) for inner_name, path in inner)


def all_examples() -> Iterator[Example]:
    """One for each list and map of the kinds with a class, and of the examples for plain data."""
    for kind in (*KINDS, MESH_CONFIG):
        name = f"Api{kind.name}" if (kind.group, kind.name) == (GATEWAY_API, "Gateway") else kind.name
        metadata = {"name": "grown"} | (_look_up("metadata", name) or {})
        head = {"apiVersion": kind.api_version, "kind": kind.name, "metadata": metadata}
        for field, body, path in _collections(name, kind.resource, _example(name, kind.resource)):
            if kind.in_spec:
                yield Example(kind, head | {"spec": body}, {field: ("spec", *path)})
            else:
                yield Example(kind, head | body, {field: path})
    kinds = {kind.name: kind for kind in (*FOREIGN_KINDS, *KINDS)}
    for name, body in TABLES["plain"].items():
        if kind := kinds.get(re.sub("-.*", "", name)):
            resource = {"apiVersion": kind.api_version, "kind": kind.name, "metadata": {"name": "grown"}} | body
            yield from (Example(kind, resource, {field: path}) for field, path in _plain_collections(name, body))
