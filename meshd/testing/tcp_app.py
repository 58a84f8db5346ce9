"""Fake applications for tests that speak plain TCP instead of HTTP.

Bytes (or a text) are sent at once to every client. ``echo()``, ``hang()`` and ``reset()`` are also possible. An async
function gets the connection.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from typing import Any

from meshd.errors import ConnectionLost
from meshd.net.abc import Connection

Talk = Callable[[Connection], Awaitable[None]]


async def echo_bytes(connection: Connection) -> None:
    """Send all received data back, until the client closes its side."""
    while data := await connection.receive():
        await connection.send(data)
    await connection.aclose()


async def listen_only(connection: Connection) -> None:
    """Receive data and send nothing."""
    while await connection.receive():
        pass


async def reset_at_once(connection: Connection) -> None:
    """Reset the connection."""
    connection.abort(ConnectionLost("reset by the fake service"))


def greeting(data: bytes) -> Talk:
    """Send this at once, then receive."""

    async def talk(connection: Connection) -> None:
        await connection.send(data)
        await listen_only(connection)
        await connection.aclose()

    return talk


def to_tcp_behaviour(behaviour: Any) -> Talk:
    """Convert any behaviour of a TCP application.

    Raises:
        TypeError: it is not a behaviour.
    """
    known: Talk | None = getattr(behaviour, "talk", None)
    if known is not None:
        return known
    if isinstance(behaviour, bytes | str):
        return greeting(behaviour.encode() if isinstance(behaviour, str) else behaviour)
    if inspect.iscoroutinefunction(behaviour):
        found: Talk = behaviour
        return found
    raise TypeError(
        f"{behaviour!r} is not a behaviour for a TCP connection: give bytes to send at once, echo(),"
        " hang(), reset(), an async function of the connection, or a list of these, one for each connection"
    )
