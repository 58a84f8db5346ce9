"""Finds JSON Web Tokens (RFC 7519) in headers, query parameters and cookies, parses them, and checks their times and audience. Pure.

Two programs must never read different tokens from the same text. Therefore this parser refuses things that others
accept: padding and invalid characters in base64url, repeated members, invalid numbers, and unknown critical
extensions (``crit``). The error messages are Envoy's, because clients and dashboards search for them.

Several rules may use the same place; a token there can belong to any of them. Two tokens in one place are refused,
because the application might use the other one.
"""

from __future__ import annotations

import json
import math
import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import attrs

from meshd.net.http.headers import RequestHead
from meshd.protocol.snapshot.filters import TokenRule

# The strict parser for tokens (JWT, RFC 7519), and the checks of their claims.

LONGEST: Final = 16 * 1024
"""The maximum size of a token in bytes. A token with a hundred groups has 4 KiB, and the headers have their own limit."""
SKEW: Final = 60.0
"""The allowed difference between two clocks in seconds (Envoy)."""

ALGORITHMS: Final = frozenset(f"{kind}{size}" for kind in ("RS", "PS", "ES", "HS") for size in (256, 384, 512)) | {
    "EdDSA"
}
"""The algorithms that Envoy knows. There is never a key for those with shared secrets (HS)."""

_TIMES: Final = ("iat", "nbf", "exp")


class BadToken(Exception):
    """A token is refused. ``words`` is Envoy's message; ``why`` has more details for operators."""

    def __init__(self, words: str, why: str = "", *, status: int = 401) -> None:
        super().__init__(words)
        self.words = words
        self.why = why
        self.status = status


@attrs.frozen(eq=False)
class Token:
    """A parsed token. Its signature is not verified yet."""

    algorithm: str
    key: str
    """The ID of its key; "" if the token names none."""
    claims: Mapping[str, Any] = attrs.field(repr=False)
    payload: bytes = attrs.field(repr=False)
    """The claims in their encoded form (base64url)."""
    signed: bytes = attrs.field(repr=False)
    signature: bytes = attrs.field(repr=False)

    @property
    def issuer(self) -> str:
        """The issuer that the token names."""
        found = self.claims.get("iss", "")
        return found if isinstance(found, str) else ""


def read_token(text: bytes) -> Token:
    """Parse a token.

    Raises:
        BadToken: the text is not a valid token.
    """
    parts = text.split(b".", 3) if len(text) <= LONGEST else []
    if len(parts) != 3 or not all(parts):
        why = f"it has {len(text)} bytes, more than {LONGEST}" if len(text) > LONGEST else ""
        raise BadToken("Jwt is not in the form of Header.Payload.Signature with two dots and 3 sections", why)
    header = _members(parts[0], "header")
    algorithm, key = header.get("alg"), header.get("kid", "")
    if not isinstance(algorithm, str):
        raise BadToken("Jwt header [alg] field is required and must be a string")
    if algorithm not in ALGORITHMS:
        raise BadToken("Jwt header [alg] is not supported", f"it is {algorithm!r:.20}")
    if not isinstance(key, str):
        raise BadToken("Jwt header [kid] field is not a string")
    if "crit" in header or header.get("b64", True) is not True:
        raise BadToken("Jwt verification fails", "its header has an unknown critical extension (crit)")
    claims = _members(parts[1], "payload")
    _check_types(claims)
    return Token(algorithm, key, claims, parts[1], text[: -len(parts[2]) - 1], _decode(parts[2], "signature"))


def make_unsigned_token(claims: Mapping[str, Any]) -> str:
    """A token with these claims and without a signature, for explanations, which do not verify signatures."""
    parts = ({"alg": "EdDSA"}, claims, "this token is not signed")
    return ".".join(urlsafe_b64encode(json.dumps(part).encode()).rstrip(b"=").decode() for part in parts)


def _decode(text: bytes, part: str) -> bytes:
    try:
        decoded = urlsafe_b64decode(text + b"=" * (-len(text) % 4))
    except ValueError:
        decoded = b""
    # Each value must have only one text, but Python ignores invalid characters.
    if urlsafe_b64encode(decoded).rstrip(b"=") != text:
        raise BadToken(f"Jwt {part} is an invalid Base64url encoded")
    return decoded


_DEEPEST: Final = 100
"""Maximum levels of objects and lists in a token. The limit of Python's parser is different in each version."""


