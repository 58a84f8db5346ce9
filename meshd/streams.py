"""Standard output and standard error of a command. Their readers decide neither its work nor its exit code.

A write raises no error, and does not wait for the reader. What the reader cannot take yet is kept in a backlog, which a
thread writes. ``finish_output`` delivers the rest at the exit. Servers replace these streams (``app/process/output.py``).

The descriptors keep their blocking mode, because other programs share them.
"""

from __future__ import annotations

import errno
import io
import os
import select
import stat
import sys
import threading
from typing import Any, Final, TextIO

from meshd.units import KIB, MIB, SECONDS

MAX_BACKLOG: Final = 16 * MIB
"""Bytes that wait for one reader, about 200,000 lines. Beyond them, a write waits."""
PIECE_SIZE: Final = 64 * KIB
"""The capacity of a pipe on Linux."""
STOP_TIMEOUT: Final = 1 * SECONDS
"""How long a command that was told to stop waits for one reader."""

_RWF_NOWAIT: Final = getattr(os, "RWF_NOWAIT", 0)
"""Linux's flag for a single write that never waits."""
_UNSUPPORTED: Final = frozenset({errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS, errno.ESPIPE, errno.EPERM})
"""Errors of kernels that do not support the flag: for terminals, named pipes, and all pipes before Linux 6.4."""
_READER_ERRNOS: Final = frozenset({errno.EPIPE, errno.ECONNRESET, errno.ENOTCONN, errno.EIO})
"""Errors of a pipe, socket or terminal whose reader has left."""


def write_nowait(descriptor: int, data: bytes | memoryview) -> int:
    """Write what is possible without waiting, and return its size. That is 0 if the kernel cannot tell."""
    try:
        return os.pwritev(descriptor, (data,), -1, _RWF_NOWAIT) if _RWF_NOWAIT else 0
    except OSError as error:
        if isinstance(error, BlockingIOError) or error.errno in _UNSUPPORTED:
            return 0
        raise


def write_some(descriptor: int, data: bytes | bytearray | memoryview) -> int:
    """Write at least one byte, and return the size. This also waits if another program has set non-blocking mode."""
    while True:
        try:
            return os.write(descriptor, data)
        except BlockingIOError:
            _poll(descriptor, timeout=None)


def _poll(descriptor: int, timeout: int | None) -> int:
    poll = select.poll()
    # macOS reports nothing about a descriptor without a requested event.
    poll.register(descriptor, select.POLLOUT)
    return sum(events for _, events in poll.poll(timeout))


class Destination:
    """A pipe, socket, terminal or file, with its backlog."""

    def __init__(self, descriptor: int) -> None:
        mode = os.fstat(descriptor).st_mode
        self.error: OSError | None = None
        """Why output was lost. Nothing more is written then."""
        self.has_reader = stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode) or os.isatty(descriptor)
        self._is_file = stat.S_ISREG(mode)
        self._descriptor = descriptor
        self.clear()

    def clear(self) -> None:
        """Begin without a backlog. After a fork, the parent writes it."""
        self._backlog = bytearray()
        # Its lock is reentrant, because a signal handler may print.
        self._changed = threading.Condition()

    @property
    def is_full(self) -> bool:
        """Whether a write would wait."""
        return len(self._backlog) >= MAX_BACKLOG

    @property
    def has_failed(self) -> bool:
        """Whether output was lost for another reason than a reader that has left, such as a full disk."""
        return self.error is not None and (self._is_file or self.error.errno not in _READER_ERRNOS)

    def is_closed(self) -> bool:
        """Whether further output would be lost."""
        if self.error is not None:
            return True
        return self.has_reader and bool(_poll(self._descriptor, timeout=0) & (select.POLLERR | select.POLLHUP))

    def write(self, data: bytes | memoryview) -> None:
        """Write the data, or add it to the backlog."""
        rest = memoryview(data)
        with self._changed:
            self._changed.wait_for(lambda: not self.is_full)
            if self._backlog:
                self._backlog += rest
                return
            write = write_nowait if self.has_reader else write_some
            try:
                while rest and self.error is None and (size := write(self._descriptor, rest)):
                    rest = rest[size:]
            except OSError as error:
                self.error = error
            if not rest or self.error is not None:
                return
            self._backlog += rest
        try:
            threading.Thread(target=self._drain, name="output", daemon=True).start()
        except RuntimeError:
            # At the limit for threads, a write that may block is better than none.
            self._drain()

    def wait(self, timeout: float | None) -> None:
        """Block until the backlog is empty, at most for this time."""
        with self._changed:
            self._changed.wait_for(lambda: not self._backlog, timeout)

    def _drain(self) -> None:
        is_empty = False
        while not is_empty:
            try:
                size = write_some(self._descriptor, self._backlog[:PIECE_SIZE])
            except OSError as error:
                self.error = error
            with self._changed:
                del self._backlog[: None if self.error else size]
                is_empty = not self._backlog
                self._changed.notify_all()


