"""The HTTP/2 codec without I/O: converts received bytes to events, and calls to bytes that must be sent. Pure.

``H2Engine`` (``net/http/h2/connection.py``) uses this interface. ``net/http/h2/reader.py`` reads frames,
``net/http/h2/state.py`` has the state, and ``net/http/h2/hpack.py`` the compression. A test compares everything
with the ``h2`` library on generated traffic.
"""

from __future__ import annotations

from typing import Final

from meshd.net.http.h2 import frames
from meshd.net.http.h2.frames import (
    CANCEL,
    DATA,
    END_STREAM,
    MAX_STREAM_ID,
    NO_ERROR,
    OUR_PING,
    PING,
    PREFACE,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    H2Error,
    frame,
    frame_header,
    goaway_frame,
    head_frames,
)
from meshd.net.http.h2.hpack import HpackEncoder
from meshd.net.http.h2.reader import H2Reader
from meshd.net.http.h2.state import DEFAULT_WINDOW, Event, H2State, Stream
from meshd.net.http.h2.windows import Distance, GrowingWindow
from meshd.net.http.headers import Headers
from meshd.net.http.limits import HttpLimits

MIN_PIECE_SIZE: Final = 128
"""Pieces of a body below this number of bytes are too small for a frame of their own."""
REACTIONS_PER_PIECE: Final = 3
"""Frames with which a peer may react to a piece of a message: WINDOW_UPDATE for the stream and for the connection, and
the PING with which gRPC measures the bandwidth, or RST_STREAM."""
BYTES_PER_REACTION: Final = 512
"""A peer that reads in pieces of 1 KiB may send two WINDOW_UPDATE frames for each."""


