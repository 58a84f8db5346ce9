"""Parses expressions of Istio 1.4's Mixer, which have the syntax of Go, to a tree. Pure.

``|`` has the precedence of ``+``, which is higher than that of comparisons. Operators of the same precedence are
evaluated from left to right.
"""

from __future__ import annotations

import ast
import re
from typing import Any

import attrs

from meshd.durations import parse_duration
from meshd.errors import ConfigError
from meshd.features.mixer.language.values import ValueType

MAX_EXPRESSION_LENGTH = 16 * 1024
"""The maximum number of characters in an expression."""
MAX_DEPTH = 64
"""The maximum depth of nested parentheses and calls."""
MAX_OPERATORS = 300
"""The maximum number of operators. Each one can be nested in the next, and Python allows about a thousand nested calls."""


class ExpressionError(ConfigError):
    """An expression is invalid. ``offset``: the position of the wrong character, from 0."""

    def __init__(self, message: str, offset: int) -> None:
        super().__init__(message, path=f"character {offset + 1}")
        self.offset = offset


@attrs.frozen
class Constant:
    """A literal."""

    type: ValueType
    value: Any
    offset: int


@attrs.frozen
class Attribute:
    """The name of an attribute."""

    name: str
    offset: int


@attrs.frozen
class Call:
    """A function or an operator. ``target``: the value that has the method."""

    name: str
    arguments: tuple[Node, ...]
    offset: int
    target: Node | None = None


Node = Constant | Attribute | Call

PRECEDENCE = {"||": 1, "&&": 2, "==": 3, "!=": 3, "<": 3, "<=": 3, ">": 3, ">=": 3, "+": 4, "|": 4}
_TOKEN = re.compile(
    r"""(?P<space>\s+|//[^\n]*|/\*.*?\*/)
    |(?P<float>\d+\.\d*(?:[eE][-+]?\d+)?|\.\d+(?:[eE][-+]?\d+)?|\d+[eE][-+]?\d+)
    |(?P<int>\d+)
    |(?P<name>[^\W\d]\w*)
    |(?P<string>"(?:[^"\\\n]|\\.)*"|`[^`]*`|'(?:[^'\\\n]|\\[^\n]{1,9}?)')
    |(?P<mark>\|\||&&|==|!=|<=|>=|[-<>+|!=().,\[\]*/%&^])""",
    re.VERBOSE | re.DOTALL,
)
_OTHER_ESCAPE = re.compile(r"\\[^abfnrtvxuU0-7\\\"']")
_MAX_INTEGER = 2**63 - 1


@attrs.frozen
class Token:
    """A token of an expression."""

    kind: str
    text: str
    offset: int


def parse(text: str) -> Node:
    """Parse an expression.

    Raises:
        ExpressionError: the text is not a valid expression.
    """
    if len(text) > MAX_EXPRESSION_LENGTH:
        raise ExpressionError(
            f"an expression can have at most {MAX_EXPRESSION_LENGTH} characters, but this one has {len(text)}",
            MAX_EXPRESSION_LENGTH,
        )
    reader = _Reader(_tokens(text))
    node = reader.expression(0)
    token = reader.take()
    if token.kind != "end":
        hint = "; use == to compare values" if token.text == "=" else ""
        raise ExpressionError(f"unexpected {token.text!r}{hint}", token.offset)
    return node


def _tokens(text: str) -> list[Token]:
    tokens, offset = [], 0
    while offset < len(text):
        match = _TOKEN.match(text, offset)
        if match is None:
            problem = "the string has no closing quote" if text[offset] in "\"'`" else f"unexpected {text[offset]!r}"
            raise ExpressionError(problem, offset)
        if match.lastgroup != "space":
            tokens.append(Token(str(match.lastgroup), match[0], offset))
        offset = match.end()
    return [*tokens, Token("end", "the end", len(text))]


