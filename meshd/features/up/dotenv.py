"""Decides which variables of ``.env`` files a process gets. python-dotenv parses the files. Pure.

An application's own loader keeps each variable that is already set. So meshd sets a variable only to the value that
the loader would choose. Where the common loaders choose differently, it leaves the variable to the application.
"""

from __future__ import annotations

import io
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import attrs
from dotenv.parser import parse_stream
from dotenv.variables import Variable, parse_variables

from meshd.errors import ConfigError
from meshd.units import KIB, MIB

Ranking = tuple[str, ...]
"""The names of files. A later one takes precedence."""

DEVELOPMENT: Final = (
    (".env", ".env.local", ".env.development", ".env.development.local"),
    (".env", ".env.development", ".env.local", ".env.development.local"),
)
"""The ranking of Vite, and that of Next.js and Rails."""
TEST_FILES: Final = (".env.test", ".env.test.local")
TEST: Final = ((".env", ".env.local", *TEST_FILES), (".env", *TEST_FILES))
"""The same for tests. Next.js and Rails skip ``.env.local``, which often names the database for development."""
MAX_VALUE_SIZE: Final = 120 * KIB
"""Linux limits one variable to 128 KiB (``MAX_ARG_STRLEN``)."""
MAX_TOTAL_SIZE: Final = 1 * MIB
"""macOS limits the whole environment to this size (``ARG_MAX``)."""
MAX_DEPTH: Final = 100
"""Of references to values with references. It stays far below Python's recursion limit."""
MAX_LISTED: Final = 5
"""The names or lines in one note."""
_NAME_OF_LINE: Final = re.compile(r"^[^\S\n]*(?:export[^\S\n]+)?([\w.-]+)[^\S\n]*[=:]", re.MULTILINE)
_BARE_REFERENCE: Final = re.compile(r"\$(\w+)")


@attrs.frozen
class Assignment:
    """One ``NAME=VALUE`` of a file."""

    name: str
    value: str | None = attrs.field(repr=False)
    """Before the expansion. None if other loaders may read the line differently. No lower file counts then."""
    origin: str


@attrs.frozen
class EnvFile:
    """The content of a file."""

    assignments: tuple[Assignment, ...]
    unreadable: tuple[str, ...]
    """The origins of the lines that python-dotenv skips."""
    escaped: tuple[str, ...]
    """Those of the values with a backslash before ``$``. python-dotenv keeps it, and the other loaders remove it."""


@attrs.frozen
class Variables:
    """What a process gets from the files."""

    values: Mapping[str, str] = attrs.field(repr=False)
    notes: tuple[str, ...]
    """What the user must know about them. A note never has a value, because that may be a secret."""


def parse_dotenv(text: str, file: str) -> EnvFile:
    """The content of a text."""
    assignments, unreadable, escaped = [], [], []
    for binding in parse_stream(io.StringIO(text)):
        source = binding.original.string
        # The statement begins with the blank lines before it.
        line = binding.original.line + source.removesuffix(source.lstrip()).count("\n")
        origin = f"{file}:{line}"
        if binding.error or "=" in (binding.key or ""):
            unreadable.append(origin)
            assignments += [Assignment(name, None, origin) for name in _NAME_OF_LINE.findall(source)]
        elif binding.key is not None and "\\$" in (binding.value or ""):
            escaped.append(origin)
            assignments.append(Assignment(binding.key, None, origin))
        elif binding.key is not None and binding.value is not None:
            assignments.append(Assignment(binding.key, binding.value, origin))
    return EnvFile(tuple(assignments), tuple(unreadable), tuple(escaped))


def rankings(named: Sequence[str], *, for_tests: bool) -> tuple[Ranking, ...]:
    """The rankings that must agree. ``named`` are the files of ``--env-file``."""
    if not named:
        return TEST if for_tests else DEVELOPMENT
    return ((*named, *(name for name in TEST_FILES if for_tests and name not in named)),)


