"""A client whose continuing responses share one HTTP/2 connection.

A load balancer may lead each connection to another server, and one of them may hang. A probe proves only that its own
connection works. With one connection for all watches and their probes, one probe is the proof for all.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from typing import Final

import trio

from meshd.errors import DeadlineExceeded
from meshd.net.clients.http import ClientContext, StreamingServiceClient
from meshd.net.clients.service import Service
from meshd.net.http.client import Origin, StreamingResponse, build_request
from meshd.net.http.h2.client import H2ClientConnection, connect_h2

ALPN: Final = ("h2", "http/1.1")
MIN_STREAMS: Final = 100
"""A server that allows fewer streams gets HTTP/1.1. RFC 9113, section 6.5.2, recommends at least this number."""


class MultiplexedClient(StreamingServiceClient):
    """``follow`` uses HTTP/2 if the server offers it with TLS. ``close`` also ends these responses.

    ``connection_nursery`` runs the tasks of the connection, which never fail.
    """

    def __init__(self, service: Service, context: ClientContext, connection_nursery: trio.Nursery) -> None:
        super().__init__(service, context)
        self._nursery = connection_nursery
        self._h2_tls = context.tls(service.trust, ALPN, context.wall_clock)
        self._shared: H2ClientConnection | None = None
        self._offers_h2 = True
        self._connecting = trio.Lock()

    def close(self) -> None:
        super().close()
        if self._shared is not None:
            self._shared.close()
        self._shared, self._offers_h2 = None, True

    @asynccontextmanager
    async def _stream(
        self, method: str, url: str, headers: Iterable[tuple[str, str]], body: bytes, duration: float
    ) -> AsyncIterator[StreamingResponse]:
        origin, head = build_request(method, url, headers, len(body))
        shared = await self._shared_connection(origin)
        if shared is None:
            async with super()._stream(method, url, headers, body, duration) as response:
                yield response
            return
        # Ordinary requests may have connected to another address in the meantime.
        self._last_peer = origin.host, shared.connection.peer.host
        stream = shared.open()
        try:
            with trio.move_on_after(duration):
                await stream.send_head(head, body, end=True)
                yield StreamingResponse(await stream.receive_head(), stream)
                return
        finally:
            stream.finish()
        raise DeadlineExceeded(f"{method} {url}: {duration:g} seconds")

    async def _shared_connection(self, origin: Origin) -> H2ClientConnection | None:
        if origin.scheme != "https":
            return None
        async with self._connecting:
            if self._shared is not None and not self._shared.is_available():
                # After a GOAWAY, no probe can check the remaining responses.
                self.close()
            if self._shared is None and self._offers_h2:
                self._shared = await self._connect_h2(origin.host, origin.port)
                self._offers_h2 = self._shared is not None
            return self._shared

    async def _connect_h2(self, host: str, port: int) -> H2ClientConnection | None:
        connection = await self._dial(host, port, self._h2_tls())
        if connection.tls is None or connection.tls.alpn != "h2":
            connection.close()
            return None
        client = await connect_h2(connection, self._nursery, timers=self._context.timers)
        if client.engine.codec.peer_max_streams < MIN_STREAMS:
            client.close()
            return None
        return client
