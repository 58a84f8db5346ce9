"""Keeps copies of a user's files before meshd replaces or deletes them. The functions block.

Each change gets a private directory that is named after its time and its size, so that nothing needs to be measured
again. The oldest ones go when a limit is exceeded.
"""

from __future__ import annotations

import math
import os
import re
import shutil
import tempfile
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from meshd.disk import files
from meshd.errors import DirectoryError, describe_os_error
from meshd.units import KIB, MIB

REPLACED_FILES: Final = "replaced-files"
"""The directory of the copies in a user's state directory."""
MAX_CHANGES: Final = 1000
MAX_SIZE: Final = 256 * MIB
"""Four times the size of the configuration's history. The newest change stays in any case."""
BLOCK_SIZE: Final = 4 * KIB
"""A smaller file needs as much space."""
_NAME: Final = re.compile(r"[0-9T.]+Z-(?P<kib>[0-9]+)K-\w+")


def keep_copies(directory: Path, contents: Mapping[str, bytes], now: float) -> Path:
    """Write copies of files, by their relative paths, to disk. Return the new directory that has them.

    Raises:
        DirectoryError: they cannot be written, so the originals must stay.
    """
    prefix = f"{datetime.fromtimestamp(now, UTC):%Y%m%dT%H%M%S.%f}Z-{math.ceil(_size_of(contents) / KIB)}K-"
    try:
        # The copies may have secrets, and a state directory may be inside a repository.
        files.write_if_changed(files.ensure_directory(directory) / ".gitignore", b"*\n")
        copies = Path(tempfile.mkdtemp(prefix=prefix, dir=directory.absolute()))
        files.write_tree(copies, contents)
        files.flush_directory(directory)
    except OSError as error:
        raise DirectoryError(describe_os_error(error), origin=str(directory)) from error
    _remove_oldest(copies)
    return copies


def _size_of(contents: Mapping[str, bytes]) -> int:
    directories = {parent for name in contents for parent in Path(name).parents[:-1]}
    return sum(max(len(data), BLOCK_SIZE) for data in contents.values()) + len(directories) * BLOCK_SIZE


def _remove_oldest(newest: Path) -> None:
    changes = [match for name in os.listdir(newest.parent) if (match := _NAME.fullmatch(name))]  # noqa: PTH208 - faster
    changes.sort(key=lambda match: (match.string == newest.name, match.string), reverse=True)
    size = 0
    for count, match in enumerate(changes, start=1):
        size += int(match["kib"]) * KIB
        if count > 1 and (count > MAX_CHANGES or size > MAX_SIZE):
            shutil.rmtree(newest.parent / match.string, ignore_errors=True)
