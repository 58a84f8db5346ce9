"""The size limits and timeouts of HTTP connections. Pure.

Each number has a unit, a source, and a test that reaches it. Sizes are in bytes, times in seconds. A time of 0 means
"no limit" where the text says so.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable

import attrs

from meshd.errors import ProtocolError
from meshd.units import HOURS, KIB, MIB, MINUTES, SECONDS


@attrs.frozen
class HttpLimits:
    """The limits of one HTTP connection, for servers and clients."""

    # Heads
    max_head: int = 60 * KIB
    """Bytes of the request line and headers (Envoy ``max_request_headers_kb``). Larger requests get 431."""
    max_headers: int = 100
    """Number of headers in a request, a response, or the trailers (Envoy's ``max_headers_count``). Above it: 431 for
    requests, 502 for responses."""
    max_uri: int = 32 * KIB
    """Bytes of the URL in a request (RFC 9110 asks for at least 8000; nginx 8 KiB, Envoy only limits the whole head).
    Longer ones get 414."""
    max_response_head: int = 80 * KIB
    """Bytes of the status line and headers of a response (Envoy's HTTP/1 client). Larger responses fail."""
    max_trailers: int = 16 * KIB
    """Bytes of all trailers (a quarter of a head is enough). Above it: 431 for requests, 502 for responses."""
    max_informational: int = 16
    """Informational responses (1xx) to one request within a second (RFC 9110 section 15.2 sets no limit, and a server
    may report the progress of a long request with them)."""

    underscores: bool = True
    """Whether header names of requests may contain ``_`` (Envoy ``headers_with_underscores_action``). Off: 400. Many
    servers read ``_`` as ``-``. Therefore ``content_length`` and similar names are always refused, and names that
    look like identity headers of the mesh (``x_forwarded_for``) are always removed."""

    hostless: bool = False
    """Whether the server has no host name, such as one at a Unix socket. Some gRPC clients then use its path as the
    host. HTTP/2 requests with such a host are accepted and treated like requests for ``localhost``. Off: 400."""

    # Chunks
    max_chunk_line: int = 4 * KIB
    """Bytes of a chunk-size line with its extensions."""
    max_chunk_extensions: int = 16 * KIB
    """Bytes of chunk extensions in one body. Each byte of data allows two more, so that only a body that consists
    mostly of extensions is refused (as in Go's net/http after CVE-2023-39326)."""

    # Times
    header_timeout: float = 60 * SECONDS
    """Maximum time from the first to the last byte of a request head (nginx ``client_header_timeout``; Envoy has no
    limit by default). Then the response is 408."""
    idle_timeout: float = 1 * HOURS
    """Maximum time between two requests on one connection (Envoy ``idle_timeout``). Then the proxy closes the
    connection."""
    stream_idle_timeout: float = 5 * MINUTES
    """Maximum time without data in a request, a response or a WebSocket (Envoy ``stream_idle_timeout``). Most requests
    have shorter timeouts of their own. 0: no limit."""

    send_timeout: float = 0.0
    """Maximum time that a client may take to accept the next piece of a response. A piece has 256 KiB with HTTP/1.1,
    and up to 64 KiB with HTTP/2 (nginx ``send_timeout`` allows 60 s between two writes). 0: the value of
    ``stream_idle_timeout``."""

    # Reuse
    max_requests: int = 0
    """Maximum number of requests on one connection, which then ends after the current one (Envoy
    ``max_requests_per_connection``). 0: no limit."""
    requests_per_turn: int = 32
    """Number of requests that one connection may send without a pause before other connections are served."""

    # HTTP/2
    h2_max_streams: int = 1024
    """Maximum number of concurrent streams of a client (Envoy 1.40). Further ones get REFUSED_STREAM."""
    h2_stream_window: int = 256 * KIB
    """Bytes of one body that are buffered while its receiver does not read. With ``h2_max_streams``, this limits the
    memory that a peer can use. It is also the most that a body can send in one round trip, so the window of a distant
    peer grows within ``h2_window_budget``. If you set less than the default, windows never grow. Envoy always offers 16
    MiB."""
    h2_connection_window: int = 4 * MIB
    """Bytes of all bodies that are in transit on one connection (Envoy: 24 MiB). Buffered bytes do not count, so a
    paused stream does not stop others. For a distant peer, the window grows to 32 MiB, unless you set less than the
    default. The same number limits the total size of the heads of a connection's running requests, and further requests
    get REFUSED_STREAM."""
    h2_send_buffer: int = 128 * KIB
    """Bytes of one connection that wait until its socket accepts them. Above this number, its streams stop writing, and
    the proxy stops reading from it."""
    h2_premature_resets: int = 250
    """Number of streams per second that a client may reset early, which protects against rapid reset attacks
    (CVE-2023-44487, CVE-2025-8671; Envoy closes after 250). A stream counts if the client resets it in its first half
    second without a response, or causes meshd to reset it. Five streams with REFUSED_STREAM count as one, and each
    stream that gets a response allows one more reset. Above the limit, the proxy closes the connection with
    ENHANCE_YOUR_CALM."""
    h2_idle_frames: int = 1000
    """Number of frames without effect that a peer may send in a minute (Envoy: 1000 outbound control frames). These are
    SETTINGS, PING, PRIORITY, CONTINUATION, unknown frames, empty DATA, and needless WINDOW_UPDATE or RST_STREAM. A peer
    that also sends streams and data may send more of them. Above the limit, the proxy closes the connection with
    ENHANCE_YOUR_CALM."""


class WindowBudget:
    """The bytes by which the HTTP/2 streams of a process may enlarge their windows (``net/http/h2/windows.py``).

    Args:
        size: The bytes for all streams together.
        spare_memory: Returns how many more bytes the process may use.
    """

    def __init__(self, size: int, spare_memory: Callable[[], int] = lambda: sys.maxsize) -> None:
        self.is_memory_full: Callable[[], bool] = lambda: False
        """Returns whether the process cannot afford a burst of new streams."""
        self.size = size
        self.taken = 0
        self.starting_streams = 0
        """The streams of bursts whose handlers have not run yet."""
        self.spare_memory = spare_memory

    def take(self, wanted: int) -> int:
        """Reserve up to this number of bytes. A stream gets at most half of the rest, so that others can grow too."""
        if wanted <= 0:
            return 0
        granted = max(0, min(wanted, (min(self.size, self.spare_memory()) - self.taken) // 2))
        self.taken += granted
        return granted

    def give_back(self, size: int) -> None:
        """A window has shrunk, or its stream has ended."""
        self.taken -= size


class InformationalLimit:
    """Enforces ``max_informational`` for one request. ``detail`` is that of its error."""

    def __init__(self, limits: HttpLimits, detail: str) -> None:
        self._max_count = limits.max_informational
        self._detail = detail
        self._count = 0
        self._until = -math.inf

    def count(self, now: float, unread: int = 0) -> None:
        """Count a response. ``unread``: the earlier ones that are still in memory.

        Raises:
            ProtocolError: there are too many.
        """
        if now >= self._until:
            self._count, self._until = unread, now + 1 * SECONDS
        self._count += 1
        if self._count > self._max_count:
            raise ProtocolError("the server sent too many informational responses", status=502, detail=self._detail)