class _Reader:
    """Parses the tokens in one pass."""

    def __init__(self, tokens: list[Token]) -> None:
        self._tokens = tokens
        self._next = 0
        self._depth = 0
        self._operators = 0

    def take(self) -> Token:
        token = self._tokens[self._next]
        self._next = min(self._next + 1, len(self._tokens) - 1)
        return token

    def _is_next(self, text: str) -> bool:
        token = self._tokens[self._next]
        return token.kind == "mark" and token.text == text

    def _expect(self, text: str) -> None:
        token = self.take()
        if token.kind != "mark" or token.text != text:
            raise ExpressionError(f"expected {text!r}, found {token.text!r}", token.offset)

    def expression(self, lowest: int) -> Node:
        """Parse an expression whose operators have a higher precedence than ``lowest``."""
        self._depth += 1
        if self._depth > MAX_DEPTH:
            raise ExpressionError(f"more than {MAX_DEPTH} nested levels", self._tokens[self._next].offset)
        left = self._operand()
        while True:
            token = self._tokens[self._next]
            precedence = PRECEDENCE.get(token.text, 0) if token.kind == "mark" else 0
            if precedence <= lowest:
                break
            self.take()
            self._operators += 1
            if self._operators > MAX_OPERATORS:
                raise ExpressionError(f"more than {MAX_OPERATORS} operators", token.offset)
            left = Call(token.text, (left, self.expression(precedence)), token.offset)
        self._depth -= 1
        return left

    def _operand(self) -> Node:
        token = self.take()
        if token.kind == "name":
            return self._postfix(self._name(token), allows_method=False)
        if token.kind in {"int", "float", "string"}:
            return self._postfix(_constant(token), allows_method=True)
        if token.kind == "mark" and token.text == "(":
            node = self.expression(0)
            self._expect(")")
            return self._postfix(node, allows_method=True)
        if token.text in {"!", "-"}:
            hint = "write == false instead" if token.text == "!" else "negative literals are not supported"
            raise ExpressionError(f"{token.text!r} before a value is not supported; {hint}", token.offset)
        raise ExpressionError(f"expected a value, found {token.text!r}", token.offset)

    def _name(self, first: Token) -> Node:
        """Parse an attribute, a function call or a method call on an attribute."""
        names = [first.text]
        while self._is_next("."):
            self.take()
            names.append(self._member().text)
        if self._is_next("("):
            target = Attribute(".".join(names[:-1]), first.offset) if names[1:] else None
            return Call(names[-1], self._arguments(), first.offset, target)
        if names[1:] or first.text.lower() not in {"true", "false"}:
            return Attribute(".".join(names), first.offset)
        return Constant(ValueType.BOOL, first.text.lower() == "true", first.offset)

    def _postfix(self, node: Node, *, allows_method: bool) -> Node:
        """Parse ``["key"]`` and ``.method(...)`` after an operand."""
        allows_method = allows_method or isinstance(node, Call)
        while True:
            offset = self._tokens[self._next].offset
            if self._is_next("["):
                self.take()
                key = self.expression(0)
                self._expect("]")
                node, allows_method = Call("[]", (node, key), offset), False
            elif self._is_next("."):
                if not allows_method:
                    raise ExpressionError("put the value before the method into parentheses", offset)
                self.take()
                name = self._member()
                node = Call(name.text, self._arguments(), name.offset, node)
            else:
                return node

    def _member(self) -> Token:
        token = self.take()
        if token.kind != "name":
            raise ExpressionError(f"expected a name, found {token.text!r}", token.offset)
        return token

    def _arguments(self) -> tuple[Node, ...]:
        self._expect("(")
        arguments: list[Node] = []
        while not self._is_next(")"):
            arguments.append(self.expression(0))
            if not self._is_next(")"):
                self._expect(",")
        self.take()
        return tuple(arguments)


def _constant(token: Token) -> Constant:
    if token.kind == "float":
        return Constant(ValueType.DOUBLE, float(token.text), token.offset)
    if token.kind == "int":
        number = int(token.text[:20])
        if number > _MAX_INTEGER or len(token.text) > len(str(_MAX_INTEGER)):
            raise ExpressionError("the number does not fit into 64 bits", token.offset)
        return Constant(ValueType.INT64, number, token.offset)
    text = _unquote(token)
    try:
        # As in Mixer, every string that Go accepts as a duration is a duration: "10s", and also "0".
        return Constant(ValueType.DURATION, parse_duration(text), token.offset)
    except ValueError:
        return Constant(ValueType.STRING, text, token.offset)


def _unquote(token: Token) -> str:
    if token.text.startswith("`"):
        return token.text[1:-1].replace("\r", "")
    # Go has the same escape sequences as Python, except \N{...}. Python keeps unknown ones unchanged.
    has_valid_escapes = not _OTHER_ESCAPE.search(token.text.replace("\\\\", ""))
    try:
        text = ast.literal_eval(token.text) if has_valid_escapes else None
    except (ValueError, SyntaxError):
        text = None
    if not isinstance(text, str):
        raise ExpressionError("the string contains an unknown escape sequence", token.offset)
    return text
