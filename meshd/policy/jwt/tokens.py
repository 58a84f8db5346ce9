"""Finds JSON Web Tokens in the headers, query parameters and cookies of requests. Pure.

Several rules may use the same location; a token there can belong to any of them. Two tokens in one location are refused,
because the application might use the other one.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from meshd.certs.jwt.tokens import BadToken
from meshd.grouping import grouped
from meshd.net.http.headers import RequestHead
from meshd.protocol.snapshot.filters import TokenRule

BEARER: Final = ("authorization", "Bearer ")
PARAMETER: Final = "access_token"
"""The default locations (RFC 6750)."""

ReadToken = Callable[[RequestHead], bytes | None]
RemoveToken = Callable[[RequestHead], None]


IN_HEADER, IN_PARAMETER, IN_COOKIE = range(3)


class LocationKey(NamedTuple):
    """A header, parameter or cookie, and the text before the token."""

    kind: int
    name: str
    prefix: str = ""


class TokenLocation:
    """One location, with the rules that use it."""

    __slots__ = ("_name", "_prefix", "cache", "longer_prefixes", "read", "remove", "rules")

    def __init__(self, name: str, prefix: str, make: Callable[[bytes], tuple[ReadToken, RemoveToken]]) -> None:
        self._name = name
        self._prefix = prefix.lower().encode()
        self.read, self.remove = make(name.encode())
        """``read`` returns the values, joined by commas, or None. ``remove`` deletes them from a request."""
        self.longer_prefixes: tuple[bytes, ...] = ()
        """Longer prefixes of the same header, whose tokens belong to another location."""
        self.rules: list[Any] = []
        self.cache: dict[bytes, Any] = {}
        """For the filter: the verified tokens by their text."""

    def token(self, text: bytes) -> bytes | None:
        """The token in a value of ``read``; None if the value is something else, such as a password.

        Raises:
            BadToken: there are several tokens.
        """
        prefix = self._prefix
        length = len(prefix)
        # Tokens contain no commas. The case of a scheme does not matter (RFC 9110, section 11.1).
        values = [each.strip(b" \t") for each in text.split(b",")]
        tokens = [
            each[length:].strip(b" ")
            for each in values
            if each[:length].lower() == prefix and not each.lower().startswith(self.longer_prefixes)
        ]
        if len(tokens) > 1:
            raise BadToken("Found multiple Jwt tokens", f"{self._name} has {len(tokens)} tokens")
        return tokens[0] if tokens else None


def token_locations(rules: Sequence[tuple[TokenRule, Any]]) -> tuple[TokenLocation, ...]:
    """All locations in the rules, in the order headers, parameters, cookies.

    Args:
        rules: Each rule with the caller's object for it. ``TokenLocation.rules`` lists these objects.
    """
    locations: dict[LocationKey, TokenLocation] = {}
    for index, key in used_token_locations([rule for rule, _ in rules]):
        kind, name, prefix = key
        location = locations.get(key)
        if location is None:
            location = locations[key] = TokenLocation(name, prefix, _KINDS[kind])
        location.rules.append(rules[index][1])
    prefixes = grouped(((key.kind, key.name), key.prefix) for key in locations)
    for (kind, name, prefix), location in locations.items():
        longer = [each for each in prefixes[kind, name] if each != prefix and each.startswith(prefix)]
        location.longer_prefixes = tuple(each.lower().encode() for each in longer)
    return tuple(locations[key] for key in sorted(locations))


def used_token_locations(rules: Sequence[TokenRule]) -> Iterator[tuple[int, LocationKey]]:
    """The locations of all rules, each with the index of its rule.

    The locations of a required rule contain only its tokens, so an optional rule does not use them.
    """
    required = {key for rule in rules if rule.required for key in rule_token_locations(rule)}
    for index, rule in enumerate(rules):
        for key in rule_token_locations(rule):
            if rule.required or key not in required:
                yield index, key


def rule_token_locations(rule: TokenRule) -> Iterable[LocationKey]:
    """The locations of a rule."""
    headers, parameters = rule.headers, rule.parameters
    if not headers and not parameters and not rule.cookies:
        headers, parameters = (BEARER,), (PARAMETER,)
    yield from (LocationKey(IN_HEADER, name, prefix) for name, prefix in headers)
    yield from (LocationKey(IN_PARAMETER, name) for name in parameters)
    yield from (LocationKey(IN_COOKIE, name) for name in rule.cookies)


def _header(name: bytes) -> tuple[ReadToken, RemoveToken]:
    return lambda head: head.headers.get(name), lambda head: head.headers.remove(name)


def _parameter(name: bytes) -> tuple[ReadToken, RemoveToken]:
    def read(head: RequestHead) -> bytes | None:
        if name not in head.target:
            return None
        pairs = (pair.partition(b"=") for pair in head.query.split(b"&"))
        return b",".join(value for key, _, value in pairs if key == name) or None

    def remove(head: RequestHead) -> None:
        path, _, query = head.target.partition(b"?")
        rest = b"&".join(pair for pair in query.split(b"&") if pair.partition(b"=")[0] != name)
        head.target = b"%b?%b" % (path, rest) if rest else path

    return read, remove


def _cookie(name: bytes) -> tuple[ReadToken, RemoveToken]:
    def read(head: RequestHead) -> bytes | None:
        text = head.headers.get(b"cookie")
        if text is None or name not in text:
            return None
        # Several lines are joined by commas, which no token contains.
        pairs = (pair.partition(b"=") for pair in re.split(rb"[;,] *", text))
        return b",".join(value.strip(b'" ') for key, _, value in pairs if key.strip() == name) or None

    def keep(_head: RequestHead) -> None:
        """The cookie remains in the request, as in Envoy, because cookies belong to the application."""

    return read, keep


_KINDS: Final = {IN_HEADER: _header, IN_PARAMETER: _parameter, IN_COOKIE: _cookie}
