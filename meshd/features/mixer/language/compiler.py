"""Compiles a Mixer expression to a Python function, checks its types, and holds the functions that expressions can call. Pure.

The type ``None`` stands for any type; all values with the type ``None`` must have the same type.

The compiler has two forms for each part of an expression: one that must have a value, and one that may lack it. The
second form is for the left side of ``|``. Only attributes and members of maps can lack a value; a calculation either
has a value or fails.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Any, Final

import attrs

from meshd.errors import ConfigError
from meshd.features.mixer.language import values
from meshd.features.mixer.language.parser import Attribute, Call, Constant, ExpressionError, Node, parse
from meshd.features.mixer.language.values import EvaluationError, ValueType, read_ip, read_timestamp
from meshd.protocol.snapshot.regex import search

_STRING, _BOOL = ValueType.STRING, ValueType.BOOL
_TEXTS = frozenset({_STRING, ValueType.DNS_NAME, ValueType.EMAIL_ADDRESS, ValueType.URI})
_NUMBERS = frozenset({ValueType.INT64, ValueType.DOUBLE})
_ORDERED_TYPES = _TEXTS | _NUMBERS | {ValueType.TIMESTAMP}
_COMPARABLE_TYPES = _ORDERED_TYPES | {_BOOL, ValueType.IP_ADDRESS}
_INT64_RANGE = 2**64


@attrs.frozen
class Function:
    """A function or an operator.

    ``run``: the implementation; None if the compiler itself implements the function, because the function does not
    evaluate all arguments. ``supported_types``: the types that the function supports if its arguments may have any type.
    """

    arguments: tuple[ValueType | None, ...]
    returns: ValueType | None
    run: Callable[..., Any] | None = None
    target: ValueType | None = None
    supported_types: frozenset[ValueType] = frozenset(ValueType)


def match(text: str, pattern: str) -> bool:
    """Compare a text with a pattern that has a star at its beginning or end."""
    if pattern.endswith("*"):
        return text.startswith(pattern[:-1])
    return text.endswith(pattern[1:]) if pattern.startswith("*") else text == pattern


def matches(pattern: str, text: str) -> bool:
    """Tell whether an RE2 pattern matches a part of the text."""
    return bool(_compile_pattern(pattern)(text.encode("utf-8", "surrogateescape")))


@lru_cache(maxsize=256)
def _compile_pattern(pattern: str) -> Callable[[bytes], object]:
    try:
        return search(pattern)
    except ConfigError as error:
        raise EvaluationError(error.message) from error


def _plus(value: Any, other: Any) -> Any:
    total = value + other
    # Integers of 64 bits overflow as in Go.
    return (total + _INT64_RANGE // 2) % _INT64_RANGE - _INT64_RANGE // 2 if type(total) is int else total


_ANY_TWO = (None, None)
FUNCTIONS: Final[Mapping[str, Function]] = {
    "==": Function(_ANY_TWO, _BOOL, operator.eq, supported_types=_COMPARABLE_TYPES),
    "!=": Function(_ANY_TWO, _BOOL, operator.ne, supported_types=_COMPARABLE_TYPES),
    "<": Function(_ANY_TWO, _BOOL, operator.lt, supported_types=_ORDERED_TYPES),
    "<=": Function(_ANY_TWO, _BOOL, operator.le, supported_types=_ORDERED_TYPES),
    ">": Function(_ANY_TWO, _BOOL, operator.gt, supported_types=_ORDERED_TYPES),
    ">=": Function(_ANY_TWO, _BOOL, operator.ge, supported_types=_ORDERED_TYPES),
    "+": Function(_ANY_TWO, None, _plus, supported_types=_TEXTS | _NUMBERS),
    "|": Function(_ANY_TWO, None),
    "||": Function((_BOOL, _BOOL), _BOOL),
    "&&": Function((_BOOL, _BOOL), _BOOL),
    "[]": Function((ValueType.STRING_MAP, _STRING), _STRING),
    "conditional": Function((_BOOL, None, None), None),
    "conditionalString": Function(
        (_BOOL, _STRING, _STRING), _STRING, lambda condition, yes, no: yes if condition else no
    ),
    "size": Function((_STRING,), ValueType.INT64, lambda text: len(text.encode("utf-8", "surrogateescape"))),
    "ip": Function((_STRING,), ValueType.IP_ADDRESS, read_ip),
    "timestamp": Function((_STRING,), ValueType.TIMESTAMP, read_timestamp),
    "dnsName": Function((_STRING,), ValueType.DNS_NAME, values.read_host),
    "email": Function((_STRING,), ValueType.EMAIL_ADDRESS, values.read_email),
    "uri": Function((_STRING,), ValueType.URI, values.read_uri),
    "match": Function((_STRING, _STRING), _BOOL, match),
    "matches": Function((_STRING,), _BOOL, matches, target=_STRING),
    "startsWith": Function((_STRING,), _BOOL, str.startswith, target=_STRING),
    "endsWith": Function((_STRING,), _BOOL, str.endswith, target=_STRING),
    "emptyStringMap": Function((), ValueType.STRING_MAP, dict),
    "toLower": Function((_STRING,), _STRING, str.lower),
}

EQUALITY_FUNCTIONS: Final[Mapping[ValueType, Callable[[Any, Any], bool]]] = {
    ValueType.DNS_NAME: values.same_host,
    ValueType.EMAIL_ADDRESS: values.same_email,
    ValueType.URI: values.same_uri,
}
"""Comparisons for types in which two different texts can mean the same value."""


# The compiler.

Attributes = Mapping[str, Any]
"""The attributes of a request by their names, as values of their types."""
Run = Callable[[Attributes], Any]

MISSING: Final = object()


@attrs.frozen
class Expression:
    """A compiled expression.

    ``evaluate`` raises EvaluationError if the expression has no value.
    """

    text: str
    type: ValueType
    evaluate: Run = attrs.field(eq=False, repr=False)


def compile_expression(text: str, vocabulary: Mapping[str, ValueType] = values.VOCABULARY) -> Expression:
    """Check and compile an expression.

    Args:
        text: The expression.
        vocabulary: The known attributes and their types.

    Raises:
        ExpressionError: the text is not a valid expression, or its types do not match.
    """
    node = parse(text)
    compiler = _Compiler(vocabulary)
    return Expression(text, compiler.type_of(node), compiler.compile_required(node))


class _Compiler:
    """Compiles expressions for one vocabulary."""

    def __init__(self, vocabulary: Mapping[str, ValueType]) -> None:
        self._vocabulary = vocabulary

    def type_of(self, node: Node) -> ValueType:
        """The type of the node's value.

        Raises:
            ExpressionError: the types of its parts do not match.
        """
        if isinstance(node, Constant):
            return node.type
        if isinstance(node, Attribute):
            kind = self._vocabulary.get(node.name)
            if kind is None:
                raise ExpressionError(f"there is no attribute {node.name}", node.offset)
            return kind
        function = _function(node)
        common = None
        if node.target is not None:
            self._expect(node.target, function.target, f"{node.name} is a method of")
        for expected, argument in zip(function.arguments, node.arguments, strict=True):
            kind = self._expect(argument, expected or common, f"{node.name} needs")
            common = common or (kind if expected is None else None)
        if common is not None and common not in function.supported_types:
            raise ExpressionError(f"{node.name} does not support values of type {common}", node.offset)
        returned = function.returns or common
        assert returned is not None
        return returned

    def _expect(self, node: Node, expected: ValueType | None, subject: str) -> ValueType:
        actual = self.type_of(node)
        if expected not in (None, actual):
            raise ExpressionError(
                f"{subject} {expected}, but this value has the type {actual}{_hint(node, actual)}", node.offset
            )
        return actual

    def compile_required(self, node: Node) -> Run:
        """A function that returns the value, or raises EvaluationError."""
        if isinstance(node, Constant):
            value = node.value
            return lambda _: value
        if isinstance(node, Attribute):
            return _required_attribute(node.name)
        arguments = node.arguments
        match node.name:
            case "|":
                return _coalesce(self.compile_optional(arguments[0]), self.compile_required(arguments[1]))
            case "||":
                left, right = map(self.compile_required, arguments)
                return lambda attributes: left(attributes) or right(attributes)
            case "&&":
                left, right = map(self.compile_required, arguments)
                return lambda attributes: left(attributes) and right(attributes)
            case "[]":
                members, key = map(self.compile_required, arguments)
                # Without ``|``, a missing member of a map has the value "".
                return lambda attributes: members(attributes).get(key(attributes), "")
            case "conditional":
                condition, yes, no = map(self.compile_required, arguments)
                return lambda attributes: yes(attributes) if condition(attributes) else no(attributes)
        return self._compile_call(node)

    def _compile_call(self, node: Call) -> Run:
        run = _function(node).run
        same = EQUALITY_FUNCTIONS.get(self.type_of(node.arguments[0])) if node.name in {"==", "!="} else None
        if same is not None:
            run = same if node.name == "==" else lambda first, other: not same(first, other)
        assert run is not None
        arguments = [
            self.compile_required(each) for each in (*((node.target,) if node.target else ()), *node.arguments)
        ]
        if len(arguments) == 1:
            (only,) = arguments
            return lambda attributes: run(only(attributes))
        if len(arguments) == 2:
            first, other = arguments
            return lambda attributes: run(first(attributes), other(attributes))
        return lambda attributes: run(*[each(attributes) for each in arguments])

    def compile_optional(self, node: Node) -> Run:
        """A function that returns the value, or ``MISSING`` if there is none."""
        if isinstance(node, Attribute):
            name = node.name
            return lambda attributes: attributes.get(name, MISSING)
        if isinstance(node, Call) and node.name == "|":
            return _coalesce(self.compile_optional(node.arguments[0]), self.compile_optional(node.arguments[1]))
        if isinstance(node, Call) and node.name == "[]":
            return _member(self.compile_optional(node.arguments[0]), self.compile_optional(node.arguments[1]))
        return self.compile_required(node)


def _function(node: Call) -> Function:
    """The function of a call.

    Raises:
        ExpressionError: the function does not exist, or the call has the wrong form.
    """
    function = FUNCTIONS.get(node.name)
    if function is None:
        raise ExpressionError(f"there is no function {node.name}", node.offset)
    if (function.target is None) != (node.target is None):
        usage = f"{node.name}(value)" if function.target is None else f"value.{node.name}(...)"
        raise ExpressionError(f"call {node.name} as {usage}", node.offset)
    if len(node.arguments) != len(function.arguments):
        expected, got = len(function.arguments), len(node.arguments)
        raise ExpressionError(f"{node.name} takes {expected} argument{'s' * (expected != 1)}, not {got}", node.offset)
    return function


def _hint(node: Node, actual: ValueType) -> str:
    if isinstance(node, Constant) and actual is ValueType.DURATION:
        return "; a string that has the form of a duration is a duration"
    return ""


def _required_attribute(name: str) -> Run:
    def run(attributes: Attributes) -> Any:
        value = attributes.get(name, MISSING)
        if value is MISSING:
            raise EvaluationError(f"{name} has no value; write `{name} | DEFAULT` for requests without it")
        return value

    return run


def _coalesce(left: Run, right: Run) -> Run:
    def run(attributes: Attributes) -> Any:
        value = left(attributes)
        return right(attributes) if value is MISSING else value

    return run


def _member(members: Run, key: Run) -> Run:
    def run(attributes: Attributes) -> Any:
        mapping = members(attributes)
        if mapping is MISSING:
            return MISSING
        name = key(attributes)
        return MISSING if name is MISSING else mapping.get(name, MISSING)

    return run
