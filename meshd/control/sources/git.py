"""Finds out whether Git is changing a work tree. Source: gitrepository-layout(5)."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from meshd.config.documents.readings import MAX_WAIT

MARKERS: Final = ("rebase-merge", "rebase-apply", "sequencer", "index.lock")
"""Git holds the lock while it writes to the work tree. The others exist during operations with several steps."""
MAX_LINK_SIZE: Final = 8192


def running_operation(paths: Iterable[str], now: float) -> str:
    """A file that shows an operation in the repository of one of these paths, and is not stale; "" if there is none."""
    for repository in dict.fromkeys(filter(None, map(_repository_of, paths))):
        for name in MARKERS:
            with suppress(OSError, ValueError):
                if now - (repository / name).stat().st_mtime < MAX_WAIT:
                    return str(repository / name)
    return ""


def _repository_of(path: str) -> Path | None:
    """As for Git, only the nearest repository counts."""
    real = Path(os.path.realpath(path))
    return next(filter(None, map(_repository_at, (real, *real.parents))), None)


def _repository_at(directory: Path) -> Path | None:
    path = directory / ".git"
    with suppress(OSError):
        if path.is_dir():
            return path
        if path.is_file():
            # A linked work tree or a submodule names its repository.
            with path.open("rb") as file:
                return directory / os.fsdecode(file.read(MAX_LINK_SIZE).removeprefix(b"gitdir:").strip())
    return None
