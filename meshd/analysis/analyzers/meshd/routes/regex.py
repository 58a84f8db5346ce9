"""Properties of a regular expression that follow from its text, without running it. Pure."""

from __future__ import annotations

import attrs

_META = frozenset(".[]()*+?{}|^$\\")
_QUANTIFIERS = frozenset("*+?{")


@attrs.frozen
class RegexParts:
    """An expression that must match the whole text.

    ``literal`` is the beginning of every matching text. ``rest`` is the expression after it, "" if there is none.
    """

    literal: str
    rest: str

    @property
    def exact(self) -> bool:
        """Whether it matches only one text, the literal."""
        return not self.rest

    @property
    def prefix(self) -> bool:
        """Whether it matches every text that begins with the literal."""
        return self.rest == ".*"


def split_regex(pattern: str) -> RegexParts:
    """Splits an expression into its literal beginning and the rest."""
    text = pattern.removeprefix("^")
    if text.endswith("$") and not text.endswith("\\$"):
        text = text[:-1]
    if has_alternatives(text):
        return RegexParts("", text)
    literal: list[str] = []
    position = 0
    while position < len(text):
        character, width = _literal_at(text, position)
        if not width:
            break
        literal.append(character)
        position += width
    if position < len(text) and text[position] in _QUANTIFIERS and literal:
        # The quantifier applies to the last character, which may then be absent.
        position -= 1 if text[position - 2 : position - 1] != "\\" else 2
        literal.pop()
    return RegexParts("".join(literal), text[position:])


def _literal_at(text: str, position: int) -> tuple[str, int]:
    """The literal character at a position, and its width in the expression; 0 if there is none."""
    character = text[position]
    if character == "\\":
        escaped = text[position + 1 : position + 2]
        # Letters and digits after a backslash are classes, anchors and groups.
        return (escaped, 2) if escaped and not escaped.isalnum() else ("", 0)
    return ("", 0) if character in _META else (character, 1)


def has_alternatives(text: str) -> bool:
    """Whether the whole expression is an alternative (``a|b``), or a part that matters for its beginning."""
    depth = 0
    for character in _chars_outside_classes(text):
        if character == "(":
            depth += 1
        elif character == ")":
            depth -= 1
        elif character == "|" and depth == 0:
            return True
    return False


def has_bare_dot(text: str) -> bool:
    """Whether a ``.`` between two letters or digits matches any character, as in ``example.com``."""
    chars = [*_chars_outside_classes(text), ""]
    return any(
        character == "." and before.isalnum() and after.isalnum()
        for before, character, after in zip(chars, chars[1:], chars[2:], strict=False)
    )


def _chars_outside_classes(text: str) -> list[str]:
    """The literal characters and operators: those that are neither escaped nor inside ``[...]``.

    An escaped character or a class is one empty item.
    """
    chars: list[str] = []
    position = 0
    while position < len(text):
        character = text[position]
        if character == "\\":
            chars.append("")
            position += 2
        elif character == "[":
            chars.append("")
            position = _class_end(text, position)
        else:
            chars.append(character)
            position += 1
    return chars


def _class_end(text: str, start: int) -> int:
    """The end of the class that begins at ``start``."""
    position = start + 1
    if text[position : position + 1] == "^":
        position += 1
    if text[position : position + 1] == "]":
        position += 1
    while position < len(text) and text[position] != "]":
        position += 2 if text[position] == "\\" else 1
    return position + 1
