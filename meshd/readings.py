"""Decides when a reading of files may be published. Pure.

No system call tells that a writer has finished: Git unlinks a file before it writes the new one, and a shell truncates
it. So a reader compares its readings, and publishes one only after the files have stayed the same for some time. That
time depends on the harm that an unfinished change would do.

A file that changes all the time must not block the others. So only the first change of each file counts as *progress*
of a writer, and a wait also ends some time after the last progress.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Hashable, Mapping
from typing import Final

import attrs


@attrs.frozen
class Delays:
    """Seconds that a kind of change waits. The first of these times to pass ends the wait."""

    after_change: float
    after_progress: float
    total: float


NO_DELAY: Final = Delays(0, 0, 0)
EDIT: Final = Delays(after_change=0.1, after_progress=0.4, total=0.6)
"""An addition or an edit. Notifications arrive up to 0.07 s late, and the change must be in force within a second."""
POLICY_EDIT: Final = Delays(after_change=0.3, after_progress=0.5, total=10)
"""An edit that may be unsafe without the next one, because a rule moves from one file to another."""
REMOVAL: Final = Delays(after_change=3, after_progress=10, total=30)
MAX_WRITER_WAIT: Final = 60.0
"""Seconds that a removal waits for Git or for a growing file. An older lock of Git is stale."""
WRITER_DELAY: Final = 0.5
"""Seconds between two checks whether such a writer has finished."""


@attrs.frozen
class Wait:
    """What a reader has seen since the files began to differ from the published reading."""

    started_at: float
    changed_at: float = -math.inf
    progressed_at: float = -math.inf
    writer_until: float = -math.inf
    """The time until which a writer counts as running."""
    returned_at: float = -math.inf
    """The last time at which something that was missing has returned."""
    has_slow_writer: bool = False
    """Whether something has returned after more than ``WRITER_DELAY``. Such a writer may pause again."""
    changes: frozenset[Hashable] = frozenset()
    missing_since: Mapping[Hashable, float] = attrs.field(factory=dict)

    def after_reading(self, now: float, changes: Collection[Hashable], missing: Collection[Hashable] = ()) -> Wait:
        """Add a reading.

        Args:
            now: The time at its end.
            changes: The files in which it differs from the previous reading.
            missing: What the published reading has, and this one does not.
        """
        missing_since = {each: self.missing_since.get(each, now) for each in missing}
        returned = self.missing_since.keys() - missing_since.keys()
        wait = attrs.evolve(self, changes=self.changes.union(changes, returned), missing_since=missing_since)
        if returned:
            is_slow = now - min(self.missing_since[each] for each in returned) > WRITER_DELAY
            wait = attrs.evolve(wait, returned_at=now, has_slow_writer=self.has_slow_writer or is_slow)
        if changes:
            wait = attrs.evolve(wait, changed_at=now)
        if len(wait.changes) > len(self.changes):
            wait = attrs.evolve(wait, progressed_at=now)
        return wait

    def with_writer(self, until: float) -> Wait:
        """Note that a writer is known to be running."""
        return attrs.evolve(self, writer_until=max(until, self.writer_until))


def publish_time(wait: Wait, delays: Delays) -> float:
    """The latest reading may be published if it began at this time or later."""
    last_removal = max(wait.missing_since.values(), default=-math.inf)
    started_at = wait.started_at
    if delays is not REMOVAL:
        # The time in which something was missing does not count, because the writer may not have begun its edits.
        started_at = max(started_at, wait.returned_at)
    time = min(
        max(wait.changed_at, last_removal) + delays.after_change,
        max(wait.progressed_at, last_removal) + delays.after_progress,
        started_at + delays.total,
    )
    if delays is REMOVAL:
        time = max(time, min(wait.writer_until, wait.started_at + MAX_WRITER_WAIT))
    return time


@attrs.define(eq=False)
class FileGate:
    """Applies ``publish_time`` to the readings of a single file."""

    delay: float = attrs.field(default=0.0, init=False)
    """Seconds until the reading that ``admits`` has refused should be repeated; 0 if there is none."""
    _wait: Wait | None = attrs.field(default=None, init=False)
    _version: Hashable = attrs.field(default=None, init=False, repr=False)

    def admits(
        self,
        version: Hashable,
        missing: Collection[Hashable],
        now: float,
        *,
        edit: Delays = EDIT,
        age: float = 0,
        is_growing: bool = False,
    ) -> bool:
        """Whether a reading may replace the published one.

        Args:
            version: Its content or its stamp.
            missing: The parts that only the published reading has.
            now: The time.
            edit: The delays if nothing is missing.
            age: Seconds since the file has changed, for a caller that does not read it regularly.
            is_growing: Whether a writer is adding the missing parts.
        """
        previous, self._version = self._version, version
        changes = ["file"] if version != previous else []
        changed_at = now - max(age, 0)
        wait = (self._wait or Wait(changed_at)).after_reading(changed_at, changes, missing)
        if is_growing:
            wait = wait.with_writer(now + REMOVAL.after_change)
        time = publish_time(wait, REMOVAL if missing else edit)
        if now < time:
            self._wait, self.delay = wait, time - now
            return False
        self.reset()
        return True

    def reset(self) -> None:
        """End the wait, because the file has the published content again, or cannot be read."""
        self._wait, self._version, self.delay = None, None, 0.0


def has_grown(before: bytes, after: bytes) -> bool:
    """Whether a writer has appended to a text."""
    return len(after) > len(before) and after.startswith(before)


def last_line(text: bytes) -> bytes:
    """The last line that is not empty. A file that is being written again does not have it yet."""
    text = text.rstrip(b" \t\r\n\0")
    return text[max(text.rfind(b"\n"), text.rfind(b"\r")) + 1 :]
