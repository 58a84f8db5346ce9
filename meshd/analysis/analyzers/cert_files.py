"""Reads the files with certificates and keys that Gateways and DestinationRules name, if this machine has them."""

from __future__ import annotations

import stat
from pathlib import Path
from typing import Final

MAX_FILE_SIZE: Final = 1024 * 1024
"""The maximum number of bytes. All CA certificates of an operating system need a quarter of it."""
_PEM_BEGIN: Final = b"-----BEGIN "


def read_certificates_and_keys(path: str) -> str:
    """Return the text of a PEM file; "" if there is none, or if it cannot be read.

    A proxy reads the file on its own machine. So a missing file is no error here, and a file of another kind is
    ignored: a finding must not say anything about its content.
    """
    try:
        if not stat.S_ISREG(Path(path).stat().st_mode):  # Opening a pipe may block for ever.
            return ""
        with Path(path).open("rb") as stream:
            source = stream.read(MAX_FILE_SIZE)
    except (OSError, ValueError):
        return ""
    return source.decode("ascii", "replace") if _PEM_BEGIN in source else ""
