"""The frames, settings and error codes of HTTP/2, and the errors that a client reports when a stream or connection ends. Pure.

Source: RFC 9113 sections 4 to 7.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Final

from meshd.errors import ConnectionLost, NoResponseError, ProtocolError, ResponseFlag, UpstreamError, with_cause
from meshd.net.http.limits import HttpLimits

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
HEADER_SIZE: Final = 9
"""The first bytes of a frame: three for the length, the kind, the flags, and four for the stream."""
_write_header: Final[Callable[[int, int, int], bytes]] = struct.Struct(">IBI").pack
DATA: Final = 0
HEADERS: Final = 1
PRIORITY: Final = 2
RST_STREAM: Final = 3
SETTINGS: Final = 4
PUSH_PROMISE: Final = 5
PING: Final = 6
GOAWAY: Final = 7
WINDOW_UPDATE: Final = 8
CONTINUATION: Final = 9

ACK: Final = 0x1
END_STREAM: Final = 0x1
END_HEADERS: Final = 0x4
PADDED: Final = 0x8
WITH_PRIORITY: Final = 0x20

NO_ERROR: Final = 0x0
PROTOCOL_ERROR: Final = 0x1
INTERNAL_ERROR: Final = 0x2
FLOW_CONTROL_ERROR: Final = 0x3
STREAM_CLOSED: Final = 0x5
FRAME_SIZE_ERROR: Final = 0x6
REFUSED_STREAM: Final = 0x7
CANCEL: Final = 0x8
COMPRESSION_ERROR: Final = 0x9
CONNECT_ERROR: Final = 0xA
ENHANCE_YOUR_CALM: Final = 0xB

CODES: Final = (
    "NO_ERROR", "PROTOCOL_ERROR", "INTERNAL_ERROR", "FLOW_CONTROL_ERROR", "SETTINGS_TIMEOUT", "STREAM_CLOSED",
    "FRAME_SIZE_ERROR", "REFUSED_STREAM", "CANCEL", "COMPRESSION_ERROR", "CONNECT_ERROR", "ENHANCE_YOUR_CALM",
    "INADEQUATE_SECURITY", "HTTP_1_1_REQUIRED",
)  # fmt: skip
"""The names of error codes for messages (RFC 9113 section 7)."""

MAX_PAYLOAD_SIZE: Final = 16 * 1024
"""The frame size that every peer accepts (RFC 9113 section 6.5.2). meshd never offers more."""
OUR_PING: Final = b"meshd\0\0\0"
MAX_STREAM_ID: Final = 0x7FFF_FFFF
MAX_WINDOW_SIZE: Final = 0x7FFF_FFFF


def error_code_name(code: int) -> str:
    """The name of an error code."""
    return f"code {code}, {CODES[code]}" if code < len(CODES) else f"the unknown code {code}"


class H2Error(ProtocolError):
    """The peer violated HTTP/2, so that the connection must end.

    Args:
        message: What the peer did.
        code: The error code for GOAWAY (RFC 9113 section 7).
    """

    def __init__(self, message: str, *, code: int = PROTOCOL_ERROR) -> None:
        super().__init__(message, detail="http2.protocol_error" if code != ENHANCE_YOUR_CALM else "http2.flood")
        self.code = code


def frame_header(kind: int, flags: int, stream_id: int, size: int) -> bytes:
    """The bytes before a payload of this size, which is at most 16 MiB."""
    return _write_header(size * 256 + kind, flags, stream_id)


def frame(kind: int, flags: int, stream_id: int, payload: bytes = b"") -> bytes:
    """A whole frame."""
    return frame_header(kind, flags, stream_id, len(payload)) + payload


def head_frames(stream_id: int, block: bytes, *, end: bool) -> bytes:
    """A header block in as many frames as necessary."""
    flags = END_STREAM if end else 0
    if len(block) <= MAX_PAYLOAD_SIZE:
        return frame(HEADERS, flags | END_HEADERS, stream_id, block)
    frames = [frame(HEADERS, flags, stream_id, block[:MAX_PAYLOAD_SIZE])]
    for offset in range(MAX_PAYLOAD_SIZE, len(block), MAX_PAYLOAD_SIZE):
        last = END_HEADERS if offset + MAX_PAYLOAD_SIZE >= len(block) else 0
        frames.append(frame(CONTINUATION, last, stream_id, block[offset : offset + MAX_PAYLOAD_SIZE]))
    return b"".join(frames)


def goaway_frame(last_stream_id: int, code: int) -> bytes:
    """A GOAWAY without debug data."""
    return frame(GOAWAY, 0, 0, last_stream_id.to_bytes(4, "big") + code.to_bytes(4, "big"))


def unpad(payload: bytes, flags: int) -> bytes:
    """A payload without its padding (RFC 9113 section 6.1).

    Raises:
        H2Error: the padding is longer than the payload.
    """
    if not flags & PADDED:
        return payload
    if not payload or payload[0] >= len(payload):
        raise H2Error("the padding is longer than the frame")
    return payload[1 : len(payload) - payload[0]]


HEADER_TABLE_SIZE: Final = 1
ENABLE_PUSH: Final = 2
MAX_CONCURRENT_STREAMS: Final = 3
INITIAL_WINDOW_SIZE: Final = 4
MAX_FRAME_SIZE: Final = 5
MAX_HEADER_LIST_SIZE: Final = 6
ENABLE_CONNECT_PROTOCOL: Final = 8
INDEPENDENT_STREAMS: Final = 0xF6D5
"""meshd's own setting: unread data of a stream does not use the window of the connection. Other programs ignore unknown
settings (RFC 9113 section 6.5.2)."""

_SETTING: Final = struct.Struct(">HI")
_FRAME_SIZE_LIMIT: Final = 2**24 - 1


def max_header_list(limits: HttpLimits, *, client: bool) -> int:
    """Maximum bytes of a header list that this side accepts."""
    return limits.max_response_head if client else limits.max_head


def write_settings(limits: HttpLimits, *, client: bool, extended_connect: bool) -> bytes:
    """The settings of this side as the payload of a SETTINGS frame."""
    settings = {
        INITIAL_WINDOW_SIZE: limits.h2_stream_window,
        MAX_HEADER_LIST_SIZE: max_header_list(limits, client=client),
    }
    if client:
        settings[ENABLE_PUSH] = 0
    else:
        settings[MAX_CONCURRENT_STREAMS] = limits.h2_max_streams
        settings[INDEPENDENT_STREAMS] = 1
        if extended_connect:
            settings[ENABLE_CONNECT_PROTOCOL] = 1
    return b"".join(_SETTING.pack(*setting) for setting in settings.items())


def max_streams_frame(streams: int) -> bytes:
    """A SETTINGS frame that changes the number of concurrent streams."""
    return frame(SETTINGS, 0, 0, _SETTING.pack(MAX_CONCURRENT_STREAMS, streams))


def read_settings(payload: bytes, *, of_client: bool) -> dict[int, int]:
    """The settings in a frame. If a setting is repeated, the last value counts.

    Raises:
        H2Error: a value is not allowed.
    """
    if len(payload) % _SETTING.size:
        raise H2Error("a SETTINGS frame is incomplete", code=FRAME_SIZE_ERROR)
    settings: dict[int, int] = {}
    for setting, value in _SETTING.iter_unpack(payload):
        settings[setting] = value
        if setting == INITIAL_WINDOW_SIZE:
            if value > MAX_WINDOW_SIZE:
                raise H2Error("the initial window in SETTINGS is too large", code=FLOW_CONTROL_ERROR)
        elif setting == MAX_FRAME_SIZE:
            if not MAX_PAYLOAD_SIZE <= value <= _FRAME_SIZE_LIMIT:
                raise H2Error("the frame size in SETTINGS is not allowed")
        elif (setting in (ENABLE_PUSH, ENABLE_CONNECT_PROTOCOL) and value > 1) or (
            setting == ENABLE_PUSH and value and not of_client
        ):
            raise H2Error("a setting must be 0 or 1, or is only allowed for clients")
    return settings


_REFUSED: Final = "remote refused stream reset"


def unprocessed_stream_error(cause: str) -> NoResponseError:
    """The connection ends, and the server has not processed this exchange."""
    return NoResponseError(_REFUSED, ResponseFlag.UPSTREAM_REMOTE_RESET, cause=cause, sent=False)


def stream_reset_error(code: int) -> UpstreamError:
    """The server reset the stream."""
    flag = ResponseFlag.UPSTREAM_REMOTE_RESET
    if code == REFUSED_STREAM:
        return UpstreamError(_REFUSED, flag, cause="refused", sent=False)
    cause = f"the server reset the request with {error_code_name(code)}"
    return UpstreamError("remote reset", flag, cause=cause, sent=True, reset_code=code)


def connection_ended_error(error: Exception, *, answered: bool) -> Exception:
    """The connection ended during an exchange. ``answered``: whether the server had sent any response to it."""
    if isinstance(error, ProtocolError):
        return ProtocolError(str(error), status=502, detail=error.detail)
    # Without any response, the connection may have been ending before the request arrived, as with HTTP/1.1.
    kind = UpstreamError if answered else NoResponseError
    return kind("connection termination", ResponseFlag.UPSTREAM_TERMINATION, cause=str(error), sent=True)


def truncated_body_error(message: str, cause: Exception) -> Exception:
    """The error for the reader of a body, with its cause."""
    return with_cause(ConnectionLost(message), cause)
