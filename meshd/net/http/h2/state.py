"""The state of an HTTP/2 connection (streams, flow-control windows, data to send), and the events that its codec reports. Pure.

Rules of this module:

- A stream is in ``streams`` until both sides have ended it, or one has reset it.
- After a reset by this side, frames of the peer may still arrive, and are dropped. Only the latest resets are
  remembered, because a client processes them in order, and cannot have more open streams than allowed. A server may
  allow any number, so for a client every stream up to the highest forgotten one counts as reset.
- Frames without effect ("idle") are counted. Other frames give the peer credit for them. Credit for what this side sends is
  saved, because the peer's reaction arrives later, for all streams at once.
- The window of a stream opens for bytes that were read. The window of the connection opens for bytes that have
  arrived, so streams that nobody reads cannot stop the others (as in HAProxy). The peer is informed after half a
  window, not after every piece. ``windows.py`` lets both grow.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from meshd.net.http.h2.frames import (
    ENHANCE_YOUR_CALM,
    FLOW_CONTROL_ERROR,
    MAX_PAYLOAD_SIZE,
    MAX_STREAM_ID,
    MAX_WINDOW_SIZE,
    STREAM_CLOSED,
    WINDOW_UPDATE,
    H2Error,
    frame,
)
from meshd.net.http.h2.heads import Field
from meshd.net.http.h2.windows import Distance
from meshd.net.http.limits import HttpLimits

DEFAULT_WINDOW: Final = 65535
"""The window of a stream before any settings, and of a connection before it is enlarged."""
MAX_IDLE_CREDIT: Final = 32 * 1024
"""The most saved credit for frames without effect: enough for the reactions to 16 MiB, which is Envoy's window."""


class Stream:
    """One stream. All fields are mutable."""

    __slots__ = ("answered", "credit", "receiving", "sending", "taken", "window")

    def __init__(self, window: int, credit: int) -> None:
        self.window = window
        """Number of bytes that this side may send."""
        self.credit = credit
        """Number of bytes that the peer may send."""
        self.taken = 0
        """Number of bytes that were read since the last window update."""
        self.sending = True
        """Whether this side is open."""
        self.receiving = True
        """Whether the side of the peer is open."""
        self.answered = False
        """Whether the server has sent a final head."""