def choose_variables(files: Mapping[str, EnvFile], orders: Sequence[Ranking], environ: Mapping[str, str]) -> Variables:
    """The variables that the files add to an environment, which takes precedence.

    Raises:
        ConfigError: the references of a value are too deep, or make it too large.
    """
    first, *others = (_Expansion(files, order, environ).values() for order in orders)
    names = dict.fromkeys(name for values in (first, *others) for name in values)
    disputed = [name for name in names if any(values.get(name) != first.get(name) for values in others)]
    unset = set(disputed)
    values = {name: value for name, value in first.items() if value is not None and name not in unset}
    notes = list(_syntax_notes(files, values, environ))
    if disputed:
        problem = f"meshd does not set {_list(disputed)}, because frameworks disagree on the rank of .env.local"
        hint = f"for one that loads no file, put the value in {orders[0][-1]}"
        notes.append(f"{problem}: an application's own loader decides; {hint}")
    return Variables(values, tuple(notes))


def _syntax_notes(files: Mapping[str, EnvFile], values: Mapping[str, str], environ: Mapping[str, str]) -> Iterator[str]:
    if unreadable := [origin for file in files.values() for origin in file.unreadable]:
        yield f"{_list(unreadable)}: skipped, because it is not NAME=VALUE with matching quotes"
    if escaped := [origin for file in files.values() for origin in file.escaped]:
        yield f"{_list(escaped)}: left to the application's own loader, because loaders disagree on \\$"
    assignments = [assignment for file in files.values() for assignment in file.assignments]
    known = {assignment.name for assignment in assignments} | {name for name in environ if name.startswith("MESH_")}
    bare = [name for name, value in values.items() if not known.isdisjoint(_BARE_REFERENCE.findall(value))]
    if bare:
        yield f"$NAME stays as typed in {_list(bare)}: to insert a variable, write ${{NAME}}"


def _list(items: Sequence[str]) -> str:
    rest = len(items) - MAX_LISTED
    return ", ".join(items[:MAX_LISTED]) + (f" and {rest} more" if rest > 0 else "")


class _Expansion:
    """Replaces each ``${NAME}`` with the value that ``NAME`` finally has, so a higher file also changes derived values.

    python-dotenv expands one file at a time, and only with this process's environment.
    """

    def __init__(self, files: Mapping[str, EnvFile], order: Ranking, environ: Mapping[str, str]) -> None:
        self._environ = environ
        self._assignments: dict[str, list[Assignment]] = {}
        for assignment in (each for name in order if name in files for each in files[name].assignments):
            self._assignments.setdefault(assignment.name, []).append(assignment)
        self._expanded: dict[Assignment, str | None] = {}
        self._size = 0

    def values(self) -> dict[str, str | None]:
        """The variables that the environment lacks. A value is None if it depends on a skipped line."""
        return {
            name: self._expand(each[-1], 0) for name, each in self._assignments.items() if name not in self._environ
        }

    def _expand(self, assignment: Assignment, depth: int) -> str | None:
        if assignment.value is None or assignment in self._expanded:
            return self._expanded.get(assignment)
        if depth > MAX_DEPTH:
            raise ConfigError(
                f"more than {MAX_DEPTH} references lead here: write a value out", origin=assignment.origin
            )
        # A reference to its own name means the assignment before it.
        stack = self._assignments[assignment.name]
        stack.pop()
        self._expanded[assignment] = self._join(assignment, depth)
        stack.append(assignment)
        return self._expanded[assignment]

    def _join(self, assignment: Assignment, depth: int) -> str | None:
        text = ""
        for atom in parse_variables(assignment.value or ""):
            part: str | None = atom.resolve(self._environ)
            if isinstance(atom, Variable) and atom.name not in self._environ and self._assignments.get(atom.name):
                part = self._expand(self._assignments[atom.name][-1], depth + 1)
            if part is None:
                return None
            text += part
            self._size += len(part)
            if len(text) > MAX_VALUE_SIZE or self._size > MAX_TOTAL_SIZE:
                problem = "the references make the variables too large for a process: remove some"
                raise ConfigError(problem, origin=assignment.origin)
        return text
