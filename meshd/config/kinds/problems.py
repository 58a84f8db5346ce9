"""Problems: errors, warnings and infos about single fields of a document. Pure.

A problem does not contain the name of the file. ``meshd.config.model.findings`` adds it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from enum import Enum, StrEnum, auto
from typing import TypeVar

import attrs

from meshd.config.yaml.origins import Path, format_path
from meshd.text import format_count, printable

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
    PROVIDER = auto()
    INGRESS_CLASS = auto()
    ROUTE = auto()
    RESOURCE = auto()
    """Any other resource or setting, such as a DestinationRule for a subset."""
    CLUSTER = auto()
    FIELD = auto()


@attrs.frozen
class MissingTarget:
    """The target of a reference, if the analysis has not found it."""

    kind: MissingKind
    name: str = ""
    similar: str = ""
    """A name that exists, and that the author may have meant."""
    elsewhere: str = ""
    """Another namespace that has the target."""


ANY_RESOURCE = MissingTarget(MissingKind.RESOURCE)
ANY_ROUTE = MissingTarget(MissingKind.ROUTE)
ANY_WORKLOAD = MissingTarget(MissingKind.WORKLOAD)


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
    opened_by: tuple[str, ...] = ()
    """For a way around a protection: the other resources that create it."""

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


MAX_PROBLEMS_PER_CODE = 100
"""The maximum number of findings with one code and level that are reported for one document."""


def limit_problems(problems: Iterable[Problem]) -> list[Problem]:
    """The first findings of each code and level, and the number of the others.

    Codes and levels decide about validity and exit codes, so each of them stays in the result.
    """
    counts: Counter[tuple[str, Level]] = Counter()
    listed = []
    for problem in problems:
        counts[problem.code, problem.level] += 1
        if counts[problem.code, problem.level] <= MAX_PROBLEMS_PER_CODE:
            listed.append(problem)
    for (code, level), count in counts.items():
        if count > MAX_PROBLEMS_PER_CODE:
            more = format_count(count - MAX_PROBLEMS_PER_CODE, "more error" if level is Level.ERROR else "more finding")
            listed.append(Problem(code, level, (), f"{more} with this code"))
    return listed


def condense_problems(problems: Iterable[Problem]) -> list[Problem]:
    """Like ``limit_problems``, but equal warnings for the items of a list are reported once."""
    first: dict[object, Problem] = {}
    for index, problem in enumerate(problems):
        shape = (problem.code, tuple(0 if isinstance(step, int) else step for step in problem.path), problem.message)
        first.setdefault(index if problem.level is Level.ERROR else shape, problem)
    return limit_problems(first.values())


def with_paths(items: Iterable[_Item], *path: str | int) -> Iterator[tuple[Path, _Item]]:
    """The items of the list at ``path``, each with its own path."""
    return (((*path, index), item) for index, item in enumerate(items))


def any_error(problems: list[Problem]) -> bool:
    """Whether there is an error, so that the document cannot be used."""
    return any(problem.level is Level.ERROR for problem in problems)
