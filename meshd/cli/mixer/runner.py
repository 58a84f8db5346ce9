"""``meshd convert`` and ``meshd eval``: converts policies of Istio 1.4 (Mixer), and evaluates their expressions."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from meshd.cli.files.input import STDIN, read_file, standard_input
from meshd.config.documents.files import SUFFIXES
from meshd.config.migration.converter import Conversion, Text, convert
from meshd.errors import ConfigError
from meshd.policy.mixer.language.compiler import compile_expression
from meshd.policy.mixer.language.values import VOCABULARY, ValueType, from_plain, to_plain
from meshd.text import NotText, read_text

# ``meshd convert``: reads files and prints current resources. Only the reading has side effects.


def convert_files(paths: Sequence[Path], *, namespace: str, root_namespace: str) -> Conversion:
    """Convert files and directories; ``-`` is standard input.

    Raises:
        ConfigError: a file cannot be read.
        StartError: standard input cannot be read.
    """
    return convert(_texts(paths), namespace=namespace, root_namespace=root_namespace)


def _texts(paths: Sequence[Path]) -> Iterator[Text]:
    for path in paths:
        if str(path) == STDIN:
            yield Text("<stdin>", standard_input())
            continue
        files = sorted(each for each in path.rglob("*") if each.suffix in SUFFIXES) if path.is_dir() else [path]
        for file in files:
            try:
                yield Text(str(file), read_file(file))
            except OSError as error:
                raise ConfigError(f"it cannot be read: {error.strerror or error}", origin=str(file)) from error


# ``meshd eval``: evaluates an expression with the attributes of a file.

MOST = 1024 * 1024
"""Maximum bytes of a file of attributes."""


def evaluate_expression(text: str, attributes: Path | None, types: Path | None) -> Any:
    """The value as JSON data.

    Raises:
        ConfigError: the expression or a file is not valid.
        EvaluationError: there is no value.
    """
    vocabulary = read_vocabulary(_read(types), str(types)) if types is not None else VOCABULARY
    expression = compile_expression(text, vocabulary)
    given = _read(attributes) if attributes is not None else {}
    return to_plain(expression.type, expression.evaluate(Given(given, vocabulary)))


class Given(Mapping[str, Any]):
    """Attributes from a file. Each one is converted to its type when the expression uses it."""

    def __init__(self, plain: Mapping[str, object], vocabulary: Mapping[str, ValueType]) -> None:
        self._plain = plain
        self._vocabulary = vocabulary

    def __getitem__(self, name: str) -> Any:
        return from_plain(self._vocabulary[name], self._plain[name])

    def __iter__(self) -> Iterator[str]:
        return iter(self._plain)

    def __len__(self) -> int:
        return len(self._plain)


def read_vocabulary(plain: Mapping[str, object], origin: str) -> Mapping[str, ValueType]:
    """Types by attribute name: ``a.b: STRING``, or the form of an attributemanifest.

    Raises:
        ConfigError: a type is not valid.
    """
    spec = plain.get("spec", plain)
    listed = spec.get("attributes", spec) if isinstance(spec, Mapping) else {}
    found: dict[str, ValueType] = {}
    for name, said in listed.items() if isinstance(listed, Mapping) else ():
        kind = said.get("valueType") if isinstance(said, Mapping) else said
        if not isinstance(kind, str) or kind not in ValueType.__members__:
            raise ConfigError(
                f"{kind!r:.80} is not a type: expected one of {', '.join(ValueType)}", origin=origin, path=name
            )
        found[str(name)] = ValueType[kind]
    if not found:
        raise ConfigError("has no attributes: expected a map of names to types", origin=origin)
    return found


def _read(path: Path) -> Mapping[str, object]:
    import yaml

    try:
        if str(path) == "-":
            data = sys.stdin.buffer.read(MOST + 1)
        else:
            with path.open("rb") as file:
                data = file.read(MOST + 1)
        if len(data) > MOST:
            raise ConfigError(f"has more than {MOST} bytes", origin=str(path))
        plain = yaml.safe_load(read_text(data))
    except OSError as error:
        raise ConfigError(f"cannot be read: {(error.strerror or str(error)).lower()}", origin=str(path)) from error
    except NotText as error:
        raise ConfigError(str(error), origin=str(path)) from error
    except yaml.YAMLError as error:
        raise ConfigError(f"is neither YAML nor JSON: {str(error).splitlines()[0]}", origin=str(path)) from error
    except RecursionError:
        raise ConfigError("is nested too deeply", origin=str(path)) from None
    if plain is None:
        return {}
    if not isinstance(plain, Mapping):
        raise ConfigError("expected a map of attributes", origin=str(path))
    return plain
