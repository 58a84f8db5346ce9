"""Tells whether a text that cannot be read as a resource may be a protection. Pure.

Only its words are known. So a text counts as a protection unless it names other kinds, or looks like no resource.
"""

from __future__ import annotations

import re
from typing import Final

from meshd.config.extensions.registry import ACCESS_KINDS, KINDS
from meshd.config.kinds.registry import (
    EXTENSIONS,
    MESHD,
    MIXER,
    OLD_SECURITY_GROUPS,
    OUTBOUND_KINDS,
    PROTECTING_KINDS,
    SECURITY,
    TEST_KINDS,
)
from meshd.text import similar_names

PROTECTION_KINDS: Final = (PROTECTING_KINDS - OUTBOUND_KINDS) | {
    *(name for _, name in ACCESS_KINDS),
    "TrafficExtension",
}
"""The kinds that decide about access."""

_GROUPS: Final = (SECURITY, MESHD, EXTENSIONS, MIXER, *sorted(OLD_SECURITY_GROUPS))
_OTHER_KINDS: Final = frozenset({*TEST_KINDS, *(kind.name for kind in KINDS if kind.group == MESHD)}) - PROTECTION_KINDS
"""The kinds of these groups that deny no caller."""
_LOWER_CASE_KINDS: Final = sorted(map(str.lower, PROTECTION_KINDS))

_COMMENT: Final = re.compile(r"^[ \t]*+#.*", re.MULTILINE)
_KIND: Final = re.compile(r"\bkind\b[^\w\n]{0,8}(\w+)", re.IGNORECASE)
_GROUP: Final = re.compile(r"\bapiVersion\b[^\w\n]{0,8}([\w.-]+)", re.IGNORECASE)
_RESOURCE_FIELD: Final = re.compile(r"\b(?:apiVersion|metadata|spec|matchLabels)\b", re.IGNORECASE)
_REFUSAL: Final = re.compile(
    r"\b(?:directResponse|ExternalAuth|targetRefs?)\b|ingress\.kubernetes\.io/(?:auth-|(?:white|allow|deny)list-)"
)
"""The parts with which a route refuses requests, and with which the policy of another product names a route."""
_NOT_TEXT: Final = re.compile("[\x01-\x08\x0e-\x1f\ufffd]")
MAX_UNKNOWN_SHARE: Final = 0.1
"""With a larger share of unknown characters, the words of a file cannot be trusted: it may be encrypted."""


def may_be_protection(text: str) -> bool:
    """Whether the author of a document may have meant a protection."""
    text = _COMMENT.sub("", text)
    kinds = set(_KIND.findall(text))
    if _REFUSAL.search(text) or any(similar_names(kind.lower(), _LOWER_CASE_KINDS, cutoff=0.8) for kind in kinds):
        return True
    groups = _GROUP.findall(text)
    if groups and len(groups) <= len(kinds):
        has_protecting_group = any(similar_names(group, _GROUPS, cutoff=0.8) for group in set(groups))
        return has_protecting_group and not kinds <= _OTHER_KINDS
    if _RESOURCE_FIELD.search(text):
        return not kinds or bool(groups)
    return len(_NOT_TEXT.findall(text)) > MAX_UNKNOWN_SHARE * len(text)
