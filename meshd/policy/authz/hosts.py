"""The names under which an index finds the rules of a site. Pure.

A name is a host (``a.example.com``), or a part of it that a wildcard leaves (``.example.com``, ``a.example.``).
Names ignore case, ports and final dots, so they serve every way in which a rule compares hosts.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from meshd.policy.authz.attributes import Subject
from meshd.policy.authz.index import NO_KEYS, Keys
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.matching import host_of

_MAX_AUTHORITY_SIZE: Final = 260
"""The longest DNS name, with a final dot and a port."""
_CACHED_AUTHORITIES: Final = 16
"""Several filters ask for the names of the same request."""
_HOST_AND_PORT: Final = re.compile(r"([a-z0-9_.-]+)(:[0-9]*)?")
_LITERAL_REGEX: Final = re.compile(r"\^?((?:[a-z0-9_-]|\\\.)+)(?:\(:(?:\\d|\[0-9\]|\.)[+*]\)\?)?\$?")
"""An expression for one host with any port, such as ``a\\.test(:[0-9]+)?``."""


def host_keys(matches: Iterable[StringMatch]) -> Keys:
    """The keys of a condition that needs one of these hosts."""
    names = frozenset(map(_name_of, matches))
    return NO_KEYS if b"" in names else {_request_names: names}


def _name_of(match: StringMatch) -> bytes:
    """A name that every matching authority has; b"" if there is none."""
    if match.kind is MatchKind.REGEX:
        literal = _LITERAL_REGEX.fullmatch(match.value.lower())
        return b"" if literal is None else literal[1].replace("\\", "").rstrip(".").encode()
    parsed = _HOST_AND_PORT.fullmatch(match.value.lower())
    if parsed is None:
        return b""
    host, has_port = parsed[1].encode(), parsed[2] is not None
    if match.kind is MatchKind.EXACT or (match.kind is MatchKind.PREFIX and has_port):
        return host.rstrip(b".")
    if match.kind is MatchKind.PREFIX:
        return host[: host.rfind(b".") + 1]
    if match.kind is MatchKind.SUFFIX and b"." in host:
        return host[host.index(b".") :].rstrip(b".")
    return b""


def _request_names(subject: Subject) -> frozenset[bytes] | None:
    authority = subject.request.authority
    return _names(authority) if len(authority) <= _MAX_AUTHORITY_SIZE else None


@lru_cache(maxsize=_CACHED_AUTHORITIES)
def _names(authority: bytes) -> frozenset[bytes] | None:
    """None if rules can disagree about the end of the host, as in ``a.test:x.b.test``."""
    host = host_of(authority)
    is_ipv6 = host.startswith(b"[") and host.endswith(b"]")
    if b":" in host and not is_ipv6:
        return None
    names = [host.rstrip(b".")]
    dot = host.find(b".")
    while dot >= 0:
        names += (host[: dot + 1], host[dot:].rstrip(b"."))
        dot = host.find(b".", dot + 1)
    return frozenset(names)
