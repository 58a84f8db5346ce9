"""Evaluates an expression of Istio 1.4 (Mixer) with the attributes of a file."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from meshd.errors import ConfigError, describe_os_error
from meshd.features.mixer.language.compiler import compile_expression
from meshd.features.mixer.language.values import VOCABULARY, ValueType, from_plain, to_plain
from meshd.text import NotText, read_text

MAX_FILE_SIZE = 1024 * 1024
"""Maximum bytes of a file of attributes."""


def evaluate_expression(text: str, attributes: Path | None, types: Path | None) -> Any:
    """The value as JSON data.

    Raises:
        ConfigError: the expression or a file is not valid.
        EvaluationError: there is no value.
    """
    vocabulary = read_vocabulary(_read_mapping(types), str(types)) if types is not None else VOCABULARY
    expression = compile_expression(text, vocabulary)
    values = _read_mapping(attributes) if attributes is not None else {}
    return to_plain(expression.type, expression.evaluate(FileAttributes(values, vocabulary)))


class FileAttributes(Mapping[str, Any]):
    """Attributes from a file. Each one is converted to its type when the expression uses it."""

    def __init__(self, fields: Mapping[str, object], vocabulary: Mapping[str, ValueType]) -> None:
        self._plain = fields
        self._vocabulary = vocabulary

    def __getitem__(self, name: str) -> Any:
        return from_plain(self._vocabulary[name], self._plain[name])

    def __iter__(self) -> Iterator[str]:
        return iter(self._plain)

    def __len__(self) -> int:
        return len(self._plain)


def read_vocabulary(fields: Mapping[str, object], origin: str) -> Mapping[str, ValueType]:
    """Types by attribute name: ``a.b: STRING``, or the form of an attributemanifest.

    Raises:
        ConfigError: a type is not valid.
    """
    spec = fields.get("spec", fields)
    entries = spec.get("attributes", spec) if isinstance(spec, Mapping) else {}
    vocabulary: dict[str, ValueType] = {}
    for name, entry in entries.items() if isinstance(entries, Mapping) else ():
        kind = entry.get("valueType") if isinstance(entry, Mapping) else entry
        if not isinstance(kind, str) or kind not in ValueType.__members__:
            raise ConfigError(
                f"{kind!r:.80} is not a type: expected one of {', '.join(ValueType)}", origin=origin, path=name
            )
        vocabulary[str(name)] = ValueType[kind]
    if not vocabulary:
        raise ConfigError("has no attributes: expected a map of names to types", origin=origin)
    return vocabulary


def _read_mapping(path: Path) -> Mapping[str, object]:
    from meshd.config.yaml.legacy import read_yaml_1_1

    try:
        if str(path) == "-":
            data = sys.stdin.buffer.read(MAX_FILE_SIZE + 1)
        else:
            with path.open("rb") as file:
                data = file.read(MAX_FILE_SIZE + 1)
        if len(data) > MAX_FILE_SIZE:
            raise ConfigError(f"has more than {MAX_FILE_SIZE} bytes", origin=str(path))
        value = read_yaml_1_1(read_text(data), str(path))
    except OSError as error:
        raise ConfigError(f"cannot be read: {describe_os_error(error)}", origin=str(path)) from error
    except NotText as error:
        raise ConfigError(str(error), origin=str(path)) from error
    if value is None:
        return {}
    if not isinstance(value, Mapping):
        raise ConfigError("expected a map of attributes", origin=str(path))
    return value
