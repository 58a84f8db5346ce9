"""Whether a state directory is a copy of shared state, and whether a control plane uses that copy."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from meshd.disk.locks import open_locked

FILE: Final = "replica.json"
LOCK: Final = "replica.lock"


def lock_copy(state: Path) -> int | None:
    """Lock a directory's copy until the descriptor is closed. Return None if another process has locked it."""
    return open_locked(state / LOCK)


def is_copy_locked(state: Path) -> bool:
    """Whether a control plane uses the directory's copy."""
    descriptor = lock_copy(state)
    if descriptor is not None:
        os.close(descriptor)
    return descriptor is None
