"""How gRPC writes messages and the status of a call into HTTP/2 bodies and trailers. Pure."""

from __future__ import annotations

from enum import IntEnum

from meshd.errors import MeshdError
from meshd.net.http.headers import Headers, read_grpc_message, read_grpc_status, write_grpc_message
from meshd.units import MIB

STATUS = b"grpc-status"
MESSAGE = b"grpc-message"


class Code(IntEnum):
    """gRPC's status codes (``google/rpc/code.proto``)."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


class CallFailed(MeshdError):
    """A call ended with another status than OK.

    Methods raise it to set the status, and clients raise it for a failed call.
    """

    def __init__(self, code: Code, message: str) -> None:
        super().__init__(f"gRPC status {code.name}{': ' if message else ''}{message}")
        self.code = code
        self.message = message


def write_status(code: Code, message: str = "") -> list[tuple[bytes, bytes]]:
    """The trailers that end a call."""
    fields = [(STATUS, b"%d" % code)]
    if message:
        fields.append((MESSAGE, write_grpc_message(message.encode("utf-8", "replace"))))
    return fields


_CODE_BY_HTTP_STATUS = {
    400: Code.INTERNAL,
    401: Code.UNAUTHENTICATED,
    403: Code.PERMISSION_DENIED,
    404: Code.UNIMPLEMENTED,
    429: Code.UNAVAILABLE,
    502: Code.UNAVAILABLE,
    503: Code.UNAVAILABLE,
    504: Code.UNAVAILABLE,
}
"""The gRPC status for an HTTP response without one. Source: gRPC's ``http-grpc-status-mapping.md``."""


def raise_for_grpc_status(status: int, *candidates: Headers | None) -> None:
    """Check whether a call has succeeded.

    Args:
        status: The HTTP status.
        candidates: The headers that may contain the gRPC status: the trailers, or the head of a response without a body.

    Raises:
        CallFailed: the call has failed.
    """
    for fields in candidates:
        value = fields.get(STATUS) if fields is not None else None
        if value is None or fields is None:
            continue
        code = Code(int(value)) if read_grpc_status(fields) in _KNOWN_CODES else Code.UNKNOWN
        if code is not Code.OK:
            raise CallFailed(code, read_grpc_message(fields.get(MESSAGE) or b""))
        return
    if status != 200:
        raise CallFailed(
            _CODE_BY_HTTP_STATUS.get(status, Code.UNKNOWN),
            f"the response has the HTTP status {status} and no gRPC status",
        )
    raise CallFailed(Code.INTERNAL, "the response ended without a gRPC status")


_KNOWN_CODES = frozenset(Code)


MAX_MESSAGE_SIZE = 4 * MIB
"""Maximum bytes of a received message. Source: gRPC's default."""
_PREFIX_SIZE = 5


def frame(message: bytes) -> bytes:
    """A message with its framing."""
    return frame_header(len(message)) + message


def frame_header(size: int) -> bytes:
    """The bytes before an uncompressed message of this size."""
    return b"\x00" + size.to_bytes(4, "big")


class FrameDecoder:
    """Splits the data of a body into messages.

    ``max_size``: maximum bytes of one message. Compression is never offered, so compressed messages are refused.
    """

    __slots__ = ("_held", "_max_size")

    def __init__(self, max_size: int = MAX_MESSAGE_SIZE) -> None:
        self._max_size = max_size
        self._held = bytearray()

    def feed(self, piece: bytes) -> None:
        """Add received data of the body."""
        self._held += piece

    def next(self) -> bytes | None:
        """The next complete message; None when more data is needed.

        Raises:
            CallFailed: the message is too large or compressed.
        """
        buffer = self._held
        if len(buffer) < _PREFIX_SIZE:
            return None
        if buffer[0]:
            raise CallFailed(Code.UNIMPLEMENTED, "the message is compressed, which was not offered")
        size = int.from_bytes(buffer[1:_PREFIX_SIZE], "big")
        if size > self._max_size:
            raise CallFailed(
                Code.RESOURCE_EXHAUSTED, f"the message has {size} bytes, more than the limit of {self._max_size}"
            )
        if len(buffer) < _PREFIX_SIZE + size:
            return None
        message = bytes(buffer[_PREFIX_SIZE : _PREFIX_SIZE + size])
        del buffer[: _PREFIX_SIZE + size]
        return message

    def end(self) -> None:
        """The body has ended.

        Raises:
            CallFailed: it ended in the middle of a message.
        """
        if self._held:
            raise CallFailed(Code.INTERNAL, "the body ended in the middle of a message")


def only_message(body: bytes) -> bytes:
    """The first message in a complete body, for calls with a single response message.

    Raises:
        CallFailed: there is no message, or it is invalid.
    """
    decoder = FrameDecoder()
    decoder.feed(body)
    message = decoder.next()
    if message is None:
        raise CallFailed(Code.INTERNAL, "the response has no message")
    return message
