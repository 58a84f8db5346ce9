"""Saves data that a filter has loaded, so that a proxy also has it after a restart while the source fails."""

from __future__ import annotations

import logging
import os
from contextlib import suppress
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Final

from meshd.disk import files
from meshd.errors import MeshdError
from meshd.net.writes import STATE_WRITES
from meshd.units import DAYS

DIGEST_SIZE: Final = sha256().digest_size
MAX_UNUSED_TIME: Final = 30 * DAYS
"""An older copy belongs to a source that no configuration names any more."""

_log = logging.getLogger(__name__)


class SavedCopy:
    """One file. It begins with the hash of the data, because it is written without waiting for the disk."""

    def __init__(self, directory: str, *key: str) -> None:
        """``directory`` "": nothing is saved. ``key`` identifies the source."""
        self._path = Path(directory, sha256(ascii(key).encode()).hexdigest()[:32]) if directory else None
        self._touched = 0.0

    def read(self, max_size: int) -> tuple[bytes, float] | None:
        """The data, and the time of the last ``write`` or ``touch``. None if the file is missing or damaged."""
        with suppress(OSError):
            if self._path is not None and (content := files.read(self._path, limit=DIGEST_SIZE + max_size)):
                digest, data = content[:DIGEST_SIZE], content[DIGEST_SIZE:]
                if sha256(data).digest() == digest:
                    return data, self._path.stat().st_mtime
        return None

    def write(self, data: bytes, now: float) -> None:
        """Replace the data. ``now``: seconds since the epoch."""
        STATE_WRITES.submit(self._path, partial(self._write, data, now))

    def _write(self, data: bytes, now: float) -> None:
        if self._path is None:
            return
        try:
            files.ensure_directory(self._path.parent)
            temporary = files.write_temporary(self._path, sha256(data).digest() + data, flush=False)
            os.utime(temporary, (now, now))
            temporary.replace(self._path)
            for other in self._path.parent.iterdir():
                with suppress(FileNotFoundError):
                    if other.stat().st_mtime < now - MAX_UNUSED_TIME:
                        other.unlink()
        except (OSError, MeshdError) as error:
            _log.info("a loaded list or key set cannot be saved for the next start", extra={"error": str(error)})
            # An older copy could allow what the source now denies.
            with suppress(OSError):
                self._path.unlink()

    def touch(self, now: float) -> None:
        """Note that the source is still in use."""
        if self._path is not None and abs(now - self._touched) > DAYS:
            self._touched = now
            STATE_WRITES.submit((self._path, "time"), partial(_set_time, self._path, now))


def _set_time(path: Path, now: float) -> None:
    with suppress(OSError):
        os.utime(path, (now, now))
