"""Reads a whole file or stream of a user, up to a limit. It may be a pipe or a device without an end."""

from __future__ import annotations

import errno
import io
import os
import sys
from pathlib import Path
from typing import IO, Final

from meshd.units import KIB, MIB

MAX_INPUT_SIZE: Final = 64 * MIB
"""For resources and other documents. kubectl accepts 1.5 MiB for one object, and a file may have many."""
MAX_SETTING_SIZE: Final = 4 * MIB
"""For the file of one setting, such as a token or a kubeconfig. The public root certificates need 0.2 MiB."""
_PIECE_SIZE: Final = 256 * KIB


class TooLarge(OSError):
    """The input is larger than its limit."""

    def __init__(self, limit: int, name: str | None = None) -> None:
        super().__init__(errno.EFBIG, f"it is larger than the limit of {limit} bytes", name)


def read_stream(stream: IO[bytes], limit: int, name: str | None = None) -> bytes:
    """The rest of a stream.

    Raises:
        OSError: it cannot be read, or has more than ``limit`` bytes (``TooLarge``).
    """
    # Python allocates the whole size that it is asked to read.
    content = io.BytesIO()
    while piece := stream.read(min(_PIECE_SIZE, limit + 1 - content.tell())):
        content.write(piece)
        if content.tell() > limit:
            raise TooLarge(limit, name)
    return content.getvalue()


def read_file(path: Path | str, limit: int = MAX_INPUT_SIZE) -> bytes:
    """The content of a file.

    Raises:
        OSError: it cannot be read, or has more than ``limit`` bytes (``TooLarge``).
    """
    with Path(path).open("rb") as stream:
        if os.fstat(stream.fileno()).st_size > limit:
            raise TooLarge(limit, str(path))
        return read_stream(stream, limit, str(path))


def read_setting(path: Path | str) -> bytes:
    """``read_file`` for the file of one setting."""
    return read_file(path, MAX_SETTING_SIZE)


def read_stdin(limit: int = MAX_INPUT_SIZE) -> bytes:
    """The rest of standard input.

    Raises:
        OSError: it is closed, cannot be read, or has more than ``limit`` bytes (``TooLarge``).
    """
    if sys.stdin is None:
        raise OSError(errno.EBADF, "standard input is closed")
    return read_stream(sys.stdin.buffer, limit)
