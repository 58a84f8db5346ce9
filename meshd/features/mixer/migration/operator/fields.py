"""Reads the fields of IstioOperators, and reports each one that the conversion has not taken. Pure.

No list of unsupported fields exists, so a misspelt field or one of a newer Istio is reported too.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final, TypeVar

import attrs

from meshd.config.yaml.origins import Origin, Path, format_path
from meshd.config.yaml.positions import Positions
from meshd.errors import ConfigError
from meshd.features.mixer.migration.results import ConversionEffect, ConversionMessage
from meshd.text import printable

_Value = TypeVar("_Value")
_TYPE_NAMES: Final[dict[type, str]] = {
    dict: "a map",
    list: "a list",
    str: "a string",
    int: "an integer",
    bool: "true or false",
}
_EMPTY: Final[tuple[object, ...]] = (None, "", [], {})


@attrs.frozen
class Operator:
    """One IstioOperator of the input."""

    value: dict[str, Any]
    marks: Positions
    origin: Origin


@attrs.define
class Report:
    """What has become of the fields of some IstioOperators."""

    operators: Sequence[Operator]
    handled: set[Path] = attrs.Factory(set)
    messages: list[ConversionMessage] = attrs.Factory(list)

    def origin_of(self, path: Path) -> Origin:
        """The position of a field in the last file that sets it, or else that of its nearest ancestor."""
        for operator in reversed(self.operators):
            if operator.marks.has(path):
                return Origin(operator.origin.file, *operator.marks.locate(path))
        return self.origin_of(path[:-1])


@attrs.frozen
class Field:
    """A field of the merged IstioOperators and their profile. ``value`` is None if nothing sets it."""

    report: Report
    path: Path
    value: Any

    def __getitem__(self, name: str) -> Field:
        """A field of this map."""
        children = self.peek(dict) or {}
        return Field(self.report, (*self.path, name), children.get(name))

    @property
    def is_set(self) -> bool:
        """Whether the value is not empty. 0 and false count as values."""
        return self.value not in _EMPTY

    @property
    def is_written(self) -> bool:
        """Whether a file sets the field, and not only the profile."""
        return self.value is not None and any(operator.marks.has(self.path) for operator in self.report.operators)

    @property
    def is_null(self) -> bool:
        """Whether the last file with this field sets it to null, with which Helm removes an earlier value."""
        values: list[Any] = [operator.value for operator in self.report.operators]
        for step in self.path:
            if isinstance(step, int):
                # The last list replaces the others.
                lists = [value for value in values if isinstance(value, list)]
                values = [items[step] for items in lists[-1:]]
            else:
                values = [value[step] for value in values if isinstance(value, dict) and step in value]
        return bool(values) and values[-1] is None

    def elements(self) -> list[Field]:
        """The items of this list."""
        return [Field(self.report, (*self.path, index), item) for index, item in enumerate(self.peek(list) or ())]

    def peek(self, expected: type[_Value]) -> _Value | None:
        """The value, or None if it is empty.

        Raises:
            ConfigError: the value has another type.
        """
        if not self.is_set:
            return None
        if expected is not object and type(self.value) is not expected:
            raise self.error(f"expected {_TYPE_NAMES[expected]}")
        value: _Value = self.value
        return value

    def take(self, expected: type[_Value]) -> _Value | None:
        """Like ``peek``, and the field with all its content counts as converted."""
        self.report.handled.add(self.path)
        return self.peek(expected)

    def take_fields(self, **types: type) -> dict[str, Any]:
        """Take these fields of a map, and return those that are set."""
        return without_empty({name: self[name].take(expected) for name, expected in types.items()})

    def leave_out(self, effect: ConversionEffect, reason: str) -> None:
        """Report that the values do not contain the field, if a file sets it."""
        self.report.handled.add(self.path)
        if self.is_written and self.is_set:
            self.remark(effect, f"left out: {reason}")

    def remark(self, effect: ConversionEffect, message: str) -> None:
        """Add a message about the field."""
        origin = self.report.origin_of(self.path)
        name = printable(format_path(self.path))
        self.report.messages.append(ConversionMessage(effect, origin, name, printable(message)))

    def error(self, message: str) -> ConfigError:
        """The error for an invalid value."""
        return ConfigError(
            printable(message), origin=str(self.report.origin_of(self.path)), path=format_path(self.path)
        )

    def remaining(self) -> Iterator[Field]:
        """The written fields in this one that are neither taken nor reported. An untouched list is one field."""
        handled = self.report.handled
        if self.path in handled or not self.is_written or self.value in ({}, []):
            return
        if isinstance(self.value, dict):
            for name in self.value:
                yield from self[name].remaining()
        elif isinstance(self.value, list) and any(path[: len(self.path)] == self.path for path in handled):
            for element in self.elements():
                yield from element.remaining()
        else:
            yield self


def take_first(expected: type[_Value], *fields: Field) -> _Value | None:
    """Take several places of one setting. The first one that is set counts."""
    values = [field.take(expected) for field in fields]
    return next((value for value in values if value is not None), None)


def take_merged(*fields: Field) -> dict[str, Any]:
    """Take several maps as one. Earlier ones have priority."""
    merged: dict[str, Any] = {}
    for field in reversed(fields):
        merged |= field.take(dict) or {}
    return merged


def without_empty(values: dict[str, Any]) -> dict[str, Any]:
    """The entries that are set, so that the chart's defaults apply to the others."""
    return {name: value for name, value in values.items() if value not in _EMPTY}
