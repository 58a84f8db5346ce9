"""Creates keys and certificate requests for hosts, checks issued certificates, and creates the certificate of a challenge."""

from __future__ import annotations

import hashlib
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ObjectIdentifier

from meshd.certs.acme.problems import CLOCK, INVALID, AcmeError
from meshd.certs.acme.records import IssuedCertificate
from meshd.certs.acme.schedule import Lifetime, renewal_time
from meshd.certs.tls.contexts import Credential
from meshd.certs.tls.pinning import leaf_of
from meshd.certs.x509.crypto import extension, key_to_pem, load_certificates, spki, start_certificate, summarize
from meshd.certs.x509.parser import OCTETS, encode_item
from meshd.errors import IdentityError
from meshd.text import to_base64url
from meshd.units import DAYS

ACME_IDENTIFIER: Final = ObjectIdentifier("1.3.6.1.5.5.7.1.31")
"""The extension acmeIdentifier (RFC 8737, section 3)."""
CHALLENGE_VALIDITY: Final = 7 * DAYS
"""The validity of a challenge's certificate. Authorities do not check it."""


def create_key() -> str:
    """Create the private key of a certificate (P-256), as PEM text."""
    return key_to_pem(ec.generate_private_key(ec.SECP256R1()))


def create_request(host: str, key_pem: str) -> str:
    """Create the certificate request for a host, in the form of an ACME message."""
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    # RFC 5280, section 4.2.1.6: without a subject, the names are critical.
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=True)
    request = builder.sign(_read_key(key_pem), hashes.SHA256())
    return to_base64url(request.public_bytes(serialization.Encoding.DER))


def _read_key(pem: str) -> ec.EllipticCurvePrivateKey:
    key = serialization.load_pem_private_key(pem.encode("ascii"), None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    return key


def check_issued(host: str, chain_pem: str, key_pem: str, now: float, draw: float) -> IssuedCertificate:
    """Check a certificate of an authority, and plan its renewal.

    Args:
        host: The host of the order.
        chain_pem: The certificate and its intermediates.
        key_pem: The key of the request.
        now: Seconds since the epoch.
        draw: A random number in [0, 1].

    Raises:
        AcmeError: the certificate cannot replace the previous one.
    """
    try:
        leaf = load_certificates(chain_pem)[0]
        summary, covered = summarize(leaf), leaf_of(chain_pem).covers(host)
    except (IdentityError, ValueError) as error:
        raise AcmeError(INVALID, f"the CA sent an unreadable certificate: {error}") from error
    if spki(leaf) != spki(_read_key(key_pem)):
        raise AcmeError(INVALID, "the issued certificate does not match the key of the request")
    if not covered:
        raise AcmeError(INVALID, f"the issued certificate is not valid for {host}")
    if now >= summary.not_after:
        raise AcmeError(CLOCK, "the issued certificate has already expired")
    lifetime = Lifetime(summary.not_before, summary.not_after)
    return IssuedCertificate(
        chain_pem=chain_pem,
        key_pem=key_pem,
        not_before=summary.not_before,
        not_after=summary.not_after,
        renew_at=renewal_time(lifetime, draw),
        renewal_id=_renewal_id(leaf),
    )


def _renewal_id(leaf: x509.Certificate) -> str:
    """Return the name of a certificate for the authority (RFC 9773, section 4.1); "" if it has none."""
    identifier = extension(leaf, x509.AuthorityKeyIdentifier)
    if identifier is None or (issuer := identifier.key_identifier) is None:
        return ""
    number = leaf.serial_number
    # DER: the first bit is the sign, so some numbers begin with a zero byte.
    return f"{to_base64url(issuer)}.{to_base64url(number.to_bytes(number.bit_length() // 8 + 1))}"


def create_challenge_certificate(host: str, key_authorization: str, now: float) -> Credential:
    """Create the self-signed certificate with the proof for TLS-ALPN-01 (RFC 8737, section 3)."""
    key = ec.generate_private_key(ec.SECP256R1())
    proof = encode_item(OCTETS, hashlib.sha256(key_authorization.encode()).digest())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "ACME challenge")])
    certificate = (
        start_certificate(name, name, key.public_key(), now - CHALLENGE_VALIDITY, now + CHALLENGE_VALIDITY)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.UnrecognizedExtension(ACME_IDENTIFIER, proof), critical=True)
        .sign(key, hashes.SHA256())
    )
    return Credential(certificate.public_bytes(serialization.Encoding.PEM).decode("ascii"), key_to_pem(key))
