"""Signs the requests of an ACME account: JSON Web Signatures with ES256 (RFC 8555, section 6.2; RFC 7515; RFC 7518).

meshd does not use the package ``acme``, because this package loads ``requests`` and ``pyOpenSSL``, which need 11 MB
and cannot use Trio.
"""

from __future__ import annotations

import hmac
import json
from collections.abc import Mapping
from typing import Any

import attrs
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from meshd.certs.jwt import signing
from meshd.certs.jwt.signing import to_base64url
from meshd.certs.x509.crypto import key_to_pem
from meshd.errors import ConfigError


def to_json(value: Mapping[str, Any]) -> bytes:
    """Encode a message as JSON without spaces, with sorted names."""
    return json.dumps(value, separators=(",", ":"), sort_keys=True).encode()


@attrs.frozen(eq=False)
class AccountKey:
    """The private key of an account (P-256)."""

    _key: ec.EllipticCurvePrivateKey = attrs.field(repr=False)

    @classmethod
    def create(cls) -> AccountKey:
        """Create a new key."""
        return cls(ec.generate_private_key(ec.SECP256R1()))

    @classmethod
    def read(cls, pem: str) -> AccountKey:
        """Read a stored key.

        Raises:
            ConfigError: it is not an unencrypted P-256 key.
        """
        try:
            key = serialization.load_pem_private_key(pem.encode("ascii"), None)
        except (ValueError, TypeError, UnsupportedAlgorithm) as error:
            raise ConfigError("the account key cannot be read") from error
        if not isinstance(key, ec.EllipticCurvePrivateKey) or not isinstance(key.curve, ec.SECP256R1):
            raise ConfigError("the account key is not a P-256 key")
        return cls(key)

    @property
    def pem(self) -> str:
        """The private key, for the state directory."""
        return key_to_pem(self._key)

    @property
    def public(self) -> dict[str, str]:
        """The public key as a JSON Web Key."""
        return signing.public_key_of(self._key)

    def authorize(self, token: str) -> str:
        """Return the key authorization: the proof that this account requested a challenge (RFC 8555, section 8.1)."""
        return f"{token}.{signing.thumbprint_of(self.public)}"

    def sign(self, url: str, nonce: str, payload: Mapping[str, Any] | None, account: str = "") -> bytes:
        """Return the body of a request.

        Args:
            url: The exact URL of the request.
            nonce: A nonce from the authority, which is valid once.
            payload: The message; None for a request that only reads (POST-as-GET).
            account: The URL of the account; "" for a request that creates it and therefore contains the public key.
        """
        identity: dict[str, Any] = {"kid": account} if account else {"jwk": self.public}
        header = {"alg": "ES256", "nonce": nonce, "url": url, **identity}
        protected, text = to_base64url(to_json(header)), "" if payload is None else to_base64url(to_json(payload))
        signature = signing.sign(self._key, f"{protected}.{text}".encode())
        return to_json({"payload": text, "protected": protected, "signature": signature})


@attrs.frozen
class ExternalAccount:
    """The name and the key with which an authority finds an existing customer (RFC 8555, section 7.3.4)."""

    key_id: str
    hmac_key: bytes = attrs.field(repr=False)

    def bind(self, key: AccountKey, url: str) -> dict[str, str]:
        """Return the field ``externalAccountBinding`` of a new account.

        Args:
            key: The key of the new account.
            url: The URL to which the request is sent.
        """
        protected = to_base64url(to_json({"alg": "HS256", "kid": self.key_id, "url": url}))
        payload = to_base64url(to_json(key.public))
        signature = hmac.digest(self.hmac_key, f"{protected}.{payload}".encode(), "sha256")
        return {"payload": payload, "protected": protected, "signature": to_base64url(signature)}
