"""An HTTP/1.1 client that keeps its connections open.

All resources are limited: the caller sets the total time of a request and the maximum size of the response. The
client follows no redirects and stores no cookies. The upstream side of the proxy does not use this module; it has its
own connection pools.
"""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from typing import NamedTuple
from urllib.parse import urlsplit

import attrs
import trio

from meshd.errors import ConfigError, DeadlineExceeded, ProtocolError, UpstreamError
from meshd.net.abc import Connection, Network, TlsInfo
from meshd.net.address import Address
from meshd.net.http.abc import ClientStream, read_all
from meshd.net.http.h1.client import H1ClientConnection, H1ClientStream
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.timers import Timers
from meshd.net.tls.connection import Verify
from meshd.units import MIB, SECONDS

MAX_BODY_SIZE = 16 * MIB
"""The maximum size of a response, unless the caller sets another one."""
MIN_TIMER_DELAY = 0.001
"""Seconds. The minimum delay of a timer. With the frozen clock of tests, a timer with a shorter delay would never end."""
MAX_IDLE_CONNECTIONS = 4
IDLE_TIMEOUT = 30 * SECONDS
"""Seconds until an idle connection is closed. This is less than the idle timeout of most servers (except Node, with 5
s)."""
_SAFE_TO_REPEAT = frozenset((b"GET", b"HEAD", b"OPTIONS", b"PUT", b"DELETE"))
"""Idempotent methods (RFC 9110 section 9.2.2). They are repeated when an idle connection turns out to be closed."""


class Origin(NamedTuple):
    """The server of a URL (RFC 6454)."""

    scheme: str
    host: str
    port: int


@attrs.frozen
class ClientTls:
    """The TLS settings for one host.

    ``context`` is an ``ssl.SSLContext`` for clients (its ALPN must not offer ``h2``); ``verify`` checks the peer
    after the handshake; ``server_name`` is sent as SNI (the host in the URL when empty).
    """

    context: ssl.SSLContext
    verify: Verify | None = None
    server_name: str = ""


@attrs.frozen
class ClientResponse:
    """A complete response."""

    status: int
    headers: Headers
    body: bytes = attrs.field(repr=False)
    tls: TlsInfo | None = None
    """The result of the TLS handshake; None without TLS."""


class StreamingResponse:
    """A response whose body is still arriving. Created and ended by ``HttpClient.stream``."""

    __slots__ = ("_body", "headers", "status", "tls")

    def __init__(self, head: ResponseHead, stream: ClientStream) -> None:
        self.status = head.status
        self.headers = head.headers
        self.tls = stream.connection.tls
        self._body = stream.body

    async def receive(self) -> bytes:
        """The next piece of the body; b"" at its end.

        Raises:
            MeshdError: the body is incomplete or invalid.
        """
        return await self._body.receive()

    async def read(self, max_body: int) -> ClientResponse:
        """The response with its whole body.

        Raises:
            ProtocolError: the body is larger than ``max_body``.
        """
        body = await read_all(self._body, max_body)
        if body is None:
            raise ProtocolError(f"the response has more than {max_body} bytes", status=502, detail="body_too_large")
        return ClientResponse(self.status, self.headers, body, self.tls)


async def connect_plain(network: Network, origin: Origin) -> Connection:
    """Connect to an origin with an IP address and without TLS. ``net/clients/dialer.py`` connects to others."""
    scheme, host, port = origin
    if scheme == "https":
        raise ConfigError(f"https://{host}:{port}: this client has no TLS settings")
    return await network.connect(Address(host, port))


