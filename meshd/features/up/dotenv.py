"""Decides which variables of ``.env`` files a process gets. python-dotenv parses the files. Pure.

An application's own loader keeps each variable that is already set. So where that loader may choose another value,
meshd leaves the variable to it.
"""

from __future__ import annotations

import contextlib
import io
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import attrs
from dotenv.parser import parse_stream

from meshd.errors import ConfigError
from meshd.text import first_names
from meshd.units import KIB, MIB

MAX_VALUE_SIZE: Final = 120 * KIB
"""Linux limits one variable to 128 KiB (``MAX_ARG_STRLEN``)."""
MAX_TOTAL_SIZE: Final = 1 * MIB
"""macOS limits the whole environment to this size (``ARG_MAX``)."""
MAX_DEPTH: Final = 100
"""Of references to values with references. It stays far below Python's recursion limit."""
MAX_LISTED: Final = 20
"""The names or lines with one reason in a note."""
_ALWAYS_SET: Final = frozenset({"PORT", "HTTP_PROXY", "NO_PROXY"})
"""Without a value from a file, meshd sets its own, so the application's loader never decides."""
_DISPUTED: Final = "loaders read the value differently"
_UNRESOLVED: Final = "a reference has no value, or is not ${NAME} or ${NAME:-default}"
_NAME_OF_LINE: Final = re.compile(r"^[^\S\n]*(?:export[^\S\n]+)?([\w.-]+)[^\S\n]*[=:]", re.MULTILINE)
_PORTABLE: Final = re.compile(r"""[ \t]*+(?:"[^"\\]*"|'(?:[^'\\]|\\[^'\\$])*'|(?!["'`])[^\\#\n]*(?:\n|\Z|(?<=\s)#))""")
"""A value without escapes, backticks, and a ``#`` inside a word. Each loader has its own rules for those."""
_TOKEN: Final = re.compile(r"\$\{(?P<name>\w+)(?:\}|(?P<default>:-))|\$(?P<bare>\w+)|\$\{|\\\$|[^$\\{}]+|.|\Z")
_Tokens = Iterator[re.Match[str]]


@attrs.frozen
class Assignment:
    """One ``NAME=VALUE`` of a file."""

    name: str
    origin: str
    value: str = attrs.field(default="", repr=False)
    is_literal: bool = False
    problem: str = ""
    """Why meshd does not set the variable. No lower file counts then."""


@attrs.frozen
class Variables:
    """What a process gets from the files."""

    values: Mapping[str, str] = attrs.field(repr=False)
    notes: tuple[str, ...]
    """What the user must know about them. A note never has a value, because that may be a secret."""


def choose_variables(
    texts: Mapping[str, str], other_texts: Mapping[str, str], environ: Mapping[str, str], *, are_named: bool
) -> Variables:
    """The variables that files add to an environment, which takes precedence.

    Args:
        texts: the files to apply, by name. A later one takes precedence.
        other_texts: those that only the application's loader applies.
        environ: the variables that are already set.
        are_named: whether the user has chosen the files. Other loaders do not count then.

    Raises:
        ConfigError: the references of a value are too deep, or make it too large.
    """
    assignments = [each for file, text in texts.items() for each in parse_dotenv(text, file, is_named=are_named)]
    names = dict.fromkeys(each.name for each in assignments if each.name and each.name not in environ)
    unreadable = [each.origin for each in assignments if not each.name]
    for file, text in other_texts.items():
        defined = [name for name in _NAME_OF_LINE.findall(text) if name.upper() not in _ALWAYS_SET]
        assignments += [Assignment(name, file, problem=f"also in {file}") for name in defined]
    expansion, winners = _Expansion(assignments, environ), {each.name: each for each in assignments}
    values: dict[str, str] = {}
    unset: dict[str, list[str]] = {}
    for name in names:
        value = expansion.value_of(name, 0)
        # Vite and Next.js also expand `$NAME`, even in single quotes. Only a `$` at the end of plain text is safe.
        if value is not None and (are_named or "$" not in (value[:-1] if value == winners[name].value else value)):
            values[name] = value
        else:
            unset.setdefault(winners[name].problem or (_DISPUTED if value else _UNRESOLVED), []).append(name)
    return Variables(values, tuple(_notes(unset, unreadable)))


