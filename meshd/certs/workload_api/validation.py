"""Validates a JWT-SVID: its signature, audience, expiry and SPIFFE ID. Pure.

Sources: SPIFFE's JWT-SVID, sections 2 to 4; two additional rules of SPIRE: a token must name its key, and in a token
of another trust domain only the claims that SPIFFE defines are used.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

import attrs

from meshd.certs.jwt.keys import Key, read_keys
from meshd.certs.jwt.tokens import BadToken, check_time, read_token
from meshd.certs.spiffe.id import SpiffeId
from meshd.errors import IdentityError

_ALGORITHM_PREFIXES = ("RS", "PS", "ES")
_SPIFFE_CLAIMS = frozenset({"sub", "aud", "exp"})
_USES = ("jwt-svid", "sig", None)


@attrs.frozen
class ValidatedJwtSvid:
    """A valid token."""

    spiffe_id: str
    claims: Mapping[str, Any]


def check_svid(
    token: str, audience: str, keys: Mapping[str, str], *, local_domain: str, now: float
) -> ValidatedJwtSvid:
    """Verify a token.

    Args:
        token: The token's text.
        audience: The verifier, which must be in the token's audience.
        keys: Key sets by trust domain, as JSON.
        local_domain: Our trust domain.
        now: Seconds since the epoch.

    Raises:
        IdentityError: the token is invalid. The message contains the reason.
    """
    try:
        parsed = read_token(token.encode("ascii", "replace"))
        claims = dict(parsed.claims)
        if parsed.algorithm[:2] not in _ALGORITHM_PREFIXES:
            raise IdentityError(f"the signature algorithm {parsed.algorithm} is not allowed for a JWT-SVID")
        if "exp" not in claims:
            raise IdentityError("token missing exp claim")
        subject = SpiffeId.parse(claims.get("sub", ""))
        key = _find_key(keys.get(subject.trust_domain), parsed.key, subject.trust_domain)
        if parsed.algorithm not in key.algorithms or not key.verifies(
            parsed.algorithm, parsed.signature, parsed.signed
        ):
            raise IdentityError("the token's signature does not match its key")
        check_time(claims, now)
    except BadToken as error:
        raise IdentityError(f"{error.message}{': ' if error.detail else ''}{error.detail}") from error
    audiences = claims.get("aud", [])
    claims["aud"] = [audiences] if isinstance(audiences, str) else audiences
    if audience not in claims["aud"]:
        raise IdentityError(f"the token is for {claims['aud']}, not for {audience!r}")
    if subject.trust_domain != local_domain:
        claims = {name: value for name, value in claims.items() if name in _SPIFFE_CLAIMS}
    return ValidatedJwtSvid(str(subject), claims)


def _find_key(keys: str | None, name: str, trust_domain: str) -> Key:
    if not name:
        raise IdentityError("the token does not name its key (kid)")
    for key in () if keys is None else _keys_of(keys):
        if key.id == name:
            return key
    raise IdentityError(f"there is no key {name!r} of trust domain {trust_domain!r}")


def _keys_of(text: str) -> tuple[Key, ...]:
    """Return the keys for JWT-SVIDs. A bundle marks them with their own ``use`` (JWT-SVID, section 6.1)."""
    listed = json.loads(text).get("keys", [])
    return read_keys({"keys": [{**each, "use": "sig"} for each in listed if each.get("use") in _USES]})
