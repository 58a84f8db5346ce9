"""A plain HTTP/1.1 client with a connection pool, for the demo's services and checks."""

from __future__ import annotations

import attrs

from meshd.errors import ConnectionLost, UpstreamError
from meshd.net.abc import Network
from meshd.net.address import Address
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.http.headers import RequestHead, ResponseHead

MOST_IDLE = 16
"""Idle connections that are kept for an address."""


@attrs.define(eq=False)
class Client:
    """Sends requests, and waits for complete responses.

    The caller sets time limits. A cancelled request closes its connection.
    """

    network: Network
    # The whole mutable state: idle connections by address.
    _idle: dict[Address, list[H1ClientConnection]] = attrs.field(factory=dict, init=False)

    async def request(self, address: Address, head: RequestHead, *, most: int) -> tuple[ResponseHead, bytes]:
        """Send a request without a body.

        Args:
            address: The server.
            head: The request's head. Its authority may differ from the address.
            most: Maximum bytes of the response's body.

        Raises:
            MeshdError: there is no usable response.
        """
        connection = self._take(address)
        if connection is not None:
            try:
                return await self._exchange(address, connection, head, most)
            except UpstreamError:
                # The server closed the connection while it was idle. A new connection shows whether the server works.
                pass
        connection = H1ClientConnection(await self.network.connect(address))
        return await self._exchange(address, connection, head, most)

    def close(self) -> None:
        """Close idle connections."""
        for connections in self._idle.values():
            while connections:
                connections.pop().close()

    def _take(self, address: Address) -> H1ClientConnection | None:
        idle = self._idle.get(address, [])
        while idle:
            connection = idle.pop()
            if connection.is_available():
                return connection
            connection.close()
        return None

    async def _exchange(
        self, address: Address, connection: H1ClientConnection, head: RequestHead, most: int
    ) -> tuple[ResponseHead, bytes]:
        stream = connection.open()
        whole = False
        try:
            await stream.send_head(head, end=True)
            answer = await stream.receive_head()
            body = b""
            while piece := await stream.body.receive():
                body += piece
                if len(body) > most:
                    raise ConnectionLost(f"the response of {address} has more than {most} bytes")
            whole = True
            return answer, body
        finally:
            stream.finish()
            idle = self._idle.setdefault(address, [])
            if whole and len(idle) < MOST_IDLE and connection.is_available():
                idle.append(connection)
            else:
                connection.close()
