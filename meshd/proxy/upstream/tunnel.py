"""TCP connections through a tunnel of an HTTP proxy (DestinationRule ``trafficPolicy.tunnel``).

The hosts of the cluster are the HTTP proxies. This module asks one of them for a tunnel to the configured
destination. The tunnel is then used like any other connection.

Source: Istio's ``TunnelSettings``; Envoy's ``tunneling_config`` of the TCP proxy.
"""

from __future__ import annotations

from collections.abc import Callable

from meshd.errors import ConnectionLost, MeshdError, upstream_connection_error
from meshd.net.abc import TlsInfo
from meshd.net.http.abc import ClientConnection, ClientStream
from meshd.net.http.headers import RequestHead
from meshd.net.linger import undelivered
from meshd.net.tcp import mark_complete, mark_incomplete
from meshd.protocol.snapshot.cluster import Tunnel


class TunnelledConnection:
    """The connection inside a tunnel.

    Created by ``open_tunnel``; closing it also closes the connection to the proxy.
    """

    def __init__(self, client: ClientConnection, stream: ClientStream) -> None:
        self._client = client
        self._stream = stream
        self._unread = b""
        self.local = client.connection.local
        self.peer = client.connection.peer
        self.tls: TlsInfo | None = client.connection.tls
        self.on_hangup: Callable[[], None] | None = None
        mark_incomplete(client.connection)

    @property
    def truncated(self) -> bool:
        """Always False, because the stream reports a truncation as an error."""
        return False

    async def receive(self) -> bytes:
        body = self._stream.body
        data, self._unread = self._unread, b""
        try:
            while not data and not body.ended:
                data = await body.receive()
        except MeshdError as error:
            raise _as_connection_lost(error) from error
        return data

    def receive_nowait(self) -> bytes | None:
        body = self._stream.body
        data, self._unread = self._unread, b""
        return data or body.receive_nowait() or (b"" if body.ended else None)

    async def send(self, data: bytes) -> None:
        try:
            await self._stream.send(data)
        except MeshdError as error:
            raise _as_connection_lost(error) from error

    def send_nowait(self, data: bytes) -> int:
        """A tunnel does not support this."""
        del data
        return 0

    def holds(self, size: int) -> bool:
        """A tunnel does not support this."""
        del size
        return False

    async def send_eof(self) -> None:
        try:
            await self._stream.send(b"", end=True)
            mark_complete(self._client.connection)
        except MeshdError as error:
            raise _as_connection_lost(error) from error

    def unread(self, data: bytes) -> None:
        self._unread = data + self._unread

    def undelivered(self) -> int:
        return undelivered(self._client.connection)

    def abort(self, error: Exception) -> None:
        self._stream.abort(error)

    def close(self) -> None:
        self._stream.finish()
        self._client.close()

    async def aclose(self) -> None:
        mark_complete(self._client.connection)
        self.close()


async def open_tunnel(client: ClientConnection, tunnel: Tunnel) -> TunnelledConnection:
    """Ask a proxy for a tunnel. The caller sets the deadline, and closes ``client`` after a failure.

    Raises:
        UpstreamError: the proxy refused, or did not respond (UF).
    """
    stream = client.open()
    head = RequestHead(b"CONNECT", b"", tunnel.target.encode())
    if tunnel.post:
        head = RequestHead(b"POST", b"/", tunnel.target.encode(), length=None)
    try:
        await stream.send_head(head, end=False)
        response = await stream.receive_head()
    except MeshdError as error:
        raise upstream_connection_error(f"proxy: {error}", "check the server's log") from error
    if not 200 <= response.status < 300:
        raise upstream_connection_error(
            f"proxy: it refused the tunnel to {tunnel.target} with status {response.status}"
        )
    return TunnelledConnection(client, stream)


def _as_connection_lost(error: MeshdError) -> MeshdError:
    """Convert errors of the stream to ``ConnectionLost``, as for other connections."""
    return error if isinstance(error, ConnectionLost) else ConnectionLost(str(error))