class H2State:
    """The state of a connection, except its compression. Belongs to its codec.

    Args:
        client: Whether this is the client's side.
        limits: The limits for the peer.
    """

    __slots__ = (
        "_arrived",
        "_highest_forgotten",
        "_idle_frames",
        "_limits",
        "_stream_update_at",
        "_update_at",
        "client",
        "credit",
        "distance",
        "dropped",
        "ended",
        "highest_peer_stream",
        "max_frame",
        "next_id",
        "out",
        "peak_window",
        "peer_extended_connect",
        "peer_independent_streams",
        "peer_max_streams",
        "pending",
        "stream_credit",
        "stream_window",
        "streams",
        "window",
    )

    def __init__(self, *, client: bool, limits: HttpLimits) -> None:
        self._limits = limits
        self.client = client
        self.ended = False
        """Whether the final GOAWAY was sent."""
        self.streams: dict[int, Stream] = {}
        self.dropped: dict[int, None] = {}
        """The latest streams that this side reset."""
        self._highest_forgotten = 0
        self.next_id = 1
        self.highest_peer_stream = 0
        # What this side may send.
        self.window = DEFAULT_WINDOW
        self.peak_window = DEFAULT_WINDOW
        """The highest value of ``window`` so far. The peer does not announce the size of this window."""
        self.stream_window = DEFAULT_WINDOW
        self.max_frame = MAX_PAYLOAD_SIZE
        self.peer_max_streams = MAX_STREAM_ID
        self.peer_extended_connect = False
        self.peer_independent_streams = False
        # What the peer may send.
        self.credit = DEFAULT_WINDOW
        self.stream_credit = DEFAULT_WINDOW
        self.distance: Distance | None = None
        """None if the windows keep their sizes."""
        self._arrived = 0
        self._update_at = max(DEFAULT_WINDOW, limits.h2_connection_window) // 2
        self._stream_update_at = min(DEFAULT_WINDOW, limits.h2_stream_window) // 2
        self._idle_frames = 0
        self.out: list[bytes | memoryview] = []
        self.pending = 0

    def put(self, data: bytes) -> None:
        """Add data to the output."""
        self.out.append(data)
        self.pending += len(data)

    # Streams

    def drop(self, stream_id: int) -> bool:
        """Remove a stream that this side resets. Returns False when it was already over."""
        if self.streams.pop(stream_id, None) is None:
            return False
        dropped = self.dropped
        dropped[stream_id] = None
        if len(dropped) > 2 * self._limits.h2_max_streams:
            # Removes the older half at once, because removing single items from the start of a dict is slow.
            for old in list(dropped)[: self._limits.h2_max_streams]:
                del dropped[old]
                self._highest_forgotten = max(self._highest_forgotten, old)
        return True

    def end_receiving(self, stream_id: int, stream: Stream) -> None:
        """The peer has ended its side."""
        stream.receiving = False
        if not stream.sending:
            del self.streams[stream_id]

    def is_unstarted(self, stream_id: int) -> bool:
        """Whether neither side has started this stream."""
        if stream_id & 1:
            return stream_id >= self.next_id if self.client else stream_id > self.highest_peer_stream
        return True

    def check_late(self, stream_id: int) -> None:
        """A frame arrived for a stream that is not open. This is only allowed after a reset by this side.

        Raises:
            H2Error: the stream was never started, or had ended.
        """
        if stream_id not in self.dropped:
            if self.is_unstarted(stream_id):
                raise H2Error("a frame names a stream that does not exist")
            if not self.client or stream_id > self._highest_forgotten:
                raise H2Error("a frame names a stream that has ended", code=STREAM_CLOSED)

    # Windows

    def count_arrived(self, size: int) -> None:
        """Data has arrived, so the peer may send the same number of bytes on the connection."""
        self._arrived += size
        if self._arrived >= self._update_at and not self.ended:
            if self.distance is not None and (half := self.distance.connection_window() // 2) > self._update_at:
                self._arrived += 2 * (half - self._update_at)
                self._update_at = half
            self.open_window()

    def acknowledge(self, stream_id: int, size: int) -> None:
        """Data was read, so the peer may send the same number of bytes on this stream."""
        if self.ended:
            return
        stream = self.streams.get(stream_id)
        if stream is not None and stream.receiving:
            stream.taken += size
            if stream.taken >= self._stream_update_at:
                stream.credit += stream.taken
                self.put(frame(WINDOW_UPDATE, 0, stream_id, stream.taken.to_bytes(4, "big")))
                stream.taken = 0

    def open_window(self) -> None:
        """Send a window update for all bytes that have arrived on the connection."""
        if self._arrived:
            self.credit += self._arrived
            self.put(frame(WINDOW_UPDATE, 0, 0, self._arrived.to_bytes(4, "big")))
            self._arrived = 0

    def change_credit(self, size: int) -> None:
        """The peer has acknowledged the settings. From now on, it respects the stream window of this side."""
        if self.distance is not None:
            self.distance.settings_acknowledged()
        difference, self.stream_credit = size - self.stream_credit, size
        if difference:
            for stream in self.streams.values():
                stream.credit += difference

    def change_window(self, size: int) -> None:
        """The peer has changed the windows of all its streams.

        Raises:
            H2Error: a window is now too large.
        """
        difference, self.stream_window = size - self.stream_window, size
        if difference:
            for stream in self.streams.values():
                stream.window += difference
                check_window(stream.window)

    # Frames without effect

    def count_idle(self) -> None:
        """Count a frame without effect.

        Raises:
            H2Error: there are too many.
        """
        self._idle_frames += 1
        if self._idle_frames > self._limits.h2_idle_frames:
            raise H2Error("the peer sent too many frames without effect", code=ENHANCE_YOUR_CALM)

    def credit_idle(self, frames: int) -> None:
        """The peer sent a useful frame, so this number of its frames without effect no longer count."""
        if self._idle_frames > 0:
            self._idle_frames = self._idle_frames - frames if self._idle_frames > frames else 0

    def expect_idle(self, frames: int) -> None:
        """This side sent something to which the peer may react with this number of frames."""
        if self._idle_frames > -MAX_IDLE_CREDIT:
            self._idle_frames -= frames

    def reset_idle_count(self) -> None:
        """Reset the counter. Called regularly, for long connections."""
        self._idle_frames = min(self._idle_frames, 0)


def check_window(window: int) -> None:
    """Raises H2Error when a window is too large (RFC 9113 section 6.9.1)."""
    if window > MAX_WINDOW_SIZE:
        raise H2Error("a window is too large", code=FLOW_CONTROL_ERROR)


# The events of every message are plain classes, because compiled code
# creates and reads them much faster than named tuples.


class HeadReceived:
    """The headers of a request or a final response. None when they exceeded the limit."""

    __slots__ = ("ended", "fields", "stream_id")

    def __init__(self, stream_id: int, fields: list[Field] | None, *, ended: bool) -> None:
        self.stream_id = stream_id
        self.fields = fields
        self.ended = ended


class InformationalReceived(NamedTuple):
    """A 1xx response."""

    stream_id: int
    fields: list[Field]


class DataReceived:
    """Bytes of a body. They must be acknowledged when they were read."""

    __slots__ = ("data", "ended", "stream_id")

    def __init__(self, stream_id: int, data: bytes, *, ended: bool) -> None:
        self.stream_id = stream_id
        self.data = data
        self.ended = ended


class TrailersReceived:
    """Trailers, which end a message. None when they exceeded the limit."""

    __slots__ = ("fields", "stream_id")

    def __init__(self, stream_id: int, fields: list[Field] | None) -> None:
        self.stream_id = stream_id
        self.fields = fields


class ResetReceived(NamedTuple):
    """The peer reset a stream."""

    stream_id: int
    code: int


class WindowOpened(NamedTuple):
    """There may be room to send: on one stream, or on all (0)."""

    stream_id: int


class SettingsReceived(NamedTuple):
    """The settings of the peer have arrived (and were acknowledged)."""


class PingReceived(NamedTuple):
    """A PING that the codec has not answered: see ``H2Codec.report_pings``."""

    payload: bytes


class PingAcknowledged(NamedTuple):
    """The peer has read everything that was sent before the PING."""


class GoAway(NamedTuple):
    """The peer will not serve streams above ``last_stream_id``. Lower ones continue (RFC 9113 section 6.8)."""

    last_stream_id: int
    code: int


Event = (
    HeadReceived
    | InformationalReceived
    | DataReceived
    | TrailersReceived
    | ResetReceived
    | WindowOpened
    | SettingsReceived
    | PingReceived
    | PingAcknowledged
    | GoAway
)
