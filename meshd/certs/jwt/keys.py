"""Reads JSON Web Keys (RFC 7517) and verifies signatures of tokens with them (RFC 7518, RFC 8037). Pure.

The key determines the allowed algorithms, not the token. Symmetric keys (``oct``), weak keys and encryption keys are
ignored. Only proxies that verify tokens load this module, because ``cryptography`` needs 9 MB.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

import attrs
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature

from meshd.text import from_base64url

MIN_RSA_BITS: Final = 2048
"""Bits (RFC 7518, section 3.3)."""
MAX_RSA_BITS: Final = 8192
"""Bits. Larger keys would make the verification slow."""

_HASHES: Final[Mapping[str, hashes.HashAlgorithm]] = {
    "256": hashes.SHA256(),
    "384": hashes.SHA384(),
    "512": hashes.SHA512(),
}
_CURVES: Final[Mapping[str, tuple[ec.EllipticCurve, str]]] = {
    "P-256": (ec.SECP256R1(), "256"),
    "P-384": (ec.SECP384R1(), "384"),
    "P-521": (ec.SECP521R1(), "512"),
}

Verify = Callable[[bytes, bytes], None]
"""Verifies a signature. Arguments: the signature, and the signed data. Raises ``InvalidSignature`` or
``ValueError``."""


@attrs.frozen(eq=False)
class Key:
    """One key: its name, and the verification function for each allowed algorithm."""

    id: str
    algorithms: Mapping[str, Verify]

    def verifies(self, algorithm: str, signature: bytes, signed: bytes) -> bool:
        """Return whether this key made the signature."""
        try:
            self.algorithms[algorithm](signature, signed)
        except (InvalidSignature, ValueError):
            return False
        return True


def read_keys(data: Any) -> tuple[Key, ...]:
    """Return the valid keys of a JSON Web Key Set, or of a single key.

    Others are ignored (RFC 7517, section 5), because a set may contain new types of keys.

    Args:
        data: The parsed JSON.
    """
    listed = data.get("keys", [data]) if isinstance(data, dict) else None
    if not isinstance(listed, list):
        return ()
    found = (_read_key(each) for each in listed if isinstance(each, dict))
    return tuple(key for key in found if key is not None)


def _read_key(data: dict[str, Any]) -> Key | None:
    operations = data.get("key_ops", ["verify"])
    if data.get("use", "sig") != "sig" or not isinstance(operations, list) or "verify" not in operations:
        return None
    try:
        algorithms = _READERS_BY_KEY_TYPE[data["kty"]](data)
    except (KeyError, TypeError, ValueError, UnsupportedAlgorithm):
        return None
    key_algorithm = data.get("alg")
    if key_algorithm is not None:
        algorithms = {name: verify for name, verify in algorithms.items() if name == key_algorithm}
    name = data.get("kid", "")
    return Key(name, algorithms) if algorithms and isinstance(name, str) else None


def _number(text: str) -> int:
    return int.from_bytes(from_base64url(text), "big")


def _rsa(data: dict[str, Any]) -> dict[str, Verify]:
    modulus = _number(data["n"])
    if not MIN_RSA_BITS <= modulus.bit_length() <= MAX_RSA_BITS:
        return {}
    key = rsa.RSAPublicNumbers(_number(data["e"]), modulus).public_key()

    def pkcs1(digest: hashes.HashAlgorithm) -> Verify:
        return lambda signature, signed: key.verify(signature, signed, padding.PKCS1v15(), digest)

    def pss(digest: hashes.HashAlgorithm) -> Verify:
        salted = padding.PSS(padding.MGF1(digest), digest.digest_size)
        return lambda signature, signed: key.verify(signature, signed, salted, digest)

    return {f"RS{size}": pkcs1(digest) for size, digest in _HASHES.items()} | {
        f"PS{size}": pss(digest) for size, digest in _HASHES.items()
    }


def _curve(data: dict[str, Any]) -> dict[str, Verify]:
    curve, size = _CURVES[data["crv"]]
    key = ec.EllipticCurvePublicNumbers(_number(data["x"]), _number(data["y"]), curve).public_key()
    algorithm = ec.ECDSA(_HASHES[size])
    half = (curve.key_size + 7) // 8

    def verify(signature: bytes, signed: bytes) -> None:
        # The token has two numbers of equal length. The cryptography library expects ASN.1.
        if len(signature) != 2 * half:
            raise InvalidSignature
        parts = (int.from_bytes(each, "big") for each in (signature[:half], signature[half:]))
        key.verify(encode_dss_signature(*parts), signed, algorithm)

    return {f"ES{size}": verify}


def _edwards(data: dict[str, Any]) -> dict[str, Verify]:
    if data["crv"] != "Ed25519":
        return {}
    return {"EdDSA": Ed25519PublicKey.from_public_bytes(from_base64url(data["x"])).verify}


_READERS_BY_KEY_TYPE: Final[Mapping[str, Callable[[dict[str, Any]], dict[str, Verify]]]] = {
    "RSA": _rsa,
    "EC": _curve,
    "OKP": _edwards,
}
