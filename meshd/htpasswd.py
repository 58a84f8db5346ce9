"""Reads and checks the entries of an htpasswd file. Pure. No message repeats an entry, which may be a password."""

from __future__ import annotations

import re
from typing import Final

BCRYPT: Final = re.compile(r"\$2[aby]\$(?:0[4-9]|1[0-4])\$.{53}")
"""The cost 14 needs about one second; htpasswd's default is 5."""
MAX_BCRYPT_PASSWORD_SIZE: Final = 72
USER: Final = re.compile(r"[^\s:#/,\x00-\x1f\x7f][^\s:,\x00-\x1f\x7f]{0,127}")
"""A name that also fits into a Docker label."""
_OTHER_HASH: Final = re.compile(
    r"\$(?:apr)?1\$[^$]{0,8}\$.{22}|\$[56]\$(?:rounds=[0-9]{1,6}\$)?[^$]{0,16}\$(?:[^$]{43}){1,2}|\{S?SHA\}\S{28,}"
)
_WEAK_HASH: Final = re.compile(r"\{PLAIN\}.*|[./0-9A-Za-z]{13}")
"""Plaintext and DES, which old files have."""


def read_hashes(text: str) -> dict[str, str]:
    """The hash of each user. The first entry counts, as in nginx."""
    lines = (line.strip() for line in reversed(text.removeprefix("\ufeff").splitlines()))
    entries = (line.split(":") for line in lines if not line.startswith("#"))
    return {each[0]: each[1] for each in entries if len(each) > 1}


def hash_problem(user: str, hashed: str) -> str:
    """Why no password can match an entry of a file; "" if one can."""
    if any(each.fullmatch(hashed) for each in (BCRYPT, _OTHER_HASH, _WEAK_HASH)):
        return ""
    return f"the hash of {user!r:.80} is invalid or unsupported: create another one with `meshd password`"


def entry_problem(entry: str) -> str:
    """Why a text is not ``USER:HASH``; "" if it is."""
    user, _, hashed = entry.strip().partition(":")
    if user and user.isprintable() and user[0] != "#" and (BCRYPT.fullmatch(hashed) or _OTHER_HASH.fullmatch(hashed)):
        return ""
    return "an entry is not USER:HASH with a supported hash: create one with `meshd password USER`"
