"""Files by which a command that changed a state directory learns that all control planes have received the change.

The command creates a file in ``handing/``. The control plane of this state directory removes the file when all
control planes have the change.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from meshd.disk import files

DIRECTORY: Final = "handing"


def request_replication(state: Path, lines: bytes = b"") -> Path:
    """Create the file. Its removal means that all control planes have the change.

    Args:
        state: The directory.
        lines: Lines for the audit logs of all control planes.

    Raises:
        ConfigError, OSError: it cannot be written.
    """
    path = files.ensure_directory(state / DIRECTORY) / secrets.token_hex(8)
    files.create(path, lines)
    return path


def pending_receipts(state: Path) -> tuple[Path, ...]:
    """Return the files of waiting commands."""
    try:
        return tuple(path for path in (state / DIRECTORY).iterdir() if not path.name.startswith("."))
    except FileNotFoundError:
        return ()


def acknowledge_replication(receipts: Iterable[Path]) -> None:
    """Remove the files, because all control planes have the changes."""
    for path in receipts:
        files.remove(path)
