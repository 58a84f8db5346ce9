"""Folds the variable parts of paths, so that ``/orders/17`` and ``/orders/18`` are one kind of call: ``/orders/*``. Pure.

Only the form of a segment decides, so all proxies fold a path in the same way. Numbers, dates, UUIDs, hashes, long
tokens, e-mail addresses and secrets are variable. Names, versions such as ``v1``, and methods of gRPC stay.
"""

from __future__ import annotations

import re
from typing import Final

from meshd.protocol.messages.calls import ANY_PATH, MAX_TEXT_LENGTH
from meshd.text import may_have_secret

PLACEHOLDER: Final = "*"
"""Stands for one variable segment."""
MAX_SEGMENT_LENGTH: Final = 64
"""Longer segments are never names."""

_VARIABLE: Final = re.compile(
    r"""
    \d+                                       # 17
    | \d[\d.,:_TZ+-]{2,}                      # 2026-12-21, 48.137,11.575
    | (?=[^\d]*\d)[0-9a-fA-F-]{8,}            # UUIDs and hashes
    | [A-Za-z]+[-_:.]?\d{3,}                  # order-1234
    | (?=(?:[^\d]*\d){4})(?=.*[A-Za-z])[\w-]{16,}  # tokens
    | .*[@%;=,~$!*'()&+{}].*                  # e-mail addresses, parameters and everything that is escaped
    """,
    re.VERBOSE | re.ASCII,
)
_VERSION: Final = re.compile(r"\d{1,2}\.\d{1,2}", re.ASCII)
_OTHER_CHARACTER: Final = re.compile(r"[^\w.~%!$&'()*+,;:@=/-]", re.ASCII)
"""RFC 3986 does not allow these in a path, so the template of a policy does not match them."""
_ENDING: Final = re.compile(r"\.[A-Za-z]{1,5}$")


def fold_path(path: str) -> str:
    """The kind of a path, without its query string.

    A path that is too long to be recorded, or that no pattern matches, becomes ``ANY_PATH``.
    """
    path = path.partition("?")[0].partition("#")[0]
    if not path.startswith("/"):
        # The target of OPTIONS * and CONNECT.
        return path if path == ANY_PATH else ""
    folded = "/".join([fold_value(segment) for segment in _without_secrets(path).split("/")])
    if PLACEHOLDER in folded and _OTHER_CHARACTER.search(path):
        return ANY_PATH
    return folded if len(folded) <= MAX_TEXT_LENGTH and folded.isprintable() else ANY_PATH


def _without_secrets(path: str) -> str:
    if not may_have_secret(path.encode("ascii", "replace")):
        return path
    # Most sidecars never see such a path.
    from meshd.masking import mask_paths

    return mask_paths(path)


def fold_value(text: str) -> str:
    """A segment of a path, or the value of a header: unchanged if it is a name, else ``*``."""
    if not text or text.isalpha():
        return text if len(text) <= MAX_SEGMENT_LENGTH else PLACEHOLDER
    if text.isdigit() and text.isascii():
        return PLACEHOLDER
    return PLACEHOLDER if _is_variable(text) or _is_variable(_ENDING.sub("", text)) else text


def _is_variable(text: str) -> bool:
    return len(text) > MAX_SEGMENT_LENGTH or (
        _VARIABLE.fullmatch(text) is not None and _VERSION.fullmatch(text) is None
    )
