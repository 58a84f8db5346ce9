"""Copies a request body for mirrors while it is sent to the endpoint.

The upload to the real server reads at its own speed, and each copy receives the same data. A copy that is too slow is
dropped; the upload never waits for it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

import attrs
import trio

from meshd.net.http.abc import Body
from meshd.net.http.headers import Headers
from meshd.proxy.http.body import RequestBody


@attrs.define(eq=False)
class MirrorBuffer:
    """The bytes that all copies of one mirror have in memory, and their limit."""

    max_size: int
    held: int = 0

    def take(self, size: int) -> bool:
        """Reserve bytes. False when the limit would be exceeded."""
        if self.held + size > self.max_size:
            return False
        self.held += size
        return True


class CopiedBody:
    """The data of one copy that was read but not sent yet (``Body``). Its owner ends it with ``forget``."""

    __slots__ = (
        "_buffer",
        "_changed",
        "_held",
        "_is_complete",
        "_max_size",
        "_pieces",
        "ended",
        "lost",
        "on_end",
        "on_loss",
        "trailers",
    )

    def __init__(self, source: Body, buffer: MirrorBuffer, max_size: int) -> None:
        """``source`` may have ended, except for its trailers; ``max_size`` is the limit of bytes for this copy."""
        self._buffer = buffer
        self._max_size = max_size
        self.on_end: Callable[[], None] | None = None
        """Called when the body is complete."""
        self.on_loss: Callable[[], None] | None = None
        """Called when the copy can no longer be complete. Its reader then waits until it is cancelled, because a part of
        a body must never look like the whole."""
        self._pieces: list[bytes] = []
        self._held = 0
        self._is_complete = self.ended = source.ended
        self.lost = False
        """Whether a part of the data is missing."""
        self.trailers: Headers | None = source.trailers
        self._changed = trio.Event()

    def add(self, data: bytes, source: Body) -> None:
        """Add a piece that was read. The state of the body is that after this piece."""
        if self._is_complete or self.lost:
            return
        if self._held + len(data) > self._max_size or not self._buffer.take(len(data)):
            self.lose()
            return
        if data:
            self._pieces.append(data)
            self._held += len(data)
        self._is_complete = source.ended
        self.trailers = source.trailers
        self._changed.set()
        if self._is_complete and self.on_end is not None:
            self.on_end()

    def lose(self) -> None:
        """No more data will arrive. This has no effect when the body is complete."""
        if self._is_complete or self.lost:
            return
        self.lost = True
        if self.on_loss is not None:
            self.on_loss()
        self.forget()

    def forget(self) -> None:
        """The reader has finished: accept no more data, and release the memory."""
        self._is_complete = True
        self._buffer.held -= self._held
        self._held = 0
        self._pieces.clear()
        self.on_end = self.on_loss = None

    async def receive(self) -> bytes:
        while self.lost or not (self._pieces or self._is_complete):
            self._changed = trio.Event()
            await self._changed.wait()
        return self.receive_nowait()

    def receive_nowait(self) -> bytes:
        if self.lost:
            return b""
        data = b"".join(self._pieces)
        self._pieces.clear()
        self._buffer.held -= self._held
        self._held = 0
        self.ended = self._is_complete
        return data


def copy_body(body: RequestBody, buffers: Sequence[MirrorBuffer], max_size: int) -> list[CopiedBody]:
    """For each buffer, a copy of the data that follows ``body.unsent``. It is lost if the request ends before its body."""
    copies = [CopiedBody(body.source, buffer, max_size) for buffer in buffers]
    body.watch(partial(_add_to_copies, copies, body.source))
    for copy in copies:
        body.call_at_close(copy.lose)
    return copies


def _add_to_copies(copies: Sequence[CopiedBody], body: Body, data: bytes) -> bytes:
    for copy in copies:
        copy.add(data, body)
    return data
