"""Proves the identity of a machine with a certificate of another authority: a challenge is signed with its key.

The certificate comes from the authority of the machines and contains no SPIFFE ID. The code of both sides is in this
module, so that they sign and verify the same data. The signed data begins with a prefix of meshd, so that signatures
for TLS or other purposes are not valid here. This module imports ``cryptography``. Pure.
"""

from __future__ import annotations

import base64
import datetime
import hashlib
from typing import Final

import attrs
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.x509.oid import NameOID
from cryptography.x509.verification import Criticality, ExtensionPolicy, PolicyBuilder, Store, VerificationError

from meshd.certs.x509.crypto import MAX_CHAIN_LENGTH, is_ca, load_certificates, load_private_key
from meshd.errors import IdentityError

SIGNED_PREFIX: Final = b"meshd: the agent of this machine joins\0"
_HASH: Final = hashes.SHA256()
MIN_RSA_BITS, MAX_RSA_BITS = 2048, 8192


@attrs.frozen
class ProvenCertificateNames:
    """The names in a verified certificate."""

    names: tuple[str, ...]
    """Its DNS names, or its common name if it has none."""
    fingerprint: str
    """The SHA-256 of the certificate, hexadecimal."""


def sign_challenge(key_pem: str, challenge: str) -> str:
    """Sign a challenge. Return base64.

    Raises:
        IdentityError: the key cannot be read, or its type is not supported.
    """
    signed = SIGNED_PREFIX + challenge.encode()
    problem = "the machine's key cannot be read: expected PEM without a passphrase"
    key = load_private_key(key_pem, unreadable=problem)
    if isinstance(key, ec.EllipticCurvePrivateKey):
        return base64.b64encode(key.sign(signed, ec.ECDSA(_HASH))).decode()
    if isinstance(key, rsa.RSAPrivateKey):
        return base64.b64encode(key.sign(signed, _pss(), _HASH)).decode()
    raise IdentityError("the type of the machine's key is not supported: use a key for ECDSA or RSA")


def verify(chain_pem: str, roots_pem: str, challenge: str, signature: str, now: float) -> ProvenCertificateNames:
    """Check a proof, and return the names in the certificate.

    Args:
        chain_pem: The certificate, then the certificates between it and a root.
        roots_pem: The trusted authorities for machines.
        challenge: The challenge.
        signature: The result of ``sign_challenge``.
        now: Seconds since the epoch.

    Raises:
        IdentityError: the proof is invalid.
    """
    leaf, *intermediates = load_certificates(chain_pem)
    if len(intermediates) >= MAX_CHAIN_LENGTH:
        raise IdentityError(f"the chain has {len(intermediates) + 1} certificates; the limit is {MAX_CHAIN_LENGTH}")
    # Machine certificates may be for servers, for clients or for neither. Only their authority must be valid.
    authority = ExtensionPolicy.permit_all().require_present(x509.BasicConstraints, Criticality.AGNOSTIC, None)
    verifier = (
        PolicyBuilder()
        .store(Store(load_certificates(roots_pem)))
        .time(datetime.datetime.fromtimestamp(now, tz=datetime.UTC))
        .extension_policies(ca_policy=authority, ee_policy=ExtensionPolicy.permit_all())
        .build_client_verifier()
    )
    try:
        chain = verifier.verify(leaf, intermediates).chain
    except (VerificationError, ValueError) as error:
        raise IdentityError(f"the machine's certificate is not trusted here: {error}") from error
    if not all(map(is_ca, chain[1:])):
        raise IdentityError("the issuer of the machine's certificate is not a CA")
    if is_ca(leaf) or not _may_sign(leaf):
        raise IdentityError(
            "the machine's certificate is not valid for signatures: use a server's or client's certificate"
        )
    _check_signature(leaf, signature, SIGNED_PREFIX + challenge.encode())
    return ProvenCertificateNames(
        _names(leaf), hashlib.sha256(leaf.public_bytes(serialization.Encoding.DER)).hexdigest()
    )


def _check_signature(leaf: x509.Certificate, signature: str, signed: bytes) -> None:
    key = leaf.public_key()
    try:
        decoded = base64.b64decode(signature, validate=True)
        if isinstance(key, ec.EllipticCurvePublicKey):
            key.verify(decoded, signed, ec.ECDSA(_HASH))
        elif isinstance(key, rsa.RSAPublicKey) and MIN_RSA_BITS <= key.key_size <= MAX_RSA_BITS:
            key.verify(decoded, signed, _pss(), _HASH)
        else:
            raise IdentityError("the key type of the machine's certificate is not supported: use ECDSA or RSA")
    except (InvalidSignature, ValueError) as error:
        raise IdentityError("the signature of the challenge does not match the machine's certificate") from error


def _pss() -> padding.PSS:
    return padding.PSS(padding.MGF1(_HASH), _HASH.digest_size)


def _may_sign(leaf: x509.Certificate) -> bool:
    try:
        return leaf.extensions.get_extension_for_class(x509.KeyUsage).value.digital_signature
    except x509.ExtensionNotFound:
        return True


def _names(leaf: x509.Certificate) -> tuple[str, ...]:
    try:
        names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        hosts = names.get_values_for_type(x509.DNSName)
    except x509.ExtensionNotFound:
        hosts = []
    common = [str(each.value) for each in leaf.subject.get_attributes_for_oid(NameOID.COMMON_NAME)]
    return tuple(hosts or common)
