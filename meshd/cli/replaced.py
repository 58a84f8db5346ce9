"""Keeps copies of the user's files that a command is about to replace."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from meshd.app.state import state_home
from meshd.cli.clock import wall_clock
from meshd.cli.output import print_message
from meshd.disk import bounded
from meshd.disk.copies import REPLACED_FILES, keep_copies
from meshd.errors import DirectoryError, StartError
from meshd.text import first_names


def keep_replaced(directory: Path, new_contents: Mapping[str, bytes]) -> None:
    """Copy the files of a directory that these contents would change, and tell the user where the copies are.

    Raises:
        OSError: a file cannot be read.
        StartError: the copies cannot be written.
    """
    old_contents = {name: bounded.read_file(directory / name) for name in new_contents if (directory / name).is_file()}
    replaced = {name: data for name, data in old_contents.items() if data and data != new_contents[name]}
    if not replaced:
        return
    names = first_names(str(directory / name) for name in replaced)
    try:
        copies = keep_copies(state_home(os.environ) / REPLACED_FILES, replaced, wall_clock())
    except DirectoryError as error:
        raise StartError(f"{names} cannot be replaced without a copy: {error}; or move the file away") from error
    print_message(f"the previous content of {names} is in {copies}")
