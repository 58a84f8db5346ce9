"""Problems: errors, warnings and infos about single fields of a document. Pure.

A problem does not contain the name of the file. ``meshd.config.model.findings`` adds it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import Enum, StrEnum, auto
from typing import TypeVar

import attrs

from meshd.config.yaml.document import Path, format_path
from meshd.text import printable

_Item = TypeVar("_Item")


class Level(StrEnum):
    """The severity. Only an Error prevents the use of a document."""

    ERROR = "Error"
    WARNING = "Warning"
    INFO = "Info"


class MissingKind(Enum):
    """What a reference names."""

    SECRET = auto()
    NAMESPACE = auto()
    GATEWAY = auto()
    HOST = auto()
    GATEWAY_WORKLOAD = auto()
    WORKLOAD = auto()
    AUTHORIZER = auto()
    CLUSTER = auto()
    FIELD = auto()


@attrs.frozen
class MissingTarget:
    """The target of a reference, if the analysis has not found it."""

    kind: MissingKind
    name: str = ""
    similar: str = ""
    """A name that exists, and that the author may have meant."""


@attrs.frozen
class Problem:
    """One finding about one field.

    ``at_value``: report the position of the value instead of the key. ``summary``: the message for a list whose heading
    already says the effect; "" if the message is short enough.
    """

    code: str
    level: Level
    path: Path
    message: str
    at_value: bool = False
    missing: MissingTarget | None = None
    summary: str = ""

    @property
    def text(self) -> str:
        """``spec.http[0].timeout: what is wrong``."""
        where = format_path(self.path)
        return printable(f"{where}: {self.message}" if where else self.message)


SCHEMA_ERROR = "IST0106"
SCHEMA_WARNING = "IST0133"
SYNTAX_ERROR = "MD0001"
FIELD_NOT_SUPPORTED = "MD0002"
KIND_NOT_SUPPORTED = "MD0003"
IRRELEVANT_KIND = "MD0004"
FIELD_WITHOUT_EFFECT = "MD0005"
NO_OBJECT = "MD0067"
LARGE_TABLE = "MD0069"


def error(path: Path, message: str, *, at_value: bool = True, code: str = SCHEMA_ERROR) -> Problem:
    """A field that cannot be used."""
    return Problem(code, Level.ERROR, path, message, at_value)


def warning(path: Path, message: str, *, at_value: bool = False, code: str = SCHEMA_WARNING) -> Problem:
    """A field that is usable but may not do what its author expects."""
    return Problem(code, Level.WARNING, path, message, at_value)


def no_effect(path: Path, message: str, *, at_value: bool = False) -> Problem:
    """A field that has no effect, also in Istio."""
    return warning(path, message, at_value=at_value, code=FIELD_WITHOUT_EFFECT)


def not_supported(path: Path, message: str, *, at_value: bool = False) -> Problem:
    """A field that meshd does not carry out."""
    return warning(path, message, at_value=at_value, code=FIELD_NOT_SUPPORTED)


def info(path: Path, message: str, *, code: str = FIELD_WITHOUT_EFFECT) -> Problem:
    """A finding for information only."""
    return Problem(code, Level.INFO, path, message)


MAX_ERRORS = 100
"""The maximum number of errors that are reported for one document."""


def condense_problems(problems: list[Problem]) -> list[Problem]:
    """The findings, with equal warnings for the items of a list reported once, and a limited number of errors."""
    counts: dict[object, int] = {}
    condensed: list[Problem] = []
    errors = 0
    for problem in problems:
        if problem.level is Level.ERROR:
            errors += 1
            if errors <= MAX_ERRORS:
                condensed.append(problem)
            continue
        shape = (problem.code, tuple(0 if isinstance(step, int) else step for step in problem.path), problem.message)
        counts[shape] = counts.get(shape, 0) + 1
        if counts[shape] == 1:
            condensed.append(problem)
    if errors > MAX_ERRORS:
        condensed.append(error((), f"there are {errors - MAX_ERRORS} more mistakes", at_value=False))
    return condensed


def with_paths(items: Iterable[_Item], *path: str | int) -> Iterator[tuple[Path, _Item]]:
    """The items of the list at ``path``, each with its own path."""
    return (((*path, index), item) for index, item in enumerate(items))


def any_error(problems: list[Problem]) -> bool:
    """Whether there is an error, so that the document cannot be used."""
    return any(problem.level is Level.ERROR for problem in problems)
