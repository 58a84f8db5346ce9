"""Keeps copies of a user's files before meshd replaces or deletes them. The functions block.

Each change gets a private directory that is named after its time. The oldest ones go when a limit is exceeded.
"""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from meshd.disk import files
from meshd.errors import DirectoryError, describe_os_error
from meshd.grouping import grouped
from meshd.units import KIB, MIB

REPLACED_FILES: Final = "replaced-files"
"""The directory of the copies in a user's state directory."""
MAX_CHANGES: Final = 1000
MAX_SIZE: Final = 256 * MIB
"""Four times the size of the configuration's history. The newest change stays in any case."""
BLOCK_SIZE: Final = 4 * KIB
"""A smaller file needs as much space."""


def keep_copies(directory: Path, contents: Mapping[str, bytes], now: float) -> Path:
    """Write copies of files, by their relative paths, to disk. Return the new directory that has them.

    Raises:
        DirectoryError: they cannot be written, so the originals must stay.
    """
    prefix = datetime.fromtimestamp(now, UTC).strftime("%Y%m%dT%H%M%S.%fZ-")
    try:
        # The copies may have secrets, and a state directory may be inside a repository.
        files.write_if_changed(files.ensure_directory(directory) / ".gitignore", b"*\n")
        copies = Path(tempfile.mkdtemp(prefix=prefix, dir=directory.absolute()))
        by_parent = grouped((Path(name).parent, (Path(name).name, data)) for name, data in contents.items())
        for parent, named in by_parent.items():
            files.write_all(files.ensure_directory(copies / parent), dict(named))
        for path in {directory, *(copies / each for name in contents for each in Path(name).parent.parents)}:
            files.flush_directory(path)
    except OSError as error:
        raise DirectoryError(describe_os_error(error), origin=str(directory)) from error
    _remove_oldest(copies)
    return copies


def _remove_oldest(newest: Path) -> None:
    older = sorted(newest.parent.glob("*Z-*/"), reverse=True)
    size = _size_of(newest)
    for count, path in enumerate((each for each in older if each != newest), start=2):
        size += _size_of(path)
        if count > MAX_CHANGES or size > MAX_SIZE:
            shutil.rmtree(path, ignore_errors=True)


def _size_of(directory: Path) -> int:
    try:
        return sum(max(path.lstat().st_size, BLOCK_SIZE) for path in directory.rglob("*"))
    except OSError:
        # Another process removes it.
        return 0
