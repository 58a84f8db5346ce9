"""Reads the Procfile and the ``.env`` file of a project."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from meshd.app.up.dotenv import parse_dotenv
from meshd.app.up.procfile import EXAMPLE, Entry, parse_procfile
from meshd.app.up.project import PROCFILES, STORE
from meshd.errors import ConfigError, StartError, describe_os_error
from meshd.text import NotText, read_text
from meshd.units import KIB

ENV_FILE: Final = ".env"
MAX_FILE_SIZE: Final = 120 * KIB
"""Linux limits one argument or variable to 128 KiB (``MAX_ARG_STRLEN``)."""


def find_procfile() -> Path:
    """The Procfile of the working directory.

    Raises:
        StartError: there is none.
    """
    for name in PROCFILES:
        if Path(name).exists():
            return Path(name)
    raise StartError(
        f"{Path.cwd()} has no Procfile. Create one with a name and a command on each line, for example:\n\n{EXAMPLE}"
    )


def find_env_files() -> tuple[Path, ...]:
    """The ``.env`` file of the working directory, if it has one. A directory with this name is a Python environment."""
    return (Path(ENV_FILE),) if Path(ENV_FILE).is_file() else ()


def check_store() -> None:
    """Refuse a link without a target, because the mesh would run without its policies. Raises StartError."""
    if os.path.lexists(STORE) and not STORE.is_dir():
        raise StartError(f"./{STORE} is for the mesh's YAML files, but it is not a directory: repair or rename it")


def read_procfile(path: Path) -> tuple[Entry, ...]:
    """The entries of a Procfile. Raises ConfigError."""
    return parse_procfile(_read(path), str(path))


def read_variables(paths: Iterable[Path]) -> dict[str, str]:
    """The variables of ``.env`` files. A later file takes precedence. Raises ConfigError."""
    variables: dict[str, str] = {}
    for path in paths:
        variables |= parse_dotenv(_read(path), str(path))
    return variables


def _read(path: Path) -> str:
    try:
        with path.open("rb") as file:
            data = file.read(MAX_FILE_SIZE + 1)
    except OSError as error:
        raise ConfigError(f"the file is unreadable: {describe_os_error(error)}", origin=str(path)) from error
    if len(data) > MAX_FILE_SIZE:
        raise ConfigError(f"the file is larger than {MAX_FILE_SIZE // KIB} KiB: check its name", origin=str(path))
    try:
        text = read_text(data)
    except NotText as error:
        raise ConfigError(str(error), origin=f"{path}:{error.position[0]}") from error
    if "\0" in text:
        line = text.partition("\0")[0].count("\n") + 1
        raise ConfigError("the line has a NUL character: save the file as UTF-8 text", origin=f"{path}:{line}")
    # The processes must get UTF-8, also if the locale has another encoding.
    return os.fsdecode(text.encode())
