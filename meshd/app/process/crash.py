"""Reports an exception that no code has expected: one plain line, the traceback, and the versions."""

from __future__ import annotations

import sys
import traceback
from typing import Final, NoReturn

from meshd.app.process import journal
from meshd.app.process.versions import libraries_line, program_version
from meshd.errors import first_error
from meshd.text import printable

MAX_CAUSE_LENGTH: Final = 300
"""Characters in the first line. The traceback has the whole text."""


def exit_with_report(program: str, error: BaseException, commit: str | None = None) -> NoReturn:
    """Write the report to standard error, and exit with the code 1."""
    lines = [
        f"meshd: {program} has failed {describe_cause(error)}",
        "".join(traceback.format_exception(error)).rstrip(),
        "This is a bug in meshd, or a damaged installation. Please report it with this text and these versions:",
        program_version() + (f", commit {commit}" if commit else ""),
        libraries_line(),
    ]
    journal.report("\n".join(lines), journal.ERROR)
    sys.exit(1)


def describe_cause(error: BaseException) -> str:
    """The place and the text of the first exception, as the end of a sentence."""
    error = first_error(error)
    modules = [str(frame.f_globals.get("__name__")) for frame, _ in traceback.walk_tb(error.__traceback__)]
    module = next(
        (each for each in reversed(modules) if each.partition(".")[0] not in sys.stdlib_module_names), "meshd"
    )
    package = module.partition(".")[0]
    origin = module if package in {"meshd", "__main__"} else f"the library {package}"
    text = printable(" ".join(str(error).split())[:MAX_CAUSE_LENGTH])
    return f"with an unexpected {type(error).__name__} in {origin}{': ' if text else ''}{text}"
