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

from meshd.errors import MeshdError, describe_os_error
from meshd.units import KIB, MIB, SECONDS

MAX_BACKLOG: Final = 16 * MIB
"""Bytes that wait for one reader, about 200,000 lines. Beyond them, a write waits."""
PIECE_SIZE: Final = 64 * KIB
"""The capacity of a pipe on Linux."""
BRIEF_WAIT: Final = 1 * SECONDS
"""How long a command waits for one reader if it has to go on, or was told to stop."""

_RWF_NOWAIT: Final = getattr(os, "RWF_NOWAIT", 0)
"""Linux's flag for a single write that never waits."""
_UNSUPPORTED: Final = frozenset({errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS, errno.ESPIPE, errno.EPERM})
"""Errors of kernels that do not support the flag: for terminals, named pipes, and all pipes before Linux 6.4."""
_READER_ERRNOS: Final = frozenset({errno.EPIPE, errno.ECONNRESET, errno.ENOTCONN, errno.EIO})
"""Errors of a pipe, socket or terminal whose reader has left."""
_CLOSED: Final = BrokenPipeError(errno.EPIPE, os.strerror(errno.EPIPE))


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


def has_hung_up(descriptor: int) -> bool:
    """Whether the other end of a pipe, socket or terminal is closed."""
    return bool(_poll(descriptor, timeout=0) & (select.POLLERR | select.POLLHUP))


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
        # It is reentrant, because a signal handler may print.
        self._lock = threading.RLock()
        self._changed = threading.Condition(self._lock)

    @property
    def is_full(self) -> bool:
        """Whether a write would wait."""
        return len(self._backlog) >= MAX_BACKLOG

    @property
    def has_failed(self) -> bool:
        """Whether output was lost for another reason than a reader that has left, such as a full disk."""
        if self.error is None or self.error is _CLOSED:
            return False
        return self._is_file or self.error.errno not in _READER_ERRNOS

    def is_closed(self) -> bool:
        """Whether further output would be lost."""
        if self.error is not None:
            return True
        return self.has_reader and has_hung_up(self._descriptor)

    def write(self, data: bytes | memoryview) -> None:
        """Write the data, or add it to the backlog."""
        rest = memoryview(data)
        with self._lock:
            if self._backlog and not self._wait_for_room():
                return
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

    def _wait_for_room(self) -> bool:
        """A server, or a process that was told to stop, does not wait."""
        try:
            return self._changed.wait_for(lambda: not self.is_full, 0 if _EXIT_TIMEOUTS else None)
        except KeyboardInterrupt:
            limit_exit_wait()
            raise

    def wait(self, timeout: float | None) -> None:
        """Block until the backlog is empty, at most for this time."""
        with self._lock:
            self._changed.wait_for(lambda: not self._backlog, timeout)

    def _drain(self) -> None:
        is_empty = False
        while not is_empty:
            try:
                size = write_some(self._descriptor, self._backlog[:PIECE_SIZE])
            except OSError as error:
                self.error = error
            with self._lock:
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
"""The arguments of ``limit_exit_wait``. The shortest one applies."""


def prepare_output() -> None:
    """Replace both streams for the rest of this process."""
    for name in ("stdout", "stderr"):
        original = getattr(sys, name)
        # After ``>&-``, the next opened file would otherwise get the descriptor of the stream.
        descriptor = os.open(os.devnull, os.O_WRONLY) if original is None else original.fileno()
        destination = Destination(descriptor)
        if original is None:
            destination.error = _CLOSED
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


def wait_for_readers(timeout: float | None = BRIEF_WAIT) -> None:
    """Deliver the output so far. Call this before a password prompt, an editor or ``exec``, which bypass the backlog."""
    for name in _DESTINATIONS:
        getattr(sys, name).flush()
    for destination in set(_DESTINATIONS.values()):
        destination.wait(timeout)


def limit_exit_wait(timeout: float = BRIEF_WAIT) -> None:
    """This process was told to stop, or is a server. It drops output instead of waiting for a stalled reader."""
    _EXIT_TIMEOUTS.add(timeout)


def finish_output() -> OSError | None:
    """Deliver the rest before the exit. Return the error of a destination that has failed."""
    if _EXIT_TIMEOUTS:
        wait_for_readers(min(_EXIT_TIMEOUTS))
        return None
    wait_for_readers(None)
    return next((each.error for each in _DESTINATIONS.values() if each.has_failed), None)


def is_closed() -> bool:
    """Whether further standard output would be lost. A command whose only work is its output then ends."""
    return "stdout" in _DESTINATIONS and _DESTINATIONS["stdout"].is_closed()


def require_delivery(consequence: str) -> None:
    """Wait until standard output has taken everything. For a secret that is shown once, and for a backup.

    Raises:
        MeshdError: some of it was lost.
    """
    sys.stdout.flush()
    if (destination := destination_of(sys.stdout)) is None:
        return
    destination.wait(None)
    if destination.error is not None:
        reason = describe_os_error(destination.error) if destination.has_failed else "it is closed"
        # This message replaces that of ``finish_output``.
        destination.error = _CLOSED
        raise MeshdError(f"standard output cannot be written ({reason}), so {consequence}")


def destination_of(stream: TextIO) -> Destination | None:
    """The destination of a standard stream of a command."""
    return next((each for name, each in _DESTINATIONS.items() if stream is getattr(sys, name)), None)


def is_full(stream: TextIO) -> bool:
    """Whether a write would wait. A command that must not wait then drops its output."""
    destination = destination_of(stream)
    return destination is not None and destination.is_full