def parse_dotenv(text: str, file: str, *, is_named: bool) -> Iterator[Assignment]:
    """The assignments of a text. An unreadable line also gives one without a name."""
    for binding in parse_stream(io.StringIO(text)):
        source = binding.original.string
        # The statement begins with the blank lines before it.
        line = binding.original.line + source.removesuffix(source.lstrip()).count("\n")
        origin = f"{file}:{line}"
        if binding.error or "=" in (binding.key or ""):
            for name in ("", *_NAME_OF_LINE.findall(source)):
                yield Assignment(name, origin, problem="the line is unreadable")
        elif binding.key is not None and binding.value is not None:
            typed = source.partition("=")[2]
            problem = "" if is_named or _PORTABLE.match(typed) else _DISPUTED
            yield Assignment(binding.key, origin, binding.value, typed.lstrip().startswith("'"), problem)


def _notes(unset: Mapping[str, Sequence[str]], unreadable: Sequence[str]) -> Iterator[str]:
    if unreadable:
        yield f"{first_names(unreadable, MAX_LISTED)}: skipped, because it is not NAME=VALUE with matching quotes"
    if unset:
        groups = (f"{first_names(names, MAX_LISTED)} ({reason})" for reason, names in unset.items())
        yield f"meshd does not set these variables, so the application must load them itself: {'; '.join(groups)}"


class _Expansion:
    """Replaces each ``${NAME}`` with the value that ``NAME`` finally has, so a higher file also changes derived values.

    python-dotenv expands one file at a time, only with this process's environment, and without nested defaults.
    """

    def __init__(self, assignments: Sequence[Assignment], environ: Mapping[str, str]) -> None:
        self._environ = environ
        self._assignments: dict[str, list[Assignment]] = {}
        for assignment in assignments:
            self._assignments.setdefault(assignment.name, []).append(assignment)
        self._expanded: dict[Assignment, str | None] = {}
        self._size = 0

    def value_of(self, name: str, depth: int) -> str | None:
        """The value of a variable. None if it has none, or if meshd does not know it."""
        stack = self._assignments.get(name)
        if name in self._environ or not stack:
            return self._environ.get(name)
        # A reference to its own name means the assignment before it.
        last = stack.pop()
        if not last.problem and last not in self._expanded:
            self._expanded[last] = None
            with contextlib.suppress(SyntaxError):
                tokens = _TOKEN.finditer(last.value)
                self._expanded[last] = last.value if last.is_literal else self._join(tokens, last.origin, depth)
        stack.append(last)
        return self._expanded.get(last)

    def _is_defined(self, name: str) -> bool:
        return name in self._environ or bool(self._assignments.get(name))

    def _join(self, tokens: _Tokens, origin: str, depth: int, end: str = "") -> str | None:
        """The text up to the token ``end``. Raises SyntaxError for a default without a clear end."""
        if depth > MAX_DEPTH:
            raise ConfigError(f"more than {MAX_DEPTH} references lead here: write a value out", origin=origin)
        text, is_known = "", True
        while (token := next(tokens))[0] != end:
            if end and token[0] in {"", "{"}:
                raise SyntaxError
            part = self._expand_token(token, tokens, origin, depth + 1)
            is_known = is_known and part is not None
            text += part or ""
            self._size += len(part or "")
            if len(text) > MAX_VALUE_SIZE or self._size > MAX_TOTAL_SIZE:
                raise ConfigError("the references make the variables too large: remove some", origin=origin)
        return text if is_known else None

    def _expand_token(self, token: re.Match[str], rest: _Tokens, origin: str, depth: int) -> str | None:
        if not token["name"]:
            # `$word` is usually a part of a password.
            is_reference = token["bare"] and self._is_defined(token["bare"])
            return None if is_reference or token[0] in {"${", "\\$"} else token[0]
        value = self.value_of(token["name"], depth)
        if not token["default"]:
            return value
        default = self._join(rest, origin, depth, "}")
        return default if value == "" or not self._is_defined(token["name"]) else value
