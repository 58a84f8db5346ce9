"""The file with the output of a detached ``meshd up``. It outlives the run, so that a script can read it at the end.

It is not in the project, where each new line could restart a server that watches the files.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

import attrs

from meshd.app.project import link_of
from meshd.control import discovery
from meshd.disk.files import ensure_directory
from meshd.units import MIB

DIRECTORY: Final = "up-logs"
"""In the user's runtime directory."""
MAX_SIZE: Final = 8 * MIB
"""At this size, the lines move to a second file, and replace the older ones there."""
MAX_ENDED_RUNS: Final = 10
"""The logs of more projects are removed, because nothing tells when a checkout is deleted."""


def log_path(directory: Path, environ: Mapping[str, str]) -> Path:
    """The file for a project."""
    return discovery.runtime_directory(environ) / DIRECTORY / f"{link_of(directory, environ).name}.log"


@attrs.define(eq=False)
class LogFile:
    """The open file. Its descriptor stays the same, because it is also the launcher's standard error."""

    path: Path
    descriptor: int

    @classmethod
    def create(cls, path: Path) -> LogFile:
        """Open a file that only this user can read. Raises OSError and ConfigError."""
        ensure_directory(path.parent)
        return cls(path, os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600))

    def write(self, text: str) -> None:
        """Append a text. Errors are ignored, because a full disk must not stop the processes."""
        with contextlib.suppress(OSError):
            if os.fstat(self.descriptor).st_size >= MAX_SIZE:
                try:
                    shutil.copy(self.path, _older(self.path))
                finally:
                    os.ftruncate(self.descriptor, 0)
            os.write(self.descriptor, text.encode(errors="replace"))


def read_lines(path: Path) -> Iterator[str]:
    """The lines of both files, the oldest first, each with its newline."""
    for file in (_older(path), path):
        with contextlib.suppress(FileNotFoundError), file.open(encoding="utf-8", errors="replace", newline="\n") as log:
            yield from log


def remove_logs(directory: Path, environ: Mapping[str, str]) -> None:
    """Remove the log of a project's last run, and the oldest ones of other projects. Errors are ignored."""
    own, links = log_path(directory, environ), link_of(directory, environ).parent
    with contextlib.suppress(OSError):
        _remove(own)
        ended = [path for path in own.parent.glob("*.log") if discovery.find(links / path.stem) is None]
        for path in sorted(ended, key=os.path.getmtime)[:-MAX_ENDED_RUNS]:
            _remove(path)


def _remove(path: Path) -> None:
    _older(path).unlink(missing_ok=True)
    path.unlink(missing_ok=True)


def _older(path: Path) -> Path:
    return path.with_suffix(".log.1")
