"""Finds forged headers in a connection that a sidecar relays as TCP, at a port without a declared protocol. Pure.

The application there may be a web server, which can take bytes for a request that the sidecar has not read as one:
HTTP/1.0, a request for a forward proxy, or a malformed request line. The sidecar removes no header from these.

So the first line decides. If no server could read it as a request line, the connection has another protocol, and its
data may contain anything. Otherwise, the connection ends before the name of a reserved header is complete. This holds for
all of its bytes, because only the server knows where the next request begins.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final, NoReturn

from meshd.errors import ConnectionLost
from meshd.protocol.snapshot.names import RESERVED_SPELLINGS
from meshd.units import KIB

MAX_BINARY_LINE_SIZE: Final = 64 * KIB
"""Python's ``http.server`` accepts any bytes in a request line of this size. Other servers accept only text."""
_OVERLAP: Final = 32
"""More than the longest match of a pattern, which may be split between two pieces."""
_BLANKS: Final = b" \t\r\n\v\f\x1c\x1d\x1e\x1f\x85\xa0"
"""What Python's ``http.server`` skips around the words of a request line."""
_BLANK: Final = b"[%b]" % _BLANKS
_METHOD: Final = re.compile(rb"[A-Z][A-Z_-]+(?!\r?\n|\r\Z)%b|\0\r\n" % _BLANK)
"""A line without a version needs a known method. A header of the PROXY protocol may precede a request."""
_VERSION: Final = re.compile(rb"%b(?i:HTTP)/" % _BLANK)
_BINARY: Final = re.compile(rb"[\0-\x08\x0e-\x1b]")
_RESERVED: Final = re.compile(rb"%b[\s:]" % RESERVED_SPELLINGS.encode())
_HTTP2: Final = b"pri * http/2"
"""HTTP/2 compresses the names of headers."""


def has_reserved_header(data: bytes) -> bool:
    """Whether a server may find a header in these bytes that only a proxy may set."""
    lowered = data.lower()
    return _HTTP2 in lowered or _RESERVED.search(lowered) is not None


class ForgeryCheck:
    """The check of one client's bytes.

    Args:
        on_refusal: Gets the reason of a refusal.
        is_strict: A policy of the port checks requests or sets headers, so nothing that may be a request passes.
        is_request: The connection is known to begin with a request.
    """

    __slots__ = ("_is_binary", "_is_request", "_is_strict", "_on_refusal", "_size", "_start", "_tail", "is_done")

    def __init__(
        self, on_refusal: Callable[[str], object], *, is_strict: bool = False, is_request: bool = False
    ) -> None:
        self._on_refusal = on_refusal
        self._is_strict = is_strict
        self._is_request = is_request
        self._is_binary = False
        self._size = 0
        self._start = b""
        self._tail = b""
        self.is_done = False
        """Whether the connection has another protocol, so that its further bytes need no check."""

    def is_other_protocol(self, first_bytes: bytes) -> bool:
        """Whether these bytes alone would end the check."""
        trial = ForgeryCheck(self._on_refusal)
        trial._read_first_line(first_bytes)
        return trial.is_done and not self._is_request

    def check(self, piece: bytes, *, has_response: bool = False) -> None:
        """Check the next bytes before the server gets them. ``has_response``: the server has sent something.

        Raises:
            ConnectionLost: the server must not get them.
        """
        if self.is_done:
            return
        if not self._is_request:
            # A web server that responds to an unfinished binary line has refused it.
            if has_response and self._is_binary:
                self.is_done = True
                return
            self._read_first_line(piece)
        if self._is_request and self._is_strict:
            self._refuse("the first line may be an HTTP request, which a policy must check")
        data = self._tail + piece
        if self._is_request and has_reserved_header(data):
            self._refuse(
                "a request that passes as TCP may have a header that only a proxy may set, such as x-meshd-caller"
            )
        self._tail = data[-_OVERLAP:]

    def _refuse(self, problem: str) -> NoReturn:
        reason = f"{problem}: declare the port as http or tcp"
        self._on_refusal(reason)
        raise ConnectionLost(reason)

    def _read_first_line(self, piece: bytes) -> None:
        if not self._size:
            piece = piece.lstrip(_BLANKS)
        self._start += piece[: _OVERLAP - len(self._start)]
        line, line_end, _ = piece.partition(b"\n")
        before = self._tail[-self._size :] if self._size else b""
        self._size += len(line)
        self._is_binary = self._is_binary or _BINARY.search(line) is not None
        is_long = self._size > MAX_BINARY_LINE_SIZE
        if _METHOD.match(self._start) or _VERSION.search(before + line) or (is_long and not self._is_binary):
            self._is_request = True
        elif line_end or is_long:
            self.is_done = True
