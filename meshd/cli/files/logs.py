"""Reads the lines of a large file or of standard input. It may be compressed, and have any common encoding."""

from __future__ import annotations

import io
import json
import os
import stat
import zlib
from collections.abc import Callable, Iterator
from importlib import import_module
from typing import Any, BinaryIO, Final

from meshd.errors import ConfigError

MAX_LINE_LENGTH: Final = 1024 * 1024
"""Characters. Proxies accept about 100 KiB for the head of a request, and each wrapper in JSON can double that."""
MAX_SKIPPED_LENGTH: Final = 64 * MAX_LINE_LENGTH
"""A file with a longer line is not a log."""
PROGRESS_LINES: Final = 1000

_HEAD_SIZE: Final = 512
_DECOMPRESSORS: Final = {
    b"\x1f\x8b": "gzip",
    b"BZh": "bz2",
    b"\xfd7zXZ\0": "lzma",
    b"\x28\xb5\x2f\xfd": "compression.zstd",
}
"""The modules that read compressed files, by the first bytes. Python has the last one since version 3.14."""


class _Source(io.RawIOBase):
    """A stream whose first bytes are known. It counts the bytes, because a pipe has no position."""

    def __init__(self, stream: BinaryIO) -> None:
        self._stream = stream
        self.head = self._rest = stream.read(_HEAD_SIZE)
        self.count = 0

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data, self._rest = self._rest[: len(buffer)], self._rest[len(buffer) :]
        data = data or self._stream.read(len(buffer))
        buffer[: len(data)] = data
        self.count += len(data)
        return len(data)


def read_lines(stream: BinaryIO, name: str, on_progress: Callable[[str], None]) -> Iterator[tuple[int, str | None]]:
    """The lines that are not empty, with their numbers. A line above ``MAX_LINE_LENGTH`` is None.

    Raises:
        ConfigError: The file is damaged, or is not a log.
        OSError: The file cannot be read.
    """
    source, size, number = _Source(stream), _file_size(stream), 0
    try:
        content = _reject_archive(_decompress(source, name), name)
        text = io.TextIOWrapper(io.BufferedReader(content, 64 * 1024), json.detect_encoding(content.head), "replace")
        while line := text.readline(MAX_LINE_LENGTH + 1):
            number += 1
            if number % PROGRESS_LINES == 0:
                on_progress(f"read {number:,} lines of {name}{f' ({100 * source.count // size} %)' if size else ''}")
            if len(line) > MAX_LINE_LENGTH and not line.endswith("\n"):
                _skip_line(text, f"{name}:{number}")
                yield number, None
            elif line := line.lstrip("\ufeff").strip():
                yield number, line
    except Exception as error:
        # Each module has its own errors. Those of the file itself have a number.
        damaged = isinstance(error, EOFError | zlib.error) or type(error).__name__ in {"LZMAError", "ZstdError"}
        if damaged or (isinstance(error, OSError) and error.errno is None):
            raise ConfigError(f"the compressed file is damaged after line {number}: {error}", origin=name) from error
        raise


def _decompress(source: _Source, name: str) -> _Source:
    module = next((module for magic, module in _DECOMPRESSORS.items() if source.head.startswith(magic)), None)
    if module is None:
        return source
    try:
        return _Source(import_module(module).open(io.BufferedReader(source), "rb"))
    except ImportError as error:
        tool = {"bz2": "bzip2", "lzma": "xz"}.get(module, module.rpartition(".")[2])
        message = f"this Python cannot read {tool}: send the output of `{tool} -dc FILE` to meshd, with `-` as the file"
        raise ConfigError(message, origin=name) from error


def _reject_archive(content: _Source, name: str) -> _Source:
    if content.head.startswith(b"PK\3\4") or content.head[257:262] == b"ustar":
        raise ConfigError("this is an archive: unpack it, and name its files", origin=name)
    return content


def _skip_line(text: io.TextIOBase, origin: str) -> None:
    for _ in range(MAX_SKIPPED_LENGTH // MAX_LINE_LENGTH):
        rest = text.readline(MAX_LINE_LENGTH)
        if not rest or rest.endswith("\n"):
            return
    raise ConfigError(
        f"this is not a log: the line is longer than {MAX_SKIPPED_LENGTH // MAX_LINE_LENGTH} MiB", origin=origin
    )


def _file_size(stream: BinaryIO) -> int:
    """The size of a regular file, else 0."""
    try:
        status = os.fstat(stream.fileno())
    except OSError:
        return 0
    return status.st_size if stat.S_ISREG(status.st_mode) else 0