class HttpClient:
    """Sends requests and keeps connections open. Its creator must close it.

    Args:
        connect: Opens a connection, including TLS.
        timers: Closes idle connections; its ``run`` must be running.
        max_idle: The maximum number of idle connections for each origin.
    """

    def __init__(
        self,
        connect: Callable[[Origin], Awaitable[Connection]],
        timers: Timers,
        *,
        max_idle: int = MAX_IDLE_CONNECTIONS,
    ) -> None:
        self._connect = connect
        self._timers = timers
        self._max_idle = max_idle
        self._idle: dict[Origin, list[H1ClientConnection]] = {}

    async def request(
        self,
        method: str,
        url: str,
        *,
        timeout: float,  # noqa: ASYNC109 - one number for the whole request, which the caller knows best
        headers: Iterable[tuple[str, str]] = (),
        body: bytes = b"",
        max_body: int = MAX_BODY_SIZE,
    ) -> ClientResponse:
        """Send a request and read its response.

        Args:
            method: In upper case.
            url: ``http://`` or ``https://``.
            timeout: Seconds for everything, from the DNS query to the last byte of the response.
            headers: More headers (not Host, and none about the length of the body).
            body: The request body.
            max_body: Maximum bytes of the response.

        Raises:
            DeadlineExceeded: the request took too long.
            ConfigError: the URL is invalid.
            MeshdError: the server is unreachable, has a wrong identity, or does not speak HTTP/1.1.
        """
        async with self.stream(method, url, timeout=timeout, headers=headers, body=body) as response:
            return await response.read(max_body)

    @asynccontextmanager
    async def stream(
        self,
        method: str,
        url: str,
        *,
        timeout: float,  # noqa: ASYNC109 - one number for the whole request, which the caller knows best
        headers: Iterable[tuple[str, str]] = (),
        body: bytes = b"",
    ) -> AsyncIterator[StreamingResponse]:
        """The same as ``request``, but the block can read the body in pieces; ``timeout`` includes the block."""
        origin, head = build_request(method, url, headers, len(body))
        with trio.move_on_after(timeout):
            async with self._response(origin, head, body) as response:
                yield response
            return
        raise DeadlineExceeded(f"{method} {url}: {timeout:g} seconds")

    async def send(self, address: Address, head: RequestHead, *, max_body: int) -> ClientResponse:
        """Send a request without a body to an address, which may differ from its authority.

        The caller sets the deadline. Raises as ``request``.
        """
        async with self._response(Origin(head.scheme.decode(), address.host, address.port), head, b"") as response:
            return await response.read(max_body)

    @asynccontextmanager
    async def _response(self, origin: Origin, head: RequestHead, body: bytes) -> AsyncIterator[StreamingResponse]:
        client, stream, response_head = await self._exchange(origin, head, body)
        try:
            yield StreamingResponse(response_head, stream)
        finally:
            stream.finish()
            self._keep_idle(origin, client)

    def close(self) -> None:
        """Close idle connections, for example after a change of certificates. Running requests continue."""
        for idle in self._idle.values():
            for client in idle:
                client.connection.on_hangup = None
                client.close()
        self._idle.clear()

    async def _exchange(
        self, origin: Origin, head: RequestHead, body: bytes
    ) -> tuple[H1ClientConnection, H1ClientStream, ResponseHead]:
        while True:
            client = self._take_idle(origin)
            reused = client is not None
            if client is None:
                client = H1ClientConnection(await self._connect(origin))
                self._expire_later(origin, client, IDLE_TIMEOUT)
            stream = client.open()
            try:
                await stream.send_head(head, body, end=True)
                return client, stream, await stream.receive_head()
            except UpstreamError:
                stream.finish()
                # An idle connection may have been closed by the server, so the request is repeated on a new one.
                if not reused or head.method not in _SAFE_TO_REPEAT:
                    raise
            except BaseException:
                stream.finish()
                raise

    def _take_idle(self, origin: Origin) -> H1ClientConnection | None:
        idle = self._idle.get(origin, [])
        while idle:
            client = idle.pop()
            client.connection.on_hangup = None
            if client.is_available():
                return client
        return None

    def _keep_idle(self, origin: Origin, client: H1ClientConnection) -> None:
        if not client.is_available():
            return
        idle = self._idle.setdefault(origin, [])
        idle.append(client)
        client.connection.on_hangup = lambda: self._close_idle(origin, client)
        if len(idle) > self._max_idle:
            self._close_idle(origin, idle[0])

    def _expire_later(self, origin: Origin, client: H1ClientConnection, seconds: float) -> None:
        """Close a connection that was idle for too long. There is one timer for each connection."""
        self._timers.after(seconds, lambda: self._expire(origin, client))

    def _expire(self, origin: Origin, client: H1ClientConnection) -> None:
        idle_for = trio.current_time() - client.idle_since
        if not client.is_idle():
            self._expire_later(origin, client, IDLE_TIMEOUT)
        elif idle_for >= IDLE_TIMEOUT - MIN_TIMER_DELAY:
            self._close_idle(origin, client)
        elif not client.is_closed():
            self._expire_later(origin, client, IDLE_TIMEOUT - idle_for)

    def _close_idle(self, origin: Origin, client: H1ClientConnection) -> None:
        idle = self._idle.get(origin, [])
        if client in idle:
            idle.remove(client)
            if not idle:
                del self._idle[origin]
            client.connection.on_hangup = None
            client.close()


def build_request(method: str, url: str, headers: Iterable[tuple[str, str]], length: int) -> tuple[Origin, RequestHead]:
    """The origin and the head for a request to a URL. Raises ``ConfigError`` for an invalid URL."""
    try:
        parts = urlsplit(url)
        port = parts.port or (443 if parts.scheme == "https" else 80)
    except ValueError as error:
        raise ConfigError(f"{url!r} is not a valid URL: {error}") from error
    if parts.scheme not in ("http", "https") or not parts.hostname or parts.username or not url.isascii():
        raise ConfigError(f"{url!r} is not a valid URL for a request: expected http://HOST[:PORT]/PATH")
    target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    head = RequestHead(
        method.encode(),
        target.encode(),
        parts.netloc.encode(),
        Headers.of([(name.lower().encode(), value.encode()) for name, value in headers]),
        length=length,
        scheme=parts.scheme.encode(),
    )
    return Origin(parts.scheme, parts.hostname, port), head
