"""Notices changes of the files that a threaded adapter has imported from its directory."""

from __future__ import annotations

import time
from collections.abc import Iterable
from pathlib import Path

from meshd.reloader import EDIT, REMOVAL, Change, Reloader


def _read_size(name: str) -> int:
    try:
        return Path(name).stat().st_size
    except OSError:
        return -1


def _classify_sizes(active: list[int], new: list[int]) -> Change:
    is_shorter = any(after < before for before, after in zip(active, new, strict=True))
    return REMOVAL if is_shorter else EDIT


class ImportedFiles:
    """The files of the latest load. The caller uses ``begin_load`` and ``end_load`` around each one."""

    def __init__(self) -> None:
        self._follow(())
        self._load_started_ns = 0

    @property
    def delay(self) -> float:
        """Seconds until a changed file counts as complete; 0 if there is none."""
        return self._reloader.delay

    def begin_load(self) -> None:
        self._load_started_ns = time.time_ns()

    def end_load(self, names: Iterable[str], *, has_failed: bool) -> None:
        """A failed load may have ended before it imported the file that caused the failure, so known files stay."""
        if has_failed:
            names = {*names, *self._reloader.paths}
        self._follow(names)
        if self._reloader.has_changed_between(self._load_started_ns, time.time_ns()):
            # The process may have read the file before this change.
            self._reloader.invalidate()

    def have_changed(self, now: float) -> bool:
        """Whether files have changed, and their writer has probably finished."""
        sizes = self._reloader.poll(now, self._read_sizes)
        if sizes is None:
            return False
        self._reloader.active = sizes
        return True

    def _follow(self, names: Iterable[str]) -> None:
        self._reloader: Reloader[list[int]] = Reloader(tuple(names), _classify_sizes)
        self._reloader.active = self._reloader.poll(0, self._read_sizes)

    def _read_sizes(self) -> list[int]:
        """Only the filter's process reads the files, which may be large libraries."""
        return [_read_size(name) for name in self._reloader.paths]
