"""Reads the files of a directory while other processes change them."""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Final

import trio

from meshd.app.control.backup.archive import MAX_BACKUP_SIZE, Files
from meshd.disk import bounded
from meshd.errors import ConfigError, describe_os_error
from meshd.units import MIB, SECONDS

MAX_READS: Final = 30
REREAD_DELAY: Final = 0.1 * SECONDS
LINK_LOOP: Final = "a symbolic link in a loop: correct or remove the link"


def read_directory(
    root: Path, is_wanted: Callable[[Path], bool], unreadable: dict[str, str] | None = None
) -> dict[str, bytes]:
    """The regular files below a directory, without hidden ones. Links are followed, as a control plane does.

    Args:
        root: The directory. A missing one is empty.
        is_wanted: Decides about each file and each directory.
        unreadable: Gets the reason for each path that cannot be read. Without it, such a path is an error.

    Raises:
        ConfigError: they are too large, or links form a loop.
        OSError: one of them cannot be read.
    """

    def note_error(path: Path, error: OSError) -> None:
        if isinstance(error, FileNotFoundError):
            return
        is_loop = error.errno == errno.ELOOP
        if unreadable is not None:
            unreadable[str(path.relative_to(root))] = LINK_LOOP if is_loop else describe_os_error(error)
        elif is_loop:
            raise ConfigError(f"{path} is {LINK_LOOP}") from error
        else:
            raise error

    contents, size = {}, 0
    for path, status in _walk(root, is_wanted, note_error, frozenset()):
        size += status.st_size
        if size > MAX_BACKUP_SIZE:
            raise ConfigError(
                f"the files are larger than {MAX_BACKUP_SIZE // MIB} MiB, the limit of a backup: move old logs away",
                origin=str(root),
            )
        try:
            contents[str(path.relative_to(root))] = bounded.read_file(path, MAX_BACKUP_SIZE)
        except OSError as error:
            note_error(path, error)
    return contents


def _walk(
    path: Path,
    is_wanted: Callable[[Path], bool],
    note_error: Callable[[Path, OSError], None],
    parents: frozenset[tuple[int, int]],
) -> Iterator[tuple[Path, os.stat_result]]:
    try:
        status = path.stat()
        identity = status.st_dev, status.st_ino
        children = sorted(path.iterdir()) if stat.S_ISDIR(status.st_mode) and identity not in parents else []
    except OSError as error:
        note_error(path, error)
        return
    if stat.S_ISREG(status.st_mode):
        yield path, status
    for child in children:
        if not child.name.startswith(".") and is_wanted(child):
            yield from _walk(child, is_wanted, note_error, parents | {identity})


async def read_stable(
    read: Callable[[], Awaitable[Files | None]], place: str, is_compared: Callable[[str], bool] = lambda _: True
) -> Files:
    """Read until two results in a row are equal. The files then had these contents at one moment.

    Args:
        read: Returns None while a change is incomplete.
        place: The name in the error.
        is_compared: False for files that change all the time, and do not depend on others.

    Raises:
        ConfigError: the changes do not stop.
    """
    before = None
    for _ in range(MAX_READS):
        contents = await read()
        compared = None if contents is None else {name: data for name, data in contents.items() if is_compared(name)}
        if contents is not None and compared == before:
            return contents
        if before is not None or contents is None:
            await trio.sleep(REREAD_DELAY)
        before = compared
    raise ConfigError(
        f"{place} changes continuously, or has an unfinished change: try again while the control plane runs"
    )
