"""Prints the results of commands as tables, JSON or YAML."""

from __future__ import annotations

import json
import os
import shutil
import sys
import textwrap
from collections.abc import Sequence
from typing import Annotated, Any, TextIO

import typer

from meshd.cli.options.parsers import chosen

FORMATS = ("table", "json", "yaml")
GAP = "   "
LEAST_WIDTH = 40


def output_format(text: str) -> str:
    """Parse the name of an output format. ``text`` is an old name of ``table``."""
    return chosen("table" if text == "text" else text, FORMATS)


OutputOption = Annotated[
    str,
    typer.Option("--output", "-o", parser=output_format, metavar="table|json|yaml", help="The format of the output."),
]
"""For every command that prints a result. ``table`` is the format for people, also if the result is a page of text."""


def emit(format: str, columns: Sequence[str], rows: Sequence[dict[str, Any]], *, empty: str) -> None:
    """Print rows.

    Args:
        format: ``table``, ``json`` or ``yaml``.
        columns: The keys that the table shows, in order. The table head has them in upper case.
        rows: One dictionary per row. JSON and YAML contain all keys, the table only ``columns``.
        empty: The message instead of a table without rows.
    """
    if format != "table":
        emit_data(format, list(rows))
    elif rows:
        print(table(columns, rows, columns_of_terminal()))
    else:
        print(empty, file=sys.stderr)


def emit_data(format: str, data: object) -> None:
    """Print plain data for programs: ``json`` or ``yaml``."""
    if format == "json":
        print(json.dumps(data, indent=2))
    else:
        import yaml

        # PyYAML ends a single value with the end marker of documents.
        print(yaml.safe_dump(data, sort_keys=False, default_flow_style=False).removesuffix("...\n"), end="")


def emit_one_of_many(format: str, data: object) -> None:
    """Print one element of a stream for programs, at once: a line of JSON, or a YAML document."""
    if format == "json":
        print(json.dumps(data), flush=True)
    else:
        print("---")
        emit_data(format, data)
        sys.stdout.flush()


def coloured(stream: TextIO) -> bool:
    """Whether to use colours: only on a terminal, and not if ``NO_COLOR`` is set (https://no-color.org)."""
    return stream.isatty() and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"


def columns_of_terminal() -> int:
    """The width of tables. It is 0 (no limit) if the output is a file or a pipe, so that each row stays one line."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() or os.environ.get("COLUMNS") else 0


def table(columns: Sequence[str], rows: Sequence[dict[str, Any]], width: int = 0) -> str:
    """Format columns as wide as their widest cell, three spaces apart, like istioctl and kubectl.

    If the table is wider than ``width`` (0: no limit), its last columns are printed below each row, unless they are
    empty.
    """
    heads = [column.replace("_", " ").upper() for column in columns]
    cells = [[cell(row.get(column)) for column in columns] for row in rows]
    widths = [max(len(line[index]) for line in (heads, *cells)) for index in range(len(columns))]
    fitting = len(columns)
    while width and fitting > 1 and sum(widths[:fitting]) + len(GAP) * (fitting - 1) > width:
        fitting -= 1

    def line(texts: Sequence[str]) -> str:
        return GAP.join(text.ljust(size) for text, size in zip(texts, widths[:fitting], strict=False)).rstrip()

    lines = [line(heads)]
    for texts in cells:
        lines.append(line(texts))
        below = ", ".join(
            text if head == "REASON" else f"{head.lower()} {text}"
            for head, text in zip(heads[fitting:], texts[fitting:], strict=True)
            if text != "-"
        )
        lines += textwrap.wrap(
            below, max(width, LEAST_WIDTH), initial_indent=GAP, subsequent_indent=GAP, break_on_hyphens=False
        )
    return "\n".join(lines)


def age(since: str, now: float) -> str:
    """The time since a moment that a row has as text: ``42s``, ``12m``, ``3h``, ``2d``."""
    import datetime

    seconds = max(0, int(now - datetime.datetime.fromisoformat(since).timestamp()))
    for unit, length, enough in (("s", 1, 120), ("m", 60, 7200), ("h", 3600, 172800)):
        if seconds < enough:
            return f"{seconds // length}{unit}"
    return f"{seconds // 86400}d"


def cell(value: object) -> str:
    """One cell, with visible control characters: a name may come from an untrusted client."""
    if value is None or value == "":
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    return "".join(character if character.isprintable() else "?" for character in str(value))


def print_message(what: str) -> None:
    """Print a message on stderr."""
    print(f"meshd: {what}", file=sys.stderr)
