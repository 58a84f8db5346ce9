"""The request headers that an application gets only from an authorizer, and never from a client. Pure.

These are the headers in ``headersToUpstreamOnAllow``, whether or not the request is checked.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from meshd.policy.authz.rules import equivalent_names
from meshd.policy.headers.edits import FRAMING, underscored_pattern
from meshd.protocol.snapshot.filters import ExternalAuthorization
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.matching import compile_any
from meshd.text import exclusion_regex

MAX_SEPARATORS: Final = 7
"""Each ``-`` or ``_`` doubles the spellings of a name. oauth2-proxy's ``x-auth-request-preferred-username`` has four."""

_KEPT_HEADERS: Final = frozenset(
    {
        # The receiver verifies credentials itself.
        *("authorization", "proxy-authorization", "cookie"),
        *(*FRAMING, ":*", "host", "content-type", "content-encoding"),
        # Proxies set these.
        *("x-forwarded-for", "x-forwarded-proto", "x-forwarded-client-cert", "x-request-id"),
        *("x-envoy-*", "x-meshd-*", "x-b3-*", "traceparent", "tracestate"),
    }
)
"""An authorizer can replace these headers, but requests also need them without it."""
_KEPT_PREFIXES: Final = tuple(name[:-1] for name in _KEPT_HEADERS if name.endswith("*"))


def reserved_names(names: Iterable[str]) -> list[str]:
    """Those of an authorizer's headers that a client must not set, in lower case."""
    lowered = dict.fromkeys(map(str.lower, names))
    return [name for name in lowered if name not in _KEPT_HEADERS and not name.startswith(_KEPT_PREFIXES)]


def reserved_spellings(names: Iterable[str]) -> tuple[str, ...]:
    """The same with their other spellings, for a route, which removes only exact names."""
    spellings: list[str] = []
    for name in reserved_names(names):
        has_too_many = name.count("-") + name.count("_") > MAX_SEPARATORS
        spellings += (name, name.replace("-", "_")) if has_too_many else equivalent_names(name)
    return tuple(spellings)


def checked_headers(specification: ExternalAuthorization) -> list[str]:
    """The headers that the authorizer also gets from the client. They are removed only after the check."""
    if specification.resource:
        return []
    is_sent, is_returned = compile_any(specification.request_headers), compile_any(specification.upstream_headers)
    names = _exact_names((*specification.request_headers, *specification.upstream_headers))
    return [name for name in reserved_names(names) if is_sent(name.encode()) and is_returned(name.encode())]


def forged_pattern(specification: ExternalAuthorization) -> str:
    """An expression for the headers that are removed before the check; "" if there are none.

    Many servers read ``x_user`` or ``x.user`` as ``x-user``, so it includes such spellings.
    """
    names = _exact_names(specification.upstream_headers)
    patterns = [underscored_pattern(names)]
    # An EnvoyFilter works as in Envoy, and the compiler removes the headers for the filter of a route.
    if not specification.resource:
        checked = checked_headers(specification)
        patterns.append(underscored_pattern(checked))
        kept = {*_KEPT_HEADERS, *checked}
        patterns += [_any_separator(name) for name in reserved_names(names) if name not in kept]
        wildcards = (match for match in specification.upstream_headers if match.kind is not MatchKind.EXACT)
        patterns += [_wildcard_pattern(match, kept) for match in wildcards]
    return "|".join(filter(None, patterns))


def _exact_names(matches: Iterable[StringMatch]) -> list[str]:
    return [match.value for match in matches if match.kind is MatchKind.EXACT]


def _any_separator(text: str) -> str:
    return "[^a-z0-9]".join(map(re.escape, re.split("[-_]", text)))


def _wildcard_pattern(match: StringMatch, kept: set[str]) -> str:
    text = match.value.replace("_", "-")
    if match.kind is MatchKind.SUFFIX:
        beginnings = [name.removesuffix(text) for name in kept if name.endswith((text, "*"))]
        return exclusion_regex(beginnings) + _any_separator(text)
    if match.kind is not MatchKind.PREFIX or text.startswith(_KEPT_PREFIXES):
        return ""
    return _any_separator(text) + exclusion_regex([name.removeprefix(text) for name in kept if name.startswith(text)])
