"""Reads files again after a change: lists, passwords, certificates, revocation lists, filters and mesh settings.

A file has changed if its stamp has. No system call tells that its writer has finished, and the first half of a file is
often valid. So the new content is returned only after the file has been quiet for some time. The file's format decides
only what kind of change it is.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Final, Generic, TypeVar

import attrs

T = TypeVar("T")
_Stamp = tuple[int, ...]
"""The change time, modification time, size and inode of a file; () if it cannot be found."""


@attrs.frozen
class Change:
    """A kind of change. It waits for ``quiet_time`` seconds without a write, but at most ``max_wait`` seconds."""

    quiet_time: float
    max_wait: float


COMPLETE: Final = Change(quiet_time=0, max_wait=0)
"""The content shows that its writer has finished."""
EDIT: Final = Change(quiet_time=0.1, max_wait=0.4)
REMOVAL: Final = Change(quiet_time=3, max_wait=10)
DOWNLOAD: Final = Change(quiet_time=3, max_wait=60)
"""A removal in a file that is growing again."""


@attrs.define(eq=False)
class Reloader(Generic[T]):
    """Follows a file, or several that belong together."""

    paths: tuple[str, ...]
    classify: Callable[[T, T], Change]
    """Compares the active content with a new one."""
    uses_file_times: bool = attrs.field(default=False, kw_only=True)
    """For a caller that does not poll regularly: the wait begins at the files' change time, on the wall clock."""
    active: T | None = attrs.field(default=None, init=False, repr=False)
    """The content in force, which the caller sets once it has proved valid. Without one, nothing waits."""
    delay: float = attrs.field(default=0.0, init=False)
    """Seconds until the change that ``poll`` has held back is due; 0 if there is none."""
    _loaded_stamps: tuple[_Stamp, ...] | None = attrs.field(default=None, init=False)
    _waiting_stamps: tuple[_Stamp, ...] | None = attrs.field(default=None, init=False)
    _first_change: float = attrs.field(default=0.0, init=False)
    _last_change: float = attrs.field(default=0.0, init=False)
    _is_unreadable: bool = attrs.field(default=False, init=False)

    def has_changed(self) -> bool:
        """Whether ``poll`` may have a new result."""
        return self._read_stamps() != self._loaded_stamps

    def has_changed_between(self, start_ns: int, end_ns: int) -> bool:
        """Whether the last change of a file was in this period of the wall clock."""
        return any(stamp and start_ns <= stamp[0] <= end_ns for stamp in self._read_stamps())

    def invalidate(self) -> None:
        """Let the present files count as changed."""
        self._loaded_stamps = None

    def poll(self, now: float, read: Callable[[], T]) -> T | None:
        """Return the result of ``read`` once for each finished change, and None otherwise.

        Raises:
            OSError: from ``read``, in each call until the files are readable.
            Exception: any other error of ``read``, once for each change.
        """
        stamps = self._read_stamps()
        waiting_stamps = self._waiting_stamps
        self._waiting_stamps, self.delay = None, 0.0
        if stamps == self._loaded_stamps and not self._is_unreadable:
            return None
        self._loaded_stamps, self._is_unreadable = stamps, False
        try:
            content = read()
        except OSError:
            self._is_unreadable = True
            if all(stamps):
                # The end of a read error changes no stamp, unlike the return of a missing file.
                self.invalidate()
            raise
        if self.active is None:
            return content

        # A writer may have truncated a file just before it was read.
        stamps = self._read_stamps()
        if stamps != waiting_stamps:
            self._last_change = self._change_time(stamps, now)
        if waiting_stamps is None:
            self._first_change = self._last_change
        change = self.classify(self.active, content)
        due = min(self._last_change + change.quiet_time, self._first_change + change.max_wait)
        if now >= due:
            return content
        self._waiting_stamps, self.delay = stamps, due - now
        self.invalidate()
        return None

    def _read_stamps(self) -> tuple[_Stamp, ...]:
        return tuple(map(_read_stamp, self.paths))

    def _change_time(self, stamps: tuple[_Stamp, ...], now: float) -> float:
        if not self.uses_file_times or not all(stamps):
            return now
        return min(now, max(stamp[0] for stamp in stamps) / 1e9)


def _read_stamp(path: str) -> _Stamp:
    try:
        status = os.stat(path)  # noqa: PTH116 - each TLS handshake calls this, and ``Path`` is slower than the call
    except OSError:
        return ()
    # A copy can keep the modification time of its original, but no program can set the change time.
    return status.st_ctime_ns, status.st_mtime_ns, status.st_size, status.st_ino


def classify_pem(active: str, new: str) -> Change:
    """A file that ends after one of its CAs or revocation lists is valid, but its writer may add the others."""
    if new.count("-----END ") < active.count("-----END "):
        return REMOVAL
    return COMPLETE


def last_line(text: bytes) -> bytes:
    """The last line that is not empty. A file that is being written again does not have it yet."""
    text = text.rstrip(b" \t\r\n\0")
    return text[max(text.rfind(b"\n"), text.rfind(b"\r")) + 1 :]
