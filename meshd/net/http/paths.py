r"""Normalizes request paths, so that routing, policies and the forwarded request use the same form. Pure.

Path normalization has Istio's modes, with the results of Envoy 1.40:

- ``NONE``: as sent (only ``%00`` and ``#`` are refused).
- ``BASE``: RFC 3986 dot segments are removed (``%2e`` counts as a dot), ``\`` becomes ``/``, percent-codes of
  unreserved characters are decoded, and characters that are not allowed in a path are encoded. Other percent-codes
  keep their case. ``//`` does not change.
- ``MERGE_SLASHES``: in addition, several ``/`` become one.
- ``DECODE_AND_MERGE_SLASHES``: before that, ``%2F`` and ``%5C`` become slashes.

There are two intended differences from Envoy, so that a second normalisation never changes the result: a dot segment
with a parameter (``/..;x/``, which some servers read as ``/../``) is also a dot segment in its encoded forms, and
``///`` becomes ``/``.

The query never changes.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from meshd.errors import ConfigError, ProtocolError
from meshd.net.http.validation import alphabet, consists_of

MODES: Final = ("NONE", "BASE", "MERGE_SLASHES", "DECODE_AND_MERGE_SLASHES")

_UNRESERVED: Final = frozenset(b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-._~")
_PLAIN: Final = alphabet(rb"[A-Za-z0-9\-._~!$&'()*+,;=:@\[\]/]")
"""The characters of paths that need no change, unless a segment begins with a dot or is empty."""
_HASH: Final = 0x23
_HEX: Final = frozenset(b"0123456789abcdefABCDEF")
_SLASHES: Final = re.compile(rb"//+")
_ENCODED_SLASHES: Final = re.compile(rb"%(?:2[fF]|5[cC])")
_SEPARATORS: Final = re.compile(rb"[/\\]")
_ESCAPE: Final = re.compile(rb"%([0-9a-fA-F]{2})|[^A-Za-z0-9\-._~!$&'()*+,;=:@\[\]]")
_NEEDS_RECODING: Final = re.compile(rb"[^A-Za-z0-9\-._~!$&'()*+,;=:@\[\]/\\]")
"""Finds characters to decode or encode."""
_DOTS: Final = frozenset((b".", b".."))
_FORBIDDEN: Final = re.compile(rb"[\x00-\x20\x7f-\xff#]")


def normalizer(mode: str) -> Callable[[bytes], bytes]:
    """The function that normalises a request target in this mode.

    When nothing must change, it returns its argument in less than a microsecond. ``*`` and the empty target never
    change. It raises ``ProtocolError`` (400, ``path_normalization_failed``) for paths without a safe meaning: with
    ``%00``, a fragment, control characters or non-ASCII bytes, or without a slash at the start.

    Raises:
        ConfigError: the mode does not exist.
    """
    if mode not in MODES:
        raise ConfigError(f"the path normalisation {mode!r} does not exist: expected one of {', '.join(MODES)}")
    if mode == "NONE":
        return _unchanged
    merge = mode != "BASE"
    decode = mode == "DECODE_AND_MERGE_SLASHES"

    def normalize(target: bytes) -> bytes:
        path, _, query = target.partition(b"?")
        is_plain = path.startswith(b"/") and consists_of(path, _PLAIN) and not path.partition(b"/.")[1]
        if is_plain and not (merge and path.partition(b"//")[1]) and not (query and _HASH in query):
            return target
        return _normalize(target, merge=merge, decode=decode)

    return normalize


def _unchanged(target: bytes) -> bytes:
    if b"%00" in target or b"#" in target:
        _check_target(target)
    return target


def _normalize(target: bytes, *, merge: bool, decode: bool) -> bytes:
    if target in {b"*", b""}:
        return target
    path, mark, query = target.partition(b"?")
    _check_target(target)
    if path[:1] != b"/":
        raise _path_error("does not begin with a slash")
    if _FORBIDDEN.search(path):
        raise _path_error("has bytes that must be percent-encoded")
    if decode:
        path = _ENCODED_SLASHES.sub(b"/", path)
    path = _canonical_path(path)
    if merge:
        path = _SLASHES.sub(b"/", path)
    return path + mark + query


def _check_target(target: bytes) -> None:
    if b"#" in target:
        raise _path_error("has a fragment")
    if b"%00" in target.partition(b"?")[0]:
        raise _path_error("has an encoded NUL (%00)")


def _path_error(problem: str) -> ProtocolError:
    return ProtocolError(f"the request's path {problem}", status=400, detail="path_normalization_failed")


def _canonical_path(path: bytes) -> bytes:
    """Decode the segments, then remove dot segments; ``path`` begins with a slash.

    A path may have 16,000 segments, so the code for each must be fast.
    """
    segments = _SEPARATORS.split(path)[1:]
    if _NEEDS_RECODING.search(path):
        segments = [_decode_segment(segment) for segment in segments]
    kept: list[bytes] = []
    for segment in segments:
        if segment[:1] != b"." or segment.partition(b";")[0] not in _DOTS:
            kept.append(segment)
        elif segment[:2] == b".." and kept:
            kept.pop()
    if segments[-1].partition(b";")[0] in _DOTS:
        kept.append(b"")
    return b"/" + b"/".join(kept)


def _decode_segment(segment: bytes) -> bytes:
    """Decode the unreserved characters of one segment, and encode unsafe bytes."""
    if _ESCAPE.search(segment) is None:
        return segment
    pieces: list[bytes] = []
    end = 0
    for match in _ESCAPE.finditer(segment):
        pieces.append(segment[end : match.start()])
        end = match.end()
        code = match.group(1)
        if code is None:
            byte = match.group()
            pieces.append(byte if byte == b"%" else b"%%%02X" % byte[0])
        else:
            value = int(code, 16)
            pieces.append(bytes((value,)) if value in _UNRESERVED else match.group())
    pieces.append(segment[end:])
    return _without_new_escapes(pieces)


def _without_new_escapes(pieces: list[bytes]) -> bytes:
    """Join the pieces of a segment.

    If decoding created a new percent-code, its ``%`` becomes ``%25`` (``%2%65`` is not ``%2e``).
    """
    joined = b"".join(pieces)
    if b"%" not in pieces:
        return joined
    result = bytearray()
    position = 0
    for piece in pieces:
        position += len(piece)
        following = joined[position : position + 2]
        if piece == b"%" and len(following) == 2 and following[0] in _HEX and following[1] in _HEX:
            result += b"%25"
        else:
            result += piece
    return bytes(result)
