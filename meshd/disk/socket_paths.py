"""Reaches a Unix socket in a directory whose path is too long for a socket's address."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

MAX_SIZE: Final = 103
"""Bytes of ``sun_path`` on macOS, without the final NUL. Linux has 107."""
SHORT_DIRECTORY: Final = Path("/tmp")  # noqa: S108 - only a new private directory in it is used


@contextlib.contextmanager
def short_path(path: Path) -> Iterator[Path]:
    """A path of the same file with which to bind or connect within the block. Raises OSError."""
    if len(os.fsencode(path)) <= MAX_SIZE:
        yield path
        return
    directory = SHORT_DIRECTORY / f"meshd-{os.urandom(8).hex()}"
    link = directory / "link"
    with contextlib.ExitStack() as stack:
        directory.mkdir(0o700)
        stack.callback(directory.rmdir)
        link.symlink_to(path.absolute().parent)
        stack.callback(link.unlink)
        yield link / path.name