def _members(text: bytes, part: str) -> dict[str, Any]:
    decoded = _decode(text, part)
    try:
        found = json.loads(decoded.decode(), object_pairs_hook=_once, parse_constant=_no_number)
        if b"\\u" in decoded:
            # A single surrogate is not valid text, and no message could contain it.
            json.dumps(found, ensure_ascii=False).encode()
    except (ValueError, RecursionError) as error:
        raise BadToken(f"Jwt {part} is an invalid JSON", str(error)[:80]) from None
    if not isinstance(found, dict):
        raise BadToken(f"Jwt {part} is an invalid JSON", "it is not an object")
    if decoded.count(b"{") + decoded.count(b"[") > _DEEPEST and _is_too_deep(found):
        raise BadToken(f"Jwt {part} is an invalid JSON", f"it has more than {_DEEPEST} levels")
    return found


def _is_too_deep(members: dict[str, Any]) -> bool:
    level: list[Any] = [members]
    for _ in range(_DEEPEST):
        values = (value for each in level for value in (each.values() if isinstance(each, dict) else each))
        level = [value for value in values if isinstance(value, dict | list)]
    return bool(level)


def _once(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) != len(pairs):
        raise ValueError("a member occurs twice")
    return found


def _no_number(name: str) -> None:
    raise ValueError(f"{name} is not valid JSON")


def _check_types(claims: Mapping[str, Any]) -> None:
    for name in ("iss", "sub", "jti"):
        if not isinstance(claims.get(name, ""), str):
            raise BadToken(f"Jwt payload [{name}] field is not a string")
    for name in _TIMES:
        value = claims.get(name, 0)
        if type(value) not in {int, float}:
            raise BadToken(f"Jwt payload [{name}] field is not an integer")
        if not 0 <= value < 2**64:
            raise BadToken(f"Jwt payload [{name}] field is not a positive 64 bit integer")
    audiences = claims.get("aud", "")
    if not isinstance(audiences, str) and not (
        isinstance(audiences, list) and all(isinstance(each, str) for each in audiences)
    ):
        raise BadToken("Jwt payload [aud] field is not a string or string list")


def lifetime(claims: Mapping[str, Any]) -> tuple[float, float]:
    """The start and the end of a token's validity, extended by the allowed clock difference."""
    return claims.get("nbf", 0) - SKEW, claims.get("exp", math.inf) + SKEW


def check_time(claims: Mapping[str, Any], now: float) -> None:
    """Raise ``BadToken`` if the token is not valid now."""
    begins, ends = lifetime(claims)
    if now < begins:
        raise BadToken("Jwt not yet valid", f"it will be valid in {begins + SKEW - now:.0f} s; check the clocks")
    if now > ends:
        raise BadToken("Jwt is expired", f"{now - ends + SKEW:.0f} s ago")


def audience(text: str) -> str:
    """The form of an audience for comparisons: without the scheme and a slash at the end, as in Envoy."""
    return text.removeprefix("https://" if text.startswith("https://") else "http://").removesuffix("/")


def check_audience(claims: Mapping[str, Any], wanted: Iterable[str]) -> None:
    """Raise ``BadToken`` if the token is for another audience; ``wanted`` are results of ``audience``."""
    found = claims.get("aud", [])
    found = [found] if isinstance(found, str) else found
    if not any(audience(each) in wanted for each in found):
        why = f"the token is for {', '.join(found)[:80] or 'no audience'}"
        raise BadToken("Audiences in Jwt are not allowed", why, status=403)


# The places of tokens in requests: headers, query parameters and cookies.

BEARER: Final = ("authorization", "Bearer ")
PARAMETER: Final = "access_token"
"""The default places (RFC 6750)."""

ReadToken = Callable[[RequestHead], bytes | None]
RemoveToken = Callable[[RequestHead], None]


