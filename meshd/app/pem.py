"""Reads certificates and keys from PEM files."""

from __future__ import annotations

from pathlib import Path

from meshd.disk import bounded
from meshd.pem import MAX_PEM_SIZE, decode_pem


def read_pem(path: Path | str) -> str:
    """The text of a PEM file, as ``decode_pem`` returns it.

    Raises:
        OSError: it cannot be read, or is too large.
    """
    return decode_pem(bounded.read_file(path, MAX_PEM_SIZE))
