"""The recent lines of each process for ``meshd logs``, and whether its output ends with a question. Pure."""

from __future__ import annotations

import heapq
import re
from collections import Counter, defaultdict, deque
from collections.abc import Collection
from typing import Final, NamedTuple

from meshd.features.up.lines import clean_line
from meshd.units import MIB

MAX_LINES: Final = 5000
MAX_SIZE: Final = 16 * MIB
"""Each process has its own limits, so that a busy one does not remove the lines of the others."""
_PROMPT: Final = re.compile(r"([?:>)\]$#\u203a\u00bb] *|^\?.*)$")
"""The end of ``Name?``, ``Password:``, ``irb>``, ``(Pdb)`` and ``[y/N]``. Node.js tools begin a question with ``?``."""
_QUESTION: Final = re.compile(r"(\?|[(\[]y(es)?/no?[)\]]:?)$", re.IGNORECASE)


class Line(NamedTuple):
    """A line of the merged output."""

    number: int
    subject: str
    """The process that has written it, or that it is about; "" for the mesh."""
    author: str
    text: str


class History:
    """The last lines of each subject."""

    def __init__(self) -> None:
        self._lines: defaultdict[str, deque[Line]] = defaultdict(deque)
        self._sizes: Counter[str] = Counter()
        self.next_number = 0

    def add(self, subject: str, author: str, text: str) -> None:
        """Keep a line, and remove the oldest ones beyond the limits."""
        lines = self._lines[subject]
        lines.append(Line(self.next_number, subject, author, text))
        self.next_number += 1
        self._sizes[subject] += len(text)
        while len(lines) > MAX_LINES or self._sizes[subject] > MAX_SIZE:
            self._sizes[subject] -= len(lines.popleft().text)

    def select(self, subjects: Collection[str], tail: int | None = None, *, only_own: bool = False) -> list[Line]:
        """The lines of these subjects, or else of all, in the order of their arrival. ``only_own`` omits meshd's."""
        chosen = [lines for subject, lines in self._lines.items() if not subjects or subject in subjects]
        merged = (line for line in heapq.merge(*chosen) if not only_own or line.author == line.subject)
        return list(deque(merged, tail))


def unfinished_line(output: str, *, colour: bool) -> str:
    """What a terminal shows of the last line, if that has no end. The space after a prompt stays."""
    line = output.rpartition("\n")[2]
    # The dot protects the spaces at the end.
    before, _, after = clean_line(f"{line}.", colour=colour).rpartition(".")
    return before + after


def ends_with_question(output: str) -> bool:
    """Whether a process seems to wait for an answer."""
    if prompt := unfinished_line(output, colour=False).lstrip():
        return _PROMPT.search(prompt) is not None
    last_line = output.rstrip().rpartition("\n")[2]
    return _QUESTION.search(clean_line(last_line, colour=False)) is not None
