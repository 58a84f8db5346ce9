"""``meshd up``."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated, Final

import typer

from meshd.app.settings import ListenAddress
from meshd.cli.options import parsers, shared
from meshd.cli.output import use_colour
from meshd.features.up.plan import GATEWAY_ADDRESS, UpSettings
from meshd.units import SECONDS

DEFAULT_TIMEOUT: Final = 60 * SECONDS
"""Requests wait as long for a process that starts."""


def up(
    command: Annotated[
        list[str] | None,
        typer.Argument(metavar="[-- COMMAND...]", help="A command to run against the mesh, such as your tests."),
    ] = None,
    procfile: Annotated[
        Path | None,
        parsers.file_option(
            "--procfile",
            help="The file with the processes.",
            show_default="Procfile.dev, or else Procfile",
        ),
    ] = None,
    env_file: Annotated[
        list[str] | None,
        typer.Option(
            "--env-file",
            "-e",
            metavar="FILE",
            help="A file with environment variables for the processes and the command (repeatable; a later one takes "
            "precedence, and the shell comes first).",
            show_default=".env and .env.local, but none for the command",
        ),
    ] = None,
    except_: Annotated[
        list[str] | None,
        typer.Option(
            "--except",
            "-x",
            metavar="NAME",
            envvar="MESHD_UP_EXCEPT",
            help="Do not start this process, so that you can run it in another terminal (repeatable).",
        ),
    ] = None,
    port: Annotated[
        ListenAddress | None,
        typer.Option(
            "--port",
            "-p",
            parser=parsers.listen_address,
            metavar="[HOST]:PORT",
            help="The gateway's listen address.",
            show_default=f"{GATEWAY_ADDRESS.address}, or the next free port",
        ),
    ] = None,
    detach: Annotated[
        bool,
        typer.Option(
            "--detach", "-d", help="Return when the processes respond, and leave them running until `meshd down`."
        ),
    ] = False,
    timeout: Annotated[
        float | None,
        parsers.duration_option("--timeout", help="How long --detach waits for the processes.", show_default="60s"),
    ] = None,
    limit: shared.LimitOption = None,
    verbose: Annotated[
        bool, typer.Option("--verbose", "-v", help="Show the whole log of the control plane and the proxies.")
    ] = False,
) -> None:
    """Run the processes of a Procfile in a mesh: a control plane, a gateway, and a sidecar for each process.

    A process NAME is at http://NAME.localhost:15080/, and the others call it at $MESH_NAME_URL, with mutual TLS. YAML
    files in ./mesh apply while it runs. Other meshd commands find this mesh from its directory. Ctrl-C stops all
    processes.

    With a command, it stops when the command ends, and returns its exit code.

    With --detach, a process that fails or does not respond stops all of them. The command then prints its last lines,
    and exits with 1.

    Example: meshd up -- pytest
    """
    if detach and command:
        raise typer.BadParameter(
            "run `meshd up --detach`, and then `meshd up -- COMMAND`", param_hint="--detach with a command"
        )
    if timeout is not None and not detach:
        raise typer.BadParameter("it needs --detach", param_hint="--timeout")
    settings = UpSettings(
        procfile=procfile,
        env_files=tuple(map(Path, _split_commas(env_file))),
        excluded=_split_commas(except_),
        port=port or GATEWAY_ADDRESS,
        command=tuple(command or ()),
        limits=tuple(limit or ()),
        verbose=verbose,
        colour=use_colour(sys.stderr if command else sys.stdout),
    )
    from meshd.features.up.launcher import run, run_detached

    sys.exit(run_detached(settings, DEFAULT_TIMEOUT if timeout is None else timeout) if detach else run(settings))


def _split_commas(values: list[str] | None) -> tuple[str, ...]:
    """Foreman and honcho separate several values with commas."""
    return tuple(part for value in values or () for part in value.split(",") if part)
