"""Gives an irregular HTTP/1 response head with only one possible meaning its regular form. Pure.

The proxy is the first program that reads a response of its server, and the client gets only the repaired form. So
responses need less strictness than requests, which another proxy may have read differently before. What is still
irregular afterwards is refused by ``net/http/validation.py``.

Source: RFC 9112 sections 2.2, 4, 5.1, 5.2 and 6.3, RFC 9110 sections 5.5 and 8.6.
"""

from __future__ import annotations

import re
from typing import Final

from meshd.net.http.validation import TOKEN, list_members

_BARE_LF: Final = re.compile(rb"(?<!\r)\n")
_FOLD: Final = re.compile(rb"(?<![\t ])[\t ]*+\r\n[\t ]++")
_CONTROL: Final = re.compile(rb"[\x01-\x08\x0b\x0c\x0e-\x1f\x7f]")
"""Without NUL and CR, at which some programs end a line."""
_STATUS_LINE: Final = re.compile(rb"HTTP/(1\.[0-9]|2\.0)[\t ]++([0-9]{3})(?:[\t ](.*))?")
_NAME: Final = re.compile(TOKEN + rb"++")
_FRAMING_NAME: Final = re.compile(rb"(?i)content[^a-z]*+length|transfer[^a-z]*+encoding")
_LENGTH: Final = b"content-length"
_CODING: Final = b"transfer-encoding"


def repair_response(raw: bytes, method: bytes) -> bytes:
    """The regular form of a response head.

    If the server has made a mistake about the end of a line or of the message, further bytes may follow the response.
    Then the result has ``connection: close``.

    Args:
        raw: The head, including the blank line at its end.
        method: The method of the request.
    """
    # Among lines with CR LF, a bare LF may be part of a value that the server has copied from a request.
    complete = raw if b"\r" in raw else raw.replace(b"\n", b"\r\n")
    first, _, block = complete[:-2].partition(b"\r\n")
    match = _STATUS_LINE.fullmatch(_CONTROL.sub(b" ", first))
    if match is None or block[:1] in (b" ", b"\t") or _BARE_LF.search(complete):
        return complete
    version = b"1.0" if match[1] == b"1.0" else b"1.1"
    lines = repair_lines(block)
    framing = [line for line in lines if _name(line) in (_LENGTH, _CODING)]
    repaired = _repair_framing(framing, int(match[2]), method)
    if repaired != framing or complete != raw or version != match[1]:
        lines = [*(line for line in lines if _name(line) not in (_LENGTH, _CODING)), *repaired, b"connection: close"]
    return b"\r\n".join([b"HTTP/%b %b %b" % (version, match[2], match[3] or b""), *lines, b"", b""])


def repair_lines(block: bytes) -> list[bytes]:
    """The lines of headers or trailers, which each end with CR LF, without folds, control characters and invalid names."""
    lines = []
    for line in _FOLD.sub(b" ", block).split(b"\r\n")[:-1]:
        name, colon, value = line.partition(b":")
        name = name.rstrip(b" \t")
        is_framing = _FRAMING_NAME.search(name) is not None
        if colon and _NAME.fullmatch(name):
            lines.append(b"%b:%b" % (name, value if is_framing else _CONTROL.sub(b" ", value)))
        elif is_framing or not colon or b"\r" in line or b"\n" in line:
            # The server may have meant a length, or the beginning of the body. The line stays, and is refused.
            lines.append(line)
    return lines


def _name(line: bytes) -> bytes:
    return line.partition(b":")[0].lower()


def _repair_framing(lines: list[bytes], status: int, method: bytes) -> list[bytes]:
    """The lines with Content-Length and Transfer-Encoding, without those that say nothing new."""
    lengths, codings = _members(lines, _LENGTH), _members(lines, _CODING)
    if status < 200 or status == 204 or (method == b"CONNECT" and status < 300):
        return lines if lengths == [b"0"] and len(lines) == 1 else []
    distinct = [
        *(b"%b: %b" % (_LENGTH, each) for each in dict.fromkeys(lengths)),
        *(b"%b: %b" % (_CODING, each) for each in dict.fromkeys(codings) if each != b"identity"),
    ]
    if (status == 304 or method == b"HEAD") and len(distinct) > 1:
        return []
    return distinct if len(distinct) < len(lengths) + len(codings) else lines


def _members(lines: list[bytes], name: bytes) -> list[bytes]:
    """The values of a header. An empty line counts as an empty value."""
    values = (line.partition(b":")[2] for line in lines if _name(line) == name)
    return [member for value in values for member in list_members(value) or [b""]]
