"""Relays bytes between two HTTP streams: tunnels after an upgrade or CONNECT, and the middle of long bodies with splice(2).

After a 101 (or a 2xx to CONNECT), both streams carry raw data: ``body.receive`` returns the peer's data, ``send``
sends data to the peer, and ``end=True`` ends one direction. Nothing is buffered here: a piece is received only after
the previous one was sent.

The kernel can transfer a body with splice(2) between two HTTP/1.1 connections without TLS when both heads declare the
length of the body. The first pieces and the end are transferred normally, because only that code handles the start,
the end and failures. In between, the caller calls ``splice_body`` after each piece that has the maximum size of
``receive``.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Protocol

import trio

from meshd.errors import ConnectionLost, MeshdError, UpstreamError, first_error, with_cause
from meshd.net.http.abc import Body, ClientStream, PieceSink, ServerStream
from meshd.net.http.body import LengthEncoder
from meshd.net.http.h1.client import H1ClientStream, termination_error
from meshd.net.http.h1.connection import H1Body, LengthBody, PieceForwarder
from meshd.net.http.h1.server import H1ServerStream
from meshd.net.send_buffer import MAX_HELD_SIZE
from meshd.net.tcp import (
    CHUNK,
    Pipes,
    SocketConnection,
    mark_complete,
    mark_incomplete,
    socket_of,
    transfer_available_data,
    wait_last_data,
)


class Source(Protocol):
    """The part of ``Body`` that a tunnel needs."""

    @property
    def ended(self) -> bool: ...

    async def receive(self) -> bytes: ...


class TunnelEndpoint(PieceSink, Protocol):
    """The part of ``ServerStream`` or ``ClientStream`` that a tunnel needs."""

    @property
    def body(self) -> Source: ...

    async def send(self, data: bytes, *, end: bool = False) -> None: ...


async def relay(
    server: TunnelEndpoint,
    client: TunnelEndpoint,
    *,
    on_progress: Callable[[], None] | None = None,
    on_upload_end: Callable[[], None] | None = None,
    on_first_download: Callable[[bytes], None] | None = None,
) -> None:
    """Forward in both directions. Returns when both have ended.

    Args:
        server: The stream after ``respond`` with the 101.
        client: The stream after ``receive_head`` returned the 101.
        on_progress: Called for every forwarded piece, for example to restart an idle timer.
        on_upload_end: Called when the end of ``server``'s data was forwarded.
        on_first_download: Called with the first piece of ``client``'s data, which is empty if there is none.

    Raises:
        UpstreamError: ``client``, the stream to the server, failed. The caller must abort the other stream.
        ConnectionLost: the same for ``server``.

    Cancellation: data that is being forwarded is lost; the caller must abort both.
    """
    try:
        # A failure of one direction ends the other, because a tunnel needs both.
        async with trio.open_nursery() as tunnel_nursery:
            tunnel_nursery.start_soon(partial(_pump, client, server, on_progress, on_first_download, is_upload=False))
            await _pump(server, client, on_progress, is_upload=True)
            if on_upload_end is not None:
                on_upload_end()
    except* MeshdError as group:
        # All errors of the group have the same cause.
        failure = first_error(group)
    else:
        return
    raise failure


def next_receiver(
    body: Source, sink: PieceSink, on_activity: Callable[[], None], size: int
) -> Callable[[], Awaitable[bytes]]:
    """The function that receives the next piece for ``sink``, after one of this size was sent.

    After a small piece, more small ones are likely. The function forwards them, and calls ``on_activity`` for each.
    """
    if size >= MAX_HELD_SIZE or body.ended or not isinstance(body, (H1Body, LengthBody)):
        return body.receive
    is_direct = isinstance(sink, (H1ServerStream, H1ClientStream)) and socket_of(sink.connection) is not None
    return PieceForwarder(body, sink, on_activity, wakes_tasks=not is_direct).receive


async def _pump(
    source: TunnelEndpoint,
    sink: TunnelEndpoint,
    on_progress: Callable[[], None] | None,
    on_first: Callable[[bytes], None] | None = None,
    *,
    is_upload: bool,
) -> None:
    body, on_activity = source.body, on_progress or (lambda: None)
    receive: Callable[[], Awaitable[bytes]] = body.receive
    is_sending = True
    unframed = sink.connection if isinstance(sink, (H1ServerStream, H1ClientStream)) else None
    if unframed is not None:
        mark_incomplete(unframed)
    try:
        if on_first is not None and body.ended:
            on_first(b"")
        while not body.ended:
            is_sending = False
            data = await receive()
            if on_first is not None:
                on_first(data)
                on_first = None
            is_sending = True
            if data:
                await sink.send(data)
                on_activity()
            receive = next_receiver(body, sink, on_activity, len(data))
            # An idle tunnel must not hold its last piece.
            data = b""
        await sink.send(b"", end=True)
        if unframed is not None:
            mark_complete(unframed)
    except ConnectionLost as error:
        if is_sending and unframed is not None and isinstance(source, (H1ServerStream, H1ClientStream)):
            await wait_last_data(source.connection, unframed, lambda: sink.body.ended)
        if is_sending != is_upload:
            raise
        # Both connections raise the same errors, so only this function knows that the server has failed.
        cause = error.__cause__
        failure = (
            cause if isinstance(cause, UpstreamError) else with_cause(termination_error(str(error), sent=True), error)
        )
        raise failure from failure.__cause__


MIN_SPLICE_SIZE = CHUNK
"""The size of a piece after which ``splice_body`` is useful."""


async def splice_body(
    body: Body, sink: ServerStream | ClientStream, pipes: Pipes, on_activity: Callable[[], None]
) -> None:
    """Transfer the available data of ``body``, except its end. Does nothing when the kernel cannot do it.

    Args:
        body: The received body. No other code may read it.
        sink: The stream that sends the body. It must have sent all earlier data.
        pipes: The pipes for the transfer.
        on_activity: Called whenever data was transferred.

    Raises:
        MeshdError: as ``sink.send`` does.
    """
    if (
        isinstance(body, LengthBody)
        and isinstance(body.connection, SocketConnection)
        and isinstance(sink, (H1ServerStream, H1ClientStream))
        and isinstance(sink.connection, SocketConnection)
        and isinstance(sink.encoder, LengthEncoder)
    ):
        await transfer_available_data(body, sink, pipes, lambda _size: on_activity())
