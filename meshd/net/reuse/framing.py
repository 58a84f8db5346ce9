"""The frames of a reusable connection between two proxies, and their order. Pure.

A *stream* is one TCP connection of a client. The TLS handshake opens the first one::

    client   DATA ... END   OPEN            DATA ... END   OPEN ...
    server   DATA ... END        ACCEPTED   DATA ... END

A frame begins with one byte for its type, and three for the size of its payload. Only DATA has a payload.

RESET can take the place of END. It says that the sender's application has reset its connection, and reads no more. Many
do that routinely: PostgreSQL closes its socket without reading the client's last TLS record. After any other failure,
the whole connection is reset.

Rules:

- OPEN needs the end of both directions. So no byte of one stream can reach another.
- The client sends no DATA before ACCEPTED. So it can replace a stale connection without loss or repetition.
- Any other order is an error, after which the connection carries nothing more.
"""

from __future__ import annotations

from typing import Final

from meshd.errors import ProtocolError

HEADER_SIZE: Final = 4
MAX_PAYLOAD_SIZE: Final = 0xFFFFFF
"""The receiver passes on each part of a payload at once, so a large frame needs no memory."""

# The headers as numbers. DATA has the type 0, so its header is its size.
_OPEN: Final = 0x01000000
_ACCEPTED: Final = 0x02000000
_END: Final = 0x03000000
_RESET: Final = 0x04000000


def _render_header(header: int) -> bytes:
    return header.to_bytes(HEADER_SIZE, "big")


class Framing:
    """The state of one side. The ``send_`` methods return the bytes to send."""

    __slots__ = (
        "_has_failed",
        "_header",
        "_header_size",
        "_is_client",
        "_remaining",
        "has_received_end",
        "has_received_reset",
        "has_sent_end",
        "is_opening",
        "sent_size",
    )

    def __init__(self, *, is_client: bool) -> None:
        self._is_client = is_client
        self.has_sent_end = False
        self.has_received_end = False
        self.has_received_reset = False
        """Whether the received end was RESET."""
        self.is_opening = False
        """True between OPEN and ACCEPTED."""
        self.sent_size = 0
        """The bytes of payload that this side has sent in the latest stream."""
        self._has_failed = False
        self._header = 0
        self._header_size = 0
        """The bytes of the next header that have arrived."""
        self._remaining = 0
        """The bytes of the current payload that have not arrived."""

    def is_between_streams(self) -> bool:
        """Whether both directions have ended."""
        return self.has_sent_end and self.has_received_end and not self._has_failed

    def send_open(self) -> bytes:
        """Ask the server for the next stream."""
        if not self._is_client or self.is_opening or not self.is_between_streams():
            raise RuntimeError("only the client of an idle connection can open a stream")
        self.is_opening = True
        return _render_header(_OPEN)

    def send_accepted(self) -> bytes:
        """Begin the stream that the client has asked for."""
        if self._is_client or not self.is_opening or self._has_failed:
            raise RuntimeError("there is no stream to accept")
        self._begin_stream()
        return _render_header(_ACCEPTED)

    def send_data_header(self, size: int) -> bytes:
        """The header for a payload of this size, which the caller must send next."""
        if self.has_sent_end or size <= 0 or size > MAX_PAYLOAD_SIZE:
            raise RuntimeError("the stream cannot send this data")
        self.sent_size += size
        return _render_header(size)

    def send_end(self) -> bytes:
        """End this side's direction."""
        if self.has_sent_end:
            raise RuntimeError("the stream has already ended")
        self.has_sent_end = True
        return _render_header(_END)

    def send_reset(self) -> bytes:
        """End this side's direction with a failure."""
        self.send_end()
        return _render_header(_RESET)

    def receive(self, data: bytes) -> bytes:
        """Process any piece of the peer's bytes, and return the payload in it, which may be empty.

        Raises:
            ProtocolError: a frame is unknown or out of order.
        """
        if self._has_failed:
            raise self._fail()
        size = len(data)
        if size <= self._remaining:
            self._remaining -= size
            return data
        position = 0
        if not self._remaining:
            position = self._read_header(data, 0)
            if size - position <= self._remaining:
                # Most records have only one frame.
                self._remaining -= size - position
                return data[position:]
        pieces: list[bytes] = []
        while position < size:
            if self._remaining:
                end = min(size, position + self._remaining)
                pieces.append(data[position:end])
                self._remaining -= end - position
                position = end
            else:
                position = self._read_header(data, position)
        return b"".join(pieces)

    def _read_header(self, data: bytes, start: int) -> int:
        """Read the part of a header that has arrived. Returns the position after it."""
        end = min(len(data), start + HEADER_SIZE - self._header_size)
        header = self._header
        for position in range(start, end):
            header = header * 256 + data[position]
        self._header_size += end - start
        if self._header_size < HEADER_SIZE:
            self._header = header
        else:
            self._header = self._header_size = 0
            self._begin_frame(header)
        return end

    def _begin_frame(self, header: int) -> None:
        if 0 < header <= MAX_PAYLOAD_SIZE and not self.has_received_end:
            self._remaining = header
        elif header == _END and not self.has_received_end:
            self.has_received_end = True
        elif header == _RESET and not self.has_received_end:
            self.has_received_end = self.has_received_reset = True
        elif header == _OPEN and not self._is_client and not self.is_opening and self.is_between_streams():
            self.is_opening = True
        elif header == _ACCEPTED and self._is_client and self.is_opening:
            self._begin_stream()
        else:
            raise self._fail()

    def _begin_stream(self) -> None:
        self.is_opening = self.has_sent_end = self.has_received_end = self.has_received_reset = False
        self.sent_size = 0

    def _fail(self) -> ProtocolError:
        self._has_failed = True
        return ProtocolError("the other proxy sent an invalid frame on a reusable connection", detail="tcp_reuse")
