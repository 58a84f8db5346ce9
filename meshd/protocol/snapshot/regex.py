"""Regular expressions in the RE2 syntax, which Envoy and Istio use. Pure.

The time for an RE2 match is proportional to the length of the text, so neither a resource nor a client can block the
proxy. The library is imported for the first expression; other proxies do not need its memory. Texts are bytes in
Latin-1, because a path or a header may contain any byte. The characters of a pattern are encoded in UTF-8.
"""

from __future__ import annotations

from collections.abc import Callable
from os.path import commonprefix
from typing import Any

from meshd.errors import ConfigError, MeshdError
from meshd.units import MIB

_LARGE_PROGRAM = 2_000
"""The number of instructions of a large pattern. RE2's set matcher reports "no match" if its automaton does not fit into
its memory; smaller programs stay far below this limit (8 MiB)."""
_MAX_PREFIX_LENGTH = 64
_PREFIX_MEMORY = 256 * MIB
"""RE2 starts the automaton of a large pattern only with such a budget, of which it needs a small part here."""
_UNSUPPORTED = ("(?=", "(?!", "(?<=", "(?<!", "(?P", "\\g", "\\k", *(f"\\{group}" for group in range(1, 10)))
"""How look-around and back-references begin in PCRE."""


class MatchLimitError(MeshdError):
    """A match has reached a limit (``pcre.py``). Its result is unknown, so the request must be refused."""


def full_match(pattern: str) -> Callable[[bytes], object]:
    """A predicate that is true if the whole text matches.

    Returns:
        A function; only the truth of its result counts.

    Raises:
        ConfigError: the pattern is not valid RE2.
    """
    import re2

    encoded = pattern.encode()
    compiled = _compile(pattern, captures=False)
    if compiled.programsize > _LARGE_PROGRAM:
        return compiled.fullmatch  # type: ignore[no-any-return]
    pattern_set = re2.Set.FullMatchSet(_options(captures=False))
    pattern_set.Add(encoded)
    pattern_set.Compile()
    return pattern_set.Match  # type: ignore[no-any-return]


def search(pattern: str) -> Callable[[bytes], object]:
    """The same as ``full_match``, for a match anywhere in the text."""
    return _compile(pattern, captures=False).search  # type: ignore[no-any-return]


def literal_prefix(pattern: str) -> str:
    """A text with which every full match begins; "" if there is none, or if the pattern is invalid."""
    import re2

    options = _options(captures=False)
    options.max_mem = _PREFIX_MEMORY
    try:
        _compile(pattern, captures=False)
        lowest, highest = re2.compile(pattern.encode(), options).possiblematchrange(_MAX_PREFIX_LENGTH)
    except (ConfigError, re2.error):
        return ""
    common: bytes = commonprefix([lowest, highest])  # noqa: RUF071 - these are no paths
    # The last character may be incomplete.
    return common.decode("utf-8", "replace").partition("\N{REPLACEMENT CHARACTER}")[0]


def captures(pattern: str) -> Callable[[bytes], tuple[bytes, ...] | None]:
    """A function that returns the groups of the first match in a text, or None. A group without a match is empty.

    Raises:
        ConfigError: the pattern is not valid RE2.
    """
    compiled = _compile(pattern, captures=True)

    def find(text: bytes) -> tuple[bytes, ...] | None:
        match = compiled.search(text)
        return None if match is None else tuple(group or b"" for group in match.groups())

    return find


def substitute(pattern: str, replacement: str) -> Callable[[bytes], bytes]:
    r"""A function that replaces every match, as RE2's ``GlobalReplace``.

    Args:
        pattern: An RE2 expression.
        replacement: Text with ``\0`` to ``\9`` for groups and ``\\`` for a backslash.

    Raises:
        ConfigError: the pattern is not valid RE2, or the replacement uses a group that does not exist.
    """
    compiled = _compile(pattern, captures=True)
    pieces = _template(replacement, compiled.groups)

    def replace(text: bytes) -> bytes:
        result: list[bytes] = []
        end = 0
        last = -1
        for match in compiled.finditer(text):
            start, stop = match.span()
            if start == stop == last:
                continue
            result.append(text[end:start])
            result.extend(piece if isinstance(piece, bytes) else match.group(piece) or b"" for piece in pieces)
            end = last = stop
        result.append(text[end:])
        return b"".join(result)

    return replace


def _template(replacement: str, groups: int) -> list[bytes | int]:
    pieces: list[bytes | int] = []
    literal = bytearray()
    text = iter(replacement)
    for character in text:
        if character != "\\":
            literal += character.encode()
            continue
        escaped = next(text, "")
        if escaped == "\\":
            literal += b"\\"
        elif escaped.isascii() and escaped.isdigit():
            if int(escaped) > groups:
                raise ConfigError(
                    f"the replacement {replacement!r} uses group \\{escaped}, but the pattern has {groups}"
                )
            pieces += [bytes(literal), int(escaped)]
            literal.clear()
        else:
            raise ConfigError(
                f"the replacement {replacement!r} has a single backslash; write \\0 to \\9 for a group, or \\\\ for a backslash"
            )
    pieces.append(bytes(literal))
    return [piece for piece in pieces if piece != b""]


def _options(*, captures: bool) -> Any:
    import re2

    options = re2.Options()
    options.encoding = re2.Options.Encoding.LATIN1
    options.log_errors = False
    options.never_capture = not captures
    return options


def _compile(pattern: str, *, captures: bool) -> Any:
    import re2

    try:
        return re2.compile(pattern.encode(), _options(captures=captures))
    except re2.error as error:
        detail = error.args[0] if error.args else ""
        reason = detail.decode(errors="replace") if isinstance(detail, bytes) else str(detail)
        # RE2's errors have no code. They end with the part of the pattern that is invalid.
        is_unsupported = reason.partition(": ")[2] in _UNSUPPORTED
        hint = "; RE2 has no look-around and no back-references" if is_unsupported else ""
        raise ConfigError(f"{pattern!r} is not a valid RE2 regular expression ({reason}){hint}") from error
