"""The place of a value: its position in a file, and its path in a document. Pure.

Findings need only this part of a document, so a command can print them without loading the kinds.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

import attrs

Path = tuple[str | int, ...]
"""Steps into a document, with the names of the document: ``("spec", "http", 0, "timeout")``."""

_STEP = re.compile(r"\[(\d+)\]|\[\"((?:[^\"\\]|\\.)*)\"\]|([^.\[\]]+)")
_PLAIN = re.compile(r"[^.\[\]\"]+")


@attrs.frozen(order=True)
class Origin:
    """A position: file (or the name of another source), line and column. Both start at 1; 0 means unknown."""

    file: str = ""
    line: int = 0
    column: int = 0

    def __str__(self) -> str:
        if not self.line:
            return self.file
        return f"{self.file}:{self.line}:{self.column}" if self.column else f"{self.file}:{self.line}"


def format_path(path: Sequence[str | int]) -> str:
    """``("spec", "http", 0, "headers", "a.b")`` as ``spec.http[0].headers["a.b"]``."""
    text = ""
    for step in path:
        if isinstance(step, int):
            text += f"[{step}]"
        elif not _PLAIN.fullmatch(step):
            quoted = step.replace("\\", "\\\\").replace('"', '\\"')
            text += f'["{quoted}"]'
        else:
            text += f".{step}" if text else step
    return text


def parse_path(text: str) -> Path:
    """The opposite of ``format_path``."""
    steps: list[str | int] = []
    for match in _STEP.finditer(text):
        index, quoted, unquoted = match.groups()
        if index is not None:
            steps.append(int(index))
        elif quoted is not None:
            steps.append(re.sub(r"\\(.)", r"\1", quoted))
        else:
            steps.append(unquoted)
    return tuple(steps)
