"""``meshd version``."""

from __future__ import annotations

import platform
from pathlib import Path
from typing import Annotated

import typer

from meshd import __version__
from meshd.cli.commit import find_commit
from meshd.cli.output import OutputOption, emit_data
from meshd.compiled import FINDER


def version(
    output: OutputOption = "table",
    short: Annotated[bool, typer.Option("--short", help="Print only the number.")] = False,
) -> None:
    """Print the versions of meshd, Python and the platform, the commit, and whether the request path is compiled.

    The configuration format shows which settings a proxy supports.
    """
    from meshd.protocol.snapshot.formats import FORMAT

    if short:
        print(__version__)
        return
    problem = FINDER.problem()
    commit = find_commit(Path(__file__).parents[2])
    if output == "table":
        print(f"meshd {__version__} (Python {platform.python_version()}, {platform.system()} {platform.machine()})")
        print(f"request path: {'plain Python' if problem else 'compiled to C'}")
        if problem:
            print(f"not compiled because: {problem}")
        print(f"commit: {commit or 'unknown'}")
        print(f"configuration format: {FORMAT}")
    else:
        versions = {"meshd": __version__, "python": platform.python_version(), "platform": platform.platform()}
        form = {"compiled": not problem, "not_compiled_because": problem or None}
        emit_data(output, {**versions, **form, "commit": commit, "format": FORMAT})
