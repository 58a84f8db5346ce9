"""``meshd version``."""

from __future__ import annotations

import platform
from importlib.machinery import EXTENSION_SUFFIXES
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated, Final

import typer

from meshd import __version__
from meshd.cli.commit import find_commit
from meshd.cli.output import OutputOption, emit_data

COMPILED_MODULE: Final = "meshd.net.http.headers"
"""A module that every compiled wheel contains as a C extension."""


def is_compiled() -> bool:
    """Whether Python loads the compiled form of the request path."""
    found = find_spec(COMPILED_MODULE)
    return found is not None and (found.origin or "").endswith(tuple(EXTENSION_SUFFIXES))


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
    compiled = is_compiled()
    commit = find_commit(Path(__file__).parents[2])
    if output == "table":
        print(f"meshd {__version__} (Python {platform.python_version()}, {platform.system()} {platform.machine()})")
        print(f"request path: {'compiled to C' if compiled else 'plain Python'}")
        print(f"commit: {commit or 'unknown'}")
        print(f"configuration format: {FORMAT}")
    else:
        versions = {"meshd": __version__, "python": platform.python_version(), "platform": platform.platform()}
        emit_data(output, {**versions, "compiled": compiled, "commit": commit, "format": FORMAT})