class TokenLocation:
    """One place, with the rules that use it."""

    __slots__ = ("_name", "_prefix", "known", "others", "read", "rules", "take")

    def __init__(self, name: str, prefix: str, make: Callable[[bytes], tuple[ReadToken, RemoveToken]]) -> None:
        self._name = name
        self._prefix = prefix.lower().encode()
        self.read, self.take = make(name.encode())
        """Returns the values in this place, joined by commas (None if there are none), and a function to remove them."""
        self.others: tuple[bytes, ...] = ()
        """Longer prefixes of the same header, whose tokens belong to another place."""
        self.rules: list[Any] = []
        self.known: dict[bytes, Any] = {}
        """For the filter: the verified tokens by their text."""

    def token(self, said: bytes) -> bytes | None:
        """The token in a value of ``read``; None if the value is something else, such as a password.

        Raises:
            BadToken: there are several tokens.
        """
        prefix = self._prefix
        length = len(prefix)
        # Tokens contain no commas. The case of a scheme does not matter (RFC 9110, section 11.1).
        values = [each.strip(b" \t") for each in said.split(b",")]
        found = [
            each[length:].strip(b" ")
            for each in values
            if each[:length].lower() == prefix and not each.lower().startswith(self.others)
        ]
        if len(found) > 1:
            raise BadToken("Found multiple Jwt tokens", f"{self._name} has {len(found)} tokens")
        return found[0] if found else None


def token_locations(rules: Sequence[tuple[TokenRule, Any]]) -> tuple[TokenLocation, ...]:
    """All places in the rules, in the order headers, parameters, cookies.

    Args:
        rules: Each rule with the object that its places get in ``rules``.
    """
    found: dict[tuple[int, str, str], TokenLocation] = {}
    for index, key in used_token_locations([rule for rule, _ in rules]):
        kind, name, prefix = key
        place = found.get(key)
        if place is None:
            place = found[key] = TokenLocation(name, prefix, _KINDS[kind])
        place.rules.append(rules[index][1])
    for (kind, name, prefix), place in found.items():
        longer = [key[2] for key in found if key[:2] == (kind, name) and key[2] != prefix and key[2].startswith(prefix)]
        place.others = tuple(each.lower().encode() for each in longer)
    return tuple(found[key] for key in sorted(found))


def used_token_locations(rules: Sequence[TokenRule]) -> Iterator[tuple[int, tuple[int, str, str]]]:
    """The places of all rules, each with the index of its rule.

    The places of a required rule contain only its tokens, so an optional rule does not use them.
    """
    required = {key for rule in rules if rule.required for key in rule_token_locations(rule)}
    for index, rule in enumerate(rules):
        for key in rule_token_locations(rule):
            if rule.required or key not in required:
                yield index, key


def rule_token_locations(rule: TokenRule) -> Iterable[tuple[int, str, str]]:
    """The places of a rule.

    Each has a number (0 for a header, 1 for a parameter, 2 for a cookie), the name, and the text before the token.
    """
    headers, parameters = rule.headers, rule.parameters
    if not headers and not parameters and not rule.cookies:
        headers, parameters = (BEARER,), (PARAMETER,)
    yield from ((0, name, prefix) for name, prefix in headers)
    yield from ((1, name, "") for name in parameters)
    yield from ((2, name, "") for name in rule.cookies)


def _header(name: bytes) -> tuple[ReadToken, RemoveToken]:
    line = b"\r\n%b:" % name
    return lambda head: head.headers.find(line), lambda head: head.headers.remove(name)


def _parameter(name: bytes) -> tuple[ReadToken, RemoveToken]:
    def read(head: RequestHead) -> bytes | None:
        if name not in head.target:
            return None
        pairs = (pair.partition(b"=") for pair in head.query.split(b"&"))
        return b",".join(value for key, _, value in pairs if key == name) or None

    def take(head: RequestHead) -> None:
        path, _, query = head.target.partition(b"?")
        rest = b"&".join(pair for pair in query.split(b"&") if pair.partition(b"=")[0] != name)
        head.target = b"%b?%b" % (path, rest) if rest else path

    return read, take


def _cookie(name: bytes) -> tuple[ReadToken, RemoveToken]:
    def read(head: RequestHead) -> bytes | None:
        said = head.headers.find(b"\r\ncookie:")
        if said is None or name not in said:
            return None
        # Several lines are joined by commas, which no token contains.
        pairs = (pair.partition(b"=") for pair in re.split(rb"[;,] *", said))
        return b",".join(value.strip(b'" ') for key, _, value in pairs if key.strip() == name) or None

    def leave(_head: RequestHead) -> None:
        """The cookie remains in the request, as in Envoy, because cookies belong to the application."""

    return read, leave


_KINDS: Final[Mapping[int, Callable[[bytes], tuple[ReadToken, RemoveToken]]]] = {0: _header, 1: _parameter, 2: _cookie}
