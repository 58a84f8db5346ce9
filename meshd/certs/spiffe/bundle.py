"""Reads and writes the trust bundle of a trust domain in SPIFFE's format, a JSON Web Key Set with certificates. Pure.

Source: SPIFFE's Trust Domain and Bundle, section 4; X509-SVID, section 6.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Iterable, Mapping
from typing import Any, Final

import attrs
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from meshd.certs.jwt.tokens import unique_members
from meshd.certs.x509.crypto import CURVE_NAMES, is_ca, load_der
from meshd.certs.x509.roots import der, split_pem
from meshd.errors import IdentityError
from meshd.text import to_base64url
from meshd.units import DAYS, MINUTES, SECONDS

MAX_BUNDLE_SIZE: Final = 1024 * 1024
"""Bytes of a bundle."""
MAX_KEYS: Final = 256
REFRESH_INTERVAL: Final = 5 * MINUTES
"""The time between two fetches if the bundle names none (section 6.1), and the value in our own bundle."""
MIN_REFRESH_INTERVAL: Final = 10 * SECONDS
MAX_REFRESH_INTERVAL: Final = 1 * DAYS
"""The longest time for which a removed key stays trusted."""

_X509_USE: Final = "x509-svid"
_JWT_USE: Final = "jwt-svid"


@attrs.frozen
class SpiffeBundle:
    """The published keys of one trust domain."""

    roots: tuple[str, ...]
    """PEM. Empty: the domain has revoked all of its certificates."""
    tokens: str = ""
    """The keys for verifying JWT-SVIDs: a JSON Web Key Set, "" for none."""
    sequence: int = 0
    refresh: float = REFRESH_INTERVAL
    """Seconds until the next fetch."""


def read_bundle(source: bytes) -> SpiffeBundle:
    """Parse a bundle. Keys for other uses, and of unknown types, are ignored.

    Raises:
        IdentityError: it is invalid.
    """
    if len(source) > MAX_BUNDLE_SIZE:
        raise IdentityError(f"the SPIFFE bundle has {len(source)} bytes; the limit is {MAX_BUNDLE_SIZE}")
    try:
        document: Any = json.loads(source, object_pairs_hook=unique_members)
    except (ValueError, RecursionError) as error:
        raise IdentityError(f"the data is not a SPIFFE bundle: {error}") from error
    keys = document.get("keys") if isinstance(document, dict) else None
    if not isinstance(keys, list) or len(keys) > MAX_KEYS:
        raise IdentityError(f"the data is not a SPIFFE bundle: expected an object with up to {MAX_KEYS} keys")
    roots = dict.fromkeys(_root(each) for each in keys if isinstance(each, dict) and each.get("use") == _X509_USE)
    hint = document.get("spiffe_refresh_hint")
    refresh = (
        float(min(max(hint, MIN_REFRESH_INTERVAL), MAX_REFRESH_INTERVAL))
        if type(hint) is int and hint > 0
        else REFRESH_INTERVAL
    )
    sequence = document.get("spiffe_sequence")
    tokens = [
        _strip_use(each) for each in keys if isinstance(each, dict) and each.get("use") == _JWT_USE and each.get("kid")
    ]
    return SpiffeBundle(
        tuple(filter(None, roots)),
        json.dumps({"keys": tokens}, separators=(",", ":")) if tokens else "",
        sequence if type(sequence) is int else 0,
        refresh,
    )


def _strip_use(key: Mapping[str, Any]) -> dict[str, Any]:
    """Return the key without ``use``. Its value is special to SPIFFE, so other programs would ignore the key."""
    return {name: value for name, value in key.items() if name != "use"}


def _root(key: Mapping[str, Any]) -> str:
    """Return the one certificate of a key, PEM; "" if it does not belong to an authority."""
    chain = key.get("x5c")
    if not isinstance(chain, list) or len(chain) != 1 or not isinstance(chain[0], str):
        raise IdentityError(
            "the data is not a SPIFFE bundle: a key for certificates must have exactly one certificate (x5c)"
        )
    try:
        certificate = load_der(base64.b64decode(chain[0], validate=True))
    except (ValueError, IdentityError) as error:
        raise IdentityError("a certificate of the SPIFFE bundle cannot be read") from error
    if not is_ca(certificate):
        return ""
    return split_pem(f"-----BEGIN CERTIFICATE-----\n{chain[0]}\n-----END CERTIFICATE-----\n")[0]


def write_bundle(
    roots: Iterable[str], sequence: int, *, refresh: float = REFRESH_INTERVAL, tokens: Iterable[Mapping[str, Any]] = ()
) -> bytes:
    """Return our bundle for other trust domains.

    Args:
        roots: PEM, one certificate each.
        sequence: A number that increases with every change.
        refresh: Seconds after which other domains should fetch it again.
        tokens: Keys that sign tokens, as JSON Web Keys with ``use`` ``jwt-svid``.
    """
    keys = [_key(der(root)) for root in roots]
    document = {"keys": [*keys, *tokens], "spiffe_refresh_hint": int(refresh), "spiffe_sequence": sequence}
    return json.dumps(document, indent=2, sort_keys=True).encode("ascii")


def _key(certificate: bytes) -> dict[str, Any]:
    public = x509.load_der_x509_certificate(certificate).public_key()
    fields: dict[str, Any] = {"use": _X509_USE, "x5c": [base64.b64encode(certificate).decode("ascii")]}
    if isinstance(public, rsa.RSAPublicKey):
        numbers = public.public_numbers()
        return fields | {"kty": "RSA", "n": _number(numbers.n), "e": _number(numbers.e)}
    if isinstance(public, ec.EllipticCurvePublicKey):
        point = public.public_numbers()
        size = (public.key_size + 7) // 8
        return fields | {
            "kty": "EC",
            "crv": CURVE_NAMES.get(public.curve.name, public.curve.name),
            "x": _number(point.x, size),
            "y": _number(point.y, size),
        }
    raise IdentityError("the key type of a root is not supported in SPIFFE bundles")


def _number(value: int, size: int = 0) -> str:
    """Encode a number as in RFC 7518: base64url without padding, coordinates with full length (section 6.2.1.2)."""
    return to_base64url(value.to_bytes(size or (value.bit_length() + 7) // 8))
