"""Reads an HTTP/1.1 head by comparing its lines with those of an earlier head of the connection. Pure.

Most heads of a connection have the same headers in the same order, and only a few values change: the path, an id, a
date, the length. A line that is equal to the earlier one needs no check. In a changed line, the name must be the same,
so only the value needs a check. In the compiled form, this takes two thirds of the time of the parser.

The result is exactly that of ``net/http/h1/parser.py`` (a property test compares both). ``None`` means that the parser
must read the head: another line has changed, or a value is not ordinary.
"""

from __future__ import annotations

import re
from typing import Final

from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.http.limits import MOST_KEPT

_RENEW_EVERY: Final = 16
"""The second head in a row that the parser reads becomes the template, and then one of this number."""
_VALUE: Final = re.compile(rb"[\t\x20-\x7e\x80-\xff]*+")
_LENGTH: Final = re.compile(rb"(?i:content-length): ([1-9][0-9]{0,17}+)")
"""Without 0, because a message without a body has another framing."""
_REQUEST_LINE: Final = re.compile(rb"([A-Z]++) (/[!-\"$-~]*+) HTTP/1\.1")


class _Lines:
    """The header lines of an ordinary head.

    Args:
        raw: The head, including the blank line at its end.
        headers: The headers that the parser has found in it.
    """

    __slots__ = ("_dropped", "_length_line", "_lines", "_names", "first", "length")

    def __init__(self, raw: bytes, headers: Headers) -> None:
        self._lines = lines = raw.split(b"\r\n")
        self.first = lines.pop(0)
        kept = set(headers.block.split(b"\r\n"))
        self._names = [line[: line.find(b":") + 1] if line in kept else b"" for line in lines]
        """The beginning of each line that is in the headers; b"" for the lines that a head stores in another form."""
        self._dropped = [at for at in range(len(lines) - 3, -1, -1) if not self._names[at]]
        """The indices of these other lines, the last one first."""
        lengths = [lines[at] for at in self._dropped if _LENGTH.fullmatch(lines[at]) is not None]
        self._length_line = lengths[0] if lengths else None
        self.length = 0
        """The only mutable state: the Content-Length of the last call of ``read``; 0 if it had not changed."""

    def read(self, lines: list[bytes]) -> Headers | None:
        """The headers in the lines of another head, without its first line. Changes the list."""
        if len(lines) != len(self._lines):
            return None
        self.length = 0
        for line, known, name in zip(lines, self._lines, self._names):  # noqa: B905 - faster, and the lengths are equal
            if line == known:
                continue
            if name:
                if not line.startswith(name) or _VALUE.fullmatch(line) is None:
                    return None
            elif known is self._length_line and (length := _LENGTH.fullmatch(line)) is not None:
                self.length = int(length[1])
            else:
                return None
        lines.pop()
        for at in self._dropped:
            lines.pop(at)
        block = b"\r\n".join(lines)
        return Headers(block, b"\r\n" + block.lower())


class _Template:
    """Decides which head of a connection becomes the template."""

    __slots__ = ("_lines", "_misses", "keep_alive")

    def __init__(self) -> None:
        self._lines: _Lines | None = None
        self._misses = 0
        """The number of heads in a row that the parser has read."""
        self.keep_alive = False

    def _take(self, raw: bytes, headers: Headers, *, keep_alive: bool) -> bool:
        # A new template costs as much as it saves for one head. So connections with a single head get none, and those
        # whose heads are never similar get few.
        self._misses += 1
        if self._misses % _RENEW_EVERY != 2 or len(raw) > MOST_KEPT:
            return False
        self._lines = _Lines(raw, headers)
        self.keep_alive = keep_alive
        return True


class RequestTemplate(_Template):
    """An earlier request of one connection, and the parser's result for it."""

    __slots__ = ("_head",)

    def __init__(self) -> None:
        super().__init__()
        self._head: RequestHead | None = None

    def note(self, raw: bytes, head: RequestHead, *, keep_alive: bool) -> None:
        """The parser has read an ordinary head."""
        # A target with a host overrides the Host header, so it is not only a path.
        if raw.startswith(head.method + b" /") and self._take(raw, head.headers, keep_alive=keep_alive):
            self._head = head.copy()

    def read(self, raw: bytes) -> RequestHead | None:
        """The head in ``raw``, which ends with its first blank line."""
        known, before = self._lines, self._head
        if known is None or before is None:
            return None
        lines = raw.split(b"\r\n")
        first = lines.pop(0)
        headers = known.read(lines)
        if headers is None:
            return None
        head = before.copy(headers)
        if first != known.first:
            start = _REQUEST_LINE.fullmatch(first)
            if start is None or start[1] != head.method:
                return None
            head.target = start[2]
        if known.length:
            head.length = known.length
        self._misses = 0
        return head


class ResponseTemplate(_Template):
    """An earlier response of one connection, and the parser's result for it."""

    __slots__ = ("_head", "_method", "framing")

    def __init__(self) -> None:
        super().__init__()
        self._head: ResponseHead | None = None
        self._method = b""
        self.framing = 0

    def note(self, raw: bytes, method: bytes, head: ResponseHead, framing: int, *, keep_alive: bool) -> None:
        """The parser has read an ordinary head, the response to a request with this method."""
        if self._take(raw, head.headers, keep_alive=keep_alive):
            self._head, self._method, self.framing = head.copy(), method, framing

    def read(self, raw: bytes, method: bytes) -> ResponseHead | None:
        """The head in ``raw``, which ends with its first blank line."""
        known, before = self._lines, self._head
        if known is None or before is None or method != self._method:
            return None
        lines = raw.split(b"\r\n")
        headers = known.read(lines) if lines.pop(0) == known.first else None
        if headers is None:
            return None
        head = before.copy(headers)
        if known.length:
            head.length = known.length
        self._misses = 0
        return head
