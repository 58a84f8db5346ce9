"""Reads JSON Web Keys (RFC 7517) and verifies signatures of tokens with them (RFC 7518, RFC 8037). Pure.

The key determines the allowed algorithms, not the token. Symmetric keys (``oct``), weak keys and encryption keys are
ignored. Only proxies that verify tokens load this module, because ``cryptography`` needs 9 MB.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Mapping
from typing import Any, Final

import attrs
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature

from meshd.text import describe_skipped, from_base64url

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


class _UnusableKey(Exception):
    """The message is the reason."""


class _EncryptionKey(_UnusableKey):
    """Issuers such as Keycloak publish these beside their signing keys."""


def read_keys(data: Any) -> tuple[Key, ...]:
    """Return the usable keys of a JSON Web Key Set, or of a single key.

    Others are ignored (RFC 7517, section 5), because a set may contain new types of keys.

    Args:
        data: The parsed JSON.
    """
    return tuple(result for _, result in _read_each(data) if isinstance(result, Key))


def skipped_keys(data: Any) -> str:
    """Name the keys that ``read_keys`` ignores, with the reasons. Encryption keys count only if no key is usable."""
    results = list(_read_each(data))
    has_usable_key = any(isinstance(result, Key) for _, result in results)
    return describe_skipped(
        (name, str(result))
        for name, result in results
        if isinstance(result, _UnusableKey) and not (has_usable_key and isinstance(result, _EncryptionKey))
    )


def _read_each(data: Any) -> Iterator[tuple[str, Key | _UnusableKey]]:
    listed = data.get("keys", [data]) if isinstance(data, dict) else None
    for number, each in enumerate(listed if isinstance(listed, list) else (), 1):
        # .NET writes the members that are not set as empty lists, empty texts or null.
        pairs = each.items() if isinstance(each, dict) else ()
        members = {name: value for name, value in pairs if value not in (None, "", [])}
        name = f"key {members['kid']!r:.50}" if "kid" in members else f"key {number}"
        try:
            yield name, _read_key(members)
        except _UnusableKey as error:
            yield name, error


def _read_key(data: dict[str, Any]) -> Key:
    _check_purpose(data)
    try:
        algorithms = _read_algorithms(data)
    except KeyError as error:
        raise _UnusableKey(f"the member {error} is missing") from error
    except (AttributeError, TypeError, ValueError, UnsupportedAlgorithm) as error:
        raise _UnusableKey("the members are not a valid public key") from error
    if "alg" in data:
        algorithms = {name: verify for name, verify in algorithms.items() if name == data["alg"]}
        if not algorithms:
            raise _UnusableKey(f"the alg {data['alg']!r:.60} is unsupported for this type of key")
    name = data.get("kid", "")
    if not isinstance(name, str):
        raise _UnusableKey("the kid is not a text")
    return Key(name, algorithms)


def _check_purpose(data: dict[str, Any]) -> None:
    use, operations = data.get("use", "sig"), data.get("key_ops", ["verify"])
    if not isinstance(operations, list):
        raise _UnusableKey("key_ops is not a list")
    encrypts = "verify" not in operations and any(each in operations for each in ("encrypt", "wrapKey", "deriveKey"))
    if use == "enc" or encrypts or str(data.get("alg")).startswith(("RSA-OAEP", "RSA1_5", "ECDH-")):
        raise _EncryptionKey("only for encryption")
    if use != "sig":
        raise _UnusableKey(f"the use is {use!r:.20}, not 'sig'")
    if "verify" not in operations:
        raise _UnusableKey("key_ops does not include 'verify'")


def _read_algorithms(data: dict[str, Any]) -> dict[str, Verify]:
    if data["kty"] not in _READERS_BY_KEY_TYPE:
        raise _UnusableKey(f"the type {data['kty']!r:.20} is unsupported, unlike RSA, EC and OKP")
    return _READERS_BY_KEY_TYPE[data["kty"]](data)


def _number(text: str) -> int:
    return int.from_bytes(from_base64url(text), "big")


def _rsa(data: dict[str, Any]) -> dict[str, Verify]:
    modulus = _number(data["n"])
    if not MIN_RSA_BITS <= modulus.bit_length() <= MAX_RSA_BITS:
        raise _UnusableKey(f"RSA needs {MIN_RSA_BITS} to {MAX_RSA_BITS} bits, not {modulus.bit_length()}")
    key = rsa.RSAPublicNumbers(_number(data["e"]), modulus).public_key()

    def pkcs1(digest: hashes.HashAlgorithm) -> Verify:
        return lambda signature, signed: key.verify(signature, signed, padding.PKCS1v15(), digest)

    def pss(digest: hashes.HashAlgorithm) -> Verify:
        salted = padding.PSS(padding.MGF1(digest), digest.digest_size)
        return lambda signature, signed: key.verify(signature, signed, salted, digest)

    return {f"RS{size}": pkcs1(digest) for size, digest in _HASHES.items()} | {
        f"PS{size}": pss(digest) for size, digest in _HASHES.items()
    }


def _check_curve(data: dict[str, Any], supported: Container[str]) -> None:
    if data["crv"] not in supported:
        raise _UnusableKey(f"the curve {data['crv']!r:.20} is unsupported")


def _curve(data: dict[str, Any]) -> dict[str, Verify]:
    _check_curve(data, _CURVES)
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
    _check_curve(data, ("Ed25519",))
    return {"EdDSA": Ed25519PublicKey.from_public_bytes(from_base64url(data["x"])).verify}


_READERS_BY_KEY_TYPE: Final[Mapping[str, Callable[[dict[str, Any]], dict[str, Verify]]]] = {
    "RSA": _rsa,
    "EC": _curve,
    "OKP": _edwards,
}
