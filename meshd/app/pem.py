"""Reads certificates and keys from PEM files."""

from __future__ import annotations

import errno
import re
from pathlib import Path

from meshd.text import NotText, read_text

MAX_PEM_SIZE = 1024 * 1024
"""Maximum characters of a file. All CAs of an operating system need a quarter of it."""
_BEGIN = "-----BEGIN "
_BLOCK = re.compile(rf"{_BEGIN}([A-Z0-9 ]{{1,64}})-----(?:(?!{_BEGIN}).)*?-----END \1-----", re.DOTALL)


def read_pem(path: Path | str) -> str:
    """The blocks of a PEM file, without the text around them.

    A file with a damaged block, or without any block, is returned unchanged, so that the caller can report the error.

    Raises:
        OSError: it cannot be read, or is too large.
    """
    with Path(path).open("rb") as stream:
        source = stream.read(MAX_PEM_SIZE + 1)
    if len(source) > MAX_PEM_SIZE:
        raise OSError(errno.EFBIG, f"The file has more than {MAX_PEM_SIZE} bytes", str(path))
    try:
        text = read_text(source)
    except NotText:
        # Blocks are ASCII. The text around them may have another encoding.
        text = source.decode("ascii", "replace")
    blocks = [match[0] for match in _BLOCK.finditer(text)]
    return "\n".join([*blocks, ""]) if len(blocks) == text.count(_BEGIN) > 0 else text
