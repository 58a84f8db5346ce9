"""Standard output and standard error that never block, for logs, tracebacks and ``print`` in a user's filter.

The descriptors stay in blocking mode, because other programs share them.
"""

from __future__ import annotations

import io
import os
import select
import sys
import threading
from contextlib import suppress
from typing import Any, Final

from meshd import streams
from meshd.net.owners import report_lost_lines
from meshd.net.writes import WriteThread
from meshd.units import MIB

MAX_OUTPUT_BUFFER: Final = 1 * MIB
"""Bytes that wait for the reader of one stream, as in Docker's non-blocking log mode. Further lines are dropped."""
LAST_LINE_TIMEOUT: Final = 0.5
"""Seconds. On a busy machine, the thread may have to wait for a CPU."""


class Output(io.RawIOBase):
    """The bounded buffer of a descriptor."""

    def __init__(self, descriptor: int, name: str) -> None:
        self.name = name
        self._descriptor = descriptor
        self._thread = WriteThread()
        self._buffer = bytearray()
        self._lock = threading.RLock()

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._descriptor

    def close(self) -> None:
        self._thread.close()
        super().close()

    def isatty(self) -> bool:
        return os.isatty(self._descriptor)

    def write(self, buffer: Any, /) -> int:
        data = bytes(buffer)
        with self._lock:
            if len(self._buffer) + len(data) > MAX_OUTPUT_BUFFER:
                report_lost_lines(self.name, max(1, data.count(b"\n")))
                return len(data)
            self._buffer += data
        self._thread.submit("", self._drain)
        return len(data)

    def join(self, timeout: float) -> None:
        """Block until the buffer is written, at most for this time."""
        self._thread.join(timeout)

    def _drain(self) -> None:
        while piece := self._take():
            # A closed pipe or a full disk leaves no place for a message.
            with suppress(OSError):
                while piece:
                    piece = piece[streams.write_some(self._descriptor, piece) :]

    def _take(self) -> bytearray:
        """Whole lines. Up to ``PIPE_BUF``, the kernel does not mix them with those of other processes."""
        with self._lock:
            buffer = self._buffer
            size = buffer.rfind(b"\n", 0, select.PIPE_BUF) + 1 or buffer.find(b"\n") + 1 or len(buffer)
            piece = buffer[:size]
            del buffer[:size]
        return piece


def flush_log() -> None:
    """Wait a moment for the last lines of standard error, before an exit that skips ``atexit``."""
    if isinstance(output := getattr(sys.stderr, "buffer", None), Output):
        output.join(LAST_LINE_TIMEOUT)


def unblock_output() -> None:
    """Replace both streams for the rest of this process, and move other writes to threads. No fork may follow."""
    streams.limit_exit_wait()
    if sys.stderr is not sys.__stderr__:
        # This has already been done, or the process belongs to a test.
        return
    streams.wait_for_readers(LAST_LINE_TIMEOUT)
    WriteThread.enabled = True
    for name in ("stdout", "stderr"):
        if (stream := getattr(sys, name)) is not None:
            stream.flush()
            output = Output(stream.fileno(), name)
            setattr(sys, name, io.TextIOWrapper(output, stream.encoding, "backslashreplace", line_buffering=True))
