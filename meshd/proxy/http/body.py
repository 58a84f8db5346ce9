"""The owner of a request body in the proxy. Filters, mirrors, the spool and the attempts change a body only here.

A body consists of the bytes that the current attempt has taken, then ``unsent``, and then the rest of ``source``.

========  ==============================================================================  ==========================
state     meaning                                                                         follows
========  ==============================================================================  ==========================
WHOLE     ``unsent`` is everything, without trailers. It stays there for every attempt     the start, ``settle``
ARRIVING  no attempt has the body, so filters can hold or change it                       ``open``, ``rewind``
KEPT      an attempt sends it, and the sent bytes are kept for another attempt            ``start_sender``
STREAMED  the beginning is no longer kept, so no other attempt is possible                ``add``, ``commit``
FAILED    reading has failed, so no attempt may send an end                               ``fail``
CLOSED    the exchange has ended                                                          ``close``
========  ==============================================================================  ==========================

No method waits, so nothing can happen between a decision and its effect. ``upload.py`` has the tasks.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import Final

import trio

from meshd.net.http.abc import Body
from meshd.net.http.body import EMPTY_BODY
from meshd.net.http.headers import Headers
from meshd.units import KIB, MIB

MAX_WRITE_SIZE: Final = 1 * MIB
PIECE_SIZE: Final = 64 * KIB
"""Framing and TLS copy what they get, so a held body above ``MAX_WRITE_SIZE`` is sent in pieces of this size."""


class BodyState(Enum):
    """See the table above."""

    WHOLE = auto()
    ARRIVING = auto()
    KEPT = auto()
    STREAMED = auto()
    FAILED = auto()
    CLOSED = auto()


# Every request compares the state, and a global name is faster than a member of the class.
WHOLE: Final = BodyState.WHOLE
ARRIVING: Final = BodyState.ARRIVING
KEPT: Final = BodyState.KEPT
STREAMED: Final = BodyState.STREAMED
FAILED: Final = BodyState.FAILED


class WrappedBody:
    """Reads another ``Body`` and calls ``pass_on`` for each piece."""

    __slots__ = ("_body", "_pass_on")

    def __init__(self, body: Body, pass_on: Callable[[bytes], bytes]) -> None:
        self._body = body
        self._pass_on = pass_on

    @property
    def ended(self) -> bool:
        return self._body.ended

    @property
    def trailers(self) -> Headers | None:
        return self._body.trailers

    async def receive(self) -> bytes:
        return self._pass_on(await self._body.receive())

    def receive_nowait(self) -> bytes:
        return self._pass_on(self._body.receive_nowait())


class Sender:
    """The task that sends a body for one attempt."""

    __slots__ = ("confirmed", "ended", "held", "kept", "max_kept_size", "scope", "size")

    def __init__(self, max_kept_size: int) -> None:
        self.max_kept_size = max_kept_size
        self.held = b""
        """A beginning that is too long to be copied to ``kept``. The sender takes it in pieces, before ``unsent``."""
        self.kept = bytearray()
        self.size = 0
        """The bytes that it has taken."""
        self.scope = trio.CancelScope()
        self.ended = trio.Event()
        self.confirmed: trio.Event | None = None
        """Exists until the server's sidecar has reached its application. So long, it pauses at the limit and keeps all."""

    def confirm(self) -> None:
        """Continue beyond the limit."""
        if self.confirmed is not None:
            self.confirmed.set()
            self.confirmed = None


