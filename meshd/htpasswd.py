"""Reads and checks the entries of an htpasswd file. Pure. No message repeats an entry, which may be a password."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from meshd.text import describe_skipped

BCRYPT: Final = re.compile(r"\$2[aby]\$(?:0[4-9]|1[0-4])\$.{53}")
"""The cost 14 needs about one second; htpasswd's default is 5."""
MAX_BCRYPT_PASSWORD_SIZE: Final = 72
USER: Final = re.compile(r"[^\s:#/,\x00-\x1f\x7f][^\s:,\x00-\x1f\x7f]{0,127}")
"""A name that also fits into a Docker label."""
_OTHER_HASH: Final = re.compile(
    r"\$(?:apr)?1\$[^$]{0,8}\$.{22}|\$[56]\$(?:rounds=[0-9]{1,6}\$)?[^$]{0,16}\$(?:[^$]{43}){1,2}|\{S?SHA\}\S{28,}"
)
_USABLE_HASH: Final = re.compile(
    r"\$2[aby]\$(?:0[4-9]|1[0-4])\$[./0-9A-Za-z]{53}|\$(?:apr)?1\$[^$]{0,8}\$[./0-9A-Za-z]{22}"
    r"|\$5\$(?:rounds=[0-9]{4,6}\$)?[^$]{0,16}\$[./0-9A-Za-z]{43}"
    r"|\$6\$(?:rounds=[0-9]{4,6}\$)?[^$]{0,16}\$[./0-9A-Za-z]{86}"
    r"|\{SHA\}[+/0-9A-Za-z]{27}=|\{SSHA\}[+/0-9A-Za-z]{32,48}={0,2}"
    r"|\{PLAIN\}.*|[./0-9A-Za-z]{12}[.26AEIMQUYcgkosw]"
)
"""The exact forms that a password can match. They include plaintext and DES, which old files have."""
_EXPENSIVE_HASH: Final = re.compile(r"\$2[aby]\$(?:1[5-9]|[23][0-9])\$|\$[56]\$rounds=[0-9]{7}")
_OTHER_SCHEME: Final = re.compile(r"\$(?:g?y|7|argon2\w*|scrypt|pbkdf2[\w-]*)\$")
_COMMENT: Final = re.compile(r"\s#.*")
_QUOTED: Final = re.compile(r"""(["'])(.*)\1,?(?:\s+#.*)?""")


def read_hashes(text: str) -> dict[str, str]:
    """The hash of each user. The first entry counts, as in nginx."""
    return {user: hashed for _, user, hashed in reversed(list(_entries(text))) if user}


def skipped_entries(text: str) -> str:
    """Name the lines of a file with which nobody can log in, with the reasons; "" if there are none."""
    skipped = []
    hashes: dict[str, str] = {}
    for number, user, hashed in _entries(text):
        name = f"line {number} ({user:.40})" if USER.fullmatch(user) else f"line {number}"
        if not user:
            skipped.append((name, "not USER:HASH"))
        elif hashes.setdefault(user, hashed) != hashed:
            skipped.append((name, "only the first line of a user counts"))
        elif reason := _unusable_reason(hashed):
            skipped.append((name, reason))
    return describe_skipped(skipped)


def _entries(text: str) -> Iterator[tuple[int, str, str]]:
    """The number, the user and the hash of each line that is no comment. The user of an invalid line is ""."""
    for number, raw in enumerate(text.removeprefix("\ufeff").splitlines(), 1):
        line = raw.strip()
        if line and not line.startswith("#"):
            user, colon, rest = _unquoted(line.removeprefix("- ")).partition(":")
            yield number, user.strip() if colon else "", _plain_hash(rest)


def _plain_hash(text: str) -> str:
    """A hash without what it needs in the Compose file or the shell command from which people copy it."""
    if text.startswith("{PLAIN}"):
        return text.partition(":")[0]
    hashed = _unquoted(_COMMENT.sub("", text).partition(":")[0].strip()).replace("\\$", "$")
    return hashed.replace("$$", "$") if hashed.startswith("$$") else hashed


def _unquoted(text: str) -> str:
    return quoted[2] if (quoted := _QUOTED.fullmatch(text)) else text


def _unusable_reason(hashed: str) -> str:
    if _USABLE_HASH.fullmatch(hashed):
        return ""
    if _EXPENSIVE_HASH.match(hashed):
        return "the hash is too slow to check"
    return "the type of the hash is unsupported" if _OTHER_SCHEME.match(hashed) else "the hash is invalid"


def hash_problem(user: str, hashed: str) -> str:
    """Why no password can match an entry of a file; "" if one can."""
    if _USABLE_HASH.fullmatch(hashed):
        return ""
    return f"the hash of {user!r:.80} is invalid or unsupported: create another one with `meshd password`"


def entry_problem(entry: str) -> str:
    """Why a text is not ``USER:HASH``; "" if it is."""
    user, _, hashed = entry.strip().partition(":")
    if user and user.isprintable() and user[0] != "#" and (BCRYPT.fullmatch(hashed) or _OTHER_HASH.fullmatch(hashed)):
        return ""
    return "an entry is not USER:HASH with a supported hash: create one with `meshd password USER`"
