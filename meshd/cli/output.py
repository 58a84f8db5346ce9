"""Prints the results of commands as tables, JSON or YAML."""

from __future__ import annotations

import json
import os
import shutil
import sys
from collections.abc import Sequence
from functools import partial
from typing import Annotated, Any, TextIO

import typer

from meshd.cli.options.choices import choice
from meshd.text import mask_unprintable, wrap_text

FORMATS = ("table", "json", "yaml")
GAP = "   "
NUMBER_GAP = "  "
MIN_WIDTH = 40
MIN_NUMBERS_WIDTH = 80
MIN_NAME_WIDTH = 12


def output_format(text: str, others: tuple[str, ...] = ()) -> str:
    """Parse the name of a usual output format, or of one of ``others``."""
    return choice(text, (*FORMATS, *others))


def output_option(*others: str, help: str = "The output format.") -> Any:
    """The flag ``--output``, with the usual formats and ``others``."""
    return typer.Option(
        "--output", "-o", parser=partial(output_format, others=others), metavar="|".join((*FORMATS, *others)), help=help
    )


OutputOption = Annotated[str, output_option()]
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
        print(table(columns, rows, terminal_width()))
    else:
        print(empty, file=sys.stderr)


def emit_data(format: str, data: object) -> None:
    """Print plain data for programs: ``json`` or ``yaml``."""
    if format == "json":
        print(json.dumps(data, indent=2))
    else:
        from meshd.config.yaml.writer import to_yaml

        print(to_yaml(data, ascii_only=True), end="")


def emit_stream_item(format: str, data: object) -> None:
    """Print one element of a stream for programs, at once: a line of JSON, or a YAML document."""
    if format == "json":
        print(json.dumps(data), flush=True)
    else:
        print("---")
        emit_data(format, data)
        sys.stdout.flush()


def use_colour(stream: TextIO) -> bool:
    """Whether to use colours: only on a terminal, and not if ``NO_COLOR`` is set (https://no-color.org)."""
    return stream.isatty() and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"


def terminal_width() -> int:
    """The width of tables. It is 0 (no limit) if the output is a file or a pipe, so that each row stays one line."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() or os.environ.get("COLUMNS") else 0


def table(columns: Sequence[str], rows: Sequence[dict[str, Any]], width: int = 0, *, names: int = 0) -> str:
    """Format columns as wide as their widest cell, like istioctl and kubectl.

    Args:
        columns: The keys to show.
        rows: One dictionary per row.
        width: The length of a line; 0 for no limit. Columns that do not fit are printed below each row, unless they
            are empty.
        names: For a table of numbers: how many columns at the left have names. The names are shortened to fit instead,
            and the other columns are aligned at the right.
    """
    headings = [column.replace("_", " ").upper() for column in columns]
    cells = [[cell(row.get(column)) for column in columns] for row in rows]
    widths = [max(len(line[index]) for line in (headings, *cells)) for index in range(len(columns))]
    gap = NUMBER_GAP if names else GAP
    if width and names:
        room = max(width, MIN_NUMBERS_WIDTH) - sum(widths[names:]) - len(gap) * (len(widths) - 1)
        while sum(widths[:names]) > room and max(widths[:names]) > MIN_NAME_WIDTH:
            widths[widths.index(max(widths[:names]))] -= 1
    elif width:
        while len(widths) > 1 and sum(widths) + len(gap) * (len(widths) - 1) > width:
            widths.pop()

    lines = []
    for texts in (headings, *cells):
        aligned = (
            text.rjust(size) if 0 < names <= index else _shorten(text, size).ljust(size)
            for index, (text, size) in enumerate(zip(texts, widths, strict=False))
        )
        lines.append(gap.join(aligned).rstrip())
        if texts is not headings:
            lines += _overflow_lines(headings[len(widths) :], texts[len(widths) :], width)
    return "\n".join(lines)


def _overflow_lines(headings: Sequence[str], texts: Sequence[str], width: int) -> list[str]:
    """The cells of a row that do not fit into its line."""
    joined = ", ".join(
        text if heading == "REASON" else f"{heading.lower()} {text}"
        for heading, text in zip(headings, texts, strict=True)
        if text != "-"
    )
    return wrap_text(joined, max(width, MIN_WIDTH), GAP, GAP)


def _shorten(text: str, width: int) -> str:
    """Shorten the middle of a name. Its end is more important: a version, or a hash."""
    if len(text) <= width:
        return text
    end = (width - 1) // 3
    return f"{text[: width - 1 - end]}…{text[len(text) - end :]}"


def cell(value: object) -> str:
    """One cell, with visible control characters: a name may come from an untrusted client."""
    if value is None or value == "":
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    return mask_unprintable(str(value))


def print_message(message: str) -> None:
    """Print a message on stderr."""
    # If both streams go to one file or pipe, the results so far must come first.
    sys.stdout.flush()
    print(f"meshd: {message}", file=sys.stderr)
