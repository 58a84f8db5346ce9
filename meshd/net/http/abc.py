"""The interface between the HTTP/1.1 and HTTP/2 codecs and their users: bodies, streams and client connections.

The protocols ``Body``, ``ServerStream``, ``ClientStream`` and ``ClientConnection`` are the same for HTTP/1.1 and
HTTP/2. ``net/http/h1/client.py`` and ``net/http/h2/client.py`` implement the client side, ``net/http/h1/server.py`` and
``net/http/h2/server.py`` the server side. ``net/http/server.py`` passes ``ServerStream``s to a handler;
``net/http/client.py`` and the connection pools of the proxy open ``ClientStream``s.

Back-pressure works from end to end: the bytes of a body are read from the network only when ``Body.receive`` is
called (HTTP/2: the window opens only for bytes that were returned), and ``send`` waits while the peer does not read.

The caller enforces deadlines: a timer calls ``abort(DeadlineExceeded(...))``. After ``abort``, every waiting and
later operation of the stream raises this error. With HTTP/1.1, the connection is closed. With HTTP/2, the stream is
reset and the connection stays open.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal, Protocol

from meshd.net.abc import Connection
from meshd.net.http.headers import Headers, RequestHead, ResponseHead

Expectation = Literal["open", "forwarded", "answered"]
"""The state of ``Expect: 100-continue``. While it is ``open``, reading the body sends the response 100. A proxy changes
it to ``forwarded`` if another server decides. It is ``answered`` after the first 100."""


class Body(Protocol):
    """The body of a message, without framing."""

    @property
    def ended(self) -> bool:
        """True after the last byte was returned. True from the start when there is no body."""
        ...

    @property
    def trailers(self) -> Headers | None:
        """The trailers, after the end; None when there were none."""
        ...

    async def receive(self) -> bytes:
        """The next piece, as it arrived (never empty before the end); b"" at the end.

        Raises:
            ProtocolError: the framing is invalid.
            ConnectionLost: the connection ended too early (an incomplete body never looks complete).
        """
        ...

    def receive_nowait(self) -> bytes:
        """A piece that has already arrived; b"" when there is none (check ``ended``)."""
        ...


class InformationalReceiver(Protocol):
    """Receives informational responses. A ``ServerStream`` implements this, for callers that only forward them."""

    async def send_informational(self, head: ResponseHead) -> None:
        """A 1xx response other than 101 has arrived."""
        ...


class PieceSink(Protocol):
    """A stream that sends a body."""

    def send_nowait(self, data: bytes) -> bool:
        """Send a piece that is not the last one, if this needs no wait and cannot fail. Otherwise use ``send``."""
        ...


class ServerStream(PieceSink, Protocol):
    """The server's side of one exchange, from the request head to the end of the response."""

    connection: Connection
    request: RequestHead
    bytes_sent: int
    """Number of body bytes of the response so far."""
    on_abort: Callable[[Exception], None] | None
    """Called once when the client disconnects or resets the stream while no task waits for this stream, so that the
    handler can stop. The handler sets it. If the client has already disconnected, it is called immediately."""
    expectation: Expectation

    @property
    def response_started(self) -> bool:
        """True when no other final head can be sent."""
        ...

    @property
    def ended(self) -> bool:
        """True when the last byte of the response was passed to the network."""
        ...

    @property
    def aborted(self) -> bool:
        """True after ``abort``."""
        ...

    @property
    def body(self) -> Body:
        """The request body. After a 101, or a 2xx to CONNECT, the data of the tunnel."""
        ...

    @property
    def bytes_received(self) -> int:
        """Number of body bytes of the request so far."""
        ...

    async def send_informational(self, head: ResponseHead) -> None:
        """Send a 1xx response (100, 103). Dropped for HTTP/1.0 clients.

        A second 100 is dropped too, because Java's client would wait for ever.
        """
        ...

    async def respond(self, head: ResponseHead, data: bytes = b"", *, end: bool) -> None:
        """Send the final head and the first bytes of the body in one write.

        ``head.length`` selects the framing: a number means Content-Length, None means chunked (HTTP/1.1) or until the
        end of the stream (HTTP/1.0, HTTP/2).
        """
        ...

    async def send(self, data: bytes, *, end: bool = False) -> None:
        """Send more of the body."""
        ...

    async def send_trailers(self, trailers: Headers) -> None:
        """End the response with trailers (dropped where the protocol does not allow them)."""
        ...

    def abort(self, error: Exception) -> None:
        """Abort the exchange: see the description of the module."""
        ...

    def check_client(self) -> None:
        """Call ``on_abort`` if the client has left while a task read the last bytes of the body."""
        ...

    def relay_pings(self, server: ClientStream) -> None:
        """Answer the client's pings only while the server of this stream is alive, if both use HTTP/2."""
        ...

    def close_after(self) -> None:
        """Make this the last exchange of the connection: ``connection: close``, or GOAWAY.

        Only before ``respond``.
        """
        ...


