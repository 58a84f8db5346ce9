"""``meshd version``."""

from __future__ import annotations

import platform
from pathlib import Path
from typing import Annotated

import typer

from meshd import __version__
from meshd.cli.commit import find_commit
from meshd.cli.output import OutputOption, emit_data
from meshd.internals.compiled import FINDER
from meshd.internals.status import probe_all


def version(
    output: OutputOption = "table",
    short: Annotated[bool, typer.Option("--short", help="Print only the version number.")] = False,
) -> None:
    """Print the versions of meshd, Python and the libraries, the commit, and whether the request path is compiled.

    The configuration format shows which settings a proxy supports. The internals are the private parts of Python and
    of libraries that meshd uses; MESHD_NO_INTERNALS=1 turns them off.
    """
    if short:
        print(__version__)
        return
    from meshd.app.process.versions import libraries_line, library_versions, program_version
    from meshd.protocol.snapshot.formats import FORMAT

    problem = FINDER.problem()
    commit = find_commit(Path(__file__).parents[2])
    internals = probe_all()
    if output == "table":
        print(program_version())
        print(f"request path: {'plain Python' if problem else 'compiled to C'}")
        if problem:
            print(f"not compiled because: {problem}")
        print(f"commit: {commit or 'unknown'}")
        print(f"configuration format: {FORMAT}")
        print(libraries_line())
        print(f"active internals: {', '.join(name for name, reason in internals.items() if not reason) or 'none'}")
        for reason in dict.fromkeys(filter(None, internals.values())):
            print(f"not active: {', '.join(name for name in internals if internals[name] == reason)}, because {reason}")
    else:
        versions = {"meshd": __version__, "python": platform.python_version(), "platform": platform.platform()}
        build = {"compiled": not problem, "not_compiled_because": problem or None}
        states = {name: {"active": not reason, "reason": reason or None} for name, reason in internals.items()}
        details = {"libraries": library_versions(), "internals": states}
        emit_data(output, {**versions, **build, "commit": commit, "format": FORMAT, **details})
