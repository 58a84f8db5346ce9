"""The pages on errors in docs/troubleshoot: the texts in their tables are the program's."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from http import HTTPStatus
from pathlib import Path

import pytest

from meshd.errors import ResponseFlag
from tests.support.system.paths import DOCS

PAGE = DOCS / "troubleshoot/error-503.md"
STATUS_CODES = DOCS / "troubleshoot/status-codes.md"
PACKAGE = Path(__file__).parents[2] / "meshd"
QUOTING = ("`x-meshd-reason` contains", "text", "text or reason")
"""Columns whose code spans are texts of the program; `…` stands for what differs."""


def test_every_flag_is_explained() -> None:
    text = STATUS_CODES.read_text(encoding="utf-8")
    assert [flag for flag in ResponseFlag if not re.search(rf"\b{flag}\b", text)] == []


@pytest.mark.slow
@pytest.mark.undisturbed(reason="it reads only the source")
def test_the_program_has_the_texts_of_the_tables() -> None:
    texts = "\n".join(_texts())
    quoted = [part.strip() for span in _quoted() for part in span.split("…")]
    assert len(quoted) > 30
    assert [part for part in quoted if part not in texts] == []


def _quoted() -> Iterator[str]:
    column = None
    for line in "\n".join(page.read_text(encoding="utf-8") for page in (PAGE, STATUS_CODES)).splitlines():
        cells = [cell.strip() for cell in line.strip("|").split("|")] if line.startswith("|") else []
        if not cells:
            column = None
        elif column is None:
            column = next((index for index, cell in enumerate(cells) if cell in QUOTING), -1)
        elif column >= 0 and "such as" not in cells[column]:
            yield from re.findall(r"`([^`]+)`", cells[column])


def _texts() -> Iterator[str]:
    """The string constants of the program; the parts of an f-string are one text."""
    yield from (status.phrase for status in HTTPStatus)
    for path in PACKAGE.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(node, ast.Constant) and isinstance(node.value, (str, bytes)):
                yield node.value if isinstance(node.value, str) else node.value.decode("latin-1")
