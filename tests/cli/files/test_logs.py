"""Logs as people store them."""

from __future__ import annotations

import bz2
import gzip
import io
import lzma
import tarfile
from collections.abc import Callable

import pytest

from meshd.cli.files.logs import MAX_LINE_LENGTH, MAX_SKIPPED_LENGTH, read_lines
from meshd.errors import ConfigError

TEXT = "first\n\nsecond é\n"


def lines(data: bytes, progress: Callable[[str], None] = lambda _: None) -> list[tuple[int, str | None]]:
    return list(read_lines(io.BytesIO(data), "access.log", progress))


@pytest.mark.fast_sample(4)
@pytest.mark.parametrize("compress", [bytes, gzip.compress, bz2.compress, lzma.compress])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be"])
def test_compression_and_encodings(compress: Callable[[bytes], bytes], encoding: str) -> None:
    assert lines(compress(TEXT.replace("\n", "\r\n").encode(encoding))) == [(1, "first"), (3, "second é")]


def test_joined_compressed_files() -> None:
    assert len(lines(gzip.compress(TEXT.encode()) * 2)) == 4


@pytest.mark.parametrize("compress", [gzip.compress, bz2.compress, lzma.compress])
def test_a_damaged_file(compress: Callable[[bytes], bytes]) -> None:
    data = compress(TEXT.encode() * 100)
    for damaged in (data[:-9], data[:20] + bytes(9) + data[29:]):
        with pytest.raises(ConfigError, match="the compressed file is damaged"):
            lines(damaged)


def test_an_archive() -> None:
    with pytest.raises(ConfigError, match="unpack it"):
        lines(gzip.compress(tarfile.TarInfo("access.log").tobuf()))


def test_a_long_line_is_skipped() -> None:
    found = lines(b"x" * MAX_LINE_LENGTH + b"\n" + b"y" * 3 * MAX_LINE_LENGTH + b"\nlast")
    assert found == [(1, "x" * MAX_LINE_LENGTH), (2, None), (3, "last")]


@pytest.mark.slow
def test_an_endless_line() -> None:
    with pytest.raises(ConfigError, match="this is not a log"):
        lines(gzip.compress(b"x" * MAX_LINE_LENGTH) * (MAX_SKIPPED_LENGTH // MAX_LINE_LENGTH + 2))


def test_the_progress() -> None:
    messages: list[str] = []
    lines(b"line\n" * 2500, messages.append)
    assert messages == ["read 1,000 lines of access.log", "read 2,000 lines of access.log"]
