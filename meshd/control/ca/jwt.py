"""Signs JWT-SVIDs, tokens that prove the identity of a workload, and replaces the signing key each day.

Each day (UTC) has its own key, in ``jwt/DAY.pem`` of the state directory. The key of the next day is created and
published one day early, so that clients that cache the key set have every key before the first token that it signs.
The key of the previous day stays published until all of its tokens have expired. The date determines the key, so
control planes that share the directory use the same one.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

import attrs
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from meshd.certs.jwt import signing
from meshd.certs.x509.crypto import key_to_pem
from meshd.control.state.files import list_state, read_state
from meshd.disk import files
from meshd.errors import IdentityError
from meshd.protocol.messages.node import JwtResponse
from meshd.text import to_base64url
from meshd.units import DAYS, MINUTES

log = logging.getLogger(__name__)


RETRY_INTERVAL = 5.0
"""Seconds until an unreadable key is read again."""
JWT_DIRECTORY = "jwt"
TOKEN_TTL = 5 * MINUTES
"""Source: SPIRE's default_jwt_svid_ttl."""


@attrs.frozen
class _Key:
    id: str
    key: ec.EllipticCurvePrivateKey = attrs.field(repr=False)
    public: dict[str, str]
    """The public key as a JSON Web Key."""


class JwtAuthority:
    """The keys of one trust domain."""

    def __init__(self, directory: Path, trust_domain: str, wall_clock: Callable[[], float]) -> None:
        """Use a directory. Create it and the first keys if necessary.

        Raises:
            ConfigError: it cannot be made private.
        """
        self._directory = files.ensure_directory(directory)
        self._issuer = f"spiffe://{trust_domain}"
        self._wall_clock = wall_clock
        self._keys: dict[int, _Key] = {}
        self._today = -1
        self._jwks = ""
        self._failed_days: set[int] = set()

    @property
    def jwks(self) -> str:
        """The public keys as a JSON Web Key Set (RFC 7517). Keys that were never readable are left out."""
        self._current_key()
        return self._jwks

    @property
    def time_to_rotation(self) -> float:
        """Seconds until the set of keys may change."""
        if self._failed_days:
            return RETRY_INTERVAL
        return DAYS - self._wall_clock() % DAYS

    def reload(self) -> None:
        """Read the keys again, because another process may have changed them."""
        self._today = -1

    def sign(self, spiffe_id: str, audiences: Iterable[str]) -> JwtResponse:
        """Sign a token that proves the identity of this workload to the audiences.

        Raises:
            IdentityError: there is no key to sign with.
        """
        key = self._current_key()
        if key is None:
            raise IdentityError(
                f"there is no usable key for signing tokens in {self._directory}: see the log for the reason"
            )
        now = int(self._wall_clock())
        claims = {
            "iss": self._issuer,
            "sub": spiffe_id,
            "aud": list(audiences),
            "iat": now,
            "exp": now + int(TOKEN_TTL),
        }
        signed = f"{_encode_segment({'alg': 'ES256', 'kid': key.id, 'typ': 'JWT'})}.{_encode_segment(claims)}"
        return JwtResponse(f"{signed}.{signing.sign(key.key, signed.encode())}", now, now + int(TOKEN_TTL))

    def _current_key(self) -> _Key | None:
        """Return today's key, and read the other published keys when the day has changed."""
        today = int(self._wall_clock() // DAYS)
        if today != self._today:
            days = (today - 1, today, today + 1)
            self._failed_days.intersection_update(days)
            keys = {day: key for day in days if (key := self._key(day, make=day >= today)) is not None}
            self._keys, self._today = keys, today
            self._jwks = json.dumps({"keys": [key.public for key in keys.values()]}, separators=(",", ":"))
            self._remove_keys(before=today - 1)
        return self._keys.get(today)

    def _key(self, day: int, *, make: bool) -> _Key | None:
        path = self._directory / f"{day}.pem"
        try:
            if make and not path.exists():
                files.create(path, _new_key())
            key = read_state(path, parse_key)
        except OSError as error:
            if day not in self._failed_days:
                log.error("a key for signing tokens cannot be used", extra={"file": str(path), "error": str(error)})  # noqa: TRY400 - no bug of ours
            self._failed_days.add(day)
            return self._keys.get(day)
        self._failed_days.discard(day)
        return key

    def _remove_keys(self, *, before: int) -> None:
        for path in self._directory.glob("*.pem"):
            if path.stem.isdecimal() and int(path.stem) < before:
                with suppress(OSError):
                    files.remove(path)


def replace_keys(directory: Path) -> None:
    """Make all signed tokens invalid. Raises OSError.

    The files are not removed, because each control plane with a copy would then create another key.
    """
    for path in list_state(directory, "*.pem"):
        files.write(path, _new_key())


def _new_key() -> bytes:
    return key_to_pem(ec.generate_private_key(ec.SECP256R1())).encode()


def parse_key(data: bytes) -> _Key:
    """Parse the file of a key. Raises ValueError."""
    try:
        key = serialization.load_pem_private_key(data, None)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        key = None
    if not isinstance(key, ec.EllipticCurvePrivateKey) or not isinstance(key.curve, ec.SECP256R1):
        raise ValueError("it contains no P-256 key")  # noqa: TRY004 - the content is wrong, not an argument
    public = signing.public_key_of(key)
    name = signing.thumbprint_of(public)
    return _Key(name, key, {**public, "kid": name, "alg": "ES256"})


def _encode_segment(value: object) -> str:
    return to_base64url(json.dumps(value, separators=(",", ":")).encode())
