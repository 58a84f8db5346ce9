"""An issuer of tokens for tests: keys of every kind, and tokens signed with them."""

from __future__ import annotations

import base64
import json
from base64 import urlsafe_b64encode
from collections.abc import Callable, Mapping
from functools import cache
from typing import Any

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

HASHES = {"256": hashes.SHA256(), "384": hashes.SHA384(), "512": hashes.SHA512()}
CURVES = {"ES256": ec.SECP256R1(), "ES384": ec.SECP384R1(), "ES512": ec.SECP521R1()}


def b64(data: bytes) -> str:
    """As tokens have it."""
    return urlsafe_b64encode(data).rstrip(b"=").decode()


def number(value: int, length: int = 0) -> str:
    """As keys have it."""
    return b64(value.to_bytes(length or (value.bit_length() + 7) // 8, "big"))


@cache
def rsa_key(bits: int = 2048) -> rsa.RSAPrivateKey:
    """Making one takes long, so there is one of each size."""
    return rsa.generate_private_key(65537, bits)


class Signer:
    """One key: ``jwk`` is its public half, ``token`` signs."""

    def __init__(self, algorithm: str = "ES256", kid: str = "k1", bits: int = 2048) -> None:
        self.algorithm = algorithm
        self.kid = kid
        self.sign, shown = _make(algorithm, bits)
        self.jwk: dict[str, Any] = {"kid": kid, **shown}

    @property
    def jwks(self) -> str:
        """A set of this key alone."""
        return json.dumps({"keys": [self.jwk]})

    def token(self, header: Mapping[str, Any] | None = None, **claims: Any) -> str:
        """A token by ``me`` for ``sub``, unless told otherwise; None leaves a claim or a header's member out."""
        return self.raw(
            json.dumps(_there({"alg": self.algorithm, "kid": self.kid, **(header or {})})),
            json.dumps(_there({"iss": "me", "sub": "anna", **claims})),
        )

    def raw(self, header: str, payload: str) -> str:
        """A signed token of any two texts."""
        signed = f"{b64(header.encode())}.{b64(payload.encode())}"
        return f"{signed}.{b64(self.sign(signed.encode()))}"


def _there(members: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in members.items() if value is not None}


def _make(algorithm: str, bits: int) -> tuple[Callable[[bytes], bytes], dict[str, Any]]:
    if algorithm == "EdDSA":
        edwards = Ed25519PrivateKey.generate()
        shown = edwards.public_key().public_bytes(Encoding.Raw, PublicFormat.Raw)
        return edwards.sign, {"kty": "OKP", "crv": "Ed25519", "x": b64(shown)}
    digest = HASHES[algorithm[2:]]
    if algorithm in CURVES:
        curve = ec.generate_private_key(CURVES[algorithm])
        size = (curve.key_size + 7) // 8
        point = curve.public_key().public_numbers()

        def sign(data: bytes) -> bytes:
            return b"".join(
                part.to_bytes(size, "big") for part in decode_dss_signature(curve.sign(data, ec.ECDSA(digest)))
            )

        name = {256: "P-256", 384: "P-384", 521: "P-521"}[curve.key_size]
        return sign, {"kty": "EC", "crv": name, "x": number(point.x, size), "y": number(point.y, size)}
    key = rsa_key(bits)
    numbers = key.public_key().public_numbers()
    filled = (
        padding.PKCS1v15() if algorithm[:2] == "RS" else padding.PSS(padding.MGF1(digest), padding.PSS.DIGEST_LENGTH)
    )
    return lambda data: key.sign(data, filled, digest), {"kty": "RSA", "n": number(numbers.n), "e": number(numbers.e)}


def basic(credentials: str) -> dict[str, str]:
    return {"authorization": f"Basic {base64.b64encode(credentials.encode()).decode()}"}
