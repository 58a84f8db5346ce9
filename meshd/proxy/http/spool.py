"""Reads a request body of unknown length to its end, so that the server gets ``content-length``.

A small body stays in memory, and a larger one goes to a temporary file without a name. If the process has no room for
it, the rest is forwarded as it arrives, without a length.

Source: nginx's ``proxy_request_buffering``.
"""

from __future__ import annotations

import contextlib
import io
import os
import tempfile
from functools import partial
from pathlib import Path
from typing import Final

import trio

from meshd.disk.deadlines import DISKS
from meshd.errors import ConnectionLost
from meshd.net.http.abc import Body
from meshd.net.http.body import EMPTY_BODY
from meshd.net.http.headers import Headers
from meshd.net.writes import release_file, run_write
from meshd.proxy.http.request import ProxyExchange
from meshd.request.exchange import Exchange, SpoolSpace

PIECE_SIZE: Final = 256 * 1024
"""The bytes of one body that are in memory."""
MAX_THREADS: Final = 4
"""Uploads must not take the threads of other work."""
_LIMITER: Final = trio.lowlevel.RunVar[trio.CapacityLimiter]("threads for request bodies")


class SpooledBody:
    """The content of a file, then ``tail``, and then the rest of another body (``Body``)."""

    def __init__(self, space: SpoolSpace) -> None:
        self._rest: Body = EMPTY_BODY
        self._space = space
        self._file: io.FileIO | None = None
        self._position = 0
        self.size = 0
        """The bytes in the file."""
        self.tail = b""

    @property
    def ended(self) -> bool:
        return self._position == self.size and not self.tail and self._rest.ended

    @property
    def trailers(self) -> Headers | None:
        """A body with a length has no trailers."""
        return None

    async def write(self, data: bytes) -> bool:
        """Append to the file. Returns False if there is no room, or if the disk does not respond."""
        if len(data) > self._space.free:
            return False
        # Other bodies are written at the same time.
        self._space.free -= len(data)
        written = 0
        try:
            with contextlib.suppress(OSError):
                written = await run_write(partial(self._append, data), _limiter())
        finally:
            self._space.free += len(data) - written
        self.size += written
        return written == len(data)

    def _append(self, data: bytes) -> int:
        """Returns the length of the data, or 0 if the disk is full."""
        directory = Path(tempfile.tempdir or os.environ.get("TMPDIR") or "/tmp")  # noqa: S108 - ``gettempdir`` writes
        file = self._file = self._file or DISKS.change(directory, _open_file, undo=io.FileIO.close)
        written = DISKS.change(directory, lambda: os.pwrite(file.fileno(), data, self.size))
        return written if written == len(data) else 0

    def receive_nowait(self) -> bytes:
        if self._file is not None and self._position < self.size:
            data = b""
            # A closed file raises ValueError.
            with contextlib.suppress(OSError, ValueError):
                data = os.pread(self._file.fileno(), min(PIECE_SIZE, self.size - self._position), self._position)
            if not data:
                raise ConnectionLost("the temporary file with the request body cannot be read")
            self._position += len(data)
            return data
        data, self.tail = self.tail, b""
        return data or self._rest.receive_nowait()

    async def receive(self) -> bytes:
        if self._position == self.size and not self.tail:
            return await self._rest.receive()
        await trio.lowlevel.checkpoint()
        return self.receive_nowait()

    def follow_with(self, tail: bytes, rest: Body) -> Body:
        """The whole body, with the data that was not written."""
        self.tail, self._rest = tail, rest
        return self

    def close(self) -> None:
        """Delete the file."""
        self._space.free += self.size
        if self._file is not None:
            release_file(self._file.close)


def _limiter() -> trio.CapacityLimiter:
    limiter = _LIMITER.get(trio.CapacityLimiter(MAX_THREADS))
    _LIMITER.set(limiter)
    return limiter


def _open_file() -> io.FileIO:
    try:
        return tempfile.TemporaryFile(buffering=0)
    except OSError:
        # In a pod, only the home directory is writable.
        return tempfile.TemporaryFile(buffering=0, dir=os.environ.get("HOME"))


async def measure_body(exchange: Exchange, space: SpoolSpace) -> None:
    """Read the body, as ``Exchange.measure_body`` describes."""
    assert isinstance(exchange, ProxyExchange)
    body = exchange.request_body
    if await exchange.hold_body(PIECE_SIZE, part=True) is None:
        return
    if exchange.has_whole_body():
        exchange.request.length = len(body.unsent)
        return
    spooled = SpooledBody(space)
    body.call_at_close(spooled.close)
    try:
        while not body.source.ended and await spooled.write(body.unsent):
            body.replace(b"")
            await exchange.hold_body(PIECE_SIZE, part=True)
        if body.source.ended:
            exchange.request.length = spooled.size + len(body.unsent)
    finally:
        body.wrap(spooled.follow_with)
