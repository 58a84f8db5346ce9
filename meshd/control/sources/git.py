"""Finds out whether Git is changing a work tree. Source: gitrepository-layout(5)."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from meshd.readings import MAX_WRITER_WAIT

LOCK: Final = "index.lock"
"""Git holds it while it writes to the work tree."""
SEQUENCES: Final = ("rebase-merge", "rebase-apply", "sequencer")
"""They exist during operations with several steps, between which the work tree has neither the old nor the new state."""
MAX_LINK_SIZE: Final = 8192


def running_operations(paths: Iterable[str], now: float) -> list[Path]:
    """The files that show an operation in a repository with one of these paths, unless they are stale."""
    found = []
    for repository in _repositories_of(paths):
        for name in (*SEQUENCES, LOCK):
            with suppress(OSError, ValueError):
                if now - (repository / name).stat().st_mtime < MAX_WRITER_WAIT:
                    found.append(repository / name)
    return found


def unfinished_sequences(paths: Iterable[str]) -> list[str]:
    """The directories of ``SEQUENCES`` of any age. A rebase that has stopped at a conflict can wait for days."""
    candidates = (str(repository / name) for repository in _repositories_of(paths) for name in SEQUENCES)
    return list(filter(os.path.isdir, candidates))


def _repositories_of(paths: Iterable[str]) -> list[Path]:
    directories: set[Path] = set()
    for path in paths:
        real = Path(os.path.realpath(path))
        directories.update((real, *real.parents))
    return list(filter(None, map(_repository_at, sorted(directories))))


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
