"""Reads the claims of a verified token (JWT) for matches. Pure.

The filter that verifies a token stores its claims in the head of the request. A request without them has no verified
token. As in Istio, only strings and lists of strings are compared: a number or ``true`` never matches.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

SLASH: Final = "\0"
"""Replaces a ``/`` in the subject of ``principal``. So the last ``/`` always separates the issuer from the subject."""


def claim_path(written: str) -> tuple[str, ...]:
    """The names on the path to a claim, from ``[group][id]`` or ``.group.id``; () if the text has neither form."""
    if written.startswith("[") and written.endswith("]") and len(written) > 2:
        return tuple(written[1:-1].split("]["))
    if written.startswith(".") and len(written) > 1:
        return tuple(written[1:].split("."))
    return ()


def claims_of(request: object) -> Mapping[str, Any] | None:
    """The claims of the verified token; None if the request has none."""
    return getattr(request, "claims", None)


def texts(claims: Mapping[str, Any] | None, path: tuple[str, ...]) -> list[bytes]:
    """The strings of a claim; [] if it is missing or has another type."""
    claim: Any = claims
    for name in path:
        if not isinstance(claim, dict):
            return []
        claim = claim.get(name)
    if isinstance(claim, str):
        return [claim.encode()]
    return [each.encode() for each in claim if isinstance(each, str)] if isinstance(claim, list) else []


def principal(claims: Mapping[str, Any] | None) -> list[bytes]:
    """``ISSUER/SUBJECT``; [] if one of them is missing."""
    if claims is None:
        return []
    issuer, subject = claims.get("iss"), claims.get("sub")
    return [f"{issuer}/{subject.replace('/', SLASH)}".encode()] if issuer and subject else []
