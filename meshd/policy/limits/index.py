"""Finds the limits for a request, also by a header or a claim. Pure.

For example, a service may have one limit for each price plan. If such a value is ambiguous, all limits are tested.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import Final, TypeVar

from meshd.net.http.headers import NameGroups
from meshd.policy.authz.index import NO_KEYS, Entry, Key, always, find_all
from meshd.policy.authz.rules import Rule
from meshd.protocol.snapshot.filters import AuthorizationRule, Condition
from meshd.protocol.snapshot.matches import MatchKind
from meshd.protocol.snapshot.matching import HEAD_ATTRIBUTES
from meshd.request.exchange import Exchange

T = TypeVar("T")

_HEADER: Final = "request.headers["
_CLAIMS: Final = "request.auth.claims"


def compile_limit_selector(
    items: Iterable[tuple[T, AuthorizationRule | None, Rule | None]],
) -> Callable[[Exchange], list[T]]:
    """A function that returns the items whose rule matches a request, in their order.

    Each rule is given in its original and its compiled form. None matches every request.
    """
    readers: dict[str, Key] = {}
    entries: list[Entry[T]] = []
    for item, original, rule in items:
        if original is None or rule is None:
            entries.append((item, always, NO_KEYS))
        else:
            entries.append((item, rule.test, _keys(original, rule, readers)))
    return find_all(entries)


def _keys(original: AuthorizationRule, rule: Rule, readers: dict[str, Key]) -> Mapping[Key, frozenset[Hashable]]:
    """The exact values of which a request must have one, by their reader."""
    keys = dict(rule.keys)
    for condition in (*original.conditions, *original.claims):
        name = condition.key
        if not _is_exact(condition) or not name.startswith((_HEADER, _CLAIMS)):
            continue
        if name not in readers:
            if name.startswith(_CLAIMS):
                readers[name] = _claim(name.removeprefix(_CLAIMS))
            elif name[len(_HEADER) : -1].lower() in HEAD_ATTRIBUTES:
                continue
            else:
                readers[name] = _header(name[len(_HEADER) : -1].lower().encode())
        keys[readers[name]] = frozenset(match.value.encode() for match in condition.values)
    return keys


def _is_exact(condition: Condition) -> bool:
    exact = all(match.kind is MatchKind.EXACT and not match.ignore_case and match.value for match in condition.values)
    return exact and bool(condition.values) and not condition.not_values


def _header(name: bytes) -> Key:
    """A function that reads a header.

    It returns None if the value is a list, or if the header may have another name that servers treat as equal
    (``x_user``).
    """
    equivalents = NameGroups(rb"(?!%b\Z)%b" % (re.escape(name), b"[-_]".join(map(re.escape, re.split(rb"[-_]", name)))))

    def read(exchange: Exchange) -> bytes | None:
        headers = exchange.request.headers
        value = headers.get(name) or b""
        return None if b"," in value or headers.has_any(equivalents) else value

    return read


def _claim(brackets: str) -> Key:
    """A function that reads a claim. It returns None if the claim has several values."""
    # Only few proxies verify tokens.
    from meshd.protocol.snapshot.claims import claim_path, claims_of, texts

    path = claim_path(brackets)

    def read(exchange: Exchange) -> bytes | None:
        values = texts(claims_of(exchange.request), path)
        return values[0] if len(values) == 1 else None if values else b""

    return read