class ClientStream(PieceSink, Protocol):
    """The client's side of one exchange. Created by ``ClientConnection.open``."""

    connection: Connection
    request_bytes_sent: bool
    """True when any byte of the request was passed to the network. Then the server may have executed the request before
    a retry."""

    @property
    def body(self) -> Body:
        """The response body, or the data of the tunnel. Only valid after ``receive_head``."""
        ...

    async def send_head(self, head: RequestHead, data: bytes = b"", *, end: bool) -> None:
        """Send the head and the first bytes of the body in one write. Does not change ``head``."""
        ...

    async def send(self, data: bytes, *, end: bool = False) -> None:
        """Send more of the body. Raises an error when the peer has disconnected or reset the stream."""
        ...

    async def send_trailers(self, trailers: Headers) -> None:
        """End the request with trailers."""
        ...

    async def receive_head(self, informed: InformationalReceiver | None = None) -> ResponseHead:
        """Wait for the final response head.

        Args:
            informed: Receives the 1xx responses (except 101) before it. Without it they are dropped.

        Raises:
            ProtocolError: the received data is not a valid response.
            UpstreamError: the connection ended or the stream was reset before a head. ``sent`` and ``flag`` show
                whether a retry is safe.
        """
        ...

    def abort(self, error: Exception) -> None:
        """Abort the exchange: see the description of the module."""
        ...

    def finish(self) -> None:
        """The caller no longer needs the stream. Idempotent.

        A connection becomes free again when its exchange has ended cleanly (HTTP/1.1: both messages complete,
        keep-alive). Otherwise it is closed (HTTP/1.1), or the stream is reset (HTTP/2).
        """
        ...


class ClientConnection(Protocol):
    """A connection to a server, with the state that a connection pool needs."""

    connection: Connection
    requests: int
    """The number of its exchanges."""
    idle_since: float
    """When the last exchange ended (trio's clock)."""

    @property
    def protocol(self) -> str:
        """``http/1.1`` or ``h2``."""
        ...

    def is_available(self) -> bool:
        """Whether ``open`` may be called now. HTTP/1.1: idle and open.

        HTTP/2: below the stream limit of the peer, and no GOAWAY.
        """
        ...

    def is_idle(self) -> bool:
        """Whether no exchange is running."""
        ...

    def is_closed(self) -> bool:
        """Whether the connection can no longer be used (the peer may have closed it while idle)."""
        ...

    def open(self) -> ClientStream:
        """Begin an exchange. Only when ``is_available()``."""
        ...

    def close(self) -> None:
        """Close immediately; running exchanges fail with ``UpstreamError``."""
        ...


async def read_all(body: Body, max_size: int) -> bytes | None:
    """The whole body; None as soon as it is larger than ``max_size``."""
    pieces, size = [], 0
    while piece := await body.receive():
        size += len(piece)
        if size > max_size:
            return None
        pieces.append(piece)
    return b"".join(pieces)
