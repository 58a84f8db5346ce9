"""Notices changes of the files that a threaded adapter has imported from its directory."""

from __future__ import annotations

import time
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from meshd.readings import FileGate


class _Stamp(NamedTuple):
    changed_ns: int = 0
    size: int = -1


def _read_stamp(name: str) -> _Stamp:
    try:
        status = Path(name).stat()
    except OSError:
        return _Stamp()
    return _Stamp(status.st_ctime_ns, status.st_size)


class ImportedFiles:
    """The files of the latest load. The caller uses ``begin_load`` and ``end_load`` around each one."""

    def __init__(self) -> None:
        self._stamps: dict[str, _Stamp] = {}
        self._gate = FileGate()
        self._load_started_ns = 0

    @property
    def delay(self) -> float:
        """Seconds until a changed file counts as complete; 0 if there is none."""
        return self._gate.delay

    def begin_load(self) -> None:
        self._load_started_ns = time.time_ns()

    def end_load(self, names: Iterable[str], *, has_failed: bool) -> None:
        """A failed load may have ended before it imported the file that caused the failure, so known files stay."""
        if has_failed:
            names = {*names, *self._stamps}
        self._stamps = {}
        for name in names:
            stamp = _read_stamp(name)
            if self._load_started_ns <= stamp.changed_ns <= time.time_ns():
                # The process may have read the file before this change.
                stamp = stamp._replace(changed_ns=0)
            self._stamps[name] = stamp

    def have_changed(self, now: float) -> bool:
        """Whether files have changed, and their writer has probably finished."""
        stamps = {name: _read_stamp(name) for name in self._stamps}
        if stamps == self._stamps:
            self._gate.reset()
            return False
        shorter = [name for name, stamp in stamps.items() if stamp.size < self._stamps[name].size]
        if not self._gate.admits(tuple(stamps.values()), shorter, now):
            return False
        self._stamps = stamps
        return True
