"""An index that finds the limits for a request without a test of every limit. Pure.

For example, a service may have one limit for each price plan. Such limits are found by a value of the request.
(``policy/authz/index.py`` does the same for rules of which only the first match counts.) If a value is
ambiguous, all limits are tested.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import Final, Generic, TypeVar

import attrs

from meshd.net.http.headers import NameGroups
from meshd.policy.authz.index import Key
from meshd.policy.authz.rules import Rule
from meshd.protocol.snapshot.filters import AuthorizationRule, Condition
from meshd.protocol.snapshot.matches import MatchKind
from meshd.protocol.snapshot.matching import HEAD_ATTRIBUTES
from meshd.request.exchange import Exchange

T = TypeVar("T")
Candidate = tuple[T, Callable[[Exchange], object] | None]
"""An item with the test that must be true; None if no test is necessary."""

_HEADER: Final = "request.headers["
_CLAIMS: Final = "request.auth.claims"


@attrs.define
class _Table(Generic[T]):
    """The items that one reader of values can find. It changes only during its creation."""

    by_value: dict[Hashable, list[Candidate[T]]] = attrs.field(factory=dict)
    candidates: list[Candidate[T]] = attrs.field(factory=list)


def compile_limit_selector(items: Iterable[tuple[T, AuthorizationRule, Rule]]) -> Callable[[Exchange], list[T]]:
    """A function that returns the items whose rule matches a request.

    Each rule is given in its original and its compiled form.
    """
    readers: dict[str, Key] = {}
    keyed = [
        (item, rule.test, _has_single_condition(original), _keys(original, rule, readers))
        for item, original, rule in items
    ]
    values: dict[Key, set[Hashable]] = {}
    for *_, keys in keyed:
        for key, expected in keys.items():
            values.setdefault(key, set()).update(expected)
    tables: dict[Key, _Table[T]] = {}
    unindexed: list[Candidate[T]] = []
    for item, test, is_single, keys in keyed:
        if not keys:
            unindexed.append((item, test))
            continue
        # Choose the reader that distinguishes most items.
        best = max(keys, key=lambda each: len(values[each]))
        table = tables.setdefault(best, _Table())
        table.candidates.append((item, test))
        for value in keys[best]:
            # If the only condition is for the value that was just read, no further test is necessary.
            found = (item, None if is_single and best in readers.values() else test)
            table.by_value.setdefault(value, []).append(found)
    lookups = tuple((key, table.by_value, table.candidates) for key, table in tables.items())

    def choose(exchange: Exchange) -> list[T]:
        chosen = [item for item, test in unindexed if test is None or test(exchange)]
        for key, by_value, candidates in lookups:
            value = key(exchange)
            for item, test in by_value.get(value, ()) if value is not None else candidates:
                if test is None or test(exchange):
                    chosen.append(item)
        return chosen

    return choose


def _has_single_condition(original: AuthorizationRule) -> bool:
    parts = (original.sources, original.operations, original.pseudo_headers)
    return not any(parts) and len(original.conditions) + len(original.claims) == 1


def _keys(original: AuthorizationRule, rule: Rule, readers: dict[str, Key]) -> Mapping[Key, frozenset[Hashable]]:
    """The exact values of which a request must have one, by their reader."""
    keys = dict(rule.entry[2])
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
