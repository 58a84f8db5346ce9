"""Reads the tables of docs/reference/results.md, and finds the scenarios of their cells."""

import importlib
import pkgutil
import re
from functools import cache
from pathlib import Path

from tests.support import results

PAGE = Path(__file__).parents[3] / "docs/reference/results.md"
COLUMNS = ("yes", "no", "unknown")
CANNOT_OCCUR = "-"


def rows_of(section):
    """The three results of each row of a section, by its first cell as plain text."""
    text = PAGE.read_text("utf-8").partition(f"\n## {section}\n")[2].partition("\n## ")[0]
    lines = [line for line in text.splitlines() if line.startswith("| ")]
    rows = {}
    for line in lines[1:]:
        name, *cells = (cell.strip() for cell in line.strip("|").split(" | "))
        name = re.sub(r"\[(.*?)\]\(.*?\)", r"\1", name).replace("`", "")
        rows[name] = dict(zip(COLUMNS, cells, strict=True))
    return rows


def cells_of(section):
    """The text of each result that can occur, by its row and column."""
    rows = rows_of(section)
    return {(row, column): cell for row in rows for column, cell in rows[row].items() if cell != CANNOT_OCCUR}


@cache
def scenarios():
    found = {}
    for module in pkgutil.iter_modules(results.__path__, f"{results.__name__}."):
        found |= getattr(importlib.import_module(module.name), "SCENARIOS", {})
    return found
