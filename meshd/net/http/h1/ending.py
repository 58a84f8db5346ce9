"""Ends an idle HTTP/1.1 connection without losing a request that is on its way.

HTTP/1.1 has no GOAWAY. A client whose connection ends without a response cannot know whether the server has executed
its request, so it must not repeat a POST. Therefore each client gets a short time for one more request.

Between two proxies, two steps replace the two GOAWAY frames of HTTP/2:

1. The server sends the first byte of its next response in advance. A client uses no connection with unexpected data, so
   it begins no further request. For a request on its way, the byte is only the beginning of the response. The server
   waits until the client's machine has acknowledged the byte, because earlier requests have arrived by then.
2. If no request has come, the server completes the response ``UNPROCESSED``, and reads nothing more. A client that
   gets it for a request can send this request again.

Other clients do not get these bytes, because some would pass the status 503 to their users instead of repeating a GET.
"""

from __future__ import annotations

from typing import Final

import trio

from meshd.net.http.h1.connection import H1Transport
from meshd.net.http.h1.half_close import PartiallySentConnection
from meshd.net.http.h1.states import IDLE
from meshd.net.linger import call_when_delivered
from meshd.net.timers import Timers

UNPROCESSED: Final = (
    b"HTTP/1.1 503 Service Unavailable\r\n"
    b"x-meshd-reason: UF; the proxy closed an idle connection, and has not read this request\r\n"
    b"content-length: 0\r\n"
    b"connection: close, unprocessed\r\n\r\n"
)
"""Clients compare the whole head, so it must never change. No proxy forwards its last line, so an application cannot
cause it. The flag lets Envoy retry as after a failed connection."""
PROXY_GRACE: Final = 0.1
"""Seconds after the acknowledgement of the first byte, in which a busy proxy may not have noticed this byte."""


async def receive_last(transport: H1Transport, timers: Timers, grace: float, *, is_proxy: bool, is_used: bool) -> bytes:
    """The beginning of a request that still arrives on an idle connection; b"" when the connection must be closed.

    Args:
        transport: The connection.
        timers: Runs the checks.
        grace: Seconds to wait after the client has received all data.
        is_proxy: Whether the client understands the two steps.
        is_used: Whether the client has sent a request. Otherwise it may still turn out to use HTTP/2.

    Cancellation: a proxy still gets ``UNPROCESSED``, if this takes at most ``PROXY_GRACE``.
    """
    connection = transport.connection
    data = connection.receive_nowait()
    try:
        if data is None and is_proxy and is_used:
            await transport.send(UNPROCESSED[:1])
            partial = transport.connection = PartiallySentConnection(connection)
            partial.sent_ahead, grace = 1, PROXY_GRACE
        if data is None:
            with trio.CancelScope() as scope:

                def start_grace() -> None:
                    scope.deadline = trio.current_time() + grace

                call_when_delivered(connection, timers, start_grace)
                data = await connection.receive()
        if data is None:
            # If this process was busy, the data and the deadline arrive together.
            await trio.lowlevel.checkpoint()
            data = connection.receive_nowait()
    finally:
        if data is None and is_proxy and transport.state is IDLE:
            with trio.move_on_after(PROXY_GRACE, shield=True):
                await transport.send(UNPROCESSED)
    return data or b""
