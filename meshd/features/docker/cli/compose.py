"""``meshd compose``: prints the override file that adds a Compose project to the mesh."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated, Final

import typer

from meshd.cli.output import print_message
from meshd.disk.bounded import read_file
from meshd.errors import ConfigError, describe_os_error

FAILED_OVERRIDE: Final = """\
# `meshd compose` has failed. With an empty file, `docker compose up` would remove the project from the mesh.
services:
  meshd-override:
    image: ${MESHD_OVERRIDE:?meshd compose has failed, so generate its override file again}
"""
"""A file that Compose refuses with this message, because nobody sets the variable."""

FileArgument = Annotated[
    Path,
    typer.Argument(
        metavar="[FILE]",
        allow_dash=True,
        help="The output of `docker compose config`, as YAML or JSON; `-` is standard input.",
    ),
]


def compose(file: FileArgument = Path("-")) -> None:
    """Print an override file that adds a Docker Compose project to the mesh. The command changes no file.

    The override has the labels, the closed networks, and the exceptions for UDP and published ports, each with its
    reason. Standard error lists the services that stay outside the mesh. Exit code 65: the input is invalid.

    Example: docker compose --profile '*' config | meshd compose > new.yaml && mv new.yaml compose.meshd.yaml
    """
    try:
        text = _generate(file)
    except Exception:
        # The shell has already emptied the previous override.
        if not sys.stdout.isatty():
            print(FAILED_OVERRIDE, end="")
        raise
    print(text, end="")


def _generate(file: Path) -> str:
    from meshd.config.documents.input import STDIN, standard_input
    from meshd.features.docker.compose.override import make_override
    from meshd.features.docker.compose.project import USAGE, read_project

    if str(file) == STDIN and sys.stdin is not None and sys.stdin.isatty():
        raise ConfigError(f"standard input is a terminal: {USAGE}")
    try:
        source = standard_input() if str(file) == STDIN else read_file(file)
    except OSError as error:
        raise ConfigError(f"cannot be read: {describe_os_error(error)}", origin=str(file)) from error
    override = make_override(read_project(source))
    for warning in override.warnings:
        print_message(warning)
    return override.text
