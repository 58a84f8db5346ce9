"""Functions for text: files in any common encoding, base64url, JSON, escapes for terminals, and wording. Pure.

Editors and shells of Windows write UTF-16, or a byte-order mark before UTF-8. YAML 1.2 (section 5.2) recognizes these
encodings by the first bytes, as the standard library does for JSON. Other files are UTF-8. Windows code pages cannot be
distinguished from each other, so they are rejected.
"""

from __future__ import annotations

import json
import re
import textwrap
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Collection, Iterable, Mapping
from typing import Any

from meshd.errors import ConfigError

_BOM_AT_LINE_START = re.compile("^\ufeff", re.MULTILINE)
_MAX_COMPARED_LENGTH = 80
"""The time of a comparison grows with the square of the length, so only the beginning of a name counts."""

MIN_TOKEN_LENGTH = 15
"""Shorter texts in a path are names and IDs. The share links of Nextcloud and Dropbox have this length."""
_TOKEN_SHAPE = b"a" * MIN_TOKEN_LENGTH
_ALPHANUMERIC = bytes(code for code in range(128) if chr(code).isalnum())
_SHAPES = bytes.maketrans(_ALPHANUMERIC + b"_=@%", b"a" * len(_ALPHANUMERIC) + b"-???")
_QUESTION_MARK = ord("?")


def may_have_secret(targets: bytes) -> bool:
    """False if ``masking`` would change none of these request targets. A sidecar then need not load that module."""
    shape = targets.translate(_SHAPES)
    if _QUESTION_MARK in shape or shape.find(_TOKEN_SHAPE) >= 0:
        return True
    # Without capital letters, a text with hyphens is a slug or a UUID.
    return not targets.islower() and shape.replace(b"-", b"a").find(_TOKEN_SHAPE) >= 0


class NotText(ValueError):
    """The bytes are not valid text. ``position``: line and column of the first invalid byte."""

    def __init__(self, position: tuple[int, int], message: str, hint: str) -> None:
        super().__init__(f"{message}; {hint}")
        self.position = position
        self.message = message
        self.hint = hint


def printable(text: str) -> str:
    """Text of an untrusted client, safe for one line of output. Control characters are shown as escapes."""
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() else each.encode("unicode_escape").decode() for each in text)


def mask_unprintable(text: str, mask: str = "?") -> str:
    """Like ``printable``, but the length stays the same: ``mask`` replaces each control character."""
    return "".join(each if each.isprintable() else mask for each in text)


def parse_json(data: bytes | str, problem: str = "expected JSON") -> Any:
    """The value of untrusted JSON.

    Raises:
        ConfigError: with the message ``problem``, in which the reason replaces ``{}``.
    """
    try:
        return json.loads(data)
    except (ValueError, RecursionError) as error:
        raise ConfigError(problem.format(error)) from error


def reject_json_constant(name: str) -> None:
    """A ``parse_constant`` that refuses ``NaN`` and ``Infinity``."""
    raise ValueError(f"{name} is not valid JSON")


def json_object(data: bytes | str) -> dict[str, Any] | None:
    """The object in untrusted JSON; None for any other value, and for invalid JSON."""
    try:
        value = json.loads(data)
    except (ValueError, RecursionError):
        return None
    return value if isinstance(value, dict) else None


def look_up_json(value: Any, *path: str) -> Any:
    """The value at a path in nested objects; None if there is none."""
    for step in path:
        value = value.get(step) if isinstance(value, Mapping) else None
    return value


def similar_names(name: str, names: Iterable[str], *, limit: int = 1, cutoff: float = 0.6) -> list[str]:
    """The known names that a misspelt name may mean, the most similar one first. ``cutoff`` is between 0 and 1."""
    from difflib import get_close_matches  # A process without such a problem does not load it.

    return get_close_matches(name[:_MAX_COMPARED_LENGTH], names, n=limit, cutoff=cutoff)


def to_base64url(data: bytes) -> str:
    """Encode bytes as base64url without padding (RFC 7515, section 2)."""
    return urlsafe_b64encode(data).rstrip(b"=").decode("ascii")


