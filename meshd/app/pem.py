"""Reads certificates and keys from PEM files."""

from __future__ import annotations

import errno
from pathlib import Path

from meshd.pem import MAX_PEM_SIZE, decode_pem


def read_pem(path: Path | str) -> str:
    """The text of a PEM file, as ``decode_pem`` returns it.

    Raises:
        OSError: it cannot be read, or is too large.
    """
    with Path(path).open("rb") as stream:
        source = stream.read(MAX_PEM_SIZE + 1)
    if len(source) > MAX_PEM_SIZE:
        raise OSError(errno.EFBIG, f"The file has more than {MAX_PEM_SIZE} bytes", str(path))
    return decode_pem(source)
