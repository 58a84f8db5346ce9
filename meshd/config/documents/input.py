"""Reads the input of commands: standard input, and whole text files."""

from __future__ import annotations

import sys
from functools import lru_cache
from pathlib import Path
from typing import BinaryIO

from meshd.config.yaml.parser import DEFAULT_LIMITS
from meshd.errors import UNUSABLE, StartError

STDIN = "-"
STDIN_NAME = "<stdin>"
"""The name of standard input in origins."""
MAX_INPUT_SIZE = DEFAULT_LIMITS.max_bytes
"""Maximum bytes. One more byte is read, so that the caller notices a text that is too large."""


def standard_input() -> bytes:
    """The text of standard input.

    Raises:
        StartError: it is closed, or cannot be read (exit code 65).
    """
    if sys.stdin is None:
        raise StartError("standard input is closed: pipe the configuration in, or pass a file", exit_code=UNUSABLE)
    try:
        return _read_once(sys.stdin.buffer)
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        raise StartError(f"standard input cannot be read: {reason}", exit_code=UNUSABLE) from error


@lru_cache(maxsize=1)
def _read_once(stream: BinaryIO) -> bytes:
    """Several steps of a command may need the text, but a pipe gives it only once."""
    return stream.read(MAX_INPUT_SIZE + 1)


def read_file(path: Path | str) -> bytes:
    """A file, or another readable path such as a pipe of the shell's ``<(...)``.

    Raises:
        OSError: it cannot be read.
    """
    with Path(path).open("rb") as stream:
        return stream.read(MAX_INPUT_SIZE + 1)
