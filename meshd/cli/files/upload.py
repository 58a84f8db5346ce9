"""Reads the configuration files that a command sends to a control plane.

The files are sent as text, so this module does not load the configuration language.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NoReturn

from meshd.cli.output import print_message
from meshd.config.documents.files import (
    LARGE_FILE_SIZE,
    as_typed,
    begins_with_an_object,
    is_config_name,
    read_problem,
    skipped_reason,
)
from meshd.config.documents.input import STDIN, STDIN_NAME, standard_input
from meshd.config.yaml.parser import too_large_error
from meshd.disk.bounded import MAX_INPUT_SIZE, read_file
from meshd.errors import ConfigError
from meshd.protocol.messages.operator import SentText
from meshd.text import NotText, read_text


def read_texts(paths: Sequence[Path]) -> tuple[SentText, ...]:
    """The texts of files and directories; ``-`` is standard input.

    Raises:
        ConfigError: a file cannot be read.
        StartError: standard input cannot be read.
    """
    texts: dict[str, SentText] = {}
    for text in (each for path in paths for each in _read_path(path)):
        # A link or a second path can lead to the same file.
        real_path = os.path.realpath(text.name)
        if real_path not in texts or (text.named and not texts[real_path].named):
            texts[real_path] = text
    return tuple(texts.values())


def _read_path(path: Path) -> Iterator[SentText]:
    if str(path) == STDIN:
        yield SentText(STDIN_NAME, _decode_text(standard_input(), STDIN_NAME))
    elif path.is_dir():
        yield from (SentText(str(file), _read_file(file), named=False) for file in config_files(path))
    else:
        yield SentText(str(path), _read_file(path))


def config_files(directory: Path) -> Iterator[Path]:
    """The configuration files below a directory. Print a warning for whatever else may have configuration.

    Raises:
        ConfigError: a directory, or a file with the name of a configuration file, cannot be read.
    """
    for file in sorted(_list_files(directory)):
        if is_config_name(file.name):
            try:
                if stat.S_ISREG(file.stat().st_mode) and not _is_other_file(file):
                    yield file
            except OSError as error:
                _refuse_unreadable(error)
        elif reason := skipped_reason(file):
            _warn(file, reason)
        elif not file.name.startswith(".") and not os.path.exists(file):  # noqa: PTH110 - never raises
            _warn(
                file, "this is left out, because it cannot be reached: restore its target or permissions, or remove it"
            )


def _list_files(directory: Path) -> Iterator[Path]:
    for parent, directories, names in os.walk(directory, onerror=_refuse_unreadable):
        directories[:] = sorted(name for name in directories if not name.startswith("."))
        for link in filter(os.path.islink, (Path(parent, name) for name in directories)):
            _warn(link, "this is a link to a directory, so its files are included only if the command names it, too")
        yield from (Path(parent, name) for name in names)


def _refuse_unreadable(error: OSError) -> NoReturn:
    raise ConfigError(f"cannot be read: {read_problem(error.filename, error)}", origin=str(error.filename)) from error


def _warn(path: Path, text: str) -> None:
    print_message(f"warning: {path}: {text}")


def _is_other_file(file: Path) -> bool:
    """Whether to ignore a file of a directory that is not configuration.

    Small ones are left to the control plane.
    """
    return file.stat().st_size > LARGE_FILE_SIZE and not begins_with_an_object(file)


def _read_file(path: Path) -> str:
    try:
        if (size := path.stat().st_size) > MAX_INPUT_SIZE:
            raise ConfigError(str(too_large_error(size, MAX_INPUT_SIZE)), origin=as_typed(path))
        return _decode_text(read_file(path), str(path))
    except OSError as error:
        raise ConfigError(f"cannot be read: {read_problem(path, error)}", origin=as_typed(path)) from error


def _decode_text(text: bytes, name: str) -> str:
    try:
        return read_text(text)
    except NotText as error:
        raise ConfigError(str(error), origin=f"{name}:{error.position[0]}:{error.position[1]}") from error
