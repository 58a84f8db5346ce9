"""A fast parser for the common subset of YAML, and the types of plain YAML scalars as kubectl and Istio read them. Pure.

kubectl and Istio read YAML with go-yaml v2 and convert it to JSON. The result differs from PyYAML: dates and
``12:30:45`` stay text, ``1e3`` is a number, ``y`` and ``n`` are booleans, ``0o17`` is an integer, and the key of a
mapping is always text.

Source: ``sigs.k8s.io/yaml``, its ``goyaml.v2/resolve.go``.

Reading the events of a YAML parser takes several times as long as the rest of reading a document. Therefore the fast
parser does not use them. It supports a small part of the language: block mappings and lists, plain words as keys,
scalars that end in their line, literal blocks (``|``), comments. It declines all other documents, also those that may
contain a mistake; ``meshd.config.yaml.parser`` then reads them with libyaml. libyaml is authoritative: for every
document that the fast parser accepts, libyaml returns the same values and positions. A test compares the two.
"""

from __future__ import annotations

import math
import re
from typing import Any, TypeAlias, cast

from meshd.config.yaml.positions import BITS, MASK, PLACE, Positions

# The meaning of plain YAML scalars, as kubectl and Istio read them.

Scalar: TypeAlias = str | int | float | bool | None

WORDS: dict[str, bool | None] = {
    **dict.fromkeys(("y", "Y", "yes", "Yes", "YES", "true", "True", "TRUE", "on", "On", "ON"), True),
    **dict.fromkeys(("n", "N", "no", "No", "NO", "false", "False", "FALSE", "off", "Off", "OFF"), False),
    **dict.fromkeys(("", "~", "null", "Null", "NULL"), None),
}
_NUMERIC_START = frozenset("0123456789+-.")
_INTEGER = re.compile(
    r"(?P<sign>[-+]?)(?:0[xX](?P<hex>[0-9a-fA-F]+)|0[bB](?P<bin>[01]+)|0[oO]?(?P<oct>[0-7]+)|(?P<dec>0|[1-9][0-9]*))"
)
_FLOAT = re.compile(r"[-+]?(?:\.[0-9]+|[0-9]+(?:\.[0-9]*)?)(?:[eE][-+]?[0-9]+)?")
_NOT_A_NUMBER = re.compile(r"\.(?:nan|NaN|NAN)|[-+]?\.(?:inf|Inf|INF)")
_BASES = {"hex": 16, "bin": 2, "oct": 8, "dec": 10}

_LONGEST_NUMBER = 64
"""The longest number in characters. No field has more than twenty digits, and the time of Python's conversion is
quadratic."""


def resolve(text: str) -> Scalar:
    """The value of a plain (unquoted) scalar.

    Raises:
        ValueError: The value is infinite or not a number (NaN), which JSON cannot express.
    """
    if text in WORDS:
        return WORDS[text]
    if text[0] not in _NUMERIC_START or len(text) > _LONGEST_NUMBER:
        return text
    if _NOT_A_NUMBER.fullmatch(text):
        raise ValueError(f"{text} is not a valid number for a field")
    plain = text.replace("_", "")
    if (match := _INTEGER.fullmatch(plain)) is not None:
        name = match.lastgroup or "dec"
        return int(match["sign"] + match[name], _BASES[name])
    if _FLOAT.fullmatch(plain):
        number = float(plain)
        return number if math.isfinite(number) else text
    return text


def key_text(value: Scalar) -> str | None:
    """A resolved key as text for JSON; None if it cannot be a key."""
    if value is None:
        return None
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, float):
        return f"{value:g}"
    return str(value)


# A fast, line-based reader for the simple YAML that most documents use.

