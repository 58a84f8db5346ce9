"""Reads HTTP/2 frames and converts them to events. A frame that breaks a rule ends the connection. Pure.

Every violation of the rules for frames ends the connection, even where the RFC only requires the end of a stream
(section 5.4.1 allows this). So a peer cannot cause work with repeated errors. Errors in the content of a message are
found later (``net/http/h2/heads.py``) and end one exchange.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from meshd.net.http.h2 import frames
from meshd.net.http.h2.frames import (
    ACK,
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    ENHANCE_YOUR_CALM,
    FLOW_CONTROL_ERROR,
    FRAME_SIZE_ERROR,
    GOAWAY,
    HEADER_SIZE,
    HEADERS,
    MAX_PAYLOAD_SIZE,
    MAX_STREAM_ID,
    MAX_WINDOW_SIZE,
    OUR_PING,
    PING,
    PREFACE,
    PRIORITY,
    PUSH_PROMISE,
    RST_STREAM,
    SETTINGS,
    STREAM_CLOSED,
    WINDOW_UPDATE,
    WITH_PRIORITY,
    H2Error,
    frame,
    unpad,
)
from meshd.net.http.h2.heads import Field
from meshd.net.http.h2.hpack import HpackDecoder, HpackEncoder
from meshd.net.http.h2.state import (
    DataReceived,
    Event,
    GoAway,
    H2State,
    HeadReceived,
    InformationalReceived,
    PingAcknowledged,
    PingReceived,
    ResetReceived,
    SettingsReceived,
    Stream,
    TrailersReceived,
    WindowOpened,
    check_window,
)
from meshd.net.http.limits import HttpLimits
from meshd.units import KIB

MAX_DATA_FRAME_SIZE: Final = 64 * KIB
"""Maximum bytes of a body in one frame, if the peer accepts so many."""
_IDLE_CREDIT_PER_HEAD: Final = 8
_PRIORITY_SIZE: Final = 5
_HEADERS_KIND: Final = bytes((HEADERS,))
_SETTINGS_ACK: Final = frame(SETTINGS, ACK, 0)


class H2Reader:
    """The reader of one connection. Created by its codec.

    Args:
        state: The state of the connection.
        encoder: Its table depends on the settings of the peer.
        limits: The limits for the peer.
    """

    __slots__ = (
        "_block",
        "_block_ends_stream",
        "_block_stream_id",
        "_decoder",
        "_encoder",
        "_has_settings",
        "_head_count",
        "_held",
        "_limits",
        "_preface",
        "_state",
        "reports_pings",
    )

    def __init__(self, state: H2State, encoder: HpackEncoder, limits: HttpLimits) -> None:
        self._state = state
        self._encoder = encoder
        self._limits = limits
        self.reports_pings = False
        self._decoder = HpackDecoder(frames.max_header_list(limits, client=state.client))
        # Incomplete received data: the preface, a frame, or a header block.
        self._preface = b"" if state.client else PREFACE
        self._has_settings = False
        self._held = b""
        self._block: list[bytes] = []
        self._block_ends_stream = False
        self._head_count = 0
        self._block_stream_id = 0
        """The stream of the incomplete header block; 0 when there is none."""

    def read(self, data: bytes, events: list[Event]) -> None:
        """Read received data, and add its events to ``events``.

        Raises:
            H2Error: the connection must end.
        """
        if self._held:
            data = self._held + data
        offset = self._read_preface(data) if self._preface else 0
        last = len(data) - HEADER_SIZE
        while offset <= last:
            # Compiled code reads single bytes several times as fast as it calls ``struct``.
            kind, flags = data[offset + 3], data[offset + 4]
            start = offset + HEADER_SIZE
            end = start + (data[offset] * 0x100 + data[offset + 1]) * 0x100 + data[offset + 2]
            if not self._has_settings:
                if kind != SETTINGS or flags & ACK:
                    raise H2Error("the received data is not HTTP/2")
                self._has_settings = True
            if end - start > MAX_PAYLOAD_SIZE:
                raise H2Error("a frame is too large", code=FRAME_SIZE_ERROR)
            if end > len(data):
                break
            stream_id = (
                ((data[offset + 5] & 0x7F) * 0x100 + data[offset + 6]) * 0x100 + data[offset + 7]
            ) * 0x100 + data[offset + 8]
            offset = end
            if self._block_stream_id and (kind != CONTINUATION or stream_id != self._block_stream_id):
                raise H2Error("another frame interrupts a header block")
            if kind == HEADERS:
                self._headers(stream_id, flags, data[start:end], events)
            elif kind == DATA:
                self._data(stream_id, flags, data[start:end], events)
            elif (read := _READERS.get(kind)) is None:
                self._state.count_idle()
            else:
                read(self, stream_id, flags, data[start:end], events)
        self._held = data[offset:]

    @property
    def unfinished_head(self) -> int:
        """The number of the incomplete header block, even in the middle of a frame; 0 when there is none."""
        return self._head_count + 1 if self._block_stream_id or self._held[3:4] == _HEADERS_KIND else 0

    def _read_preface(self, data: bytes) -> int:
        received = data[: len(self._preface)]
        if not self._preface.startswith(received):
            raise H2Error("the received data is not HTTP/2")
        self._preface = self._preface[len(received) :]
        return len(received)

    # Messages

    def _headers(self, stream_id: int, flags: int, payload: bytes, events: list[Event]) -> None:
        payload = unpad(payload, flags)
        if flags & WITH_PRIORITY:
            _check_priority(stream_id, payload[:_PRIORITY_SIZE])
            payload = payload[_PRIORITY_SIZE:]
        if flags & END_HEADERS:
            self._head(stream_id, payload, events, ended=bool(flags & END_STREAM))
        elif not stream_id:
            raise H2Error("a HEADERS frame has no stream")
        else:
            self._block = [payload]
            self._block_stream_id = stream_id
            self._block_ends_stream = bool(flags & END_STREAM)

    def _continuation(self, stream_id: int, flags: int, payload: bytes, events: list[Event]) -> None:
        if not self._block_stream_id:
            raise H2Error("a CONTINUATION frame follows no header block")
        self._state.count_idle()
        self._block.append(payload)
        if sum(map(len, self._block)) > 2 * self._decoder.max_list:
            raise H2Error("a header block is too long", code=ENHANCE_YOUR_CALM)
        if flags & END_HEADERS:
            block, self._block = b"".join(self._block), []
            self._block_stream_id = 0
            self._head(stream_id, block, events, ended=self._block_ends_stream)

    def _head(self, stream_id: int, block: bytes, events: list[Event], *, ended: bool) -> None:
        state = self._state
        self._head_count += 1
        # In every case, the compression table must stay in sync with the peer.
        fields = self._decoder.decode(block)
        stream = state.streams.get(stream_id)
        if stream is None and (state.client or stream_id <= state.highest_peer_stream or not stream_id & 1):
            state.check_late(stream_id)
            if not state.client:
                # As for resets: this proxy itself determines how many responses a server sends.
                state.count_idle()
            return
        state.credit_idle(_IDLE_CREDIT_PER_HEAD)
        if stream is None:
            state.highest_peer_stream = stream_id
            stream = state.streams[stream_id] = Stream(state.stream_window, state.stream_credit)
            stream.receiving = not ended
            events.append(HeadReceived(stream_id, fields, ended=ended))
            return
        if not stream.receiving:
            raise _stream_closed_error()
        if stream.answered or not state.client:
            if not ended:
                raise H2Error("the message has a second head")
            events.append(TrailersReceived(stream_id, fields))
        elif fields and _is_informational(fields[0]):
            if ended:
                raise H2Error("a response ends before its final head")
            events.append(InformationalReceived(stream_id, fields))
        else:
            stream.answered = True
            events.append(HeadReceived(stream_id, fields, ended=ended))
        if ended:
            state.end_receiving(stream_id, stream)

    def _data(self, stream_id: int, flags: int, payload: bytes, events: list[Event]) -> None:
        state, size = self._state, len(payload)
        state.credit -= size
        stream = state.streams.get(stream_id)
        if stream is None:
            state.check_late(stream_id)
        elif not stream.receiving:
            raise _stream_closed_error()
        elif state.client and not stream.answered:
            raise H2Error("a body arrived before its head")
        else:
            stream.credit -= size
        if state.credit < 0 or (stream is not None and stream.credit < 0):
            raise H2Error("the peer sent more data than the window allows", code=FLOW_CONTROL_ERROR)
        data = unpad(payload, flags)
        state.count_arrived(size)
        if stream is None:
            if not (data or state.client):
                state.count_idle()
            return
        if size != len(data):
            state.acknowledge(stream_id, size - len(data))
        ended = bool(flags & END_STREAM)
        if data or ended:
            state.credit_idle(1)
            events.append(DataReceived(stream_id, data, ended=ended))
        else:
            state.count_idle()
        if ended:
            state.end_receiving(stream_id, stream)

    # The connection

    def _reset(self, stream_id: int, _flags: int, payload: bytes, events: list[Event]) -> None:
        _check_size(payload, 4)
        state = self._state
        if state.streams.pop(stream_id, None) is not None:
            events.append(ResetReceived(stream_id, int.from_bytes(payload, "big")))
        elif state.is_unstarted(stream_id):
            raise H2Error("the peer reset a stream that does not exist")
        elif not state.client:
            # A server may have good reasons to reset streams, and this proxy controls their number.
            state.count_idle()

    def _window_update(self, stream_id: int, _flags: int, payload: bytes, events: list[Event]) -> None:
        _check_size(payload, 4)
        state = self._state
        state.count_idle()
        increment = int.from_bytes(payload, "big") & MAX_WINDOW_SIZE
        if not increment:
            raise H2Error("a WINDOW_UPDATE frame has the increment 0")
        if not stream_id:
            state.window += increment
            check_window(state.window)
            state.peak_window = max(state.peak_window, state.window)
        else:
            stream = state.streams.get(stream_id)
            if stream is None:
                if state.is_unstarted(stream_id):
                    raise H2Error("a WINDOW_UPDATE frame names a stream that does not exist")
                return
            stream.window += increment
            check_window(stream.window)
        events.append(WindowOpened(stream_id))

    def _settings(self, stream_id: int, flags: int, payload: bytes, events: list[Event]) -> None:
        state = self._state
        state.count_idle()
        if stream_id:
            raise H2Error("a SETTINGS frame names a stream")
        if flags & ACK:
            _check_size(payload, 0)
            state.change_credit(self._limits.h2_stream_window)
            return
        settings = frames.read_settings(payload, of_client=not state.client)
        for setting, value in settings.items():
            if setting == frames.INITIAL_WINDOW_SIZE:
                state.change_window(value)
            elif setting == frames.HEADER_TABLE_SIZE:
                self._encoder.resize(value)
            elif setting == frames.MAX_FRAME_SIZE:
                state.max_frame = min(value, MAX_DATA_FRAME_SIZE)
            elif setting == frames.MAX_CONCURRENT_STREAMS:
                state.peer_max_streams = value
            elif setting == frames.ENABLE_CONNECT_PROTOCOL:
                state.peer_extended_connect = bool(value)
            elif setting == frames.INDEPENDENT_STREAMS:
                state.peer_independent_streams = value == 1
        state.put(_SETTINGS_ACK)
        events.append(SettingsReceived())

    def _ping(self, stream_id: int, flags: int, payload: bytes, events: list[Event]) -> None:
        self._state.count_idle()
        _check_size(payload, 8)
        if stream_id:
            raise H2Error("a PING frame names a stream")
        if not flags & ACK and self.reports_pings:
            events.append(PingReceived(payload))
        elif not flags & ACK:
            self._state.put(frame(PING, ACK, 0, payload))
        elif payload == OUR_PING:
            events.append(PingAcknowledged())

    def _goaway(self, stream_id: int, _flags: int, payload: bytes, events: list[Event]) -> None:
        self._state.count_idle()
        if stream_id:
            raise H2Error("a GOAWAY frame names a stream")
        if len(payload) < 8:
            raise H2Error("a GOAWAY frame is too short", code=FRAME_SIZE_ERROR)
        last = int.from_bytes(payload[:4], "big") & MAX_STREAM_ID
        events.append(GoAway(last, int.from_bytes(payload[4:8], "big")))

    def _priority(self, stream_id: int, _flags: int, payload: bytes, _events: list[Event]) -> None:
        self._state.count_idle()
        if not stream_id:
            raise H2Error("a PRIORITY frame has no stream")
        _check_priority(stream_id, payload)

    def _push(self, _stream_id: int, _flags: int, _payload: bytes, _events: list[Event]) -> None:
        raise H2Error("the peer sent a push, which is not allowed")


_READERS: Final[dict[int, Callable[[H2Reader, int, int, bytes, list[Event]], None]]] = {
    PRIORITY: H2Reader._priority,
    RST_STREAM: H2Reader._reset,
    SETTINGS: H2Reader._settings,
    PUSH_PROMISE: H2Reader._push,
    PING: H2Reader._ping,
    GOAWAY: H2Reader._goaway,
    WINDOW_UPDATE: H2Reader._window_update,
    CONTINUATION: H2Reader._continuation,
}
"""For all frames except HEADERS and DATA, by their kinds. Unknown kinds must be ignored (RFC 9113 section 5.5)."""


def _stream_closed_error() -> H2Error:
    return H2Error("a frame follows the end of its stream", code=STREAM_CLOSED)


def _check_size(payload: bytes, size: int) -> None:
    if len(payload) != size:
        raise H2Error("a frame has a wrong size for its kind", code=FRAME_SIZE_ERROR)


def _check_priority(stream_id: int, payload: bytes) -> None:
    """Priorities are ignored, but must be valid (RFC 9113 section 6.3, RFC 7540 section 5.3.1)."""
    _check_size(payload, _PRIORITY_SIZE)
    if int.from_bytes(payload[:4], "big") & MAX_STREAM_ID == stream_id:
        raise H2Error("a stream depends on itself")


def _is_informational(field: Field) -> bool:
    return field.name == b":status" and field.value[:1] == b"1" and field.value != b"101"