class H2Codec:
    """One HTTP/2 connection. Belongs to its engine.

    Args:
        client: Whether this is the client's side.
        limits: The limits that are sent to the peer and enforced.
        extended_connect: Whether a server offers CONNECT with ``:protocol`` (RFC 8441 section 3).
    """

    __slots__ = ("_encoder", "_extended_connect", "_limits", "_reader", "_state")

    def __init__(self, *, client: bool, limits: HttpLimits, extended_connect: bool = False) -> None:
        self._limits = limits
        self._extended_connect = extended_connect
        self._state = H2State(client=client, limits=limits)
        self._encoder = HpackEncoder()
        self._reader = H2Reader(self._state, self._encoder, limits)

    def start(self, distance: Distance | None = None) -> None:
        """Start the connection: preface, settings, and the window of the connection. Without ``distance``, no window grows."""
        state, limits = self._state, self._limits
        state.distance = distance
        if state.client:
            state.put(PREFACE)
        settings = frames.write_settings(limits, client=state.client, extended_connect=self._extended_connect)
        state.put(frame(SETTINGS, 0, 0, settings))
        more = limits.h2_connection_window - DEFAULT_WINDOW
        if more > 0:
            state.credit += more
            state.put(frame(WINDOW_UPDATE, 0, 0, more.to_bytes(4, "big")))

    # Receiving

    def receive(self, data: bytes) -> list[Event]:
        """Read received data.

        Raises:
            H2Error: the connection must end; the output contains the GOAWAY with the reason.
        """
        events: list[Event] = []
        try:
            self._reader.read(data, events)
        except H2Error as error:
            self.go_away(self._state.highest_peer_stream, error.code)
            self._state.ended = True
            raise
        return events

    @property
    def unfinished_head(self) -> int:
        """The number of the incomplete header block; 0 when there is none."""
        return self._reader.unfinished_head

    def reset_idle_count(self) -> None:
        """Reset the counter of frames without effect. Called regularly."""
        self._state.reset_idle_count()

    def acknowledge(self, stream_id: int, size: int) -> None:
        """The application has read data, so the peer may send the same number of bytes on this stream."""
        self._state.acknowledge(stream_id, size)

    def growing_window(self) -> GrowingWindow | None:
        """The receive window for a stream; None if it keeps its size."""
        distance = self._state.distance
        return None if distance is None else distance.stream_window()

    def open_window(self) -> None:
        """Send a window update now, even for few bytes."""
        self._state.open_window()

    # Sending

    def take_output(self) -> bytes:
        """The data for the peer. Each byte is returned once."""
        state = self._state
        out = state.out
        data = b"".join(out)
        out.clear()
        state.pending = 0
        return data

    @property
    def pending(self) -> int:
        """Number of bytes in the output."""
        return self._state.pending

    def room(self, stream_id: int) -> int:
        """Number of body bytes that may be sent now, by the windows of the peer. 0 or less: none."""
        state = self._state
        stream = state.streams.get(stream_id)
        return 0 if stream is None else min(state.window, stream.window)

    def stream_room(self, stream_id: int) -> int:
        """The same as ``room``, but only for the window of the stream."""
        stream = self._state.streams.get(stream_id)
        return 0 if stream is None else stream.window

    def max_unread(self, size: int) -> int:
        """How much of the connection's window a body of this size can use up, if the peer does not read it."""
        state = self._state
        return 0 if state.peer_independent_streams else min(size, state.stream_window)

    @property
    def unread_limit(self) -> int:
        """The number of unread bytes up to which a peer still opens the window of the connection.

        Many servers (nghttp2, Netty) open it only after half of it was read.
        """
        return self._state.peak_window // 2

    @property
    def is_stalled(self) -> bool:
        """Whether more than ``unread_limit`` bytes were sent for which the peer has not opened the window."""
        return self._state.peak_window - self._state.window > self.unread_limit

    def next_stream_id(self) -> int:
        """The id for a request that is about to be sent; 0 when this connection has no ids left."""
        state = self._state
        stream_id = state.next_id
        if stream_id > MAX_STREAM_ID:
            return 0
        state.next_id = stream_id + 2
        state.streams[stream_id] = Stream(state.stream_window, state.stream_credit)
        return stream_id

    def send_head(self, stream_id: int, headers: Headers, *, end: bool) -> None:
        """Send a request, a response, or trailers.

        Args:
            stream_id: An open stream. For others nothing is sent.
            headers: The header list, with the pseudo-headers first.
            end: Whether this ends the message.
        """
        stream = self._state.streams.get(stream_id)
        if stream is not None:
            self._state.put(head_frames(stream_id, self._encoder.encode(headers), end=end))
            self._state.expect_idle(REACTIONS_PER_PIECE)
            if end:
                self._end_sending(stream_id, stream)

    def send_data(self, stream_id: int, data: bytes, *, end: bool) -> None:
        """Send data. At most ``room`` bytes."""
        state = self._state
        stream = state.streams.get(stream_id)
        if stream is None:
            return
        size = len(data)
        self._put_data(stream_id, stream, data, end=end)
        if end or size > MIN_PIECE_SIZE or min(state.window, stream.window) > 0:
            # Very small pieces that used up the window are not counted, because a peer could open the window byte by
            # byte to cause work.
            state.expect_idle(REACTIONS_PER_PIECE + size // BYTES_PER_REACTION)
        if end:
            self._end_sending(stream_id, stream)

    def send_message(self, stream_id: int, headers: Headers, data: bytes, *, end: bool) -> bool:
        """Send a head and the beginning or all of its body, if the windows have room for it now.

        Returns:
            False when they have none; then nothing was sent.
        """
        state = self._state
        stream = state.streams.get(stream_id)
        size = len(data)
        if stream is None or size > stream.window or size > state.window:
            return False
        state.put(head_frames(stream_id, self._encoder.encode(headers), end=end and not size))
        if size:
            self._put_data(stream_id, stream, data, end=end)
        state.expect_idle(REACTIONS_PER_PIECE + size // BYTES_PER_REACTION)
        if end:
            self._end_sending(stream_id, stream)
        return True

    def _put_data(self, stream_id: int, stream: Stream, data: bytes, *, end: bool) -> None:
        """Split data into frames of the size that the peer accepts. The windows must have room."""
        state, size = self._state, len(data)
        state.window -= size
        stream.window -= size
        max_size = state.max_frame
        last = END_STREAM if end else 0
        if size <= max_size:
            state.put(frame_header(DATA, last, stream_id, size))
            state.put(data)
            return
        view = memoryview(data)
        for offset in range(0, size, max_size):
            piece = view[offset : offset + max_size]
            state.put(frame_header(DATA, last if offset + max_size >= size else 0, stream_id, len(piece)))
            state.out.append(piece)
        state.pending += size

    def _end_sending(self, stream_id: int, stream: Stream) -> None:
        stream.sending = False
        if not stream.receiving:
            del self._state.streams[stream_id]

    def reset(self, stream_id: int, code: int = CANCEL) -> None:
        """End a stream immediately. Idempotent; does nothing for a stream that has ended on both sides."""
        state = self._state
        if not state.ended and state.drop(stream_id):
            state.put(frame(RST_STREAM, 0, stream_id, code.to_bytes(4, "big")))

    def ping(self) -> None:
        """Send a PING."""
        self._state.put(frame(PING, 0, 0, OUR_PING))
        self._state.expect_idle(1)

    def probe(self) -> None:
        """Make the server send something: see ``pings.py``."""
        if self._state.peer_independent_streams:
            self.ping()
        else:
            self._state.put(frame(SETTINGS, 0, 0, b""))
            self._state.expect_idle(1)

    def report_pings(self) -> None:
        """From now on, a PING of the peer is an event, and needs ``answer_ping``."""
        self._reader.reports_pings = True

    def answer_ping(self, payload: bytes) -> None:
        """Acknowledge a PING."""
        self._state.put(frame(PING, frames.ACK, 0, payload))

    def limit_streams(self, streams: int) -> None:
        """Announce another number of concurrent streams."""
        self._state.put(frames.max_streams_frame(streams))
        self._state.expect_idle(1)

    def go_away(self, last_stream_id: int, code: int = NO_ERROR) -> None:
        """Announce that streams above this id will not be served. Lower ones continue."""
        self._state.put(goaway_frame(last_stream_id, code))

    @property
    def highest_peer_stream(self) -> int:
        """The highest stream id of the peer."""
        return self._state.highest_peer_stream

    @property
    def peer_max_streams(self) -> int:
        """The number of concurrent streams that the peer allows."""
        return self._state.peer_max_streams

    @property
    def peer_extended_connect(self) -> bool:
        """Whether the peer accepts CONNECT with ``:protocol`` (RFC 8441 section 3). Known after its settings."""
        return self._state.peer_extended_connect

    def is_open(self, stream_id: int) -> bool:
        """Whether a stream is known and not closed on both sides."""
        return stream_id in self._state.streams