# Every repetition is possessive (``*+``), so the expression does not backtrack and its time is linear.
_LINE = re.compile(
    r"""
    ^([ ]*+)                                    # indentation
    (-[ ]++)?                                   # a list's item
    (?:([A-Za-z_][A-Za-z0-9_./-]{0,254}):(?=[ \n]|\Z)([ ]*+))?  # a key, the room after it
    (
      (?:[A-Za-z0-9_/.$^()+=;<~\\]|-(?=[!-~]))  # a plain scalar: how it may begin,
      [!"$-9;-~]*+(?>:(?=[!-~])[!"$-9;-~]*+)*+  # without what would end it: ": " and " #"
      (?>[ ]++(?:[!"$-9;-~]|:(?=[!-~]))[!"$-9;-~]*+(?>:(?=[!-~])[!"$-9;-~]*+)*+)*+
    | "[ !\#-\[\]-~]*+"                          # quoted, without escapes
    | '[ -&(-~]*+'
    | \[\] | \{\}
    | \x01[0-9]++                                 # a literal block, see ``_without_blocks``
    )?
    [ ]*+(?:(?<![!-~])\#[\t -~]*+)?$            # a comment
    """,
    re.MULTILINE | re.VERBOSE,
)
_FIRST_MARKER = re.compile(r"---[ ]*\n")

Place: TypeAlias = tuple[int, int]

DEEPEST = 32
"""The maximum depth for this reader; ``meshd.config.yaml.parser`` reads deeper documents and checks the exact limit."""


def read_usual(
    text: str, first_line: int, max_nodes: int, scalars: dict[str, Any] | None = None
) -> tuple[Any, Positions, Place] | None:
    """Read one document.

    Args:
        text: The document, possibly with the ``---`` line before it.
        first_line: The number of lines in the file before the text.
        max_nodes: The reader declines documents with more values.
        scalars: The same dict for all parts of a large text. Equal texts then share one value, which saves memory.

    Returns:
        The value, the positions of everything in it, and its own position; or
        None if the reader declines the document.
    """
    if "\r" in text:
        text = text.replace("\r\n", "\n")
    marker = _FIRST_MARKER.match(text)
    if marker is not None:
        text = text[marker.end() :]
        first_line += 1
    try:
        text, blocks = _without_blocks(text)
        lines = _LINE.findall(text)
        if len(lines) != text.count("\n") + 1 or 3 * len(lines) > max_nodes:
            return None
        return _build(lines, first_line, blocks, {} if scalars is None else scalars)
    except _Unusual:
        return None
    except ValueError:  # An invalid scalar; ``meshd.config.yaml.parser`` reports the reason.
        return None


class _Unusual(Exception):
    """The reader declines the document. Raised and caught only in this module."""


_BLOCK = re.compile(r"^([ ]*+)(-[ ]++)?[A-Za-z_][A-Za-z0-9_./-]{0,254}:[ ]++(\|)(-?)[ ]*+\n", re.MULTILINE)
"""The first line of a literal block."""


def _without_blocks(text: str) -> tuple[str, list[str]]:
    """The text with a number and empty lines in place of each literal block, and the content of the blocks.

    Raises:
        _Unusual: the reader does not support a block.
    """
    if "|" not in text:
        return text, []
    if "\x01" in text:
        raise _Unusual
    pieces: list[str] = []
    blocks: list[str] = []
    done = 0
    while (start := _BLOCK.search(text, done)) is not None:
        column = len(start[1]) + len(start[2] or "")
        end, lines, indentation = start.end(), [], 0
        while (stop := text.find("\n", end)) >= 0:
            line = text[end:stop]
            own = len(line) - len(line.lstrip(" "))
            if own == len(line):
                # Spaces beyond the indentation are content.
                if own > (indentation or column):
                    raise _Unusual
            elif own <= column:
                break
            elif own < (indentation := indentation or own):
                raise _Unusual
            lines.append(line[indentation:] if indentation else "")
            end = stop + 1
        content = "\n".join(lines).rstrip("\n")
        if not content or not _PRINTABLE.fullmatch(content):
            raise _Unusual
        pieces += (text[done : start.start(3)], f"\x01{len(blocks)}", "\n" * (len(lines) + 1))
        blocks.append(content if start[4] else f"{content}\n")
        done = end
    return "".join((*pieces, text[done:])), blocks