def describe_skipped(entries: Iterable[tuple[str, str]]) -> str:
    """One line about entries that cannot be used, from the name and the reason of each; "" without any."""
    by_reason: dict[str, list[str]] = {}
    for name, reason in entries:
        by_reason.setdefault(reason, []).append(name)
    return "; ".join(f"{first_names(names, 8)}: {reason}" for reason, names in by_reason.items())


def from_base64url(text: str | bytes) -> bytes:
    """Decode base64url with or without padding. Other ASCII characters are ignored.

    Raises:
        ValueError: the text is not ASCII, or has an impossible length.
    """
    data = text.encode("ascii") if isinstance(text, str) else text
    return urlsafe_b64decode(data + b"=" * (-len(data) % 4))


def read_text(source: bytes | str) -> str:
    r"""The text of a file, with ``\n`` as line ends and without byte-order marks.

    Line and column numbers do not change.

    Raises:
        NotText: the bytes are not text, or have an unknown encoding.
    """
    text = source if isinstance(source, str) else _decode_text(source)
    if "\r" in text:
        text = text.replace("\r\n", "\n").replace("\r", "\n")
    if not text.isascii() and "\ufeff" in text:
        # Concatenated files contain the marks of all parts.
        text = _BOM_AT_LINE_START.sub("", text)
    return text


def _decode_text(source: bytes) -> str:
    try:
        return source.decode(json.detect_encoding(source))
    except UnicodeDecodeError as error:
        before = error.object[: error.start].decode(error.encoding, "replace").removeprefix("\ufeff")
        position = (before.count("\n") + 1, len(before) - before.rfind("\n"))
        problem = f"the file is not valid {error.encoding.upper()} text"
        if error.encoding == "utf-8":
            problem = f"the file is not UTF-8 text: the byte 0x{error.object[error.start]:02X} is not valid"
        raise NotText(position, problem, "save it as UTF-8") from error


def to_utf8(source: bytes) -> bytes:
    """The text of a file as UTF-8 without a byte-order mark, for a search. Invalid bytes are replaced."""
    return source.decode(json.detect_encoding(source), "replace").encode()


def wrap_text(text: str, width: int, first_indent: str, indent: str, *, split_words: bool = True) -> list[str]:
    """The lines of a text, with their indents. ``split_words``: whether to divide a word that is longer than a line."""
    # Names and flags have hyphens, and people copy them.
    return textwrap.wrap(  # noqa: TID251 - the only call
        text,
        width,
        initial_indent=first_indent,
        subsequent_indent=indent,
        break_long_words=split_words,
        break_on_hyphens=False,
    )


def format_count(number: int, noun: str, many: str = "") -> str:
    """A number with its noun."""
    return f"{number} {noun if number == 1 else many or f'{noun}s'}"


def first_names(names: Iterable[str], limit: int = 3) -> str:
    """The first names, and the number of the others."""
    listed = list(names)
    return ", ".join(listed[:limit]) + (f" and {len(listed) - limit} more" if len(listed) > limit else "")


def exclusion_regex(excluded: Collection[str]) -> str:
    """An expression for every text except these. A text that ends in ``*`` stands for all with this beginning.

    RE2 has no negation. So the expression has a branch for each letter at which a text can differ from the excluded
    ones.
    """
    after: dict[str, set[str]] = {}
    for text in excluded:
        for end in range(len(text)):
            after.setdefault(text[:end], set()).add(text[end])
    # The allowed texts after each beginning. There are none if everything after it is excluded.
    rest = dict.fromkeys(excluded, ".+")
    for prefix in sorted(after, key=len, reverse=True):
        letters = sorted(after[prefix])
        if "*" in letters:
            rest.pop(prefix, None)
            continue
        branches = [f"[^{''.join(map(re.escape, letters))}].*"]
        branches += [re.escape(each) + rest[prefix + each] for each in letters if prefix + each in rest]
        rest[prefix] = f"(?:{'|'.join(branches)})" + ("" if prefix in excluded else "?")
    return rest.get("", ".*")
