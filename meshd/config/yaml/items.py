"""Splits a document with many objects in ``items:`` into the text of each object. Pure.

`kubectl get -o yaml` prints such documents. A large one needs much less time and memory if its objects are read one by
one. The split only looks at the beginning of lines. If a line inside of a text in quotes begins like an item, the split
is wrong, and a part is then not valid YAML. So the caller must read the whole document if a part is not valid.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

import attrs

_ITEMS = re.compile(r"^items:[ ]*\n(?>[ ]*(?:#.*)?\n)*+(?P<indentation>[ ]*)- ", re.MULTILINE)


@attrs.frozen
class Part:
    """A part of a document. ``line`` is the number of lines before it."""

    text: str = attrs.field(repr=False)
    line: int


@attrs.frozen
class SplitList:
    """The parts of a document."""

    text: str = attrs.field(repr=False)
    before: str = attrs.field(repr=False)
    """The fields before ``items``."""
    after: Part
    """The fields after the last item."""
    items_line: int
    """The number of lines before ``items``."""
    indentation: int
    """The number of spaces before the dashes."""
    first_line: int
    """The number of lines before the first item."""
    starts: tuple[int, ...] = attrs.field(repr=False)
    """The start of each item."""

    def items(self) -> Iterator[Part]:
        """The items. A space replaces the dash, so that all columns stay correct."""
        line = self.first_line
        for start, end in zip(self.starts, (*self.starts[1:], len(self.text) - len(self.after.text)), strict=True):
            dash = start + self.indentation
            yield Part(f"{self.text[start:dash]} {self.text[dash + 1 : end]}", line)
            line += self.text.count("\n", start, end)

    def shortened(self, index: int) -> str:
        """The document with empty lines in place of most items before the one at ``index``.

        The first item and the previous item stay, because the message of an error may refer to their lines.
        """
        if index < 2:
            return self.text
        start, end = self.starts[1], self.starts[index - 1]
        if "&" in self.text[:start]:
            # An omitted item could define the same anchor again.
            return self.text
        return self.text[:start] + "\n" * self.text.count("\n", start, end) + self.text[end:]


def split_items(text: str) -> SplitList | None:
    """The parts of a document; None if it has no such list."""
    if "\r" in text:
        text = text.replace("\r\n", "\n")
    head = _ITEMS.search(text)
    if head is None:
        return None
    width, first = len(head["indentation"]), head.start("indentation")
    next_field = re.compile(rf"^(?! {{{width}}}[ -]| *(?:#|$))", re.MULTILINE).search(text, first)
    end = len(text) if next_field is None else next_field.start()
    starts = tuple(each.start() for each in re.compile(rf"^ {{{width}}}- ", re.MULTILINE).finditer(text, first, end))
    items_line = text.count("\n", 0, head.start())
    first_line = items_line + text.count("\n", head.start(), first)
    after = Part(text[end:], first_line + text.count("\n", first, end))
    return SplitList(text, text[: head.start()], after, items_line, width, first_line, starts)
