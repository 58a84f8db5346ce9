"""The files in which the node agent keeps the output of proxies. All functions block.

Each service has a directory, because its containers get new names with each release. Each line begins with the engine's
timestamp and the proxy's name. Failed requests also go to a second file, or a busy day would displace them.
"""

from __future__ import annotations

import mmap
import os
import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from meshd.units import DAYS, MIB

ALL_FILE: Final = "all.log"
FAILED_FILE: Final = "failed.log"
OLDER_SUFFIX: Final = ".1"
MAX_FILE_SIZE: Final = 10 * MIB
"""With one older file, as the engine's own log of a proxy."""
MAX_TOTAL_SIZE: Final = 500 * MIB
RETENTION_PERIOD: Final = 14 * DAYS
"""After the last line of a file. Source: Debian's rotation of nginx's logs."""
_FAILURE: Final = re.compile(rb'"(?:(?:\S+ \S+ HTTP/[\d.]+|- - -)" (?:5|0 [A-Z])|(?:response_code|status)": ?"?5\d\d)')
"""A status 5xx, or none and a response flag, in the default format; a status 5xx in JSON."""


def append_lines(directory: Path, lines: Sequence[bytes]) -> None:
    """Add lines to the files of a service.

    Raises:
        OSError: they cannot be written.
    """
    # The logs have the addresses and queries of visitors.
    for each in (directory.parent, directory):
        each.mkdir(mode=0o700, parents=True, exist_ok=True)
    _append(directory / ALL_FILE, b"".join(lines))
    if failures := b"".join(filter(_FAILURE.search, lines)):
        _append(directory / FAILED_FILE, failures)


def _append(path: Path, data: bytes) -> None:
    if path.exists() and path.stat().st_size + len(data) > MAX_FILE_SIZE:
        path.replace(f"{path}{OLDER_SUFFIX}")
    with path.open("a+b") as file:
        # A full disk or a power failure can leave a part of a line.
        if file.tell() and os.pread(file.fileno(), 1, file.tell() - 1) != b"\n":
            file.write(b"\n")
        file.write(data)


def find_last_timestamp(directory: Path, container: str) -> str:
    """The timestamp of a container's last line; "" if there is none."""
    for name in (ALL_FILE, ALL_FILE + OLDER_SUFFIX, FAILED_FILE):
        # An empty file cannot be mapped.
        with (
            suppress(OSError, ValueError),
            (directory / name).open("rb") as file,
            mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data,
        ):
            end = len(data)
            while (end := data.rfind(f" {container} ".encode(), 0, end)) >= 0:
                timestamp = data[data.rfind(b"\n", 0, end) + 1 : end]
                # Otherwise the name was a part of a request.
                if b" " not in timestamp:
                    return timestamp.decode()
    return ""


def write_position(directory: Path, container: str, timestamp: bytes) -> None:
    """Keep the timestamp of the last line of a container whose lines go to several directories.

    Raises:
        OSError: it cannot be written.
    """
    directory.mkdir(mode=0o700, exist_ok=True)
    _position_file(directory, container).write_bytes(timestamp)


def read_position(directory: Path, container: str) -> str:
    """That timestamp; "" if there is none."""
    with suppress(OSError):
        return _position_file(directory, container).read_text(encoding="ascii", errors="replace")
    return ""


def _position_file(directory: Path, container: str) -> Path:
    """``prune_files`` finds this name, too."""
    return directory / f"{container[:12]}.log.position"


def prune_files(root: Path, now: float) -> None:
    """Delete expired files. Above the limit, also delete the oldest ones, and those with failures last."""
    files = {path: path.stat() for path in root.glob("*/*.log*")}
    size = sum(status.st_size for status in files.values())
    for path in sorted(files, key=lambda each: (each.name.startswith(FAILED_FILE), files[each].st_mtime)):
        if size > MAX_TOTAL_SIZE or files[path].st_mtime < now - RETENTION_PERIOD:
            path.unlink()
            size -= files[path].st_size
            with suppress(OSError):  # It has other files.
                path.parent.rmdir()
