"""Writes access log lines to files and standard output from a bounded buffer, without a delay for requests.

Lines are added to a list. One task writes them once a second, or immediately when there are 64 KiB. When the kernel
cannot accept data immediately, a thread writes it. Lines that the sink cannot accept in time are dropped and counted,
so a full disk or a slow reader never delays requests. Only the sink (``Sink``) uses the machine; tests use their own.
"""

from __future__ import annotations

import errno
import logging
import os
import stat
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Protocol

import attrs
import outcome
import trio

from meshd.errors import StartError
from meshd.net.owners import Contained, Owner, report_lost_lines, run_job, run_owned
from meshd.net.writes import WriteThread
from meshd.streams import write_nowait, write_some
from meshd.units import KIB

_LINE_FEED = 10


class Sink(Protocol):
    """A destination of log lines."""

    async def write(self, data: bytes) -> None:
        """Write all data.

        Raises:
            OSError: some data could not be written.
        """
        ...

    def reopen(self) -> None:
        """Open the path again before the next write, because the file may have been renamed (log rotation)."""
        ...

    def close(self) -> None:
        """No more data will be written."""
        ...


def open_sink(target: str) -> Sink:
    """A sink for a path, or for stdout (``-``).

    Raises:
        StartError: the file cannot be opened for appending.
    """
    if target == "-":
        return _Descriptor(1)
    sink = _File(target)
    try:
        sink.open()
    except OSError as error:
        if error.errno == errno.ENXIO and Path(target).is_fifo():
            # Its reader may start later.
            sink.reopen()
            return sink
        raise StartError(
            f"cannot write the access log {target}: {error.strerror}; use another path, - (standard output) or off"
        ) from error
    return sink


class _Descriptor:
    """A file descriptor that other programs may share.

    Data that a pipe can accept immediately is written directly, and the rest by a thread. A file cannot tell whether
    it would block, so it has a ``WriteThread``.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        # The number of written bytes of the current batch, and whether the last batch ended inside a line.
        self._sent_bytes = 0
        self._partial_line = False
        self._thread = WriteThread()
        # A stalled reader must not hold one of the threads that the resolver needs.
        self._limiter = trio.CapacityLimiter(1)

    async def _use_disk(self, function: Callable[..., None], *arguments: object) -> None:
        results: list[outcome.Outcome[None]] = []
        await self._thread.wait_idle()
        self._thread.submit("", lambda: results.append(outcome.capture(function, *arguments)))
        await self._thread.wait_idle()
        results.pop().unwrap()

    async def write(self, data: bytes) -> None:
        # A cancelled write may still run.
        await self._thread.wait_idle()
        if self._partial_line:
            data = b"\n" + data
        self._sent_bytes = 0
        try:
            if stat.S_ISREG(os.fstat(self._descriptor).st_mode):
                await self._use_disk(self._write_blocking, data)
            else:
                self._write_without_waiting(memoryview(data))
            if self._sent_bytes < len(data):
                await trio.to_thread.run_sync(self._write_blocking, data, abandon_on_cancel=True, limiter=self._limiter)
        finally:
            if self._sent_bytes:
                self._partial_line = self._sent_bytes < len(data) and data[self._sent_bytes - 1] != _LINE_FEED

    def _write_without_waiting(self, data: memoryview) -> None:
        """Write as much as possible without waiting, if the kernel supports this."""
        while self._sent_bytes < len(data) and (size := write_nowait(self._descriptor, data[self._sent_bytes :])):
            self._sent_bytes += size

    def _write_blocking(self, data: bytes) -> None:
        """Write all data in a thread, and wait as long as necessary."""
        view = memoryview(data)
        while self._sent_bytes < len(data):
            self._sent_bytes += write_some(self._descriptor, view[self._sent_bytes :])

    def reopen(self) -> None:
        pass

    def close(self) -> None:
        self._thread.close()


@attrs.frozen(eq=False)
class SharedSink:
    """One program's use of a sink that the process owns. The programs write in turn, so that no lines are mixed."""

    _sink: Sink
    _prefix: bytes = b""
    _turn: trio.Lock = attrs.field(factory=trio.Lock)

    def with_prefix(self, prefix: str) -> SharedSink:
        """The same sink for a program whose lines begin with this text."""
        return SharedSink(self._sink, prefix.encode(), self._turn)

    async def write(self, data: bytes) -> None:
        lines = data.removesuffix(b"\n").replace(b"\n", b"\n" + self._prefix)
        async with self._turn:
            await self._sink.write(self._prefix + lines + b"\n")

    def reopen(self) -> None:
        pass

    def close(self) -> None:
        pass


