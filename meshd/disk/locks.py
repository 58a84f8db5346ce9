"""Locks files and directories against other processes, with flock(2).

The system releases a lock when its last descriptor is closed, so also when its process is killed.

Nothing continues without its lock. Two processes could otherwise overwrite each other's keys, or a restore could
replace the state of a running control plane.
"""

from __future__ import annotations

import fcntl
import os
from pathlib import Path

from meshd.errors import DirectoryError, describe_os_error


class LockError(DirectoryError, OSError):
    """The file system refuses locks. A start ends with this error, and a running process treats it as a failed write."""

    def __init__(self, path: Path, cause: OSError) -> None:
        super().__init__(
            f"the file system does not provide file locks ({describe_os_error(cause)}): "
            "mount it with support for flock, or use a directory on another file system",
            origin=str(path),
        )
        self.strerror = self.message


def acquire_lock(descriptor: int, path: Path, *, wait: bool = False) -> bool:
    """Lock an open file or directory until it is closed. Return False if another process has the lock.

    Args:
        descriptor: A directory, or a file that is open for writing. NFS does not lock other files.
        path: Its path, for the error.
        wait: Whether to block until the lock is free.

    Raises:
        LockError: the file system refuses locks.
    """
    operation = fcntl.LOCK_EX
    if not wait:
        operation |= fcntl.LOCK_NB
    try:
        fcntl.flock(descriptor, operation)  # noqa: TID251 - the only call
    except BlockingIOError:
        return False
    except OSError as error:
        raise LockError(path, error) from error
    return True


def open_locked(path: Path) -> int | None:
    """Open and lock a directory or a file, which is created if it is missing.

    Returns:
        The descriptor, which the caller closes; None if another process has the lock.

    Raises:
        LockError: the file system refuses locks.
        OSError: it cannot be opened.
    """
    flags = os.O_RDONLY if path.is_dir() else os.O_RDWR | os.O_CREAT
    descriptor = os.open(path, flags, 0o600)
    is_acquired = False
    try:
        is_acquired = acquire_lock(descriptor, path)
    finally:
        if not is_acquired:
            os.close(descriptor)
    return descriptor if is_acquired else None