_PRINTABLE = re.compile(r"[\t\n -~]*+")

_Open: TypeAlias = "tuple[int, Any, Any]"
"""A collection that is not complete yet: the column of its keys or dashes, its value, the positions in it."""


def _build(
    lines: list[tuple[str, ...]], first_line: int, blocks: list[str], scalars: dict[str, Any]
) -> tuple[Any, Positions, Place]:
    """The content of the lines so far. ``waiting`` is a key whose value begins in a later line.

    This loop takes most of the time for a large file. So it packs positions as ``mark`` does, but without a call, and
    ``place`` is the packed line and column of a key or item.
    """
    stack: list[_Open] = []
    opened: _Open
    waiting = ""
    waiting_place = 0
    root: tuple[Any, Positions, Place] | None = None
    top, value, inner = -1, cast("Any", None), cast("Any", None)
    for number, (indentation, dash, key, room, scalar) in enumerate(lines, first_line + 1):
        if not dash and not key:
            if scalar:
                raise _Unusual
            continue
        column = len(indentation)
        place = (number & MASK) << BITS | column + 1
        if waiting:
            if column < top or (column == top and not dash) or len(stack) > DEEPEST:
                raise _Unusual
            opened = (column, [], []) if dash else (column, {}, {})
            value[waiting] = opened[1]
            inner[waiting] = (waiting_place << PLACE | place, opened[2])
            waiting = ""
            stack.append(opened)
            top, value, inner = opened
        elif column != top or (type(value) is list) != bool(dash):
            if root is None:
                opened = (column, [], []) if dash else (column, {}, {})
                root = (opened[1], Positions((place << PLACE | place, opened[2])), (number, column + 1))
                stack.append(opened)
            else:
                _close(stack, column, dash)
            top, value, inner = stack[-1]
        if dash:
            column += len(dash)
            place += len(dash)
            packed = place << PLACE | place
            if not key:
                found = _scalar(scalar, blocks, scalars)
                value.append(found)
                inner.append((packed, type(found)()) if type(found) in _COLLECTIONS else packed)
                continue
            opened = (column, {}, {})
            value.append(opened[1])
            inner.append((packed, opened[2]))
            stack.append(opened)
            top, value, inner = opened
        if key in value or key in WORDS:
            raise _Unusual
        key = scalars.setdefault(key, key)  # noqa: PLW2901 - equal keys share their text
        if not scalar:
            waiting, waiting_place = key, place
            continue
        found = value[key] = _scalar(scalar, blocks, scalars)
        packed = place << PLACE | place + len(key) + 1 + len(room)
        inner[key] = (packed, type(found)()) if type(found) in _COLLECTIONS else packed
    if waiting or root is None:
        raise _Unusual
    return root


def _close(stack: list[_Open], column: int, dash: str) -> None:
    """Close the collections that end before a line that begins at ``column``."""
    while stack[-1][0] > column or (not dash and stack[-1][0] == column and type(stack[-1][1]) is list):
        stack.pop()
        if not stack:
            raise _Unusual
    if stack[-1][0] != column or (dash and type(stack[-1][1]) is dict):
        raise _Unusual


_COLLECTIONS = frozenset({dict, list})


def _scalar(text: str, blocks: list[str], scalars: dict[str, Any]) -> Any:
    """A value that is complete in its line."""
    if text in scalars:
        return scalars[text]
    if not text:
        raise _Unusual
    first = text[0]
    if first == "[":
        return []
    if first == "{":
        return {}
    if first == "\x01":
        return blocks[int(text[1:])]
    found = text[1:-1] if first in "\"'" else resolve(text)
    if len(text) <= _SHARED:
        scalars[text] = found
    return found


_SHARED = 40
"""The longest text that is kept to be used again."""
