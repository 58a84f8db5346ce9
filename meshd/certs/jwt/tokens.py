"""Parses JSON Web Tokens (RFC 7519), and checks their times and audience. Pure.

Two programs must never read different tokens from the same text. Therefore this parser refuses things that others
accept: wrong padding and invalid characters in base64url, repeated members, invalid numbers, and unknown critical
extensions (``crit``). The error messages are Envoy's, because clients and dashboards search for them.

This module does not load ``cryptography``; ``keys.py`` verifies the signatures.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Mapping
from typing import Any, Final

import attrs

from meshd.text import from_base64url, reject_json_constant, to_base64url

MAX_TOKEN_SIZE: Final = 16 * 1024
"""The maximum size of a token in bytes. A token with a hundred groups has 4 KiB, and the headers have their own limit."""
CLOCK_SKEW: Final = 60.0
"""The allowed difference between two clocks in seconds (Envoy)."""

ALGORITHMS: Final = frozenset(f"{kind}{size}" for kind in ("RS", "PS", "ES", "HS") for size in (256, 384, 512)) | {
    "EdDSA"
}
"""The algorithms that Envoy knows. There is never a key for those with shared secrets (HS)."""

_TIMES: Final = ("iat", "nbf", "exp")


class BadToken(Exception):
    """A token is refused. ``message`` is Envoy's message; ``detail`` has more details for operators."""

    def __init__(self, message: str, detail: str = "", *, status: int = 401) -> None:
        super().__init__(message)
        self.message = message
        self.detail = detail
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
    parts = text.split(b".", 3) if len(text) <= MAX_TOKEN_SIZE else []
    if len(parts) != 3 or not all(parts):
        detail = f"it has {len(text)} bytes, more than {MAX_TOKEN_SIZE}" if len(text) > MAX_TOKEN_SIZE else ""
        raise BadToken("Jwt is not in the form of Header.Payload.Signature with two dots and 3 sections", detail)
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
    return ".".join(to_base64url(json.dumps(part).encode()) for part in parts)


def _decode(text: bytes, part: str) -> bytes:
    try:
        decoded = from_base64url(text)
    except ValueError:
        decoded = b""
    # Python ignores invalid characters. RFC 7515 forbids padding, but AWS's load balancer sends it and Envoy accepts it.
    canonical = to_base64url(decoded).encode()
    if text not in (canonical, canonical + b"=" * (-len(canonical) % 4)):
        raise BadToken(f"Jwt {part} is an invalid Base64url encoded")
    return decoded


_MAX_DEPTH: Final = 100
"""Maximum levels of objects and lists in a token. The limit of Python's parser is different in each version."""


def _members(text: bytes, part: str) -> dict[str, Any]:
    decoded = _decode(text, part)
    try:
        found = json.loads(decoded.decode(), object_pairs_hook=unique_members, parse_constant=reject_json_constant)
        if b"\\u" in decoded:
            # A single surrogate is not valid text, and no message could contain it.
            json.dumps(found, ensure_ascii=False).encode()
    except (ValueError, RecursionError) as error:
        raise BadToken(f"Jwt {part} is an invalid JSON", str(error)[:80]) from None
    if not isinstance(found, dict):
        raise BadToken(f"Jwt {part} is an invalid JSON", "it is not an object")
    if decoded.count(b"{") + decoded.count(b"[") > _MAX_DEPTH and _is_too_deep(found):
        raise BadToken(f"Jwt {part} is an invalid JSON", f"it has more than {_MAX_DEPTH} levels")
    return found


def _is_too_deep(members: dict[str, Any]) -> bool:
    level: list[Any] = [members]
    for _ in range(_MAX_DEPTH):
        values = (value for each in level for value in (each.values() if isinstance(each, dict) else each))
        level = [value for value in values if isinstance(value, dict | list)]
    return bool(level)


def unique_members(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """A hook of ``json.loads`` that refuses repeated members, whose meaning would depend on the parser."""
    found = dict(pairs)
    if len(found) != len(pairs):
        raise ValueError("a member occurs twice")
    return found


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
    return claims.get("nbf", 0) - CLOCK_SKEW, claims.get("exp", math.inf) + CLOCK_SKEW


def check_time(claims: Mapping[str, Any], now: float) -> None:
    """Raise ``BadToken`` if the token is not valid now."""
    begins, ends = lifetime(claims)
    if now < begins:
        raise BadToken("Jwt not yet valid", f"it will be valid in {begins + CLOCK_SKEW - now:.0f} s; check the clocks")
    if now > ends:
        raise BadToken("Jwt is expired", f"{now - ends + CLOCK_SKEW:.0f} s ago")


def audience(text: str) -> str:
    """The form of an audience for comparisons: without the scheme and a slash at the end, as in Envoy."""
    return text.removeprefix("https://" if text.startswith("https://") else "http://").removesuffix("/")


def check_audience(claims: Mapping[str, Any], expected: Iterable[str]) -> None:
    """Raise ``BadToken`` if the token is for another audience; ``expected`` are results of ``audience``."""
    found = claims.get("aud", [])
    found = [found] if isinstance(found, str) else found
    if not any(audience(each) in expected for each in found):
        detail = f"the token is for {', '.join(found)[:80] or 'no audience'}"
        raise BadToken("Audiences in Jwt are not allowed", detail, status=403)
