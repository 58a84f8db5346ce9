"""Reads the configuration files that a command sends to a control plane.

The files are sent as text, so this module does not load the configuration language.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

from meshd.cli.files.input import LIMIT, STDIN, STDIN_NAME, read_file, standard_input
from meshd.config.documents.files import LARGE, SUFFIXES, as_typed, begins_with_an_object, why_unreadable
from meshd.config.yaml.parser import too_large
from meshd.errors import ConfigError
from meshd.protocol.messages.operator import SentText
from meshd.text import NotText, read_text


def texts_of(paths: Sequence[Path]) -> tuple[SentText, ...]:
    """The texts of files and directories; ``-`` is standard input.

    Raises:
        ConfigError: a file cannot be read.
        StartError: standard input cannot be read.
    """
    return tuple(each for path in paths for each in _texts(path))


def _texts(path: Path) -> Iterator[SentText]:
    if str(path) == STDIN:
        yield SentText(STDIN_NAME, _decoded(standard_input(), STDIN_NAME))
        return
    if not path.is_dir():
        yield SentText(str(path), _decoded(_read(path), str(path)))
        return
    # Hidden files are ignored, as in a store.
    for file in sorted(path.rglob("*")):
        hidden = any(part.startswith(".") for part in file.relative_to(path).parts)
        if file.suffix in SUFFIXES and not hidden and file.is_file() and not _lies_beside(file):
            yield SentText(str(file), _decoded(_read(file), str(file)), named=False)


def _lies_beside(file: Path) -> bool:
    """Whether to ignore a file of a directory that is not configuration.

    Small ones are left to the control plane.
    """
    return file.stat().st_size > LARGE and not begins_with_an_object(file)


def _read(path: Path) -> bytes:
    try:
        if (size := path.stat().st_size) > LIMIT:
            raise ConfigError(str(too_large(size, LIMIT)), origin=as_typed(path))
        return read_file(path)
    except OSError as error:
        raise ConfigError(f"it cannot be read: {why_unreadable(path, error)}", origin=as_typed(path)) from error


def _decoded(text: bytes, name: str) -> str:
    try:
        return read_text(text)
    except NotText as error:
        raise ConfigError(str(error), origin=f"{name}:{error.place[0]}:{error.place[1]}") from error