class RequestBody:
    """The body of one request, for all its attempts. Created with the exchange, whose owner calls ``close``."""

    __slots__ = ("_cleanups", "error", "nursery", "reader", "sender", "source", "state", "unsent")

    def __init__(self) -> None:
        self.state: BodyState = WHOLE
        self.unsent = b""
        self.source: Body = EMPTY_BODY
        self.nursery: trio.Nursery | None = None
        """Runs the senders."""
        self.sender: Sender | None = None
        """The sender of the current attempt."""
        self.reader: Sender | None = None
        """The sender that waits for ``source``. It may be that of an earlier attempt."""
        self.error: Exception | None = None
        """Why the state is ``FAILED``."""
        self._cleanups: tuple[Callable[[], None], ...] = ()

    def open(self, source: Body, nursery: trio.Nursery) -> None:
        """The body continues with ``source``."""
        self.state, self.source, self.nursery = ARRIVING, source, nursery

    def is_untouched(self) -> bool:
        """Whether ``unsent`` is the beginning, and no sender reads the rest."""
        return self.state is WHOLE or (self.state is ARRIVING and self.reader is None)

    def is_wanted(self) -> bool:
        """Whether an attempt sends the body, or will send it."""
        return self.sender is not None or self.state is ARRIVING

    def held_size(self) -> int:
        """The bytes in memory."""
        if self.sender is None:
            return len(self.unsent)
        return len(self.sender.held) + len(self.sender.kept) + len(self.unsent)

    def has_data(self) -> bool:
        """Whether ``take`` would return any bytes."""
        sender = self.sender
        return bool(self.unsent) or (sender is not None and sender.size < len(sender.held))

    def is_last(self) -> bool:
        """Whether nothing follows the bytes that were taken, not even trailers."""
        return self.state is not FAILED and not self.has_data() and self.source.ended and self.source.trailers is None

    def add(self, data: bytes) -> None:
        """Append data that was read from ``source``."""
        self.unsent += data
        sender = self.sender
        if self.state is not KEPT or sender is None or sender.confirmed is not None:
            return
        if data and sender.size + len(self.unsent) > sender.max_kept_size:
            self.commit()

    def commit(self) -> None:
        """No other attempt follows, so the sent bytes are no longer kept."""
        if self.state is KEPT and self.sender is not None:
            self.state, self.sender.kept = STREAMED, bytearray()
            self.sender.confirm()

    def fail(self, error: Exception) -> None:
        """``source`` has raised an error."""
        self.state, self.error = FAILED, error

    # For filters

    def settle(self) -> None:
        """A filter has read the body. It is whole if nothing follows, because only a sender can send trailers."""
        if self.state is ARRIVING and self.source.ended and self.source.trailers is None:
            self.state = WHOLE

    def replace(self, data: bytes) -> None:
        """Replace the beginning, unless an attempt has it."""
        if self.is_untouched():
            self.unsent = data

    def watch(self, pass_on: Callable[[bytes], bytes]) -> None:
        """Call a function with each piece that follows ``unsent``."""
        if self.state is not WHOLE:
            self.source = WrappedBody(self.source, pass_on)

    def wrap(self, wrap: Callable[[bytes, Body], Body]) -> None:
        """See ``Exchange.wrap_body``."""
        if self.is_untouched():
            self.state, self.source, self.unsent = ARRIVING, wrap(self.unsent, self.source), b""

    def clear(self) -> bool:
        """Make the body empty. False while the client still sends it."""
        if not self.source.ended or self.reader is not None:
            return False
        self.stop_sender()
        self.state, self.source, self.unsent = WHOLE, EMPTY_BODY, b""
        return True

    # For attempts

    def start_sender(self, max_kept_size: int) -> Sender:
        """Give the body to an attempt."""
        if self.state is not WHOLE:
            assert self.state is ARRIVING
            self.state = KEPT
        self.sender = sender = Sender(max_kept_size)
        if self.state is KEPT and len(self.unsent) > MAX_WRITE_SIZE:
            sender.held, self.unsent = self.unsent, b""
        return sender

    def take(self, sender: Sender, max_size: int = 0) -> bytes:
        """The next bytes to send; with ``max_size``, at most so many."""
        assert sender is self.sender
        if sender.size < len(sender.held):
            stop = sender.size + (max_size or PIECE_SIZE)
            data = sender.held[sender.size : stop]
            sender.size += len(data)
            return data
        if self.state is not KEPT:
            sender.held = b""
        data, self.unsent = self.unsent, b""
        if 0 < max_size < len(data):
            data, self.unsent = data[:max_size], data[max_size:]
        sender.size += len(data)
        if self.state is KEPT:
            sender.kept.extend(data)
        return data

    def may_splice(self, sender: Sender) -> bool:
        """Whether the next bytes of ``source`` may go to the server without passing ``add`` and ``take``."""
        return self.state is STREAMED and self.sender is sender and not self.has_data() and not self.source.ended

    def can_rewind(self) -> bool:
        """The result that ``rewind`` would have."""
        return self.state is WHOLE or self.state is ARRIVING or self.state is KEPT

    def rewind(self) -> bool:
        """Take the body back from its attempt, and return whether another attempt will get all of it.

        After False, nothing has changed, so the attempt can still finish.
        """
        if self.state is KEPT:
            assert self.sender is not None
            self.state, self.unsent = ARRIVING, self.sender.held + bytes(self.sender.kept) + self.unsent
            self.stop_sender()
        elif self.state is WHOLE:
            self.stop_sender()
        return self.state is WHOLE or self.state is ARRIVING

    def stop_sender(self) -> None:
        """The current attempt gets no more data."""
        sender, self.sender = self.sender, None
        if sender is None:
            return
        sender.held, sender.kept = b"", bytearray()
        if self.state is KEPT:
            self.state = STREAMED
        # A cancelled read could lose a piece inside a filter. So a reader adds its piece, and then ends by itself.
        if sender is not self.reader:
            sender.scope.cancel()

    # The end

    def call_at_close(self, cleanup: Callable[[], None]) -> None:
        """Call this function when the exchange has ended."""
        self._cleanups = (*self._cleanups, cleanup)

    def close(self) -> None:
        """Release the data, because observers may keep the exchange."""
        self.unsent = b""
        if self.nursery is None:
            return
        self.stop_sender()
        self.state, self.error = BodyState.CLOSED, None
        if self.nursery.child_tasks:
            self.nursery.cancel_scope.cancel()
        cleanups, self._cleanups = self._cleanups, ()
        for cleanup in cleanups:
            cleanup()
