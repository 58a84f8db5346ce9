"""Compiles a CEL expression to a Python function, and holds CEL's operators and built-in functions. Pure.

The values are Python's own. Signed and unsigned integers are one type of 64 bits here. Integers and floating-point
numbers can be compared, but not used together in a calculation.

Supported are attributes and their members, literals, lists, all operators, ``has``, ``matches``, and the functions
that this module defines. Anything else raises a ``CelError`` at compile time, not during a request. As in CEL, a
missing attribute is an error of the evaluation. ``&&`` and ``||`` ignore this error if their other side decides the
result.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from functools import partial, reduce
from typing import Any, Final

from meshd.durations import parse_duration
from meshd.errors import ConfigError
from meshd.protocol.snapshot.regex import search
from meshd.telemetry.cel.parser import CelError, Node, parse
from meshd.text import format_count, similar_names


class NoValue(Exception):
    """An evaluation has no result: a value is missing or has the wrong type."""


def require_boolean(value: Any) -> bool:
    """The value of a condition, which must be a boolean."""
    if value is True or value is False:
        return bool(value)
    raise NoValue("the value is neither true nor false")


def _type(value: Any) -> type:
    kind = type(value)
    return str if issubclass(kind, str) else kind


def _kind(value: Any) -> type:
    """The type for comparisons; integers and floating-point numbers count as one type."""
    kind = _type(value)
    return float if kind is int else kind


def find_member(container: Any, key: Any) -> Any:
    """A member of a map or a list; None if it does not exist."""
    if isinstance(container, list):
        return container[key] if type(key) is int and 0 <= key < len(container) else None
    get = getattr(container, "get", None)
    if get is None or not isinstance(key, str):
        raise NoValue("only maps and lists have members")
    return get(key)


def member(container: Any, key: Any) -> Any:
    """A member of a map or a list that must exist."""
    value = find_member(container, key)
    if value is None:
        raise NoValue(f"there is no member {key}")
    return value


def _equal(value: Any, other: Any) -> bool:
    return _kind(value) is _kind(other) and bool(value == other)


def _contains(value: Any, container: Any) -> bool:
    if isinstance(container, list):
        return any(_equal(value, each) for each in container)
    return find_member(container, value) is not None


_ORDERED: Final = (float, str, bytes, bool, datetime, timedelta)


def _comparison(compare: Callable[[Any, Any], bool]) -> Callable[[Any, Any], bool]:
    def run(value: Any, other: Any) -> bool:
        if _kind(value) is not _kind(other) or _kind(value) not in _ORDERED:
            raise NoValue("values of these types cannot be compared")
        return compare(value, other)

    return run


_MIN_INTEGER, _MAX_INTEGER = -(2**63), 2**64 - 1
"""Signed and unsigned integers are one type here."""


def _arithmetic(calculate: Callable[[Any, Any], Any], *kinds: type) -> Callable[[Any, Any], Any]:
    def run(value: Any, other: Any) -> Any:
        if _type(value) is not _type(other) or _type(value) not in kinds:
            raise NoValue("the operator does not support values of these types")
        try:
            result = calculate(value, other)
        except (ArithmeticError, ValueError) as error:
            raise NoValue(str(error)) from error
        if type(result) is int and not _MIN_INTEGER <= result <= _MAX_INTEGER:
            raise NoValue("the number does not fit into 64 bits")
        return result

    return run


def _divide(value: Any, other: Any) -> Any:
    if type(value) is float:
        return value / other
    quotient = abs(value) // abs(other)
    return quotient if (value < 0) is (other < 0) else -quotient


def negate(value: Any) -> Any:
    """The number with the opposite sign."""
    if type(value) not in {int, float}:
        raise NoValue("only a number can be negated")
    return -value


OPERATORS: Final[Mapping[str, Callable[..., Any]]] = {
    "!": lambda value: not require_boolean(value),
    "[]": member,
    "==": _equal,
    "!=": lambda one, other: not _equal(one, other),
    "in": _contains,
    "<": _comparison(operator.lt),
    "<=": _comparison(operator.le),
    ">": _comparison(operator.gt),
    ">=": _comparison(operator.ge),
    "+": _arithmetic(operator.add, int, float, str, bytes, list, timedelta),
    "-": _arithmetic(operator.sub, int, float, timedelta),
    "*": _arithmetic(operator.mul, int, float),
    "/": _arithmetic(_divide, int, float),
    "%": _arithmetic(lambda one, other: one - other * _divide(one, other), int),
}


def _string_function(function: Callable[..., Any]) -> Callable[..., Any]:
    def run(*texts: Any) -> Any:
        if not all(isinstance(text, str) for text in texts):
            raise NoValue("the function needs strings")
        return function(*texts)

    return run


def matcher(pattern: str) -> Callable[[Any], bool]:
    """Return a function that tells whether the pattern matches a part of a string.

    Raises:
        CelError: the pattern is not valid RE2.
    """
    try:
        find = search(pattern)
    except ConfigError as error:
        raise CelError(error.message) from error
    return partial(_matches_text, find)


def _matches_text(find: Callable[[bytes], object], text: Any) -> bool:
    if not isinstance(text, str):
        raise NoValue("only strings can match a pattern")
    return bool(find(text.encode("utf-8", "surrogateescape")))


def _size(value: Any) -> int:
    if not isinstance(value, str | bytes | list):
        raise NoValue("a value of this type has no size")
    return len(value)


def _to_integer(value: Any) -> int:
    if isinstance(value, bool) or not isinstance(value, int | float | str):
        raise NoValue("the value cannot be converted to an integer")
    try:
        number = int(value) if not isinstance(value, str) or len(value) <= 24 else _MAX_INTEGER + 1
    except (ValueError, OverflowError) as error:
        raise NoValue("the string is not an integer") from error
    return int(_arithmetic(operator.add, int)(number, 0))


def _to_double(value: Any) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float | str):
        raise NoValue("the value cannot be converted to a number")
    try:
        return float(value)
    except ValueError as error:
        raise NoValue("the string is not a number") from error


def _duration(value: Any) -> timedelta:
    if isinstance(value, timedelta):
        return value
    try:
        return timedelta(seconds=parse_duration(value))
    except (ValueError, TypeError, OverflowError) as error:
        raise NoValue("the string is not a duration") from error


def as_text(value: Any) -> str:
    """The text of a value in a label, in the same form as Envoy writes it."""
    match value:
        case str():
            return value
        case bool():
            return "true" if value else "false"
        case bytes():
            return value.decode("utf-8", "surrogateescape")
        case int() | float():
            return f"{value:g}" if isinstance(value, float) else str(value)
        case datetime():
            return value.isoformat()
        case timedelta():
            return f"{value.total_seconds():g}s"
        case None:
            return "NULL"
    raise NoValue("a list or a map cannot be converted to a string")


FUNCTIONS: Final[Mapping[str, tuple[int, Callable[..., Any]]]] = {
    "string": (1, as_text),
    "int": (1, _to_integer),
    "uint": (1, _to_integer),
    "double": (1, _to_double),
    "size": (1, _size),
    "duration": (1, _duration),
}
"""The number of arguments and the implementation of each function. The compiler itself implements ``matches`` and
``has``."""
METHODS: Final[Mapping[str, tuple[int, Callable[..., Any]]]] = {
    "contains": (2, _string_function(operator.contains)),
    "startsWith": (2, _string_function(str.startswith)),
    "endsWith": (2, _string_function(str.endswith)),
    "size": (1, _size),
}
"""The same for methods. The first argument is the value that has the method."""


# The compiler.

Run = Callable[[Any], Any]
"""Computes a value from the subject, for example from a request."""
Vocabulary = Mapping[str, Run]
"""The known attributes by their dotted names. A function returns None if the subject lacks the attribute."""


def compile_cel(text: str, vocabulary: Vocabulary) -> Run:
    """Return a function that evaluates an expression. This function raises only ``NoValue``.

    Raises:
        CelError: the text is not a valid expression, or uses something that is not supported.
    """
    return _Compiler(vocabulary).run(parse(text))


class _Compiler:
    """Compiles expressions for one vocabulary."""

    def __init__(self, vocabulary: Vocabulary) -> None:
        self._vocabulary = vocabulary
        self._groups = {name[:index] for name in vocabulary for index, mark in enumerate(name) if mark == "."}

    def run(self, node: Node) -> Run:
        """The function that computes the value of the node."""
        match node.kind:
            case "literal":
                value = node.value
                return lambda _: value
            case "name" | "field":
                return self._attribute(node)
            case "?:":
                condition, if_true, if_false = map(self.run, node.parts)
                return lambda subject: if_true(subject) if require_boolean(condition(subject)) else if_false(subject)
            case "&&" | "||":
                return _compile_logical(tuple(map(self.run, node.parts)), decided_by=node.kind == "||")
            case "call" | "method":
                return self._compile_function(node)
            case "list":
                members = tuple(map(self.run, node.parts))
                return lambda subject: [member(subject) for member in members]
            case "map" | "message":
                raise CelError("maps and messages are not supported")
        parts = tuple(map(self.run, node.parts))
        if node.kind == "-" and len(parts) == 1:
            return _compile_call(negate, parts)
        return _compile_call(OPERATORS[node.kind], parts)

    def _attribute(self, node: Node) -> Run:
        name = dotted_name(node)
        read = self._vocabulary.get(name)
        if read is not None:

            def needed(subject: Any) -> Any:
                value = read(subject)
                if value is None:
                    raise NoValue(name)
                return value

            return needed
        if not node.parts or name in self._groups or dotted_name(node.parts[0]) in self._groups:
            raise CelError(self._unknown(name))
        return _compile_call(member, (self.run(node.parts[0]), lambda _: node.value))

    def _unknown(self, name: str) -> str:
        names, first = sorted(self._vocabulary), name.partition(".")[0]
        if near := similar_names(name, names, cutoff=0.8):
            return f"there is no attribute {name}; did you mean {near[0]}?"
        similar = [each for each in names if each.startswith(f"{first}.")]
        return f"there is no attribute {name}; known attributes are {', '.join(similar or sorted({each.partition('.')[0] for each in names}))}"

    def _compile_function(self, node: Node) -> Run:
        if node.kind == "call" and node.value == "has":
            return self._has(node.parts[0])
        if node.value == "matches" and len(node.parts) == 2:
            text, pattern = node.parts
            if pattern.kind != "literal" or not isinstance(pattern.value, str):
                raise CelError("the pattern of matches must be a string in quotes")
            return _compile_call(matcher(pattern.value), (self.run(text),))
        entry = (METHODS if node.kind == "method" else FUNCTIONS).get(node.value)
        if entry is None:
            raise CelError(f"the function {node.value} is not supported")
        count, function = entry
        if len(node.parts) != count:
            is_method = node.kind == "method"
            raise CelError(
                f"{node.value} takes {format_count(count - is_method, 'argument')}, not {len(node.parts) - is_method}"
            )
        return _compile_call(function, tuple(map(self.run, node.parts)))

    def _has(self, node: Node) -> Run:
        read = self._vocabulary.get(dotted_name(node))
        if read is not None:
            return lambda subject: read(subject) is not None
        if node.kind == "field" and dotted_name(node.parts[0]) in self._groups:
            raise CelError(self._unknown(dotted_name(node)))
        container = self.run(node.parts[0])
        key = self.run(node.parts[1]) if node.kind == "[]" else lambda _: node.value
        return _compile_call(lambda one, other: find_member(one, other) is not None, (container, key))


def dotted_name(node: Node) -> str:
    """The dotted name, such as ``request.headers``; "" if the node is more than names."""
    if node.kind == "name":
        return str(node.value)
    before = dotted_name(node.parts[0]) if node.kind == "field" else ""
    return f"{before}.{node.value}" if before else ""


def _compile_call(function: Callable[..., Any], parts: tuple[Run, ...]) -> Run:
    if len(parts) == 1:
        (only,) = parts
        return lambda subject: function(only(subject))
    if len(parts) == 2:
        first, other = parts
        return lambda subject: function(first(subject), other(subject))
    return lambda subject: reduce(function, [part(subject) for part in parts])


def _compile_logical(parts: tuple[Run, ...], *, decided_by: bool) -> Run:
    """``||`` (decided by True) or ``&&`` (by False).

    If one side decides the result, errors of the other side are ignored.
    """

    def run(subject: Any) -> bool:
        failed: NoValue | None = None
        for part in parts:
            try:
                if require_boolean(part(subject)) is decided_by:
                    return decided_by
            except NoValue as error:
                failed = error
        if failed is not None:
            raise failed
        return not decided_by

    return run
