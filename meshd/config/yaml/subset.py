"""A fast parser for the subset of YAML that most documents use. Pure.

It supports block mappings and lists, plain words as keys, scalars that end in their line, literal blocks (``|``) and
comments. It declines all other documents, also those that may contain a mistake; ``parser.py`` then reads them with
libyaml. For every document that this parser accepts, libyaml returns the same values and positions. A test compares
the two.

The parser exists because libyaml creates a Python object for every event. For 6,000 documents, reading takes 0.8 s of
processor time with it and 1.4 s without it, and `meshd analyze` takes 2.7 s instead of 3.6 s.
"""

from __future__ import annotations

import re
from typing import Any, TypeAlias, cast

from meshd.config.yaml.positions import BITS, MASK, PLACE, Positions
from meshd.config.yaml.scalars import WORDS, resolve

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

MAX_DEPTH = 32
"""The maximum depth for this reader; ``meshd.config.yaml.parser`` reads deeper documents and checks the exact limit."""


def read_subset(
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
    except _Declined:
        return None
    except ValueError:  # An invalid scalar; ``meshd.config.yaml.parser`` reports the reason.
        return None


class _Declined(Exception):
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
        raise _Declined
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
                    raise _Declined
            elif own <= column:
                break
            elif own < (indentation := indentation or own):
                raise _Declined
            lines.append(line[indentation:] if indentation else "")
            end = stop + 1
        content = "\n".join(lines).rstrip("\n")
        if not content or not _PRINTABLE.fullmatch(content):
            raise _Declined
        pieces += (text[done : start.start(3)], f"\x01{len(blocks)}", "\n" * (len(lines) + 1))
        blocks.append(content if start[4] else f"{content}\n")
        done = end
    return "".join((*pieces, text[done:])), blocks


_PRINTABLE = re.compile(r"[\t\n -~]*+")

_Collection: TypeAlias = "tuple[int, Any, Any]"
"""A collection that is not complete yet: the column of its keys or dashes, its value, the positions in it."""


def _build(
    lines: list[tuple[str, ...]], first_line: int, blocks: list[str], scalars: dict[str, Any]
) -> tuple[Any, Positions, Place]:
    """The content of the lines so far. ``waiting`` is a key whose value begins in a later line.

    This loop takes most of the time for a large file. So it packs positions as ``mark`` does, but without a call, and
    ``place`` is the packed line and column of a key or item.
    """
    stack: list[_Collection] = []
    opened: _Collection
    waiting = ""
    waiting_place = 0
    root: tuple[Any, Positions, Place] | None = None
    top, value, inner = -1, cast("Any", None), cast("Any", None)
    for number, (indentation, dash, key, spaces, scalar) in enumerate(lines, first_line + 1):
        if not dash and not key:
            if scalar:
                raise _Declined
            continue
        column = len(indentation)
        place = (number & MASK) << BITS | column + 1
        if waiting:
            if column < top or (column == top and not dash) or len(stack) > MAX_DEPTH:
                raise _Declined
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
            raise _Declined
        key = scalars.setdefault(key, key)  # noqa: PLW2901 - equal keys share their text
        if not scalar:
            waiting, waiting_place = key, place
            continue
        found = value[key] = _scalar(scalar, blocks, scalars)
        packed = place << PLACE | place + len(key) + 1 + len(spaces)
        inner[key] = (packed, type(found)()) if type(found) in _COLLECTIONS else packed
    if waiting or root is None:
        raise _Declined
    return root


def _close(stack: list[_Collection], column: int, dash: str) -> None:
    """Close the collections that end before a line that begins at ``column``."""
    while stack[-1][0] > column or (not dash and stack[-1][0] == column and type(stack[-1][1]) is list):
        stack.pop()
        if not stack:
            raise _Declined
    if stack[-1][0] != column or (dash and type(stack[-1][1]) is dict):
        raise _Declined


_COLLECTIONS = frozenset({dict, list})


def _scalar(text: str, blocks: list[str], scalars: dict[str, Any]) -> Any:
    """A value that is complete in its line."""
    if text in scalars:
        return scalars[text]
    if not text:
        raise _Declined
    first = text[0]
    if first == "[":
        return []
    if first == "{":
        return {}
    if first == "\x01":
        return blocks[int(text[1:])]
    found = text[1:-1] if first in "\"'" else resolve(text)
    if len(text) <= _LONGEST_SHARED:
        scalars[text] = found
    return found


_LONGEST_SHARED = 40
"""The longest text that is kept to be used again."""
