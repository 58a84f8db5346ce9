"""Waits for the first bytes of a client, and detects their protocol (Envoy's TLS and HTTP inspectors).

The bytes stay unread. ``net/sniffing.py`` classifies them, and ``dispatch.py`` selects the filter chain.
"""

from __future__ import annotations

from typing import Final

import trio

from meshd.errors import ConnectionLost
from meshd.net.abc import Connection
from meshd.net.poller import BRIEF_WAIT
from meshd.net.sniffing import (
    OPAQUE,
    UNFINISHED,
    SniffResult,
    classify,
    guess_protocol,
    inspect,
    inspect_nowait,
)
from meshd.net.tcp import SocketConnection, receive_briefly
from meshd.protocol.snapshot.matches import Direction
from meshd.proxy.config import CompiledListener
from meshd.proxy.downstream.context import DownstreamContext
from meshd.proxy.downstream.server_first import CallPath, FirstSender, silence_limit

FIRST_MESSAGE_WAIT: Final = 0.1
"""Seconds to wait for the rest of a first message that does not begin like HTTP or TLS."""


class ListenerConnection:
    """A connection with its listener. Filter chains and policies use ``port``."""

    __slots__ = ("captured", "inspects", "listener", "port", "sniff_deadline")

    def __init__(self, listener: CompiledListener, port: int, *, inspects: bool, captured: bool = False) -> None:
        self.listener: Final = listener
        self.port: Final = port
        self.inspects: Final = inspects
        self.captured: Final = captured
        self.sniff_deadline = 0.0


def call_path(connection: Connection, matched: ListenerConnection) -> CallPath:
    """The key under which the proxy remembers which side sends first."""
    is_inbound = matched.listener.listener.direction is Direction.INBOUND
    return CallPath(connection.peer.host if is_inbound else "", connection.local.host, matched.port)


def closed_without_data(connection: Connection) -> bool:
    """Whether the client sent nothing and closed the connection, as load balancers do for a health check."""
    return peek_nowait(connection) == b""


def peek_nowait(connection: Connection) -> bytes | None:
    """The data that has arrived, which stays unread. b"" if the connection has ended, None if the client is silent."""
    try:
        data = connection.receive_nowait()
    except ConnectionLost:
        return b""
    if data:
        connection.unread(data)
    return data


async def sniff_request(connection: Connection) -> SniffResult:
    """The version of HTTP with which the client begins at once. ``OPAQUE`` if it is silent."""
    if await sends_within(connection, FIRST_MESSAGE_WAIT):
        with trio.move_on_after(FIRST_MESSAGE_WAIT):
            return await inspect(connection, tls=False, http=True)
    return OPAQUE


async def sniff(context: DownstreamContext, connection: Connection, matched: ListenerConnection) -> SniffResult | None:
    """The protocol of the first bytes. None if the client of a sidecar seems to wait for the server."""
    http = _detects_http(matched)
    # Usually the first message has already arrived, and needs no cancel scope.
    sniffed = inspect_nowait(connection, tls=True, http=http)
    if sniffed is not None:
        return sniffed
    listener = matched.listener.listener
    now = trio.current_time()
    timeout = sniff_timeout(context, matched)
    matched.sniff_deadline = now + timeout
    if listener.direction is not Direction.GATEWAY:
        history = context.deps.server_first
        sender = history.find(call_path(connection, matched), now) if history.paths else None
        inbound = listener.direction is Direction.INBOUND
        if not (inbound and listener.detection_timeout) or sender is FirstSender.SERVER:
            timeout = min(timeout, silence_limit(sender, context.deps.limits, inbound=inbound))
        if not await sends_within(connection, timeout):
            return None
        sniffed = inspect_nowait(connection, tls=True, http=http)
    return sniffed or await inspect_until(connection, matched, matched.sniff_deadline)


def _detects_http(matched: ListenerConnection) -> bool:
    return matched.listener.inspects_http and matched.port not in matched.listener.server_first


def sniff_timeout(context: DownstreamContext, matched: ListenerConnection) -> float:
    """The seconds that a client has for its first message."""
    return matched.listener.listener.detection_timeout or context.deps.limits.sniff_timeout


async def inspect_until(connection: Connection, matched: ListenerConnection, deadline: float) -> SniffResult:
    """The protocol of a slow client. Only the beginning of a request or a handshake gets time until ``deadline``."""
    http = _detects_http(matched)
    guessed = OPAQUE
    if not await sends_within(connection, deadline - trio.current_time()):
        return OPAQUE
    for end in (min(deadline, trio.current_time() + FIRST_MESSAGE_WAIT), deadline):
        with trio.move_on_at(end):
            return await inspect(connection, tls=True, http=http)
        data = connection.receive_nowait()
        if not data:
            break
        connection.unread(data)
        guessed = classify(data, tls=True, http=http) or guess_protocol(data)
        if guessed is UNFINISHED:
            break
    return guessed


async def sends_within(connection: Connection, seconds: float) -> bool:
    """Whether the client sends something, or closes the connection, in this time. The data stays unread."""
    data: bytes | None = None
    deadline = trio.current_time() + seconds
    if seconds > BRIEF_WAIT and isinstance(connection, SocketConnection) and connection.poller.sleeps_in_clock:
        # Data usually follows the TCP handshake at once, and this wait needs no cancel scope.
        data = await receive_briefly(connection, lambda _data: False, b"") or None
    if data is None:
        with trio.move_on_at(deadline):
            data = await connection.receive()
    if data is None:
        # If this process was busy, the data and the deadline arrive together.
        await trio.lowlevel.checkpoint()
        data = connection.receive_nowait()
    if data:
        connection.unread(data)
    return data is not None
