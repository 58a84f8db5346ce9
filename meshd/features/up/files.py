"""Reads the Procfile and the ``.env`` files of a project."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from meshd.app.project import PROCFILES, STORE
from meshd.errors import ConfigError, StartError, describe_os_error
from meshd.features.up.dotenv import MAX_LISTED, MAX_TOTAL_SIZE, Variables, choose_variables, parse_dotenv
from meshd.features.up.procfile import EXAMPLE, Entry, parse_procfile
from meshd.features.up.project import Project
from meshd.text import NotText, first_names, read_text, to_utf8
from meshd.units import KIB

ENV_FILES: Final = (".env", ".env.local")
"""A later one takes precedence."""
MODE_FILES: Final = (".env.dev*", ".env.test*")
"""Only an application's own loader knows whether these apply, and with which rank."""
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
    """The texts of the ``.env`` files that can be read only once. ``named``: those of ``--env-file``.

    Raises:
        ConfigError: one is unreadable.
    """
    texts = {}
    for name in dict.fromkeys(named or (*ENV_FILES, *_mode_files(Path()))):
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
    texts = _env_texts(project)
    if project.env_files:
        return choose_variables(texts, {}, environ, are_named=True)
    if for_tests:
        # Test runners choose their database in many ways, and each keeps a variable that is already set.
        return Variables({}, tuple(_notes_for_tests(texts, environ)))
    variables = choose_variables(texts, _mode_texts(project), environ, are_named=False)
    return _without_choice_of_file(variables, Path(project.directory))


def _env_texts(project: Project) -> dict[str, str]:
    texts: dict[str, str] = {}
    for name in project.env_files or ENV_FILES:
        path = Path(project.directory, name)
        # A file that is named twice has the later position.
        texts.pop(name, None)
        if name in project.piped:
            texts[name] = project.piped[name]
        # A directory with the name .env is a Python environment.
        elif project.env_files or path.is_file():
            texts[name] = _read(path, name)
    return texts


def _mode_files(directory: Path) -> list[str]:
    return sorted(path.name for pattern in MODE_FILES for path in directory.glob(pattern))


def _mode_texts(project: Project) -> dict[str, str]:
    """Only their names count, so an encrypted or unreadable file is no error."""
    texts = {}
    for name in _mode_files(Path(project.directory)):
        path = Path(project.directory, name)
        if name in project.piped:
            texts[name] = project.piped[name]
        elif path.is_file():
            with contextlib.suppress(OSError), path.open("rb") as file:
                texts[name] = read_text(to_utf8(file.read(MAX_TOTAL_SIZE)))
    return texts


def _notes_for_tests(texts: Mapping[str, str], environ: Mapping[str, str]) -> Iterator[str]:
    """A value with one of meshd's variables suggests that the user expects meshd to set it."""
    assignments = (each for file, text in texts.items() for each in parse_dotenv(text, file, is_named=False))
    names = dict.fromkeys(each.name for each in assignments if "${MESH_" in each.value)
    if unset := [name for name in names if name not in environ]:
        yield f"the command gets no value from a file, so it must load {first_names(unset, MAX_LISTED)} itself"


def _without_choice_of_file(variables: Variables, directory: Path) -> Variables:
    """If ``APP_ENV`` is already set, Laravel reads the file of that environment instead of ``.env``."""
    values = dict(variables.values)
    file = f".env.{values.pop('APP_ENV', '')}"
    if not os.path.isfile(directory / file):  # noqa: PTH113 - `Path.is_file` fails for a long name
        return variables
    note = f"meshd does not set APP_ENV, because Laravel would then read {file} instead of .env"
    return Variables(values, (*variables.notes, note))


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
