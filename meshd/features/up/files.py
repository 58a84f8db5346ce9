"""Reads the Procfile and the ``.env`` files of a project."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

from meshd.app.project import PROCFILES, STORE
from meshd.errors import ConfigError, StartError, describe_os_error
from meshd.features.up.dotenv import Variables, choose_variables, parse_dotenv, rankings
from meshd.features.up.procfile import EXAMPLE, Entry, parse_procfile
from meshd.features.up.project import Project
from meshd.text import NotText, read_text
from meshd.units import KIB

MAX_FILE_SIZE: Final = 120 * KIB
"""Linux limits one argument or variable to 128 KiB (``MAX_ARG_STRLEN``)."""
_DESCRIPTORS: Final = ("/dev/stdin", "/dev/fd/", "/proc/self/")
"""These paths mean something else in each process."""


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


def check_store() -> None:
    """Refuse a link without a target, because the mesh would run without its policies. Raises StartError."""
    if os.path.lexists(STORE) and not STORE.is_dir():
        raise StartError(f"./{STORE} is for the mesh's YAML files, but it is not a directory: repair or rename it")


def read_procfile(path: Path) -> tuple[Entry, ...]:
    """The entries of a Procfile. Raises ConfigError."""
    return parse_procfile(_read(path, str(path)), str(path))


def read_pipes(named: Sequence[str], report: Callable[[str], None]) -> dict[str, str]:
    """The texts of the ``.env`` files that can be read only once. ``named``: see ``rankings``. Raises ConfigError."""
    orders = (*rankings(named, for_tests=False), *rankings(named, for_tests=True))
    texts = {}
    for name in dict.fromkeys(name for order in orders for name in order):
        path = Path(name)
        if name.startswith(_DESCRIPTORS):
            texts[name] = _read(path, name)
        elif path.is_fifo():
            # A password manager may first ask for permission.
            report(f"waiting for the pipe {name}")
            texts[name] = _read(path, name)
    return texts


def read_variables(project: Project, environ: Mapping[str, str], *, for_tests: bool = False) -> Variables:
    """What the ``.env`` files now add to an environment. Raises ConfigError."""
    orders = rankings(project.env_files, for_tests=for_tests)
    env_files = {}
    for name in dict.fromkeys(name for order in orders for name in order):
        path = Path(project.directory, name)
        if name in project.piped:
            env_files[name] = parse_dotenv(project.piped[name], name)
        # A directory with the name .env is a Python environment.
        elif name in project.env_files or path.is_file():
            env_files[name] = parse_dotenv(_read(path, name), name)
    return choose_variables(env_files, orders, environ)


def _read(path: Path, name: str) -> str:
    try:
        with path.open("rb") as file:
            data = file.read(MAX_FILE_SIZE + 1)
    except OSError as error:
        raise ConfigError(f"the file is unreadable: {describe_os_error(error)}", origin=name) from error
    if len(data) > MAX_FILE_SIZE:
        raise ConfigError(f"the file is larger than {MAX_FILE_SIZE // KIB} KiB: check its name", origin=name)
    try:
        text = read_text(data)
    except NotText as error:
        raise ConfigError(str(error), origin=f"{name}:{error.position[0]}") from error
    if "\0" in text:
        line = text.partition("\0")[0].count("\n") + 1
        raise ConfigError("the line has a NUL character: save the file as UTF-8 text", origin=f"{name}:{line}")
    # The processes must get UTF-8, also if the locale has another encoding.
    return os.fsdecode(text.encode())
