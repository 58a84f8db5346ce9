"""Serves one connection with HTTP/1.1 or HTTP/2."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Literal

import trio

from meshd.errors import MeshdError, strip_traceback
from meshd.net.abc import Connection
from meshd.net.http.h1.server import H1ServerConnection
from meshd.net.http.handler import (
    Drain,
    ErrorReply,
    Handler,
    HeaderWatch,
    Service,
    Takeover,
    log_bug,
    reply_to_protocol_error,
)
from meshd.net.http.limits import HttpLimits, WindowBudget
from meshd.net.timers import Timers

H2_ALPN: Final = frozenset(("h2", "istio-h2"))
"""The ALPN names for HTTP/2 (Istio's sidecars use an additional name among themselves)."""

DEFAULT_LIMITS: Final = HttpLimits()


async def serve_connection(
    connection: Connection,
    handler: Handler,
    *,
    timers: Timers,
    limits: HttpLimits = DEFAULT_LIMITS,
    protocol: Literal["auto", "http/1.1", "h2"] = "auto",
    accept_http_10: bool = False,
    upgrades: bool = False,
    any_upgrade: bool = False,
    takeover: Takeover | None = None,
    window_budget: WindowBudget | None = None,
    drain: Drain | None = None,
    idle_grace: float = 0.0,
    is_proxy: Callable[[], bool] | None = None,
    header_watch: HeaderWatch | None = None,
    on_protocol_error: ErrorReply = reply_to_protocol_error,
    on_bug: Callable[[BaseException], None] = log_bug,
) -> None:
    """Serve a connection until it ends, and close it.

    Args:
        connection: A new connection after the TLS handshake.
        handler: Responds to each exchange. With HTTP/2, several run at the same time, each in its own task.
        timers: Enforces timeouts; its ``run`` must be running.
        limits: The limits for the client.
        protocol: With ``auto``, ALPN selects the HTTP version, or without ALPN, whether the client sends the HTTP/2
            preface.
        accept_http_10: Accept HTTP/1.0 clients (otherwise 426, as in Envoy).
        upgrades: Offer extended CONNECT with HTTP/2 (RFC 8441), which corresponds to an upgrade in HTTP/1.1.
        any_upgrade: Report other protocols than WebSocket in ``RequestHead.upgrade``, instead of ignoring the offer.
        takeover: Is offered invalid requests, CONNECT, whole URLs and other upgrades than that to WebSocket.
        window_budget: Lets the HTTP/2 windows for the uploads of a distant client grow.
        drain: Ends the connection early, but after its current exchange.
        idle_grace: Seconds in which an idle client may still send a request when the drain begins.
        is_proxy: Tells whether the client is known to be a proxy by now: see ``h1/ending.py``.
        header_watch: Gets a header of HTTP/2 requests in the order of their arrival. Handlers run in any order, and
            not at all for a request that is refused, invalid or already reset.
        on_protocol_error: Creates (and may log) the response to an invalid request.
        on_bug: Called with an unexpected exception of a handler. The connection then sends a 500, if it still can, and
            closes.

    Cancellation: the connection is closed immediately.
    """
    service = Service(
        handler,
        timers,
        limits,
        drain or Drain(),
        accept_http_10,
        on_protocol_error,
        on_bug,
        upgrades,
        any_upgrade,
        takeover,
        window_budget,
        idle_grace,
        is_proxy,
        header_watch,
    )
    if protocol == "auto" and connection.tls is not None:
        alpn = connection.tls.alpn
        protocol = "h2" if alpn in H2_ALPN else "http/1.1" if "http/1." in alpn else "auto"
    try:
        is_h2 = protocol == "h2"
        if not is_h2:
            is_h2 = await H1ServerConnection(connection, service, detect=protocol == "auto").run()
        if is_h2:
            # Without HTTP/2, a sidecar starts 60 ms faster and needs less memory.
            from meshd.net.http.h2.server import serve_h2

            await serve_h2(connection, service)
        await connection.aclose()
    except (MeshdError, trio.ClosedResourceError) as error:
        # The connection ended. The exchange has already reported this where necessary.
        strip_traceback(error)
    finally:
        connection.close()
