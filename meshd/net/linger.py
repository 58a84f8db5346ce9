"""Delays the close of a connection until its peer has received the sent data.

The kernel may still hold megabytes for a slow peer when a connection is closed. It discards them when the peer sends
anything more, such as an HTTP/2 window update, or when the network of a stopped container is removed.

The kernel reports no event for the delivery, so this module polls.

Source: RFC 9112 section 9.6; nginx's ``lingering_close``.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final, Protocol, cast

import trio

from meshd.net.backoff import Backoff
from meshd.net.timers import Timers

LINGER_TIMEOUT: Final = 60.0
"""Seconds in which the peer must receive more data, or the connection is closed anyway (nginx ``send_timeout``)."""
MIN_POLL_INTERVAL: Final = 0.02
POLL_BACKOFF: Final = Backoff(first=MIN_POLL_INTERVAL, maximum=1.0, factor=1.5)


class BufferedConnection(Protocol):
    """A connection that may hold sent data."""

    def undelivered(self) -> int:
        """The number of sent bytes that the peer's machine has not acknowledged. 0 when the connection has ended."""
        ...


def undelivered(connection: object) -> int:
    """See ``BufferedConnection``. 0 for other connections."""
    # ``isinstance`` with a protocol takes much longer than the system call.
    if not hasattr(connection, "undelivered"):
        return 0
    return cast("BufferedConnection", connection).undelivered()


class _Delivery:
    """The progress of one connection."""

    def __init__(self, connection: object) -> None:
        self._connection = connection
        self._size = math.inf
        self._deadline = math.inf
        self._polls = 0

    def next_poll(self) -> float | None:
        """Seconds until the next call. None when all data has arrived, or the peer no longer receives any."""
        size, now = undelivered(self._connection), trio.current_time()
        if size < self._size:
            self._size, self._deadline = size, now + LINGER_TIMEOUT
        if not size or now >= self._deadline:
            return None
        self._polls += 1
        return POLL_BACKOFF.bound(self._polls)


async def wait_delivered(connection: object) -> None:
    """Wait until the peer has received all data, or has received none for ``LINGER_TIMEOUT``."""
    delivery = _Delivery(connection)
    while (interval := delivery.next_poll()) is not None:  # noqa: ASYNC110 - the kernel has no event for this
        await trio.sleep(interval)


def call_when_delivered(connection: object, timers: Timers, callback: Callable[[], None]) -> None:
    """Call ``callback`` when ``wait_delivered`` would return, which may be immediately."""
    _poll(_Delivery(connection), timers, callback)


def _poll(delivery: _Delivery, timers: Timers, callback: Callable[[], None]) -> None:
    interval = delivery.next_poll()
    if interval is None:
        callback()
    else:
        timers.after(interval, lambda: _poll(delivery, timers, callback))
