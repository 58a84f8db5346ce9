"""Reads the standard input of commands."""

from __future__ import annotations

import sys
from functools import lru_cache
from typing import BinaryIO

from meshd.disk.bounded import MAX_INPUT_SIZE, read_stream
from meshd.errors import UNUSABLE, StartError, describe_os_error

STDIN = "-"
STDIN_NAME = "<stdin>"
"""The name of standard input in origins."""


def standard_input() -> bytes:
    """The text of standard input.

    Raises:
        StartError: it is closed, too large, or cannot be read (exit code 65).
    """
    if sys.stdin is None:
        raise StartError("standard input is closed: pipe the configuration in, or pass a file", exit_code=UNUSABLE)
    try:
        return _read_once(sys.stdin.buffer)
    except OSError as error:
        reason = describe_os_error(error)
        raise StartError(f"standard input cannot be read: {reason}", exit_code=UNUSABLE) from error


@lru_cache(maxsize=1)
def _read_once(stream: BinaryIO) -> bytes:
    """Several steps of a command may need the text, but a pipe gives it only once."""
    return read_stream(stream, MAX_INPUT_SIZE)