class _File(_Descriptor):
    """A log file that is opened for appending, and opened again after a rotation."""

    # Opening a pipe without a reader would block, so it is an error.
    _FLAGS = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC | os.O_NONBLOCK

    def __init__(self, path: str) -> None:
        super().__init__(-1)
        self._path = path
        self._rotated = False

    def open(self) -> None:
        # The new file is opened before the old one is closed. If that fails, the old file stays in use.
        fresh = os.open(self._path, self._FLAGS, 0o640)
        self._close_descriptor()
        self._descriptor, self._rotated, self._partial_line = fresh, False, False

    async def write(self, data: bytes) -> None:
        if not self._is_current_file():
            await self._use_disk(self.open)
        await super().write(data)

    def _is_current_file(self) -> bool:
        return not self._rotated

    def reopen(self) -> None:
        self._rotated = True

    def close(self) -> None:
        self._thread.submit("close", self._close_descriptor)
        super().close()

    def _close_descriptor(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


class _NamedFile(_File):
    """A file for a path in a resource. It is opened for its first line, and again when the path has another file."""

    def _is_current_file(self) -> bool:
        try:
            return os.path.samestat(Path(self._path).stat(), os.fstat(self._descriptor))
        except OSError:
            return False


_log = logging.getLogger(__name__)

FLUSH_BYTES = 64 * KIB
"""Buffered bytes at which lines are written immediately, as in Envoy."""
FLUSH_INTERVAL = 1.0
RENDER_BATCH = 32
"""Number of lines that are rendered together. Each line then costs 6 instead of 12 microseconds (measured), because the
necessary code and data stay in the processor's caches. Larger batches save no more, and would delay requests."""
MAX_PENDING_LINES = 16 * RENDER_BATCH
"""Number of waiting lines at which they are rendered immediately, even without a free moment."""
BUFFER_LIMIT = 4096 * KIB
"""Maximum bytes in the buffer: about ten thousand lines in Istio's format. Further lines are dropped."""
MAX_FILES = 16
"""Maximum number of files besides the proxy's own log. Each may have a buffer of ``BUFFER_LIMIT``."""


@attrs.frozen
class LogStatistics:
    """The number of buffered, written and dropped lines."""

    buffered: int
    written: int
    dropped: int


class LogWriter:
    """The buffer of a sink. ``run`` belongs in the nursery of the process.

    The creator must call ``flush`` at the end.

    Args:
        sink: The destination of the lines.
        flush_interval: Maximum seconds that a line waits.
        error_sink: Takes the place of ``/dev/stderr``.
    """

    def __init__(self, sink: Sink, *, flush_interval: float = FLUSH_INTERVAL, error_sink: Sink | None = None) -> None:
        self._sink = sink
        self._error_sink = error_sink
        self._flush_interval = flush_interval
        self.catch_up: Callable[[], None] = lambda: None
        """Called before the buffer is written or counted, because it may add more lines (``telemetry/observers.py``)."""
        self._lines: list[bytes] = []
        self._pending: list[tuple[Callable[..., bytes], tuple[object, ...]]] = []
        self._size = 0
        self._not_empty = trio.Event()
        self._flush_due = trio.Event()
        self._render_due = trio.Event()
        self._written = 0
        self._dropped = 0
        self._failing = False
        self._writing = trio.Lock()
        # The writers of other files by path, and the nursery of their tasks.
        self._files: dict[str, LogWriter] = {}
        self._nursery: trio.Nursery | None = None
        self._ended = trio.CancelScope()

    def for_file(self, path: str) -> LogWriter:
        """The writer for another file. Each path has a single one; ``close_file`` ends it.

        It runs, is flushed and is closed together with this one. The file is opened for its first line, and opened
        again after a rotation. If there are too many files, this writer is returned instead.
        """
        if path in self._files:
            return self._files[path]
        if len(self._files) >= MAX_FILES:
            _log.warning(
                "too many access log files: the lines for this path are written to the proxy's own access log",
                extra={"path": path},
            )
            return self
        sink = (self._error_sink or _Descriptor(2)) if path == "/dev/stderr" else _NamedFile(path)
        writer = self._files[path] = LogWriter(sink, flush_interval=self._flush_interval)
        if self._nursery is not None:
            self._nursery.start_soon(writer.run)
        return writer

    def close_file(self, path: str) -> None:
        """This file gets no more lines. The existing ones are written."""
        file = self._files.pop(path, None)
        if file is None:
            return
        if self._nursery is None:
            file.close()
        else:
            self._nursery.start_soon(run_owned, Contained(Owner.RESOURCE, "an access log"), file.end)

    async def end(self) -> None:
        """Write the buffer and stop.

        Cancellation: as ``flush``; the sink is closed in every case.
        """
        try:
            await self.flush()
        finally:
            self._ended.cancel()
            self.close()

    def expect(self) -> None:
        """``catch_up`` will add lines, so it must be called soon."""
        self._not_empty.set()

    def append_later(self, render: Callable[..., bytes], *arguments: object) -> None:
        """Add a line that ``render(*arguments)`` returns. It is rendered soon, together with others."""
        pending = self._pending
        if not pending:
            self._not_empty.set()
        pending.append((render, arguments))
        # Not rendered here, because the last response may not have been sent yet (``net/poller.py``).
        if len(pending) == RENDER_BATCH:
            self._render_due.set()
        elif len(pending) >= MAX_PENDING_LINES:
            self._render()

    def _render(self) -> None:
        pending, self._pending = self._pending, []
        if self._render_due.is_set():
            self._render_due = trio.Event()
        try:
            lines = [render(*arguments) for render, arguments in pending]
        except Exception:  # noqa: BLE001 - a bug loses only one line: the others are rendered again, one by one
            lines = [line for each in pending if (line := self._render_line(*each))]
        self.extend(lines)

    def _render_line(self, render: Callable[..., bytes], arguments: tuple[object, ...]) -> bytes:
        """Render a line; b"" when this fails."""
        with Contained(Owner.JOB, "a line of the access log"):
            return render(*arguments)
        self._dropped += 1
        return b""

    def extend(self, lines: Sequence[bytes]) -> None:
        """Add as many of these lines as fit into the buffer."""
        size = sum(map(len, lines))
        if self._size + size > BUFFER_LIMIT:
            for line in lines:
                self.append(line)
        elif lines:
            self._buffer(lines, size)

    def append(self, line: bytes) -> None:
        """Add a line (with its line feed), or drop it when the buffer is full."""
        if self._size >= BUFFER_LIMIT:
            self._drop((line,))
            return
        self._buffer((line,), len(line))

    def _drop(self, lines: Sequence[bytes]) -> None:
        # A worker sends many lines as one entry.
        count = sum(line.count(b"\n") or 1 for line in lines)
        self._dropped += count
        report_lost_lines("access", count)

    def _buffer(self, lines: Sequence[bytes], size: int) -> None:
        if not self._lines:
            self._not_empty.set()
        self._lines += lines
        self._size += size
        if self._size >= FLUSH_BYTES:
            self._flush_due.set()

    async def run(self) -> None:
        """Write lines until cancelled or ended. Sleeps while there are none."""
        with self._ended:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                for each in self._files.values():
                    nursery.start_soon(each.run)
                nursery.start_soon(run_job, self._keep_rendering)
                try:
                    await run_job(self._keep_flushing)
                finally:
                    self._nursery = None

    async def _keep_rendering(self) -> None:
        while True:
            await self._render_due.wait()
            self._render()

    async def _keep_flushing(self) -> None:
        while True:
            await self._not_empty.wait()
            with trio.move_on_after(self._flush_interval):
                await self._flush_due.wait()
            await self._flush_own()

    async def flush(self) -> None:
        """Write the buffer.

        Cancellation: it is unknown whether lines that were passed to the sink have been written.
        """
        self.catch_up()
        # A stalled file must not delay the others.
        async with trio.open_nursery() as flush_nursery:
            for each in self._files.values():
                flush_nursery.start_soon(each.flush)
            await self._flush_own()

    async def _flush_own(self) -> None:
        async with self._writing:
            self.catch_up()
            self._render()
            lines, self._lines, self._size = self._lines, [], 0
            if self._not_empty.is_set():
                self._not_empty, self._flush_due = trio.Event(), trio.Event()
            if not lines:
                return
            try:
                await self._sink.write(b"".join(lines))
            except OSError as error:
                self._drop(lines)
                if not self._failing:
                    _log.warning("the access log cannot be written", extra={"reason": error.strerror or str(error)})
                self._failing = True
            else:
                self._written += len(lines)
                self._failing = False

    def reopen(self) -> None:
        """Open the file again after a rotation."""
        self._sink.reopen()

    def close(self) -> None:
        """Close the sink, after the last ``flush``."""
        for each in self._files.values():
            each.close()
        self._sink.close()

    def statistics(self) -> LogStatistics:
        """The counts so far."""
        self.catch_up()
        return LogStatistics(len(self._lines) + len(self._pending), self._written, self._dropped)
