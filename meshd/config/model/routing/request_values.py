"""The forms that the path, the query and other parts of a request can have when a route compares them. Pure.

Proxies normalize a path before they compare it. So a condition with another form of the path never matches. This module
uses the same code as the proxies.
"""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import quote

from meshd.errors import ConfigError, ProtocolError
from meshd.net.http.paths import normalizer
from meshd.net.http.validation import check_authority

VISIBLE_ASCII: Final = "".join(map(chr, range(0x21, 0x7F)))
_NEEDS_ENCODING: Final = re.compile(r"[^!-~]")
"""Characters that no client sends in the target of a request: spaces, control characters, and all beyond ASCII."""

SCHEMES: Final = ("http", "https")
METHODS: Final = ("GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "PATCH", "CONNECT", "TRACE")


def path_problem(value: str, mode: str, *, prefix: bool = False, ignore_case: bool = False) -> str:
    """Why no path is equal to a text or begins with it, and the correct form; "" if a path can.

    Args:
        value: The text, which begins with a slash and has no query.
        mode: The path normalization of the mesh, such as ``BASE``.
        prefix: Whether the path only needs to begin with the text.
        ignore_case: Whether the comparison ignores upper and lower case.
    """
    if "#" in value:
        return 'clients do not send the "#" and the text after it'
    match = _NEEDS_ENCODING.search(value)
    if match:
        correct = _normalize_path(quote(value, safe=VISIBLE_ASCII), mode)
        return f'clients encode {_describe_character(match[0])} in a path; write "{correct}"'
    # A path that begins with the text may continue with any character.
    suffix = "x" if prefix else ""
    correct = _normalize_path(value + suffix, mode)
    same = correct.lower() == (value + suffix).lower() if ignore_case else correct == value + suffix
    return "" if same else f'proxies normalize paths before they compare them; write "{correct.removesuffix(suffix)}"'


def encode_for_path(value: str) -> str:
    """The text as clients write it in a path; "" if it is the same."""
    return quote(value, safe=VISIBLE_ASCII) if _NEEDS_ENCODING.search(value) else ""


def _normalize_path(path: str, mode: str) -> str:
    try:
        return normalizer(mode)(path.encode()).decode()
    except (ProtocolError, ConfigError):
        return path


def query_problem(value: str, *, name: bool = False) -> str:
    """Why no value (or name) of a query parameter is equal to a text; "" if one can. Proxies do not decode the query."""
    match = _NEEDS_ENCODING.search(value) or re.search("[#&=]" if name else "[#&]", value)
    if match is None:
        return ""
    correct = quote(value, safe="".join(each for each in VISIBLE_ASCII if each not in "#&="))
    return f'clients encode {_describe_character(match[0])} in a query, and proxies compare it without decoding; write "{correct}"'


def host_problem(value: str) -> str:
    """Why no Host header is equal to a text; "" if one can."""
    try:
        check_authority(value.encode())
    except ProtocolError:
        return "it is not a host with or without a port"
    return "proxies remove the dot at the end of a host" if value.endswith(".") else ""


def _describe_character(character: str) -> str:
    if character == " ":
        return "spaces"
    return f'"{character}"' if character.isprintable() else "control characters"