class Stream(io.RawIOBase):
    """The bytes of a standard stream."""

    def __init__(self, descriptor: int, name: str, destination: Destination) -> None:
        self.name = name
        self._descriptor = descriptor
        self._destination = destination

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._descriptor

    def isatty(self) -> bool:
        return os.isatty(self._descriptor)

    def write(self, buffer: Any, /) -> int:
        self._destination.write(buffer)
        return len(buffer)


_DESTINATIONS: Final[dict[str, Destination]] = {}
"""By the name of the stream. It is empty if this process is not a command."""
_EXIT_TIMEOUTS: Final[set[float]] = set()


def prepare_output() -> None:
    """Replace both streams for the rest of this process."""
    for name in ("stdout", "stderr"):
        original = getattr(sys, name)
        # After ``>&-``, the next opened file would otherwise get the descriptor of the stream.
        descriptor = os.open(os.devnull, os.O_WRONLY) if original is None else original.fileno()
        destination = Destination(descriptor)
        if original is None:
            destination.error = BrokenPipeError(errno.EPIPE, os.strerror(errno.EPIPE))
        elif name == "stderr" and destination.has_reader and os.path.sameopenfile(descriptor, sys.stdout.fileno()):
            # One backlog keeps the order of both streams.
            destination = _DESTINATIONS["stdout"]
        _DESTINATIONS[name] = destination
        os.register_at_fork(after_in_child=destination.clear)
        stream = io.TextIOWrapper(
            Stream(descriptor, f"<{name}>", destination),
            getattr(original, "encoding", "utf-8"),
            "backslashreplace",
            line_buffering=getattr(original, "line_buffering", False),
            write_through=getattr(original, "write_through", False),
        )
        setattr(sys, name, stream)
        if original is getattr(sys, f"__{name}__"):
            setattr(sys, f"__{name}__", stream)


def wait_for_readers(timeout: float | None = None) -> None:
    """Deliver all output so far. Call this before a prompt, and before another program takes over the terminal."""
    for name in _DESTINATIONS:
        getattr(sys, name).flush()
    for destination in set(_DESTINATIONS.values()):
        destination.wait(timeout)


def limit_exit_wait(timeout: float = STOP_TIMEOUT) -> None:
    """This process was told to stop, or is a server. A stalled reader must not keep it from ending."""
    _EXIT_TIMEOUTS.add(timeout)


def finish_output() -> OSError | None:
    """Deliver the rest before the exit. Return the error of a destination that has failed."""
    if _EXIT_TIMEOUTS:
        wait_for_readers(min(_EXIT_TIMEOUTS))
        return None
    wait_for_readers()
    return next((each.error for each in _DESTINATIONS.values() if each.has_failed), None)


def is_closed() -> bool:
    """Whether further standard output would be lost. A command whose only work is its output then ends."""
    return "stdout" in _DESTINATIONS and _DESTINATIONS["stdout"].is_closed()


def is_full(stream: TextIO) -> bool:
    """Whether a write to a standard stream would wait. Code that passes on the output of other programs then drops it."""
    return any(stream is getattr(sys, name) and each.is_full for name, each in _DESTINATIONS.items())
