"""``meshd check``: its flags, and its output for people and for Nagios."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, NoReturn

import attrs
import typer

from meshd.cli.clock import wall_clock
from meshd.cli.options import parsers, shared
from meshd.cli.output import emit_data, output_option, use_colour
from meshd.errors import MeshdError
from meshd.text import printable
from meshd.unknown import UnknownResult

if TYPE_CHECKING:
    from meshd.protocol.messages.health import Line


PROBLEMS_FOUND = 1
MARKS = {"ok": ("√", "32"), "warning": ("!", "33"), "error": ("×", "31"), "unknown": ("?", "1")}  # noqa: RUF001 - as in linkerd
ASCII_MARKS = {"ok": "+", "warning": "!", "error": "x", "unknown": "?"}
"""Replacements for terminals that do not support these characters."""
UNOBSERVED_MARK = "-"


LEVELS = ("Warning", "Error")
NAGIOS = "nagios"
NAGIOS_STATES = {"ok": ("OK", 0), "warning": ("WARNING", 1), "error": ("CRITICAL", 2), "unknown": ("UNKNOWN", 3)}
"""The word and the exit code of each state. Source: Monitoring Plugins Development Guidelines, "Plugin Return Codes"."""


def check(
    control: shared.ControlOrConsoleOption = "",
    failure_threshold: Annotated[
        str,
        parsers.choice_option(
            "--failure-threshold",
            choices=LEVELS,
            convert=str.capitalize,
            help="Fail on problems at or above this level.",
        ),
    ] = "Error",
    output: Annotated[
        str,
        output_option(
            NAGIOS,
            help="The output format. With nagios, the command is a plugin for Nagios, Icinga and similar tools: "
            "exit code 0 is OK, 1 WARNING, 2 CRITICAL, 3 UNKNOWN.",
        ),
    ] = "table",
) -> None:
    """Check the health of a mesh: its control plane, configuration, CA and proxies.

    For each problem it prints how to fix it. Exit code 0: there are no errors, but there may be warnings; 1: there
    are errors, or with --failure-threshold Warning also warnings, for example a certificate that expires soon; 4: a
    part of the mesh could not be checked.
    """
    from meshd.cli.check.mesh import check_mesh

    if output == NAGIOS:
        _check_for_nagios(control)
    lines: list[Line] = []
    for line in check_mesh(control, wall_clock()):
        if output == "table":
            _print_line(line, first=not lines or lines[-1].part != line.part)
        lines.append(line)
    if output != "table":
        emit_data(output, [_line_data(line) for line in lines])
    if any(line.state in ("error", failure_threshold.lower()) for line in lines):
        raise typer.Exit(PROBLEMS_FOUND)
    if unknown := [reason for line in lines for reason in line.unknown]:
        raise UnknownResult(unknown)


def _state_of(line: Line) -> str:
    return "unknown" if line.unknown else line.state


def _line_data(line: Line) -> dict[str, object]:
    from meshd.protocol.snapshot.codec import key_of

    values = attrs.asdict(line) | {"state": _state_of(line)}
    return {key_of(field): values[field.name] for field in attrs.fields(type(line))}


def _check_for_nagios(control: str) -> NoReturn:
    from meshd.cli.check.mesh import check_mesh

    try:
        lines = list(check_mesh(control, wall_clock()))
    except MeshdError as error:
        word, code = NAGIOS_STATES["unknown"]
        print(f"MESHD {word} - {_nagios_line(str(error))}")
        raise typer.Exit(code) from error
    text, code = nagios_report(lines)
    print(text)
    raise typer.Exit(code)


def nagios_report(lines: Sequence[Line]) -> tuple[str, int]:
    """The output and the exit code of a Nagios plugin.

    Messages and overviews contain only the first line. So it names all problems, the worst ones first. The next lines
    contain the hints.
    """
    problems = [line for state in ("error", "unknown", "warning") for line in lines if _state_of(line) == state]
    word, code = NAGIOS_STATES[_state_of(problems[0]) if problems else "ok"]
    texts = [f"{line.text} ({'; '.join(line.details)})" if line.details else line.text for line in problems]
    first = f"MESHD {word} - {'; '.join(texts) or 'no problems'}"
    hints = [f"{line.text}: {line.hint}" for line in problems if line.hint]
    return "\n".join(_nagios_line(each) for each in (first, *hints)), code


def _nagios_line(text: str) -> str:
    """One line. Nagios reads the text after ``|`` as numbers."""
    return printable(" ".join(text.split())).replace("|", "/")


def _print_line(line: Line, *, first: bool) -> None:
    if first:
        print(line.part)
    mark, colour = MARKS[_state_of(line)]
    if not (sys.stdout.encoding or "").lower().startswith("utf"):
        mark = ASCII_MARKS[_state_of(line)]
    if line.unobserved:
        mark = UNOBSERVED_MARK
    elif use_colour(sys.stdout):
        mark = f"\x1b[{colour}m{mark}\x1b[0m"
    print(f"  {mark} {printable(line.text)}")
    for each in line.details:
        print(f"      {printable(each)}")
    if line.hint:
        print(f"      -> {line.hint}", flush=True)
