"""The grammar of CEL (Common Expression Language): parses an expression to a tree. Pure.

Source: cel-spec, ``doc/langdef.md``; the precedence of operators is the same as in its table.

    Expr       = Operands ["?" Operands ":" Expr]
    Operands   = Unary {("||" | "&&" | "<" | "<=" | ">=" | ">" | "==" | "!=" | "in" | "+" | "-" | "*" | "/" | "%")
                 Unary}
    Unary      = {"!"} Member | {"-"} Member
    Member     = Primary {"." NAME ["(" [List] ")"] | "[" Expr "]" | "{" [Fields] "}"}
    Primary    = ["."] NAME ["(" [List] ")"] | "(" Expr ")" | "[" [List] "]" | "{" [Pairs] "}" | LITERAL
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

import attrs

MAX_EXPRESSION_LENGTH: Final = 16 * 1024
"""The maximum number of characters in an expression."""
MAX_DEPTH: Final = 48
"""The maximum depth of nested expressions. Each level needs at most ten nested Python calls."""
MAX_TREE_HEIGHT: Final = 200
"""The maximum depth of nested operations. Each level is a Python call during the evaluation."""

MAX_INTEGER: Final = 2**64 - 1
_MAX_DIGITS: Final = 24

_TOKEN = re.compile(
    r"""\s*(?://[^\n]*\n?\s*)*(?:
        (?P<text>[rR]?[bB]?(?:\"\"\"(?:[^\\]|\\.)*?\"\"\"|'''(?:[^\\]|\\.)*?'''|"(?:[^"\\\r\n]|\\.)*"|'(?:[^'\\\r\n]|\\.)*')
               |[bB][rR](?:"[^"\r\n]*"|'[^'\r\n]*'))
      | (?P<number>(?:[0-9]+\.[0-9]+(?:[eE][+-]?[0-9]+)?|[0-9]+[eE][+-]?[0-9]+|\.[0-9]+(?:[eE][+-]?[0-9]+)?|0[xX][0-9a-fA-F]+u?|[0-9]+[uU]?)(?![A-Za-z0-9_]))
      | (?P<name>[A-Za-z_][A-Za-z0-9_]*)
      | (?P<mark>&&|\|\||<=|>=|==|!=|[-+*/%!<>?:.,()\[\]{}])
      | (?P<end>\Z)
      )""",
    re.VERBOSE | re.DOTALL,
)
_RESERVED: Final = frozenset(
    [
        "as",
        "break",
        "const",
        "continue",
        "else",
        "for",
        "function",
        "if",
        "import",
        "let",
        "loop",
        "package",
        "namespace",
        "return",
        "var",
        "void",
        "while",
        "in",
    ]
)
_CONSTANTS: Final = {"true": True, "false": False, "null": None}
_PRECEDENCE: Final = {
    "||": 1,
    "&&": 2,
    **dict.fromkeys(("<", "<=", ">=", ">", "==", "!=", "in"), 3),
    **dict.fromkeys("+-", 4),
    **dict.fromkeys("*/%", 5),
}
_FLATTENED: Final = frozenset({"||", "&&", "+"})
"""``a || b || c`` becomes one operation with three parts. Thus a long list is not a deep tree."""


class CelError(Exception):
    """The reason why a text is not an expression, or why it cannot be evaluated."""


@attrs.frozen
class Node:
    """A part of an expression.

    The field ``kind`` defines the meaning of the other fields:

    - ``literal`` and ``name`` have a ``value``.
    - ``field`` is the member with the name ``value`` of its only part.
    - ``[]`` has two parts: the container and the key.
    - ``call`` and ``method`` call the function ``value``. The first part of a ``method`` is the value that has the
      method.
    - ``list``, ``map`` (keys and values alternate) and ``message`` have their members as parts.

    Every other kind is an operator: ``?:``, ``!``, ``-`` (with one part or two), ``&&``, ...
    """

    kind: str
    value: Any = None
    parts: tuple[Node, ...] = ()
    height: int = attrs.field(init=False, eq=False, repr=False)

    @height.default
    def _height(self) -> int:
        height = 1 + max((part.height for part in self.parts), default=0)
        if height > MAX_TREE_HEIGHT:
            raise CelError(f"the expression has more than {MAX_TREE_HEIGHT} nested operations")
        return height


def parse(text: str) -> Node:
    """Parse an expression into a tree.

    Raises:
        CelError: the text is not a valid expression.
    """
    if len(text) > MAX_EXPRESSION_LENGTH:
        raise CelError(f"the expression is longer than {MAX_EXPRESSION_LENGTH} characters")
    return _Parser(text).parse_to_end()


def syntax_error(text: str) -> str:
    """The error in an expression; "" if it is valid."""
    try:
        parse(text)
    except CelError as caught:
        return str(caught)
    return ""


class _Parser:
    """A recursive descent parser with one token of lookahead."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._position = 0
        self._depth = 0
        self._kind = ""
        self._word = ""
        self._advance()

    def parse_to_end(self) -> Node:
        node = self._expression()
        if self._kind != "end":
            raise self._unexpected()
        return node

    def _advance(self) -> str:
        token = self._word
        match = _TOKEN.match(self._text, self._position)
        if match is None:
            rest = self._text[self._position :].lstrip()
            raise CelError(f"unexpected {rest[:1]!r} at character {len(self._text) - len(rest) + 1}")
        self._kind = match.lastgroup or "end"
        self._word = match[self._kind]
        self._position = match.end()
        return token

    def _take(self, mark: str) -> bool:
        if self._kind in ("mark", "name") and self._word == mark:
            self._advance()
            return True
        return False

    def _expect(self, mark: str) -> None:
        if not self._take(mark):
            raise self._unexpected(f", expected {mark!r}")

    def _unexpected(self, expected: str = "") -> CelError:
        if self._kind == "end":
            return CelError(f"the expression is incomplete{expected}")
        start = self._position - len(self._word) + 1
        return CelError(f"unexpected {self._word!r} at character {start}{expected}")

    def _expression(self) -> Node:
        self._depth += 1
        if self._depth > MAX_DEPTH:
            raise CelError(f"more than {MAX_DEPTH} levels of nested expressions")
        node = self._operands()
        if self._take("?"):
            yes = self._operands()
            self._expect(":")
            node = Node("?:", None, (node, yes, self._expression()))
        self._depth -= 1
        return node

    def _operands(self, min_precedence: int = 1) -> Node:
        """Parse operands that are joined by operators of the precedence ``min_precedence`` or higher."""
        node = self._unary()
        while self._kind in ("mark", "name") and (precedence := _PRECEDENCE.get(self._word, 0)) >= min_precedence:
            operator = self._advance()
            parts = [node, self._operands(precedence + 1)]
            while operator in _FLATTENED and self._take(operator):
                parts.append(self._operands(precedence + 1))
            node = Node(operator, None, tuple(parts))
        return node

    def _unary(self) -> Node:
        for operator in "!-":
            count = 0
            while self._take(operator):
                count += 1
            if count:
                node = Node(operator, None, (self._member(),))
                # An even number of operators is not the same as none: the operand must still have the right type.
                return node if count % 2 else Node(operator, None, (node,))
        return self._member()

    def _member(self) -> Node:
        node = self._primary()
        while True:
            if self._take("."):
                name = self._name()
                arguments = self._arguments()
                node = Node("field", name, (node,)) if arguments is None else Node("method", name, (node, *arguments))
            elif self._take("["):
                node = Node("[]", None, (node, self._expression()))
                self._expect("]")
            elif self._take("{"):
                node = Node("message", None, (node, *self._entries("}", self._field)))
            else:
                return node

    def _name(self) -> str:
        if self._kind != "name":
            raise self._unexpected(", expected a name")
        return self._advance()

    def _arguments(self) -> tuple[Node, ...] | None:
        return self._entries(")", lambda: (self._expression(),)) if self._take("(") else None

    def _entries(self, closing: str, entry: Callable[[], tuple[Node, ...]]) -> tuple[Node, ...]:
        nodes: list[Node] = []
        while not self._take(closing):
            nodes += entry()
            if not self._take(","):
                self._expect(closing)
                break
            if closing == ")" and self._word == ")":
                raise self._unexpected()
        return tuple(nodes)

    def _field(self) -> tuple[Node, ...]:
        name = self._name()
        self._expect(":")
        return Node("literal", name), self._expression()

    def _pair(self) -> tuple[Node, ...]:
        key = self._expression()
        self._expect(":")
        return key, self._expression()

    def _primary(self) -> Node:
        if self._kind == "text":
            return Node("literal", _read_string(self._advance()))
        if self._kind == "number":
            return Node("literal", _read_number(self._advance()))
        if self._take("("):
            node = self._expression()
            self._expect(")")
            return node
        if self._take("["):
            return Node("list", None, self._entries("]", lambda: (self._expression(),)))
        if self._take("{"):
            return Node("map", None, self._entries("}", self._pair))
        self._take(".")
        if self._word in _RESERVED:
            raise self._unexpected()
        name = self._name()
        arguments = self._arguments()
        if arguments is None:
            return Node("literal", _CONSTANTS[name]) if name in _CONSTANTS else Node("name", name)
        if name == "has" and not (len(arguments) == 1 and arguments[0].kind in {"field", "[]"}):
            raise CelError("has(...) needs a field, such as has(request.headers)")
        return Node("call", name, arguments)


_ESCAPE = re.compile(r"\\(?:x([0-9a-fA-F]{2})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|([0-3][0-7]{2})|(.))", re.DOTALL)
_ESCAPED: Final = dict(zip("abfnrtv\\?\"'`", "\a\b\f\n\r\t\v\\?\"'`", strict=True))


def _read_string(token: str) -> str | bytes:
    """The value of a string literal.

    Raises:
        CelError: the string contains an unknown escape sequence.
    """
    quote = min(offset for mark in "\"'" if (offset := token.find(mark)) >= 0)
    before, quoted = token[:quote].lower(), token[quote:]
    width = 3 if len(quoted) >= 6 and quoted[:3] in {'"""', "'''"} else 1
    inside = quoted[width:-width]
    text = inside if "r" in before else _ESCAPE.sub(_unescape, inside)
    return text.encode("utf-8", "surrogatepass") if "b" in before else text


def _unescape(match: re.Match[str]) -> str:
    *numbers, octal, letter = match.groups()
    try:
        for number in numbers:
            if number:
                return chr(int(number, 16))
        return chr(int(octal, 8)) if octal else _ESCAPED[letter]
    except (KeyError, ValueError, OverflowError):
        raise CelError(f"the escape sequence {match[0]} is unknown; write \\\\ for a backslash") from None


def _read_number(token: str) -> int | float:
    digits = token.rstrip("uU")
    hexadecimal = digits[:2].lower() == "0x"
    if not hexadecimal and not digits.isdecimal():
        return float(digits)
    number = int(digits, 16 if hexadecimal else 10) if len(digits) <= _MAX_DIGITS else MAX_INTEGER + 1
    if number > MAX_INTEGER:
        raise CelError(f"the number {digits:.40} does not fit into 64 bits")
    return number
